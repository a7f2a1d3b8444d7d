//! Reports by mail, each day or each week.
//!
//! `schedule ─► read ─► tables ─► letter ─► mail server`. The leader of the meta group runs the
//! `sender`. The trips and alerts are those of the API, and the tables follow the same rules as
//! `dashboard/src/reports/tables.ts`; `tests-interop/test_report_mail.py` compares the two.

mod letter;
mod places;
mod read;
pub mod schedule;
pub mod sender;
mod tables;

pub use sender::start;
