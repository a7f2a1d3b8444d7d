//! The members of each group and its preferred leader. The present leader of the group brings them
//! about, step by step.
//!
//! `placement rule ─► **members** ─► each group's voters and learners`. Each step can be repeated.
//! Only a group's leader takes steps, one at a time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::runtime::{self, join_all};
use meridian_core::agreed::Agreed;
use meridian_core::peers::received_within;
use meridian_core::shards::{Shard, store_suppressed_fixes};
use meridian_proto::NodeId;
use meridian_raft::{AnyGroup, MembersProgress};
use meridian_shard::log::{ClusterNode, Placement};
use meridian_shard::{META_GROUP, MetaState};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::accepted::voting;
use super::balanced::{self, BalancedPlace};
use super::copies::{copies_of, is_session_shard, light_nodes};
use super::day_sources::keep_sources;
use super::forks::{forked_groups, present_forks};
use super::groups::LocalGroups;
use super::leaving::{keep_last, remove_left};
use super::links::Links;
use super::no_room::{candidates, without_room};
use super::placement_rule::{TargetPlacement, Voting, voters, wanted, worse_linked};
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
        let mut target = wanted((at, group), &nodes, &self.voting(&meta), &unfit, placement);
        drop(meta);
        target.keep_usual_leader(|| self.groups.status(group)?.leader);
        target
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
        voting(meta, &self.agreed)
    }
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
            () = runtime::sleep_interval(POLL_INTERVAL) => {}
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
    join_all(meta.into_iter().chain(shards)).await;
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
            hand_over(placer, group, to).await;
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
        if can_do_all_work(placer, group, to).await {
            hand_over(placer, group, to).await;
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
    if recently || !is_ready(placer, group, to) || !can_do_all_work(placer, group, to).await {
        return;
    }
    *transferred = Some(runtime::now());
    hand_over(placer, group, to).await;
}

async fn hand_over(placer: &GroupPlacer, group: &AnyGroup, to: NodeId) {
    store_suppressed_fixes(&placer.groups.shards, group.name()).await;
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

/// Whether `node` can do all the work of a leader of `group`. It runs neither sinks nor the
/// handover to queues before all its shards are open. Only an unfit leader does not wait for that.
async fn can_do_all_work(placer: &GroupPlacer, group: &AnyGroup, node: NodeId) -> bool {
    !placer.vitals.is_starting(node) && has_state(placer, group, node).await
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
