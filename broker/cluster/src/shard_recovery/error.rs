//! Why a shard was not recovered.

use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_core::shards::CommandRefusal;
use meridian_proto::NodeId;

/// The way on for a cluster whose meta group has no majority.
const META_STEP: &str = "start the nodes that are down. If they are lost for good, run `meridian \
                         cluster recover` on a node that stores all shards, or else `meridian \
                         backup restore` (docs/operating/troubleshooting.md, \"No majority\")";

/// Why a shard was not recovered.
#[derive(Debug, thiserror::Error)]
pub enum ShardRecoveryError {
    #[error("there is no shard {0}")]
    UnknownShard(String),
    #[error("meta is no shard, and cannot be recovered alone. If it has no majority, {META_STEP}")]
    MetaGroup,
    #[error("a recovery needs a majority of meta, and this node reaches none: {META_STEP}")]
    NoMetaLeader,
    #[error(
        "{0} has a majority of its voters, so it needs no recovery; nothing was changed. If it \
         does not work, `meridian cluster status` has the reason"
    )]
    HasMajority(String),
    #[error(
        "node {node} runs, but takes no part in the recovery: {reason}. Wait until it has started, \
         upgrade it if it runs an earlier release, or stop it; then try again"
    )]
    Node { node: NodeId, reason: String },
    #[error("not all nodes have confirmed the log format that a recovery needs: try again")]
    LogFormat,
    #[error(
        "the backup of {0} is from before a region was added, split or removed, so it does not fit \
         the other shards: restore the whole cluster with `meridian backup restore`"
    )]
    BackupMissesMove(String),
    #[error("another recovery has begun, or the best replica is another one now: try again")]
    Overtaken,
    #[error(
        "the shard is recovered, but takes no entries ({reason}), so it may still have an old copy \
         of the devices of {region}: see `meridian cluster status`, and recover it again if it has \
         no majority"
    )]
    KeepsCopy { region: String, reason: String },
    #[error("could not record the recovery: {0}; try again")]
    Record(#[from] CommandRefusal),
}

impl OperationError for ShardRecoveryError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::UnknownShard(_) => OperationErrorKind::NotFound,
            Self::MetaGroup
            | Self::HasMajority(_)
            | Self::BackupMissesMove(_)
            | Self::Overtaken => OperationErrorKind::Conflict,
            Self::NoMetaLeader
            | Self::Node { .. }
            | Self::LogFormat
            | Self::KeepsCopy { .. }
            | Self::Record(_) => OperationErrorKind::Unavailable,
        }
    }
}
