//! The payload of a message, for destinations that distinguish JSON, text and bytes.

use serde_json::Value;

/// PostgreSQL stores at most this many digits after the decimal point of a number.
const FRACTION_DIGITS_MAX: u64 = 16_383;

/// A payload, as far as its bytes tell what it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Payload<'a> {
    /// Any JSON value, also a single number.
    Json(&'a str),
    Text(&'a str),
    Bytes(&'a [u8]),
}

impl<'a> Payload<'a> {
    /// Content types are ignored, because many devices send none.
    pub(crate) fn of(bytes: &'a [u8]) -> Self {
        let Ok(text) = std::str::from_utf8(bytes) else {
            return Payload::Bytes(bytes);
        };
        // Databases refuse this character in JSON.
        let has_nul = text.contains("\\u0000");
        // A full parse, because databases also refuse half a surrogate pair and deep nesting.
        let is_json = || serde_json::from_str::<Value>(text).is_ok();
        if !has_nul && is_json() && !has_long_fraction(text) {
            Payload::Json(text)
        } else {
            Payload::Text(text)
        }
    }
}

/// Whether a number in this valid JSON needs more than [`FRACTION_DIGITS_MAX`] digits after the
/// decimal point, such as `1e-20000`. The parser rounds it to 0 without an error.
fn has_long_fraction(json: &str) -> bool {
    let mut rest = json;
    while let Some(start) = rest.find(|c: char| matches!(c, '"' | '-' | '0'..='9')) {
        rest = &rest[start..];
        if let Some(text) = rest.strip_prefix('"') {
            rest = behind_text(text);
            continue;
        }
        let is_other = |c: char| !matches!(c, '0'..='9' | '+' | '-' | '.' | 'e' | 'E');
        let (number, behind) = rest.split_at(rest.find(is_other).unwrap_or(rest.len()));
        if fraction_digits(number) > FRACTION_DIGITS_MAX {
            return true;
        }
        rest = behind;
    }
    false
}

/// Returns the rest of the JSON behind a text; `text` begins after the opening quote.
fn behind_text(text: &str) -> &str {
    let mut is_escaped = false;
    let closes = |c: char| {
        let closes = c == '"' && !is_escaped;
        is_escaped = c == '\\' && !is_escaped;
        closes
    };
    text.split_once(closes).map_or("", |(_, behind)| behind)
}

/// Upper limit for the digits after the decimal point when a number is written without an exponent.
fn fraction_digits(number: &str) -> u64 {
    let (digits, exponent) = number.split_once(['e', 'E']).unwrap_or((number, "0"));
    let fraction = digits.split_once('.').map_or("", |(_, fraction)| fraction);
    // An exponent with more digits than an `i64` is larger than any limit.
    let exponent = exponent.parse().map_or(u64::MAX, i64::unsigned_abs);
    exponent.saturating_add(fraction.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_payload_is_json_only_if_every_destination_accepts_it() {
        let deep = "[".repeat(200) + &"]".repeat(200);
        for json in [
            "{\"rpm\": 900}",
            " [1,\n2] ",
            "12.5",
            "true",
            "\"on\"",
            "{\"a\":\"\\u00e4\"}",
            "[-1.5e-300, 1E+300]",
            "{\"1e-20000\": \"\\\\\\\" 1e-20000\"}",
        ] {
            assert_eq!(Payload::of(json.as_bytes()), Payload::Json(json));
        }
        for text in [
            "",
            "on",
            "{\"rpm\":",
            "{\"a\":\"\\u0000\"}",
            "\"\\ud800\"",
            "1e999",
            "1e-20000",
            "{\"a\":\"\\\\\",\"b\":[0.5,-2.5E-16383]}",
            "0e-99999999999999999999",
            deep.as_str(),
        ] {
            assert_eq!(Payload::of(text.as_bytes()), Payload::Text(text));
        }
        assert_eq!(Payload::of(b"\xff\x00"), Payload::Bytes(b"\xff\x00"));
    }
}
