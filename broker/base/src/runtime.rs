//! Time and tasks: the operating system's and tokio's, or a simulation's.
//!
//! Connections, shards and nodes read the clock, sleep and start their tasks through this module.
//! So a simulation can run many nodes in one thread, with clocks that drift and jump, in an order
//! that depends on a seed. Sockets, the HTTP API and the command line are never simulated, and use
//! tokio directly.

mod joins;
mod periodic;
mod waits;

use std::any::Any;
use std::cell::RefCell;
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// Makes an `async fn` return a boxed future, so that only its own crate compiles it.
///
/// Otherwise each codegen unit that awaits the function compiles it again, with all that it awaits.
/// A call costs one allocation, and the future of the caller needs no room for this one.
pub use async_recursion::async_recursion as boxed_future;
use futures::future::BoxFuture;
pub use joins::{join_all, try_join_all};
use parking_lot::Mutex;
pub use periodic::sleep_interval;
pub use waits::{poll_until, retry_until, wait_until};

/// Replaces the clocks and tokio in a simulation, for the node whose task runs now.
pub trait World {
    /// The monotonic clock of the node.
    fn now(&self) -> Instant;
    /// Its wall clock, epoch milliseconds.
    fn wall_ms(&self) -> i64;
    /// Returns when its monotonic clock has reached `at`.
    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()>;
    /// Runs a task of the node.
    fn spawn(&self, task: BoxFuture<'static, ()>);
}

/// Set when a thread of this process gets its first [`World`]. Until then, no function looks for
/// one.
static SIMULATED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static WORLD: RefCell<Option<Rc<dyn World>>> = const { RefCell::new(None) };
}

/// Sets the world of this thread; `None` for the real one.
pub fn live_in(world: Option<Rc<dyn World>>) {
    SIMULATED.store(true, Ordering::Relaxed);
    WORLD.set(world);
}

fn world() -> Option<Rc<dyn World>> {
    if !SIMULATED.load(Ordering::Relaxed) {
        return None;
    }
    WORLD.with_borrow(Clone::clone)
}

/// Runs `work` on a thread that may block, for example to read from disk.
///
/// # Panics
/// If `work` panics.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    // Boxed here, so that the runtime's part of a task is compiled once and not for each caller.
    let result = blocking_boxed(Box::new(|| Box::new(work()))).await;
    *result.downcast().expect("`work` returns a `T`")
}

type AnyResult = Box<dyn Any + Send>;

async fn blocking_boxed(work: Box<dyn FnOnce() -> AnyResult + Send>) -> AnyResult {
    if world().is_some() {
        return work();
    }
    match tokio::task::spawn_blocking(work)
        .await
        .map_err(|error| error.try_into_panic())
    {
        Ok(result) => result,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime stops, and drops this task, too.
        Err(Err(_cancelled)) => std::future::pending().await,
    }
}

/// The monotonic clock.
#[must_use]
pub fn now() -> Instant {
    world().map_or_else(Instant::now, |world| world.now())
}

/// How long ago `since` was.
#[must_use]
pub fn since(since: Instant) -> Duration {
    now().saturating_duration_since(since)
}

/// The wall clock, epoch milliseconds.
#[must_use]
pub fn wall_ms() -> i64 {
    if let Some(world) = world() {
        return world.wall_ms();
    }
    let since = SystemTime::now()
        .duration_since(UNIX_EPOCH)
        .unwrap_or_default();
    i64::try_from(since.as_millis()).unwrap_or(i64::MAX)
}

/// Waits for `duration`.
pub async fn sleep(duration: Duration) {
    sleep_until(now() + duration).await;
}

/// Waits until the monotonic clock has reached `at`.
pub async fn sleep_until(at: Instant) {
    let slept = world().map(|world| world.sleep_until(at));
    match slept {
        Some(slept) => slept.await,
        None => tokio::time::sleep_until(at.into()).await,
    }
}

/// The time limit was exceeded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("timed out")]
pub struct TimedOut;

/// Waits for `future`, but no longer than `longest`.
///
/// # Errors
/// [`TimedOut`]; the future is dropped.
pub async fn timeout<F: Future>(longest: Duration, future: F) -> Result<F::Output, TimedOut> {
    // Many futures are ready at once, and need no timer.
    let (deadline, mut timer) = (now() + longest, None);
    let mut future = std::pin::pin!(future);
    std::future::poll_fn(|context| {
        if let Poll::Ready(output) = future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        let timer = timer.get_or_insert_with(|| Timer::new(deadline));
        timer.poll(context).map(|()| Err(TimedOut))
    })
    .await
}

/// A deadline that can be moved.
pub struct Timer(Sleep);

enum Sleep {
    Tokio(Pin<Box<tokio::time::Sleep>>),
    World(Box<WorldSleep>),
}

struct WorldSleep {
    deadline: Instant,
    /// `None` once it is over.
    waiting: Option<BoxFuture<'static, ()>>,
}

