//! Reports about past days: for a caller of the API, and by mail each day or each week.
//!
//! `query ─► read ─► calculation ─► rows`. `requested` gives the rows to the API. For a `schedule`,
//! the leader of the meta group runs the `sender`: `rows ─► tables ─► letter ─► mail server`.

mod assignments;
mod calculation;
mod compose;
mod days;
mod distances;
mod error;
mod letter;
mod operations;
mod places;
mod query;
mod read;
mod requested;
mod rows;
mod schedule;
mod sender;
mod sent;
mod tables;
mod turns;

pub use days::ReportDays;
pub use error::ReportError;
pub use operations::{save_schedule, schedule_failures, test_schedule};
pub use query::{ListedVehicles, ReportQuery, ReportVehicles};
pub use requested::ReportJson;
pub use rows::FleetReport;
pub use schedule::{ReportKind, ReportSchedule};
pub use sender::start;
pub use turns::ReportTurns;
