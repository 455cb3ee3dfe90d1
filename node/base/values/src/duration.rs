//! Durations as users write them. Go's syntax is parsed here because jiff rejects units that repeat or are out of order, as in `30m1h`.

use std::time::Duration;

use jiff::fmt::friendly::{Spacing, SpanPrinter};
use jiff::{Span, SpanRelativeTo};

const SECOND_NS: u128 = 1_000_000_000;
const DAY_NS: u128 = 24 * 3600 * SECOND_NS;
/// Further digits of a fraction are far below a nanosecond.
const MAX_FRACTION_DIGITS: usize = 20;

/// Parses Go's syntax without a sign, such as `1h30m`, `1.5s` or `0`.
pub fn parse_go(text: &str) -> Option<Duration> {
    parse_terms(text, go_unit_ns)
}

/// Parses Go's syntax with the further units `d` and `w`, as Docker Compose does.
pub fn parse_go_with_days(text: &str) -> Option<Duration> {
    parse_terms(text, |unit| match unit {
        "d" => Some(DAY_NS),
        "w" => Some(7 * DAY_NS),
        _ => go_unit_ns(unit),
    })
}

/// Parses a flag's value, such as `90s`, `7d` or `2 hours`. A day has 24 hours.
pub fn parse_flag(text: &str) -> Option<Duration> {
    let Ok(span) = text.parse::<Span>() else { return parse_go_with_days(text) };
    span.to_duration(SpanRelativeTo::days_are_24_hours()).ok()?.try_into().ok()
}

/// Formats a duration in at most two adjacent units, such as `9m50s` or `1d1h`. The rest is truncated.
pub fn format_short(duration: Duration) -> String {
    // A span panics beyond about 20,000 years.
    const MAX_SECONDS: u64 = 9999 * 365 * 86_400;
    let seconds = duration.as_secs().min(MAX_SECONDS).cast_signed();
    let span = match seconds {
        ..3600 => Span::new().minutes(seconds / 60).seconds(seconds % 60),
        3600..86_400 => Span::new().hours(seconds / 3600).minutes(seconds / 60 % 60),
        _ => Span::new().days(seconds / 86_400).hours(seconds / 3600 % 24),
    };
    SpanPrinter::new().spacing(Spacing::None).span_to_string(&span)
}

fn go_unit_ns(unit: &str) -> Option<u128> {
    match unit {
        "ns" => Some(1),
        // The micro sign and the Greek letter.
        "us" | "\u{b5}s" | "\u{3bc}s" => Some(1_000),
        "ms" => Some(1_000_000),
        "s" => Some(SECOND_NS),
        "m" => Some(60 * SECOND_NS),
        "h" => Some(3600 * SECOND_NS),
        _ => None,
    }
}

/// Adds up terms such as `1.5h`. Returns `None` if the text is invalid or the sum overflows.
fn parse_terms(text: &str, unit_ns: fn(&str) -> Option<u128>) -> Option<Duration> {
    if text == "0" {
        return Some(Duration::ZERO);
    }
    let mut rest = text;
    let mut total_ns = 0_u128;
    loop {
        let (number, tail) = rest.split_at(rest.find(|c| !is_number_char(c))?);
        let (unit, tail) = tail.split_at(tail.find(is_number_char).unwrap_or(tail.len()));
        total_ns = total_ns.checked_add(multiply(number, unit_ns(unit)?)?)?;
        if tail.is_empty() {
            let seconds = u64::try_from(total_ns / SECOND_NS).ok()?;
            return Some(Duration::new(seconds, (total_ns % SECOND_NS) as u32));
        }
        rest = tail;
    }
}

fn is_number_char(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Multiplies a decimal number such as `1.5`, `1.` or `.5` without the rounding errors of floats.
fn multiply(number: &str, factor: u128) -> Option<u128> {
    let (integer, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }
    let fraction = &fraction[..fraction.len().min(MAX_FRACTION_DIGITS)];
    let digits: u128 = format!("{integer}{fraction}").parse().ok()?;
    Some(digits.checked_mul(factor)? / 10_u128.pow(fraction.len() as u32))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn go_syntax() {
        let valid = [("0", 0), ("1.1h", 3_960_000), ("30m1h", 5_400_000), (".5s", 500), ("1.s", 1000), ("2000µs", 2)];
        for (text, ms) in valid {
            assert_eq!(parse_go(text), Some(Duration::from_millis(ms)), "{text}");
        }
        assert_eq!(parse_go(&format!("0.{}s", "3".repeat(60))), Some(Duration::from_nanos(333_333_333)));
        for text in ["", "1", "h", ".s", "1.2.3h", "1h30", "1 h", "-1s", "1d", "99999999999999999999h"] {
            assert_eq!(parse_go(text), None, "{text}");
        }
        assert_eq!(parse_go_with_days("1w1.5d"), Some(Duration::from_secs(204 * 3600)));
    }

    #[test]
    fn flags_take_units_in_any_order_and_in_words() {
        let valid = [("7d", 604_800), ("30m1h", 5400), ("1h1h", 7200), ("007s", 7), ("2 hours", 7200)];
        for (text, seconds) in valid {
            assert_eq!(parse_flag(text), Some(Duration::from_secs(seconds)), "{text}");
        }
        assert_eq!(parse_flag("99999999d"), Some(Duration::from_secs(99_999_999 * 86_400)));
        for text in ["", "10", "-1s", "1h ago", "1 month", "1y", "300000000000000000d"] {
            assert_eq!(parse_flag(text), None, "{text}");
        }
    }

    #[test]
    fn short_format_has_two_units_at_most() {
        let formatted = [0, 9, 590, 3600, 3661, 90_061, u64::MAX].map(Duration::from_secs).map(format_short);
        assert_eq!(formatted, ["0s", "9s", "9m50s", "1h", "1h1m", "1d1h", "3649635d"]);
    }
}
