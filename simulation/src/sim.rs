//! Virtual time, tasks and events in one thread. The seed determines their order.
//!
//! `events ─► **sim** ─► tasks of nodes and clients`. While tasks are ready, the seed chooses the
//! next one. When none is ready, time advances to the next event. A task belongs to a node and
//! reads that node's clocks, or to the clients, which read the true time. A crash drops the tasks
//! of its node where they wait.

use std::cmp::Ordering as Order;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use fastrand::Rng;
use futures::future::BoxFuture;
use meridian_base::runtime;
use meridian_raft::stand_in::{RuntimeStandIn, set_runtime};
use parking_lot::Mutex;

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

struct Scheduled {
    at: Nanos,
    order: u64,
    run: Run,
}

impl PartialEq for Scheduled {
    fn eq(&self, other: &Self) -> bool {
        (self.at, self.order) == (other.at, other.order)
    }
}
impl Eq for Scheduled {}
impl PartialOrd for Scheduled {
    fn partial_cmp(&self, other: &Self) -> Option<Order> {
        Some(self.cmp(other))
    }
}
impl Ord for Scheduled {
    /// The earliest event is the greatest, because the heap returns the greatest first.
    fn cmp(&self, other: &Self) -> Order {
        (other.at, other.order).cmp(&(self.at, self.order))
    }
}

#[derive(Default)]
struct Events {
    heap: BinaryHeap<Scheduled>,
    order: u64,
}

struct Task {
    node: u64,
    future: Option<BoxFuture<'static, ()>>,
}

#[derive(Default)]
struct Tasks {
    by_id: BTreeMap<u64, Task>,
    next: u64,
}

#[derive(Default)]
struct Ready(Mutex<BTreeSet<u64>>);

struct TaskWaker {
    id: u64,
    ready: Arc<Ready>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }
    fn wake_by_ref(self: &Arc<Self>) {
        self.ready.0.lock().insert(self.id);
    }
}

/// The clocks of one node.
#[derive(Debug, Clone, Copy, Default)]
pub struct Clock {
    /// Drift, parts per million. Positive if the clock is fast.
    pub drift_ppm: i64,
    /// Lead of the wall clock, milliseconds.
    pub wall_offset_ms: i64,
}

impl Clock {
    /// Time of the monotonic clock at `true_time`.
    #[must_use]
    pub fn local(&self, true_time: Nanos) -> Nanos {
        scaled(true_time, 1_000_000 + self.drift_ppm, 1_000_000, 0)
    }

    /// The true time at which the monotonic clock shows `local`, rounded up.
    #[must_use]
    pub fn true_time(&self, local: Nanos) -> Nanos {
        let rate = 1_000_000 + self.drift_ppm;
        scaled(local, 1_000_000, rate, rate - 1)
    }
}

fn scaled(nanos: Nanos, by: i64, over: i64, plus: i64) -> Nanos {
    let scaled = (i128::from(nanos) * i128::from(by) + i128::from(plus)) / i128::from(over);
    Nanos::try_from(scaled).unwrap_or(Nanos::MAX)
}

