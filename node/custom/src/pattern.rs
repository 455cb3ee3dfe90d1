//! Patterns in schemas, which are regular expressions in Go's syntax.
//!
//! `regex-lite` shares Go's ASCII classes, but reads as syntax some punctuation that Go takes literally. So such
//! characters are rewritten as their codes first.

use std::sync::OnceLock;

use regex_lite::{Regex, RegexBuilder};

/// Maximum bytes of a compiled pattern.
const MAX_COMPILED_BYTES: usize = 2 * 1024 * 1024;

/// A pattern, compiled on first use.
#[derive(Debug)]
pub(crate) struct Pattern {
    pub(crate) text: String,
    compiled: OnceLock<Result<Regex, PatternError>>,
}

/// Why a pattern cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PatternError {
    #[error("must be a valid regular expression, but isn't: {0}")]
    Invalid(String),
    /// Valid in Kubernetes, so it only draws a warning.
    #[error("skein does not check patterns with Unicode classes such as \\p{{L}}; any string is accepted")]
    UnicodeClass,
}

impl Pattern {
    pub(crate) fn new(text: &str) -> Self {
        Pattern { text: text.to_owned(), compiled: OnceLock::new() }
    }

    pub(crate) fn regex(&self) -> Result<&Regex, &PatternError> {
        let compile = || {
            let built = RegexBuilder::new(&translate(&self.text)?).size_limit(MAX_COMPILED_BYTES).build();
            built.map_err(|error| PatternError::Invalid(error.to_string()))
        };
        self.compiled.get_or_init(compile).as_ref()
    }
}

fn translate(pattern: &str) -> Result<String, PatternError> {
    let (mut rest, mut out) = (pattern, String::new());
    while let Some(first) = rest.chars().next() {
        if let Some(quoted) = rest.strip_prefix("\\Q") {
            let (inside, after) = quoted.split_once("\\E").unwrap_or((quoted, ""));
            out.extend(inside.chars().map(literal));
            rest = after;
        } else if first == '[' {
            rest = class(&rest[1..], &mut out)?;
        } else if first == '\\' || (first == '{' && !is_repetition(&rest[1..])) {
            rest = character(rest, &mut out)?;
        } else {
            out.push(first);
            rest = &rest[first.len_utf8()..];
        }
    }
    Ok(out)
}

/// Whether what follows a brace is `3}`, `3,}` or `3,5}`.
fn is_repetition(rest: &str) -> bool {
    let digit = |c: char| c.is_ascii_digit();
    let after = rest.trim_start_matches(digit);
    rest.starts_with(digit) && after.strip_prefix(',').unwrap_or(after).trim_start_matches(digit).starts_with('}')
}

/// Rewrites a class from after its bracket, and returns what follows it.
fn class<'a>(mut rest: &'a str, out: &mut String) -> Result<&'a str, PatternError> {
    out.push('[');
    if let Some(after) = rest.strip_prefix('^') {
        out.push('^');
        rest = after;
    }
    loop {
        let named =
            rest.strip_prefix("[:").map(|name| name.trim_start_matches(|c: char| c.is_ascii_lowercase() || c == '^'));
        let is_perl = matches!(rest.as_bytes(), [b'\\', b'd' | b'D' | b's' | b'S' | b'w' | b'W', ..]);
        if let Some(after) = named.and_then(|after| after.strip_prefix(":]")) {
            out.push_str(&rest[..rest.len() - after.len()]);
            rest = after;
        } else {
            rest = character(rest, out)?;
            if let Some(end) = rest.strip_prefix('-').filter(|end| !is_perl && !end.starts_with(']')) {
                out.push('-');
                rest = character(end, out)?;
            }
        }
        if let Some(after) = rest.strip_prefix(']') {
            out.push(']');
            return Ok(after);
        }
    }
}

/// Rewrites one literal character or escape, and returns what follows it.
fn character<'a>(rest: &'a str, out: &mut String) -> Result<&'a str, PatternError> {
    let unfinished = || PatternError::Invalid("it ends within a class or an escape".to_owned());
    let mut chars = rest.chars();
    let first = chars.next().ok_or_else(unfinished)?;
    if first != '\\' {
        out.push_str(&literal(first));
        return Ok(chars.as_str());
    }
    let length = match chars.next().ok_or_else(unfinished)? {
        'p' | 'P' => return Err(PatternError::UnicodeClass),
        'x' if chars.as_str().starts_with('{') => rest.find('}').ok_or_else(unfinished)? + 1,
        'x' => 4,
        '0' => {
            let digits = rest[1..].bytes().take(3).take_while(|digit| (b'0'..=b'7').contains(digit));
            let (count, code) =
                digits.fold((0_usize, 0_u8), |(count, code), digit| (count + 1, code * 8 + (digit - b'0')));
            out.push_str(&literal(char::from(code)));
            return Ok(&rest[1 + count..]);
        }
        letter if letter.is_ascii_alphanumeric() => 2,
        other => {
            out.push_str(&literal(other));
            return Ok(chars.as_str());
        }
    };
    let (escape, after) = rest.split_at_checked(length).ok_or_else(unfinished)?;
    out.push_str(escape);
    Ok(after)
}

fn literal(character: char) -> String {
    if character.is_ascii_punctuation() { format!("\\x{:02X}", u32::from(character)) } else { character.to_string() }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn patterns_mean_what_they_mean_in_go() {
        for (pattern, yes, no) in [
            (r"^\d+$", "42", "٤٢"),
            (r"^[\w-.]+$", "a-b.c", "ä"),
            (r"^[a[]+$", "a[", "]"),
            (r"^[]a]+$", "]a", "["),
            (r"^[a&&b~~]+$", "a&~", "c"),
            (r"^[+--]$", ",", "."),
            (r"^{a}x{2,3}$", "{a}xx", "{a}x"),
            (r"^\<[[:alpha:]]\>$", "<a>", "a"),
            (r"^\Q.*\E\012$", ".*\n", "ab\n"),
            (r"^[A-Za-z0-9!#$%&'*+\-.^_\x60|~]+$", "X-`y`", "a b"),
            (r"(?i)^(abort|warn)?$", "WARN", "x"),
        ] {
            let compiled = Pattern::new(pattern);
            let regex = compiled.regex().unwrap();
            assert!(regex.is_match(yes) && !regex.is_match(no), "{pattern}");
        }
    }

    #[test]
    fn what_cannot_be_compiled_says_why() {
        for pattern in ["(open", "[a", "a\\", "(?=a)"] {
            assert!(matches!(Pattern::new(pattern).regex(), Err(PatternError::Invalid(_))), "{pattern}");
        }
        assert!(matches!(Pattern::new(r"[\p{L}]").regex(), Err(PatternError::UnicodeClass)));
    }

    proptest! {
        #[test]
        fn a_quoted_text_matches_itself(text in "[ -DF-~ä]{0,12}") {
            let pattern = Pattern::new(&["^\\Q", text.as_str(), "\\E$"].concat());
            prop_assert!(pattern.regex().unwrap().is_match(&text));
        }
    }
}
