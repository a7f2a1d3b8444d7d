//! Fingerprints of a group's state, for the comparison of replicas.
//!
//! `log entry ─► **fingerprint** ─► comparison in the broker`. A log entry marks the position, so
//! that all replicas take the fingerprint of the same state. A thread reads a snapshot of the store
//! while the group continues. Of the sections, it reads the last one and those whose turn it is.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use parking_lot::Mutex;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use crate::database::Family;
use crate::database::keys::{COMPARISONS, SECTION, USER, prefix, starting_with};
use crate::database::sections::{StateAt, user_key};
use crate::long_work::in_place;
use crate::priority;
use crate::replica::snapshot::read_rows;
use crate::storage::{StateWrites, Storage};

/// Fingerprints that a replica keeps, newest last.
const KEPT: usize = 8;
/// Maximum of fingerprints of one group in progress at a time. Further ones are refused.
const AT_A_TIME: usize = 2;
/// Each section is read once in so many comparisons: once a week, at four comparisons a day.
const TURNS: u64 = 28;

/// Fingerprint of a replica's state at one log index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// SHA-256 over the keys, values and events in their order, in hexadecimal.
    pub hash: String,
    /// Number of keys of the state that were read.
    pub keys: u64,
    /// Number of events in the event log.
    pub events: u64,
}

/// Progress of a fingerprint.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FingerprintOf {
    /// This replica has not reached that entry, or has already dropped its fingerprint.
    Unknown,
    /// The fingerprint is in progress.
    Pending,
    /// The fingerprint failed, with the error of the store.
    Failed(String),
    /// The fingerprint is complete.
    Taken(Fingerprint),
}

/// The newest fingerprints of one group on this node.
#[derive(Debug, Clone, Default)]
pub(crate) struct Fingerprints(Arc<Mutex<VecDeque<(u64, FingerprintOf)>>>);

impl Fingerprints {
    pub(crate) fn at(&self, index: u64) -> FingerprintOf {
        let kept = self.0.lock();
        let found = kept.iter().find(|(at, _)| *at == index);
        found.map_or(FingerprintOf::Unknown, |(_, of)| of.clone())
    }

    /// Takes the fingerprint of the current state in the store. Returns as soon as the store may
    /// change.
    pub(crate) fn take(&self, storage: &Storage, group: &str, index: u64) {
        {
            let mut kept = self.0.lock();
            let pending = kept.iter().filter(|(_, of)| *of == FingerprintOf::Pending);
            let of = if pending.count() < AT_A_TIME {
                FingerprintOf::Pending
            } else {
                FingerprintOf::Failed("too many comparisons are running".to_owned())
            };
            let refused = of != FingerprintOf::Pending;
            kept.push_back((index, of));
            if kept.len() > KEPT {
                kept.pop_front();
            }
            if refused {
                return;
            }
        }
        let (own, storage, group) = (self.clone(), storage.clone(), group.to_owned());
        let (fixed, is_fixed) = sync_channel(1);
        let thread = std::thread::Builder::new().name("fingerprint".to_owned());
        let spawned = thread.spawn(move || {
            let taken = take(&storage, &group, || {
                // `take` waits for this message, or for the end of this thread.
                let _waiting = fixed.send(());
            });
            // The reader of the result may end the process, so this thread must not close the store
            // afterwards.
            drop(storage);
            own.set(
                index,
                match taken {
                    Ok(fingerprint) => FingerprintOf::Taken(fingerprint),
                    Err(error) => FingerprintOf::Failed(error.to_string()),
                },
            );
        });
        match spawned {
            Ok(_) => {
                let _fixed = in_place(|| is_fixed.recv());
            }
            Err(error) => self.set(index, FingerprintOf::Failed(error.to_string())),
        }
    }

    fn set(&self, index: u64, of: FingerprintOf) {
        let mut kept = self.0.lock();
        if let Some(found) = kept.iter_mut().find(|(at, _)| *at == index) {
            found.1 = of;
        }
    }
}

/// Counts a comparison in the state, so that all replicas agree on the sections whose turn it is.
/// Without sections nothing is written, since nodes of release 0.3 would not count.
pub(crate) fn count_comparison(
    storage: &Storage,
    group: &str,
    writes: &mut StateWrites,
) -> io::Result<()> {
    // These reads leave the deferred rows, whose write would stop the group.
    let (store, group) = (&storage.inner, storage.inner.collected.of(group));
    let mut has_sections = false;
    store.scan_current(&group, starting_with(SECTION), false, &mut |_, _| {
        has_sections = true;
        false
    })?;
    if has_sections {
        let count = store.current_row(&group, COMPARISONS)?.unwrap_or_default();
        writes.put_comparisons(u64::decode(&count[..])? + 1);
    }
    Ok(())
}

/// The beginnings of the keys that this comparison leaves out.
fn skipped_sections(state: &StateAt<'_>) -> io::Result<Vec<Vec<u8>>> {
    let turn = state.record::<u64>(COMPARISONS, &[])?.unwrap_or(0) % TURNS;
    let mut skipped = Vec::new();
    for (age, section) in state.sections()?.iter().rev().enumerate() {
        // The prefix as a number, so that neighbouring sections have different turns.
        let bytes = section.prefix.iter();
        let own_turn = bytes.fold(0, |rest, byte| (rest * 256 + u64::from(*byte)) % TURNS);
        if age > 0 && own_turn != turn {
            skipped.push(user_key(&section.prefix));
        } else if !section.is_whole {
            return Err(io::Error::other("the replica still copies its history"));
        }
    }
    Ok(skipped)
}

fn take(storage: &Storage, group: &str, fixed: impl FnOnce()) -> io::Result<Fingerprint> {
    let (store, prefix) = (&*storage.inner, &prefix(group)[..]);
    let moment = &store.paced_moment_of(&store.collected.of(group), fixed)?;
    // Not earlier, because readers of the group have waited until now.
    if let Err(error) = priority::lower_for_this_thread(priority::BACKGROUND_NICE_INCREMENT) {
        tracing::warn!(group, %error, "Could not lower the priority of a comparison; it may delay PUBACKs");
    }
    let mut hash = Sha256::new();
    let (mut keys, mut events) = (0, 0);
    let skipped = skipped_sections(&StateAt {
        store,
        moment,
        prefix,
    })?;
    let mut add = |column, key: &[u8], value: &[u8]| {
        match column {
            Family::Events => events += 1,
            _ if key.starts_with(&[USER]) => keys += 1,
            _ => return Ok(true),
        }
        hash.update((prefix.len() + key.len()).to_be_bytes());
        for part in [prefix, key, &value.len().to_be_bytes(), value] {
            hash.update(part);
        }
        Ok(true)
    };
    read_rows(storage, moment, group, skipped, &mut add)?;
    let hash = hash.finalize();
    Ok(Fingerprint {
        hash: hash.iter().map(|byte| format!("{byte:02x}")).collect(),
        keys,
        events,
    })
}

#[cfg(test)]
mod tests {
    use rustix::process::getpriority_process;

    use super::*;
    use crate::StorageOptions;

    #[test]
    fn the_priority_is_lowered_only_when_the_group_no_longer_waits() {
        let nice = || getpriority_process(None).unwrap();
        let (own, folder) = (nice(), tempfile::tempdir().unwrap());
        let storage = Storage::open(folder.path(), StorageOptions::default()).unwrap();
        let reader = std::thread::spawn(move || {
            take(&storage, "group", || assert_eq!(nice(), own)).unwrap();
            nice()
        });
        assert_eq!(reader.join().unwrap(), (own + 10).min(19));
        assert_eq!(nice(), own);
    }
}
