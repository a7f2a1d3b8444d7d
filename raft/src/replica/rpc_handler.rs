//! Answers the messages that a group receives from its members on other nodes.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use meridian_proto::raft::v1;
use meridian_proto::raft::v1::group_request::Body as Request;
use meridian_proto::raft::v1::group_response::Body as Response;
use openraft::alias::VoteOf;
use openraft::entry::RaftEntry as _;
use openraft::raft::{AppendError, TransferLeaderRequest};
use openraft::{Raft, Snapshot, SnapshotMeta};
use prost::Message as _;
use tokio::sync::Mutex;

use crate::codec::{self, Types, messages};
use crate::database::keys::TERM_STARTS;
use crate::database::space::SpaceLevel;
use crate::replica::backend::{ReplicaLog, ReplicaMachine, ReplicaStore};
use crate::replica::first_election::FirstElection;
use crate::replica::forks::Forks;
use crate::replica::snapshot::{IncomingSnapshot, SnapshotData};
use crate::replica::term_starts::TermStarts;
use crate::replica::tombstone::Tombstone;
use crate::transport::RpcHandler;

/// Answers the messages of one group.
pub(crate) struct GroupRpcHandler {
    inner: Arc<RpcTarget>,
}

struct RpcTarget {
    group: String,
    storage: ReplicaStore,
    raft: Raft<Types, ReplicaMachine>,
    checks: LeaderChecks,
    /// The snapshot that is arriving. The lock is fair, so the chunks keep their order.
    incoming: Mutex<Option<IncomingSnapshot>>,
}

/// The data by which this node refuses leaders and candidates that openraft would accept, because
/// they run on older copies of their disks, or because this node has dropped a replica.
#[derive(Clone)]
pub(crate) struct LeaderChecks {
    pub(crate) log: ReplicaLog,
    pub(crate) forks: Forks,
    pub(crate) first_election: FirstElection,
    pub(crate) tombstone: Tombstone,
}

impl GroupRpcHandler {
    pub(crate) fn new(
        group: &str,
        storage: ReplicaStore,
        raft: Raft<Types, ReplicaMachine>,
        checks: LeaderChecks,
    ) -> Self {
        let inner = RpcTarget {
            group: group.to_owned(),
            storage,
            raft,
            checks,
            incoming: Mutex::new(None),
        };
        GroupRpcHandler {
            inner: Arc::new(inner),
        }
    }

    /// The store of the replica, and its log.
    pub(crate) fn data(&self) -> (&ReplicaStore, &LeaderChecks) {
        (&self.inner.storage, &self.inner.checks)
    }
}

impl RpcHandler for GroupRpcHandler {
    fn handle(&self, from: u64, request: Request) -> BoxFuture<'static, v1::GroupResponse> {
        let inner = Arc::clone(&self.inner);
        Box::pin(async move {
            let body = inner
                .answer(from, request)
                .await
                .unwrap_or_else(|reason| Response::Failed(reason.to_string()));
            v1::GroupResponse { body: Some(body) }
        })
    }
}

/// The answer to the leader, which then treats this follower as unreachable for a while.
const NO_ROOM: &str = "the disk of the follower is nearly full";

/// A follower whose flush takes longer no longer counts for the majority of its leader.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

type RpcFailure = Box<dyn std::error::Error + Send + Sync>;

impl RpcTarget {
    async fn answer(&self, from: u64, request: Request) -> Result<Response, RpcFailure> {
        let raft = &self.raft;
        let first_election = &self.checks.first_election;
        match request {
            // A heartbeat needs no room, and keeps the follower from campaigning.
            Request::Append(append) if !append.entries.is_empty() && !self.has_room() => {
                Err(NO_ROOM.into())
            }
            Request::Append(append) => self.append(from, append).await,
            Request::Vote(ballot) | Request::PreVote(ballot)
                if self.is_forked(from, ballot.history.as_ref()) =>
            {
                first_election.record_answer(from, None);
                Ok(Response::Forked(self.checks.forks.history()))
            }
            Request::Vote(ballot) => {
                let ballot = messages::vote_request_from_wire(&ballot, self.checks.log.vote())?;
                if !first_election.permits(ballot.last_log_id) {
                    return Err("this node waits for the voter with the newest log".into());
                }
                if !self.checks.tombstone.is_passed_by(ballot.last_log_id) {
                    return Err("the log is older than a replica that this node has dropped".into());
                }
                let answer = raft.vote(ballot).await?;
                Ok(Response::Ballot(messages::vote_response_to_wire(&answer)))
            }
            Request::PreVote(ballot) => {
                let ballot = messages::vote_request_from_wire(&ballot, self.checks.log.vote())?;
                first_election.record_answer(from, ballot.last_log_id);
                let is_permitted = first_election.permits(ballot.last_log_id)
                    && self.checks.tombstone.is_passed_by(ballot.last_log_id);
                let mut answer = raft.pre_vote(ballot).await?;
                answer.vote_granted &= is_permitted;
                Ok(Response::Ballot(messages::vote_response_to_wire(&answer)))
            }
            Request::TransferLeader(transfer) => {
                let transfer = self.without_stored_entry(messages::transfer_from_wire(&transfer)?);
                let taken = raft.handle_transfer_leader(transfer).await?;
                if let Err(reason) = &taken {
                    tracing::info!(group = self.group, %reason, "Could not take over the leadership");
                }
                Ok(Response::Transferred(taken.is_ok()))
            }
            // A whole state may need more space than there is.
            Request::SnapshotBegin(_) if !self.has_room_for_tables() => self.lack_room().await,
            Request::SnapshotChunk(_) | Request::SnapshotEnd(_) if !self.has_room() => {
                self.lack_room().await
            }
            Request::SnapshotBegin(begin) => self.begin(begin).await,
            Request::SnapshotChunk(chunk) => self.chunk(chunk).await,
            Request::SnapshotEnd(end) => self.end(end).await,
        }
    }

