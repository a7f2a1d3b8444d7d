//! One Raft group on this node.

mod deletion;
mod generation;
mod heartbeats;
mod options;
mod recovery;
mod scrub;
mod slot;
pub(crate) mod stand_in;
mod start;
mod tasks;

use std::collections::BTreeMap;
use std::marker::PhantomData;
use std::ops::Deref;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
pub use generation::generation_of;
use meridian_proto::NodeId;
use meridian_thread_safe::ThreadSafe;
use openraft::ReadPolicy;
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::error::{ClientWriteError, InitializeError, LinearizableReadError, RaftError};
use openraft::impls::BasicNode;
use openraft::raft::ClientWriteResponse;
pub use options::GroupOptions;
pub use slot::DropError;
use slot::{GroupSlot, RaftGroup};
pub use start::OpenGroupError;
use tokio::sync::watch;

use crate::attachment::Attachment;
use crate::codec::{ProposedPayload, Types};
use crate::database::space::SpaceLevel;
use crate::group::stand_in::GroupStandIn;
use crate::propose_error::ProposeError;
use crate::replica::fingerprint::FingerprintOf;
use crate::replica::log_copy::LogCopy;
use crate::replica::members::{self, MembersProgress, TargetMembers};
use crate::replica::status::{self, GroupStatus};
use crate::replica::term_starts::Fork;
use crate::runtime::{self, Instant};
use crate::state_machine::{AnyReply, StateMachine};
use crate::storage::{GroupInit, Storage};
use crate::transport::Transport;

/// A Raft group on this node. Cheap to clone.
pub struct Group<S> {
    group: AnyGroup,
    machine: PhantomData<fn() -> S>,
}

/// A [`Group`] without the type of its state machine. Cheap to clone.
#[derive(Clone, ThreadSafe)]
pub struct AnyGroup {
    backend: GroupImplementation,
}

/// The implementation behind a group.
#[derive(Clone)]
enum GroupImplementation {
    Raft(Arc<GroupSlot>),
    StandIn(Arc<dyn GroupStandIn>, Arc<str>),
}

impl<S> Clone for Group<S> {
    fn clone(&self) -> Self {
        Self::of(self.group.clone())
    }
}

impl<S> Deref for Group<S> {
    type Target = AnyGroup;

    fn deref(&self) -> &AnyGroup {
        &self.group
    }
}

impl<S> Group<S> {
    /// Adds the type of the machine with which `group` was opened.
    #[must_use]
    pub fn of(group: AnyGroup) -> Self {
        Group {
            group,
            machine: PhantomData,
        }
    }

    /// The group `name` without a replica on this node. It has no tasks, and knows no leader.
    #[must_use]
    pub fn vacant(name: &str) -> Self {
        Self::of(AnyGroup {
            backend: GroupImplementation::Raft(Arc::new(GroupSlot::vacant(name))),
        })
    }

    /// The group `name`, implemented by a test.
    #[must_use]
    pub fn standing_in(name: &str, group: Arc<dyn GroupStandIn>) -> Self {
        Self::of(AnyGroup {
            backend: GroupImplementation::StandIn(group, name.into()),
        })
    }
}

impl<S: StateMachine + Sync> Group<S> {
    /// Opens the group `name`, which other nodes reach over `transport`. `init` applies only if
    /// there is no data of the group. The state is the last flushed one, with the log replayed on
    /// top of it up to the last entry that is known to be committed.
    /// [`AnyGroup::wait_until_leader`] and [`AnyGroup::linearize`] wait for the rest.
    ///
    /// # Errors
    /// [`OpenGroupError`].
    pub async fn open(
        storage: &Storage,
        name: &str,
        options: &GroupOptions,
        machine: S,
        transport: &Transport,
        init: GroupInit,
    ) -> Result<Self, OpenGroupError> {
        let group = Self::vacant(name);
        let opening = group.open_replica(storage, options, machine, transport, init);
        opening.await?;
        Ok(group)
    }

    /// Gives a vacant group a replica, as [`Group::open`] does. Changes nothing if it has one. A
    /// node that has dropped a replica always joins. The future must be awaited to its end.
    ///
    /// # Errors
    /// [`OpenGroupError`].
    pub async fn open_replica(
        &self,
        storage: &Storage,
        options: &GroupOptions,
        machine: S,
        transport: &Transport,
        init: GroupInit,
    ) -> Result<(), OpenGroupError> {
        let machine = Box::new(machine);
        let opening = (self.group).open_stored(storage, options, machine, transport, init);
        opening.await
    }

    /// Proposes a command. Returns when it is applied on this node.
    ///
    /// # Errors
    /// [`ProposeError`]. After `Unknown` the command may still be applied; after any other error it
    /// is not.
    pub async fn propose(&self, command: Bytes) -> Result<S::Reply, ProposeError> {
        self.propose_with(command, None).await
    }

