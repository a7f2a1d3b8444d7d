//! The fences that this shard applies to positions, and the sets of fences that the shards of a
//! node share.
//!
//! The meta group decides which fences exist. Each change reaches a shard as an entry of the
//! shard's own log, so that all replicas evaluate a position with the same fences.
//!
//! The result of an entry must not depend on the other shards of the node. So a shard takes a
//! shared set only if its own entry makes the same fences. Equal revisions do not prove that: after
//! `cluster recover`, the meta group can use a revision a second time. The locks here guard only
//! these caches, and no result depends on their content.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, Weak};

use meridian_geo_engine::{Fence, FenceIndex};
use meridian_proto::v1;
use prost::Message as _;

use crate::shared_map::SharedMap;
use crate::store::Reads;
use crate::{keys, log};

/// Limits of the newest sets that are kept for shards that are a few changes behind, and of the
/// fences in them. The newest set is always kept.
const RECENT_MAX: usize = 10;
const RECENT_FENCES_MAX: usize = 100_000;

/// The fences of a node. The meta group and all shards share them, so each fence is parsed once,
/// and each set of fences is indexed once.
#[derive(Debug, Clone, Default)]
pub struct FenceCatalog(Arc<Mutex<Catalog>>);

#[derive(Debug, Default)]
struct Catalog {
    /// By revision.
    sets: HashMap<u64, Weak<FenceSet>>,
    /// By id and revision.
    fences: HashMap<(String, u64), Weak<PersistedFence>>,
    /// Number of `fences` after unused ones were last removed.
    used: usize,
    /// The newest sets, built before the first shard needs them.
    recent: VecDeque<Arc<FenceSet>>,
}

impl FenceCatalog {
    fn lock(&self) -> MutexGuard<'_, Catalog> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn set(&self, revision: u64) -> Option<Arc<FenceSet>> {
        self.lock().sets.get(&revision).and_then(Weak::upgrade)
    }

    /// Returns the known set of the revision if it has the same fences, or else `set`.
    fn share(&self, revision: u64, set: FenceSet) -> Arc<FenceSet> {
        let mut catalog = self.lock();
        let known = catalog.sets.get(&revision).and_then(Weak::upgrade);
        if let Some(known) = known.filter(|known| known.has_same_fences(&set)) {
            return known;
        }
        catalog.sets.retain(|_, set| set.strong_count() > 0);
        let set = Arc::new(set);
        catalog.sets.insert(revision, Arc::downgrade(&set));
        set
    }

    fn insert(&self, record: &log::FenceRecord, fences: &mut Fences) {
        // Fences are validated before they are proposed. If a record is invalid all the same, no
        // replica keeps it or the fence that it replaces: a replica that restarts finds only the
        // invalid record.
        match self.read(record) {
            Some(stored) => fences.insert(&record.id, stored),
            None => _ = fences.remove(record.id.as_str()),
        }
    }

    /// Parses a fence, unless the catalog has it. `None` if the record is no valid fence.
    fn read(&self, record: &log::FenceRecord) -> Option<Arc<PersistedFence>> {
        let key = (record.id.clone(), record.rev);
        let known = self.lock().fences.get(&key).and_then(Weak::upgrade);
        if let Some(stored) = known.filter(|stored| stored.record == *record) {
            return Some(stored);
        }
        let fence = Fence::from_record(&record.feature_json, record.rev, record.extended).ok()?;
        let stored = Arc::new(PersistedFence {
            record: record.clone(),
            fence: Arc::new(fence),
        });
        let mut catalog = self.lock();
        catalog.fences.insert(key, Arc::downgrade(&stored));
        if catalog.fences.len() > 2 * catalog.used + 1000 {
            catalog.fences.retain(|_, stored| stored.strong_count() > 0);
            catalog.used = catalog.fences.len();
        }
        Some(stored)
    }

    /// Keeps a new set until the shards need it.
    fn keep(&self, set: &Arc<FenceSet>) {
        let kept = (RECENT_FENCES_MAX / set.fences.len().max(1)).clamp(1, RECENT_MAX);
        // Dropped without the lock, because a set may be large.
        let _outdated: Vec<Arc<FenceSet>> = {
            let mut catalog = self.lock();
            catalog.recent.push_back(Arc::clone(set));
            let outdated = catalog.recent.len().saturating_sub(kept);
            catalog.recent.drain(..outdated).collect()
        };
    }
}

