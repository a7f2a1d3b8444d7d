//! Facts about the cluster that every member keeps, though members of the previous release do not
//! know them.
//!
//! Replicas of both releases must end up with the same state, so nothing new may stand in the meta
//! group's record. Each fact is kept as the placement of a group that cannot exist: its name begins
//! with a zero byte, and the numbers of its voters hold the fact. `rebalance` of the previous
//! release removes all placements; the group's leader then notes the facts again.
//!
//! That record is written as a whole, so each change would write all notes. After [`separation`],
//! each note has a record of its own.

use crate::log;
use crate::meta::MetaState;

/// The identity of the cluster, as two numbers.
pub const CLUSTER_ID: &str = "\0cluster-id";
/// The identity of the cluster and, on the next lines, the clusters that it has replaced, as text.
pub const LINEAGE: &str = "\0lineage";
/// The settings that all nodes share, as the bytes of a `SharedSettings`.
pub const SETTINGS: &str = "\0settings";
/// The nodes that the quorum of a group may depend on.
pub const ACCEPTED: &str = "\0accepted";
/// The topics whose messages the sinks of a node get, as a JSON array. The number of the node
/// follows.
pub const SINK_TOPICS: &str = "\0sink-topics-";
/// The time of the data in the last complete backup, epoch seconds.
pub const BACKUP: &str = "\0backup";
/// The last scheduled backup, as JSON.
pub const SCHEDULED_BACKUP: &str = "\0backup-scheduled";
/// The clusters in the folder of the backups that a restored cluster has replaced, as JSON.
pub const BACKUP_ANCESTRY: &str = "\0backup-ancestry";
/// How far a node has copied the logs to the backups, as JSON. The number of the node follows.
pub const COPIED_LOG: &str = "\0copied-log-";
/// The keys with which a node signs sessions of the HTTP API. The number of the node follows.
pub const SESSION_KEYS: &str = "\0session-keys-";
/// The sessions of the HTTP API that were ended on a node. The number of the node follows.
pub const ENDED_SESSIONS: &str = "\0ended-sessions-";
/// A browser that gets alerts, as JSON. The number of its place follows.
pub const PUSH_SUBSCRIPTION: &str = "\0push-subscription-";
/// An acknowledged alert, as JSON. The number of its place follows.
pub const ACKNOWLEDGED: &str = "\0acknowledged-";

/// Holds a number if the second region serves; see [`crate::standby`]. Noted only when no member
/// runs the previous release, because that one's `rebalance` would undo the promotion.
pub const PROMOTED: &str = "\0promoted";

/// Exists as soon as each note has a record of its own in the store.
const SEPARATE: &str = "\0separate";

/// The entry after which each note has a record of its own in the store.
///
/// Replicas of the previous release would go on without these records, and would then differ from
/// the others. So propose it only when none of them can join any more.
#[must_use]
pub fn separation() -> log::MetaEntry {
    entry(SEPARATE, vec![1])
}

/// Whether each note has a record of its own in the store.
#[must_use]
pub fn are_separate(meta: &MetaState) -> bool {
    meta.placement(SEPARATE).is_some()
}

/// Whether a placement of `group` is such a fact.
pub(crate) fn is_note(group: &str) -> bool {
    group.starts_with('\0')
}

/// The entry that notes `numbers` under `name`.
#[must_use]
pub fn entry(name: &str, numbers: Vec<u64>) -> log::MetaEntry {
    log::MetaEntry {
        place: Some(log::Placement {
            group: name.to_owned(),
            voters: numbers,
            leader: 0,
        }),
        ..Default::default()
    }
}

/// The numbers noted under `name`; empty if there are none.
#[must_use]
pub fn noted<'a>(meta: &'a MetaState, name: &str) -> &'a [u64] {
    let placement = meta.placement(name);
    placement.map_or(&[], |placement| &placement.voters)
}

/// The numbers noted under each name that begins with `prefix`.
pub fn noted_below<'a>(meta: &'a MetaState, prefix: &'a str) -> impl Iterator<Item = &'a [u64]> {
    let placements = meta.placements_from(prefix);
    let placements = placements.take_while(move |placement| placement.group.starts_with(prefix));
    placements.map(|placement| &placement.voters[..])
}

