//! The failures of reads of the history and the event logs.

use std::io;

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::history::HistoryError;

use crate::questions::QueryFailure;

/// Why past events were not read.
#[derive(Debug, thiserror::Error)]
pub enum HistoryQueryError {
    /// The text continues the name of the parameter `cursor`.
    #[error("must be the meta.cursor of an earlier answer")]
    WrongCursor,
    #[error("the history is not ready: it is still taking over the event logs; try again later")]
    NotReady,
    #[error(transparent)]
    Shard(#[from] QueryFailure),
    #[error(transparent)]
    Rows(#[from] HistoryError),
    #[error(transparent)]
    EventLog(#[from] io::Error),
}

impl OperationError for HistoryQueryError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::WrongCursor => OperationErrorKind::Invalid,
            Self::NotReady | Self::Shard(_) | Self::Rows(_) | Self::EventLog(_) => {
                OperationErrorKind::Unavailable
            }
        }
    }

    fn field(&self) -> Option<&str> {
        matches!(self, Self::WrongCursor).then_some("cursor")
    }
}