#[derive(Debug)]
struct PersistedFence {
    record: log::FenceRecord,
    fence: Arc<Fence>,
}

/// By id.
type Fences = SharedMap<Arc<PersistedFence>>;

/// The fences after a change. Shards with the same fences share one set.
#[derive(Debug, Default)]
struct FenceSet {
    fences: Fences,
    /// Size of all fences in one log entry.
    bytes: usize,
    index: OnceLock<Arc<FenceIndex>>,
    /// `None` if a record of the change was invalid, or if the set was read from the store.
    origin: Option<FenceSetOrigin>,
    /// The last attached change of this set, so that only the first shard decodes it.
    attached: Mutex<Option<(String, FenceOutcome<Weak<FenceSet>>)>>,
}

/// The result of a change.
#[derive(Debug)]
pub(crate) struct FenceOutcome<Fences = FenceStore> {
    pub(crate) after: Fences,
    /// The change without its fences.
    pub(crate) header: log::PutFences,
    /// The fences that it deletes, by id.
    pub(crate) gone: Arc<[v1::FenceRef]>,
}

impl<Fences> FenceOutcome<Fences> {
    fn with<Other>(&self, after: Other) -> FenceOutcome<Other> {
        FenceOutcome {
            after,
            header: self.header.clone(),
            gone: Arc::clone(&self.gone),
        }
    }
}

/// The change that has made a set.
#[derive(Debug)]
struct FenceSetOrigin {
    before: Weak<FenceSet>,
    replace_all: bool,
    removes: Vec<String>,
    upserts: Vec<Arc<PersistedFence>>,
}

impl FenceSet {
    fn new(fences: Fences, origin: Option<FenceSetOrigin>) -> Self {
        let records = fences.values().map(|stored| &stored.record);
        FenceSet {
            bytes: records.map(bytes_in_log).sum(),
            fences,
            index: OnceLock::new(),
            origin,
            attached: Mutex::default(),
        }
    }

    /// The fences that `put` makes of these.
    fn after(self: &Arc<Self>, put: &log::PutFences, catalog: &FenceCatalog) -> FenceSet {
        let mut fences = match put.replace_all {
            true => Fences::default(),
            false => self.fences.clone(),
        };
        for id in &put.removes {
            fences.remove(id.as_str());
        }
        for record in &put.upserts {
            catalog.insert(record, &mut fences);
        }
        let ids = put.upserts.iter().map(|record| record.id.as_str());
        let upserts: Option<Vec<_>> = ids.map(|id| fences.get(id).cloned()).collect();
        let origin = upserts.map(|upserts| FenceSetOrigin {
            before: Arc::downgrade(self),
            replace_all: put.replace_all,
            removes: put.removes.clone(),
            upserts,
        });
        FenceSet::new(fences, origin)
    }

    /// Whether this set is known to be what `put` makes of `before`. Costs as much as the change.
    fn is_after(&self, before: &Arc<FenceSet>, put: &log::PutFences) -> bool {
        self.origin.as_ref().is_some_and(|origin| {
            let records = origin.upserts.iter().map(|stored| &stored.record);
            origin.replace_all == put.replace_all
                && (put.replace_all || Weak::as_ptr(&origin.before) == Arc::as_ptr(before))
                && origin.removes == put.removes
                && records.eq(&put.upserts)
        })
    }

    /// The fences that `put` replaces or deletes, by id.
    fn changed_by(&self, put: &log::PutFences) -> Vec<&Arc<PersistedFence>> {
        if put.replace_all {
            return self.fences.values().collect();
        }
        let upserts = put.upserts.iter().map(|record| &record.id);
        let ids: BTreeSet<&String> = put.removes.iter().chain(upserts).collect();
        let fences = ids.into_iter().map(|id| self.fences.get(id.as_str()));
        fences.flatten().collect()
    }

    fn has_same_fences(&self, other: &FenceSet) -> bool {
        let mut pairs = self.fences.values().zip(other.fences.values());
        self.fences.len() == other.fences.len()
            && pairs.all(|(one, other)| Arc::ptr_eq(one, other) || one.record == other.record)
    }
}

/// Size of a fence in [`log::PutFences`], with the tag and the length before it.
fn bytes_in_log(record: &log::FenceRecord) -> usize {
    let bytes = record.encoded_len();
    1 + prost::length_delimiter_len(bytes) + bytes
}

