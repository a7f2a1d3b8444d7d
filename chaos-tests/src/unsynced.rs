//! Simulates a power cut by removing all data that were not synced.
//!
//! `kill -9, then ledger ─► **plan** ─► files truncated, names restored`. The model is strict. A
//! file keeps the content that it had when a successful sync of it began. The rest may be lost,
//! completely or from some byte on. A created, renamed or removed name is durable only after a sync
//! of its folder that began later; until then the change may be undone. Unsynced bytes that have
//! replaced others in a reused log file become zeros. Other bytes that were overwritten in place
//! are not restored (the engine only appends), and changes to folders themselves are not undone.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use crate::random::Random;
use crate::shim::Faults;

/// The durable length of each file.
type Lengths = BTreeMap<PathBuf, u64>;

/// A change of a name since the last sync of its folder.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Change {
    Made(PathBuf),
    Renamed {
        from: PathBuf,
        to: PathBuf,
        /// Link to the file that `to` named before the rename, and its durable length, if there was
        /// one.
        saved_link: PathBuf,
        before: Option<u64>,
    },
    Removed {
        path: PathBuf,
        saved_link: PathBuf,
        length: u64,
    },
}

impl Change {
    /// The link under which the previous file is kept. It identifies the change.
    fn saved_link(&self) -> Option<&Path> {
        match self {
            Change::Made(_) => None,
            Change::Renamed { saved_link, .. } | Change::Removed { saved_link, .. } => {
                Some(saved_link)
            }
        }
    }

    fn folder(&self) -> Option<&Path> {
        match self {
            Change::Made(path) | Change::Removed { path, .. } => path.parent(),
            Change::Renamed { to, .. } => to.parent(),
        }
    }
}

/// The durable state at the time of the power cut.
#[derive(Debug, Default)]
struct Plan {
    lengths: Lengths,
    /// Offset and length of each overwritten part of a log file since its last sync. One thread
    /// writes and syncs these files, and renames only synced ones.
    overwritten: BTreeMap<PathBuf, Vec<(u64, u64)>>,
    /// Changes of names that are not durable, in order.
    changes: Vec<Change>,
}

impl Plan {
    /// Builds the plan from the files at the start and the ledger of later calls.
    fn read(start: &Lengths, ledger: &str, saved_links: &Path) -> Result<Self, String> {
        let mut reading = Reading {
            plan: Plan {
                lengths: start.clone(),
                ..Plan::default()
            },
            saved_links,
            open: VecDeque::new(),
            next: 0,
            started: BTreeMap::new(),
        };
        for line in ledger.lines() {
            reading
                .take(line)
                .ok_or_else(|| format!("invalid line in the list of unsynced data: {line:?}"))?;
        }
        let mut plan = reading.plan;
        plan.changes = reading.open.into_iter().map(|(_, change)| change).collect();
        Ok(plan)
    }

    /// Restores the lengths under the old names, for a change that failed or is undone.
    fn forget(&mut self, change: &Change) {
        match change {
            Change::Made(path) => {
                self.lengths.remove(path);
            }
            Change::Renamed {
                from, to, before, ..
            } => {
                if let Some(length) = self.lengths.remove(to) {
                    self.lengths.insert(from.clone(), length);
                }
                if let Some(length) = before {
                    self.lengths.insert(to.clone(), *length);
                }
            }
            Change::Removed { path, length, .. } => {
                self.lengths.insert(path.clone(), *length);
            }
        }
    }

    /// Undoes changes of names, the last one first. Returns how many.
    fn undo_names(&mut self) -> io::Result<u64> {
        let mut undone = 0;
        for change in std::mem::take(&mut self.changes).into_iter().rev() {
            self.forget(&change);
            // The ledger has each change before the call, so the call may not have happened.
            match change {
                Change::Made(path) if path.exists() => std::fs::remove_file(path)?,
                Change::Renamed {
                    from,
                    to,
                    saved_link,
                    ..
                } if to.exists() && !from.exists() => {
                    std::fs::rename(&to, &from)?;
                    if saved_link.exists() {
                        std::fs::hard_link(saved_link, to)?;
                    }
                }
                Change::Removed {
                    path, saved_link, ..
                } if saved_link.exists() && !path.exists() => {
                    std::fs::hard_link(saved_link, &path)?;
                }
                _ => continue,
            }
            undone += 1;
        }
        Ok(undone)
    }

    /// Truncates each file to its durable length, or with `torn` to a random length between that
    /// and the current one. Erases overwritten parts likewise. Returns the number of removed bytes.
    fn cut(&self, torn: &mut Option<Random>) -> io::Result<u64> {
        let mut gone = 0;
        for (path, parts) in &self.overwritten {
            let file = std::fs::OpenOptions::new().write(true).open(path)?;
            for (offset, length) in parts {
                let spared = torn.as_mut().map_or(0, |random| random.below(length + 1));
                let zeros = vec![0; usize::try_from(length - spared).map_err(io::Error::other)?];
                file.write_all_at(&zeros, offset + spared)?;
                gone += length - spared;
            }
        }
        for (path, durable) in &self.lengths {
            let Ok(file) = std::fs::OpenOptions::new().write(true).open(path) else {
                continue;
            };
            let length = file.metadata()?.len();
            let unsynced = length.saturating_sub(*durable);
            let spared = torn.as_mut().map_or(0, |random| random.below(unsynced + 1));
            if unsynced > spared {
                file.set_len(durable + spared)?;
                gone += unsynced - spared;
            }
        }
        Ok(gone)
    }
}

