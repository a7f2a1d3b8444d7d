//! The mistakes and doubts in a file, for people and for programs.

use std::fmt::Display;

use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use super::encoding::{WordReading, listed};

/// Characters of a cell that an answer repeats.
const SHOWN_CHARS_MAX: usize = 40;

/// Why a file is not read as a table. Programs get the name of the variant as `code`.
#[derive(Debug, Serialize, thiserror::Error)]
#[serde(tag = "code", rename_all = "snake_case")]
pub enum FileFault {
    #[error("the file is neither CSV nor a readable XLSX ({cause}): save it as one of these")]
    Unreadable { cause: String },
    #[error("the workbook has more than {max} MiB when unpacked: save the sheet as CSV")]
    WorkbookTooLarge { max: usize },
    #[error("choose one of the sheets {sheets:?} with the parameter `sheet`")]
    UnclearSheet { sheets: Vec<String> },
    #[error(
        "is not in UTF-8, and its encoding is in doubt: set the parameter `encoding`, such as {}",
        listed(readings)
    )]
    UnclearEncoding { readings: Vec<WordReading> },
    #[error("is not in the encoding {encoding}: correct the line, or the parameter `encoding`")]
    WrongEncoding { encoding: String },
    #[error(
        "is no header: the file needs a line with the column `{needed}`, or the parameters \
         `header` and `columns`"
    )]
    NoHeader { needed: &'static str },
    #[error(
        "may mean the same as the column {known:?}: remove one, or choose with the parameter \
         `columns`, such as {columns}"
    )]
    RepeatedColumn { known: String, columns: String },
    #[error(
        "may be a column with the row numbers of another program: correct or confirm the \
         parameter `columns`, which is now {columns}"
    )]
    UnclearColumn { columns: String },
    #[error(
        "has the unknown column {title:?}: correct or confirm the parameter `columns`, which is \
         now {columns}"
    )]
    UnknownColumn { title: String, columns: String },
    #[error("has more cells than the header: put quotes around a text that has the separator")]
    TooManyCells,
    #[error("has a quote that is never closed")]
    OpenQuote,
}

impl FileFault {
    pub(super) fn unreadable(cause: impl Display) -> Self {
        // The error of a parser may repeat a long part of the file.
        let cause = format!("{:.200}", cause.to_string());
        FileFault::Unreadable { cause }
    }
}

/// A mistake in a file.
#[derive(Debug, Serialize)]
pub struct LineMistake {
    /// The line on which the row begins, from 1; 0 for the whole file.
    pub line: usize,
    /// Absent if the whole row is wrong.
    #[serde(skip_serializing_if = "Option::is_none")]
    column: Option<&'static str>,
    value: String,
    /// The whole mistake in words.
    pub detail: String,
    /// `code`, and the further members of that fault.
    #[serde(flatten, serialize_with = "as_members")]
    fault: Box<str>,
}

/// A fault is kept as JSON text, because its tree needs ten times the memory.
fn as_members<S: Serializer>(json: &str, to: S) -> Result<S::Ok, S::Error> {
    let members: Value = serde_json::from_str(json).map_err(serde::ser::Error::custom)?;
    members.serialize(to)
}

impl LineMistake {
    /// `cell` has the name of the column and the value.
    pub(super) fn new(
        line: usize,
        cell: Option<(&'static str, &str)>,
        fault: impl Serialize + Display,
    ) -> Self {
        let (column, value) = cell.unzip();
        let value = shortened(value.unwrap_or_default());
        let detail = match (line, column) {
            (0, _) => fault.to_string(),
            (_, Some(column)) => format!("line {line}: {column} {value:?} {fault}"),
            (_, None) => format!("line {line} {fault}"),
        };
        LineMistake {
            line,
            column,
            value,
            detail,
            fault: json!(fault).to_string().into(),
        }
    }
}

pub(super) fn shortened(text: &str) -> String {
    text.chars().take(SHOWN_CHARS_MAX).collect()
}
