//! The process, the files and the faults of one node.

use std::collections::BTreeMap;
use std::os::unix::process::ExitStatusExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::time::{Duration, Instant};

use rustix::process::Signal;

use super::Node;
use crate::shim::{Faults, Slot};
use crate::unsynced::{self, Severity, Taken};
use crate::volume::Volume;

/// How long a node may live after its memory limit stops it from allocating.
const STARVE_MAX: Duration = Duration::from_secs(60);

impl Node {
    /// The switches for disk and clock faults.
    ///
    /// # Errors
    /// If the cluster was started without a shim.
    pub fn faults(&self) -> Result<&Faults, String> {
        self.faults
            .as_ref()
            .ok_or_else(|| "the cluster runs without the fault library".to_owned())
    }

    /// The folder of the node's data.
    #[must_use]
    pub fn data(&self) -> PathBuf {
        self.data.clone()
    }

    /// Deletes the node's data. The node must be stopped.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn lose_data(&self) -> Result<(), String> {
        std::fs::remove_dir_all(&self.data).map_err(|error| error.to_string())
    }

    /// Deletes the node's data and its identity file, as if it had a new machine. The node must be
    /// stopped.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn lose_machine(&self) -> Result<(), String> {
        self.lose_data()?;
        std::fs::remove_file(self.data.with_extension("identity"))
            .map_err(|error| error.to_string())
    }

    /// Rewrites the node's configuration, which takes effect at its next start.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn configure(&self, change: impl FnOnce(&str) -> String) -> Result<(), String> {
        let file = self.folder.join("meridian.toml");
        let config = std::fs::read_to_string(&file).map_err(|error| error.to_string())?;
        std::fs::write(file, change(&config)).map_err(|error| error.to_string())
    }

    /// The volume of the node's data.
    ///
    /// # Errors
    /// If the node has no volume of its own.
    pub fn volume(&self) -> Result<&Volume, String> {
        self.volume
            .as_ref()
            .ok_or_else(|| "the node runs without its own volume".to_owned())
    }

    /// The folder of the node's configuration. Relative paths in the configuration start here.
    #[must_use]
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// Starts the node again on its data.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn restart(&mut self) -> Result<(), String> {
        self.restart_with(&[])
    }

    /// Same as [`Node::restart`], with faults that apply from the start of the process.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn restart_with(&mut self, spoiled: &[(Slot, i64)]) -> Result<(), String> {
        self.start = prepare(self.faults.as_ref())?;
        for (slot, value) in spoiled {
            let set = self.faults()?.set(*slot, *value);
            set.map_err(|error| error.to_string())?;
        }
        self.process = self.plan.spawn(&self.folder, self.faults.as_ref())?;
        Ok(())
    }

    /// After a kill, removes the data that the node had not synced.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn cut_power(&self, severity: Severity) -> Result<Taken, String> {
        let faults = self.faults()?;
        let loaded = faults
            .get(Slot::Loaded)
            .map_err(|error| error.to_string())?;
        if loaded == 0 {
            return Err("the node did not load the fault library".to_owned());
        }
        unsynced::cut_power(faults, &self.start, severity)
    }

    /// Sends SIGSTOP, or SIGCONT.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn pause(&self, pause: bool) -> Result<(), String> {
        self.signal(if pause { Signal::STOP } else { Signal::CONT })
    }

    pub(super) fn signal(&self, signal: Signal) -> Result<(), String> {
        self.process.signal(signal)
    }

    /// Limits the node's memory to less than it uses, and returns when the kernel has killed it.
    /// The next start is without the limit.
    ///
    /// # Errors
    /// If the node ended for another reason, or did not end within a minute, or the cluster was
    /// started without memory limits.
    pub fn starve(&mut self) -> Result<(), String> {
        let memory = self.memory.as_ref();
        let memory = memory.ok_or("the cluster runs without memory limits")?;
        let before = memory.kills()?;
        let deadline = Instant::now() + STARVE_MAX;
        let ended = loop {
            memory.tighten()?;
            if let Some(status) = self.process.exited()? {
                break status;
            }
            if Instant::now() > deadline {
                return Err(format!(
                    "a node still runs after {STARVE_MAX:?} without memory"
                ));
            }
            std::thread::sleep(Duration::from_millis(20));
        };
        let killed = memory.kills()? - before;
        memory.lift()?;
        if ended.signal() == Some(Signal::KILL.as_raw()) && killed > 0 {
            return Ok(());
        }
        let log_lines = self.last_log_lines(5);
        Err(format!(
            "a node without memory ended with {ended}: {log_lines}"
        ))
    }

    /// Sends SIGTERM, and returns the exit status.
    ///
    /// # Errors
    /// If the node does not end within `timeout`.
    pub fn stop(&mut self, timeout: Duration) -> Result<ExitStatus, String> {
        self.process.terminate()?;
        let ended = self.process.ended_within(timeout);
        ended.map_err(|why| format!("{why}: {}", self.last_log_lines(5)))
    }

    /// Replaces the node's program by `program` from its next start on.
    ///
    /// # Errors
    /// If there is no such file.
    pub fn becomes(&mut self, program: &Path) -> Result<(), String> {
        self.plan.program = program
            .canonicalize()
            .map_err(|error| format!("{}: {error}", program.display()))?;
        Ok(())
    }

    /// The exit status, if the node has ended by itself.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn exited(&mut self) -> Result<Option<ExitStatus>, String> {
        self.process.exited()
    }

    /// The last lines of the node's log, after the lines of its last panic if that is further up.
    #[must_use]
    pub fn last_log_lines(&self, lines: usize) -> String {
        let text = std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        let all: Vec<&str> = text.lines().collect();
        let last = all.len().saturating_sub(lines);
        let panic = all[..last]
            .iter()
            .rposition(|line| line.contains(" panicked at "));
        let panic = panic.map_or(&[][..], |at| &all[at..last.min(at + 3)]);
        let shown = [panic, &all[last..]].concat().join("\n");
        format!("{}:\n{shown}", self.folder.display())
    }

    /// The length of the node's log, and the text that was added after byte `from`.
    #[must_use]
    pub fn log_since(&self, from: usize) -> (usize, String) {
        let text = std::fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        (text.len(), text.get(from..).unwrap_or_default().to_owned())
    }
}

/// Prepares a start: clears all faults, and counts all existing files as durable.
pub(super) fn prepare(faults: Option<&Faults>) -> Result<BTreeMap<PathBuf, u64>, String> {
    let Some(faults) = faults else {
        return Ok(BTreeMap::new());
    };
    let describe = |error: std::io::Error| error.to_string();
    faults.reset().map_err(describe)?;
    unsynced::lengths(faults.data()).map_err(describe)
}
