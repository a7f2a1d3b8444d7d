//! Reads tables as offices save them, for the imports of vehicles and of users.
//!
//! `bytes ─► encoding ─► csv_text ─► columns ─► read ─► rows, preview`; for a workbook, `package`
//! and `xlsx` replace the first two steps. A doubt is a mistake that one of the `choices` settles.

mod choices;
mod columns;
mod csv_text;
mod encoding;
mod mistake;
mod number_format;
mod package;
mod packed;
mod preview;
mod read;
mod repetitions;
mod row;
pub mod words;
mod xlsx;

pub use choices::{FileChoices, RowChoice, WrongChoice};
pub use columns::{ColumnTitles, FileKind};
pub use mistake::{FileFault, LineMistake};
pub use packed::PackedRows;
pub(crate) use packed::RowBlock;
pub use preview::{FilePreview, SHOWN_MISTAKES_MAX};
pub use read::Spreadsheet;
pub use repetitions::RepeatedKeys;
pub use row::{SheetRow, is_like_formula, without_marks};
