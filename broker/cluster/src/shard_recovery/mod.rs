//! Continues a shard that has lost its majority, while the cluster runs.
//!
//! `operator ─► survey ─► record in the meta group ─► all nodes retire their replicas ─► one node
//! continues alone ─► members`. The record gives each attempt a generation of its own, and the
//! attempt lets one node begin it. After an interruption at any step, the operator repeats the
//! command: retired replicas keep their data.

mod error;
mod own_replica;
mod record;
mod survey;

use std::path::{Path, PathBuf};
use std::time::Duration;

pub use error::ShardRecoveryError;
use meridian_base::runtime::{self, join_all};
use meridian_core::agreed::LogVersion;
use meridian_core::call::CallError;
use meridian_core::shards::StateSource;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::Storage;
use meridian_shard::stored_outline;
pub(crate) use own_replica::{answer, follow_records};
pub use survey::ReplicaSurvey;

use crate::other_nodes::OtherNodes;
use crate::region_steps::drop_region;
use crate::regions::RegionShards;
use crate::requests::RecoveryCall;

/// How long a node may take to close its replica, and to read its state again.
const STEP_TIMEOUT: Duration = Duration::from_secs(300);
/// How long a node may take to describe its replica.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause between two attempts to reach the leader of the recovered shard.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The folder into which a node reads a shard from a backup.
#[must_use]
pub fn recovery_folder(data_dir: &Path) -> PathBuf {
    data_dir.join("recovered-shard")
}

/// Deletes the data that an interrupted recovery has read from a backup.
pub(crate) fn remove_folder(data_dir: &Path) {
    let folder = recovery_folder(data_dir);
    if let Err(error) = std::fs::remove_dir_all(&folder)
        && error.kind() != std::io::ErrorKind::NotFound
    {
        let folder = folder.display();
        tracing::warn!(%folder, %error, "Could not delete the folder of an earlier recovery");
    }
}

/// The recovery of one shard, on the node that an operator has called.
pub struct ShardRecovery<'a> {
    pub regions: &'a RegionShards,
    pub others: &'a OtherNodes,
    pub shard: &'a str,
}

