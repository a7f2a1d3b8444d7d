//! The nodes of a run with their roles, and its regions, drawn from the seed.

use std::collections::{BTreeMap, BTreeSet};

use meridian_cluster::copies::Copies;
use meridian_cluster::{Voting, voters};
use meridian_core::router::Sharding;
use meridian_proto::NodeId;
use meridian_shard::log;

use crate::defect::{Defect, Plan};
use crate::sim::Sim;

/// The ids of the nodes in most runs.
pub const THREE_NODES: &[u64] = &[1, 2, 3];
/// The ids of the nodes in the other runs.
pub const FIVE_NODES: &[u64] = &[1, 2, 3, 4, 5];
/// The node without replicas of regions, in light runs that provoke a defect.
pub(crate) const SESSIONS_NODE: u64 = 5;

/// One ordinary run of full nodes in so many has five of them. Such a run takes twice as long, so
/// they are not drawn: each range of seeds has its share of them, and no more.
const FIVE_NODES_ONE_IN: u64 = 8;
/// The voters of each group in a light run.
const LIGHT_REPLICATION: usize = 3;

/// The roles with which light runs begin. The seeds take them in turn. The last cluster becomes
/// light only during its run.
const ROLES: [[Copies; 5]; 5] = {
    use Copies::{All, Sessions, Share};
    [
        [Share, Share, Share, Share, Sessions],
        [All, All, Share, Share, Share],
        [Share, Share, Share, Share, Share],
        [Sessions, Share, All, Share, Sessions],
        [All, All, All, All, All],
    ]
};

/// Regions that get their own shard during some runs: regions of topics, and regions of sessions by
/// the prefix of the client id. A name with `#` is one half of the region before the `#`.
const NEW_REGIONS: [&str; 9] = [
    "eu", "once", "twice", "x", "group", "mortal", "eu#8", "once#8", "group#8",
];
/// The same in light runs, where no client id names a region. `mortal` has the topics of the wills.
const LIGHT_REGIONS: [&str; 8] = ["eu", "us", "once", "twice", "x", "mortal", "eu#8", "once#8"];
/// New regions without devices, sessions and retained messages: their shards can be removed.
const REMOVABLE: [&str; 2] = ["once", "twice"];

/// The region that `region` is a part of, or `region` itself.
pub(crate) fn whole(region: &str) -> &str {
    region.split('#').next().unwrap_or(region)
}

/// The kind of cluster in a run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scenario {
    /// Three or five nodes. Each votes in each group, and the members never change.
    Full,
    /// Five nodes, of which three vote in a group. Their roles change, and replicas move.
    Light,
    /// Nodes that disagree on the region of each client, differently after each start. Even seeds
    /// have three full nodes, and odd ones the nodes of a light run.
    Homes,
}

/// See the module.
#[derive(Debug, Clone)]
pub struct Layout {
    /// The kind of cluster.
    pub scenario: Scenario,
    /// The ids of the nodes.
    pub ids: &'static [u64],
    /// The roles at the start. A node without one is full.
    pub(crate) roles: BTreeMap<u64, Copies>,
    pub(crate) sharding: Sharding,
    /// The regions that get their own shards during the run.
    pub(crate) new_regions: Vec<&'static str>,
    /// One of the new regions, if it loses its shard again.
    pub(crate) removed_region: Option<&'static str>,
    /// The regions that the nodes give to their clients.
    pub(crate) session_regions: &'static [&'static str],
}

impl Layout {
    /// The layout of a run.
    #[must_use]
    pub fn of_run(sim: &Sim, scenario: Scenario, plan: Plan) -> Self {
        let has_five = sim.seed % FIVE_NODES_ONE_IN == FIVE_NODES_ONE_IN - 1;
        match scenario {
            Scenario::Full if has_five && plan == Plan::Ordinary => Self::full(sim, FIVE_NODES),
            Scenario::Full => Self::full(sim, THREE_NODES),
            Scenario::Light => Self::light(sim, plan.provoked()),
            Scenario::Homes => Self::homes(sim),
        }
    }

