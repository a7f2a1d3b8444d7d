//! Real nodes that form a cluster.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::polling::becomes_true;
use super::{Broker, free_port};

/// Real nodes on loopback.
pub struct Cluster {
    pub nodes: Vec<Broker>,
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

impl Cluster {
    /// `more` is added to the configuration of each.
    pub fn start(count: usize, more: &str) -> Cluster {
        Cluster::start_with(&vec![String::new(); count], more)
    }

    /// The same with a value of `node.copies` for each node.
    pub fn with_roles(roles: &[&str], more: &str) -> Cluster {
        let keys = roles.iter().map(|role| format!("copies = \"{role}\"\n"));
        Cluster::start_with(&keys.collect::<Vec<_>>(), more)
    }

    /// `keys` are added to the section `node` of each node.
    fn start_with(keys: &[String], more: &str) -> Cluster {
        let address = |_| format!("127.0.0.1:{}", free_port());
        let addresses: Vec<String> = keys.iter().map(address).collect();
        let nodes = (1..).zip(addresses.iter().zip(keys));
        let nodes = nodes
            .map(|(id, (own, keys))| Broker::start_at(own, id, keys, &addresses, more))
            .collect();
        let cluster = Cluster { nodes };
        cluster.wait_for_all_replicas();
        cluster.wait_for_places();
        cluster
    }

    /// Waits until each node sees the intended voters and the intended leader of every shard.
    pub fn wait_for_places(&self) {
        self.until("every shard to be in its place", |cluster| {
            cluster.nodes.iter().all(|node| {
                let shards = node.get("shards");
                items(&shards["data"]).all(|shard| shard["settled"] == true)
            })
        });
    }

    /// Waits until every node is ready, and every group has all its voters and a leader.
    pub fn wait_for_all_replicas(&self) {
        let count = self.nodes.len();
        self.nodes.iter().for_each(Broker::wait_until_ready);
        self.until("every group to have all voters", |cluster| {
            cluster.nodes.iter().all(|node| {
                let nodes = node.get("nodes");
                let all_up = items(&nodes["data"]).filter(|node| node["up"] == true);
                let shards = node.get("shards");
                let copies = shards["data"][0]["replication"].as_u64().unwrap() as usize;
                let has_all_voters = |group: &Value| {
                    group["voters"].as_object().unwrap().len() == count.min(copies)
                        && group["leader"].is_u64()
                        && group["joint"] == false
                };
                // The meta group is not in the list of shards.
                let groups = items(&nodes["data"]).flat_map(|node| items(&node["groups"]));
                let meta = groups.filter(|group| group["group"] == "meta");
                all_up.count() == count && items(&shards["data"]).chain(meta).all(has_all_voters)
            })
        });
    }

    pub fn until(&self, what: &str, is_so: impl Fn(&Cluster) -> bool) {
        if !becomes_true(Duration::from_secs(90), || is_so(self)) {
            let logs: Vec<String> = self.nodes.iter().map(Broker::log).collect();
            panic!("waited in vain for {what}: {}", logs.join("\n==\n"));
        }
    }

    /// Shard to the node that leads it, as `of` sees it.
    pub fn leads(&self, of: usize) -> BTreeMap<String, u64> {
        let shards = self.nodes[of].get("shards");
        let shards = shards["data"].as_array().unwrap();
        let lead = |shard: &Value| {
            let name = shard["shard"].as_str().unwrap().to_owned();
            (name, shard["leader"].as_u64().unwrap_or(0))
        };
        shards.iter().map(lead).collect()
    }

    /// Gives every shard the wanted leader: names of shards, and places in `nodes`.
    pub fn lead(&self, wanted: &[(&str, usize)]) {
        // A node that is asked to lead may lose the election, so it is asked again.
        let asked = Cell::new(None::<Instant>);
        self.until("every lead where it is wanted", |cluster| {
            let is_led = |shard: &str, node| {
                (0..cluster.nodes.len()).all(|of| cluster.leader_of(shard, of) == Some(node))
            };
            let missing = wanted.iter().filter(|(shard, node)| !is_led(shard, *node));
            let missing: Vec<_> = missing.collect();
            if asked
                .get()
                .is_none_or(|at| at.elapsed() > Duration::from_secs(2))
            {
                asked.set(Some(Instant::now()));
                for (shard, node) in &missing {
                    let path = format!("shards/{shard}/transfer/{}", node + 1);
                    // Refused while the leaders are still changing.
                    cluster.nodes[2].post(&path);
                }
            }
            missing.is_empty()
        });
    }

    /// Waits for a leader of `shard`, and returns its place in `nodes`, as `of` sees it.
    pub fn leader(&self, shard: &str, of: usize) -> usize {
        let found = Cell::new(None);
        self.until("a leader", |cluster| {
            found.set(cluster.leader_of(shard, of));
            found.get().is_some()
        });
        found.get().unwrap()
    }

    /// The place in `nodes` of the one that leads `shard`, or the group `meta`, as `of` sees it.
    pub fn leader_of(&self, shard: &str, of: usize) -> Option<usize> {
        let leader = if shard == "meta" {
            // It is not in the list of shards.
            let nodes = self.nodes[of].get("nodes");
            let mut nodes = nodes["data"].as_array().unwrap().iter();
            let own = nodes.find(|node| node["id"] == of + 1)?;
            let mut groups = own["groups"].as_array()?.iter();
            groups.find(|group| group["group"] == "meta")?["leader"].as_u64()?
        } else {
            let shards = self.nodes[of].get("shards");
            let mut shards = shards["data"].as_array().unwrap().iter();
            shards.find(|found| found["shard"] == shard)?["leader"].as_u64()?
        };
        Some(usize::try_from(leader).unwrap() - 1)
    }
}
