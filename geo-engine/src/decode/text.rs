//! The text of a payload or a file, also if it is not quite JSON in UTF-8.

use std::borrow::Cow;

/// Text in any encoding that devices use. Characters of an unknown one become `�`: they are in
/// names and descriptions, and do not cost the position.
pub(super) fn text_of(payload: &[u8]) -> Cow<'_, str> {
    if let Some(text) = from_utf16(payload) {
        return Cow::Owned(text);
    }
    match std::str::from_utf8(payload) {
        Ok(text) => Cow::Borrowed(text),
        Err(_) => String::from_utf8_lossy(payload),
    }
}

/// Decodes UTF-16 with a byte order mark, or without one if the text begins like JSON or XML.
/// `None` for any other text.
pub fn from_utf16(text: &[u8]) -> Option<String> {
    let (pairs, is_big_endian) = match text {
        [0xff, 0xfe, pairs @ ..] => (pairs, false),
        [0xfe, 0xff, pairs @ ..] => (pairs, true),
        [b'{' | b'[' | b'<', 0, ..] => (text, false),
        [0, b'{' | b'[' | b'<', ..] => (text, true),
        _ => return None,
    };
    let unit = |&pair: &[u8; 2]| {
        if is_big_endian {
            u16::from_be_bytes(pair)
        } else {
            u16::from_le_bytes(pair)
        }
    };
    let units = pairs.as_chunks().0.iter().map(unit);
    String::from_utf16(&units.collect::<Vec<u16>>()).ok()
}

/// Puts quotes around numbers that a parser refuses or changes. `None` if there are none.
///
/// - Numbers that JSON does not have, such as `NaN`, `-inf`, `+3.5` and `1e999`. Programs write
///   them for unknown values, and a parser refuses the whole text because of one.
/// - Integers with more than 64 bits, such as the number of a SIM card. A parser rounds them.
pub(super) fn quote_numbers(text: &str) -> Option<String> {
    let bytes = text.as_bytes();
    let mut quoted = String::new();
    let (mut at, mut copied) = (0, 0);
    while let Some(first) = bytes.get(at) {
        let rest = &bytes[at..];
        let length = match first {
            b'"' => string_length(rest),
            _ => rest.iter().take_while(|byte| is_in_number(byte)).count(),
        };
        let end = at + length.max(1);
        if is_in_number(first) && is_unreadable_number(&text[at..end]) {
            quoted.extend([&text[copied..at], "\"", &text[at..end], "\""]);
            copied = end;
        }
        at = end;
    }
    quoted.push_str(&text[copied..]);
    (copied > 0).then_some(quoted)
}

/// Length of the string that `text` begins with, including its quotes.
fn string_length(text: &[u8]) -> usize {
    let mut is_escaped = false;
    let end = text.iter().skip(1).position(|byte| {
        let is_end = *byte == b'"' && !is_escaped;
        is_escaped = *byte == b'\\' && !is_escaped;
        is_end
    });
    end.map_or(text.len(), |end| end + 2)
}

fn is_in_number(byte: &u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.')
}

fn is_unreadable_number(text: &str) -> bool {
    let is_number = text.parse::<f64>().is_ok();
    is_number && (serde_json::from_str::<f64>(text).is_err() || is_long_integer(text))
}

/// Whether a number is an integer with more than 64 bits.
pub(crate) fn is_long_integer(number: &str) -> bool {
    let is_digit = |byte: u8| byte.is_ascii_digit() || byte == b'-';
    number.bytes().all(is_digit) && number.parse::<u64>().is_err() && number.parse::<i64>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_numbers_that_a_parser_refuses_or_changes_get_quotes() {
        for (text, expected) in [
            (r#"{"a":1.5e3,"b":null}"#, None),
            (r#"{"a":"é \" NaN","b":-7}"#, None),
            (r#"{"a":true,"b":x}"#, None),
            (r#"["NaN"#, None),
            (r#"[NaN,-Infinity]"#, Some(r#"["NaN","-Infinity"]"#)),
            (
                "[18446744073709551615,-9223372036854775808,1e19,0.12345678901234567890]",
                None,
            ),
            (
                "[18446744073709551616,-9223372036854775809]",
                Some(r#"["18446744073709551616","-9223372036854775809"]"#),
            ),
            (
                r#"{"é":+3.5,"b":"\\",é"c":1e999}"#,
                Some(r#"{"é":"+3.5","b":"\\",é"c":"1e999"}"#),
            ),
        ] {
            assert_eq!(quote_numbers(text).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn utf_16_is_read_in_both_byte_orders_with_and_without_a_mark() {
        for text in ["\u{feff}{\"é\":1}", "{\"é\":1}"] {
            let expected = Some(text.trim_start_matches('\u{feff}'));
            let units = || text.encode_utf16();
            let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
            let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
            assert_eq!(from_utf16(&little).as_deref(), expected);
            assert_eq!(from_utf16(&big).as_deref(), expected);
            assert_eq!(from_utf16(text.as_bytes()), None);
        }
    }
}
