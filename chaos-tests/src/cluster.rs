//! A cluster of real processes: started, killed, paused, given faults, and queried over HTTP.

mod api;
mod commands;
mod node;
mod plan;
mod process;
mod roles;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub use api::ApiClient;
use plan::Plan;
pub use process::Process;
use process::Start;
pub use roles::{LIGHT_NODES, Roles, SESSIONS_NODE};
use rustix::process::Signal;
use serde_json::Value;

use crate::destinations::free_port;
use crate::fixes::{FENCE, fence};
use crate::links::Network;
use crate::memory::Memory;
use crate::shim::{Faults, Shim};
use crate::volume::Volume;

/// How long the cluster may take to become healthy.
const WHOLE_MAX: Duration = Duration::from_secs(120);
/// Voters of a shard.
const REPLICATION: usize = 3;
/// API token, which nodes off loopback require.
const TOKEN: &str = "chaos-tests-on-loopback";

/// Configuration of a test cluster.
pub struct Setup<'a> {
    /// The program under test.
    pub program: &'a Path,
    /// Nodes at the beginning.
    pub nodes: usize,
    /// The roles of these nodes.
    pub roles: Roles,
    /// `durability.fsync`
    pub fsync: bool,
    /// The library that injects disk and clock faults, if the campaign needs it.
    pub shim: Option<&'a Shim>,
    /// Network namespaces of the nodes; `None` for loopback.
    pub network: Option<Network>,
    /// The size of each node's own volume, if it has one.
    pub volume_bytes: Option<u64>,
    /// Whether each node gets a control group, so that it can run out of memory.
    pub limits_memory: bool,
    /// Further sections of the nodes' configuration.
    pub more: String,
}

/// The running cluster. All nodes are killed when it is dropped.
pub struct Cluster {
    nodes: Vec<Node>,
    plan: Plan,
    _folder: tempfile::TempDir,
}

/// One node. Its id is its index plus one.
pub struct Node {
    process: Process,
    folder: PathBuf,
    plan: Start,
    /// Address for MQTT clients.
    pub mqtt: SocketAddr,
    http: SocketAddr,
    faults: Option<Faults>,
    data: PathBuf,
    volume: Option<Volume>,
    memory: Option<Memory>,
    /// Lengths of its data files when it was started.
    start: BTreeMap<PathBuf, u64>,
}

