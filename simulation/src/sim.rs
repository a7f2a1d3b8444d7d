//! Virtual time, tasks and events in one thread. The seed determines their order.
//!
//! `events ─► **sim** ─► tasks of nodes and clients`. While tasks are ready, the seed chooses the
//! next one. When none is ready, time advances to the next event. A task belongs to a node and
//! reads that node's clocks, or to the clients, which read the true time. A crash drops the tasks
//! of its node where they wait.

mod clock;
mod tasks;

use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake as _, Waker};
use std::time::{Duration, Instant};

pub use clock::Clock;
use fastrand::Rng;
use futures::future::BoxFuture;
use meridian_base::runtime;
use meridian_raft::stand_in::{RuntimeStandIn, set_runtime};
use parking_lot::Mutex;
use tasks::{Task, Tasks};

/// Nanoseconds of true time since the simulation began.
pub type Nanos = u64;

/// One second.
pub const SECOND: Nanos = 1_000_000_000;
/// One millisecond.
pub const MS: Nanos = 1_000_000;
/// Time of all wall clocks at the start, epoch milliseconds.
pub const EPOCH_MS: i64 = 1_764_000_000_000;

/// The owner of tasks that belong to no node.
pub const CLIENTS: u64 = 0;

/// Maximum of polls at one instant. Tasks that never wait for a timer would stop the time.
const POLLS_AT_ONCE_MAX: u64 = 200_000;

type Run = Box<dyn FnOnce(&Arc<Sim>) + Send>;

enum Event {
    Run(Run),
    /// The end of an [`Alarm`].
    Wake(Waker),
}

/// The time of an event, and its number among all events.
type EventKey = (Nanos, u64);

#[derive(Default)]
struct Events {
    by_time: BTreeMap<EventKey, Event>,
    count: u64,
}

/// The simulation.
pub struct Sim {
    /// The seed of the run.
    pub seed: u64,
    base: Instant,
    now: AtomicU64,
    current: AtomicU64,
    tasks: Tasks,
    /// Tasks of paused nodes that are ready.
    held: Mutex<Vec<Arc<Task>>>,
    /// Start and end of each node's pause.
    stopped: Mutex<BTreeMap<u64, (Nanos, Nanos)>>,
    /// Number of times that each node was ended.
    lives: Mutex<BTreeMap<u64, u64>>,
    events: Mutex<Events>,
    choice: Mutex<Rng>,
    clocks: Mutex<BTreeMap<u64, Clock>>,
    steps: AtomicU64,
    /// The events as text, if requested.
    event_texts: Option<Mutex<Vec<String>>>,
}

/// Environment variable. If it is set, a failed run prints its events.
const EVENTS_VARIABLE: &str = "MERIDIAN_STORY";

impl Sim {
    /// Creates a simulation at time 0.
    #[must_use]
    pub fn new(seed: u64) -> Arc<Self> {
        Arc::new(Sim {
            seed,
            base: Instant::now(),
            now: AtomicU64::new(0),
            current: AtomicU64::new(CLIENTS),
            tasks: Tasks::default(),
            held: Mutex::default(),
            stopped: Mutex::default(),
            lives: Mutex::default(),
            events: Mutex::default(),
            choice: Mutex::new(Rng::with_seed(seed ^ 0x5eed_0001)),
            clocks: Mutex::default(),
            steps: AtomicU64::new(0),
            event_texts: std::env::var_os(EVENTS_VARIABLE).map(|_| Mutex::default()),
        })
    }

    /// A separate random number generator for each name. Its draws do not change those of the
    /// others.
    #[must_use]
    pub fn rng(&self, whom: &str) -> Rng {
        let mut hash = self.seed ^ 0xcbf2_9ce4_8422_2325;
        for byte in whom.bytes() {
            hash = (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3);
        }
        Rng::with_seed(hash)
    }

    /// Records an event as text.
    pub fn record(&self, what: impl FnOnce() -> String) {
        if let Some(event_texts) = &self.event_texts {
            let now = self.now();
            let line = format!("{:>3}.{:06} {}", now / SECOND, now % SECOND / 1000, what());
            event_texts.lock().push(line);
        }
    }

    /// The recorded events.
    #[must_use]
    pub fn event_texts(&self) -> Vec<String> {
        let event_texts = self.event_texts.as_ref();
        event_texts.map_or_else(Vec::new, |event_texts| event_texts.lock().clone())
    }

    /// Whether the events are recorded.
    pub(crate) fn records_events(&self) -> bool {
        self.event_texts.is_some()
    }

    /// The node whose task or event runs now.
    pub(crate) fn current_node(&self) -> u64 {
        self.current.load(Ordering::Relaxed)
    }

    /// The true time.
    #[must_use]
    pub fn now(&self) -> Nanos {
        self.now.load(Ordering::Relaxed)
    }

