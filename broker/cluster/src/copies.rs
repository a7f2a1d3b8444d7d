//! The role of each node: which shards of the regions it stores.
//!
//! `node.copies, operators ─► meta group ─► **copies** ─► members, replica moves`. A node joins
//! with the role in its configuration. From then on, only the entry in the meta group counts.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use meridian_proto::NodeId;
use meridian_shard::{META_GROUP, MetaState, log, standby};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The shards of regions that a node stores. `all`: each one. `share`: those in which it votes.
/// `sessions`: none. Each node stores the default shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Copies {
    #[default]
    All,
    Share,
    Sessions,
}

impl Copies {
    /// The role in the entry of a node.
    #[must_use]
    pub fn of(node: &log::ClusterNode) -> Copies {
        match node.copies() {
            log::Copies::All => Copies::All,
            log::Copies::Share => Copies::Share,
            log::Copies::Sessions => Copies::Sessions,
        }
    }

    /// The value for the entry of a node.
    #[must_use]
    pub fn to_log(self) -> i32 {
        i32::from(match self {
            Copies::All => log::Copies::All,
            Copies::Share => log::Copies::Share,
            Copies::Sessions => log::Copies::Sessions,
        })
    }

    /// Whether a node with this role may lack replicas.
    #[must_use]
    pub fn is_light(self) -> bool {
        self != Copies::All
    }

    /// The word for it in the configuration and in the API.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Copies::All => "all",
            Copies::Share => "share",
            Copies::Sessions => "sessions",
        }
    }
}

impl fmt::Display for Copies {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.name())
    }
}

impl FromStr for Copies {
    type Err = String;

    fn from_str(text: &str) -> Result<Copies, String> {
        let mut roles = [Copies::All, Copies::Share, Copies::Sessions].into_iter();
        let role = roles.find(|role| role.name() == text);
        role.ok_or_else(|| "write all, share or sessions".to_owned())
    }
}

/// The role that is in force for a node. A node that stands by stores everything with any role,
/// because it may have to begin a new cluster alone.
#[must_use]
pub fn copies_of(meta: &MetaState, node: NodeId) -> Copies {
    let copies = meta.nodes().get(&node).map_or(Copies::All, Copies::of);
    match copies.is_light() && standby::standbys(meta).contains(&node) {
        true => Copies::All,
        false => copies,
    }
}

/// The nodes that do not store all shards.
#[must_use]
pub fn light_nodes(meta: &MetaState) -> BTreeSet<NodeId> {
    let light = (meta.nodes().iter()).filter(|(_, node)| Copies::of(node).is_light());
    let light: BTreeSet<NodeId> = light.map(|(id, _)| *id).collect();
    match light.is_empty() {
        true => light,
        false => &light - &standby::standbys(meta),
    }
}

/// Whether light nodes store this group, too: it is a default shard, or the meta group.
#[must_use]
pub fn is_session_shard(group: &str) -> bool {
    let number = group.strip_prefix("default-");
    group == META_GROUP || number.is_some_and(|number| number.parse::<u16>().is_ok())
}

/// Whether the role of `node` lets it vote in `group`.
#[must_use]
pub fn may_vote(node: &log::ClusterNode, group: &str) -> bool {
    Copies::of(node) != Copies::Sessions || is_session_shard(group)
}
