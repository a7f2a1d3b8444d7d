//! The library between a node and its disk and clock: `preload.c`, compiled here, and the shared
//! page of numbers with which a campaign controls it.

use std::ffi::OsString;
use std::fs::File;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

const SOURCE: &str = include_str!("preload.c");

/// Indexes into the shared page, in the order of `preload.c`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Slot {
    /// The n-th sync from now fails, once.
    FailSyncIn,
    /// The n-th write from now fails, once.
    FailWriteIn,
    /// The files in which the two slots above count calls: a [`Target`].
    FailInFiles,
    /// Delay of each sync, microseconds.
    SlowSyncUs,
    /// If not 0, every write fails for lack of space.
    Full,
    /// Offset of the wall clock, milliseconds, signed.
    ClockMs,
    /// Id of the process that has loaded the library; 0 for none.
    Loaded,
    /// Number of calls that were made to fail.
    Failed,
    /// Time of the first of them, CLOCK_MONOTONIC.
    FailedAtNs,
    /// Number of delayed syncs.
    Slowed,
    /// Number of writes that failed for lack of space.
    Refused,
    /// How often the process read the shifted clock.
    ClockRead,
}

const SLOTS: u64 = Slot::ClockRead as u64 + 1;

/// The files whose calls fail.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The log files with votes and entries, and the engine's write-ahead log.
    Log,
    /// The engine's sorted tables.
    Tables,
    /// The engine's manifest.
    Manifest,
}

/// The compiled library.
#[derive(Debug, Clone)]
pub struct Shim {
    library: PathBuf,
}

impl Shim {
    /// Compiles the library with `cc`, into the folder of the running program, unless it is there.
    ///
    /// # Errors
    /// Returns the output of the compiler.
    pub fn build() -> Result<Self, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let folder = program.parent().ok_or("the program has no folder")?;
        let version = BuildHasherDefault::<DefaultHasher>::new().hash_one(SOURCE);
        let library = folder.join(format!("chaos-preload-{version:016x}.so"));
        if library.exists() {
            return Ok(Shim { library });
        }
        let describe = |error: io::Error| error.to_string();
        // Other processes may be compiling the library, or have it loaded. A rename replaces it
        // atomically.
        let work = tempfile::tempdir_in(folder).map_err(describe)?;
        let (source, partial) = (
            work.path().join("preload.c"),
            work.path().join("preload.so"),
        );
        std::fs::write(&source, SOURCE).map_err(describe)?;
        let compiler = std::env::var_os("CC").unwrap_or_else(|| "cc".into());
        let compiled = Command::new(&compiler)
            .args([
                "-std=gnu23",
                "-O2",
                "-Wall",
                "-Wextra",
                "-Werror",
                "-shared",
                "-fPIC",
                "-o",
            ])
            .args([&partial, &source])
            .output();
        let compiled = compiled.map_err(|error| format!("{}: {error}", compiler.display()))?;
        if !compiled.status.success() {
            return Err(String::from_utf8_lossy(&compiled.stderr).into_owned());
        }
        std::fs::rename(&partial, &library).map_err(describe)?;
        Ok(Shim { library })
    }
}

/// The faults of one node's disk and clock.
#[derive(Debug)]
pub struct Faults {
    library: PathBuf,
    folder: PathBuf,
    data: PathBuf,
    page: File,
}

impl Faults {
    /// Prepares faults for the files below `data`. The page and the ledger are kept in a subfolder
    /// of `folder`.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn new(shim: &Shim, folder: &Path, data: &Path) -> io::Result<Self> {
        let folder = folder.join("chaos");
        std::fs::create_dir_all(folder.join("saved_links"))?;
        let page = File::options()
            .read(true)
            .write(true)
            .create(true)
            .truncate(true)
            .open(folder.join("page"))?;
        page.set_len(SLOTS * 8)?;
        Ok(Faults {
            library: shim.library.clone(),
            folder,
            data: data.to_owned(),
            page,
        })
    }

    /// The environment variables for the node's process.
    #[must_use]
    pub fn environment(&self) -> Vec<(&'static str, OsString)> {
        vec![
            ("LD_PRELOAD", self.library.clone().into()),
            ("MERIDIAN_CHAOS_DATA", self.data.clone().into()),
            ("MERIDIAN_CHAOS_PAGE", self.folder.join("page").into()),
            ("MERIDIAN_CHAOS_LEDGER", self.ledger().into()),
            ("MERIDIAN_CHAOS_SAVED_LINKS", self.saved_links().into()),
        ]
    }

    /// The file in which the library records syncs and changes of names.
    #[must_use]
    pub fn ledger(&self) -> PathBuf {
        self.folder.join("ledger")
    }

    /// The folder with links to removed and replaced files.
    #[must_use]
    pub fn saved_links(&self) -> PathBuf {
        self.folder.join("saved_links")
    }

    /// The folder of the node's data.
    #[must_use]
    pub fn data(&self) -> &Path {
        &self.data
    }

    /// Clears all faults, counters and records, before a node starts.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn reset(&self) -> io::Result<()> {
        self.page.write_all_at(&[0; SLOTS as usize * 8], 0)?;
        File::create(self.ledger())?;
        std::fs::remove_dir_all(self.saved_links())?;
        std::fs::create_dir(self.saved_links())
    }

    /// Sets a slot.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn set(&self, slot: Slot, value: i64) -> io::Result<()> {
        self.page
            .write_all_at(&value.to_ne_bytes(), slot as u64 * 8)
    }

    /// Reads a slot.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn get(&self, slot: Slot) -> io::Result<i64> {
        let mut bytes = [0; 8];
        self.page.read_exact_at(&mut bytes, slot as u64 * 8)?;
        Ok(i64::from_ne_bytes(bytes))
    }

    /// Makes the `count`th `call` from now on fail once, counted over the files of `target`.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn fail(&self, call: Slot, target: Target, count: u64) -> io::Result<()> {
        self.set(Slot::FailInFiles, target as i64)?;
        self.set(call, i64::try_from(count).unwrap_or(i64::MAX))
    }
}