    /// Like [`Group::propose`], with an attachment that other groups get, too. All members must
    /// read version 6. A stand-in gets one command, which begins with the attachment.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub async fn propose_with(
        &self,
        command: Bytes,
        attachment: Option<Arc<Attachment>>,
    ) -> Result<S::Reply, ProposeError> {
        let reply = self
            .group
            .propose_any(command, attachment)
            .await?
            .downcast::<S::Reply>();
        reply.map(|reply| *reply).map_err(|_| ProposeError::Unknown)
    }
}

// The futures are boxed: the body of an async function is compiled again in each crate that awaits
// it, and these bodies contain openraft.
impl AnyGroup {
    /// Returns an error for a stand-in, which has no members to change and no store to compare.
    fn slot(&self) -> Result<&Arc<GroupSlot>, ProposeError> {
        match &self.backend {
            GroupImplementation::Raft(slot) => Ok(slot),
            GroupImplementation::StandIn(..) => Err(ProposeError::Stopped),
        }
    }

    fn raft(&self) -> Result<Arc<RaftGroup>, ProposeError> {
        let replica = self.slot()?.replica();
        replica.ok_or(ProposeError::NotLeader { leader: None })
    }

    /// Calls `read` with the replica. `None` for a vacant group, and for a stand-in.
    fn read<T>(&self, read: impl FnOnce(&RaftGroup) -> T) -> Option<T> {
        self.slot().ok()?.read(read)
    }

    /// Whether this node has no replica of the group.
    #[must_use]
    pub fn is_vacant(&self) -> bool {
        self.slot().is_ok_and(|slot| slot.replica.read().is_none())
    }

