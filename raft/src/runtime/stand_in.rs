//! The interface through which a simulation replaces tokio: see [`crate::stand_in`].

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use futures::future::BoxFuture;

/// Replaces clock, tasks and random numbers, for the node whose task runs now.
pub trait RuntimeStandIn {
    /// The monotonic clock of the node.
    fn now(&self) -> Instant;
    /// The instant at which that clock began.
    fn origin(&self) -> Instant;
    /// Returns when that clock has reached `at`.
    fn sleep_until(&self, at: Instant) -> BoxFuture<'static, ()>;
    /// Runs a task of the node.
    fn spawn(&self, task: BoxFuture<'static, ()>);
    /// A random number that follows from the seed.
    fn random(&self) -> u64;
}

/// Set when a thread of this process gets its first stand-in. Until then, no call looks for one.
static IS_SIMULATED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static RUNTIME: RefCell<Option<Rc<dyn RuntimeStandIn>>> = const { RefCell::new(None) };
}

/// Sets the runtime of the groups in this thread; `None` for tokio.
pub fn set_runtime(runtime: Option<Rc<dyn RuntimeStandIn>>) {
    IS_SIMULATED.store(true, Ordering::Relaxed);
    RUNTIME.set(runtime);
}

pub(super) fn current() -> Option<Rc<dyn RuntimeStandIn>> {
    if !IS_SIMULATED.load(Ordering::Relaxed) {
        return None;
    }
    RUNTIME.with_borrow(Clone::clone)
}
