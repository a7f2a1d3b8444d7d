//! The shards of this node: their state, their log, and how commands get there.
//!
//! `submit ─► queue ─► pipeline ─► leader ─► Raft ─► machine ─► effects, answers`.
//!
//! - `pipeline` collects the commands of this node into entries. `leader` appends an entry here or
//!   at the node that leads. `unapplied` answers the waiters of the commands after `apply`.
//! - Commands wait for others to share an entry with: those of a fleet for `ticks`, and those of
//!   clients that publish often for the shorter `rounds`. A leader also waits for late
//!   `peer_batches`. `overload` reports full queues.
//! - Clients stop waiting for the log while this node is in `isolation`.
//! - `machine` runs the state machine of the crate `meridian_shard` in the Raft group.
//! - `tail` has the newest events in memory; `retention` decides which ones stay on disk, and
//!   `given_up` has those that no longer stay for a home that is away.
//! - Without a replica (`replica_use`), the leader sends the `answers` to commands, `remote` knows
//!   the other nodes, and these answer `questions`. `feed` has the cursor in the events.
//!   `excerpt` has the sessions that this node needs, and `session_reads` asks for the others.

mod absence_delay;
mod answers;
mod backend;
mod device_counts;
mod device_hold;
mod entry_limits;
mod event_reads;
mod excerpt;
mod exports;
#[cfg(test)]
mod fake_publisher;
mod feed;
mod fixes_queue;
mod given_up;
mod held_ids;
mod homes;
mod intake;
mod isolation;
mod leader;
mod load;
mod machine;
mod open;
mod outage;
mod outline;
mod overload;
mod peer_batches;
mod pipeline;
mod progress;
mod proposal;
mod questions;
mod queue;
mod redirect;
mod relayed;
mod remote;
mod replica_use;
mod retained_counts;
mod retained_places;
mod retained_quota;
mod retained_shares;
mod retention;
mod room_waits;
mod rounds;
mod seen_turns;
mod selection;
mod serving_lease;
mod session_reads;
mod single_events;
mod submit;
mod tail;
mod tick_inputs;
mod ticks;
mod unapplied;
mod upkeep;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

pub use absence_delay::ReportedDelays;
pub use backend::GroupBackend;
use device_counts::DeviceCounts;
use device_hold::DeviceHold;
pub(crate) use entry_limits::ENTRY_FIXES_MAX;
pub use event_reads::EventWatch;
pub(crate) use excerpt::{ExcerptProgress, run_excerpt_reader};
pub use exports::Exports;
use feed::EventFeed;
pub use fixes_queue::{FixesItem, FixesPublish, FixesQueue, FixesWaiter, RedirectRound};
pub(crate) use given_up::GAP_MIN;
use given_up::GivenUpEvents;
pub(crate) use held_ids::{HeldIds, WillIds};
pub use homes::SessionPlace;
pub use intake::{Gate, Intake};
pub(crate) use leader::{Leader, Leading};
pub use load::{LoadCounter, LoadCounts};
pub use machine::{EffectSink, MetaMachine, ShardMachine, StateSource, Store, decode_entry};
use meridian_base::runtime;
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1;
use meridian_raft::{Group, StateReader};
use meridian_shard::{Admission, NodeRun, Offset, ShardState, log};
use meridian_thread_safe::ThreadSafe;
pub use open::{Core, OpenedShard, ShardContext};
pub use outline::ShardOutline;
pub use overload::run as run_overload_check;
use parking_lot::{Mutex, RwLock};
pub(crate) use peer_batches::BatchSizes;
pub use peer_batches::PeerBatch;
pub(crate) use proposal::ENTRY_TIMEOUT;
pub(crate) use proposal::TICK_EVENTS_MAX;
pub use proposal::{CommandRefusal, FixesWait, Proposal, Publisher, Waiter};
use prost::Message as _;
pub use questions::{Question, Questions, Respondent, Unanswered};
use queue::CommandQueue;
pub(crate) use queue::Queued;
pub use redirect::{RedirectQueue, RedirectTicket, Redirected, Redirects};
pub use relayed::RelayedFixes;
pub use remote::Remote;
pub(crate) use retained_counts::RetainedUsage;
pub use retained_quota::{OverQuota, Reservation, Reserved, RetainedQuota};
pub use retained_shares::RetainedShares;
pub use retention::EventLimits;
pub(crate) use retention::{ALARM_PERCENT, Retention, SessionBounds};
pub use rounds::Rounds;
pub use selection::EventSelection;
pub use serving_lease::ServingLease;
pub use tail::{EventTail, TailMemory};
pub(crate) use ticks::TickPhase;
pub use ticks::Ticks;
use tokio::sync::watch;
pub(crate) use upkeep::run as run_upkeep;
pub use upkeep::store_suppressed_fixes;

