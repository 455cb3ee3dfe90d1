//! The formats of strings that are checked. As in Kubernetes, any other format accepts everything.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use skein_kube::check;
use skein_values::time::parse_rfc3339_signed;

/// Whether a string has a format; `None` for a format that is not checked.
pub(crate) fn holds(format: &str, text: &str) -> Option<bool> {
    Some(match format.replace('-', "").as_str() {
        "password" => true,
        "datetime" => parse_rfc3339_signed(text).is_some(),
        "date" => text.len() == 10 && parse_rfc3339_signed(&format!("{text}T00:00:00Z")).is_some(),
        "duration" => is_duration(text),
        "byte" => is_base64(text),
        "ipv4" => text.parse::<Ipv4Addr>().is_ok(),
        "ipv6" => text.parse::<Ipv6Addr>().is_ok(),
        "cidr" => is_cidr(text),
        "mac" => is_mac(text),
        "hostname" => is_hostname(text),
        "email" => text.rsplit_once('@').is_some_and(|(user, host)| !user.is_empty() && !host.is_empty()),
        "uri" => is_uri(text),
        "uuid" => is_uuid(text, None),
        "uuid3" => is_uuid(text, Some(b'3')),
        "uuid4" => is_uuid(text, Some(b'4')),
        "uuid5" => is_uuid(text, Some(b'5')),
        "bsonobjectid" => is_hex(text, 24),
        "hexcolor" => [3, 6].into_iter().any(|digits| is_hex(text.strip_prefix('#').unwrap_or(text), digits)),
        "k8sshortname" => check::dns_label(text).is_none(),
        "k8slongname" => check::dns_subdomain(text).is_none(),
        _ => return None,
    })
}

fn is_hex(text: &str, digits: usize) -> bool {
    text.len() == digits && text.bytes().all(|b| b.is_ascii_hexdigit())
}

fn is_uuid(text: &str, version: Option<u8>) -> bool {
    let digits = text.replace('-', "");
    is_hex(&digits, 32) && version.is_none_or(|version| digits.as_bytes()[12] == version)
}

fn is_mac(text: &str) -> bool {
    [(':', 2), ('-', 2), ('.', 4)].into_iter().any(|(between, digits)| {
        let groups = || text.split(between);
        groups().all(|group| is_hex(group, digits)) && matches!(groups().count() * digits, 12 | 16 | 40)
    })
}

fn is_base64(text: &str) -> bool {
    let digits = text.trim_end_matches('=');
    text.len().is_multiple_of(4)
        && text.len() - digits.len() <= 2
        && digits.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'/'))
}

fn is_cidr(text: &str) -> bool {
    let Some((address, bits)) = text.split_once('/') else { return false };
    let (Ok(address), Ok(bits)) = (address.parse::<IpAddr>(), bits.parse::<u8>()) else { return false };
    bits <= if address.is_ipv4() { 32 } else { 128 }
}

fn is_hostname(text: &str) -> bool {
    let is_label = |label: &str| {
        (1..=63).contains(&label.len())
            && label.trim_matches('-') == label
            && label.chars().all(|c| c.is_alphanumeric() || c == '-')
    };
    text.len() <= 255 && text.split('.').all(is_label)
}

/// An absolute path, or something with a scheme.
fn is_uri(text: &str) -> bool {
    let is_scheme = |scheme: &str| {
        scheme.starts_with(|c: char| c.is_ascii_alphabetic())
            && scheme.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'+' | b'-' | b'.'))
    };
    !text.contains(char::is_control)
        && (text.starts_with('/') || text.split_once(':').is_some_and(|(scheme, _)| is_scheme(scheme)))
}

/// Go's durations, such as `1h30m`, and those in words, such as `3 days`: one number with a unit is enough.
fn is_duration(text: &str) -> bool {
    const SHORT: [&str; 11] = ["ns", "us", "µs", "ms", "s", "m", "h", "hr", "d", "w", "wk"];
    const LONG: [&str; 8] = ["nano", "micro", "milli", "sec", "min", "hour", "day", "week"];
    let is_unit = |after: &str| {
        let unit: String = after.trim_start().chars().take_while(|c| c.is_alphabetic()).collect();
        let unit = unit.to_lowercase();
        SHORT.contains(&unit.as_str()) || LONG.into_iter().any(|word| unit.starts_with(word))
    };
    text == "0" || text.split(|c: char| c.is_ascii_digit()).skip(1).any(is_unit)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_format_tells_good_from_bad() {
        for (format, good, bad) in [
            ("date-time", "2001-02-03T04:05:06.5+01:00", "yesterday"),
            ("date", "2024-02-29", "2023-02-29"),
            ("duration", "1h30m", "90"),
            ("duration", "3 days", "soon"),
            ("byte", "aGk=", "!"),
            ("ipv4", "10.0.0.1", "::1"),
            ("ipv6", "::1", "10.0.0.1"),
            ("cidr", "10.0.0.0/8", "10.0.0.0/33"),
            ("mac", "00:00:5e:00:53:01", "00:00:5e"),
            ("hostname", "a.example", "-a.example"),
            ("email", "a@example.org", "a"),
            ("uri", "https://example.org/a", "example.org"),
            ("uuid4", "123e4567-e89b-42d3-a456-426614174000", "123e4567-e89b-12d3-a456-426614174000"),
        ] {
            assert_eq!((holds(format, good), holds(format, bad)), (Some(true), Some(false)), "{format}");
        }
        assert_eq!(holds("unheard-of", "x"), None);
    }
}