/// The simulation.
pub struct Sim {
    /// The seed of the run.
    pub seed: u64,
    base: Instant,
    now: AtomicU64,
    current: AtomicU64,
    tasks: Mutex<Tasks>,
    ready: Arc<Ready>,
    /// Tasks of paused nodes that are ready.
    held: Mutex<BTreeSet<u64>>,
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
            tasks: Mutex::default(),
            ready: Arc::default(),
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
        let mut events = self.events.lock();
        events.order += 1;
        let order = events.order;
        events.heap.push(Scheduled {
            at: at.max(self.now()),
            order,
            run: Box::new(run),
        });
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
            let mut held = sim.held.lock();
            sim.ready.0.lock().append(&mut held);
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
        let mut tasks = self.tasks.lock();
        tasks.next += 1;
        let id = tasks.next;
        let future = Some(future);
        tasks.by_id.insert(id, Task { node, future });
        self.ready.0.lock().insert(id);
    }

    fn life(&self, node: u64) -> u64 {
        self.lives.lock().get(&node).copied().unwrap_or(0)
    }

    /// Drops all tasks of `node` where they wait.
    pub fn kill(&self, node: u64) {
        *self.lives.lock().entry(node).or_default() += 1;
        let killed: Vec<Task> = {
            let mut tasks = self.tasks.lock();
            let ids: Vec<u64> = tasks
                .by_id
                .iter()
                .filter(|(_, task)| task.node == node)
                .map(|(id, _)| *id)
                .collect();
            ids.iter().filter_map(|id| tasks.by_id.remove(id)).collect()
        };
        let before = self.current.swap(node, Ordering::Relaxed);
        drop(killed);
        self.current.store(before, Ordering::Relaxed);
        self.stopped.lock().remove(&node);
    }

    /// Drops all scheduled events.
    pub fn clear(&self) {
        let events = std::mem::take(&mut *self.events.lock());
        drop(events);
    }

    /// Sleeps until the true time `at`.
    pub fn sleep_until(self: &Arc<Self>, at: Nanos) -> Alarm {
        Alarm {
            sim: Arc::clone(self),
            at,
            waker: None,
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
            while let Some(id) = self.choose() {
                self.poll(id);
                let polls = self.steps() - before;
                assert!(polls < POLLS_AT_ONCE_MAX, "tasks wake each other for ever");
            }
            if done() {
                return;
            }
            let next = {
                let mut events = self.events.lock();
                match events.heap.peek() {
                    Some(next) if next.at <= end => events.heap.pop(),
                    _ => None,
                }
            };
            let Some(next) = next else {
                self.now.store(end, Ordering::Relaxed);
                return;
            };
            self.now.store(next.at, Ordering::Relaxed);
            self.steps.fetch_add(1, Ordering::Relaxed);
            (next.run)(self);
        }
    }

    fn choose(&self) -> Option<u64> {
        loop {
            let id = {
                let mut ready = self.ready.0.lock();
                let at = match ready.len() {
                    0 => return None,
                    1 => 0,
                    many => self.choice.lock().usize(..many),
                };
                let id = *ready.iter().nth(at)?;
                ready.remove(&id);
                id
            };
            let node = self.tasks.lock().by_id.get(&id).map(|task| task.node);
            match node {
                Some(node) if self.is_stopped(node) => {
                    self.held.lock().insert(id);
                }
                Some(_) => return Some(id),
                None => {}
            }
        }
    }

    fn poll(self: &Arc<Self>, id: u64) {
        let (node, future) = {
            let mut tasks = self.tasks.lock();
            let Some(task) = tasks.by_id.get_mut(&id) else {
                return;
            };
            (task.node, task.future.take())
        };
        let Some(mut future) = future else { return };
        self.steps.fetch_add(1, Ordering::Relaxed);
        let waker = Waker::from(Arc::new(TaskWaker {
            id,
            ready: Arc::clone(&self.ready),
        }));
        self.current.store(node, Ordering::Relaxed);
        let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
        let mut rest = None;
        {
            let mut tasks = self.tasks.lock();
            match (polled, tasks.by_id.get_mut(&id)) {
                (Poll::Pending, Some(task)) => task.future = Some(future),
                // The task has finished, or has ended its own node.
                (_, _) => {
                    tasks.by_id.remove(&id);
                    rest = Some(future);
                }
            }
        }
        drop(rest);
        self.current.store(CLIENTS, Ordering::Relaxed);
    }
}

/// Completes at a true time.
pub struct Alarm {
    sim: Arc<Sim>,
    at: Nanos,
    waker: Option<Arc<Mutex<Option<Waker>>>>,
}

impl Future for Alarm {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        if self.sim.now() >= self.at {
            return Poll::Ready(());
        }
        if let Some(waker) = &self.waker {
            *waker.lock() = Some(context.waker().clone());
            return Poll::Pending;
        }
        let waker = Arc::new(Mutex::new(Some(context.waker().clone())));
        let weak_waker = Arc::downgrade(&waker);
        self.waker = Some(waker);
        self.sim.at(self.at, move |_| {
            let waker = weak_waker.upgrade().and_then(|waker| waker.lock().take());
            if let Some(waker) = waker {
                waker.wake();
            }
        });
        Poll::Pending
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
        self.0.current.load(Ordering::Relaxed)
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