use crate::offset::{SharedOffset, WrittenEvents};
use crate::router::{CurrentMap, SHARDS_MAX, ShardIndex, ShardMap};

/// Maximum wait for an answer. After it, the outcome of the command counts as unknown.
pub(crate) const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// Maximum time of a command in a log that is slow but works: it waits for the entry before it, and
/// then for its own.
pub const SLOW_COMMAND_TIMEOUT: Duration = ENTRY_TIMEOUT.saturating_mul(2);
/// Maximum wait for room among the commands of a shard whose log stands still. After it, the
/// command is refused.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between two checks for a leader.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// One shard on this node.
#[derive(ThreadSafe)]
pub struct Shard {
    /// Its place in the shard map.
    pub index: ShardIndex,
    /// Its name.
    pub name: String,
    /// Its state on this replica, or only its outline. Locked only briefly. Other crates read it
    /// through [`Shard::outline`] and [`Shard::replica`].
    pub(crate) state: Arc<Mutex<ShardState>>,
    /// The leader's checks before a command enters the log. Locked before `state`.
    pub admission: Arc<Mutex<Admission>>,
    /// Its newest events.
    pub tail: Arc<EventTail>,
    /// The events that this node follows while it uses no replica.
    pub(crate) feed: Arc<EventFeed>,
    pub(crate) excerpt: Arc<ExcerptProgress>,
    /// Messages that are in no log, and wait for its events.
    pub(crate) relayed: Arc<RelayedFixes>,
    /// Its Raft group.
    pub group: Group<ShardMachine>,
    pub(crate) machine: ShardMachine,
    /// Locked while this node gains or drops its replica.
    pub(crate) replica_change: tokio::sync::Mutex<()>,
    /// The reports of its leaders, which count while this node uses no replica.
    pub remote: Arc<Remote>,
    /// All events below this offset are in the queues of the persistent sessions that subscribe to
    /// them. Starts at 0 with the process.
    pub handed_over: AtomicU64,
    /// The members of shared subscriptions are chosen for all events below this offset.
    pub(crate) chosen_below: AtomicU64,
    /// No queue refers to an event below this offset, or will. Only the leader raises it.
    pub(crate) referred_from: AtomicU64,
    pub(crate) given_up: GivenUpEvents,
    /// All sinks of this node have read the events below this offset; `None` if there are no sinks.
    pub unread: SharedOffset,
    /// How far the sinks have written the events.
    pub written: WrittenEvents,
    /// The events that sinks with a shared destination may write.
    pub exports: watch::Sender<Exports>,
    /// Whether the region of this shard was removed, and this node has stopped using the shard.
    removed: AtomicBool,
    /// Access to the leader of its log.
    pub leader: Leader,
    /// The decisions that this node may take as its leader.
    pub leading: Arc<Leading>,
    /// Held while a leader that leaves stores its suppressed fixes.
    last_notes: tokio::sync::Mutex<()>,
    pub(crate) reader: StateReader,
    pub(crate) proposals: CommandQueue<Box<Proposal>>,
    pub(crate) fixes: CommandQueue<Box<FixesPublish>>,
    /// The publishes in `fixes`, and those taken from there whose outcome is unknown.
    pub(crate) fixes_under_way: Mutex<DeviceCounts>,
    /// Number of publishes ever put into `fixes`, and how many of them have a known outcome.
    pub(crate) fixes_submitted: AtomicU64,
    pub(crate) fixes_done: watch::Sender<u64>,
    /// The device whose fixes wait for its repair.
    pub(crate) hold: DeviceHold,
    /// Which commands it accepts now.
    pub gate: Gate,
    /// The rounds of this node, which all its shards share.
    pub rounds: Arc<Rounds>,
    /// The ticks of this node, which all its shards share.
    pub ticks: Arc<Ticks>,
}

