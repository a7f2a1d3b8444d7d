//! Reads values of Erlang from text, as in `acl.conf`: each ends with a full stop.

use super::term::{DEPTH_MAX, ErlangTerm};
use crate::source::SourceFile;

/// The values of `file`, each with its place.
pub(super) fn read_terms(file: &SourceFile) -> Result<Vec<(String, ErlangTerm)>, String> {
    let mut reader = TermText {
        rest: file.text()?,
        line: 1,
    };
    let mut terms = Vec::new();
    loop {
        reader.skip_blanks();
        if reader.rest.is_empty() {
            return Ok(terms);
        }
        let place = file.place(reader.line);
        let term = reader.term(0).filter(|_| reader.take("."));
        let Some(term) = term else {
            return Err(format!(
                "{place}: expected a rule such as {{allow, all, publish, [\"a/#\"]}}."
            ));
        };
        terms.push((place, term));
    }
}

struct TermText<'a> {
    rest: &'a str,
    line: usize,
}

impl<'a> TermText<'a> {
    fn advance(&mut self, bytes: usize) -> &'a str {
        let (taken, rest) = self.rest.split_at(bytes);
        self.line += taken.matches('\n').count();
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, fits: impl Fn(char) -> bool) -> &'a str {
        let end = self.rest.find(|letter| !fits(letter));
        self.advance(end.unwrap_or(self.rest.len()))
    }

    fn skip_blanks(&mut self) {
        self.take_while(char::is_whitespace);
        while self.rest.starts_with('%') {
            self.take_while(|letter| letter != '\n');
            self.take_while(char::is_whitespace);
        }
    }

    fn take(&mut self, mark: &str) -> bool {
        self.skip_blanks();
        let is_next = self.rest.starts_with(mark);
        if is_next {
            self.advance(mark.len());
        }
        is_next
    }

    fn term(&mut self, depth: usize) -> Option<ErlangTerm> {
        if depth > DEPTH_MAX {
            None
        } else if self.take("{") {
            self.items("}", depth).map(ErlangTerm::Tuple)
        } else if self.take("[") {
            self.items("]", depth).map(ErlangTerm::List)
        } else if self.take("<<") {
            let text = self.term(depth + 1)?;
            self.take("/utf8");
            self.take(">>").then_some(text)
        } else if self.take("\"") {
            Some(ErlangTerm::Bytes(self.quoted('"')?.into_bytes()))
        } else if self.take("'") {
            self.quoted('\'').map(ErlangTerm::Atom)
        } else {
            let word = self.take_while(|letter| letter.is_alphanumeric() || "_@".contains(letter));
            match word.starts_with(char::is_lowercase) {
                true => Some(ErlangTerm::Atom(word.to_owned())),
                false => word.parse().ok().map(ErlangTerm::Integer),
            }
        }
    }

    fn items(&mut self, end: &str, depth: usize) -> Option<Vec<ErlangTerm>> {
        let mut items = Vec::new();
        while !self.take(end) {
            if !items.is_empty() && !self.take(",") {
                return None;
            }
            items.push(self.term(depth + 1)?);
        }
        Some(items)
    }

    /// The text up to the closing `quote`. Escapes that stand for other characters are refused.
    fn quoted(&mut self, quote: char) -> Option<String> {
        let mut text = String::new();
        loop {
            text.push_str(self.take_while(|letter| letter != quote && letter != '\\'));
            let mut letters = self.rest.chars();
            if letters.next()? == quote {
                self.advance(1);
                return Some(text);
            }
            let is_plain = |letter: &char| letter.is_ascii_punctuation() && *letter != '^';
            text.push(letters.next().filter(is_plain)?);
            self.advance(2);
        }
    }
}
