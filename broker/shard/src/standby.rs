//! The two sites of a cluster: one serves clients, and the other stands by.
//!
//! `configuration, promotions ─► meta group ─► **standby** ─► voters, clients, sinks`. The nodes
//! that stand by hold all data, and neither vote nor lead. A promotion exchanges the sites, so no
//! configuration has to change.

use std::collections::BTreeSet;

use meridian_proto::NodeId;

use crate::meta::MetaState;
use crate::{facts, log};

/// Marks a node of the second region, among its addresses for clients. Members of release
/// 0.2 read it there.
const MARK: &str = "standby";
/// Names the witness of a node, in the same list.
const WITNESS: &str = "witness";

/// The entry among the addresses of a node that marks it as one of the second region.
#[must_use]
pub fn mark() -> (String, String) {
    (MARK.to_owned(), "true".to_owned())
}

/// The entry among the addresses of a node that serves only with a lease of the witness at
/// `address`, or of the other site.
#[must_use]
pub fn witness_mark(address: &str) -> (String, String) {
    (WITNESS.to_owned(), address.to_owned())
}

/// The address in the [`witness_mark`] of a node, if it has one.
#[must_use]
pub fn witness_of(node: &log::ClusterNode) -> Option<&str> {
    node.client_addresses.get(WITNESS).map(String::as_str)
}

/// The nodes that stand by. None if no other node is there.
#[must_use]
pub fn standbys(meta: &MetaState) -> BTreeSet<NodeId> {
    let is_promoted = is_promoted(meta);
    let nodes = meta.nodes().values();
    let stand_by = nodes.filter(|node| node.client_addresses.contains_key(MARK) != is_promoted);
    let stand_by: BTreeSet<NodeId> = stand_by.map(|node| NodeId(node.id)).collect();
    if stand_by.len() == meta.nodes().len() {
        return BTreeSet::new();
    }
    stand_by
}

/// Whether the second region serves, and the first one stands by.
#[must_use]
pub fn is_promoted(meta: &MetaState) -> bool {
    meta.facts().get(facts::PROMOTED).is_some()
}

/// The entry after which the second region serves, or the first one again.
#[must_use]
pub fn promotion(of_second: bool) -> log::MetaEntry {
    match of_second {
        true => facts::put_numbers(facts::PROMOTED, &[1]),
        false => facts::delete(facts::PROMOTED),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryStore;

    #[test]
    fn the_regions_change_places_with_each_promotion() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let mut add = |meta: &mut MetaState, id: u64, is_second: bool| {
            let node = log::ClusterNode {
                id,
                client_addresses: is_second.then(mark).into_iter().collect(),
                ..Default::default()
            };
            let entry = log::MetaEntry {
                put_node: Some(log::PutNode { node: Some(node) }),
                ..Default::default()
            };
            meta.apply(&entry, &mut store);
        };
        add(&mut meta, 4, true);
        assert_eq!(standbys(&meta), BTreeSet::new(), "no other node can serve");
        add(&mut meta, 1, false);
        add(&mut meta, 2, false);
        assert_eq!(standbys(&meta), BTreeSet::from([NodeId(4)]));
        let mut store = MemoryStore::default();
        meta.apply(&promotion(true), &mut store);
        assert_eq!(standbys(&meta), BTreeSet::from([1, 2].map(NodeId)));
        meta.apply(&promotion(false), &mut store);
        assert_eq!(standbys(&meta), BTreeSet::from([NodeId(4)]));
    }
}