/// Encodes bytes as numbers: their count, then eight bytes in each number.
#[must_use]
pub fn from_bytes(bytes: &[u8]) -> Vec<u64> {
    let number = |bytes: &[u8]| {
        let mut all = [0; 8];
        all[..bytes.len()].copy_from_slice(bytes);
        u64::from_be_bytes(all)
    };
    let chunks = bytes.chunks(8).map(number);
    std::iter::once(bytes.len() as u64).chain(chunks).collect()
}

/// Decodes the result of [`from_bytes`]; `None` if the numbers are not such a result.
#[must_use]
pub fn to_bytes(numbers: &[u64]) -> Option<Vec<u8>> {
    let (length, chunks) = numbers.split_first()?;
    let mut bytes: Vec<u8> = chunks
        .iter()
        .flat_map(|chunk| chunk.to_be_bytes())
        .collect();
    let length = usize::try_from(*length).ok()?;
    if length.div_ceil(8) != chunks.len() {
        return None;
    }
    bytes.truncate(length);
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys;
    use crate::store::MemoryStore;

    #[test]
    fn a_fact_is_kept_until_the_placements_are_removed() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&entry(CLUSTER_ID, vec![7, 9]), &mut store);
        assert_eq!(
            noted(&MetaState::restore(&store, Default::default()), CLUSTER_ID),
            [7, 9]
        );
        meta.apply(&entry("\0x-1", vec![1]), &mut store);
        meta.apply(&entry("\0x-20", vec![2, 3]), &mut store);
        let below: Vec<&[u64]> = noted_below(&meta, "\0x-").collect();
        assert_eq!(below, [&[1_u64][..], &[2, 3]]);
        let rebalance = log::MetaEntry {
            rebalance: true,
            ..Default::default()
        };
        meta.apply(&rebalance, &mut store);
        assert_eq!(noted(&meta, CLUSTER_ID), [0; 0]);
    }

    #[test]
    fn a_change_writes_only_its_note_once_the_notes_are_separate() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let restored = |store: &MemoryStore| MetaState::restore(store, Default::default());
        let notes_of = |meta: &MetaState| -> Vec<Vec<u64>> {
            let notes = noted_below(meta, "\0x-");
            notes.map(<[u64]>::to_vec).collect()
        };
        for (name, number) in [("\0x-1", 1), ("\0x-2", 2), ("hel", 3)] {
            meta.apply(&entry(name, vec![number]), &mut store);
        }
        let keys: Vec<&[u8]> = store.state.keys().map(Vec::as_slice).collect();
        assert_eq!(keys, [keys::META], "the previous release reads only this");
        // The data of an earlier release have the same form.
        meta = restored(&store);
        assert!(!are_separate(&meta));

        meta.apply(&separation(), &mut store);
        let mut written = MemoryStore::default();
        meta.apply(&entry("\0x-2", vec![20]), &mut written);
        let keys: Vec<&[u8]> = written.state.keys().map(Vec::as_slice).collect();
        assert_eq!(keys, [&b"p/\0x-2"[..]]);
        store.state.append(&mut written.state);
        meta.apply(&entry("hel", vec![4]), &mut written);
        let keys: Vec<&[u8]> = written.state.keys().map(Vec::as_slice).collect();
        assert_eq!(keys, [keys::META]);
        store.state.append(&mut written.state);
        meta = restored(&store);
        assert!(are_separate(&meta));
        assert_eq!(notes_of(&meta), [[1], [20]]);
        assert_eq!(noted(&meta, "hel"), [4]);

        let rebalance = log::MetaEntry {
            rebalance: true,
            ..Default::default()
        };
        meta.apply(&rebalance, &mut store);
        let keys: Vec<&[u8]> = store.state.keys().map(Vec::as_slice).collect();
        assert_eq!(keys, [keys::META]);
        assert!(notes_of(&restored(&store)).is_empty());
    }

    #[test]
    fn a_stored_fact_is_not_listed_as_a_placed_group() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&entry(ACCEPTED, vec![1, 2, 3]), &mut store);
        meta.apply(&entry("hel", vec![1, 2]), &mut store);
        assert_eq!(meta.placed_groups(), ["hel"]);
    }

    #[test]
    fn bytes_are_read_back_from_numbers() {
        for text in ["", "a", "12345678", "gps/{region}/{device}/position", "ä"] {
            let bytes = text.as_bytes();
            assert_eq!(to_bytes(&from_bytes(bytes)).as_deref(), Some(bytes));
        }
        for wrong in [&[][..], &[9, 1], &[1], &[u64::MAX, 1]] {
            assert_eq!(to_bytes(wrong), None, "{wrong:?}");
        }
    }
}
