//! Creates a shard and connects its parts.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64};

use meridian_base::clock::{Clocks, LeaderClock};
use meridian_base::runtime::{self, Task};
use meridian_raft::{GroupInit, OpenGroupError, Transport};
use meridian_shard::{Admission, FenceCatalog, NodeRun, Offset, ShardState};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::backend::GroupBackend;
use super::fixes_queue::{FixesPublish, FixesQueue};
use super::given_up::GivenUpEvents;
use super::leader::{Leader, Leading, follow};
use super::machine::{EffectSink, ShardMachine};
use super::pipeline::{QUEUE_BYTES_MAX, QUEUE_MAX, run as run_pipeline};
use super::queue::{CommandQueue, QueueReceiver, queue, queue_with_credits};
use super::redirect::Redirects;
use super::remote::Remote;
use super::rounds::Rounds;
use super::serving_lease::ServingLease;
use super::submit::PUBLISH_CREDITS;
use super::ticks::Ticks;
use super::unapplied::Unapplied;
use super::{EventTail, ExcerptProgress, Exports, Proposal, RelayedFixes, Shard, TailMemory};
use crate::offset::{SharedOffset, WrittenEvents};
use crate::router::ShardIndex;

/// Maximum number of publishes that wait for a batch to the leader. Under overload, a device that
/// changes its region waits until all of them are in the log.
const FIXES_QUEUE_MAX: usize = 512;

/// The values that the shards of a node share while they are opened.
pub struct ShardContext {
    pub clocks: Arc<Clocks>,
    /// This run of this node.
    pub run: NodeRun,
    pub transport: Transport,
    pub lease: Arc<ServingLease>,
    pub rounds: Arc<Rounds>,
    pub ticks: Arc<Ticks>,
    pub tail_memory: Arc<TailMemory>,
    pub catalog: FenceCatalog,
    pub redirects: Redirects,
    pub stopped: watch::Receiver<bool>,
    /// Initial value of [`Shard::unread`].
    pub unread: Option<Offset>,
}

/// A shard that processes its log, and is not yet among the shards of the node.
pub struct OpenedShard {
    pub(crate) shard: Shard,
    pub(crate) fixes: FixesQueue,
    pub(crate) tasks: [Task; 2],
}

/// The parts of a shard that its state machine and its tasks share.
pub struct Core {
    pub(crate) state: Arc<Mutex<ShardState>>,
    pub(crate) tail: Arc<EventTail>,
    pub(crate) excerpt: Arc<ExcerptProgress>,
    pub(crate) relayed: Arc<RelayedFixes>,
    admission: Arc<Mutex<Admission>>,
    pub(crate) leading: Arc<Leading>,
    unapplied: Arc<Unapplied>,
    clock: Arc<Mutex<LeaderClock>>,
}

impl Core {
    fn new(name: &str, shared: &ShardContext) -> Self {
        // The machine's `restore` loads the state.
        let nothing = meridian_shard::MemoryStore::default();
        let state = ShardState::restore(name, shared.catalog.clone(), &nothing);
        let admission = Arc::new(Mutex::new(Admission::default()));
        let unapplied = Unapplied::new(Arc::clone(&admission), shared.redirects.clone());
        let clock = LeaderClock::new(Arc::clone(&shared.clocks), 0);
        Core {
            state: Arc::new(Mutex::new(state)),
            tail: Arc::new(EventTail::new(Arc::clone(&shared.tail_memory))),
            relayed: Arc::default(),
            excerpt: Arc::default(),
            admission,
            leading: Arc::new(Leading::new()),
            unapplied: Arc::new(unapplied),
            clock: Arc::new(Mutex::new(clock)),
        }
    }
}

