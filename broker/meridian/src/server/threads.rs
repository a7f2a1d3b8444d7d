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
/// wakes another one in vain.
///
/// # Errors
/// The system's error, if it has no descriptors left.
pub fn start_device_threads(clients: &Handle) -> io::Result<Runtime> {
    let threads = clients.metrics().num_workers() / 2;
    Builder::new_multi_thread()
        .worker_threads(threads.max(1))
        .thread_name("devices")
        .on_thread_start(|| {
            if let Err(error) = let_wakers_finish() {
                tracing::debug!(%error, "Could not set the scheduling policy of a thread");
            }
        })
        .enable_all()
        .build()
}

/// Gives the calling thread the policy `SCHED_BATCH`, unless the operator has chosen a policy. It
/// then keeps its share of the processor, but does not interrupt the thread that wakes it. That
/// thread wakes one connection after the other, and the two would take turns for each of them.
#[cfg(target_os = "linux")]
#[allow(unsafe_code, reason = "rustix has no sched_setscheduler")]
fn let_wakers_finish() -> io::Result<()> {
    let parameters = libc::sched_param { sched_priority: 0 };
    // SAFETY: 0 stands for the calling thread, and the parameters outlive the call (sched(7)).
    let has_failed = unsafe {
        libc::sched_getscheduler(0) == libc::SCHED_OTHER
            && libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters) != 0
    };
    match has_failed {
        true => Err(io::Error::last_os_error()),
        false => Ok(()),
    }
}

#[cfg(not(target_os = "linux"))]
fn let_wakers_finish() -> io::Result<()> {
    Ok(())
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

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    /// The field `policy` in proc_pid_stat(5).
    fn policy() -> i32 {
        let stat = std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let (_, after_name) = stat.rsplit_once(") ").unwrap();
        after_name.split(' ').nth(38).unwrap().parse().unwrap()
    }

    #[test]
    fn the_devices_get_a_thread_that_interrupts_no_other_one_also_on_a_single_processor() {
        let clients = Builder::new_multi_thread().worker_threads(1).build();
        let (clients, own) = (clients.unwrap(), policy());
        let devices = start_device_threads(clients.handle()).unwrap();
        let of_devices = clients.block_on(devices.spawn(async { policy() }));
        let expected = match own {
            libc::SCHED_OTHER => libc::SCHED_BATCH,
            chosen => chosen,
        };
        assert_eq!((of_devices.unwrap(), policy()), (expected, own));
    }
}