/// All fences of one revision.
#[derive(Debug, Clone, Default)]
pub struct FenceStore {
    set: Arc<FenceSet>,
    /// The meta group's revision of these fences.
    pub revision: u64,
    catalog: FenceCatalog,
}

impl FenceStore {
    pub(crate) fn restore(store: &dyn Reads, revision: u64, catalog: FenceCatalog) -> Self {
        Self::of_records(store, catalog).restored(revision, None)
    }

    /// The fences that have records of their own in `store`.
    pub(crate) fn of_records(store: &dyn Reads, catalog: FenceCatalog) -> Self {
        let mut fences = Fences::default();
        store.scan(keys::FENCE, &mut |_, value| {
            if let Ok(record) = log::FenceRecord::decode(value) {
                catalog.insert(&record, &mut fences);
            }
        });
        FenceStore {
            set: Arc::new(FenceSet::new(fences, None)),
            revision: 0,
            catalog,
        }
    }

    /// The fences of `revision`: those of [`FenceStore::of_records`], and a `later` change.
    pub(crate) fn restored(self, revision: u64, later: Option<&log::PutFences>) -> Self {
        let fences = match later {
            Some(put) => self.set.after(put, &self.catalog).fences,
            None => self.set.fences.clone(),
        };
        FenceStore {
            set: self.catalog.share(revision, FenceSet::new(fences, None)),
            revision,
            catalog: self.catalog,
        }
    }

    /// Whether a change is newer than the fences here, and no revision between them is missing. If
    /// one is missing, the shard gets all fences.
    fn takes(&self, put: &log::PutFences) -> bool {
        put.revision > self.revision && (put.replace_all || put.revision == self.revision + 1)
    }

    fn with_set(&self, set: Arc<FenceSet>, revision: u64) -> Self {
        FenceStore {
            set,
            revision,
            catalog: self.catalog.clone(),
        }
    }

    /// The fences after a change, with their index. `None` if the change has no effect.
    pub(crate) fn after(&self, put: &log::PutFences) -> Option<FenceOutcome> {
        if !self.takes(put) {
            return None;
        }
        let known = self.catalog.set(put.revision);
        let known = known.filter(|known| known.is_after(&self.set, put));
        let set = known.unwrap_or_else(|| {
            let set = self.set.after(put, &self.catalog);
            self.catalog.share(put.revision, set)
        });
        let after = self.with_set(set, put.revision);
        let _built = after.index_after(self.set.index.get().map(|index| &**index));
        let changed = self.set.changed_by(put).into_iter();
        let gone = changed.filter(|stored| after.get(&stored.record.id).is_none());
        let gone = gone.map(|stored| v1::FenceRef {
            id: stored.record.id.clone(),
            name: stored.fence.name().to_owned(),
            rev: stored.fence.rev(),
        });
        Some(FenceOutcome {
            gone: gone.collect(),
            header: log::PutFences {
                revision: put.revision,
                replace_all: put.replace_all,
                seed: put.seed,
                ..Default::default()
            },
            after,
        })
    }

    /// Like [`FenceStore::after`]. The other shards with these fences wait for the first one, and
    /// take its result.
    pub(crate) fn after_attached(&self, attached: &log::AttachedFences) -> Option<FenceOutcome> {
        if attached.id.is_empty() {
            return None;
        }
        let last = self.set.attached.lock();
        let mut last = last.unwrap_or_else(PoisonError::into_inner);
        if let Some((_, known)) = last.as_ref().filter(|(id, _)| *id == attached.id)
            && let Some(set) = known.after.upgrade()
        {
            let after = self.with_set(set, known.header.revision);
            return self.takes(&known.header).then(|| known.with(after));
        }
        let outcome = self.after(&log::PutFences::decode(attached.change.clone()).ok()?)?;
        let set = Arc::downgrade(&outcome.after.set);
        *last = Some((attached.id.clone(), outcome.with(set)));
        Some(outcome)
    }

    pub(crate) fn ids(&self) -> Vec<Arc<str>> {
        self.set
            .fences
            .iter()
            .map(|(id, _)| Arc::clone(id))
            .collect()
    }

    /// Keeps the fences for the shards of this node, so that none of them builds the set again.
    pub(crate) fn keep_for_shards(&self) {
        self.catalog.keep(&self.set);
    }

    /// Whether both are the same set of the same revision.
    pub(crate) fn is_same(&self, other: &FenceStore) -> bool {
        Arc::ptr_eq(&self.set, &other.set) && self.revision == other.revision
    }

