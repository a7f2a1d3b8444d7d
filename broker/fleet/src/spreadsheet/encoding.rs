//! Finds the encoding of a CSV file.
//!
//! A file that is not Unicode does not name its encoding. It counts as Windows-1252 only if no
//! word of it suggests another one.

use std::borrow::Cow;

use encoding_rs::{Encoding, UTF_8, UTF_16BE, UTF_16LE, WINDOWS_1252};
use serde::Serialize;

/// The encodings that a question offers: Western, Central European, Cyrillic, Greek, Turkish,
/// Baltic, and that of Excel on a Mac.
const OFFERED: [&Encoding; 7] = [
    WINDOWS_1252,
    encoding_rs::WINDOWS_1250,
    encoding_rs::WINDOWS_1251,
    encoding_rs::WINDOWS_1253,
    encoding_rs::WINDOWS_1254,
    encoding_rs::WINDOWS_1257,
    encoding_rs::MACINTOSH,
];
/// Length of the word in a question.
const WORD_BYTES_MAX: usize = 40;
/// A longer word is judged in parts.
const JUDGED_BYTES_MAX: usize = 1024;

/// A word of the file in one encoding.
#[derive(Debug, Serialize)]
pub struct WordReading {
    encoding: &'static str,
    /// Empty for a file with passwords.
    text: String,
}

pub(super) fn readings(word: &[u8]) -> Vec<WordReading> {
    let word = &word[..word.len().min(WORD_BYTES_MAX)];
    let reading = |encoding: &'static Encoding| WordReading {
        encoding: encoding.name(),
        text: encoding.decode_without_bom_handling(word).0.into_owned(),
    };
    OFFERED.map(reading).into()
}

pub(super) fn listed(readings: &[WordReading]) -> String {
    let in_words = |WordReading { encoding, text }: &WordReading| match text.is_empty() {
        true => (*encoding).to_owned(),
        false => format!("{encoding} for {text:?}"),
    };
    Vec::from_iter(readings.iter().map(in_words)).join(", ")
}

/// The text of a file. Each of its lines ends with a line feed alone.
pub(super) struct DecodedText<'a> {
    pub(super) text: Cow<'a, str>,
    pub(super) encoding: &'static Encoding,
    /// The first line with bytes that the encoding does not have.
    pub(super) wrong_line: Option<usize>,
    /// The first word that suggests another encoding, with its line.
    pub(super) unclear: Option<(usize, &'a [u8])>,
}

/// A byte order mark counts before `chosen`.
pub(super) fn decode<'a>(bytes: &'a [u8], chosen: Option<&'static Encoding>) -> DecodedText<'a> {
    let marked = Encoding::for_bom(bytes).map(|(encoding, _)| encoding);
    let certain = marked.or(chosen).or_else(|| match bytes {
        [1..=127, 0, _, 0, ..] => Some(UTF_16LE),
        [0, 1..=127, 0, ..] => Some(UTF_16BE),
        _ => str::from_utf8(bytes).is_ok().then_some(UTF_8),
    });
    let (text, encoding, has_errors) = certain.unwrap_or(WINDOWS_1252).decode(bytes);
    let text = with_line_feeds(text);
    let line_of = |part: &str| 1 + text.lines().take_while(|line| !line.contains(part)).count();
    let is_border = |byte: &u8| byte.is_ascii() && !byte.is_ascii_alphanumeric();
    let unclear = match certain {
        Some(_) => None,
        None => (bytes.split(is_border))
            .flat_map(|word| word.chunks(JUDGED_BYTES_MAX))
            .find(|word| !word.is_ascii() && !is_western(word)),
    };
    DecodedText {
        wrong_line: has_errors.then(|| line_of("\u{fffd}")),
        unclear: unclear.map(|word| (line_of(&as_western(word)), word)),
        encoding,
        text,
    }
}

/// Removes further byte order marks, and ends each line with a line feed, without another copy.
fn with_line_feeds(text: Cow<'_, str>) -> Cow<'_, str> {
    let marks = text.len() - text.trim_start_matches('\u{feff}').len();
    if marks == 0 && !text.contains('\r') {
        return text;
    }
    let (mut bytes, mut previous) = (text.into_owned().into_bytes(), 0);
    bytes.drain(..marks);
    bytes.retain_mut(|byte| {
        let ends_pair = std::mem::replace(&mut previous, *byte) == b'\r' && *byte == b'\n';
        if *byte == b'\r' {
            *byte = b'\n';
        }
        !ends_pair
    });
    Cow::Owned(String::from_utf8(bytes).expect("only whole characters were changed"))
}

fn as_western(word: &[u8]) -> Cow<'_, str> {
    WINDOWS_1252.decode_without_bom_handling(word).0
}

fn is_western(word: &[u8]) -> bool {
    // The words of other alphabets have no letters of ASCII.
    let has_run = (word.windows(3)).any(|run| run.iter().all(|byte| *byte >= 0xc0));
    let word = as_western(word).to_lowercase();
    let fits = |(at, letter): (usize, char)| {
        letter.is_ascii() || is_usual(&word[..at], letter, &word[at + letter.len_utf8()..])
    };
    !has_run && word.char_indices().all(fits)
}

/// Whether a Western language has `letter` at this place of a word, and a Central European one
/// would not have the letter with the same byte there. For example, `ñ` has the byte of `ń`, but a
/// vowel follows only `ñ`.
fn is_usual(before: &str, letter: char, after: &str) -> bool {
    let is_vowel = |letter: char| "aeiouyáéíóú".contains(letter);
    let is_consonant = |letter: char| letter.is_ascii_alphabetic() && !is_vowel(letter);
    let is_before = |parts: &[&str]| parts.iter().any(|part| after.starts_with(part));
    let follows_letter = before.ends_with(char::is_alphabetic);
    let precedes_letter = after.starts_with(char::is_alphabetic);
    let is_in_word = follows_letter || precedes_letter;
    match letter {
        '’' | '´' | '–' | '—' | '·' | '×' | '\u{a0}' => true,
        '€' | '‘' | '“' | '”' | '„' | '«' | '»' | '…' | '•' | '°' | '§' | '©' | '®' | '™' => {
            !(follows_letter && precedes_letter)
        }
        '£' | '½' | '¼' | '¾' => !is_in_word,
        'º' | 'ª' | '²' | '³' => {
            !is_in_word || (matches!(before, "n" | "m") && !precedes_letter)
        }
        'á' | 'â' | 'ä' | 'å' | 'ç' | 'é' | 'ë' | 'í' | 'î' | 'ó' | 'ô' | 'ö' | 'ú' | 'ü' | 'ß' => {
            is_in_word
        }
        'à' => is_in_word || (before.is_empty() && after.is_empty()),
        'ñ' => after.starts_with(is_vowel),
        'ã' | 'õ' => is_before(&["o", "es"]),
        'æ' => !before.ends_with(is_vowel) && after.starts_with(is_consonant),
        'ø' => is_in_word && !before.ends_with(is_vowel) && !after.starts_with(is_vowel),
        'è' | 'ê' => {
            let ending = after.trim_start_matches(is_consonant);
            matches!(after, "s" | "t" | "que")
                || (after.starts_with(is_consonant) && matches!(ending, "e" | "es"))
        }
        'ï' => before.ends_with(['a', 'o']) && is_before(&["c", "d", "s"]),
        'û' => before.ends_with('o'),
        'œ' => after.starts_with('u'),
        _ => false,
    }
}
