//! Reports by mail, each day or each week.
//!
//! `schedule ─► read ─► tables ─► letter ─► mail server`. The leader of the meta group runs the
//! `sender`. The trips and alerts are those of the API, and the tables follow the same rules as
//! `dashboard/src/reports/tables.ts`; `tests-interop/test_report_mail.py` compares the two.

mod compose;
mod error;
mod letter;
mod operations;
mod places;
mod read;
mod schedule;
mod sender;
mod sent;
mod tables;

pub use operations::{save_schedule, schedule_failures, test_schedule};
pub use schedule::ReportSchedule;
pub use sender::start;
