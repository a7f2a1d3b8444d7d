//! Access to the leader of a shard's log, which is this node or another one.
//!
//! `pipeline ─► **leader** ─► log`.
//!
//! If this node is the leader, it adds a timestamp to each entry and appends it. Otherwise it sends
//! the entry to the leader. [`Leading`] says which decisions this node may take alone as the
//! leader.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use meridian_base::clock::LeaderClock;
use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::{AnyGroup, Attachment, Group, ProposeError, Transport, long_copy};
use meridian_shard::{Admission, log};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::watch;

use super::load::LoadCounter;
use super::machine::ShardMachine;
use super::peer_batches::PeerBatches;
use super::proposal::ENTRY_TIMEOUT;
use super::remote::Remote;
use super::replica_use::ReplicaUse;
use super::serving_lease::ServingLease;
use super::ticks::{TickPhase, Ticks};
use crate::call::{Call, CallError, ReadIndexCall, call_node};

/// Maximum time for which a reader waits for its replica to catch up.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// Interval at which a leader checks that it still has a majority.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A leader without answers from a majority for this long appends nothing: each attempt would
/// lengthen a log that may be truncated.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// A leader may decide alone for this long after an answer from a majority, because no other node
/// can become leader before, unless this one transfers its leadership. A voter of release 0.3
/// forgets this promise when it restarts.
const LEASE_LIFETIME: Duration = Duration::from_millis(700);

/// Why an entry is not known to be in the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AppendError {
    /// The entry may be in the log or not; try again.
    NotNow,
    /// This node is stopping.
    Stopped,
}

/// Access to the leader of one shard.
#[derive(Clone)]
pub struct Leader {
    shard: Arc<str>,
    group: Group<ShardMachine>,
    clock: Arc<Mutex<LeaderClock>>,
    transport: Transport,
    serving: Arc<ServingLease>,
    pub(super) ticks: Arc<Ticks>,
    pub(crate) peer_batches: Arc<PeerBatches>,
    watch: watch::Receiver<Option<NodeId>>,
    usage: Arc<ReplicaUse>,
    remote: Arc<Remote>,
    entries: metrics::Counter,
    /// For [`log::Entry::absence_delay_ms`].
    pub(super) absence_delay_ms: Arc<AtomicU32>,
    /// The work that this node has done as the leader.
    pub load: Arc<LoadCounter>,
}

impl Leader {
    pub(crate) fn new(
        shard: &str,
        group: Group<ShardMachine>,
        clock: Arc<Mutex<LeaderClock>>,
        transport: Transport,
        (serving, ticks): (Arc<ServingLease>, Arc<Ticks>),
        (usage, remote): (Arc<ReplicaUse>, Arc<Remote>),
    ) -> Self {
        Leader {
            shard: shard.into(),
            watch: group.leader_watch(),
            group,
            clock,
            transport,
            serving,
            ticks,
            peer_batches: Arc::default(),
            usage,
            remote,
            entries: metrics::counter!("meridian_shard_entries_total"),
            absence_delay_ms: Arc::default(),
            load: Arc::new(LoadCounter::new(shard)),
        }
    }

    /// The leader, as the replica of this node knows it, or else by the last report of a leader.
    pub fn node(&self) -> Option<NodeId> {
        match self.usage.is_in_use() {
            true => *self.watch.borrow(),
            false => self.remote.leader(),
        }
    }

    /// Whether [`Leader::node`] is this node.
    pub fn is_here(&self) -> bool {
        self.node() == Some(self.transport.node())
    }

    /// Appends an entry of the run `boot` of this node, and returns when it is committed. Without a
    /// replica here, the leader answers its commands. The caller gives up after [`ENTRY_TIMEOUT`].
    pub(crate) async fn append(
        &self,
        entry: Bytes,
        boot: u64,
    ) -> Result<Option<v1::Answers>, AppendError> {
        let leader = self.node().ok_or(AppendError::NotNow)?;
        if leader == self.transport.node() {
            return self.propose(entry, None).await.map(|()| None);
        }
        let append = v1::request::Body::Append(v1::Append {
            shard: self.shard.to_string(),
            entry,
            answers_for_boot: (!self.usage.is_in_use()).then_some(boot),
        });
        match self.request(leader, append, ENTRY_TIMEOUT).await {
            Ok(v1::reply::Body::Done(true)) => Ok(None),
            Ok(v1::reply::Body::Answers(answers)) => Ok(Some(answers)),
            _ => Err(AppendError::NotNow),
        }
    }