impl Shard {
    /// Whether this node has stopped using the shard, because its region was removed.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.removed.load(Ordering::Acquire)
    }

    /// Waits until this replica has applied everything that was acknowledged on any node. Gives up
    /// after `timeout`, for example without a leader. Returns whether it has caught up; false at
    /// once if this node uses no replica, or if the shard is down.
    #[runtime::boxed_future]
    pub async fn catch_up(&self, timeout: Duration) -> bool {
        // A replica that always lags would never reach the newest index. A new leader may have a
        // shorter log, though, so each attempt asks again.
        let lowest = &Mutex::new(None::<u64>);
        let attempt = || async move {
            if self.is_down() {
                return Ok(false);
            }
            let newest = self.leader.newest_index(&self.leading).await;
            let index = newest.into_iter().chain(*lowest.lock()).min();
            *lowest.lock() = index;
            match self.leader.reaches(index).await {
                false if self.has_replica() => Err(()),
                has_caught_up => Ok(has_caught_up),
            }
        };
        runtime::retry_until(runtime::now() + timeout, POLL_INTERVAL, attempt).await == Ok(true)
    }

    /// Waits until the entry `index` is applied here, for at most `timeout`. Returns whether it
    /// is; false at once if this node uses no replica.
    pub async fn has_applied(&self, index: u64, timeout: Duration) -> bool {
        if self.group.applied_index() >= index {
            return self.has_replica();
        }
        self.wait_for_entry(index, timeout).await && self.has_replica()
    }

    #[runtime::boxed_future]
    async fn wait_for_entry(&self, index: u64, timeout: Duration) -> bool {
        let mut usage = self.watch_replica();
        tokio::select! {
            biased;
            _ = usage.wait_for(|has_replica| !has_replica) => false,
            is_applied = self.group.has_applied(index, timeout) => is_applied,
        }
    }

    /// Records that a client of this node learns the outcome of the entries up to `index`. Other
    /// nodes answer the questions of this node only when they have applied them.
    pub fn acknowledge(&self, index: u64) {
        self.machine.unapplied.acknowledge(index);
    }

    /// The highest index of [`Shard::acknowledge`], and of the replies to commands.
    #[must_use]
    pub fn acknowledged_index(&self) -> u64 {
        self.machine.unapplied.acknowledged()
    }

    /// The events of the commands that this node has acknowledged are below this offset.
    pub(crate) fn acknowledged_end(&self) -> Offset {
        self.tail.head().max(self.machine.unapplied.answered_end())
    }

    /// The replies to the last commands of a node without a replica. `None` if this node uses no
    /// replica either.
    #[must_use]
    pub fn answers_for(&self, run: NodeRun) -> Option<v1::Answers> {
        let state = self.replica()?;
        let (next, may_have_returned) = (state.next_of(run), state.may_have_returned_commands());
        let next_offset = state.next_offset().0;
        drop(state);
        Some(v1::Answers {
            next_offset,
            may_have_returned,
            applied_index: self.machine.applying_index(),
            ..self.machine.answers.of(run, next)
        })
    }

    /// The clock of the log, epoch milliseconds, if this node leads the shard and knows the time.
    pub fn time_as_leader_ms(&self) -> Option<i64> {
        self.leading.term().and_then(|_| self.leader.now_ms())
    }

    /// Returns up to `max` events from offset `from`, out of memory or, for older ones, from disk.
    ///
    /// # Errors
    /// Errors of the event store.
    pub fn events(
        &self,
        from: Offset,
        max: usize,
    ) -> std::io::Result<Vec<(Offset, Arc<log::Event>)>> {
        if let Some(events) = self.tail.read(from, max) {
            return Ok(events);
        }
        let records = self.reader.events(from.0, max)?;
        let decode = |(offset, record): (u64, bytes::Bytes)| {
            let event = log::Event::decode(record).map_err(std::io::Error::other)?;
            Ok((Offset(offset), Arc::new(event)))
        };
        records.into_iter().map(decode).collect()
    }
}

/// All shards of this node. A removed shard keeps its place, so that indexes stay valid.
#[derive(ThreadSafe)]
pub struct Shards {
    /// Maps topics to shards.
    pub current_map: Arc<CurrentMap>,
    /// Filled in the order of the map. Shards that were removed before the start are missing.
    list: Box<[OnceLock<Box<Shard>>]>,
    /// Length of the part of `list` that is in use.
    places: AtomicUsize,
    /// The place of the newest shard with each name.
    by_name: RwLock<HashMap<String, ShardIndex>>,
    revision: AtomicU64,
    /// Whether a sink of this node has a destination of its own, which other nodes do not write to.
    pub has_own_sinks: AtomicBool,
    /// The runtime that serves the clients. A simulation has none.
    pub client_threads: OnceLock<tokio::runtime::Handle>,
    /// The runtime that takes over the connections which wait for batch ticks, if there is one.
    pub device_threads: OnceLock<tokio::runtime::Handle>,
    /// See [`Shards::full_queue_wait`].
    full_queue_wait: Mutex<Option<Duration>>,
    overloads: Mutex<absence_delay::Overloads>,
    /// Whether all members are ready for log format 7.
    pub have_format_7: AtomicBool,
    /// The questions that this node answers for other nodes.
    pub questions: Questions,
}

