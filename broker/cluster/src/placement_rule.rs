//! The voters and the leader that each group is to have.
//!
//! `meta group: nodes ─► **placement rule** ─► members`. The target follows from the nodes that the
//! meta group knows, by pure functions with the same result on every node.

use std::collections::{BTreeMap, BTreeSet};

use meridian_core::router::fnv1a;
use meridian_proto::NodeId;
use meridian_shard::log::{ClusterNode, Placement};

use super::copies::may_vote;

/// The number of voters in each group, and the nodes on which its majority may depend.
#[derive(Debug, Clone)]
pub struct Voting {
    /// Limit for the number of voters.
    pub replication: usize,
    /// The nodes that the cluster has accepted.
    pub accepted: BTreeSet<NodeId>,
    /// The nodes of the site that stands by, which never vote.
    pub standbys: BTreeSet<NodeId>,
}

/// Returns the nodes that vote in a group, best first, from as many zones as possible. Without
/// those that are not accepted, the rest is always a majority. Nodes that store only sessions vote
/// in the shard of a region only if no accepted node could.
#[must_use]
pub fn voters(group: &str, nodes: &BTreeMap<NodeId, ClusterNode>, voting: &Voting) -> Vec<NodeId> {
    let Voting {
        replication,
        accepted,
        standbys,
    } = voting;
    let stays = |(id, node): &(&NodeId, &ClusterNode)| !node.leaving && !standbys.contains(*id);
    let mut staying = nodes.iter().filter(stays);
    let roles_count = staying.any(|(id, node)| accepted.contains(id) && may_vote(node, group));
    let stays = |entry: &(&NodeId, &ClusterNode)| {
        stays(entry) && (!roles_count || may_vote(entry.1, group))
    };
    let trusted = nodes
        .iter()
        .filter(stays)
        .filter(|(id, _)| accepted.contains(*id));
    let trusted = trusted.count().min(*replication);
    let mut unaccepted = (replication.saturating_sub(1) / 2).min(trusted.saturating_sub(1));
    let mut candidates: Vec<(u64, NodeId, &ClusterNode)> = nodes
        .iter()
        .filter(stays)
        .map(|(id, node)| (weight(group, *id), *id, node))
        .collect();
    candidates.sort_by_key(|(weight, id, _)| (std::cmp::Reverse(*weight), *id));
    let mut chosen: Vec<NodeId> = Vec::new();
    // Each round takes the best node from the zones that were taken least often.
    let mut taken: BTreeMap<&str, usize> = BTreeMap::new();
    while chosen.len() < *replication {
        let free = candidates
            .iter()
            .filter(|(_, id, _)| !chosen.contains(id) && (unaccepted > 0 || accepted.contains(id)));
        let best =
            free.min_by_key(|(_, _, node)| taken.get(node.zone.as_str()).copied().unwrap_or(0));
        let Some((_, id, node)) = best else { break };
        chosen.push(*id);
        unaccepted -= usize::from(!accepted.contains(id));
        *taken.entry(node.zone.as_str()).or_default() += 1;
    }
    chosen
}

/// The voters and the leader that a group is to have.
#[derive(Debug, PartialEq, Eq)]
pub struct TargetPlacement {
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The leader, if any node may lead.
    pub leader: Option<NodeId>,
    /// The node that would lead if no voter were drained or unfit, if it may lead.
    usual_leader: Option<NodeId>,
}

impl TargetPlacement {
    /// Lets the usual leader keep its group while another node is drained or unfit. The group does
    /// not move to it meanwhile, because a leader of release 0.3 would hand the group back.
    pub(super) fn keep_usual_leader(&mut self, present_leader: impl FnOnce() -> Option<NodeId>) {
        let usual = self.usual_leader;
        if usual.is_some() && usual != self.leader && usual == present_leader() {
            self.leader = usual;
        }
    }
}

