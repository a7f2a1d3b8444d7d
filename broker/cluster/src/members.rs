//! The members of each group and its preferred leader. The present leader of the group brings them
//! about, step by step.
//!
//! `meta group: nodes ─► **members** ─► each group's voters and learners`. The target follows from
//! the nodes that the meta group knows, by a function with the same result on every node. Each step
//! can be repeated. Only a group's leader takes steps, one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::runtime;
use meridian_core::agreed::Agreed;
use meridian_core::peers::received_within;
use meridian_core::router::fnv1a;
use meridian_core::shards::Shard;
use meridian_proto::NodeId;
use meridian_raft::{AnyGroup, MembersProgress};
use meridian_shard::log::{ClusterNode, Placement};
use meridian_shard::{META_GROUP, MetaState, standby};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::accepted::accepted;
use super::balanced::{self, BalancedPlace};
use super::copies::{copies_of, is_session_shard, light_nodes, may_vote};
use super::day_sources::keep_sources;
use super::forks::{forked_groups, present_forks};
use super::groups::LocalGroups;
use super::leaving::{keep_last, remove_left};
use super::links::Links;
use super::no_room::{candidates, without_room};
use super::shard_reports::{ShardReporter, is_current_on};
use super::vitals::Vitals;

/// Interval between two checks of a group.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Shortest time between two transfers of a group's leadership.
const TRANSFER_INTERVAL: Duration = Duration::from_secs(5);
/// A node may be given the leadership if a message of it arrived within this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Entries that a new leader may still lack.
const LAG_MAX: u64 = 64;
/// A light node that has given up its replica repeats that within this time, until it is no member.
const RELEASE_LIFETIME: Duration = Duration::from_secs(3);
/// A light node that was silent for this long is no longer kept as a learner.
const LEARNER_TIMEOUT: Duration = Duration::from_secs(10);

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

/// Decides which nodes vote in each group, and which one leads it.
pub struct GroupPlacer {
    pub(super) groups: Arc<LocalGroups>,
    pub(super) agreed: Arc<Agreed>,
    pub(super) vitals: Arc<Vitals>,
    pub(super) links: Arc<Links>,
    /// The nodes whose data contradict those of the majority.
    pub(super) forked_nodes: Mutex<BTreeSet<NodeId>>,
    pub reporter: Arc<ShardReporter>,
    /// When light nodes have last said that they no longer use their replica of a group.
    pub(super) releases: Mutex<BTreeMap<(String, NodeId), Instant>>,
}

impl GroupPlacer {
    /// Returns the target for group number `at` with these nodes, as this node sees it. Number 0 is
    /// `meta`, and the shards follow.
    pub fn wanted(
        &self,
        nodes: &BTreeMap<NodeId, ClusterNode>,
        at: usize,
        group: &str,
    ) -> TargetPlacement {
        let (mut unfit, one_way) = (self.unfit(), self.links.one_way_counts());
        let meta = self.groups.meta.lock();
        if !one_way.is_empty() {
            let voters = self.wanted_voters(&meta, group).into_iter();
            let is_drained = |id: &NodeId| nodes.get(id).is_none_or(|node| node.draining);
            let able: Vec<NodeId> = voters
                .filter(|id| !is_drained(id) && !unfit.contains(id))
                .collect();
            unfit.extend(worse_linked(&able, &one_way));
        }
        let placement = self.placement(&meta, group);
        let placement = placement.as_ref();
        let nodes = candidates(nodes, &without_room(&meta, group));
        wanted((at, group), &nodes, &self.voting(&meta), &unfit, placement)
    }

    /// Returns the voters that a group is to have. They may not vote yet.
    pub fn wanted_voters(&self, meta: &MetaState, group: &str) -> Vec<NodeId> {
        let placement = self.placement(meta, group);
        let (voting, placement) = (self.voting(meta), placement.as_ref());
        let nodes = candidates(meta.nodes(), &without_room(meta, group));
        // Neither the number of the group nor unfit nodes matter for the voters.
        let (group, unfit) = ((0, group), BTreeSet::new());
        wanted(group, &nodes, &voting, &unfit, placement).voters
    }

    /// The placement of a group by an operator, or else by the balance.
    fn placement(&self, meta: &MetaState, group: &str) -> Option<Placement> {
        balanced::merged(meta.placement(group), self.balanced(meta, group))
    }

    /// The place to which the balance has moved a group, while it is in force.
    pub(super) fn balanced(&self, meta: &MetaState, group: &str) -> Option<BalancedPlace> {
        balanced::in_force(meta, group, || self.voters_by_rule(meta, group))
    }

    /// The voters of a group without any placement.
    pub(super) fn voters_by_rule(&self, meta: &MetaState, group: &str) -> Vec<NodeId> {
        let nodes = candidates(meta.nodes(), &without_room(meta, group));
        voters(group, &nodes, &self.voting(meta))
    }