impl ShardRecovery<'_> {
    /// Asks all nodes for their replicas, and changes nothing.
    ///
    /// # Errors
    /// The shard cannot be recovered now, or need not be.
    pub async fn survey(&self) -> Result<ReplicaSurvey, ShardRecoveryError> {
        let groups = &self.regions.groups;
        if self.shard == meridian_shard::META_GROUP {
            return Err(ShardRecoveryError::MetaGroup);
        }
        if groups.shards.named(self.shard).is_none() {
            return Err(ShardRecoveryError::UnknownShard(self.shard.to_owned()));
        }
        if groups.is_alone {
            return Err(ShardRecoveryError::HasMajority(self.shard.to_owned()));
        }
        if !groups.meta.catch_up().await {
            return Err(ShardRecoveryError::NoMetaLeader);
        }
        let survey = self.ask_all(0, ANSWER_TIMEOUT).await?;
        match survey.has_majority() {
            true => Err(ShardRecoveryError::HasMajority(self.shard.to_owned())),
            false => Ok(survey),
        }
    }

    /// Continues the shard from its best replica, or on this node from the store with a `backup`.
    /// The future must be awaited to its end.
    ///
    /// # Errors
    /// [`ShardRecoveryError`]. The call can be repeated.
    pub async fn run(&self, backup: Option<&Storage>) -> Result<(), ShardRecoveryError> {
        let (groups, name) = (&self.regions.groups, self.shard);
        let restored = backup.map(|store| stored_outline(&StateSource(&store.reader(name))));
        if let Some(restored) = &restored
            && own_replica::misses_move(&groups.meta.lock(), name, restored)
        {
            return Err(ShardRecoveryError::BackupMissesMove(name.to_owned()));
        }
        let before = self.survey().await?;
        // Release 0.3 knows no generations, so its lost nodes must not return before an upgrade.
        let format = &self.regions.replicas.tracking.log_format;
        if !format.be_ready_for(LogVersion::V7 as u32) || !format.may_write(LogVersion::V7).await {
            return Err(ShardRecoveryError::LogFormat);
        }
        let generation = before.next_generation();
        record::claim(groups, name, generation).await?;
        // Only the logs of retired replicas are final.
        let retired = self.ask_all(generation, STEP_TIMEOUT).await?;
        let events_end = retired.first_unused_offset(restored.map(|state| state.next_offset));
        let node = match (backup, retired.best(), before.best()) {
            (Some(_), ..) => groups.id,
            // The operator has not accepted the loss of that replica.
            (None, Some((node, _)), Some((named, _))) if !retired.absent.contains(&named) => node,
            _ => return Err(ShardRecoveryError::Overtaken),
        };
        let step = v1::RecoverShard {
            shard: name.to_owned(),
            generation,
            events_end: Some(events_end),
        };
        match self.ask(node, step, backup, STEP_TIMEOUT).await? {
            Some(_) => self.drop_moved_regions().await,
            None => Err(ShardRecoveryError::Overtaken),
        }
    }

    /// The recovered state may be from between the seal of a region and its drop. No erasure would
    /// reach the devices of that region here.
    async fn drop_moved_regions(&self) -> Result<(), ShardRecoveryError> {
        let groups = &self.regions.groups;
        let moved = {
            let meta = groups.meta.lock();
            let settled = meta
                .regions()
                .filter(|region| region.settled && !region.removing);
            let moved = settled.filter(|region| region.sources.iter().any(|of| of == self.shard));
            Vec::from_iter(moved.map(|region| region.name.clone()))
        };
        let shard = groups.shards.named(self.shard);
        let shard = shard.ok_or_else(|| ShardRecoveryError::UnknownShard(self.shard.to_owned()))?;
        let deadline = runtime::now() + STEP_TIMEOUT;
        for region in moved {
            let dropped = runtime::retry_until(deadline, RETRY_DELAY, || {
                drop_region(self.regions, shard, &region)
            });
            if let Err(reason) = dropped.await {
                return Err(ShardRecoveryError::KeepsCopy { region, reason });
            }
        }
        Ok(())
    }

    async fn ask_all(
        &self,
        generation: u64,
        timeout: Duration,
    ) -> Result<ReplicaSurvey, ShardRecoveryError> {
        let groups = &self.regions.groups;
        let recorded = record::generations(groups).remove(self.shard);
        let mut survey = ReplicaSurvey::after(recorded.unwrap_or(0));
        let nodes = Vec::from_iter(groups.meta.lock().nodes().keys().copied());
        let step = v1::RecoverShard {
            shard: self.shard.to_owned(),
            generation,
            events_end: None,
        };
        let mut asked = Vec::new();
        for node in &nodes {
            asked.push(self.ask(*node, step.clone(), None, timeout));
        }
        let offers = join_all(asked).await;
        for (node, offer) in nodes.into_iter().zip(offers) {
            survey.add(node, offer?);
        }
        Ok(survey)
    }

    /// Returns `None` if no member reaches `node`.
    async fn ask(
        &self,
        node: NodeId,
        step: v1::RecoverShard,
        backup: Option<&Storage>,
        timeout: Duration,
    ) -> Result<Option<v1::ReplicaOffer>, ShardRecoveryError> {
        let groups = &self.regions.groups;
        let answered = match node == groups.id {
            true => answer(self.regions, step, backup.cloned()).await,
            false => match groups.peers.call(node, RecoveryCall(step), timeout).await {
                Err(CallError::Transport(_)) if self.others.connected_to(node).await.is_none() => {
                    return Ok(None);
                }
                answered => answered.map_err(|error| error.to_string()),
            },
        };
        let failed = |reason| ShardRecoveryError::Node { node, reason };
        answered.map(Some).map_err(failed)
    }
}
