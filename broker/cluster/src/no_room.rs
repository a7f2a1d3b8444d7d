//! The nodes that have no room for a replica of a shard, as facts of the meta group.
//!
//! `room ─► **no room** ─► members`. The placement rule passes such a node over for that shard.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::NodeId;
use meridian_shard::facts::{self, NO_ROOM};
use meridian_shard::{MetaState, log};

/// The members that have refused a replica of `shard`, or are giving theirs up.
#[must_use]
pub fn without_room(meta: &MetaState, shard: &str) -> BTreeSet<NodeId> {
    let noted = meta.facts().numbers(&format!("{NO_ROOM}{shard}"));
    let noted = noted.into_iter().map(NodeId);
    noted.filter(|id| meta.nodes().contains_key(id)).collect()
}

/// The entry that notes `nodes` as those without room for `shard`.
pub(super) fn entry(shard: &str, nodes: &BTreeSet<NodeId>) -> log::MetaEntry {
    let key = format!("{NO_ROOM}{shard}");
    match nodes.is_empty() {
        true => facts::delete(&key),
        false => facts::put_numbers(&key, &Vec::from_iter(nodes.iter().map(|id| id.0))),
    }
}

/// The nodes as the placement rule sees them for one shard: those that are `full` store none.
pub(super) fn candidates<'a>(
    nodes: &'a BTreeMap<NodeId, log::ClusterNode>,
    full: &BTreeSet<NodeId>,
) -> Cow<'a, BTreeMap<NodeId, log::ClusterNode>> {
    let mut nodes = Cow::Borrowed(nodes);
    for id in full {
        if let Some(node) = nodes.to_mut().get_mut(id) {
            node.set_copies(log::Copies::Sessions);
        }
    }
    nodes
}