impl ShardContext {
    /// Opens the shard and starts to process its log. `effects` creates the receiver of the effects
    /// of its log. Without `init`, the shard has no replica.
    pub(crate) async fn open_shard(
        &self,
        (index, name): (ShardIndex, &str),
        effects: impl FnOnce(&Core) -> Arc<dyn EffectSink> + Send,
        backend: &GroupBackend,
        init: Option<GroupInit>,
    ) -> Result<OpenedShard, OpenGroupError> {
        let core = Core::new(name, self);
        let machine = self.machine(&core, effects(&core));
        let (group, reader) = match init {
            Some(init) => (backend.open(name, init, machine.clone(), &self.transport)).await?,
            None => {
                machine.usage.begin_without_replica(&core.state);
                backend.open_vacant(name).await?
            }
        };
        let remote = Arc::new(Remote::default());
        core.tail.start_at(core.state.lock().next_offset());
        let leader = Leader::new(
            name,
            group.clone(),
            Arc::clone(&core.clock),
            self.transport.clone(),
            (Arc::clone(&self.lease), Arc::clone(&self.ticks)),
            (Arc::clone(&machine.usage), Arc::clone(&remote)),
        );
        let (proposals, commands) = proposal_queue();
        let (fixes, fixes_queue) = fixes_queue();
        let tasks = self.run(&leader, &core, commands);
        let shard = Shard {
            index,
            name: name.to_owned(),
            state: core.state,
            admission: core.admission,
            tail: core.tail,
            feed: Arc::default(),
            relayed: core.relayed,
            excerpt: core.excerpt,
            group,
            machine,
            replica_change: Default::default(),
            remote,
            leader,
            leading: core.leading,
            handed_over: AtomicU64::new(0),
            chosen_below: AtomicU64::new(0),
            referred_from: AtomicU64::new(0),
            given_up: GivenUpEvents::default(),
            unread: SharedOffset::new(self.unread),
            written: WrittenEvents::new(self.unread),
            exports: watch::Sender::new(Exports::Below(Offset(0))), // Until the regions are known.
            last_notes: Default::default(),
            removed: AtomicBool::new(false),
            reader,
            proposals,
            fixes,
            fixes_under_way: Default::default(),
            fixes_submitted: Default::default(),
            fixes_done: Default::default(),
            hold: Default::default(),
            gate: Default::default(),
            rounds: Arc::clone(&self.rounds),
            ticks: Arc::clone(&self.ticks),
        };
        Ok(OpenedShard {
            shard,
            fixes: fixes_queue,
            tasks,
        })
    }

    /// Returns the state machine that applies the log of a shard.
    fn machine(&self, core: &Core, effects: Arc<dyn EffectSink>) -> ShardMachine {
        ShardMachine::new(
            Arc::clone(&core.state),
            self.catalog.clone(),
            effects,
            self.run,
            Arc::clone(&core.unapplied),
            Arc::clone(&core.clock),
        )
    }

    /// Starts the tasks that write the log of a shard and follow its leader.
    fn run(
        &self,
        leader: &Leader,
        core: &Core,
        commands: QueueReceiver<Box<Proposal>>,
    ) -> [Task; 2] {
        [
            runtime::spawn_vital(run_pipeline(
                self.run,
                leader.clone(),
                Arc::clone(&core.unapplied),
                Arc::clone(&self.rounds),
                commands,
            )),
            runtime::spawn_vital(follow(
                leader.clone(),
                Arc::clone(&core.leading),
                Arc::clone(&core.admission),
                Arc::clone(&core.clock),
                self.stopped.clone(),
            )),
        ]
    }
}

fn proposal_queue() -> (CommandQueue<Box<Proposal>>, QueueReceiver<Box<Proposal>>) {
    let (queue, receiver) =
        queue::<Box<Proposal>>(QUEUE_MAX, QUEUE_BYTES_MAX, |one| one.waits_for_tick());
    (queue.with_credits(PUBLISH_CREDITS), receiver)
}

fn fixes_queue() -> (CommandQueue<Box<FixesPublish>>, FixesQueue) {
    queue_with_credits(FIXES_QUEUE_MAX, QUEUE_BYTES_MAX, |one| one.waits_for_tick())
}
