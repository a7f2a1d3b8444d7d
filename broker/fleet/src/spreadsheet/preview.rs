//! How a file was understood: its layout, its first rows, and its mistakes.

use std::fmt::Display;

use serde::Serialize;
use utoipa::ToSchema;

use super::columns::IGNORED;
use super::mistake::{LineMistake, shortened};
use super::packed::PackedRows;
use super::row::without_marks;

const SHOWN_ROWS_MAX: usize = 8;
/// Mistakes that one answer names.
pub const SHOWN_MISTAKES_MAX: usize = 1000;
/// Mistakes that are counted.
const MISTAKES_MAX: usize = 10_000;

/// How a file was understood.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct FilePreview {
    /// Null for a workbook.
    #[schema(required)]
    pub(super) encoding: Option<String>,
    /// The visible sheets of a workbook.
    pub(super) sheets: Vec<String>,
    /// The sheet that was read.
    #[schema(required)]
    pub(super) sheet: Option<String>,
    /// The line of the titles; 0 if there is none.
    pub header: usize,
    /// The title of each column.
    pub titles: Vec<String>,
    /// The meaning of each column, or `-`.
    #[schema(value_type = Vec<String>)]
    pub columns: Vec<&'static str>,
    /// The first rows, with long cells shortened.
    pub rows: Vec<PreviewRow>,
    /// The first mistakes and doubts, as a refusal has them. An import needs a file without any.
    #[schema(value_type = Vec<Value>)]
    pub mistakes: Vec<LineMistake>,
    mistake_count: usize,
}

/// A row of a file.
#[derive(Debug, Serialize, ToSchema)]
pub struct PreviewRow {
    pub line: usize,
    pub cells: Vec<String>,
}

impl FilePreview {
    /// The index of the column with this meaning.
    pub fn place(&self, column: &str) -> Option<usize> {
        self.columns.iter().position(|name| *name == column)
    }

    /// The titles of the columns that are not imported.
    pub fn ignored(&self) -> Vec<String> {
        let all = self.titles.iter().zip(&self.columns);
        let ignored = all.filter(|(title, name)| **name == IGNORED && !title.is_empty());
        ignored.map(|(title, _)| title.clone()).collect()
    }

    /// Adds a mistake. `cell` has the name of the column and the value.
    pub fn refuse(
        &mut self,
        line: usize,
        cell: Option<(&'static str, &str)>,
        fault: impl Serialize + Display,
    ) {
        if self.mistakes.len() < MISTAKES_MAX {
            self.mistakes.push(LineMistake::new(line, cell, fault));
        }
    }

    pub(super) fn show(&mut self, rows: &PackedRows, secrets: &[&str]) {
        for row in rows.iter().take(SHOWN_ROWS_MAX) {
            let shown = |(cell, name): (&str, &&str)| match without_marks(cell) {
                cell if secrets.contains(name) && !cell.is_empty() => "•••".to_owned(),
                cell => shortened(cell),
            };
            let cells = row.cells.padded().zip(&self.columns).map(shown).collect();
            self.rows.push(PreviewRow {
                line: row.line,
                cells,
            });
        }
    }

    /// Shows another value in a cell.
    pub fn correct(&mut self, line: usize, column: &str, value: &str) {
        if let Some(at) = self.place(column)
            && let Some(row) = self.rows.iter_mut().find(|row| row.line == line)
        {
            row.cells[at] = shortened(value);
        }
    }

    /// The preview as an answer has it.
    pub fn finished(mut self) -> Self {
        self.mistake_count = self.mistakes.len();
        self.mistakes.sort_by_key(|mistake| mistake.line);
        self.mistakes.truncate(SHOWN_MISTAKES_MAX);
        self
    }
}
