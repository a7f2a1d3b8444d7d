//! The answers to the doubts about a file, as the parameters of an import give them.

use std::collections::HashMap;

use encoding_rs::Encoding;

use super::columns::{FileKind, IGNORED, TITLE_LINES_MAX};

/// The treatment of a row that is in doubt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowChoice {
    Skip,
    Keep,
    /// Take the known value that the doubt names.
    Correct,
}

/// See the module.
#[derive(Debug, Default, Clone)]
pub struct FileChoices {
    pub(super) encoding: Option<&'static Encoding>,
    pub(super) sheet: Option<String>,
    /// The line of the header; 0 if there is none.
    pub(super) header: Option<usize>,
    /// The meaning of each column, from the left.
    pub columns: Option<Vec<&'static str>>,
    pub(super) by_line: HashMap<usize, RowChoice>,
    by_doubt: HashMap<String, RowChoice>,
}

/// A parameter with a wrong value.
#[derive(Debug, thiserror::Error)]
#[error("must be {expected}")]
pub struct WrongChoice {
    pub parameter: &'static str,
    expected: String,
}

fn wrong(parameter: &'static str, expected: impl Into<String>) -> WrongChoice {
    let expected = expected.into();
    WrongChoice {
        parameter,
        expected,
    }
}

impl FileChoices {
    /// `doubts` has the codes of the doubts about rows that the import has.
    pub fn read<'a>(
        kind: &FileKind,
        doubts: &[&str],
        parameter: impl Fn(&str) -> Option<&'a str>,
    ) -> Result<Self, WrongChoice> {
        let encoding = |label: &str| {
            Encoding::for_label_no_replacement(label.as_bytes())
                .ok_or_else(|| wrong("encoding", "the name of an encoding, such as windows-1250"))
        };
        let header = |text: &str| {
            let line = text.parse().ok().filter(|line| *line <= TITLE_LINES_MAX);
            line.ok_or_else(|| wrong("header", format!("a line up to {TITLE_LINES_MAX}, or 0")))
        };
        let mut choices = FileChoices {
            encoding: parameter("encoding").map(encoding).transpose()?,
            sheet: parameter("sheet").map(str::to_owned),
            header: parameter("header").map(header).transpose()?,
            columns: (parameter("columns").map(|text| columns(kind, text))).transpose()?,
            ..FileChoices::default()
        };
        for (name, choice) in [
            ("skip", RowChoice::Skip),
            ("keep", RowChoice::Keep),
            ("correct", RowChoice::Correct),
        ] {
            for entry in parameter(name).unwrap_or_default().split_terminator(',') {
                let former = if let Ok(line) = entry.parse() {
                    choices.by_line.insert(line, choice)
                } else if doubts.contains(&entry) {
                    choices.by_doubt.insert(entry.to_owned(), choice)
                } else {
                    let entries = [&["line numbers"], doubts].concat().join(" or ");
                    return Err(wrong(name, format!("a list of {entries}")));
                };
                if former.is_some_and(|former| former != choice) {
                    return Err(wrong(name, format!("the only parameter with {entry}")));
                }
            }
        }
        Ok(choices)
    }

    /// The choice for a line, or else that for all lines with this doubt.
    pub fn for_row(&self, line: usize, doubt: &str) -> Option<RowChoice> {
        self.by_line
            .get(&line)
            .or(self.by_doubt.get(doubt))
            .copied()
    }
}

fn columns(kind: &FileKind, text: &str) -> Result<Vec<&'static str>, WrongChoice> {
    let all = Vec::from_iter(kind.columns.iter().map(|column| column.name));
    let mut unused = all.clone();
    let take = |name: &str| match unused.iter().position(|known| *known == name) {
        Some(at) => Ok(unused.swap_remove(at)),
        None if name == IGNORED => Ok(IGNORED),
        None => {
            let all = all.join(", ");
            let expected = format!("a list of {all}, each at most once, and - for other columns");
            Err(wrong("columns", expected))
        }
    };
    text.split(',').map(str::trim).map(take).collect()
}
