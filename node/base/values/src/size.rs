//! Sizes for people.

use bytesize::ByteSize;

/// A size in binary units, such as `1.5 MiB`, in which Kubernetes states limits.
pub fn size(bytes: u64) -> String {
    ByteSize(bytes).display().iec().to_string()
}

/// A size in decimal units, such as `4.2 GB` or `50 GB`, in which Docker states sizes.
pub fn decimal_size(bytes: u64) -> String {
    // Some callers have rounded to two digits, so "27.0 GB" would claim more precision than there is.
    ByteSize(bytes).display().si().to_string().replace(".0 ", " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_use_the_largest_unit_that_fits() {
        assert_eq!([0, 1023, 3 << 19, 1 << 40].map(size), ["0 B", "1023 B", "1.5 MiB", "1.0 TiB"]);
        let sizes = [0, 700_000, 999_999, 4_200_000_000, 50_000_000_000];
        assert_eq!(sizes.map(decimal_size), ["0 B", "700 kB", "1 MB", "4.2 GB", "50 GB"]);
    }
}
