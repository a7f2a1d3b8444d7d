//! Why a link was not made, listed or ended.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::TableError;
use meridian_queries::history::HistoryQueryError;
use meridian_queries::questions::QueryFailure;

use crate::named_device::NamedDeviceError;

/// See the module.
#[derive(Debug, thiserror::Error)]
pub enum CustomerLinkError {
    #[error("must be a time in the next {days_max} days, in epoch milliseconds")]
    Until { days_max: i64 },
    #[error("must have at most {chars_max} characters")]
    Label { chars_max: usize },
    #[error("there is no fence \"{fence}\" that applies to {device}")]
    UnknownFence { fence: String, device: String },
    #[error("{device} is in the fence \"{fence}\" already: choose another fence, or none")]
    InFence { fence: String, device: String },
    #[error("no customer link {id}")]
    Unknown { id: String },
    #[error("this node cannot reach the leader of the cluster: try again")]
    NoLeader,
    #[error(transparent)]
    Device(#[from] NamedDeviceError),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(transparent)]
    Query(#[from] QueryFailure),
    #[error(transparent)]
    Arrival(#[from] ArrivalError),
}

impl OperationError for CustomerLinkError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Until { .. }
            | Self::Label { .. }
            | Self::UnknownFence { .. }
            | Self::InFence { .. } => OperationErrorKind::Invalid,
            Self::Unknown { .. } => OperationErrorKind::NotFound,
            Self::Device(error) => error.kind(),
            Self::Table(error) => error.kind(),
            Self::NoLeader | Self::Query(_) | Self::Arrival(_) => OperationErrorKind::Unavailable,
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Until { .. } => Some("/until"),
            Self::Label { .. } => Some("/label"),
            Self::UnknownFence { .. } | Self::InFence { .. } => Some("/fence"),
            Self::Device(error) => error.field(),
            _ => None,
        }
    }
}

/// Why it is unknown whether the device of a link has arrived.
#[derive(Debug, thiserror::Error)]
pub enum ArrivalError {
    #[error(transparent)]
    Device(QueryFailure),
    #[error(transparent)]
    History(#[from] HistoryQueryError),
    /// The event logs have too many events for one search.
    #[error("the history is not ready: try again later")]
    SearchTooLong,
}
