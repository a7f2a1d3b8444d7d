//! The groups of this node, and its connections to their other members.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::peers::{Peers, received_within};
use meridian_core::shards::{CommandRefusal, GroupBackend, Shard, Shards, store_suppressed_fixes};
use meridian_proto::NodeId;
use meridian_raft::{AnyGroup, GroupStatus, Transport};
use meridian_shard::{META_GROUP, MetaReply, log};
use meridian_thread_safe::ThreadSafe;

use super::meta_log::MetaLog;

/// The replicas of the meta group and of the shards on this node.
#[derive(ThreadSafe)]
pub struct LocalGroups {
    /// Number of the node.
    pub id: NodeId,
    /// Whether this is a cluster of one that no other node can join.
    pub is_alone: bool,
    pub meta: Arc<MetaLog>,
    pub shards: Arc<Shards>,
    pub backend: Arc<GroupBackend>,
    pub transport: Transport,
    pub peers: Peers,
}

impl LocalGroups {
    /// The meta group, and the groups of the shards.
    pub(super) fn iter(&self) -> impl Iterator<Item = &AnyGroup> {
        let shards = self.shards.iter().map(|shard| &*shard.group);
        std::iter::once(&**self.meta.group()).chain(shards)
    }

    /// The groups of this node: `meta`, and the shards.
    #[must_use]
    pub fn names(&self) -> Vec<String> {
        let shards = self.shards.iter().map(|shard| shard.name.clone());
        std::iter::once(META_GROUP.to_owned())
            .chain(shards)
            .collect()
    }

    /// Returns the status of a group, as this node knows it.
    #[must_use]
    pub fn status(&self, group: &str) -> Option<GroupStatus> {
        match self.shards.named(group) {
            Some(shard) => Some(self.shard_status(shard)),
            None => (group == META_GROUP).then(|| self.meta.group().status()),
        }
    }

    /// The status of a shard's group, from the replica in use, or else from the last report of a
    /// leader. It is empty before the first report. The meta group must not be locked.
    #[must_use]
    pub fn shard_status(&self, shard: &Shard) -> GroupStatus {
        if shard.has_replica() || shard.group.is_leader() {
            return shard.group.status();
        }
        let report = shard.remote.report().unwrap_or_default();
        let leader = (shard.remote.current_report()).map(|report| NodeId(report.leader));
        let meta = self.meta.lock();
        let with_addresses = |ids: &[u64]| {
            let address = |id| meta.nodes().get(&id).map(|node| node.address.clone());
            let ids = ids.iter().copied().map(NodeId);
            ids.map(|id| (id, address(id).unwrap_or_default()))
                .collect()
        };
        GroupStatus {
            leader: leader.filter(|leader| *leader != self.id),
            has_failed: false,
            term: report.term,
            last_index: report.last_index,
            committed_index: report.applied_index,
            applied_index: report.applied_index,
            purged_index: report.purged_index,
            voters: with_addresses(&report.voters),
            learners: with_addresses(&report.learners),
            joint: report.joint,
            refused_leader: None,
            quorum_acked: None,
            matched: BTreeMap::new(),
        }
    }

    /// Transfers the leadership of a group to another node.
    pub async fn transfer(&self, group: &str, to: NodeId) -> Result<(), String> {
        // Nothing is written until that node takes over, or another election ends. It must
        // therefore be there.
        let answers = |peer: &meridian_raft::PeerStatus| {
            peer.node == to && peer.connected && received_within(peer, Duration::from_secs(2))
        };
        if to != self.id && !self.transport.peers().iter().any(answers) {
            return Err(format!("node {to} does not answer"));
        }
        let transferred = if group == META_GROUP {
            self.meta.group().transfer_leader(to).await
        } else {
            let shard = self.shards.named(group).ok_or("unknown group")?;
            store_suppressed_fixes(&self.shards, group).await;
            shard.group.transfer_leader(to).await
        };
        transferred.map_err(|error| error.to_string())
    }

    /// The identity of this node's cluster as text; empty while there is none.
    #[must_use]
    pub fn cluster_id(&self) -> String {
        let id = self.backend.cluster_id().ok().flatten();
        id.map(|id| id.to_string()).unwrap_or_default()
    }

    /// Changes the fences in the meta group, and then in every shard. Returns their revision when
    /// all shards judge by them, as far as this node's replicas show. Returns `None`, and changes
    /// nothing, if the change names its revision and another change has made that one first. A
    /// shard that is down gets them at its return.
    ///
    /// # Errors
    /// [`CommandRefusal`]; a shard that was missed is given all fences as soon as it can take them.
    pub async fn change_fences(
        &self,
        mut change: log::PutFences,
    ) -> Result<Option<u64>, CommandRefusal> {
        change.seed = true;
        let entry = log::MetaEntry {
            put_fences: Some(change),
            ..Default::default()
        };
        let revision = match self.meta.change(entry).await? {
            MetaReply::Fences(revision) => revision,
            MetaReply::Overtaken => return Ok(None),
            _ => return Err(CommandRefusal::Unknown),
        };
        let deadline = runtime::now() + Duration::from_secs(10);
        let behind =
            |shard: &Shard| shard.outline().fences_revision() < revision && !shard.is_down();
        let all_have_it = || !self.shards.iter().any(behind);
        match runtime::poll_until(deadline, Duration::from_millis(1), all_have_it).await {
            true => Ok(Some(revision)),
            false => Err(CommandRefusal::Unknown),
        }
    }
}
