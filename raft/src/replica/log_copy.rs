//! The part of a group in a continuous copy of its log: reads entries, and keeps them until the
//! copy has them.
//!
//! `log store ─► **log copy** ─► the application, which stores the entries elsewhere`. A copy that
//! fails must not fill the disk. So the entries are purged in spite of it above a limit, and when
//! the disk is low on space. The copy then has a gap.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_proto::raft::v1;
use openraft::entry::RaftEntry as _;
use prost::Message as _;

use crate::codec;
use crate::database::keys::prefix;
use crate::database::sections::StateAt;
use crate::database::space::SpaceLevel;
use crate::replica::log_store::LogStore;
use crate::replica::snapshot;
use crate::storage::Storage;

/// See the module. Cheap to clone.
#[derive(Clone)]
pub struct LogCopy {
    log: LogStore,
    /// The first entry that the copy lacks.
    uncopied: Arc<AtomicU64>,
    uncopied_bytes_max: u64,
}

/// Consecutive entries of a log.
#[derive(Debug)]
pub struct LogPart {
    /// The entry before them; `None` at the beginning of the log.
    pub previous: Option<v1::LogId>,
    /// At least one entry.
    pub entries: Vec<v1::Entry>,
}

impl LogCopy {
    pub(crate) fn new(log: LogStore, uncopied_bytes_max: u64) -> Self {
        LogCopy {
            log,
            uncopied: Arc::default(),
            uncopied_bytes_max,
        }
    }

    /// Keeps the entries from `index` on, because the copy lacks them. Until the first call, all
    /// entries are kept.
    pub fn keep_from(&self, index: u64) {
        self.uncopied.store(index, Ordering::Relaxed);
    }

    /// Reads the entries from `first` to `last`, which must be applied on this node: as many as fit
    /// into `bytes_max`, but at least one. `None` if the log no longer has `first`. Blocks.
    ///
    /// # Errors
    /// The store cannot be read.
    pub fn read(&self, first: u64, last: u64, bytes_max: usize) -> io::Result<Option<LogPart>> {
        let previous = match first.checked_sub(1) {
            Some(index) => {
                let kept = self.log.entries(index, first, 0)?;
                let id = kept.first().map(|entry| entry.log_id());
                match id.or(self.log.purged()).filter(|id| id.index() == index) {
                    Some(id) => Some(codec::id_to_disk(&id)),
                    None => return Ok(None),
                }
            }
            None => None,
        };
        let entries = self.log.entries(first, last + 1, bytes_max)?;
        // The log may have been purged meanwhile.
        let consecutive = (first..).zip(&entries);
        let consecutive = consecutive.take_while(|(index, entry)| entry.log_id().index() == *index);
        let entries: Vec<v1::Entry> = consecutive
            .map(|(_, entry)| codec::entry_to_disk(entry))
            .collect();
        Ok((!entries.is_empty()).then_some(LogPart { previous, entries }))
    }

    /// The last entry that may be purged, if the state does not need those up to `unneeded`.
    pub(crate) fn purgeable(&self, unneeded: u64, space: SpaceLevel) -> Option<u64> {
        let kept_from = self.log.purged().map_or(0, |id| id.index() + 1);
        let uncopied = self.uncopied.load(Ordering::Relaxed).max(kept_from);
        let gives_up =
            || space > SpaceLevel::Ample || self.log.bytes_from(uncopied) > self.uncopied_bytes_max;
        match uncopied > unneeded || gives_up() {
            true => Some(unneeded),
            false => uncopied.checked_sub(1),
        }
    }
}

/// The last applied entry of each of `groups` on this node, all at one moment. `None` if one of
/// them has no complete state at the moment.
///
/// # Errors
/// The store cannot be read.
pub fn last_applied(
    storage: &Storage,
    groups: &[String],
) -> io::Result<Option<BTreeMap<String, v1::LogId>>> {
    let store = &*storage.inner;
    let (moment, deferred) = &store.applied_moment()?;
    let mut last_entries = BTreeMap::new();
    for group in groups {
        let prefix = &prefix(group)[..];
        let stored = StateAt {
            store,
            moment,
            prefix,
        };
        let last = match deferred.get(prefix) {
            Some(record) => v1::Applied::decode(&record[..])?.last,
            None => stored.last_applied()?,
        };
        let (Some(last), false) = (last, snapshot::is_installing(storage, moment, group)?) else {
            return Ok(None);
        };
        last_entries.insert(group.clone(), last);
    }
    Ok(Some(last_entries))
}
