//! A row of a file, and the marks that spreadsheets put around the text of a cell.

use csv::StringRecord;

/// The most columns of a sheet in Excel.
pub(super) const COLUMNS_MAX: usize = 16_384;
/// A spreadsheet takes a cell for a formula if it begins with one of these.
const FORMULA_STARTS: [char; 4] = ['=', '+', '-', '@'];

/// A row of a CSV file or of a sheet.
#[derive(Debug, Default, Clone)]
pub struct SheetRow {
    /// The line on which the row begins, from 1.
    pub line: usize,
    pub(super) cells: StringRecord,
    pub(super) has_open_quote: bool,
}

impl SheetRow {
    /// Empty behind the end of the row.
    pub fn cell(&self, at: usize) -> &str {
        self.cells.get(at).unwrap_or_default()
    }

    /// The number of cells up to the last one with a text.
    pub(super) fn width(&self) -> usize {
        let last = (0..self.cells.len()).rfind(|at| !self.cell(*at).trim().is_empty());
        last.map_or(0, |at| at + 1)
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
