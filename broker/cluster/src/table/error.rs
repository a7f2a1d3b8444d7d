//! Why a table was not changed.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::shards::CommandRefusal;

/// `noun` names the kind of record.
#[derive(Debug, thiserror::Error)]
pub enum TableError {
    /// The change may or may not have been made.
    #[error("the cluster could not change the {noun} ({source}): try again")]
    Refused {
        noun: &'static str,
        source: CommandRefusal,
    },
    /// The caller can make room.
    #[error("the limit is {max}: remove another {noun} first")]
    Full { noun: &'static str, max: usize },
    /// The limit also counts records of other tenants.
    #[error("the cluster has no room for another {noun}: ask its operator")]
    ClusterFull { noun: &'static str },
    /// A record that the scope does not cover has the id.
    #[error("a {noun} of other regions has this id: choose another")]
    Taken { noun: &'static str },
    /// The scope would not cover the new record.
    #[error("the {noun} may have only regions that you see")]
    OutOfScope { noun: &'static str },
}

impl OperationError for TableError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Refused { .. } => OperationErrorKind::Unavailable,
            Self::Full { .. } | Self::ClusterFull { .. } | Self::Taken { .. } => {
                OperationErrorKind::Conflict
            }
            Self::OutOfScope { .. } => OperationErrorKind::Forbidden,
        }
    }
}