    /// A cluster of the full nodes `ids`.
    #[must_use]
    pub fn full(sim: &Sim, ids: &'static [u64]) -> Self {
        let mut rng = sim.rng("regions");
        let has_new = rng.bool();
        let is_new = |_: &&str| has_new && rng.bool();
        let mut new_regions: Vec<&str> = NEW_REGIONS.into_iter().filter(is_new).collect();
        let first: &[&str] = match new_regions.contains(&"eu") {
            true => &[],
            false => &["eu"],
        };
        keep_possible(&mut new_regions, first);
        let client_region = regex::Regex::new("^(?<region>[a-z]+)-").expect("a pattern");
        Layout {
            scenario: Scenario::Full,
            ids,
            roles: BTreeMap::new(),
            sharding: Sharding {
                client_region: Some(client_region),
                ..sharding(first)
            },
            session_regions: &[],
            removed_region: removed_region(sim, &new_regions),
            new_regions,
        }
    }

    /// Three full nodes, on which `region` has its own shard from the start.
    #[must_use]
    pub fn with_region(region: &str) -> Self {
        Self::with_regions(&[region])
    }

    /// The same with several regions.
    #[must_use]
    pub fn with_regions(regions: &[&str]) -> Self {
        Layout {
            scenario: Scenario::Full,
            ids: THREE_NODES,
            roles: BTreeMap::new(),
            sharding: sharding(regions),
            session_regions: &[],
            removed_region: None,
            new_regions: Vec::new(),
        }
    }

    /// Five nodes that store their share of the shards of `regions`.
    #[must_use]
    pub fn with_shares(regions: &[&str]) -> Self {
        Layout {
            scenario: Scenario::Light,
            ids: FIVE_NODES,
            roles: FIVE_NODES.iter().map(|id| (*id, Copies::Share)).collect(),
            sharding: sharding(regions),
            session_regions: &[],
            removed_region: None,
            new_regions: Vec::new(),
        }
    }

    /// The same layout in which `node` stores all shards.
    #[must_use]
    pub fn with_full_node(mut self, node: u64) -> Self {
        self.roles.insert(node, Copies::All);
        self
    }

    /// The same layout in which nodes put the sessions of their clients into `regions`, in turn
    /// with the default shards if there are fewer than three.
    #[must_use]
    pub fn with_sessions_in(mut self, regions: &'static [&'static str]) -> Self {
        self.session_regions = regions;
        self
    }

    /// Sets `sharding.client_region` on all nodes.
    ///
    /// # Panics
    /// If `pattern` is no regular expression.
    #[must_use]
    pub fn with_client_region(mut self, pattern: &str) -> Self {
        self.sharding.client_region = Some(regex::Regex::new(pattern).expect("a pattern"));
        self
    }

    /// Lets a test add these regions.
    #[must_use]
    pub fn with_new_regions(mut self, regions: &[&'static str]) -> Self {
        self.new_regions = regions.to_vec();
        self
    }

    fn homes(sim: &Sim) -> Self {
        if sim.seed % 2 == 1 {
            let mut layout = Self::light(sim, None);
            layout.session_regions = &["once", "eu"];
            layout.removed_region.take_if(|region| *region == "once");
            return layout;
        }
        let mut layout = Self::full(sim, THREE_NODES);
        layout.scenario = Scenario::Homes;
        layout.session_regions = &["north", "eu"];
        layout.sharding.client_region = None;
        layout.sharding.regions.push("north".to_owned());
        layout
    }

    /// The region that a node gives all its clients in its run `boot`, if it places their sessions.
    pub(crate) fn region_of_clients(&self, node: u64, boot: u64) -> Option<&'static str> {
        self.session_regions
            .get(((node + boot) % 3) as usize)
            .copied()
    }

    fn light(sim: &Sim, provoked: Option<Defect>) -> Self {
        let turn = usize::try_from(sim.seed % ROLES.len() as u64).unwrap_or(0);
        let roles = ROLES[if provoked.is_some() { 0 } else { turn }];
        let (first, mut new_regions) = match provoked {
            Some(defect) => regions_for(defect),
            None => draw_light_regions(sim),
        };
        keep_possible(&mut new_regions, &first);
        let mut sharding = sharding(&first);
        sharding.roots.push("wills".to_owned());
        Layout {
            scenario: Scenario::Light,
            ids: FIVE_NODES,
            roles: FIVE_NODES.iter().copied().zip(roles).collect(),
            sharding,
            session_regions: &[],
            removed_region: removed_region(sim, &new_regions),
            new_regions,
        }
    }

    /// Whether nodes may be light.
    #[must_use]
    pub fn is_light(&self) -> bool {
        self.scenario == Scenario::Light
    }

    /// The number of voters in each group.
    #[must_use]
    pub fn replication(&self) -> usize {
        match self.scenario {
            Scenario::Full | Scenario::Homes => self.ids.len(),
            Scenario::Light => LIGHT_REPLICATION,
        }
    }

    /// The role of `node` at the start.
    pub(crate) fn role(&self, node: u64) -> Copies {
        self.roles.get(&node).copied().unwrap_or(Copies::All)
    }

    /// The nodes as the meta group knows them at the start.
    pub(crate) fn members(&self) -> BTreeMap<NodeId, log::ClusterNode> {
        let member = |id: u64| log::ClusterNode {
            id,
            address: format!("node-{id}"),
            incarnation: id,
            copies: self.role(id).to_log(),
            ..Default::default()
        };
        let ids = self.ids.iter().copied();
        ids.map(|id| (NodeId(id), member(id))).collect()
    }

    /// The voters with which `group` begins, by the rule of the broker. The first is its founder.
    pub(crate) fn first_voters(&self, group: &str) -> Vec<u64> {
        let members = self.members();
        let voting = Voting {
            replication: self.replication(),
            accepted: members.keys().copied().collect(),
            standbys: BTreeSet::new(),
        };
        let voters = voters(group, &members, &voting).into_iter();
        voters.map(|id| id.0).collect()
    }

    /// Whether `group` is the shard of a region, or of a part of one.
    pub(crate) fn is_region(&self, group: &str) -> bool {
        self.new_regions.contains(&group) || self.sharding.regions.iter().any(|is| is == group)
    }
}