/// Returns the target for group number `at`: the operator's placement as far as its nodes are
/// there, and otherwise the rule. Nodes that are `unfit` lead no group. If all are, the leader
/// stays.
pub(crate) fn wanted(
    (at, group): (usize, &str),
    nodes: &BTreeMap<NodeId, ClusterNode>,
    voting: &Voting,
    unfit: &BTreeSet<NodeId>,
    placement: Option<&Placement>,
) -> TargetPlacement {
    let stays = |id: &NodeId| {
        let can_vote = (nodes.get(id)).is_some_and(|node| !node.leaving && may_vote(node, group));
        can_vote && !voting.standbys.contains(id)
    };
    let placed = |placement: &Placement| -> Vec<NodeId> {
        placement.voters.iter().copied().map(NodeId).collect()
    };
    let voters = placement
        .map(placed)
        .filter(|voters| !voters.is_empty() && voters.iter().all(stays))
        .unwrap_or_else(|| voters(group, nodes, voting));
    let able: Vec<NodeId> = voters
        .iter()
        .copied()
        .filter(|id| !nodes[id].draining && !nodes[id].leaving && !unfit.contains(id))
        .collect();
    let leader_among = |candidates: &[NodeId]| {
        placement
            .map(|placement| NodeId(placement.leader))
            .filter(|leader| candidates.contains(leader))
            .or_else(|| preferred(at, candidates.to_vec()))
    };
    TargetPlacement {
        leader: leader_among(&able),
        usual_leader: leader_among(&voters).filter(|leader| able.contains(leader)),
        voters,
    }
}

/// Returns the nodes of `able` that have more one-way links than another one of them.
pub(super) fn worse_linked(able: &[NodeId], one_way: &BTreeMap<NodeId, usize>) -> Vec<NodeId> {
    let count = |id: &NodeId| one_way.get(id).copied().unwrap_or(0);
    let fewest = able.iter().map(count).min().unwrap_or(0);
    able.iter()
        .copied()
        .filter(|id| count(id) > fewest)
        .collect()
}

/// Returns the weight of a node for a group: the same on every node, and spread evenly.
fn weight(group: &str, node: NodeId) -> u64 {
    let mut hash = fnv1a(&[group, &node.to_string()]);
    // Mixed once more, so that neighbouring numbers differ in all bits.
    hash = (hash ^ (hash >> 33)).wrapping_mul(0xff51_afd7_ed55_8ccd);
    hash ^ (hash >> 33)
}

/// Returns the node of `able` that should lead group number `at`. The nodes take turns, so that
/// each leads as many groups as another.
fn preferred(at: usize, mut able: Vec<NodeId>) -> Option<NodeId> {
    able.sort_unstable();
    (!able.is_empty()).then(|| able[at % able.len()])
}

#[cfg(test)]
mod tests {
    use meridian_shard::META_GROUP;

    use super::*;

    fn three(nodes: &BTreeMap<NodeId, ClusterNode>) -> Voting {
        Voting {
            replication: 3,
            accepted: nodes.keys().copied().collect(),
            standbys: BTreeSet::new(),
        }
    }

    fn nodes(zones: &[&str]) -> BTreeMap<NodeId, ClusterNode> {
        (1..)
            .zip(zones)
            .map(|(id, zone)| {
                let node = ClusterNode {
                    id,
                    zone: (*zone).to_owned(),
                    ..Default::default()
                };
                (NodeId(id), node)
            })
            .collect()
    }

    #[test]
    fn the_copies_of_a_shard_are_in_different_zones() {
        let nodes = nodes(&["a", "a", "a", "b", "b", "c"]);
        for shard in 0..200 {
            let chosen = voters(&format!("shard-{shard}"), &nodes, &three(&nodes));
            let mut zones: Vec<&str> = chosen.iter().map(|id| &*nodes[id].zone).collect();
            zones.sort_unstable();
            assert_eq!(zones, ["a", "b", "c"], "shard {shard}: {chosen:?}");
        }
    }