    /// Whether this node is to have a replica of `shard`; `None` while it is no member of the
    /// cluster, as far as it knows.
    pub(super) fn is_to_store(&self, shard: &Shard) -> Option<bool> {
        let (own, meta) = (self.groups.id, self.groups.meta.lock());
        meta.nodes().contains_key(&own).then(|| {
            is_session_shard(&shard.name)
                || !copies_of(&meta, own).is_light()
                || self.wanted_voters(&meta, &shard.name).contains(&own)
        })
    }

    /// Records that `node` no longer uses its replica of `group`.
    pub(super) fn note_release(&self, group: &str, node: NodeId) {
        let mut releases = self.releases.lock();
        releases.retain(|_, at| runtime::since(*at) < RELEASE_LIFETIME);
        releases.insert((group.to_owned(), node), runtime::now());
    }

    /// The nodes that are no learners of `group`: the light ones, except members that still use
    /// their replica. Their clients would get no events until they notice the removal.
    fn without_replica(&self, group: &AnyGroup) -> BTreeSet<NodeId> {
        let mut light = light_nodes(&self.groups.meta.lock());
        if light.is_empty() || is_session_shard(group.name()) {
            return BTreeSet::new();
        }
        let (status, releases) = (group.status(), self.releases.lock().clone());
        for member in status.voters.keys().chain(status.learners.keys()) {
            let released = releases.get(&(group.name().to_owned(), *member));
            let is_released = released.is_some_and(|at| runtime::since(*at) < RELEASE_LIFETIME);
            if *member == self.groups.id || !is_released && self.has_heard(*member) {
                light.remove(member);
            }
        }
        light
    }

    fn has_heard(&self, node: NodeId) -> bool {
        let peers = self.groups.transport.peers();
        (peers.iter()).any(|peer| peer.node == node && received_within(peer, LEARNER_TIMEOUT))
    }

    /// The nodes that should lead no group, as long as others can: by their vitals, or because they
    /// are on the side of a fork that does not serve.
    pub(super) fn unfit(&self) -> BTreeSet<NodeId> {
        let mut unfit = self.vitals.unfit(self.groups.id);
        unfit.extend(self.forked_nodes.lock().iter());
        unfit
    }

    /// Notes the nodes on the side of a fork that does not serve.
    fn note_forks(&self) {
        let peers = self.groups.transport.peers();
        let forks = self.groups.iter().map(|group| present_forks(group, &peers));
        let mut nodes: BTreeSet<NodeId> = forks.flat_map(BTreeMap::into_keys).collect();
        if !nodes.is_empty() && !forked_groups(&self.links).is_empty() {
            nodes = BTreeSet::from([self.groups.id]);
        }
        *self.forked_nodes.lock() = nodes;
    }

    /// Returns the voting rules for the cluster's groups.
    pub(crate) fn voting(&self, meta: &MetaState) -> Voting {
        Voting {
            replication: self.agreed.settings().replication,
            accepted: accepted(meta),
            standbys: standby::standbys(meta),
        }
    }
}

/// The voters and the leader that a group is to have.
#[derive(Debug, PartialEq, Eq)]
pub struct TargetPlacement {
    /// The voters.
    pub voters: Vec<NodeId>,
    /// The leader, if any node may lead.
    pub leader: Option<NodeId>,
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
    let leader = placement
        .map(|placement| NodeId(placement.leader))
        .filter(|leader| able.contains(leader))
        .or_else(|| preferred(at, able));
    TargetPlacement { voters, leader }
}

/// Returns the nodes of `able` that have more one-way links than another one of them.
fn worse_linked(able: &[NodeId], one_way: &BTreeMap<NodeId, usize>) -> Vec<NodeId> {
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

/// Manages all groups of the node until `stop` is set.
pub async fn run(placer: Arc<GroupPlacer>, mut stop: watch::Receiver<bool>) {
    let mut transfers: BTreeMap<usize, Option<Instant>> = BTreeMap::new();
    let mut vitals = placer.vitals.watch();
    while !*stop.borrow() {
        vitals.mark_unchanged();
        let nodes = placer.groups.meta.lock().nodes().clone();
        if nodes.len() > 1 {
            placer.note_forks();
            let wanted = |at, group: &str| placer.wanted(&nodes, at, group);
            if placer.unfit().contains(&placer.groups.id) || !placer.links.half.one_way().is_empty()
            {
                give_up_leads(&placer, &wanted).await;
            }
            if placer.groups.meta.group().is_leader() {
                let meta = wanted(0, META_GROUP);
                let transferred = transfers.entry(0).or_default();
                step(
                    &placer,
                    placer.groups.meta.group(),
                    &nodes,
                    meta,
                    transferred,
                )
                .await;
            }
            for shard in placer
                .groups
                .shards
                .iter()
                .filter(|shard| shard.group.is_leader())
            {
                let at = shard.index.at() + 1;
                let wanted = wanted(at, &shard.name);
                let transferred = transfers.entry(at).or_default();
                step(&placer, &shard.group, &nodes, wanted, transferred).await;
            }
        }
        if placer.groups.meta.group().is_leader() {
            keep_last(&placer.groups, &nodes).await;
            remove_left(&placer.groups, &placer.reporter, &nodes).await;
        }
        tokio::select! {
            biased;
            () = runtime::sleep(POLL_INTERVAL) => {}
            _ = vitals.changed() => {}
            _ = stop.changed() => return,
        }
    }
}

/// Hands over all groups of a node that should lead none: all at once, to the nodes that are ready.
async fn give_up_leads(placer: &GroupPlacer, wanted: &impl Fn(usize, &str) -> TargetPlacement) {
    let meta = give_up(placer, placer.groups.meta.group(), wanted(0, META_GROUP));
    let shards = placer.groups.shards.iter().filter_map(|shard| {
        let wanted = wanted(shard.index.at() + 1, &shard.name);
        give_up(placer, &shard.group, wanted)
    });
    futures::future::join_all(meta.into_iter().chain(shards)).await;
}

fn give_up<'a>(
    placer: &'a GroupPlacer,
    group: &'a AnyGroup,
    wanted: TargetPlacement,
) -> Option<BoxFuture<'a, ()>> {
    if !group.is_leader() {
        return None;
    }
    let to = wanted.leader.filter(|to| *to != placer.groups.id)?;
    let votes = group.status().voters.contains_key(&to);
    let transfer = async move {
        if has_state(placer, group, to).await {
            hand_over(group, to).await;
        }
    };
    (votes && is_ready(placer, group, to)).then(|| transfer.boxed())
}