impl Cluster {
    /// Starts the nodes, and waits until they form one cluster.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn start(setup: Setup<'_>) -> Result<Self, String> {
        let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
        let mut plan = Plan {
            folder: folder.path().to_owned(),
            program: std::path::absolute(setup.program).map_err(|error| error.to_string())?,
            roles: setup.roles,
            fsync: setup.fsync,
            shim: setup.shim.cloned(),
            network: setup.network,
            volume_bytes: setup.volume_bytes,
            limits_memory: setup.limits_memory,
            more: setup.more,
            seeds: Vec::new(),
        };
        let mut addresses = Vec::new();
        for at in 0..setup.nodes {
            let of_node = plan.addresses(at)?;
            plan.seeds.push(of_node[0]);
            addresses.push(of_node);
        }
        let mut nodes = Vec::new();
        for (at, of_node) in addresses.into_iter().enumerate() {
            nodes.push(plan.node(at, of_node, |config| setup.roles.configure(at, config))?);
        }
        let cluster = Cluster {
            nodes,
            plan,
            _folder: folder,
        };
        if cluster.is_light() {
            cluster.wait_until_light()?;
        }
        cluster.wait_for_all_replicas(&cluster.all())?;
        Ok(cluster)
    }

    /// Starts a node with the next id. Returns before the node is a member.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn add(&mut self) -> Result<usize, String> {
        self.add_with(str::to_owned)
    }

    /// Same as [`Cluster::add`], with a changed configuration.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn add_with(&mut self, change: impl FnOnce(&str) -> String) -> Result<usize, String> {
        let at = self.nodes.len();
        let addresses = self.plan.addresses(at)?;
        self.nodes.push(self.plan.node(at, addresses, change)?);
        Ok(at)
    }

    /// The indexes of all nodes that were ever started.
    #[must_use]
    pub fn all(&self) -> Vec<usize> {
        (0..self.nodes.len()).collect()
    }

    /// The node with index `at`.
    #[must_use]
    pub fn node(&self, at: usize) -> &Node {
        &self.nodes[at]
    }

    /// The node with index `at`, for changes.
    pub fn node_mut(&mut self, at: usize) -> &mut Node {
        &mut self.nodes[at]
    }

    /// The address of initial node `at` for the other nodes.
    #[must_use]
    pub fn address(&self, at: usize) -> SocketAddr {
        self.plan.seeds[at]
    }

    /// Gives the initial nodes in `places`, which must be stopped, new addresses for the other
    /// nodes, in all configurations.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn change_addresses(&mut self, places: &[usize]) -> Result<(), String> {
        for &at in places {
            let old = self.plan.seeds[at];
            let new = SocketAddr::new(old.ip(), free_port());
            self.plan.seeds[at] = new;
            for node in &self.nodes {
                node.configure(|config| config.replace(&old.to_string(), &new.to_string()))?;
            }
        }
        Ok(())
    }

    /// The network between the nodes, if they are not on loopback.
    #[must_use]
    pub fn network(&self) -> Option<&Network> {
        self.plan.network.as_ref()
    }

    /// Addresses for MQTT clients, by node.
    #[must_use]
    pub fn mqtt(&self) -> Vec<SocketAddr> {
        self.nodes.iter().map(|node| node.mqtt).collect()
    }

    /// Whether the `members` are ready, and each of them reports a leader and all voters for every
    /// group.
    #[must_use]
    pub fn has_all_replicas(&self, members: &[usize]) -> bool {
        let voters = REPLICATION.min(members.len());
        members
            .iter()
            .all(|at| self.nodes[*at].has_all_replicas(voters))
    }

    /// Waits until the `members` are ready, and each of them reports a leader and all voters for
    /// every group.
    ///
    /// # Errors
    /// Returns a description of the failure, with the end of each node's log.
    pub fn wait_for_all_replicas(&self, members: &[usize]) -> Result<(), String> {
        self.wait_until("not all nodes have all replicas", |cluster| {
            cluster.has_all_replicas(members)
        })
    }

    /// Waits until the condition `is_so` holds.
    ///
    /// # Errors
    /// `failure` and the end of each node's log, after two minutes.
    pub fn wait_until(
        &self,
        failure: &str,
        mut is_so: impl FnMut(&Self) -> bool,
    ) -> Result<(), String> {
        let deadline = Instant::now() + WHOLE_MAX;
        while !is_so(self) {
            if Instant::now() > deadline {
                let logs: Vec<String> = self
                    .nodes
                    .iter()
                    .map(|node| node.last_log_lines(5))
                    .collect();
                return Err(format!("{failure}: {}", logs.join("\n")));
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// The index of the leader of `shard`, as node `of` reports it.
    #[must_use]
    pub fn leader(&self, shard: &str, of: usize) -> Option<usize> {
        let shard = self.nodes[of].shard(shard)?;
        usize::try_from(shard["leader"].as_u64()?)
            .ok()?
            .checked_sub(1)
    }

    /// The indexes of the voters and learners of `shard`, as node `of` reports them.
    #[must_use]
    pub fn members_of(&self, shard: &str, of: usize) -> Vec<usize> {
        let shard = self.nodes[of].shard(shard).unwrap_or_default();
        let members = ["voters", "learners"].map(|role| shard[role].as_object());
        let ids = members
            .into_iter()
            .flatten()
            .flat_map(serde_json::Map::keys);
        ids.filter_map(|id| id.parse::<usize>().ok()?.checked_sub(1))
            .collect()
    }

    /// Gives node `at` the `role`, a value of `node.copies`.
    ///
    /// # Errors
    /// Returns the last message of the command, if it fails for two minutes.
    pub fn set_copies(&self, at: usize, role: &str) -> Result<(), String> {
        let mut last = Ok(String::new());
        let set = self.wait_until("the role is refused", |cluster| {
            last = cluster.nodes[at].set_copies(at + 1, role);
            last.is_ok()
        });
        last.and(set)
    }

    /// Creates the fence that the devices of [`crate::fixes`] cross.
    ///
    /// # Errors
    /// If the node does not accept it.
    pub fn put_fence(&self) -> Result<(), String> {
        let put = self.nodes[0].put(&format!("fences/{FENCE}"), &fence());
        match put {
            Some(200..300) => Ok(()),
            _ => Err(format!("the fence was refused: {put:?}")),
        }
    }

    /// `kill -9` of all nodes in `places` at once.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn kill(&mut self, places: &[usize]) -> Result<(), String> {
        for at in places {
            self.nodes[*at].signal(Signal::KILL)?;
        }
        for at in places {
            self.nodes[*at].process.wait()?;
        }
        Ok(())
    }

    /// Starts the nodes in `places` again on their data.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub fn restart(&mut self, places: &[usize]) -> Result<(), String> {
        places.iter().try_for_each(|at| self.nodes[*at].restart())
    }

    /// Waits until node `at` has everything that the shards have acknowledged before the call.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn wait_until_has_all(&self, at: usize) -> Result<(), String> {
        let has_all = |shard: &Value| {
            let name = shard["shard"].as_str()?;
            // A leader has every acknowledged entry. One that was killed does not answer.
            let leader = &self.nodes[self.leader(name, at)?];
            let entries = leader.shard(name)?["last_index"].as_u64()?;
            Some(self.nodes[at].shard(name)?["applied_index"].as_u64()? >= entries)
        };
        self.wait_until("a node does not catch up", |cluster| {
            let shards = cluster.nodes[at].get("shards");
            let shards = shards.as_ref().and_then(|shards| shards["data"].as_array());
            shards.is_some_and(|shards| shards.iter().all(|shard| has_all(shard) == Some(true)))
        })
    }

    /// Makes the nodes compare all replicas of every shard at one log entry. Fails if they differ,
    /// are fewer than the `members`, or cannot be compared within a minute. With light nodes, the
    /// shard of a region needs only as many replicas as voters.
    ///
    /// # Errors
    /// Describes the difference.
    pub fn replicas_agree(&self, members: &[usize]) -> Result<(), String> {
        self.replicas_agree_within(members, Duration::from_secs(60))
    }

    /// Same as [`Cluster::replicas_agree`], with a time limit of `timeout`.
    ///
    /// # Errors
    /// Describes the difference.
    pub fn replicas_agree_within(
        &self,
        members: &[usize],
        timeout: Duration,
    ) -> Result<(), String> {
        let node = &self.nodes[*members.first().ok_or("there is no member")?];
        let shards = node.get("shards").ok_or("the shards are not listed")?;
        let shards = shards["data"].as_array().into_iter().flatten();
        let deadline = Instant::now() + timeout;
        for shard in shards {
            let name = shard["shard"].as_str().unwrap_or_default();
            let is_everywhere = self.plan.roles == Roles::Full || name.starts_with("default-");
            let replicas_min = match is_everywhere {
                true => members.len(),
                false => REPLICATION,
            };
            loop {
                let compared = node.verify(name);
                let is_equal = |compared: &Value| {
                    let replicas = compared["replicas"].as_array().map(Vec::len);
                    compared["equal"] == true && replicas >= Some(replicas_min)
                };
                if compared.as_ref().is_some_and(is_equal) {
                    break;
                }
                if Instant::now() > deadline {
                    return Err(format!("the replicas of {name} differ: {compared:?}"));
                }
                std::thread::sleep(Duration::from_millis(200));
            }
        }
        Ok(())
    }
}