    /// openraft lets a successor wait until it has flushed the last entry of the leader, but counts
    /// only the flushes since the start. After a restart, it would wait in vain for an entry that
    /// is in the log already, and the group would have no leader until the next election.
    fn without_stored_entry(
        &self,
        transfer: TransferLeaderRequest<Types>,
    ) -> TransferLeaderRequest<Types> {
        let flushed = self.raft.watch_log_progress().get();
        let has_flushed_entries = flushed.is_some_and(|flushed| flushed.last_log_id.is_some());
        if has_flushed_entries || self.checks.log.last().as_ref() < transfer.last_log_id() {
            return transfer;
        }
        TransferLeaderRequest::new(*transfer.from_leader(), *transfer.to_node_id(), None)
    }

    /// Refuses a snapshot, and deletes the part that has come, which may be what fills the disk.
    async fn lack_room(&self) -> Result<Response, RpcFailure> {
        *self.incoming.lock().await = None;
        Err(NO_ROOM.into())
    }

    fn has_room_for_tables(&self) -> bool {
        let space = self.storage.space();
        space.level() == SpaceLevel::Ample && !space.is_lost()
    }

    fn has_room(&self) -> bool {
        self.storage.space().level() < SpaceLevel::Exhausted
    }

    /// Whether the history of node `from` contradicts that of this node. Nodes of earlier releases
    /// send none.
    fn is_forked(&self, from: u64, history: Option<&v1::History>) -> bool {
        history.is_some_and(|history| self.checks.forks.compare(from, history))
    }

    async fn append(&self, from: u64, append: v1::Append) -> Result<Response, RpcFailure> {
        let forks = &self.checks.forks;
        let is_forked = self.is_forked(from, append.history.as_ref());
        let append = messages::append_from_wire(append)?;
        let is_former = self.is_former(&append.vote);
        let is_refused = forks.refuses(&append.vote, |applied| {
            let entries = append.entries.iter().map(|entry| entry.log_id());
            let sent = entries.chain(append.prev_log_id).filter(|_| !is_former);
            let mut of_leader = sent.chain(append.leader_commit);
            is_forked || of_leader.any(|entry| applied.contradict(&entry))
        });
        if is_refused {
            return Ok(Response::Forked(forks.history()));
        }
        let (continues, is_heartbeat) = (append.prev_log_id.is_some(), append.entries.is_empty());
        let appended = self.raft.append_entries(append).await?;
        if !matches!(appended, Err(AppendError::HigherVote(_))) {
            self.checks.first_election.end();
        }
        if continues && appended.is_ok() {
            forks.follow();
        }
        // openraft answers a heartbeat without a flush, so a group that commits nothing would look
        // healthy.
        let hangs = || self.storage.running_flush() > Some(FLUSH_TIMEOUT);
        if is_heartbeat && appended.is_ok() && hangs() {
            return Err("the disk of the follower does not end its flush".into());
        }
        Ok(messages::append_response_to_wire(&appended))
    }

    /// Whether this node knows a later leader or candidate. The log of a former leader may differ
    /// behind its committed entries, and openraft refuses that leader.
    fn is_former(&self, vote: &VoteOf<Types>) -> bool {
        self.checks.log.vote().is_some_and(|newest| *vote < newest)
    }

