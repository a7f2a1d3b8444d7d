//! Reads the last position of one device: from replicas, or from the leaders of the shards.

use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime::{self, try_join_all};
use meridian_core::shards::Shard;
use meridian_geo_engine::Located;
use meridian_node::node::Node;
use meridian_proto::cluster::v1;

use crate::device_states::{ask_for_devices, located_of};
use crate::questions::QueryFailure;
use crate::region_moves::{MoveEffect, MoveWatch};

/// How often the shards are asked for a device that is just moving between shards, and the pause
/// between the attempts.
const READS_MAX: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A position, with the replica that has answered.
pub struct SourcedPosition {
    pub located: Located,
    /// `None` for a tenant. Tenants share shards, so the index counts the messages of others.
    pub replica: Option<AnsweringReplica>,
    /// How long ago that replica has heard from its leader.
    pub leader_heard_ms: Option<u64>,
}

/// The shard of a replica, and the last entry that the replica has applied.
pub struct AnsweringReplica {
    pub shard: String,
    pub applied_index: u64,
}

/// The leader of a shard has not answered. The reason may name that shard.
#[derive(Debug, thiserror::Error)]
#[error(
    "no majority confirms the last position: {reason}; consistency=cache returns the copy of this \
     node"
)]
pub struct UnconfirmedPosition {
    reason: String,
}

impl OperationError for UnconfirmedPosition {
    fn kind(&self) -> OperationErrorKind {
        OperationErrorKind::Unavailable
    }
}

impl SourcedPosition {
    fn new(located: Located, shard: &Shard, applied_index: u64) -> Self {
        let replica = AnsweringReplica {
            shard: shard.name.clone(),
            applied_index,
        };
        SourcedPosition {
            located,
            replica: Some(replica),
            leader_heard_ms: None,
        }
    }
}

/// The position of the device with this key, from any replicas.
pub async fn cached(
    node: &Node,
    scope: &Scope,
    key: &str,
) -> Result<Option<SourcedPosition>, QueryFailure> {
    let query = v1::DevicesByKeyQuery {
        keys: vec![key.to_owned()],
        with_progress: true,
    };
    let mut read = ask_for_devices(node, &query).await?;
    if let Some(shard) = read.uncertain.remove(key) {
        return Err(QueryFailure::Missing { shard });
    }
    let found = read.answers.into_iter().filter_map(|(shard, mut read)| {
        let located = located_of(read.devices.pop()?.position?)?;
        Some(SourcedPosition {
            leader_heard_ms: read.leader_heard_ms,
            ..SourcedPosition::new(located, shard, read.applied_index)
        })
    });
    Ok(newest(scope, found))
}

/// The position of the device with this key, with each fix that was acknowledged.
pub async fn linearizable(
    node: &Node,
    scope: &Scope,
    key: &str,
) -> Result<Option<SourcedPosition>, UnconfirmedPosition> {
    let (mut attempts, mut moves) = (0..READS_MAX, MoveWatch::begin(node));
    loop {
        // Only all shards together know which one the device was in last.
        let (down, live): (Vec<&Shard>, Vec<&Shard>) =
            node.shards.iter().partition(|shard| shard.is_down());
        let reads = live.into_iter().map(|shard| async move {
            let read = meridian_cluster::read_position(&node.cluster.groups, shard, key).await;
            read.map(|read| (shard, read))
        });
        let reads = try_join_all(reads).await;
        let reads = reads.map_err(|reason| UnconfirmedPosition { reason })?;
        // One shard answered before the device came, and the other one after it had gone.
        let last = reads
            .iter()
            .max_by_key(|(_, read)| (read.moves, !read.is_elsewhere));
        let is_missed = last.is_some_and(|(_, read)| read.is_elsewhere && read.moves.is_some());
        // A shard that has not released the device has its last position.
        let is_found = !is_missed && last.is_some_and(|(_, read)| read.moves.is_some());
        let rule = node.cluster.agreed.device_keys();
        let may_have = |shard: &&Shard| node.shards.map().may_have_device(shard.index, rule, key);
        if !is_found && let Some(shard) = down.into_iter().find(may_have) {
            let reason = format!("the shard {} is down", shard.name);
            return Err(UnconfirmedPosition { reason });
        }
        if is_missed {
            let needs = |_: &Node, shard: &Shard| may_have(&shard);
            match moves.effect(node, &needs).await {
                MoveEffect::None => {}
                MoveEffect::Outdated => continue,
                MoveEffect::Lacks(_) => {
                    let reason = "a region is moving to its own shard".to_owned();
                    return Err(UnconfirmedPosition { reason });
                }
            }
        }
        if is_missed && attempts.next().is_some() {
            runtime::sleep(RETRY_DELAY).await;
            continue;
        }
        let found = reads.into_iter().filter_map(|(shard, read)| {
            Some(SourcedPosition::new(
                read.located?,
                shard,
                read.applied_index,
            ))
        });
        return Ok(newest(scope, found));
    }
}

/// A device that has changed its region is known to both shards, and the newer fix decides.
fn newest(scope: &Scope, found: impl Iterator<Item = SourcedPosition>) -> Option<SourcedPosition> {
    let mut newest = found.max_by_key(|one| one.located.fix.ts_ms)?;
    newest.replica = newest.replica.filter(|_| scope.tenant().is_none());
    scope.has_region(&newest.located.region).then_some(newest)
}
