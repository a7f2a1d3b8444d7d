//! Clusters of light nodes: their configuration, and the places of their replicas.

use serde_json::Value;

use super::{Cluster, REPLICATION};
use crate::report::Report;

/// Nodes of a light cluster: the voters of a region, one that can replace a voter, and
/// [`SESSIONS_NODE`].
pub const LIGHT_NODES: usize = 5;
/// The node with the role `sessions`. All others have `share`.
pub const SESSIONS_NODE: usize = 2;

/// The values of `node.copies` in a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Roles {
    /// Each node stores all shards.
    Full,
    /// The nodes begin as full ones, and the campaign changes their roles.
    Changing,
    /// No node stores all shards at the beginning.
    Light,
}

impl Roles {
    /// Adapts the configuration of node `at`.
    pub(super) fn configure(self, at: usize, config: &str) -> String {
        let add = |config: &str, section: &str, key: &str| {
            config.replacen(section, &format!("{section}\n{key}"), 1)
        };
        if self == Roles::Full {
            return config.to_owned();
        }
        // `cluster copies` waits for the deletion of replicas, and queues would overflow meanwhile.
        let config = add(config, "[cluster]", "replica_drop_delay = \"1s\"");
        if self == Roles::Changing {
            return config;
        }
        let role = match at {
            SESSIONS_NODE => "copies = \"sessions\"",
            _ => "copies = \"share\"",
        };
        let config = add(&config, "[node]", role);
        let config = add(&config, "[cluster]", "balance = \"off\"");
        // The file sink of a new replica then begins with the first event.
        let config = add(&config, "[limits]", "max_events = 1000000000");
        // By the rule for voters, each node with `share` lacks one of the four regions.
        config.replacen("regions = [", "regions = [\"tku\", \"cph\", ", 1)
    }
}

impl Cluster {
    /// Whether the nodes have begun as light ones.
    #[must_use]
    pub fn is_light(&self) -> bool {
        self.plan.roles == Roles::Light
    }

    /// Waits until all nodes are accepted, no replica comes or goes, and the status of each node
    /// `fits`.
    fn wait_for_places(&self, failure: &str, fits: impl Fn(&Value) -> bool) -> Result<(), String> {
        let is_settled = |node: &Value| {
            let is_empty = |list: &str| node[list].as_array().is_some_and(Vec::is_empty);
            node["accepted"] == true
                && is_empty("replicas_gaining")
                && is_empty("replicas_dropping")
                && fits(node)
        };
        self.wait_until(failure, |cluster| {
            let nodes = cluster.nodes[0].get("nodes").unwrap_or_default();
            let nodes = nodes["data"].as_array();
            nodes.is_some_and(|nodes| nodes.len() == LIGHT_NODES && nodes.iter().all(is_settled))
        })
    }

    /// Waits until each node lacks the replica of some shard.
    pub(super) fn wait_until_light(&self) -> Result<(), String> {
        self.wait_for_places("a node stores all shards, or replicas move", |node| {
            node["replicas"].as_u64() < node["shards"].as_u64()
        })
    }

    /// Waits until only the voters of `shard` have replicas of it. Returns the leader and the
    /// voters.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn settled_voters(&self, shard: &str) -> Result<(usize, Vec<usize>), String> {
        self.wait_for_places("replicas still move", |_| true)?;
        let mut found = None;
        self.wait_until("the shard has learners, or no leader", |cluster| {
            let members = cluster.members_of(shard, SESSIONS_NODE);
            let leader = cluster.leader(shard, SESSIONS_NODE);
            found = leader.zip((members.len() == REPLICATION).then_some(members));
            found.is_some()
        })?;
        found.ok_or_else(|| format!("{shard} has no leader"))
    }

    /// Moves the leader's replica of `shard`, and the leadership, to a node that has no replica.
    /// Returns that node.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn move_leader(&self, shard: &str) -> Result<usize, String> {
        let (from, voters) = self.settled_voters(shard)?;
        let to = (0..LIGHT_NODES).find(|at| *at != SESSIONS_NODE && !voters.contains(at));
        let to = to.ok_or("each node has a replica")?;
        // The transfer is refused until the node votes.
        for step in [format!("move/{}", from + 1), "transfer".to_owned()] {
            let path = format!("shards/{shard}/{step}/{}", to + 1);
            self.wait_until(&format!("{path} is refused"), |cluster| {
                cluster.nodes[SESSIONS_NODE].post(&path) == Some(202)
            })?;
        }
        self.wait_until("the new voter does not lead", |cluster| {
            cluster.leader(shard, SESSIONS_NODE) == Some(to)
        })?;
        Ok(to)
    }

    /// In a light cluster, checks that [`SESSIONS_NODE`] has no replica of `shard`.
    ///
    /// # Errors
    /// If the replicas do not come to rest.
    pub fn require_no_replica(&self, shard: &str, report: &mut Report) -> Result<(), String> {
        if self.is_light() {
            let has_replica = self.settled_voters(shard)?.1.contains(&SESSIONS_NODE);
            let what = "replicas of the region on the node with the role sessions";
            report.none(what, u64::from(has_replica));
        }
        Ok(())
    }

    /// In a cluster with light nodes, checks that [`SESSIONS_NODE`] has asked other nodes about
    /// shards since its last start.
    pub fn require_questions(&self, report: &mut Report) {
        if self.plan.roles != Roles::Full {
            let questions = self.nodes[SESSIONS_NODE].metric_sum("meridian_shard_questions_total");
            report.at_least("questions to other nodes", questions, 1);
        }
    }
}