fn sharding(regions: &[&str]) -> Sharding {
    Sharding {
        roots: ["gps", "geo", "cmd", "t", "state"]
            .map(String::from)
            .to_vec(),
        regions: regions.iter().map(ToString::to_string).collect(),
        default_shards: 2,
        client_region: None,
        sessions_by_region: false,
    }
}

/// Only an existing region can be split.
fn keep_possible(new_regions: &mut Vec<&'static str>, first: &[&str]) {
    let added = new_regions.clone();
    new_regions.retain(|region| first.contains(&whole(region)) || added.contains(&whole(region)));
}

fn removed_region(sim: &Sim, new_regions: &[&str]) -> Option<&'static str> {
    let mut rng = sim.rng("removed region");
    REMOVABLE.into_iter().find(|removable| {
        let mut parts = new_regions
            .iter()
            .filter(|region| whole(region) == *removable);
        parts.next() == Some(removable) && parts.next().is_none() && rng.bool()
    })
}

/// The first regions of an ordinary light run, and the new ones. Half of the runs have new ones.
fn draw_light_regions(sim: &Sim) -> (Vec<&'static str>, Vec<&'static str>) {
    let mut rng = sim.rng("regions");
    let has_new = rng.bool();
    let (mut first, mut new) = (Vec::new(), Vec::new());
    for region in LIGHT_REGIONS {
        if has_new && rng.u8(..5) < 2 {
            new.push(region);
        } else if whole(region) == region && rng.u8(..4) > 0 {
            first.push(region);
        }
    }
    (first, new)
}

/// The same for a light run that provokes `defect`. Each further shard would only cost time.
fn regions_for(defect: Defect) -> (Vec<&'static str>, Vec<&'static str>) {
    match defect {
        Defect::CountsReturnedAsDone | Defect::ReportsSealEarly => (vec!["once"], vec!["once#8"]),
        Defect::PlacesRouteEarly => (vec!["x"], Vec::new()),
        Defect::ForgetsReleased => (vec!["eu", "us"], Vec::new()),
        Defect::ForgetsNames | Defect::ForgetsChoices => (vec!["twice", "mortal"], Vec::new()),
        _ => (vec!["once"], Vec::new()),
    }
}