    /// Number of polled tasks and events, which is equal for equal seeds.
    #[must_use]
    pub fn steps(&self) -> u64 {
        self.steps.load(Ordering::Relaxed)
    }

    /// The clocks of `node`.
    #[must_use]
    pub fn clock(&self, node: u64) -> Clock {
        self.clocks.lock().get(&node).copied().unwrap_or_default()
    }

    /// Sets the clocks of `node`.
    pub fn set_clock(&self, node: u64, clock: Clock) {
        self.clocks.lock().insert(node, clock);
    }

    /// Changes the wall clock of `node`.
    pub fn jump(&self, node: u64, by_ms: i64) {
        self.clocks.lock().entry(node).or_default().wall_offset_ms += by_ms;
    }

    /// Time since `since` on the clock of `node`.
    #[must_use]
    pub fn local_since(&self, node: u64, since: Nanos) -> Nanos {
        let clock = self.clock(node);
        clock.local(self.now()).saturating_sub(clock.local(since))
    }

    /// The instant `at` on the monotonic clock of `node`.
    #[must_use]
    pub fn instant(&self, node: u64, at: Nanos) -> Instant {
        self.base + Duration::from_nanos(self.clock(node).local(at))
    }

    /// Runs `run` at `at`.
    pub fn at(&self, at: Nanos, run: impl FnOnce(&Arc<Sim>) + Send + 'static) {
        self.schedule(at, Event::Run(Box::new(run)));
    }

    fn schedule(&self, at: Nanos, event: Event) -> EventKey {
        let mut events = self.events.lock();
        events.count += 1;
        let key = (at.max(self.now()), events.count);
        events.by_time.insert(key, event);
        key
    }

    /// Runs `run` after `delay`.
    pub fn after(&self, delay: Nanos, run: impl FnOnce(&Arc<Sim>) + Send + 'static) {
        self.at(self.now() + delay, run);
    }

    /// Runs `run` on `node`, after the pause if the node is paused.
    pub fn on_node(self: &Arc<Self>, node: u64, run: impl FnOnce(&Arc<Sim>) + Send + 'static) {
        let until = self.stopped.lock().get(&node).map(|(_, until)| *until);
        match until.filter(|until| *until > self.now()) {
            Some(until) => {
                // An event for a process must not reach its successor.
                let life = self.life(node);
                self.at(until, move |sim| {
                    if sim.life(node) == life {
                        sim.on_node(node, run);
                    }
                });
            }
            None => {
                let before = self.current.swap(node, Ordering::Relaxed);
                run(self);
                self.current.store(before, Ordering::Relaxed);
            }
        }
    }

    /// Pauses everything on `node`, as SIGSTOP does, unless it is paused already.
    pub fn stop(&self, node: u64, until: Nanos) {
        if self.is_stopped(node) {
            return;
        }
        self.stopped.lock().insert(node, (self.now(), until));
        self.at(until, move |sim| {
            for task in sim.held.lock().drain(..) {
                task.wake();
            }
        });
    }

    fn is_stopped(&self, node: u64) -> bool {
        let stopped = self.stopped.lock();
        stopped
            .get(&node)
            .is_some_and(|(_, until)| *until > self.now())
    }

    /// Start of the current pause of `node`; `None` if it is not paused.
    #[must_use]
    pub fn stopped_since(&self, node: u64) -> Option<Nanos> {
        let stopped = self.stopped.lock();
        let (from, until) = stopped.get(&node)?;
        (*until > self.now()).then_some(*from)
    }

    /// Starts a task of `node`.
    pub fn spawn(&self, node: u64, future: BoxFuture<'static, ()>) {
        self.tasks.spawn(node, future);
    }

    fn life(&self, node: u64) -> u64 {
        self.lives.lock().get(&node).copied().unwrap_or(0)
    }

    /// Drops all tasks of `node` where they wait.
    pub fn kill(&self, node: u64) {
        *self.lives.lock().entry(node).or_default() += 1;
        let before = self.current.swap(node, Ordering::Relaxed);
        self.tasks.kill(node);
        self.current.store(before, Ordering::Relaxed);
        self.stopped.lock().remove(&node);
    }

    /// Drops all scheduled events, and the ended tasks that were woken.
    pub fn clear(&self) {
        let events = std::mem::take(&mut *self.events.lock());
        drop(events);
        self.held.lock().clear();
        self.tasks.clear();
    }

    /// Sleeps until the true time `at`.
    pub fn sleep_until(self: &Arc<Self>, at: Nanos) -> Alarm {
        Alarm {
            sim: Arc::clone(self),
            at,
            event: None,
        }
    }

