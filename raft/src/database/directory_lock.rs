//! Gives one process at a time the data directory, and tells other processes its process id.
//!
//! `start ─► **directory lock** ─► open checks ─► storage`. RocksDB locks its files only when it
//! opens them for writing. Checks before that point would read files that another process is still
//! closing, so this lock comes first. The operating system releases the lock when the process ends,
//! also after a crash.

use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Read as _};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use rustix::process::{Flock, FlockType, fcntl_getlk};

use crate::database::OpenError;

/// The locked file. It holds the process id of the last process that locked it.
pub(crate) const NAME: &str = "process.lock";
/// The file that RocksDB locks.
const ENGINE_NAME: &str = "LOCK";
/// Interval at which [`wait_until_free`] tries again.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Held as long as the store is open.
#[derive(Debug)]
pub(crate) struct DirectoryLock(#[expect(dead_code, reason = "the lock goes with the file")] File);

impl DirectoryLock {
    /// Locks `folder`, which exists, for this process.
    pub(crate) fn acquire(folder: &Path) -> Result<DirectoryLock, OpenError> {
        let failed = |error: io::Error| OpenError::Engine {
            path: folder.to_owned(),
            message: format!("{NAME}: {error}"),
        };
        let in_use = |process| OpenError::InUse {
            path: folder.to_owned(),
            process,
        };
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .open(folder.join(NAME))
            .map_err(failed)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => {
                let mut holder = String::new();
                file.read_to_string(&mut holder).map_err(failed)?;
                return Err(in_use(holder.trim().parse().ok()));
            }
            Err(TryLockError::Error(error)) => return Err(failed(error)),
        }
        // Releases without this file lock only the file of RocksDB.
        if let Some(holder) = engine_holder(folder).map_err(failed)? {
            return Err(in_use(Some(holder)));
        }
        let own = format!("{}\n", std::process::id());
        let written = file
            .write_all_at(own.as_bytes(), 0)
            .and_then(|()| file.set_len(own.len() as u64));
        if let Err(error) = written {
            // The lock is what counts. The process id is only information for the operator.
            tracing::warn!(%error, "Could not write the process id into {NAME}");
        }
        Ok(DirectoryLock(file))
    }
}

/// The process that has locked the file of RocksDB. Called only with the lock held: closing such a
/// file would release the lock if this process held it.
fn engine_holder(folder: &Path) -> io::Result<Option<u32>> {
    let lock = match OpenOptions::new()
        .read(true)
        .write(true)
        .open(folder.join(ENGINE_NAME))
    {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(error),
    };
    let held = fcntl_getlk(&lock, &Flock::from(FlockType::WriteLock))?;
    // The process id is 0 here for a process outside this container.
    Ok(held.map(|held| {
        held.pid
            .map_or(0, |pid| pid.as_raw_nonzero().get().unsigned_abs())
    }))
}

/// Waits until no other process uses the data directory `folder`, at most `timeout`: the previous
/// process may still be stopping.
///
/// # Errors
/// [`OpenError::InUse`]. Opening the store reports any other fault of the folder.
pub fn wait_until_free(folder: &Path, timeout: Duration) -> Result<(), OpenError> {
    let started = Instant::now();
    let mut is_logged = false;
    loop {
        match DirectoryLock::acquire(folder) {
            Err(OpenError::InUse { process, .. }) if started.elapsed() < timeout => {
                if !is_logged {
                    tracing::info!(
                        data_dir = %folder.display(),
                        process,
                        patience_s = timeout.as_secs(),
                        "The data directory is in use: waiting for that process to stop"
                    );
                    is_logged = true;
                }
                std::thread::sleep(POLL_INTERVAL);
            }
            Err(error @ OpenError::InUse { .. }) => return Err(error),
            Ok(_) | Err(_) => return Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_folder_names_its_process_until_the_lock_ends() {
        let folder = tempfile::tempdir().expect("a folder");
        // The file that a killed process left behind.
        std::fs::write(folder.path().join(NAME), "4194304999\n").expect("written");
        let lock = DirectoryLock::acquire(folder.path()).expect("it is free");
        let own = std::process::id();
        for _ in 0..2 {
            let refused = DirectoryLock::acquire(folder.path()).expect_err("it is taken");
            assert!(
                matches!(refused, OpenError::InUse { process: Some(process), .. } if process == own),
                "{refused}"
            );
            assert!(refused.to_string().contains(&format!("process {own}")));
        }
        let refused = wait_until_free(folder.path(), Duration::ZERO);
        assert!(matches!(refused, Err(OpenError::InUse { .. })));
        drop(lock);
        wait_until_free(folder.path(), Duration::ZERO).expect("it is free");
    }
}
