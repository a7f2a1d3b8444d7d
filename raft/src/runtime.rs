//! Time and tasks of the groups and of openraft: those of tokio, or those of a simulation.
//!
//! Code that the simulation runs reads the clock, sleeps and starts its tasks through this module,
//! and its `select!` is `biased`. Otherwise a seed would not repeat its run.

mod instant;
pub(crate) mod stand_in;

use std::pin::Pin;
use std::sync::OnceLock;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::{BoxFuture, Either, MapErr};
use futures::{FutureExt as _, TryFutureExt as _};
pub(crate) use instant::Instant;
use openraft::impls::TokioRuntime;
use openraft::rt::deterministic_rng::DeterministicRng;
use openraft::{AsyncRuntime, OptionalSend};
use tokio::sync::oneshot;
use tokio::task::JoinError;
use tokio::time::error::Elapsed;

use crate::random::random;

type Wakeup = Either<tokio::time::Sleep, BoxFuture<'static, ()>>;
type Timeout<F> =
    Either<MapErr<tokio::time::Timeout<F>, fn(Elapsed) -> TimeoutElapsed>, SimulatedTimeout<F>>;
type JoinHandle<T> = Either<
    MapErr<tokio::task::JoinHandle<T>, fn(JoinError) -> TaskFailed>,
    MapErr<oneshot::Receiver<T>, fn(oneshot::error::RecvError) -> TaskFailed>,
>;
type Seeded = DeterministicRng<TokioRuntime>;

/// The time limit was exceeded.
#[derive(Debug, thiserror::Error)]
#[error("timed out")]
pub(crate) struct TimeoutElapsed;

/// Reason why a task has no result.
#[derive(Debug, thiserror::Error)]
pub(crate) enum TaskFailed {
    #[error(transparent)]
    Tokio(JoinError),
    #[error("the simulation has dropped the task")]
    Dropped,
}

/// An instant in the past that is the same for all groups of this node.
pub(crate) fn origin() -> Instant {
    static FIRST_CALL: OnceLock<Instant> = OnceLock::new();
    match stand_in::current() {
        Some(runtime) => Instant(runtime.origin()),
        None => *FIRST_CALL.get_or_init(Instant::now),
    }
}

pub(crate) fn sleep(duration: Duration) -> Wakeup {
    sleep_until(Instant::after(duration))
}

pub(crate) fn sleep_until(Instant(at): Instant) -> Wakeup {
    match stand_in::current() {
        Some(runtime) => Either::Right(runtime.sleep_until(at)),
        None => Either::Left(tokio::time::sleep_until(at.into())),
    }
}

/// Waits for `future`, but no longer than `longest`.
pub(crate) fn timeout<F: Future>(longest: Duration, future: F) -> Timeout<F> {
    timeout_at(Instant::after(longest), future)
}

fn timeout_at<F: Future>(Instant(at): Instant, future: F) -> Timeout<F> {
    let timed_out: fn(Elapsed) -> TimeoutElapsed = |_| TimeoutElapsed;
    match stand_in::current() {
        Some(runtime) => Either::Right(SimulatedTimeout {
            future: Box::pin(future),
            expired: runtime.sleep_until(at),
        }),
        None => Either::Left(tokio::time::timeout_at(at.into(), future).map_err(timed_out)),
    }
}

/// See [`timeout`].
pub(crate) struct SimulatedTimeout<F> {
    future: Pin<Box<F>>,
    expired: BoxFuture<'static, ()>,
}

impl<F: Future> Future for SimulatedTimeout<F> {
    type Output = Result<F::Output, TimeoutElapsed>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        if let Poll::Ready(output) = self.future.as_mut().poll(context) {
            return Poll::Ready(Ok(output));
        }
        self.expired
            .as_mut()
            .poll(context)
            .map(|()| Err(TimeoutElapsed))
    }
}

/// Runs `task` concurrently with the caller. It goes on if the handle is dropped.
pub(crate) fn spawn<F>(task: F) -> JoinHandle<F::Output>
where
    F: Future + Send + 'static,
    F::Output: Send + 'static,
{
    let Some(runtime) = stand_in::current() else {
        let failed: fn(JoinError) -> TaskFailed = TaskFailed::Tokio;
        // Boxed, so that Tokio's part of a task is compiled for each output and not for each task.
        let task: BoxFuture<'static, F::Output> = Box::pin(task);
        return Either::Left(tokio::spawn(task).map_err(failed));
    };
    let (sender, receiver) = oneshot::channel();
    // The result is dropped if the handle was dropped.
    runtime.spawn(Box::pin(task.map(|output| drop(sender.send(output)))));
    let dropped: fn(oneshot::error::RecvError) -> TaskFailed = |_| TaskFailed::Dropped;
    Either::Right(receiver.map_err(dropped))
}

/// This module as the runtime of openraft. The channels of tokio work in a simulation, too.
#[derive(Debug)]
pub(crate) struct Runtime(TokioRuntime);

impl AsyncRuntime for Runtime {
    type JoinError = TaskFailed;
    type JoinHandle<T: OptionalSend + 'static> = JoinHandle<T>;
    type Sleep = Wakeup;
    type Instant = Instant;
    type TimeoutError = TimeoutElapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = Timeout<T>;
    type ThreadLocalRng = <Seeded as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        spawn(future)
    }

    fn sleep(duration: Duration) -> Wakeup {
        sleep(duration)
    }

    fn sleep_until(deadline: Instant) -> Wakeup {
        sleep_until(deadline)
    }

    fn timeout<R, F>(duration: Duration, future: F) -> Timeout<F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        timeout(duration, future)
    }

    fn timeout_at<R, F>(deadline: Instant, future: F) -> Timeout<F>
    where
        F: Future<Output = R> + OptionalSend,
    {
        timeout_at(deadline, future)
    }

    fn is_panic(error: &TaskFailed) -> bool {
        matches!(error, TaskFailed::Tokio(error) if error.is_panic())
    }

    /// openraft draws its election timeouts from it.
    fn thread_rng() -> Self::ThreadLocalRng {
        let seed = stand_in::current().map_or_else(random, |runtime| runtime.random());
        let seeded = Seeded::scope(seed, async { Seeded::thread_rng() });
        seeded.now_or_never().expect("the future awaits nothing")
    }

    fn new(threads: usize) -> Self {
        Runtime(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}
