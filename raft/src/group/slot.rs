//! The place of a group on this node. It has a replica, or is vacant.
//!
//! `vacant ─► open ─► **replica** ─► drop ─► vacant`. A vacant group has no tasks and no data, and
//! the transport refuses its messages. The handles of the group stay valid through all of this.

use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Weak};

use meridian_proto::NodeId;
use openraft::Raft;
use openraft::async_runtime::watch::WatchReceiver as _;
use parking_lot::RwLock;
use tokio::sync::watch;

use super::tasks::GroupTasks;
use crate::codec::Types;
use crate::replica::backend::{ReplicaMachine, ReplicaSpace};
use crate::replica::fingerprint::Fingerprints;
use crate::replica::forks::Forks;
use crate::replica::log_copy::LogCopy;
use crate::replica::rpc_handler::GroupRpcHandler;
use crate::transport::Transport;

pub(super) type LeaderSender = watch::Sender<Option<NodeId>>;

/// Why a replica was not dropped. The call can be repeated.
#[derive(Debug, thiserror::Error)]
pub enum DropError {
    /// The application has not stopped using the replica.
    #[error("this node still uses the replica")]
    InUse,
    /// The replica leads, has followed a leader a moment ago, or was added again.
    #[error("the replica still takes part in its group")]
    Member,
    /// The group was shut down.
    #[error("the group has stopped")]
    Stopped,
    /// The store takes no more writes.
    #[error("could not delete the replica: {0}")]
    Storage(#[source] std::io::Error),
}

/// See the module.
pub(super) struct GroupSlot {
    pub(super) name: Arc<str>,
    pub(super) replica: RwLock<Option<Arc<RaftGroup>>>,
    pub(super) leader: watch::Receiver<Option<NodeId>>,
    /// Locked while a replica is opened, dropped or shut down. `None` after the shutdown.
    pub(super) leader_sender: tokio::sync::Mutex<Option<LeaderSender>>,
    /// See [`crate::replica::members::transfer_leader`].
    pub(super) transfer_term: AtomicU64,
}

/// A running replica.
pub(super) struct RaftGroup {
    pub(super) raft: Raft<Types, ReplicaMachine>,
    pub(super) transport: Transport,
    /// The transport owns the handler, so that a group that has stopped does not hold the store.
    pub(super) handler: Weak<GroupRpcHandler>,
    /// Closes when openraft has dropped the state machine.
    pub(super) machine_running: watch::Receiver<()>,
    /// Whether this node has dropped an earlier replica.
    pub(super) has_tombstone: bool,
    pub(super) fingerprints: Fingerprints,
    pub(super) space: ReplicaSpace,
    pub(super) log_copy: Option<LogCopy>,
    pub(super) forks: Forks,
    /// Serialises changes of the members.
    pub(super) members: tokio::sync::Mutex<()>,
    pub(super) tasks: GroupTasks,
}

impl GroupSlot {
    pub(super) fn vacant(name: &str) -> Self {
        let (sender, leader) = watch::channel(None);
        GroupSlot {
            name: name.into(),
            replica: RwLock::new(None),
            leader,
            leader_sender: tokio::sync::Mutex::new(Some(sender)),
            transfer_term: AtomicU64::new(0),
        }
    }

    pub(super) fn replica(&self) -> Option<Arc<RaftGroup>> {
        self.replica.read().clone()
    }

    /// Calls `read` with the replica, if there is one.
    pub(super) fn read<T>(&self, read: impl FnOnce(&RaftGroup) -> T) -> Option<T> {
        self.replica.read().as_deref().map(read)
    }

    pub(super) async fn shutdown(&self) {
        let _leader = self.leader_sender.lock().await.take();
        if let Some(replica) = self.replica() {
            replica.stop(&self.name).await;
        }
    }

    /// See [`crate::AnyGroup::close_replica`].
    pub(super) async fn close_replica(&self) {
        let leader = self.leader_sender.lock().await;
        if let Some((replica, leader)) = self.replica().zip(leader.as_ref()) {
            let handler = replica.handler.upgrade();
            self.vacate(&replica, leader).await;
            if let Some(handler) = handler
                && let Err(error) = handler.data().0.flush_state(&self.name).await
            {
                tracing::warn!(group = &*self.name, %error, "Could not flush a closed replica");
            }
        }
    }

    async fn vacate(&self, replica: &RaftGroup, leader: &LeaderSender) {
        *self.replica.write() = None;
        replica.stop(&self.name).await;
        leader.send_replace(None);
        // openraft does not wait for its state machine, which may still write, or install a
        // snapshot.
        let _closed = replica.machine_running.clone().changed().await;
    }

    /// See [`crate::AnyGroup::drop_replica`]. Must run to its end: otherwise a second replica could
    /// start beside this one.
    pub(super) async fn drop_replica(&self, removed_at: u64) -> Result<(), DropError> {
        let leader = self.leader_sender.lock().await;
        let leader = leader.as_ref().ok_or(DropError::Stopped)?;
        let Some(replica) = self.replica() else {
            return Ok(());
        };
        let handler = replica.handler.upgrade().ok_or(DropError::Stopped)?;
        if replica.raft.is_leader() || replica.takes_part(removed_at) {
            return Err(DropError::Member);
        }
        self.vacate(&replica, leader).await;
        let (store, checks) = handler.data();
        // Only now is it certain that the replica confirms no further entry.
        if replica.takes_part(removed_at) {
            let flushed = store.flush_state(&self.name).await;
            return Err(flushed.map_or_else(DropError::Storage, |()| DropError::Member));
        }
        let tombstone = checks.tombstone.next(&checks.log, removed_at);
        let deleted = store.drop_replica(&self.name, tombstone).await;
        deleted.map_err(DropError::Storage)
    }
}

impl RaftGroup {
    async fn stop(&self, group: &str) {
        self.transport.unregister(group);
        self.tasks.stopped.cancel();
        if let Err(error) = self.raft.shutdown().await {
            tracing::warn!(%group, %error, "Could not stop the group in order");
        }
        self.tasks.tracker.wait().await;
    }

    /// Whether a leader may count on this replica, though the entry `removed_at` had it removed. A
    /// leader that has just added it again would take the empty log for a disk that was set back.
    fn takes_part(&self, removed_at: u64) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let members = &metrics.membership_config;
        let is_later = members.log_id().is_some_and(|id| id.index() > removed_at);
        let is_member = members.membership().get_node(&metrics.id).is_some();
        is_later && is_member || self.forks.has_followed_lately()
    }
}