/// A plan that is built line by line.
struct Reading<'a> {
    /// The plan without the changes of names.
    plan: Plan,
    saved_links: &'a Path,
    /// Changes of names that are not durable. They are numbered, because a sync covers only those
    /// before its beginning.
    open: VecDeque<(u64, Change)>,
    /// The number of the next change.
    next: u64,
    /// For each open folder, the value of `next` when its syncs that are under way began.
    started: BTreeMap<String, VecDeque<u64>>,
}

impl Reading<'_> {
    /// Takes a line of the ledger. Returns `None` if it is invalid.
    fn take(&mut self, line: &str) -> Option<()> {
        let (operation, rest) = line.split_once(' ')?;
        match operation {
            "s" => {
                let (length, path) = rest.split_once(' ')?;
                let length: u64 = length.parse().ok()?;
                let known = self.plan.lengths.entry(path.into()).or_default();
                *known = length.max(*known);
                self.plan.overwritten.remove(Path::new(path));
            }
            "o" => {
                let (offset, rest) = rest.split_once(' ')?;
                let (length, path) = rest.split_once(' ')?;
                let parts = self.plan.overwritten.entry(path.into()).or_default();
                parts.push((offset.parse().ok()?, length.parse().ok()?));
            }
            "t" => {
                self.plan.lengths.insert(rest.into(), 0);
            }
            "b" => {
                let started = self.started.entry(rest.to_owned()).or_default();
                started.push_back(self.next);
            }
            "e" => {
                let from = self.started.get_mut(rest)?.pop_front()?;
                let (_, folder) = rest.split_once(' ')?;
                self.open.retain(|(number, change)| {
                    *number >= from || change.folder() != Some(Path::new(folder))
                });
            }
            "f" => {
                let saved_link = self.saved_links.join(rest);
                let is_it = |(_, change): &(u64, Change)| change.saved_link() == Some(&saved_link);
                let at = self.open.iter().position(is_it)?;
                let (_, failed) = self.open.remove(at)?;
                self.plan.forget(&failed);
            }
            _ => {
                let change = self.change(operation, rest)?;
                self.open.push_back((self.next, change));
                self.next += 1;
            }
        }
        Some(())
    }

    /// A line about a change of a name.
    fn change(&mut self, operation: &str, rest: &str) -> Option<Change> {
        let lengths = &mut self.plan.lengths;
        match operation {
            "c" => {
                lengths.insert(rest.into(), 0);
                Some(Change::Made(rest.into()))
            }
            "r" => {
                let (saved_link, names) = rest.split_once(' ')?;
                let (from, to) = names.split_once('\t')?;
                let before = lengths.remove(Path::new(to));
                let length = lengths.remove(Path::new(from)).unwrap_or(0);
                lengths.insert(to.into(), length);
                Some(Change::Renamed {
                    from: from.into(),
                    to: to.into(),
                    saved_link: self.saved_links.join(saved_link),
                    before,
                })
            }
            "u" => {
                let (saved_link, path) = rest.split_once(' ')?;
                Some(Change::Removed {
                    path: path.into(),
                    saved_link: self.saved_links.join(saved_link),
                    length: lengths.remove(Path::new(path)).unwrap_or(0),
                })
            }
            _ => None,
        }
    }
}

/// Which of the unsynced data a power cut removes.
#[derive(Debug, Clone)]
pub enum Severity {
    /// All unsynced bytes and all changes of names.
    All,
    /// All unsynced bytes. Changes of names stay.
    Bytes,
    /// A random part of the unsynced bytes of each file. Changes of names stay.
    Torn(Random),
}

/// The data that a power cut has removed.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Taken {
    /// Number of bytes.
    pub bytes: u64,
    /// Number of undone changes of names.
    pub names: u64,
}

/// The files below `folder` with their lengths. No process may write there, so all bytes count as
/// durable.
///
/// # Errors
/// Returns the operating system's error.
pub fn lengths(folder: &Path) -> io::Result<Lengths> {
    let mut found = Lengths::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        let entries = match std::fs::read_dir(&folder) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                folders.push(entry.path());
            } else {
                found.insert(entry.path(), entry.metadata()?.len());
            }
        }
    }
    Ok(found)
}

/// Removes all data that a killed node has not synced since its start. `start` has the lengths of
/// its files at that time.
///
/// # Errors
/// Returns a description of the failure.
pub fn cut_power(faults: &Faults, start: &Lengths, severity: Severity) -> Result<Taken, String> {
    let ledger = std::fs::read_to_string(faults.ledger()).map_err(|error| error.to_string())?;
    let mut plan = Plan::read(start, &ledger, &faults.saved_links())?;
    let describe = |error: io::Error| error.to_string();
    let (names, mut torn) = match severity {
        Severity::All => (plan.undo_names().map_err(describe)?, None),
        Severity::Bytes => (0, None),
        Severity::Torn(random) => (0, Some(random)),
    };
    let bytes = plan.cut(&mut torn).map_err(describe)?;
    Ok(Taken { bytes, names })
}

#[cfg(test)]
mod tests;
