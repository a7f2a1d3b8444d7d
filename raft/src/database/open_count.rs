//! Counts the open stores of this process, which must not end before they have closed.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Number of open stores in this process.
static OPEN_STORES: AtomicUsize = AtomicUsize::new(0);

pub(super) struct OpenStore;

impl OpenStore {
    pub(super) fn new() -> Self {
        OPEN_STORES.fetch_add(1, Ordering::AcqRel);
        OpenStore
    }
}

impl Drop for OpenStore {
    fn drop(&mut self) {
        OPEN_STORES.fetch_sub(1, Ordering::AcqRel);
    }
}

/// Waits until all stores of this process are closed, at most `timeout`. Returns whether they are.
/// A process must not end earlier: the threads of RocksDB would still use memory that is being torn
/// down.
#[must_use]
pub fn all_closed(timeout: Duration) -> bool {
    let started = Instant::now();
    while OPEN_STORES.load(Ordering::Acquire) > 0 {
        if started.elapsed() > timeout {
            return false;
        }
        std::thread::sleep(Duration::from_millis(5));
    }
    true
}
