//! Fingerprints of a group's state, for the comparison of replicas.
//!
//! `log entry ─► **fingerprint** ─► comparison in the broker`. A log entry marks the position, so
//! that all replicas take the fingerprint of the same state. A thread reads a snapshot of the store
//! while the group continues.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::mpsc::sync_channel;

use parking_lot::Mutex;
use sha2::{Digest as _, Sha256};

use crate::database::Family;
use crate::database::keys::user_prefix;
use crate::replica::snapshot::read_rows;
use crate::storage::Storage;

/// Fingerprints that a replica keeps, newest last.
const KEPT: usize = 8;
/// Maximum of fingerprints of one group in progress at a time. Further ones are refused.
const AT_A_TIME: usize = 2;

/// Fingerprint of a replica's state at one log index.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fingerprint {
    /// SHA-256 over all keys, values and events in their order, in hexadecimal.
    pub hash: String,
    /// Number of keys in the state.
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
                let _fixed = is_fixed.recv();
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

fn take(storage: &Storage, group: &str, fixed: impl FnOnce()) -> std::io::Result<Fingerprint> {
    let inner = &storage.inner;
    storage.write_collected(group)?;
    let snapshot = inner.db.snapshot();
    fixed();
    let mut hash = Sha256::new();
    let (mut keys, mut events) = (0, 0);
    let user = user_prefix(group);
    read_rows(storage, &snapshot, group, &mut |column, key, value| {
        match column {
            Family::Events => events += 1,
            _ if key.starts_with(&user) => keys += 1,
            _ => return Ok(true),
        }
        for part in [key, value] {
            hash.update(part.len().to_be_bytes());
            hash.update(part);
        }
        Ok(true)
    })?;
    let hash = hash.finalize();
    Ok(Fingerprint {
        hash: hash.iter().map(|byte| format!("{byte:02x}")).collect(),
        keys,
        events,
    })
}