    /// Refuses the snapshot of a leader that lacks entries that were applied here, before it
    /// changes any data. `contradicts` compares the snapshot with the applied entries.
    fn check_snapshot(
        &self,
        vote: &VoteOf<Types>,
        contradicts: impl FnOnce(&TermStarts) -> bool,
    ) -> Result<(), RpcFailure> {
        if self.checks.forks.refuses(vote, contradicts) {
            return Err("this node has applied entries that the leader lacks".into());
        }
        Ok(())
    }

    async fn begin(&self, begin: v1::SnapshotBegin) -> Result<Response, RpcFailure> {
        let mut incoming = self.incoming.lock().await;
        *incoming = None;
        let last = begin.applied.as_ref().and_then(|applied| applied.last);
        let (Some(last), Some(vote)) = (last, &begin.vote) else {
            return Err("the snapshot has no header".into());
        };
        if !vote.committed {
            return Err("the sender of the snapshot is not an elected leader".into());
        }
        // A leader's state holds no entry from after its own election.
        if (last.term, last.node) > (vote.term, vote.node) {
            return Err("the snapshot is newer than the term of its sender".into());
        }
        let last_of_leader = codec::id_from_disk(&last);
        self.check_snapshot(&codec::vote_from_disk(vote), |applied| {
            applied.contradict(&last_of_leader)
        })?;
        tracing::info!(
            group = self.group,
            index = last.index,
            "Receiving a snapshot"
        );
        let storage = match &self.storage {
            ReplicaStore::Disk(storage) => storage,
            ReplicaStore::Simulated(transfers) => {
                transfers.begin(begin);
                return Ok(Response::SnapshotReady(true));
            }
        };
        let (path, group) = (storage.inner.path.clone(), self.group.clone());
        let created = move || IncomingSnapshot::create(&path, &group, begin);
        *incoming = Some(tokio::task::spawn_blocking(created).await??);
        Ok(Response::SnapshotReady(true))
    }

    async fn chunk(&self, chunk: v1::SnapshotChunk) -> Result<Response, RpcFailure> {
        let mut incoming = self.incoming.lock().await;
        if let ReplicaStore::Simulated(transfers) = &self.storage {
            transfers.chunk(chunk)?;
            return Ok(Response::SnapshotReady(true));
        }
        let mut arriving = take(&mut incoming, chunk.snapshot)?;
        if chunk.number == 0 {
            let of_leader = leaders_in(&chunk, &arriving)?;
            self.check_snapshot(&codec::vote_from_disk(&arriving.vote), |applied| {
                let applied = applied.applied();
                applied.is_some_and(|applied| of_leader.contradict(&applied))
            })?;
        }
        let written = tokio::task::spawn_blocking(move || {
            arriving.chunk(&chunk)?;
            std::io::Result::Ok(arriving)
        });
        *incoming = Some(written.await??);
        Ok(Response::SnapshotReady(true))
    }

    async fn end(&self, end: v1::SnapshotEnd) -> Result<Response, RpcFailure> {
        let mut incoming = self.incoming.lock().await;
        let (vote, applied, data) = if let ReplicaStore::Simulated(transfers) = &self.storage {
            transfers.finish(&end)?
        } else {
            let arriving = take(&mut incoming, end.snapshot)?;
            let (vote, applied) = (arriving.vote, arriving.applied.clone());
            let received = tokio::task::spawn_blocking(move || arriving.finish(&end)).await??;
            (vote, applied, SnapshotData::Received(received))
        };
        let vote = codec::vote_from_disk(&vote);
        let (last_log_id, last_membership) = codec::applied_from_disk(&applied)?;
        let snapshot = Snapshot {
            meta: SnapshotMeta {
                last_log_id,
                last_membership,
            },
            snapshot: data,
        };
        // openraft decides whether the snapshot is newer than the local state and comes from the
        // leader.
        let installed = self.raft.install_full_snapshot(vote, snapshot).await?;
        Ok(Response::SnapshotInstalled(codec::vote_to_disk(
            &installed.vote,
        )))
    }
}

/// The leaders of the entries in a snapshot, from its first chunk.
fn leaders_in(
    first: &v1::SnapshotChunk,
    snapshot: &IncomingSnapshot,
) -> Result<TermStarts, RpcFailure> {
    let rows = v1::SnapshotRows::decode(first.rows.clone())?.rows;
    let list = rows.first().filter(|row| row.key[..] == [TERM_STARTS]);
    let last = snapshot.applied.last.as_ref().map(codec::id_from_disk);
    let list = list.map_or(&[][..], |row| &row.value[..]);
    Ok(TermStarts::from_bytes(list, last))
}

fn take(
    incoming: &mut Option<IncomingSnapshot>,
    snapshot: u64,
) -> Result<IncomingSnapshot, RpcFailure> {
    incoming
        .take_if(|arriving| arriving.snapshot == snapshot)
        .ok_or_else(|| "another snapshot is being received".into())
}
