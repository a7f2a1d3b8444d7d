//! The reasons why a report cannot be calculated.

use jiff::civil::Date;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_queries::history::HistoryQueryError;
use meridian_queries::questions::QueryFailure;

/// See the module. A text that begins with "must" continues the name of its parameter.
#[derive(Debug, thiserror::Error)]
pub enum ReportError {
    #[error("must be trips, stops, distance, visits, speeding, groups or drivers")]
    UnknownKind,
    #[error("must be the name of a time zone, such as Europe/Helsinki")]
    UnknownZone,
    #[error("must be a date of the years 2000 to 2999, such as 2026-12-25")]
    WrongDate { parameter: &'static str },
    #[error("must not be after the last day of the report, {last}")]
    ReversedDays { last: Date },
    #[error("the report has more than {max} entries: choose fewer vehicles or days")]
    TooManyEntries { max: usize },
    #[error("the report takes more than {max_s} s: choose fewer vehicles or days")]
    TooSlow { max_s: u64 },
    #[error("this node is busy with other reports: try again, or ask another node")]
    Busy,
    #[error(transparent)]
    Devices(#[from] QueryFailure),
    #[error(transparent)]
    History(#[from] HistoryQueryError),
}

impl OperationError for ReportError {
    fn kind(&self) -> OperationErrorKind {
        match self.field() {
            Some(_) => OperationErrorKind::Invalid,
            None => OperationErrorKind::Unavailable,
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::UnknownKind => Some("kind"),
            Self::UnknownZone => Some("time_zone"),
            Self::WrongDate { parameter } => Some(parameter),
            Self::ReversedDays { .. } | Self::TooManyEntries { .. } | Self::TooSlow { .. } => {
                Some("from")
            }
            Self::Busy | Self::Devices(_) | Self::History(_) => None,
        }
    }
}
