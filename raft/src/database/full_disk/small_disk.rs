//! A real volume that a test can fill: a tmpfs in the mount namespace of a child process.

use std::fs::File;
use std::io::{ErrorKind, Read as _};
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{FallocateFlags, fallocate};

use crate::{Storage, StorageOptions, Volume};

pub(crate) struct SmallDisk {
    /// Ends with its input, also if the test is killed.
    holder: Child,
    root: PathBuf,
    _mount_point: tempfile::TempDir,
}

impl SmallDisk {
    /// A volume of 64 MiB. `None` if this system permits no mount namespaces.
    #[allow(clippy::print_stdout, reason = "says that the test was skipped")]
    pub(crate) fn mount() -> Option<Self> {
        let folder = tempfile::tempdir().unwrap();
        let script = "mount -t tmpfs -o size=64m tmpfs \"$0\" && echo && read -r _";
        let mut holder = Command::new("unshare")
            .args(["--map-root-user", "--mount", "sh", "-c", script])
            .arg(folder.path())
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .unwrap();
        let is_mounted = holder.stdout.take().unwrap().read(&mut [0]).unwrap() == 1;
        let root = format!("/proc/{}/root{}", holder.id(), folder.path().display());
        if !is_mounted {
            println!("SKIPPED: this system permits no mount namespaces");
        }
        is_mounted.then_some(SmallDisk {
            holder,
            root: root.into(),
            _mount_point: folder,
        })
    }

    /// The options of a running node, except that a failure of the store is a panic.
    pub(crate) fn options() -> StorageOptions {
        StorageOptions {
            repeats_failed_writes: true,
            on_failure: Arc::new(|reason| panic!("the store has failed: {reason}")),
            ..StorageOptions::default()
        }
    }

    pub(crate) fn open(&self, options: StorageOptions) -> Storage {
        Storage::open(&self.root.join("data"), options).unwrap()
    }

    fn free(&self) -> u64 {
        Volume::of(&self.root).unwrap().free
    }

    /// Takes all space except for `bytes`.
    pub(crate) fn leave(&self, bytes: u64) {
        let ballast = File::create(self.root.join("ballast")).unwrap();
        // The store may write between the measurement and the allocation.
        while let Err(error) = fallocate(&ballast, FallocateFlags::empty(), 0, self.free() - bytes)
        {
            assert_eq!(error.kind(), ErrorKind::StorageFull);
        }
    }

    /// Waits until the store has taken the rest, so that its write has failed.
    pub(crate) fn wait_until_full(&self) {
        let started = Instant::now();
        while self.free() > 0 {
            assert!(started.elapsed() < Duration::from_secs(60), "no write");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub(crate) fn clear(&self) {
        std::fs::remove_file(self.root.join("ballast")).unwrap();
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // This closes the input first.
        self.holder.wait().unwrap();
    }
}