    #[test]
    fn copies_are_spread_evenly_and_most_stay_when_a_node_comes() {
        let five = nodes(&["", "", "", "", ""]);
        let six = nodes(&["", "", "", "", "", ""]);
        let mut held: BTreeMap<NodeId, usize> = BTreeMap::new();
        let mut moved = 0;
        for shard in 0..500 {
            let before = voters(&format!("shard-{shard}"), &five, &three(&five));
            let after = voters(&format!("shard-{shard}"), &six, &three(&six));
            moved += before.iter().filter(|id| !after.contains(id)).count();
            before
                .iter()
                .for_each(|id| *held.entry(*id).or_default() += 1);
        }
        for (id, shards) in held {
            assert!(
                (250..=350).contains(&shards),
                "node {id} holds {shards} of 300"
            );
        }
        assert!(moved <= 350, "{moved} copies moved, 250 had to");
    }

    #[test]
    fn a_group_is_where_an_operator_wants_it_as_long_as_the_nodes_are_there() {
        let mut nodes = nodes(&["a", "b", "c", "d"]);
        let fit = BTreeSet::new();
        let by_rule = wanted((1, "hel"), &nodes, &three(&nodes), &fit, None);
        let placed = |voters: &[u64], leader| Placement {
            group: "hel".to_owned(),
            voters: voters.to_vec(),
            leader,
        };
        let at = |nodes: &_, placement: &Placement| {
            wanted((1, "hel"), nodes, &three(nodes), &fit, Some(placement))
        };
        let moved = at(&nodes, &placed(&[4, 3, 1], 4));
        assert_eq!(moved.voters, [4, 3, 1].map(NodeId));
        assert_eq!(moved.leader, Some(NodeId(4)));
        let only_led = at(&nodes, &placed(&[], by_rule.voters[2].0));
        assert_eq!(only_led.voters, by_rule.voters);
        assert_eq!(only_led.leader, Some(by_rule.voters[2]));
        let non_voter = at(&nodes, &placed(&[4, 3, 1], 2));
        assert_ne!(non_voter.leader, Some(NodeId(2)), "it does not vote");
        nodes.get_mut(&NodeId(4)).expect("there").draining = true;
        let drained = at(&nodes, &placed(&[4, 3, 1], 4));
        assert_eq!(drained.voters, [4, 3, 1].map(NodeId));
        assert_ne!(drained.leader, Some(NodeId(4)));
        nodes.get_mut(&NodeId(4)).expect("there").leaving = true;
        let left = at(&nodes, &placed(&[4, 3, 1], 4));
        assert!(!left.voters.contains(&NodeId(4)));
        nodes.remove(&NodeId(4));
        assert_eq!(at(&nodes, &placed(&[4, 3, 1], 4)).voters.len(), 3);
    }

    #[test]
    fn a_group_never_depends_on_the_votes_of_nodes_that_are_not_accepted() {
        let nodes = nodes(&["", "", "", "", "", ""]);
        for accepted in 1..=6 {
            for replication in 1..=6 {
                let voting = Voting {
                    replication,
                    accepted: (1..=accepted).map(NodeId).collect(),
                    standbys: BTreeSet::new(),
                };
                for shard in 0..50 {
                    let chosen = voters(&format!("shard-{shard}"), &nodes, &voting);
                    let trusted = chosen.iter().filter(|id| id.0 <= accepted).count();
                    assert!(trusted > chosen.len() / 2, "{voting:?}: {chosen:?}");
                    assert!(chosen.len() >= replication.min(accepted as usize));
                }
            }
        }
    }

    #[test]
    fn a_node_that_stands_by_neither_votes_nor_leads_though_an_operator_places_a_group_there() {
        let nodes = nodes(&["a", "b", "c", "d", "e"]);
        let mut voting = three(&nodes);
        voting.standbys = BTreeSet::from([4, 5].map(NodeId));
        let placement = Placement {
            group: "hel".to_owned(),
            voters: vec![4, 1, 2],
            leader: 4,
        };
        for placement in [None, Some(&placement)] {
            let mut wanted = wanted((1, "hel"), &nodes, &voting, &BTreeSet::new(), placement);
            wanted.voters.sort_unstable();
            assert_eq!(wanted.voters, [1, 2, 3].map(NodeId));
            assert!(wanted.leader.is_some_and(|leader| leader <= NodeId(3)));
        }
        voting.standbys = BTreeSet::from([1, 2, 3].map(NodeId));
        let promoted = wanted((1, "hel"), &nodes, &voting, &BTreeSet::new(), None);
        let expected = BTreeSet::from([4, 5].map(NodeId));
        assert_eq!(BTreeSet::from_iter(promoted.voters), expected);
    }