    /// Stops the replica and deletes its data, except for a tombstone. The group is vacant then.
    /// `removed_at`: a committed entry at which this node is no member, as the leader has just
    /// confirmed. A later replica takes no part in elections until its log has that entry.
    ///
    /// # Errors
    /// [`DropError`]. The group may be vacant all the same, and its data can be opened again.
    pub fn drop_replica(&self, removed_at: u64) -> BoxFuture<'_, Result<(), DropError>> {
        Box::pin(async move {
            let slot = Arc::clone(self.slot().map_err(|_| DropError::Stopped)?);
            // The task goes on if the caller stops waiting.
            let dropped = runtime::spawn(async move { slot.drop_replica(removed_at).await });
            dropped.await.unwrap_or(Err(DropError::Stopped))
        })
    }

    fn propose_any(
        &self,
        command: Bytes,
        attachment: Option<Arc<Attachment>>,
    ) -> BoxFuture<'_, Result<AnyReply, ProposeError>> {
        Box::pin(async move {
            if let GroupImplementation::StandIn(group, _) = &self.backend {
                let whole = attachment.map(|attachment| [&attachment.bytes[..], &command].concat());
                return group.propose(whole.map_or(command, Bytes::from)).await;
            }
            let payload = match attachment {
                Some(attachment) => ProposedPayload::Attached(command, attachment),
                None => ProposedPayload::Command(command),
            };
            let written = self.write(payload).await?;
            let answer = written.data.0.into_inner();
            let reply = answer.unwrap_or_else(std::sync::PoisonError::into_inner);
            reply.ok_or(ProposeError::Unknown)
        })
    }

    /// Makes every replica take the fingerprint of its state at one log entry, and returns the
    /// index of that entry. On the leader only.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub fn take_fingerprints(&self) -> BoxFuture<'_, Result<u64, ProposeError>> {
        Box::pin(async move {
            let written = self.write(ProposedPayload::Fingerprint).await?;
            Ok(written.log_id.index())
        })
    }

    /// This node's fingerprint at log entry `index`.
    #[must_use]
    pub fn fingerprint(&self, index: u64) -> FingerprintOf {
        let taken = self.read(|shared| shared.fingerprints.at(index));
        taken.unwrap_or(FingerprintOf::Unknown)
    }

    async fn write(
        &self,
        payload: ProposedPayload,
    ) -> Result<ClientWriteResponse<Types>, ProposeError> {
        let shared = self.raft()?;
        if shared.space.level() == SpaceLevel::Exhausted {
            return Err(ProposeError::NoSpace);
        }
        let written = shared.raft.client_write(payload).await;
        written.map_err(|error| match error {
            RaftError::APIError(ClientWriteError::ForwardToLeader(forward)) => {
                ProposeError::NotLeader {
                    leader: forward.leader_id.map(NodeId),
                }
            }
            RaftError::APIError(_) => ProposeError::Unknown,
            // The entry may have been written before the group stopped.
            RaftError::Fatal(_) => ProposeError::Unknown,
        })
    }

    /// Waits until this node leads the group and has applied all entries that were committed
    /// before.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`], or [`ProposeError::NotLeader`] after `timeout`.
    pub fn wait_until_leader(&self, timeout: Duration) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let until = Instant::now() + timeout;
            let shared = self.raft()?;
            let raft = &shared.raft;
            let own = *raft.node_id();
            let waited = raft
                .wait(Some(timeout))
                .current_leader(own, "until this node leads")
                .await;
            waited.map_err(|_| ProposeError::NotLeader {
                leader: self.status().leader,
            })?;
            // A leader that has not replayed its log would show an old state.
            self.linearize(until - Instant::now()).await
        })
    }

    /// Makes sure that this node leads, and that its state holds every command that was
    /// acknowledged before the call. Asks a majority (ReadIndex, Raft §6.4), then waits until the
    /// committed entries are applied here.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`]; [`ProposeError::Stopped`]; [`ProposeError::Unknown`] if no
    /// majority answers within `timeout`.
    pub fn linearize(&self, timeout: Duration) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let shared = match &self.backend {
                GroupImplementation::Raft(_) => self.raft()?,
                GroupImplementation::StandIn(group, _) => return group.linearize(timeout).await,
            };
            let current = shared.raft.ensure_linearizable(ReadPolicy::ReadIndex);
            match runtime::timeout(timeout, current).await {
                Ok(Ok(_)) => Ok(()),
                Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(forward)))) => {
                    Err(ProposeError::NotLeader {
                        leader: forward.leader_id.map(NodeId),
                    })
                }
                Ok(Err(RaftError::Fatal(_))) => Err(ProposeError::Stopped),
                Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_))))
                | Err(_) => Err(ProposeError::Unknown),
            }
        })
    }

    /// Creates the group with these voters (id and address), unless it has members already. This
    /// node must be one of them. Every voter may call this: with the same list they create the same
    /// group.
    ///
    /// # Errors
    /// [`ProposeError`].
    pub fn initialize<'a>(
        &'a self,
        voters: &'a BTreeMap<NodeId, String>,
    ) -> BoxFuture<'a, Result<(), ProposeError>> {
        Box::pin(async move {
            if let GroupImplementation::StandIn(..) = &self.backend {
                // A stand-in has no members.
                return Ok(());
            }
            let shared = self.raft()?;
            // The group exists, though the new replica may not show that yet.
            if shared.has_tombstone {
                return Ok(());
            }
            let members: BTreeMap<u64, BasicNode> = voters
                .iter()
                .map(|(id, addr)| (id.0, BasicNode::new(addr)))
                .collect();
            match shared.raft.initialize(members).await {
                Ok(()) => Ok(()),
                Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
                Err(RaftError::APIError(error)) => {
                    tracing::warn!(group = self.name(), %error, "Could not create the group");
                    Err(ProposeError::Unknown)
                }
                Err(RaftError::Fatal(_)) => Err(ProposeError::Stopped),
            }
        })
    }

    /// Whether this node leads the group, as far as this node knows.
    #[must_use]
    pub fn is_leader(&self) -> bool {
        match &self.backend {
            GroupImplementation::Raft(slot) => {
                slot.read(|shared| shared.raft.is_leader()) == Some(true)
            }
            GroupImplementation::StandIn(group, _) => group.status().quorum_acked.is_some(),
        }
    }

    /// Follows the leader that this node knows. `None` while there is no leader or no replica. The
    /// channel closes when the group is shut down.
    #[must_use]
    pub fn leader_watch(&self) -> watch::Receiver<Option<NodeId>> {
        match &self.backend {
            GroupImplementation::Raft(slot) => slot.leader.clone(),
            GroupImplementation::StandIn(group, _) => group.leader_watch(),
        }
    }

    /// The group's name.
    #[must_use]
    pub fn name(&self) -> &str {
        match &self.backend {
            GroupImplementation::Raft(slot) => &slot.name,
            GroupImplementation::StandIn(_, name) => name,
        }
    }

    /// Access to the log for its copy, if [`GroupOptions::uncopied_bytes_max`] is set.
    #[must_use]
    pub fn log_copy(&self) -> Option<LogCopy> {
        self.read(|shared| shared.log_copy.clone())?
    }

    /// The status of the group on this node.
    #[must_use]
    pub fn status(&self) -> GroupStatus {
        match &self.backend {
            GroupImplementation::Raft(slot) => {
                let status = slot.read(|shared| {
                    let refused = shared.forks.refused_leader();
                    let is_stopping = shared.tasks.stopped.is_cancelled();
                    GroupStatus::of(
                        &shared.raft.metrics().borrow_watched(),
                        refused,
                        is_stopping,
                    )
                });
                status.unwrap_or_default()
            }
            GroupImplementation::StandIn(group, _) => group.status(),
        }
    }

    /// The other nodes whose applied entries contradict those of this node, because one side runs
    /// on older copies of its disks. They may have left the group since.
    #[must_use]
    pub fn forks(&self) -> BTreeMap<NodeId, Fork> {
        let forks = self.read(|shared| shared.forks.members());
        forks.unwrap_or_default()
    }

    /// Waits until [`GroupStatus::applied_index`] has reached `index`, for at most `timeout`.
    /// Returns whether it has.
    pub async fn has_applied(&self, index: u64, timeout: Duration) -> bool {
        let metrics = match &self.backend {
            GroupImplementation::Raft(slot) => slot.read(|shared| shared.raft.metrics()),
            GroupImplementation::StandIn(..) => None,
        };
        let Some(mut metrics) = metrics else {
            return self.status().applied_index >= index;
        };
        let applied = async {
            while (metrics.borrow_watched().last_applied).map_or(0, |id| id.index()) < index {
                if metrics.changed().await.is_err() {
                    // The replica has stopped. A caller that tries again must not spin.
                    std::future::pending::<()>().await;
                }
            }
        };
        runtime::timeout(timeout, applied).await.is_ok()
    }

    /// Equals [`GroupStatus::applied_index`], but is cheap enough for frequent calls.
    #[must_use]
    pub fn applied_index(&self) -> u64 {
        let applied = self.read(|shared| shared.raft.metrics().borrow_watched().last_applied);
        (applied.flatten()).map_or_else(|| self.status().applied_index, |id| id.index())
    }

    /// The same for [`GroupStatus::committed_index`].
    #[must_use]
    pub fn committed_index(&self) -> u64 {
        let committed = self.read(|shared| shared.raft.metrics().borrow_watched().local_committed);
        (committed.flatten()).map_or_else(|| self.status().committed_index, |id| id.index())
    }

    /// On the leader: time since a majority last answered. Equals [`GroupStatus::quorum_acked`],
    /// but is cheap enough for frequent calls.
    #[must_use]
    pub fn quorum_acked(&self) -> Option<Duration> {
        match &self.backend {
            GroupImplementation::Raft(slot) => {
                slot.read(|shared| status::quorum_acked(&shared.raft.metrics().borrow_watched()))?
            }
            GroupImplementation::StandIn(group, _) => group.status().quorum_acked,
        }
    }

    /// Whether this node has begun to transfer the leadership that it got in `term`. The other
    /// nodes then elect the successor at once, though this node was confirmed a moment ago.
    #[must_use]
    pub fn is_transferring(&self, term: u64) -> bool {
        match &self.backend {
            GroupImplementation::Raft(slot) => slot.transfer_term.load(Ordering::Acquire) == term,
            GroupImplementation::StandIn(group, _) => group.is_transferring(term),
        }
    }

    /// Changes the group's members towards `voters` and `learners` (id and address), as far as
    /// possible now: adds missing nodes, promotes learners that have caught up, removes nodes that
    /// are in neither list, and corrects addresses. Call it on the leader, and again until it
    /// returns [`MembersProgress::Done`]. If this node leads and is to leave, it first hands over
    /// the leadership, and the call continues on the successor.
    ///
    /// # Errors
    /// [`ProposeError`]. The call can always be repeated.
    pub fn set_members<'a>(
        &'a self,
        voters: &'a BTreeMap<NodeId, String>,
        learners: &'a BTreeMap<NodeId, String>,
    ) -> BoxFuture<'a, Result<MembersProgress, ProposeError>> {
        Box::pin(async move {
            let shared = self.raft()?;
            let _one_at_a_time = shared.members.lock().await;
            let target = TargetMembers { voters, learners };
            members::change_members(&shared.raft, &target, &self.slot()?.transfer_term).await
        })
    }

    /// Transfers the leadership to voter `to`. Returns when another node leads.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`]; [`ProposeError::Unknown`] if `to` is not a voter, or has not
    /// taken over within seconds.
    pub fn transfer_leader(&self, to: NodeId) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let shared = self.raft()?;
            members::transfer_leader(&shared.raft, to.0, &self.slot()?.transfer_term).await
        })
    }

    /// Starts a flush of the state, after which the log below it can be purged. Does not wait for
    /// the flush.
    ///
    /// # Errors
    /// [`ProposeError::Stopped`].
    pub fn snapshot(&self) -> BoxFuture<'_, Result<(), ProposeError>> {
        Box::pin(async move {
            let triggered = self.raft()?.raft.trigger().snapshot().await;
            triggered.map_err(|_| ProposeError::Stopped)
        })
    }

    /// Stops the group. Commands that were not acknowledged may or may not survive.
    pub fn shutdown(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if let Ok(slot) = self.slot() {
                slot.shutdown().await;
            }
        })
    }
}
