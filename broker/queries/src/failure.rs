//! The failures of a read of a shard.

use meridian_base::operation_error::{OperationError, OperationErrorKind};

/// Why a replica has not answered a query. No text names the shard.
#[derive(Debug, thiserror::Error)]
pub enum AnswerError {
    #[error("it has no replica of the shard")]
    NoReplica,
    #[error("its replica lags")]
    Lagging,
    #[error("its replica is moving to another node")]
    Moving,
    #[error("it is replacing the shard")]
    Replacing,
    #[error("it is stopping")]
    Stopping,
    /// Has the name of the missing part.
    #[error("the query has no {0}")]
    Missing(&'static str),
    #[error(transparent)]
    Undecodable(#[from] prost::DecodeError),
    #[error(transparent)]
    EventLog(#[from] std::io::Error),
}

/// Why a shard was not read. No text names a shard that may be the region of another tenant.
#[derive(Debug, thiserror::Error)]
pub enum QueryFailure {
    #[error("this node cannot read one of its shards ({0}): try again, or ask another node")]
    Here(#[source] AnswerError),
    #[error("a part of the data is on other nodes, which have not answered: try again")]
    Unanswered,
    #[error(
        "the request needs the shard {shard}, which has no majority or takes part in a slow move \
         of a region (see `meridian cluster status` and `meridian region list`): try again later, \
         or ask only for other regions"
    )]
    Missing { shard: String },
}

impl OperationError for QueryFailure {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Unavailable
    }
}