    #[test]
    fn a_node_that_stores_only_sessions_votes_in_a_region_only_if_no_other_node_can() {
        let mut nodes = nodes(&["", "", ""]);
        let placement = Placement {
            voters: vec![1, 2, 3],
            ..Default::default()
        };
        let voting = three(&nodes);
        let mut without = |id, group| {
            let node = nodes.get_mut(&NodeId(id)).expect("there");
            node.set_copies(meridian_shard::log::Copies::Sessions);
            let fit = BTreeSet::new();
            let wanted = wanted((1, group), &nodes, &voting, &fit, Some(&placement));
            Vec::from_iter(BTreeSet::from_iter(wanted.voters.iter().map(|id| id.0)))
        };
        assert_eq!(without(3, "hel"), [1, 2]);
        assert_eq!(without(3, "default-0"), [1, 2, 3]);
        assert_eq!(without(2, META_GROUP), [1, 2, 3]);
        assert_eq!(without(2, "hel"), [1]);
        assert_eq!(without(1, "hel"), [1, 2, 3]);
    }

    #[test]
    fn the_nodes_with_the_fewest_one_way_links_lead() {
        let worse = |counts: &[(u64, usize)]| {
            let counts = counts.iter().map(|(id, count)| (NodeId(*id), *count));
            worse_linked(&[1, 2, 3].map(NodeId), &counts.collect())
        };
        assert_eq!(worse(&[(1, 1), (2, 1)]), [1, 2].map(NodeId));
        assert_eq!(worse(&[(1, 1), (2, 1), (3, 2)]), [NodeId(3)]);
        assert_eq!(worse(&[(1, 1), (2, 1), (3, 1), (4, 3)]), []);
    }

    #[test]
    fn an_unfit_node_moves_only_its_own_groups_and_spreads_them_evenly() {
        let (nodes, unfit) = (nodes(&["", "", ""]), BTreeSet::from([NodeId(1)]));
        let next_leaders = |present: [u64; 6]| -> [u64; 6] {
            std::array::from_fn(|at| {
                let mut target = wanted((at, "hel"), &nodes, &three(&nodes), &unfit, None);
                target.keep_usual_leader(|| Some(NodeId(present[at])));
                target.leader.expect("two nodes are fit").0
            })
        };
        assert_eq!(next_leaders([1, 2, 3, 1, 2, 3]), [2, 2, 3, 3, 2, 3]);
        let of_release_0_3 = [2, 3, 2, 3, 2, 3];
        assert_eq!(next_leaders(of_release_0_3), of_release_0_3);
    }

    #[test]
    fn a_node_that_drains_or_is_unfit_leads_nothing() {
        let mut nodes = nodes(&["", "", ""]);
        let leads = |nodes: &_, unfit: &[u64]| {
            let unfit = unfit.iter().copied().map(NodeId).collect();
            let mut leads: BTreeMap<Option<NodeId>, usize> = BTreeMap::new();
            for at in 0..12 {
                let leader = wanted((at, "hel"), nodes, &three(nodes), &unfit, None).leader;
                *leads.entry(leader).or_default() += 1;
            }
            leads
        };
        let equally = |ids: &[u64]| -> BTreeMap<Option<NodeId>, usize> {
            let share = 12 / ids.len();
            ids.iter().map(|id| (Some(NodeId(*id)), share)).collect()
        };
        assert_eq!(leads(&nodes, &[]), equally(&[1, 2, 3]));
        assert_eq!(leads(&nodes, &[1]), equally(&[2, 3]));
        nodes.get_mut(&NodeId(2)).expect("there").draining = true;
        assert_eq!(leads(&nodes, &[]), equally(&[1, 3]));
        assert_eq!(leads(&nodes, &[3]), equally(&[1]));
        let stays = BTreeMap::from([(None, 12)]);
        assert_eq!(leads(&nodes, &[1, 3]), stays, "no other node is better");
    }
}
