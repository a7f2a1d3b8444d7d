//! Writes the changes of the fences into the log of a shard.
//!
//! `meta group ─► **fence changes** ─► the shard's log ─► review`.
//!
//! A large change is an attachment of the entry: a node encodes, stores and decodes it once for all
//! its shards.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use meridian_base::free_pages;
use meridian_geo_engine::Fence;
use meridian_raft::{Attachment, long_copy, long_work};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{FenceStore, MetaState, PreparedFences, ShardState, take_only_fences};
use parking_lot::Mutex;
use prost::Message as _;

use super::{Tracking, review};
use crate::shards::{CommandRefusal, Shard};

/// A change of at least this size is attached.
const ATTACHED_BYTES_MIN: usize = 16 << 10;

/// A change that a shard lacks.
enum Missed {
    Change(Arc<log::PutFences>),
    All(FenceStore),
}

impl Missed {
    fn bytes(&self) -> usize {
        match self {
            Missed::Change(put) => put.encoded_len(),
            Missed::All(fences) => fences.bytes(),
        }
    }

    fn encoded(&self) -> Vec<u8> {
        match self {
            Missed::Change(put) => put.encode_to_vec(),
            Missed::All(_) => self.to_change().encode_to_vec(),
        }
    }

    fn to_change(&self) -> log::PutFences {
        match self {
            Missed::Change(put) => (**put).clone(),
            Missed::All(fences) => fences.as_change(true),
        }
    }
}

/// The attachments that the shards of this node use at present, by revision and by whether they
/// have all fences. The meta group uses no revision twice in one process.
#[derive(Default)]
pub struct FenceAttachments(tokio::sync::Mutex<HashMap<(u64, bool), Weak<Attachment>>>);

impl FenceAttachments {
    async fn of(&self, missed: &Missed, bytes: usize) -> Arc<Attachment> {
        let key = match missed {
            Missed::Change(put) => (put.revision, false),
            Missed::All(fences) => (fences.revision, true),
        };
        let mut known = self.0.lock().await;
        known.retain(|_, attachment| attachment.strong_count() > 0);
        if let Some(attachment) = known.get(&key).and_then(Weak::upgrade) {
            return attachment;
        }
        let attachment = Arc::new(long_work(bytes, || attachment(missed.encoded())));
        known.insert(key, Arc::downgrade(&attachment));
        attachment
    }
}

/// The entry with a change, without the time that each leader adds.
fn attachment(change: Vec<u8>) -> Attachment {
    let attached = log::AttachedFences {
        id: Attachment::id_of(&change),
        change: change.into(),
    };
    let entry = log::Entry {
        commands: vec![log::Command {
            body: Some(Body::AttachedFences(attached)),
            connection: None,
        }],
        ..Default::default()
    };
    let encoded = entry.encode_to_vec();
    drop(entry);
    free_pages::release_after(encoded.len());
    Attachment::new(encoded.into())
}

/// Gives a shard that this node leads the fences of the meta group, and reviews its devices.
pub(super) async fn update(
    tracking: &Tracking,
    shard: &Shard,
    meta: &Mutex<MetaState>,
) -> Result<(), CommandRefusal> {
    let changes = missed(&shard.state, meta);
    // An unfinished review may concern any fence.
    let mut changed: Option<Vec<Arc<Fence>>> = (!shard.state.lock().is_reviewing()).then(Vec::new);
    for missed in changes {
        let ids = match &missed {
            Missed::Change(put) => review::changed_ids(put),
            Missed::All(_) => None,
        };
        let concerned = || Some(review::fences(&*shard.replica()?, ids.as_ref()?));
        let before = concerned();
        let revision = shard.state.lock().fences().revision;
        propose(tracking, shard, &missed).await?;
        // An earlier attempt may have made the change before `before` was read.
        let is_new = shard.state.lock().fences().revision > revision;
        let versions = before.zip(concerned()).filter(|_| is_new);
        changed = changed.zip(versions).map(|(mut all, (before, after))| {
            all.extend(before.into_iter().chain(after));
            all
        });
    }
    if !shard.state.lock().is_reviewing() || awaits_devices(tracking, shard) {
        return Ok(());
    }
    review::run(shard, changed.filter(|fences| !fences.is_empty())).await
}

