//! Finds the header of a table, and the meaning of each column.

use std::cmp::Reverse;

use super::row::{COLUMNS_MAX, SheetRow};
use super::words::{key_of, plain};

/// The last line that can be the header. Those above it are a title.
pub(super) const TITLE_LINES_MAX: usize = 20;
/// A longer cell is no title.
const TITLE_BYTES_MAX: usize = 200;
/// The meaning of a column that is not imported.
pub(super) const IGNORED: &str = "-";

/// A column that an import reads. Its titles are [`plain`] words with spaces between them.
pub struct ColumnTitles {
    pub name: &'static str,
    pub certain: &'static str,
    /// These count only if no column has a certain title. The likeliest one is first. `*word`
    /// stands for each title without digits that contains the word.
    pub vague: &'static str,
}

/// The table that an import expects.
pub struct FileKind {
    /// Each file needs the first one.
    pub columns: &'static [ColumnTitles],
    /// With the name of a column, this gives the key of its label in the dashboard.
    pub labels: Option<&'static str>,
    /// The columns whose values no answer repeats.
    pub secrets: &'static [&'static str],
    /// Whether a column with an unknown title is a doubt.
    pub is_strict: bool,
    pub rows_max: usize,
}

/// The meanings of the columns of a header.
pub(super) struct ColumnMeanings {
    pub(super) names: Vec<&'static str>,
    /// The index of a column that has got a meaning, and of one that could have it as well.
    pub(super) rivals: Vec<(usize, usize)>,
}

impl FileKind {
    /// Enough rows to tell that a file has too many.
    pub(super) fn read_rows_max(&self) -> usize {
        self.rows_max + TITLE_LINES_MAX + 1
    }

    /// The column that a title names, and its place among the vague titles if it is one of them.
    fn meaning(&self, title: &str) -> Option<(&'static str, Option<usize>)> {
        let title = title.trim();
        if !(1..=TITLE_BYTES_MAX).contains(&title.len()) {
            return None;
        }
        let label = self.labels.and_then(|prefix| key_of(prefix, title));
        let title = plain(title);
        let is_words = title.chars().all(char::is_alphabetic);
        let fits = |known: &str| {
            known == title
                || (known.strip_prefix('*')).is_some_and(|part| is_words && title.contains(part))
        };
        let certain = self.columns.iter().find(|column| {
            label == Some(column.name) || column.certain.split_whitespace().any(fits)
        });
        let vague = |column: &ColumnTitles| {
            let place = column.vague.split_whitespace().position(fits)?;
            Some((column.name, Some(place)))
        };
        (certain.map(|column| (column.name, None))).or_else(|| self.columns.iter().find_map(vague))
    }

    pub(super) fn meanings(&self, header: &SheetRow) -> ColumnMeanings {
        let titles = header.cells.iter().take(COLUMNS_MAX).enumerate();
        let known = titles.filter_map(|(at, title)| Some((self.meaning(title)?, at)));
        let mut known = Vec::from_iter(known);
        known.sort_unstable();
        let (mut names, mut rivals) = (vec![IGNORED; header.width().min(COLUMNS_MAX)], Vec::new());
        for alike in known.chunk_by(|((one, _), _), ((other, _), _)| one == other) {
            let ((name, vagueness), at) = alike[0];
            names[at] = name;
            let rival = alike.get(1);
            let rival = rival.filter(|((_, other), _)| other.is_some() == vagueness.is_some());
            rivals.extend(rival.map(|(_, other)| (at, *other)));
        }
        ColumnMeanings { names, rivals }
    }

    /// Whether a row has a title of the column that each file needs.
    pub(super) fn is_header(&self, row: &SheetRow) -> bool {
        self.meanings(row).names.contains(&self.columns[0].name)
    }

    /// The table begins with the row of the highest rank: the first header, rather one with a
    /// certain title and several cells. `chosen` is the line of the header, or 0 if there is none.
    pub(super) fn header_rank(
        &self,
        row: &SheetRow,
        chosen: Option<usize>,
    ) -> Option<impl Ord + Copy + use<>> {
        let merits = match chosen {
            None => {
                let is_certain = |title| matches!(self.meaning(title), Some((_, None)));
                (
                    self.is_header(row),
                    row.width() > 1,
                    row.cells.iter().any(is_certain),
                )
            }
            Some(line) if line == 0 || line == row.line => (false, false, false),
            Some(_) => return None,
        };
        Some((merits, Reverse(row.line), row.cells.len()))
    }
}
