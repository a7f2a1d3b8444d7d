//! Why a removal has stopped before its end.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_cluster::table::TableError;
use meridian_core::shards::{CommandRefusal, Shard, Unanswered};
use meridian_node::accounts::AccountChangeError;
use meridian_queries::forget_feeds::FeedClearingError;
use meridian_queries::questions::QueryFailure;
use meridian_shard::{META_GROUP, Reply, log};

use crate::commands::CommandListError;
use crate::vehicles::store::VehicleChangeError;

/// See the module. Some texts name shards and regions, which a tenant must not read.
#[derive(Debug, thiserror::Error)]
pub enum RemovalError {
    #[error(
        "a shard has no leader, so nothing was deleted: try again when `meridian cluster status` \
         reports no problem"
    )]
    NoLeader,
    #[error(
        "the data of region {region} are moving to its own shard, so nothing was deleted: try \
         again when `meridian region list` shows the region as settled"
    )]
    RegionMoving { region: String },
    #[error(
        "a region has begun to move to its own shard, so only some data were deleted: repeat the \
         request, with the name of each device, when `meridian region list` shows all regions as \
         settled"
    )]
    RegionBeganToMove,
    #[error(
        "{missed}. The dead letters there may have events of the devices, so nothing else was \
         deleted: repeat the request when all nodes answer"
    )]
    DeadLetters { missed: String },
    #[error(
        "the devices were deleted, but {missed}. The dead letters there may have their last \
         events: delete these there, or repeat the request with the name of each device"
    )]
    LastDeadLetters { missed: String },
    #[error("only some data were deleted, because {0}")]
    Search(#[from] QueryFailure),
    #[error("only some events were deleted: {0}")]
    Events(#[from] Unanswered),
    #[error(
        "a retained message was not deleted: {0}; repeat the request to delete the remaining data"
    )]
    Feed(#[from] FeedClearingError),
    #[error("{group}: {source}; repeat the request to delete the remaining data")]
    Refused {
        group: String,
        source: CommandRefusal,
    },
    #[error(
        "a removed user of the same name may still have sessions, which the cluster cannot end \
         now, so nothing was changed: try again later"
    )]
    NameInUse(#[source] Box<RemovalError>),
    #[error(transparent)]
    Accounts(#[from] AccountChangeError),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(transparent)]
    Commands(#[from] CommandListError),
    #[error(transparent)]
    Vehicles(#[from] VehicleChangeError),
}

impl OperationError for RemovalError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Vehicles(error) => error.kind(),
            _ => OperationErrorKind::Unavailable,
        }
    }
}

impl RemovalError {
    pub(super) fn of_meta(source: CommandRefusal) -> Self {
        let group = META_GROUP.to_owned();
        RemovalError::Refused { group, source }
    }
}

/// Proposes a command, and names the shard if it refuses.
pub(super) async fn propose(
    shard: &Shard,
    command: log::command::Body,
) -> Result<(), RemovalError> {
    let refused = |source| RemovalError::Refused {
        group: shard.name.clone(),
        source,
    };
    match shard.propose(command).await.map_err(refused)? {
        Reply::Moved(_) => Err(RemovalError::RegionBeganToMove),
        _ => Ok(()),
    }
}
