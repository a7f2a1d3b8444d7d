//! The runtimes beside that of the clients: for the shards, and for devices that send seldom.
//!
//! A runtime runs its tasks in turn, and a log entry passes several tasks. Among the tasks of
//! thousands of busy clients, each step would wait for all of them. The log would seem to stand
//! still, and the node would refuse publishes. So the shards have a runtime of their own.

use std::future::poll_fn;
use std::io;

use tokio::runtime::{Builder, Handle, Runtime};

/// Starts the runtime of the shards. It has one thread fewer than that of the `clients`: on two
/// processors, two threads would mostly wake each other.
///
/// # Errors
/// The system's error, if it has no descriptors left.
pub fn start_shard_threads(clients: &Handle) -> io::Result<Runtime> {
    let threads = clients.metrics().num_workers() - 1;
    Builder::new_multi_thread()
        .worker_threads(threads.max(1))
        .thread_name("shards")
        .enable_all()
        .build()
}

/// Starts the runtime for the connections that wait for batch ticks, with half as many threads as
/// that of the `clients`. They wake up in small groups, and each thread that finds such a group
/// wakes another one in vain. A single processor gets no such runtime.
///
/// # Errors
/// The system's error, if it has no descriptors left.
pub fn start_device_threads(clients: &Handle) -> io::Result<Option<Runtime>> {
    let threads = clients.metrics().num_workers() / 2;
    let start = || {
        Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("devices")
            .enable_all()
            .build()
    };
    (threads > 0).then(start).transpose()
}

/// Runs `work` in the calling task, but its new tasks, sockets and timers belong to `runtime`.
pub(super) async fn within<T>(runtime: &Handle, work: impl Future<Output = T>) -> T {
    let mut work = Box::pin(work);
    poll_fn(|context| {
        let _entered = runtime.enter();
        work.as_mut().poll(context)
    })
    .await
}
