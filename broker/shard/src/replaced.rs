//! The condition of a change to the meta group: the records that it replaces are still those that
//! its node has read.
//!
//! `a node reads a record ─► **replacing** ─► the leader of the meta group: **still_replaces** ─►
//! log`. So two operators do not undo the changes of each other, and neither does a node whose
//! replica lags behind. The leader decides before the entry is in the log, so the log has
//! no conditions.

use bytes::Bytes;
use meridian_proto::NodeId;

use crate::log;
use crate::meta::MetaState;
use crate::old_facts::fact_in;

/// Adds the records of `meta` that `entry` replaces.
#[must_use]
pub fn replacing(meta: &MetaState, entry: log::MetaEntry) -> log::MetaEntry {
    let replaces = Some(Box::new(replaced(meta, &entry)));
    log::MetaEntry { replaces, ..entry }
}

/// Takes these records out of `entry`, and returns whether `meta` still has them. Returns true if
/// the entry names none.
#[must_use]
pub fn still_replaces(meta: &MetaState, entry: &mut log::MetaEntry) -> bool {
    let expected = entry.replaces.take();
    // Its node has read a record that the move of the facts has deleted.
    let is_outdated = meta.facts_are_moved() && entry.place.as_ref().and_then(fact_in).is_some();
    expected.is_none_or(|expected| !is_outdated && *expected == replaced(meta, entry))
}

fn replaced(meta: &MetaState, entry: &log::MetaEntry) -> log::Replaced {
    let node = entry.put_node.as_ref().and_then(|put| put.node.as_ref());
    let node = node.and_then(|node| meta.nodes().get(&NodeId(node.id)));
    let placement = entry.place.as_ref();
    let placement = placement.and_then(|placement| meta.stored_placement(&placement.group));
    let fact = entry.fact.as_ref();
    let fact = fact.and_then(|fact| meta.facts().get(&fact.key));
    let split = entry.split_shard.as_ref();
    let part = split.and_then(|split| meta.next_part(&split.name));
    log::Replaced {
        node: node.cloned(),
        placement: placement.cloned(),
        part: part.map(|part| part.name).unwrap_or_default(),
        fact: fact.map(Bytes::copy_from_slice),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryStore;

    /// Makes a change as the leader of the meta group does. Returns whether it was made.
    fn lead(meta: &mut MetaState, mut entry: log::MetaEntry) -> bool {
        let is_made = still_replaces(meta, &mut entry);
        assert_eq!(entry.replaces, None, "the log must not contain it");
        if is_made {
            meta.apply(&entry, &mut MemoryStore::default());
        }
        is_made
    }

    #[test]
    fn of_two_changes_of_one_record_only_the_first_is_made() {
        let mut meta = MetaState::default();
        let node = |id, draining, leaving| log::MetaEntry {
            put_node: Some(log::PutNode {
                node: Some(log::ClusterNode {
                    id,
                    draining,
                    leaving,
                    ..Default::default()
                }),
            }),
            ..Default::default()
        };
        let place = |group: &str, leader| log::MetaEntry {
            place: Some(log::Placement {
                group: group.to_owned(),
                leader,
                ..Default::default()
            }),
            ..Default::default()
        };
        for (first, second, other) in [
            // Two new nodes with the same number.
            (
                node(1, false, false),
                node(1, false, false),
                node(2, false, false),
            ),
            (
                node(1, true, false),
                node(1, false, true),
                node(2, true, false),
            ),
            (place("hel", 1), place("hel", 3), place("us", 3)),
        ] {
            // All three nodes have read the same state.
            let changes = [first, second.clone(), other].map(|entry| replacing(&meta, entry));
            let made = changes.map(|entry| lead(&mut meta, entry));
            assert_eq!(made, [true, false, true], "{second:?}");
            let again = replacing(&meta, second.clone());
            assert!(lead(&mut meta, again), "it follows from the first one now");
            assert!(lead(&mut meta, second), "it has no condition");
        }
    }

    #[test]
    fn a_shard_is_not_split_again_by_a_node_that_still_sees_the_first_split() {
        let mut meta = MetaState::default();
        let region = log::Region {
            name: "us".to_owned(),
            settled: true,
            ..Default::default()
        };
        let found = log::MetaEntry {
            found_map: Some(log::ShardMap {
                default_shards: 1,
                regions: vec![region],
                ..Default::default()
            }),
            ..Default::default()
        };
        let split = log::MetaEntry {
            split_shard: Some(log::SplitShard {
                name: "us".to_owned(),
                founders: Vec::new(),
            }),
            ..Default::default()
        };
        let settle = log::MetaEntry {
            settle_region: "us#8".to_owned(),
            ..Default::default()
        };
        assert!(lead(&mut meta, found));
        let first = replacing(&meta, split.clone());
        assert!(lead(&mut meta, first.clone()));
        let repeated = replacing(&meta, split.clone());
        assert!(lead(&mut meta, first.clone()), "it is under way");
        assert!(lead(&mut meta, settle));
        for late in [first, repeated] {
            assert!(!lead(&mut meta, late));
        }
        assert_eq!(meta.regions().count(), 2);
        let second = replacing(&meta, split);
        assert!(lead(&mut meta, second));
        assert_eq!(meta.regions().count(), 3);
    }
}
