//! Former versions of fences, by which late positions are judged.
//!
//! `meta log ─► **versions** ─► repair`. The meta group keeps what each revision has replaced, once
//! for all shards. The fences of an earlier revision are the present ones with those changes
//! undone.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_geo_engine::{Fence, FenceIndex, GROUP_MEMBERS, GroupMembers, JsonMembers};
use prost::Message as _;

use crate::fences::FenceStore;
use crate::keys;
use crate::log;
use crate::store::{Reads, Writes};

/// A change is forgotten at the first change after this time, which is longer than any
/// `geo.max_late`; or earlier, when all have this size. Older positions are then judged by the
/// oldest fences that are known.
const KEPT_MS: i64 = 32 * 24 * 3_600_000;
const BYTES_MAX: usize = 64 << 20;
/// Size of a change in memory, without its fences.
const CHANGE_BYTES: usize = 1 << 10;
/// Number of former revisions whose index a reader keeps.
const INDEXES_MAX: usize = 8;

/// One revision of the fences, as the way back from it.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct FenceUndo {
    pub(crate) revision: u64,
    pub(crate) at_ms: i64,
    /// Sorted by id. A fence that was put again as it was is missing.
    pub(crate) formers: Vec<log::FormerFence>,
}

impl FenceUndo {
    /// The fences that differ between `before` and `after`, of those with these ids.
    pub(crate) fn between<'a>(
        (before, after): (&FenceStore, &FenceStore),
        ids: impl Iterator<Item = &'a str>,
    ) -> Self {
        let mut ids: Vec<&str> = ids.collect();
        ids.sort_unstable();
        ids.dedup();
        let former = |id: &str| {
            let [old, new] = [before, after].map(|fences| fences.get(id).map(|(record, _)| record));
            let texts = [old, new].map(|record| record.map(|record| &record.feature_json));
            (texts[0] != texts[1]).then(|| log::FormerFence {
                id: id.to_owned(),
                record: old.cloned(),
            })
        };
        FenceUndo {
            revision: after.revision,
            at_ms: 0,
            formers: ids.into_iter().filter_map(former).collect(),
        }
    }

    /// The stored changes, oldest first.
    pub(crate) fn read_all(store: &dyn Reads) -> Vec<Self> {
        let mut changes: Vec<FenceUndo> = Vec::new();
        store.scan(keys::FENCE_VERSION, &mut |key, value| {
            let revision = <[u8; 8]>::try_from(&key[keys::FENCE_VERSION.len()..]);
            match (revision, value.try_into(), changes.last_mut()) {
                (Ok(revision), Ok(at_ms), _) => changes.push(FenceUndo {
                    revision: u64::from_be_bytes(revision),
                    at_ms: i64::from_be_bytes(at_ms),
                    formers: Vec::new(),
                }),
                (.., Some(change)) => change.formers.extend(log::FormerFence::decode(value)),
                (.., None) => {}
            }
        });
        changes
    }

    pub(crate) fn bytes(&self) -> usize {
        let formers = self.formers.iter().map(|former| former.encoded_len());
        CHANGE_BYTES + formers.sum::<usize>()
    }

    /// Writes a row with the time, and one for each fence.
    pub(crate) fn write(&self, writes: &mut dyn Writes) {
        let key = key_of(self.revision);
        writes.put(&key, &self.at_ms.to_be_bytes());
        for former in &self.formers {
            writes.put(
                &[&key, former.id.as_bytes()].concat(),
                &former.encode_to_vec(),
            );
        }
    }

    pub(crate) fn delete(&self, writes: &mut dyn Writes) {
        let key = key_of(self.revision);
        writes.delete(&key);
        for former in &self.formers {
            writes.delete(&[&key, former.id.as_bytes()].concat());
        }
    }
}

/// A former fence without these devices in its groups; `None` if it has none of them.
fn without_members(
    former: &log::FormerFence,
    devices: &BTreeSet<&String>,
) -> Option<log::FenceRecord> {
    let record = former.record.as_ref()?;
    if devices.is_empty() || !record.feature_json.contains(GROUP_MEMBERS) {
        return None;
    }
    let mut feature = JsonMembers::read(&record.feature_json).ok()?;
    let mut members: GroupMembers = serde_json::from_str(feature.get(GROUP_MEMBERS)?).ok()?;
    let count = members.devices.len();
    members.devices.retain(|device| !devices.contains(device));
    if members.devices.len() == count {
        return None;
    }
    feature.set(GROUP_MEMBERS, serde_json::to_string(&members).ok()?);
    Some(log::FenceRecord {
        feature_json: feature.to_string(),
        ..record.clone()
    })
}

fn key_of(revision: u64) -> Vec<u8> {
    [keys::FENCE_VERSION, &revision.to_be_bytes()].concat()
}

/// The latest changes of the fences, oldest first.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct FenceVersions {
    changes: VecDeque<Arc<FenceUndo>>,
    bytes: usize,
}