    /// Appends an entry of another node, as the leader. The entries of one tick share a flush.
    pub async fn append_here(&self, entry: Bytes) -> Result<(), AppendError> {
        self.ticks.note_peer_entry();
        if let Some(tick) = self.ticks.tick_from_peer(runtime::now()) {
            self.ticks.begun(TickPhase::Propose, tick).await;
        }
        self.append_with(entry, None).await
    }

    /// The same for an entry that may have further fields in an attachment.
    pub(super) async fn append_with(
        &self,
        entry: Bytes,
        attachment: Option<Arc<Attachment>>,
    ) -> Result<(), AppendError> {
        let proposed = runtime::timeout(ENTRY_TIMEOUT, self.propose(entry, attachment));
        proposed.await.unwrap_or(Err(AppendError::NotNow))
    }

    async fn propose(
        &self,
        entry: Bytes,
        attachment: Option<Arc<Attachment>>,
    ) -> Result<(), AppendError> {
        let has_majority = |ago: Duration| ago < QUORUM_TIMEOUT;
        let leads = self.group.quorum_acked().is_some_and(has_majority);
        if !leads || !self.knows_time() || !self.serving.permits() {
            return Err(AppendError::NotNow);
        }
        let times = {
            let mut clock = self.clock.lock();
            log::Entry {
                proposed_at_ms: clock.stamp(),
                lag_ms: clock.lag_ms(),
                absence_delay_ms: self.absence_delay_ms.load(Ordering::Relaxed),
                ..Default::default()
            }
        };
        let stamped = long_copy(entry.len(), || stamp(entry, &times));
        self.entries.increment(1);
        self.load.add_bytes(stamped.len());
        match self.group.propose_with(stamped, attachment).await {
            Ok(()) => Ok(()),
            Err(ProposeError::Stopped) => Err(AppendError::Stopped),
            Err(_) => Err(AppendError::NotNow),
        }
    }

    fn knows_time(&self) -> bool {
        self.clock.lock().knows_time()
    }

    /// Returns the time of the shard on its leader, epoch milliseconds; `None` if it is not known
    /// yet.
    pub(crate) fn now_ms(&self) -> Option<i64> {
        let mut clock = self.clock.lock();
        clock.knows_time().then(|| clock.stamp())
    }

    /// Calls another node about the shard.
    pub(super) async fn call<C: Call>(
        &self,
        node: NodeId,
        call: C,
        timeout: Duration,
    ) -> Result<C::Reply, CallError> {
        call_node(&self.transport, node, call, timeout).await
    }

    /// Sends an `Append` to another node. An error is in words.
    async fn request(
        &self,
        node: NodeId,
        body: v1::request::Body,
        timeout: Duration,
    ) -> Result<v1::reply::Body, String> {
        let request = v1::Request { body: Some(body) };
        let request = long_copy(request.encoded_len(), || request.encode_to_vec().into());
        let reply = self.transport.request(node, request, timeout).await;
        let reply = v1::Reply::decode(reply.map_err(|error| error.to_string())?);
        let body = reply.map_err(|error| error.to_string())?.body;
        body.ok_or_else(|| "the outcome of the request is unknown".to_owned())
    }

    /// Returns the time of the log, as far as this node knows it, epoch milliseconds.
    pub fn log_ms(&self) -> i64 {
        self.clock.lock().log_ms()
    }

    /// Returns the last index of the log if this node is certainly still the leader.
    pub async fn read_index(&self, leading: &Leading) -> Option<u64> {
        if !leading.has_lease(&self.group) && self.group.linearize(READ_TIMEOUT).await.is_err() {
            return None;
        }
        // An acknowledged entry may be committed a moment before the status shows it, but it was
        // certainly appended before.
        Some(self.group.status().last_index)
    }

    /// Waits until this node's replica has applied everything that was acknowledged before on any
    /// node. Returns whether it has; false if this node uses no replica.
    #[runtime::boxed_future]
    pub(crate) async fn catch_up(&self, leading: &Leading) -> bool {
        self.reaches(self.newest_index(leading).await).await
    }

    /// An index behind everything that was acknowledged before on any node. `None` if no leader
    /// has answered, or if this node uses no replica.
    #[runtime::boxed_future]
    pub(super) async fn newest_index(&self, leading: &Leading) -> Option<u64> {
        let leader = (*self.watch.borrow()).filter(|_| self.usage.is_in_use())?;
        match leader == self.transport.node() {
            true => self.read_index(leading).await,
            false => self.ask_index(leader).await,
        }
    }

    /// Waits a moment until the replica that this node uses has applied `index`.
    #[runtime::boxed_future]
    pub(super) async fn reaches(&self, index: Option<u64>) -> bool {
        match index.filter(|_| self.usage.is_in_use()) {
            Some(index) => self.group.has_applied(index, READ_TIMEOUT).await,
            None => false,
        }
    }