    /// All fences as one change. `seed`: as in [`log::PutFences`].
    #[must_use]
    pub fn as_change(&self, seed: bool) -> log::PutFences {
        log::PutFences {
            revision: self.revision,
            upserts: self.records().cloned().collect(),
            replace_all: true,
            seed,
            ..Default::default()
        }
    }

    /// Panics if a fence is listed under another id, or if the size is wrong.
    pub(crate) fn check(&self) {
        let mut bytes = 0;
        for (id, stored) in self.set.fences.iter() {
            assert_eq!(**id, *stored.record.id);
            bytes += bytes_in_log(&stored.record);
        }
        assert_eq!(self.set.bytes, bytes, "the size of all fences");
    }

    /// The index of these fences.
    #[must_use]
    pub fn index(&self) -> Arc<FenceIndex> {
        self.index_after(None)
    }

    fn index_after(&self, before: Option<&FenceIndex>) -> Arc<FenceIndex> {
        let build = || {
            let fences = self.set.fences.values();
            let fences = fences.map(|stored| Arc::clone(&stored.fence));
            Arc::new(FenceIndex::after(before, fences.collect()))
        };
        Arc::clone(self.set.index.get_or_init(build))
    }

    /// Size of all fences, in bytes. A shard can get them as one log entry.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.set.bytes
    }

    /// The same after `change`.
    #[must_use]
    pub fn bytes_after(&self, change: &log::PutFences) -> usize {
        let added: usize = change.upserts.iter().map(bytes_in_log).sum();
        if change.replace_all {
            return added;
        }
        let changed = self.set.changed_by(change).into_iter();
        let replaced: usize = changed.map(|stored| bytes_in_log(&stored.record)).sum();
        self.set.bytes - replaced + added
    }

    /// The fence `id`.
    #[must_use]
    pub fn get(&self, id: &str) -> Option<(&log::FenceRecord, &Arc<Fence>)> {
        let stored = self.set.fences.get(id)?;
        Some((&stored.record, &stored.fence))
    }

    /// All fences, sorted by id.
    pub fn iter(&self) -> impl Iterator<Item = &Arc<Fence>> {
        self.set.fences.values().map(|stored| &stored.fence)
    }

    /// The records of all fences, sorted by id.
    pub fn records(&self) -> impl Iterator<Item = &log::FenceRecord> {
        self.set.fences.values().map(|stored| &stored.record)
    }

    /// Number of fences.
    #[must_use]
    pub fn len(&self) -> usize {
        self.set.fences.len()
    }

    /// Whether there are no fences.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.set.fences.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::prepared_fences::PreparedFences;
    use crate::store::MemoryStore;

    /// Makes a change, and returns the names of the deleted fences.
    fn change(
        fences: &mut FenceStore,
        put: &log::PutFences,
        store: &mut MemoryStore,
    ) -> Vec<String> {
        let mut prepared = PreparedFences::new(fences.clone(), put.clone());
        assert!(prepared.make(fences));
        prepared.write(store);
        prepared
            .gone
            .iter()
            .map(|fence| fence.name.clone())
            .collect()
    }

    fn put(revision: u64, ids: &[&str]) -> log::PutFences {
        let record = |id: &&str| log::FenceRecord {
            id: (*id).to_owned(),
            feature_json: format!(
                r#"{{"type":"Feature","id":"{id}","properties":{{"radius_m":5}},"geometry":{{"type":"Point","coordinates":[24,60]}}}}"#
            ),
            rev: revision,
            extended: true,
        };
        log::PutFences {
            revision,
            upserts: ids.iter().map(record).collect(),
            ..Default::default()
        }
    }

    #[test]
    fn a_shard_keeps_the_fences_of_its_log_although_another_has_others_of_that_revision() {
        let catalog = FenceCatalog::default();
        let mut store = MemoryStore::default();
        let mut shards = ["a", "b"].map(|id| (id, FenceStore::restore(&store, 0, catalog.clone())));
        for (id, fences) in &mut shards {
            change(fences, &put(1, &[*id]), &mut store);
        }
        for (id, fences) in &shards {
            let index = fences.index();
            let ids: Vec<&str> = index.iter().map(|fence| fence.id()).collect();
            assert_eq!(ids, [*id]);
        }
    }

    #[test]
    fn a_node_builds_each_set_once_also_for_shards_that_are_behind() {
        let catalog = FenceCatalog::default();
        let empty = || FenceStore::restore(&MemoryStore::default(), 0, catalog.clone());
        let (mut meta, mut behind, mut added) = (empty(), empty(), empty());
        let mut store = MemoryStore::default();
        let removal = log::PutFences {
            revision: 3,
            removes: vec!["a".to_owned()],
            ..Default::default()
        };
        let changes = [put(1, &["a", "b"]), put(2, &["b"]), removal];
        let mut sets = Vec::new();
        for put in &changes {
            let mut prepared = PreparedFences::next_revision(meta.clone(), put.clone());
            assert!(prepared.make(&mut meta));
            sets.push(Arc::downgrade(&meta.set));
        }
        for (put, set) in changes.iter().zip(&sets) {
            change(&mut behind, put, &mut store);
            assert!(Weak::ptr_eq(&Arc::downgrade(&behind.set), set));
        }
        change(&mut added, &meta.as_change(false), &mut store);
        let restarted = FenceStore::restore(&store, 3, catalog.clone());
        for fences in [added, restarted] {
            assert!(Arc::ptr_eq(&fences.set, &meta.set));
        }
    }

    #[test]
    fn only_the_first_shard_of_a_node_decodes_an_attached_change() {
        let catalog = FenceCatalog::default();
        let empty = || FenceStore::restore(&MemoryStore::default(), 0, catalog.clone());
        let (first, second) = (empty(), empty());
        let mut attached = log::AttachedFences {
            id: "one".to_owned(),
            change: put(1, &["a"]).encode_to_vec().into(),
        };
        let made = first.after_attached(&attached).expect("a change");
        attached.change = "not read".into();
        let taken = second.after_attached(&attached).expect("a change");
        assert!(taken.after.is_same(&made.after));
        attached.id = "two".to_owned();
        assert!(second.after_attached(&attached).is_none());
    }

    #[test]
    fn the_size_of_all_fences_is_known_before_a_change() {
        let (mut fences, mut store) = (FenceStore::default(), MemoryStore::default());
        let mut mixed = put(2, &["b", "d"]);
        mixed.removes = vec!["a".to_owned(), "b".to_owned(), "unknown".to_owned()];
        let all = log::PutFences {
            replace_all: true,
            ..put(3, &["e"])
        };
        for put in [put(1, &["a", "b", "c"]), mixed, all] {
            let expected = fences.bytes_after(&put);
            change(&mut fences, &put, &mut store);
            let everything = log::PutFences {
                upserts: fences.records().cloned().collect(),
                ..Default::default()
            };
            assert_eq!(everything.encoded_len(), expected);
            assert_eq!(fences.bytes(), expected);
        }
    }

    #[test]
    fn the_names_of_deleted_fences_are_returned_by_id() {
        let (mut fences, mut store) = (FenceStore::default(), MemoryStore::default());
        let mut gone = |put: &log::PutFences| change(&mut fences, put, &mut store);
        assert!(gone(&put(1, &["d", "c", "b", "a"])).is_empty());
        let mut unreadable = put(2, &["b"]);
        unreadable.upserts[0].feature_json = "no fence".to_owned();
        unreadable.removes = ["c", "unknown", "a"].map(str::to_owned).to_vec();
        assert_eq!(gone(&unreadable), ["a", "b", "c"]);
        let all = log::PutFences {
            replace_all: true,
            ..put(3, &["e"])
        };
        assert_eq!(gone(&all), ["d"]);
    }

    /// Connections wait for the state meanwhile, and 100,000 fences take long to free.
    #[test]
    fn a_state_that_makes_a_prepared_change_frees_no_fences() {
        let (mut fences, mut store) = (FenceStore::default(), MemoryStore::default());
        change(&mut fences, &put(1, &["a"]), &mut store);
        let (set, index) = (Arc::downgrade(&fences.set), Arc::downgrade(&fences.index()));
        let all = log::PutFences {
            replace_all: true,
            ..put(2, &["b"])
        };
        let mut prepared = PreparedFences::new(fences.clone(), all);
        assert!(prepared.make(&mut fences));
        assert!(fences.get("a").is_none() && fences.get("b").is_some());
        let is_there = || (set.strong_count() > 0, index.strong_count() > 0);
        assert_eq!(is_there(), (true, true));
        drop(prepared);
        assert_eq!(is_there(), (false, false));
    }
}