impl Timer {
    /// A timer that expires at `deadline`.
    #[must_use]
    pub fn new(deadline: Instant) -> Self {
        Timer(match world() {
            Some(world) => Sleep::World(Box::new(WorldSleep {
                deadline,
                waiting: Some(world.sleep_until(deadline)),
            })),
            None => Sleep::Tokio(Box::pin(tokio::time::sleep_until(deadline.into()))),
        })
    }

    /// The deadline.
    #[must_use]
    pub fn deadline(&self) -> Instant {
        match &self.0 {
            Sleep::Tokio(sleep) => sleep.deadline().into_std(),
            Sleep::World(sleep) => sleep.deadline,
        }
    }

    /// Brings the timer into the processor's cache.
    pub fn prefetch(&self) {
        if let Sleep::Tokio(sleep) = &self.0 {
            meridian_prefetch::prefetch(&**sleep);
        }
    }

    /// Whether the timer has expired.
    #[must_use]
    pub fn is_elapsed(&self) -> bool {
        match &self.0 {
            Sleep::Tokio(sleep) => sleep.is_elapsed(),
            Sleep::World(sleep) => sleep.waiting.is_none(),
        }
    }

    /// Moves the deadline.
    pub fn reset(&mut self, deadline: Instant) {
        match &mut self.0 {
            Sleep::Tokio(sleep) => sleep.as_mut().reset(deadline.into()),
            Sleep::World(sleep) => {
                sleep.deadline = deadline;
                sleep.waiting = world().map(|world| world.sleep_until(deadline));
            }
        }
    }

    /// Ready once the deadline is reached.
    pub fn poll(&mut self, context: &mut Context<'_>) -> Poll<()> {
        match &mut self.0 {
            Sleep::Tokio(sleep) => sleep.as_mut().poll(context),
            Sleep::World(sleep) => {
                if let Some(waiting) = &mut sleep.waiting {
                    std::task::ready!(waiting.as_mut().poll(context));
                    sleep.waiting = None;
                }
                Poll::Ready(())
            }
        }
    }
}

/// A task that runs concurrently with its creator.
#[derive(Debug)]
pub struct Task(Option<tokio::task::JoinHandle<()>>);

impl Task {
    /// Cancels the task at its next await point. A simulation ends a node's tasks itself.
    pub fn abort(&self) {
        if let Some(task) = &self.0 {
            task.abort();
        }
    }
}

/// The tasks of one owner, which end with it.
#[derive(Default)]
pub struct Tasks(Mutex<Vec<Task>>);

impl Tasks {
    /// Runs a task that the node cannot do without, until [`Tasks::abort`] is called.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.0.lock().push(spawn_vital(task));
    }

    /// Cancels all tasks.
    pub fn abort(&self) {
        let tasks = std::mem::take(&mut *self.0.lock());
        tasks.iter().for_each(Task::abort);
    }
}

/// Runs a task that the node cannot do without. If it panics, the process ends (exit 70): otherwise
/// the node would seem to be alive while it does half of its work, and the other nodes could not
/// take over.
pub fn spawn_vital(task: impl Future<Output = ()> + Send + 'static) -> Task {
    spawn(async move {
        let _ends = EndsWhenPanicking;
        task.await;
    })
}

struct EndsWhenPanicking;

impl Drop for EndsWhenPanicking {
    fn drop(&mut self) {
        if std::thread::panicking() && world().is_none() {
            tracing::error!("A task of this node failed: ending the process");
            meridian_raft::exit_at_once(70);
        }
    }
}

/// Runs `task` concurrently with the caller.
pub fn spawn(task: impl Future<Output = ()> + Send + 'static) -> Task {
    // Boxed here, so that the runtime's part of a task is compiled once and not for each of them.
    spawn_boxed(Box::pin(task))
}

fn spawn_boxed(task: BoxFuture<'static, ()>) -> Task {
    match world() {
        Some(world) => {
            world.spawn(task);
            Task(None)
        }
        None => Task(Some(tokio::spawn(task))),
    }
}

#[cfg(test)]
mod tests {
    use super::spawn_vital;

    /// Runs in a process of its own, which executes this test again.
    #[test]
    fn a_panic_of_what_the_node_cannot_do_without_ends_the_process() {
        const INSIDE: &str = "MERIDIAN_TEST_PANICS";
        if std::env::var_os(INSIDE).is_some() {
            let runtime = tokio::runtime::Runtime::new().expect("a runtime");
            runtime.block_on(async {
                let _task = spawn_vital(async { panic!("as a defect would") });
                std::future::pending::<()>().await;
            });
        }
        let own = std::thread::current().name().map(str::to_owned);
        let ended = std::process::Command::new(std::env::current_exe().expect("this test"))
            .args(["--exact", &own.expect("tests' threads have their names")])
            .env(INSIDE, "1")
            .output()
            .expect("it starts");
        assert_eq!(ended.status.code(), Some(70), "{ended:?}");
    }
}
