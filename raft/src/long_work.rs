//! Long work in a task of the runtime, during which the other tasks go on.
//!
//! While a task works, its thread serves no other task. If the thread had watched the sockets, no
//! connection is served at all until the work is done.

use tokio::runtime::{Handle, RuntimeFlavor};

use crate::priority::in_background;

/// From this size on, reading or applying data may take milliseconds. That is far more than it
/// costs to move the other tasks to another thread.
const LONG_BYTES: usize = 64 << 10;
/// The same for copying data.
const LONG_COPY_BYTES: usize = 1 << 20;

/// Reads or applies data of `bytes` bytes. If there are many, the other tasks of this thread go on
/// in another one meanwhile.
pub fn long_work<T>(bytes: usize, work: impl FnOnce() -> T) -> T {
    if bytes < LONG_BYTES {
        work()
    } else {
        in_place(work)
    }
}

/// Like [`long_work`], for work that only copies, encodes or frees the data.
pub fn long_copy<T>(bytes: usize, copy: impl FnOnce() -> T) -> T {
    if bytes < LONG_COPY_BYTES {
        copy()
    } else {
        in_place(copy)
    }
}

/// Like [`long_work`], for work that no client waits for: many bytes get a thread with a low
/// priority. Neither the caller nor `work` may hold a lock that clients wait for.
pub fn background_work<T: Send>(bytes: usize, work: impl FnOnce() -> T + Send) -> T {
    if bytes < LONG_BYTES {
        work()
    } else {
        in_place(|| in_background(work))
    }
}

/// Does `work` while the other tasks of this thread go on in another one. Outside of a runtime, and
/// in one with a single thread, `work` is simply done.
pub fn in_place<T>(work: impl FnOnce() -> T) -> T {
    let has_threads = |runtime: Handle| runtime.runtime_flavor() == RuntimeFlavor::MultiThread;
    if Handle::try_current().is_ok_and(has_threads) {
        tokio::task::block_in_place(work)
    } else {
        work()
    }
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;
    use std::time::Duration;

    use super::*;

    /// The work ends only if another task runs before its end.
    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn the_only_thread_of_a_runtime_serves_other_tasks_during_long_work() {
        let working = tokio::spawn(async {
            let (sender, receiver) = mpsc::channel();
            tokio::spawn(async move { sender.send(7) });
            long_work(LONG_BYTES, || {
                receiver.recv_timeout(Duration::from_secs(30))
            })
        });
        assert_eq!(working.await.expect("no panic"), Ok(7));
    }

    #[test]
    fn a_runtime_with_one_thread_and_a_thread_without_a_runtime_do_long_work_themselves() {
        let here = || std::thread::current().id();
        assert_eq!(long_work(usize::MAX, here), here());
        let runtime = tokio::runtime::Builder::new_current_thread().build();
        let done = runtime
            .expect("a runtime")
            .block_on(async { long_work(usize::MAX, here) });
        assert_eq!(done, here());
    }
}
