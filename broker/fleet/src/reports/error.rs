//! Why a report was not made.

use meridian_queries::history::HistoryQueryError;
use meridian_queries::questions::QueryFailure;

/// See the module.
#[derive(Debug, thiserror::Error)]
pub(super) enum ReportError {
    #[error("the clock of the node shows no valid date")]
    InvalidClock,
    #[error(transparent)]
    Vehicles(#[from] QueryFailure),
    #[error(transparent)]
    History(#[from] HistoryQueryError),
    #[error("the report has more than {max} entries: choose fewer vehicles, or each day")]
    TooLarge { max: usize },
    #[error(transparent)]
    Attachment(#[from] csv::Error),
    #[error("the calculation of the report has panicked: report this defect, with the log")]
    Panicked,
}
