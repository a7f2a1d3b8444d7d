//! Asks all nodes for the load of the shards that they lead, and builds the layout.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_core::shards::Shard;
use meridian_proto::NodeId;

use super::layout::{Layout, LayoutNode, LayoutShard};
use crate::accepted::accepted;
use crate::copies::{copies_of, is_session_shard};
use crate::load::LeaderLoad;
use crate::member::Member;
use crate::node_report::{NodeReport, RaftReport};
use crate::requests::ReportCall;
use crate::status::own_report;

/// How long another node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(2);

/// The cluster at one moment.
pub(super) struct LoadReading {
    pub(super) layout: Layout,
    /// The shards of the layout whose leaders have reported no load.
    pub(super) unmeasured: BTreeSet<String>,
    /// Whether all nodes are ready, none is drained, and each shard is at its intended place.
    pub(super) is_calm: bool,
}

/// Reads the present layout. It has the intended places, which the shards may not have reached.
pub(super) async fn read(node: &Member) -> LoadReading {
    let standbys = node.meta.standbys();
    let mut members = node.meta.lock().nodes().clone();
    if node.is_alone() {
        members = BTreeMap::from([(node.id, Default::default())]);
    }
    let serving = || members.iter().filter(|(id, _)| !standbys.contains(id));
    let asked = serving().map(|(id, _)| async move { Some((*id, status_of(node, *id).await?)) });
    let statuses: BTreeMap<NodeId, NodeReport> =
        join_all(asked).await.into_iter().flatten().collect();
    let (mut reading, unfit) = (LoadReading::default(), node.placer.unfit());
    let accepted = accepted(&node.meta.lock());
    for (id, member) in serving() {
        let is_ready = (statuses.get(id)).is_some_and(|status| status.not_ready.is_none());
        let is_in_service = is_ready && !member.draining && !member.leaving;
        reading.is_calm &= is_in_service;
        reading.layout.nodes.push(LayoutNode {
            id: *id,
            zone: member.zone.clone(),
            copies: copies_of(&node.meta.lock(), *id),
            is_accepted: accepted.contains(id),
            is_fit: is_in_service && !unfit.contains(id),
        });
    }
    for shard in node.groups.shards.iter() {
        let (voters, leader) = match node.is_alone() {
            true => (vec![node.id], Some(node.id)),
            false => {
                let wanted = (node.placer).wanted(&members, shard.index.at() + 1, &shard.name);
                (wanted.voters, wanted.leader)
            }
        };
        reading.add(node, shard, (&voters, leader), &statuses);
    }
    reading
}

impl Default for LoadReading {
    fn default() -> Self {
        LoadReading {
            layout: Layout::default(),
            unmeasured: BTreeSet::new(),
            is_calm: true,
        }
    }
}

impl LoadReading {
    /// Adds a shard with its intended voters and leader.
    fn add(
        &mut self,
        node: &Member,
        shard: &Shard,
        (voters, leader): (&[NodeId], Option<NodeId>),
        statuses: &BTreeMap<NodeId, NodeReport>,
    ) {
        let report = (statuses.values()).find_map(|status| as_leader(status, &shard.name));
        let is_in_place = report.is_some_and(|(group, _)| {
            let has_voters = voters.iter().all(|id| group.voters.contains_key(id));
            let has_leader = group.leader == leader;
            has_voters && has_leader && !group.joint && group.voters.len() == voters.len()
        });
        self.is_calm &= is_in_place;
        if report.is_none() {
            self.unmeasured.insert(shard.name.clone());
        }
        let place = |id: &NodeId| self.layout.nodes.iter().position(|known| known.id == *id);
        let places: Vec<usize> = voters.iter().filter_map(place).collect();
        // Without a node that may lead, the present one stays.
        let leader = leader.or(shard.leader.node()).as_ref().and_then(place);
        let leader = leader.filter(|leader| places.contains(leader));
        let Some(leader) = leader.or(places.first().copied()) else {
            return;
        };
        let no_load = || LeaderLoad {
            shard: shard.name.clone(),
            ..LeaderLoad::default()
        };
        let is_everywhere =
            is_session_shard(&shard.name) || node.regions.sharding.needs_full_nodes();
        let meta = node.meta.lock();
        let by_operator = meta.placement(&shard.name);
        self.layout.shards.push(LayoutShard {
            load: report.map_or_else(no_load, |(_, load)| load.clone()),
            voters: places,
            leader,
            is_everywhere,
            is_fixed: by_operator.is_some_and(|it| it.leader != 0 || !it.voters.is_empty()),
        });
    }
}

/// The group and the load of a shard, if the node with this status leads and has measured it.
fn as_leader<'a>(status: &'a NodeReport, shard: &str) -> Option<(&'a RaftReport, &'a LeaderLoad)> {
    let load = status.load.iter().find(|load| load.shard == shard)?;
    let group = &status.group(shard)?.raft;
    (group.leader == Some(status.id)).then_some((group, load))
}

async fn status_of(node: &Member, id: NodeId) -> Option<NodeReport> {
    if id == node.id {
        return Some(own_report(node));
    }
    let asked = node.groups.peers.call(id, ReportCall, STATUS_TIMEOUT);
    asked.await.ok()
}
