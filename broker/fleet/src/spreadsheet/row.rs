//! A row of a file, and the marks that spreadsheets put around the text of a cell.

/// The most columns of a sheet in Excel.
pub(super) const COLUMNS_MAX: usize = 16_384;
/// A spreadsheet takes a cell for a formula if it begins with one of these.
const FORMULA_STARTS: [char; 4] = ['=', '+', '-', '@'];

/// Ends each cell of a row. No text in UTF-8 has this byte.
const CELL_END: u8 = 0xff;

/// The texts of a row, in as much memory as they have in a CSV file.
#[derive(Debug, Default, Clone, PartialEq, Eq)]
pub(super) struct RowCells(pub(super) Box<[u8]>);

impl RowCells {
    pub(super) fn of(record: &csv::ByteRecord) -> Self {
        let mut bytes = Vec::with_capacity(record.as_slice().len() + record.len());
        for cell in record {
            bytes.extend_from_slice(cell);
            bytes.push(CELL_END);
        }
        RowCells(bytes.into())
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.0.utf8_chunks().map(|cell| cell.valid())
    }

    /// The cells, followed by empty ones without end.
    pub(super) fn padded(&self) -> impl Iterator<Item = &str> {
        self.iter().chain(std::iter::repeat(""))
    }

    pub(super) fn len(&self) -> usize {
        self.iter().count()
    }
}

/// A row of a CSV file or of a sheet.
#[derive(Debug, Default, Clone)]
pub struct SheetRow {
    /// The line on which the row begins, from 1.
    pub line: usize,
    pub(super) cells: RowCells,
    pub(super) has_open_quote: bool,
}

impl SheetRow {
    /// Empty cells at the end are left out.
    pub(crate) fn of(line: usize, cells: &[&str]) -> Self {
        let last = cells.iter().rposition(|cell| !cell.is_empty());
        let cells = &cells[..last.map_or(0, |last| last + 1)];
        let mut bytes = Vec::with_capacity(cells.iter().map(|cell| cell.len() + 1).sum());
        for cell in cells {
            bytes.extend_from_slice(cell.as_bytes());
            bytes.push(CELL_END);
        }
        SheetRow {
            line,
            cells: RowCells(bytes.into()),
            has_open_quote: false,
        }
    }

    pub(crate) fn texts(&self) -> impl Iterator<Item = &str> {
        self.cells.iter()
    }

    /// Empty behind the end of the row.
    pub fn cell(&self, at: usize) -> &str {
        self.cells.iter().nth(at).unwrap_or_default()
    }

    /// The number of cells up to the last one with a text.
    pub(super) fn width(&self) -> usize {
        let filled = self
            .cells
            .iter()
            .zip(1..)
            .filter(|(cell, _)| !cell.trim().is_empty());
        filled.last().map_or(0, |(_, number)| number)
    }
}

/// Removes the marks that make a spreadsheet keep a cell as text: `="007"` and `'+49`.
pub fn without_marks(cell: &str) -> &str {
    let cell = cell.trim();
    let in_formula = cell
        .strip_prefix("=\"")
        .and_then(|rest| rest.strip_suffix('"'));
    let escaped = cell.strip_prefix('\'').filter(|rest| is_like_formula(rest));
    in_formula.or(escaped).unwrap_or(cell)
}

/// Also true behind apostrophes, so that a text with its own apostrophe comes back unchanged.
pub fn is_like_formula(text: &str) -> bool {
    text.trim_start_matches('\'').starts_with(FORMULA_STARTS)
}
