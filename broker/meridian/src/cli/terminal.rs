//! Writes to standard output, and makes remote text safe for a terminal.
//!
//! Client ids, topics and names are chosen by remote clients. A control character in them could
//! move the cursor, set the title or begin a new line; a bidirectional mark could change the
//! visible order of the text.

use std::fmt::Write as _;
use std::io::{self, ErrorKind, Write as _};
use std::time::Duration;

/// Writes `bytes` to standard output at once. If that fails, the process ends: see
/// [`end_without_output`].
pub(super) fn write_output(bytes: &[u8]) {
    let mut out = io::stdout().lock();
    if let Err(error) = out.write_all(bytes).and_then(|()| out.flush()) {
        end_without_output(&error);
    }
}

/// Ends the process because standard output has failed with `error`. A closed pipe is no failure:
/// its reader, such as `head`, needs no more lines.
pub(super) fn end_without_output(error: &io::Error) -> ! {
    if error.kind() == ErrorKind::BrokenPipe {
        exit(0);
    }
    print_stderr!("meridian: could not write to standard output: {error}");
    exit(1)
}

fn exit(status: i32) -> ! {
    // An ordinary exit would tear down memory that the threads of an open store still use.
    if !meridian_raft::all_closed(Duration::ZERO) {
        meridian_raft::exit_at_once(status);
    }
    std::process::exit(status)
}

/// `text` with control characters and invisible characters written as `\n`, `\x1b` or `\u{202e}`.
pub(super) fn printable(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        if !is_hidden(c) {
            out.push(c);
            continue;
        }
        match c {
            '\n' => out.push_str("\\n"),
            '\r' => out.push_str("\\r"),
            '\t' => out.push_str("\\t"),
            '\0'..='\u{7f}' => write!(out, "\\x{:02x}", u32::from(c)).expect("a string takes all"),
            other => write!(out, "\\u{{{:x}}}", u32::from(other)).expect("a string takes all"),
        }
    }
    out
}

/// A number with its noun, such as `1 node` or `3 nodes`.
pub(super) fn counted(count: impl TryInto<u64>, noun: &str) -> String {
    let count: u64 = count.try_into().unwrap_or(u64::MAX);
    let ending = if count == 1 { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// [`printable`], but keeps line breaks.
pub(super) fn printable_lines(text: &str) -> String {
    let lines: Vec<String> = text.lines().map(printable).collect();
    lines.join("\n")
}

/// Equivalent JSON, in which the characters that [`printable`] escapes are written as `\u…`. In
/// JSON they only occur in strings.
pub(super) fn printable_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if is_hidden(c) && c != '\n' {
            let mut units = [0; 2];
            for unit in c.encode_utf16(&mut units) {
                write!(out, "\\u{unit:04x}").expect("a string takes all");
            }
        } else {
            out.push(c);
        }
    }
    out
}

/// Control characters (Cc), the format characters (Cf) that reorder or hide text, and line and
/// paragraph separators.
fn is_hidden(c: char) -> bool {
    c.is_control()
        || matches!(
            c,
            '\u{ad}'
                | '\u{61c}'
                | '\u{180e}'
                | '\u{200b}'..='\u{200f}'
                | '\u{2028}'..='\u{202e}'
                | '\u{2060}'..='\u{206f}'
                | '\u{feff}'
                | '\u{fff9}'..='\u{fffb}'
                | '\u{e0000}'..='\u{e007f}'
        )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_noun_has_the_number_of_its_count() {
        let counts = [0_usize, 1, 2].map(|count| counted(count, "node"));
        assert_eq!(counts, ["0 nodes", "1 node", "2 nodes"]);
    }

    #[test]
    fn control_characters_are_escaped_for_the_terminal() {
        for (text, shown) in [
            ("a\nERROR forged", r"a\nERROR forged"),
            ("\u{1b}]0;owned\u{7}", r"\x1b]0;owned\x07"),
            ("\u{9b}31m", r"\u{9b}31m"),
            ("a\u{202e}b\u{2066}", r"a\u{202e}b\u{2066}"),
            ("tab\there\r\u{7f}", r"tab\there\r\x7f"),
        ] {
            assert_eq!(printable(text), shown);
        }
    }

    #[test]
    fn letters_of_all_scripts_stay_as_they_are() {
        for text in ["Käpylä", "Дом", "東京/駅", "हिन्दी", "🚚", "a\\b\"c"] {
            assert_eq!(printable(text), text);
        }
    }

    #[test]
    fn escaped_json_says_the_same() {
        let value = serde_json::json!({"name": "\u{9b}\u{202e}\u{e0041}\u{7f}\n é"});
        let text = printable_json(&value.to_string());
        assert!(!text.chars().any(is_hidden), "{text}");
        assert_eq!(
            serde_json::from_str::<serde_json::Value>(&text).unwrap(),
            value
        );
    }
}