    async fn ask_index(&self, leader: NodeId) -> Option<u64> {
        let read = ReadIndexCall(self.shard.to_string());
        self.call(leader, read, READ_TIMEOUT).await.ok()
    }

    /// Waits until the leader changes, or the way in which this node learns of it.
    pub async fn changed(&self) {
        let mut usage = self.usage.watch();
        let mut leader = match *usage.borrow() {
            true => self.watch.clone(),
            false => self.remote.watch_leader(),
        };
        leader.mark_unchanged();
        tokio::select! {
            biased;
            Ok(()) = leader.changed() => {}
            _ = usage.changed() => {}
        }
    }
}

/// Adds the fields of `times` to an encoded entry without decoding it: in protobuf, the last value
/// of a field counts.
fn stamp(entry: Bytes, times: &log::Entry) -> Bytes {
    let times = times.encode_to_vec();
    let mut stamped = BytesMut::with_capacity(entry.len() + times.len());
    stamped.extend_from_slice(&entry);
    stamped.extend_from_slice(&times);
    stamped.freeze()
}

/// The decisions that this node may take as the leader of a shard.
#[derive(Debug)]
pub struct Leading {
    /// The term in which this node leads and has applied all entries committed before; 0 if it does
    /// not.
    term: AtomicU64,
    /// End of the lease, within which this node may decide alone, in milliseconds after `since`.
    lease_ms: AtomicI64,
    /// The last change of `term`, in milliseconds after `since`.
    begun_ms: AtomicI64,
    since: Instant,
    changed: watch::Sender<bool>,
    /// Whether this replica has caught up with a leader since the start.
    caught_up: AtomicBool,
}

impl Leading {
    pub(crate) fn new() -> Self {
        Leading {
            term: AtomicU64::new(0),
            lease_ms: AtomicI64::new(-1),
            begun_ms: AtomicI64::new(0),
            since: runtime::now(),
            changed: watch::channel(false).0,
            caught_up: AtomicBool::new(false),
        }
    }

    /// Whether this node leads and has caught up.
    pub fn leads(&self) -> bool {
        self.term().is_some()
    }

    /// The term in which this node leads, if it does and has caught up.
    pub(crate) fn term(&self) -> Option<u64> {
        Some(self.term.load(Ordering::Acquire)).filter(|term| *term != 0)
    }

    /// For how long this node has led without a break, if it leads.
    pub fn led_for_ms(&self) -> Option<i64> {
        (self.leads()).then(|| self.now_ms() - self.begun_ms.load(Ordering::Acquire))
    }

    fn now_ms(&self) -> i64 {
        i64::try_from(runtime::since(self.since).as_millis()).unwrap_or(i64::MAX)
    }

    /// Whether this node certainly has the newest state: no other node can have committed an entry
    /// since.
    pub fn has_lease(&self, group: &AnyGroup) -> bool {
        let now = self.now_ms();
        let leads_alone = self.term().is_some_and(|term| !group.is_transferring(term));
        leads_alone && now <= self.lease_ms.load(Ordering::Acquire)
    }

    /// Whether this replica has caught up with a leader since the start.
    pub fn has_caught_up(&self) -> bool {
        self.caught_up.load(Ordering::Acquire)
    }

    /// Records that the replica has caught up while it was aside.
    pub fn note_caught_up(&self) {
        self.caught_up.store(true, Ordering::Release);
    }

    /// Watches the value of [`Leading::leads`].
    pub fn watch(&self) -> watch::Receiver<bool> {
        self.changed.subscribe()
    }

    fn set(&self, term: Option<u64>) {
        if term != self.term() {
            self.begun_ms.store(self.now_ms(), Ordering::Release);
        }
        let before = self.term.swap(term.unwrap_or(0), Ordering::AcqRel);
        if (before != 0) != term.is_some() {
            self.changed.send_replace(term.is_some());
        }
    }

    fn renew(&self, acked: Option<Duration>) {
        let until = acked.map_or(-1, |ago| {
            let now = self.now_ms();
            let ago = i64::try_from(ago.as_millis()).unwrap_or(i64::MAX);
            now.saturating_sub(ago)
                .saturating_add(i64::try_from(LEASE_LIFETIME.as_millis()).unwrap_or(0))
        });
        self.lease_ms.store(until, Ordering::Release);
    }
}