    /// Sleeps for `delay` of true time.
    pub fn sleep(self: &Arc<Self>, delay: Nanos) -> Alarm {
        self.sleep_until(self.now() + delay)
    }

    /// Runs the simulation until `end`, or until `done` returns true. `done` is called before each
    /// step of time.
    pub fn run_until(self: &Arc<Self>, end: Nanos, mut done: impl FnMut() -> bool) {
        while self.now() < end {
            let before = self.steps();
            while let Some(task) = self.tasks.take_ready(&self.choice) {
                self.poll(task);
                let polls = self.steps() - before;
                assert!(polls < POLLS_AT_ONCE_MAX, "tasks wake each other for ever");
            }
            if done() {
                return;
            }
            let Some((at, event)) = self.take_event(end) else {
                self.now.store(end, Ordering::Relaxed);
                return;
            };
            self.now.store(at, Ordering::Relaxed);
            self.steps.fetch_add(1, Ordering::Relaxed);
            match event {
                Event::Run(run) => run(self),
                Event::Wake(waker) => waker.wake(),
            }
        }
    }

    /// Takes the next event, unless it comes after `end`.
    fn take_event(&self, end: Nanos) -> Option<(Nanos, Event)> {
        let mut events = self.events.lock();
        let next = events.by_time.first_entry()?;
        let (at, _) = *next.key();
        (at <= end).then(|| (at, next.remove()))
    }

    /// Polls `task`, or holds it back until the pause of its node has ended.
    fn poll(&self, task: Arc<Task>) {
        if self.is_stopped(task.node) {
            self.held.lock().push(task);
            return;
        }
        self.steps.fetch_add(1, Ordering::Relaxed);
        self.current.store(task.node, Ordering::Relaxed);
        self.tasks.poll(&task);
        self.current.store(CLIENTS, Ordering::Relaxed);
    }
}

/// Completes at a true time.
pub struct Alarm {
    sim: Arc<Sim>,
    at: Nanos,
    /// Set by the first poll.
    event: Option<EventKey>,
}

impl Future for Alarm {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.sim.now() >= self.at {
            return Poll::Ready(());
        }
        let Some(key) = self.event else {
            let event = Event::Wake(context.waker().clone());
            self.event = Some(self.sim.schedule(self.at, event));
            return Poll::Pending;
        };
        if let Some(Event::Wake(waker)) = self.sim.events.lock().by_time.get_mut(&key) {
            waker.clone_from(context.waker());
        }
        Poll::Pending
    }
}

/// Most alarms are timeouts that never expire. Their events would outnumber all others.
impl Drop for Alarm {
    fn drop(&mut self) {
        // The waker is dropped without the lock, because it may be the last owner of a future.
        let remove = |key| self.sim.events.lock().by_time.remove(&key);
        drop(self.event.and_then(remove));
    }
}

/// The runtime as the node of the current task uses it.
pub struct SimRuntime(pub Arc<Sim>);

impl SimRuntime {
    /// Makes this thread use the simulated runtime until the returned guard is dropped.
    #[must_use]
    pub fn enter(sim: &Arc<Sim>) -> RuntimeGuard {
        let simulated = Rc::new(SimRuntime(Arc::clone(sim)));
        runtime::live_in(Some(simulated.clone()));
        set_runtime(Some(simulated));
        RuntimeGuard
    }

    fn node(&self) -> u64 {
        self.0.current_node()
    }
}

/// The guard of [`SimRuntime::enter`].
pub struct RuntimeGuard;

impl Drop for RuntimeGuard {
    fn drop(&mut self) {
        runtime::live_in(None);
        set_runtime(None);
    }
}

impl runtime::World for SimRuntime {
    fn now(&self) -> Instant {
        self.0.instant(self.node(), self.0.now())
    }

    fn wall_ms(&self) -> i64 {
        let clock = self.0.clock(self.node());
        let passed_ms = clock.local(self.0.now()) / MS;
        EPOCH_MS + clock.wall_offset_ms + i64::try_from(passed_ms).unwrap_or(i64::MAX)
    }

    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()> {
        let local = at.saturating_duration_since(self.0.base).as_nanos();
        let local = Nanos::try_from(local).unwrap_or(Nanos::MAX);
        let at = self.0.clock(self.node()).true_time(local);
        Box::pin(self.0.sleep_until(at))
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        self.0.spawn(self.node(), task);
    }
}

impl RuntimeStandIn for SimRuntime {
    fn now(&self) -> Instant {
        runtime::World::now(self)
    }

    fn origin(&self) -> Instant {
        self.0.base
    }

    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()> {
        runtime::World::sleep_until(self, at)
    }

    fn spawn(&self, task: BoxFuture<'static, ()>) {
        runtime::World::spawn(self, task);
    }

    fn random(&self) -> u64 {
        self.0.choice.lock().u64(..)
    }
}
