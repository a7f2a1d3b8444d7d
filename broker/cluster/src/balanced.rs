//! The places to which the balance has moved shards, as facts of the meta group.
//!
//! `balance ─► **balanced** ─► members`. Such a place corrects the rule for the nodes that the
//! cluster had then. It ends when the rule names other voters, so a new node gets its share at
//! once. The placement of an operator comes first.

use std::collections::{BTreeMap, BTreeSet};

use meridian_proto::NodeId;
use meridian_shard::facts::BALANCED;
use meridian_shard::log::{ClusterNode, MetaEntry, Placement};
use meridian_shard::{MetaState, facts, standby};
use serde::{Deserialize, Serialize};

use super::accepted::accepted;
use super::copies::{Copies, copies_of};

/// The voters and the leader that the balance has chosen for a shard.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct BalancedPlace {
    /// The voters by the rule at that time.
    rule: BTreeSet<u64>,
    voters: Vec<u64>,
    leader: u64,
}

/// Whether some node that serves has the role `share`. Only then are shards moved by their load.
pub(super) fn is_balanced(meta: &MetaState) -> bool {
    let standbys = standby::standbys(meta);
    let mut serving = meta.nodes().keys().filter(|id| !standbys.contains(id));
    serving.any(|id| copies_of(meta, *id) == Copies::Share)
}

/// The entry that places a shard, for as long as the rule names the voters `rule`.
pub(super) fn place(shard: &str, rule: &[NodeId], voters: &[NodeId], leader: NodeId) -> MetaEntry {
    let place = BalancedPlace {
        rule: rule.iter().map(|id| id.0).collect(),
        voters: voters.iter().map(|id| id.0).collect(),
        leader: leader.0,
    };
    facts::put_json(&format!("{BALANCED}{shard}"), &place)
}

/// The entries that delete the places of all shards for which `is_in_force` returns false.
pub(super) fn deletions(meta: &MetaState, is_in_force: impl Fn(&str) -> bool) -> Vec<MetaEntry> {
    let keys = meta.facts().entries_below(BALANCED).map(|(key, _)| key);
    let ended = keys.filter(|key| !is_in_force(&key[BALANCED.len()..]));
    ended.map(facts::delete).collect()
}

/// The place of a group, if it has one that is in force. `rule` returns its voters by the rule.
pub(super) fn in_force(
    meta: &MetaState,
    group: &str,
    rule: impl FnOnce() -> Vec<NodeId>,
) -> Option<BalancedPlace> {
    let place: BalancedPlace = meta.facts().json(&format!("{BALANCED}{group}"))?;
    let (accepted, standbys) = (accepted(meta), standby::standbys(meta));
    let may_be_added = |id: NodeId| {
        let serves = accepted.contains(&id) && !standbys.contains(&id);
        serves && copies_of(meta, id) != Copies::Sessions
    };
    let fits = is_balanced(meta) && place.fits(&rule(), meta.nodes(), may_be_added);
    fits.then_some(place)
}

/// The placement of a group: that of an operator, and `balanced` for the parts that it leaves open.
pub(super) fn merged(
    by_operator: Option<&Placement>,
    balanced: Option<BalancedPlace>,
) -> Option<Placement> {
    let Some(balanced) = balanced else {
        return by_operator.cloned();
    };
    let mut placement = by_operator.cloned().unwrap_or_default();
    if placement.voters.is_empty() {
        placement.voters = balanced.voters;
    }
    if placement.leader == 0 {
        placement.leader = balanced.leader;
    }
    Some(placement)
}

impl BalancedPlace {
    /// Whether the place is for these voters of the rule, and is as safe as they are.
    fn fits(
        &self,
        rule: &[NodeId],
        nodes: &BTreeMap<NodeId, ClusterNode>,
        may_be_added: impl Fn(NodeId) -> bool,
    ) -> bool {
        let voters: Vec<NodeId> = self.voters.iter().copied().map(NodeId).collect();
        let may_vote = |id: &NodeId| {
            let stays = nodes.get(id).is_some_and(|node| !node.leaving);
            stays && (rule.contains(id) || may_be_added(*id))
        };
        let zones = |voters: &[NodeId]| {
            let members = voters.iter().filter_map(|id| nodes.get(id));
            BTreeSet::from_iter(members.map(|node| node.zone.as_str())).len()
        };
        self.rule == rule.iter().map(|id| id.0).collect::<BTreeSet<u64>>()
            && voters.len() == rule.len()
            && voters.iter().all(may_vote)
            && zones(&voters) >= zones(rule)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn from_3_to_4() -> BalancedPlace {
        BalancedPlace {
            rule: BTreeSet::from([1, 2, 3]),
            voters: vec![1, 2, 4],
            leader: 4,
        }
    }

    #[test]
    fn a_place_ends_when_the_rule_or_its_new_voter_changes() {
        let fits = |rule: [u64; 3], zone: &str, leaving: bool, may_be_added: bool| {
            let node = |(id, zone): (u64, &str)| {
                let node = ClusterNode {
                    id,
                    zone: zone.to_owned(),
                    leaving: leaving && id == 4,
                    ..Default::default()
                };
                (NodeId(id), node)
            };
            let nodes = (1..).zip(["a", "b", "c", zone, "c"]).map(node).collect();
            from_3_to_4().fits(&rule.map(NodeId), &nodes, |_| may_be_added)
        };
        assert!(fits([3, 1, 2], "c", false, true));
        assert!(!fits([1, 2, 5], "c", false, true), "the rule has changed");
        assert!(!fits([1, 2, 3], "a", false, true), "two in one zone");
        assert!(!fits([1, 2, 3], "c", true, true), "the node leaves");
        assert!(!fits([1, 2, 3], "c", false, false), "it may not vote");
    }

    #[test]
    fn the_placement_of_an_operator_comes_first() {
        let placed = |voters: &[u64], leader: u64| Placement {
            voters: voters.to_vec(),
            leader,
            ..Default::default()
        };
        for (by_operator, expected) in [
            (None, placed(&[1, 2, 4], 4)),
            (Some(placed(&[], 2)), placed(&[1, 2, 4], 2)),
            (Some(placed(&[1, 4, 5], 0)), placed(&[1, 4, 5], 4)),
            (Some(placed(&[1, 3, 5], 5)), placed(&[1, 3, 5], 5)),
        ] {
            let operator = by_operator.as_ref();
            assert_eq!(merged(operator, Some(from_3_to_4())), Some(expected));
            assert_eq!(merged(operator, None), by_operator);
        }
    }
}
