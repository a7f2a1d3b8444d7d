//! The stored form of a shard's fences after a large change.
//!
//! A record for each fence would be written again for each shard of a node. So from the first
//! attached change on, a shard stores the changes themselves, and the store keeps one copy of an
//! attached change for all shards. The fences are then the records from before, with the changes of
//! the journal. A change that replaces all fences deletes both.

use std::collections::BTreeMap;
use std::sync::Arc;

use prost::Message as _;

use crate::fences::{FenceCatalog, FenceStore};
use crate::store::{Reads, Writes};
use crate::{keys, log};

/// An attached change is stored in parts of this size, each of which fits into a chunk of a
/// snapshot.
const PART_BYTES: usize = 512 << 10;
/// A journal may have this size in addition to twice that of the fences.
const SPARE_BYTES: usize = 1 << 20;

/// The keys and the size of a journal.
#[derive(Debug, Default, PartialEq)]
pub(crate) struct FenceJournal {
    /// The fences that had records of their own when the journal began.
    records: Vec<Arc<str>>,
    /// The revision of each change, and the number of its attached parts.
    changes: Vec<(u64, usize)>,
    /// Size of the records and the changes.
    bytes: usize,
}

impl FenceJournal {
    /// The journal in `store`, and the fences of `revision` that it gives.
    pub(crate) fn restore(
        store: &dyn Reads,
        revision: u64,
        catalog: FenceCatalog,
    ) -> (Self, FenceStore) {
        let records = FenceStore::of_records(store, catalog);
        let mut journal = FenceJournal::behind(&records);
        // Only the last version of each fence is parsed.
        let mut latest: BTreeMap<String, Option<log::FenceRecord>> = BTreeMap::new();
        store.scan(keys::FENCE_JOURNAL, &mut |_, value| {
            let (put, attached_bytes) = read(store, value);
            journal.add(&put, attached_bytes);
            latest.extend(put.removes.into_iter().map(|id| (id, None)));
            let upserts = put.upserts.into_iter();
            latest.extend(upserts.map(|record| (record.id.clone(), Some(record))));
        });
        if journal.is_empty() {
            return (FenceJournal::default(), records.restored(revision, None));
        }
        let mut later = log::PutFences::default();
        for (id, record) in latest {
            match record {
                Some(record) => later.upserts.push(record),
                None => later.removes.push(id),
            }
        }
        (journal, records.restored(revision, Some(&later)))
    }

    /// A journal that begins behind the records of these fences.
    pub(crate) fn behind(records: &FenceStore) -> Self {
        FenceJournal {
            records: records.ids(),
            changes: Vec::new(),
            bytes: records.bytes(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.changes.is_empty()
    }

    /// Whether most of the journal is outdated, for fences of `fence_bytes`.
    pub(crate) fn is_too_long(&self, fence_bytes: usize) -> bool {
        self.bytes > 2 * fence_bytes + SPARE_BYTES
    }

    /// `attached_bytes`: the size of the change, if it is attached.
    pub(crate) fn add(&mut self, put: &log::PutFences, attached_bytes: Option<usize>) {
        let parts = attached_bytes.map_or(0, |bytes| bytes.div_ceil(PART_BYTES));
        self.changes.push((put.revision, parts));
        self.bytes += attached_bytes.unwrap_or_else(|| put.encoded_len());
    }

    /// Deletes the journal and the records before it.
    pub(crate) fn delete(&self, writes: &mut dyn Writes) {
        for id in &self.records {
            writes.delete(&keys::named(keys::FENCE, id));
        }
        for (revision, parts) in &self.changes {
            writes.delete(&of_revision(keys::FENCE_JOURNAL, *revision));
            for part in 0..*parts {
                writes.detach(&part_key(*revision, part));
            }
        }
    }
}

/// Writes a change. If it is `attached`, `put` has no fences.
pub(crate) fn write(
    put: &log::PutFences,
    attached: Option<&log::AttachedFences>,
    writes: &mut dyn Writes,
) {
    let mut record = log::JournaledFences {
        change: Some(put.clone()),
        attachment: String::new(),
    };
    if let Some(log::AttachedFences { id, change }) = attached {
        record.attachment.clone_from(id);
        for (part, bytes) in change.chunks(PART_BYTES).enumerate() {
            let key = part_key(put.revision, part);
            writes.attach(&key, &format!("{id}-{part}"), change.slice_ref(bytes));
        }
    }
    let key = of_revision(keys::FENCE_JOURNAL, put.revision);
    writes.put(&key, &record.encode_to_vec());
}

/// The change of a record of the journal, and its size if it is attached.
///
/// # Panics
/// If the change cannot be read: a replica must not go on with other fences than the others.
fn read(store: &dyn Reads, record: &[u8]) -> (log::PutFences, Option<usize>) {
    const DAMAGED: &str = "a stored change of the fences is damaged";
    let record = log::JournaledFences::decode(record).expect(DAMAGED);
    let put = record.change.expect(DAMAGED);
    if record.attachment.is_empty() {
        return (put, None);
    }
    let (parts, mut bytes) = (of_revision(keys::FENCE_PART, put.revision), Vec::new());
    store.scan_attached(&parts, &mut |_, part| bytes.extend_from_slice(part));
    let attached = log::PutFences::decode(&bytes[..]).expect(DAMAGED);
    assert_eq!(attached.revision, put.revision, "{DAMAGED}");
    (attached, Some(bytes.len()))
}

fn of_revision(kind: &[u8], revision: u64) -> Vec<u8> {
    [kind, &revision.to_be_bytes()].concat()
}

fn part_key(revision: u64, part: usize) -> Vec<u8> {
    [
        &of_revision(keys::FENCE_PART, revision)[..],
        &(part as u64).to_be_bytes(),
    ]
    .concat()
}