/// Keeps `leading` up to date with the group, until `stop` is set.
pub(crate) async fn follow(
    leader: Leader,
    leading: Arc<Leading>,
    admission: Arc<Mutex<Admission>>,
    clock: Arc<Mutex<LeaderClock>>,
    mut stop: watch::Receiver<bool>,
) {
    let (group, node) = (leader.group.clone(), leader.transport.node());
    let mut watch = group.leader_watch();
    let mut usage = leader.usage.watch();
    let mut follows = false;
    while !*stop.borrow() {
        let leads = *watch.borrow_and_update() == Some(node);
        // This node may have lost the leadership and regained it since.
        let term = leads
            .then(|| group.status())
            .filter(|status| status.leader == Some(node));
        let term = term.map(|status| status.term);
        let leads = term.is_some();
        if leading.leads() && term != leading.term() {
            leading.set(None);
            // The next leader does not know the fixes suppressed here; it compares with the
            // committed ones.
            admission.lock().forget_pending();
        }
        let follower = watch.borrow().is_some_and(|leader| leader != node);
        // Before it has caught up, a replica does not know how much of the log it lacks.
        if !leads && !follows && follower && leading.has_caught_up() {
            let status = group.status();
            if status.applied_index >= status.committed_index {
                clock.lock().follow();
                follows = true;
            }
        }
        // A replica that is aside may be elected, but the shard does not show its state yet.
        let is_in_use = *usage.borrow_and_update();
        let begins = leads && is_in_use && !leading.leads();
        if begins && group.linearize(ENTRY_TIMEOUT).await.is_ok() {
            admission.lock().forget_pending();
            leading.renew(group.quorum_acked());
            leading.set(term);
        }
        if leads {
            follows = false;
            clock.lock().lead();
            leading.renew(group.quorum_acked());
        }
        if !leading.has_caught_up() && leader.catch_up(&leading).await {
            leading.caught_up.store(true, Ordering::Release);
        }
        // A follower that has caught up only waits for a change of the leader.
        let rests = follows && follower && leading.has_caught_up() || !is_in_use && !leads;
        tokio::select! {
            biased;
            () = runtime::sleep_interval(POLL_INTERVAL), if !rests => {}
            changed = watch.changed() => if changed.is_err() { return },
            _ = usage.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::future::BoxFuture;
    use meridian_raft::GroupStatus;
    use meridian_raft::stand_in::{AnyReply, GroupStandIn};

    use super::*;

    /// A group that transfers its leadership in the term `left`.
    #[derive(Default)]
    struct Transferring {
        left: AtomicU64,
    }

    impl GroupStandIn for Transferring {
        fn propose(&self, _command: Bytes) -> BoxFuture<'static, Result<AnyReply, ProposeError>> {
            Box::pin(async { Err(ProposeError::Stopped) })
        }

        fn linearize(&self, _timeout: Duration) -> BoxFuture<'static, Result<(), ProposeError>> {
            Box::pin(async { Err(ProposeError::Stopped) })
        }

        fn leader_watch(&self) -> watch::Receiver<Option<NodeId>> {
            watch::channel(None).1
        }

        fn status(&self) -> GroupStatus {
            unreachable!("a lease does not depend on it")
        }

        fn is_transferring(&self, term: u64) -> bool {
            self.left.load(Ordering::Acquire) == term
        }
    }

    #[test]
    fn a_leader_decides_nothing_alone_while_it_transfers_its_leadership() {
        let transferring = Arc::new(Transferring::default());
        let stand_in: Arc<dyn GroupStandIn> = transferring.clone();
        let group = Group::<ShardMachine>::standing_in("hel", stand_in);
        let leading = Leading::new();
        leading.set(Some(3));
        leading.lease_ms.store(i64::MAX, Ordering::Release);
        assert!(leading.has_lease(&group));
        transferring.left.store(3, Ordering::Release);
        assert!(
            !leading.has_lease(&group),
            "the successor may lead already, though the lease has not ended"
        );
        // The successor was not elected.
        transferring.left.store(0, Ordering::Release);
        assert!(leading.has_lease(&group));
    }

    #[test]
    fn a_stamp_counts_though_the_entry_had_one() {
        let entry = log::Entry {
            proposed_at_ms: 5,
            node: 3,
            first: 9,
            commands: vec![log::Command::default(); 2],
            ..Default::default()
        };
        let times = log::Entry {
            proposed_at_ms: 77,
            ..Default::default()
        };
        let stamped = stamp(Bytes::from(entry.encode_to_vec()), &times);
        let read = log::Entry::decode(stamped).expect("an entry");
        assert_eq!(read.proposed_at_ms, 77);
        assert_eq!((read.node, read.first, read.commands.len()), (3, 9, 2));
    }
}