/// Whether a new shard has yet to import devices that their former shard may not have reviewed: it
/// reviews none behind the seal. The review here must then come after the import.
fn awaits_devices(tracking: &Tracking, shard: &Shard) -> bool {
    let map = tracking.shards.map();
    if shard.outline().is_open() || map.all().any(|routed| routed == shard.index) {
        return false;
    }
    let revision = shard.outline().fences_revision();
    let has_reviewed = |source| {
        let source = tracking.shards.get(source).outline();
        source.fences_revision() >= revision
            && !source.is_reviewing()
            && source.sealed_at(&shard.name).is_none()
    };
    !map.sources(shard.index).into_iter().all(has_reviewed)
}

async fn propose(
    tracking: &Tracking,
    shard: &Shard,
    missed: &Missed,
) -> Result<(), CommandRefusal> {
    let bytes = missed.bytes();
    if bytes >= ATTACHED_BYTES_MIN {
        let attachment = tracking.fence_attachments.of(missed, bytes).await;
        // The shard finds this result when it applies the entry, so its positions do not wait while
        // the change is decoded and compared.
        let before = shard.state.lock().fences().clone();
        let all_bytes = bytes + before.bytes();
        let prepared = long_work(all_bytes, || {
            let mut entry =
                log::Entry::decode(attachment.bytes().clone()).expect("this node has encoded it");
            take_only_fences(&mut entry).map(|change| PreparedFences::new(before, change))
        });
        let proposed = shard.propose_attached(attachment).await;
        long_copy(all_bytes, || drop(prepared));
        return proposed;
    }
    let put = long_copy(bytes, || missed.to_change());
    shard.propose(Body::PutFences(put)).await.map(drop)
}

/// The changes that bring the fences of a shard up to date.
fn missed(shard: &Mutex<ShardState>, meta: &Mutex<MetaState>) -> Vec<Missed> {
    let (revision, has_long_journal) = {
        let state = shard.lock();
        (state.fences().revision, state.has_long_fence_journal())
    };
    let meta = meta.lock();
    if revision >= meta.fences().revision {
        return Vec::new();
    }
    match meta.since(revision).filter(|_| !has_long_journal) {
        Some(changes) => changes.into_iter().map(Missed::Change).collect(),
        None => vec![Missed::All(meta.fences().clone())],
    }
}

#[cfg(test)]
mod tests {
    use meridian_shard::{FenceCatalog, MemoryStore};

    use super::*;

    /// A change of one fence with 100 kB.
    fn large_change() -> log::MetaEntry {
        let feature = serde_json::json!({
            "type": "Feature", "id": "yard", "geometry": { "type": "Point", "coordinates": [1, 2] },
            "properties": { "radius_m": 5, "note": "x".repeat(100_000) },
        });
        let put = log::PutFences {
            upserts: vec![log::FenceRecord {
                id: "yard".to_owned(),
                feature_json: feature.to_string(),
                ..Default::default()
            }],
            ..Default::default()
        };
        log::MetaEntry {
            put_fences: Some(put),
            ..Default::default()
        }
    }

    #[test]
    fn a_shard_gets_the_changes_that_it_lacks_and_all_fences_when_its_journal_is_long() {
        let mut store = MemoryStore::default();
        let shard = Mutex::new(ShardState::restore("hel", FenceCatalog::default(), &store));
        let meta = Mutex::new(MetaState::default());
        let mut replacements = Vec::new();
        for revision in 1..=30 {
            meta.lock()
                .apply(&large_change(), &mut MemoryStore::default());
            let [change] = &missed(&shard, &meta)[..] else {
                panic!("revision {revision} is not one change");
            };
            replacements.extend(matches!(change, Missed::All(_)).then_some(revision));
            let entry = log::Entry::decode(attachment(change.encoded()).bytes().clone());
            let entry = entry.expect("an entry");
            shard.lock().apply(entry, &mut store, &mut Vec::new());
            assert_eq!(shard.lock().fences().revision, revision);
            assert!(missed(&shard, &meta).is_empty());
            let stored: usize = store.state.values().map(Vec::len).sum();
            assert!(stored < 1_400_000, "{stored} bytes");
        }
        assert_eq!(replacements, [14, 27]);
    }
}