impl Shards {
    /// Creates the list without shards.
    pub fn new(current_map: Arc<CurrentMap>) -> Self {
        let questions = Questions::default();
        questions.register(progress::AskProgress);
        questions.register(excerpt::ExcerptQuestion);
        questions.register(session_reads::SummariesQuestion);
        questions.register(session_reads::LogReadersQuestion);
        Shards {
            current_map,
            list: (0..SHARDS_MAX).map(|_| OnceLock::new()).collect(),
            places: AtomicUsize::new(0),
            by_name: RwLock::default(),
            revision: AtomicU64::new(0),
            has_own_sinks: AtomicBool::new(false),
            client_threads: OnceLock::new(),
            device_threads: OnceLock::new(),
            full_queue_wait: Mutex::default(),
            overloads: Mutex::default(),
            have_format_7: AtomicBool::new(false),
            questions,
        }
    }

    /// Adds the next shard of the map.
    pub(crate) fn add(&self, shard: Shard) {
        let (index, at, name) = (shard.index, shard.index.at(), shard.name.clone());
        let added = self.list[at].set(Box::new(shard));
        assert!(added.is_ok(), "a shard is opened once");
        self.by_name.write().insert(name, index);
        let before = self.places.swap(at + 1, Ordering::AcqRel);
        assert!(before <= at, "shards are opened in the order of the map");
        self.revision.fetch_add(1, Ordering::AcqRel);
    }

    /// Marks a shard whose region was removed.
    pub(crate) fn remove(&self, shard: &Shard) {
        shard.removed.store(true, Ordering::Release);
        // Wakes the callers of `drained`.
        shard.fixes_done.send_modify(|_| ());
        self.revision.fetch_add(1, Ordering::AcqRel);
    }

    /// A number that rises after each shard that is added or removed.
    pub(crate) fn revision(&self) -> u64 {
        self.revision.load(Ordering::Acquire)
    }

    /// Returns the current shard map.
    #[must_use]
    pub fn map(&self) -> Arc<ShardMap> {
        self.current_map.get()
    }

    /// Returns the shard map as soon as publishes to `topic` are not held back. Returns it after a
    /// timeout as well, so that the publisher gets an answer.
    pub async fn map_without_hold(&self, topic: &TopicName) -> Arc<ShardMap> {
        let map = self.map();
        if !map.holds(topic) {
            return map;
        }
        // A region that moves waits until no caller has a former map.
        drop(map);
        let mut changed = self.current_map.watch();
        let freed = async { while self.map().holds(topic) && changed.changed().await.is_ok() {} };
        let _held_too_long = runtime::timeout(QUEUE_TIMEOUT, freed).await;
        self.map()
    }

    /// One shard.
    #[must_use]
    pub fn get(&self, index: ShardIndex) -> &Shard {
        self.list[index.at()]
            .get()
            .expect("a shard is opened before the map names it")
    }

    /// One shard, unless it is removed or still being opened.
    pub(crate) fn find(&self, index: ShardIndex) -> Option<&Shard> {
        Some(&**self.list[index.at()].get()?).filter(|shard| !shard.is_removed())
    }

    /// Whether all shards in the map are open. They are opened one after the other.
    #[must_use]
    pub fn are_open(&self) -> bool {
        let is_open = |index: ShardIndex| self.list[index.at()].get().is_some();
        self.map().all().all(is_open)
    }

    /// The shard `name`.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&Shard> {
        let index = *self.by_name.read().get(name)?;
        Some(self.get(index)).filter(|shard| !shard.is_removed())
    }

    /// All shards that were not removed, in the order of the map.
    pub fn iter(&self) -> impl Iterator<Item = &Shard> {
        self.opened().filter(|shard| !shard.is_removed())
    }

    /// The shards that were removed since the start.
    pub fn removed(&self) -> impl Iterator<Item = &Shard> {
        self.opened().filter(|shard| shard.is_removed())
    }

    fn opened(&self) -> impl Iterator<Item = &Shard> {
        let places = self.places.load(Ordering::Acquire);
        let opened = self.list[..places].iter();
        opened.filter_map(|shard| Some(&**shard.get()?))
    }
}
