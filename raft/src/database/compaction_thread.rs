//! Gives the thread in which RocksDB merges its tables a low priority.
//!
//! All replicas compact at about the same time, and for seconds. At the usual priority, PUBACKs
//! would wait behind that work. RocksDB itself offers only `SCHED_IDLE`, with which a busy machine
//! would hardly compact at all.

use std::sync::Once;
use std::{io, thread};

use crate::priority;

/// Added to the nice value. The thread then gets a quarter of a core that another thread wants.
/// With a tenth, it falls behind on full processors, and each read must open more and more tables.
const NICE_INCREMENT: i32 = 5;

/// Starts the thread, which all stores of the process share. Call this before a store is opened,
/// because RocksDB would otherwise start the thread itself.
pub(super) fn start() {
    static STARTED: Once = Once::new();
    STARTED.call_once(|| {
        if let Err(error) = start_from_lowered_thread() {
            tracing::warn!(%error, "Could not lower the priority of compactions; they may delay PUBACKs");
        }
    });
}

/// A new thread inherits the nice value of its creator, so the creator is a short-lived thread.
fn start_from_lowered_thread() -> io::Result<()> {
    let creator = thread::Builder::new().spawn(|| {
        priority::lower_for_this_thread(NICE_INCREMENT)?;
        let mut shared = rocksdb::Env::new().map_err(io::Error::other)?;
        shared.set_low_priority_background_threads(1);
        Ok(())
    })?;
    creator.join().expect("the creator does not panic")
}

#[cfg(test)]
mod tests {
    use rustix::process::{Pid, getpriority_process};

    use crate::{Storage, StorageOptions};

    /// The nice values of the threads with this name.
    fn nice_values(name: &str) -> Vec<i32> {
        let tasks = std::fs::read_dir("/proc/self/task").unwrap();
        let tasks = tasks.map(Result::unwrap).filter(|task| {
            std::fs::read_to_string(task.path().join("comm")).is_ok_and(|it| it.trim() == name)
        });
        let ids = tasks.map(|task| task.file_name().to_str().unwrap().parse().unwrap());
        ids.map(|id| getpriority_process(Pid::from_raw(id)).unwrap())
            .collect()
    }

    #[test]
    fn compactions_have_a_lower_priority_than_flushes_and_the_caller() {
        let own = getpriority_process(None).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let _storage = Storage::open(folder.path(), StorageOptions::default()).unwrap();
        assert_eq!(nice_values("rocksdb:low"), [(own + 5).min(19)]);
        assert_eq!(nice_values("rocksdb:high"), [own]);
        assert_eq!(getpriority_process(None).unwrap(), own);
    }
}