impl FenceVersions {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let changes = FenceUndo::read_all(store);
        FenceVersions {
            bytes: changes.iter().map(FenceUndo::bytes).sum(),
            changes: changes.into_iter().map(Arc::new).collect(),
        }
    }

    /// Adds the newest change. Returns those that are forgotten for it, which may include itself.
    pub(crate) fn add(&mut self, change: Arc<FenceUndo>) -> Vec<Arc<FenceUndo>> {
        let oldest_ms = change.at_ms - KEPT_MS;
        self.bytes += change.bytes();
        self.changes.push_back(change);
        let mut forgotten = Vec::new();
        while let Some(first) =
            (self.changes).pop_front_if(|first| first.at_ms < oldest_ms || self.bytes > BYTES_MAX)
        {
            self.bytes -= first.bytes();
            forgotten.push(first);
        }
        forgotten
    }

    /// Applies [`log::EraseFormerFences`].
    pub(crate) fn erase(&mut self, erase: &log::EraseFormerFences, writes: &mut dyn Writes) {
        let devices = BTreeSet::from_iter(&erase.devices);
        let is_removed = |former: &log::FormerFence| {
            (erase.id_prefix.as_ref()).is_some_and(|prefix| former.id.starts_with(prefix))
        };
        for change in &mut self.changes {
            let edited = Vec::from_iter(
                change
                    .formers
                    .iter()
                    .map(|one| without_members(one, &devices)),
            );
            if edited.iter().all(Option::is_none) && !change.formers.iter().any(is_removed) {
                continue;
            }
            let change = Arc::make_mut(change);
            self.bytes -= change.bytes();
            change.delete(writes);
            for (former, edited) in change.formers.iter_mut().zip(edited) {
                former.record = edited.or(former.record.take());
            }
            change.formers.retain(|former| !is_removed(former));
            change.write(writes);
            self.bytes += change.bytes();
        }
    }

    /// The newest revision that is known.
    #[must_use]
    pub fn newest(&self) -> Option<u64> {
        self.changes.back().map(|change| change.revision)
    }
}

/// The fences of a shard, now and at earlier revisions.
#[derive(Debug, Default)]
pub struct FencesByTime {
    present: Arc<FenceIndex>,
    revision: u64,
    versions: FenceVersions,
    indexes: BTreeMap<u64, Arc<FenceIndex>>,
}

impl FencesByTime {
    /// `fences` are those of the shard, and `versions` those of the meta group.
    #[must_use]
    pub fn new(fences: &FenceStore, versions: FenceVersions) -> Self {
        FencesByTime {
            present: fences.index(),
            revision: fences.revision,
            versions,
            indexes: BTreeMap::new(),
        }
    }

    /// The same fences at all times.
    pub(crate) fn always(present: Arc<FenceIndex>) -> Self {
        FencesByTime {
            present,
            ..Default::default()
        }
    }

    /// The present revision.
    #[must_use]
    pub fn revision(&self) -> u64 {
        self.revision
    }

    /// The revision at a time, or the oldest one that is known.
    pub(crate) fn revision_at(&self, ts_ms: i64) -> u64 {
        let changes = &self.versions.changes;
        match changes.get(changes.partition_point(|change| change.at_ms <= ts_ms)) {
            Some(next) => next.revision - 1,
            None => self.revision,
        }
    }

    /// When a revision was made, if that is known.
    pub(crate) fn changed_ms(&self, revision: u64) -> Option<i64> {
        let changes = &self.versions.changes;
        let at = changes.binary_search_by_key(&revision, |change| change.revision);
        at.ok().map(|at| changes[at].at_ms)
    }

    /// The fences of a revision.
    pub(crate) fn index(&mut self, revision: u64) -> Arc<FenceIndex> {
        if let Some(known) = self.indexes.get(&revision) {
            return Arc::clone(known);
        }
        let later = self.versions.changes.iter().rev();
        let later = later.take_while(|change| change.revision > revision);
        let later = later.filter(|change| change.revision <= self.revision);
        // The oldest change of a fence is inserted last.
        let formers = later.flat_map(|change| &change.formers);
        let mut undone = BTreeMap::new();
        undone.extend(formers.map(|former| (former.id.as_str(), &former.record)));
        if undone.is_empty() {
            return Arc::clone(&self.present);
        }
        let kept = self
            .present
            .iter()
            .filter(|fence| !undone.contains_key(fence.id()));
        let former = undone.values().copied().flatten().filter_map(|record| {
            Fence::from_record(&record.feature_json, record.rev, record.extended).ok()
        });
        let index = Arc::new(FenceIndex::new(
            kept.cloned().chain(former.map(Arc::new)).collect(),
        ));
        if self.indexes.len() >= INDEXES_MAX {
            self.indexes.pop_first();
        }
        self.indexes.insert(revision, Arc::clone(&index));
        index
    }
}