async fn step(
    placer: &GroupPlacer,
    group: &AnyGroup,
    nodes: &BTreeMap<NodeId, ClusterNode>,
    wanted: TargetPlacement,
    transferred: &mut Option<Instant>,
) {
    if !group.is_leader() {
        return;
    }
    let address = |id: &NodeId| (*id, nodes[id].address.clone());
    let voting: BTreeMap<NodeId, String> = wanted.voters.iter().map(address).collect();
    let without_replica = placer.without_replica(group);
    let mut learning: BTreeMap<NodeId, String> = nodes
        .iter()
        .filter(|(id, member)| !voting.contains_key(id) && !member.leaving)
        .filter(|(id, _)| !without_replica.contains(id))
        .map(|(id, _)| address(id))
        .collect();
    if voting.is_empty() {
        return;
    }
    // A leader that leaves the group hands over the leadership first.
    if !voting.contains_key(&placer.groups.id)
        && let Some(to) = wanted.leader
        && group.status().voters.contains_key(&to)
        && is_ready(placer, group, to)
    {
        if has_state(placer, group, to).await {
            hand_over(group, to).await;
        }
        return;
    }
    if let Some(shard) = placer.groups.shards.named(group.name()) {
        let runs = |id| id == placer.groups.id || placer.has_heard(id);
        keep_sources((&placer.groups.meta, shard), runs, &voting, &mut learning).await;
    }
    match group.set_members(&voting, &learning).await {
        Ok(MembersProgress::Done) => {}
        Ok(MembersProgress::Pending(reason)) => {
            tracing::debug!(
                group = group.name(),
                reason,
                "Changing the voters of a group"
            );
            return;
        }
        Err(error) => {
            tracing::warn!(group = group.name(), %error, "Could not change the voters of a group yet");
            return;
        }
    }
    let Some(to) = wanted.leader.filter(|to| *to != placer.groups.id) else {
        return;
    };
    let recently = transferred.is_some_and(|when| runtime::since(when) < TRANSFER_INTERVAL);
    if recently || !is_ready(placer, group, to) || !has_state(placer, group, to).await {
        return;
    }
    *transferred = Some(runtime::now());
    hand_over(group, to).await;
}

async fn hand_over(group: &AnyGroup, to: NodeId) {
    match group.transfer_leader(to).await {
        Ok(()) => tracing::info!(
            group = group.name(),
            to = to.0,
            "Transferred the leadership"
        ),
        Err(error) => {
            tracing::debug!(
                group = group.name(), to = to.0, %error,
                "Could not transfer the leadership"
            )
        }
    }
}

/// Whether `node` has the present state of `group`. A new voter may still have its replica aside,
/// and a node that was away gets the log much sooner than it has applied it.
async fn has_state(placer: &GroupPlacer, group: &AnyGroup, node: NodeId) -> bool {
    match placer.groups.shards.named(group.name()) {
        Some(shard) => is_current_on(shard, node).await,
        None => true,
    }
}

/// Whether `to` answers, and has the log.
fn is_ready(placer: &GroupPlacer, group: &AnyGroup, to: NodeId) -> bool {
    let is_reachable =
        placer.groups.transport.peers().iter().any(|peer| {
            peer.node == to && peer.connected && received_within(peer, SILENCE_TIMEOUT)
        });
    let status = group.status();
    let matched = status.matched.get(&to).copied().flatten().unwrap_or(0);
    // A node that cannot connect to this one sends no reports. If it has taken over already, this
    // node does not hear of it, and only loses its majority.
    let leads = status.quorum_acked.is_some_and(|ago| ago < SILENCE_TIMEOUT);
    let is_able =
        placer.vitals.has_report(to) || leads && placer.links.is_better_linked(to, &status);
    let has_log = matched + LAG_MAX >= status.last_index && !group.forks().contains_key(&to);
    is_reachable && is_able && has_log
}

#[cfg(test)]
mod tests {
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
