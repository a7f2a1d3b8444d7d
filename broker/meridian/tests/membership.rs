//! Nodes that join, leave, or lose their data or their cluster: the effects on them, on their
//! clients, and on the other nodes.

use std::path::Path;
use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::Value;

use crate::support::client::{Client, Login, WAIT};
use crate::support::{Broker, Cluster};

const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n";

/// Deletes the data directory. The identity file stays.
pub(crate) fn lose_volume(node: &Broker) {
    std::fs::remove_dir_all(node.folder.path().join("data")).unwrap();
}

/// Deletes all that the node has written, as if it had a new machine.
pub(crate) fn lose_data(node: &Broker) {
    lose_volume(node);
    let identity = node.folder.path().join("data.identity");
    if identity.exists() {
        std::fs::remove_file(identity).unwrap();
    }
}

/// Rewrites each line of the configuration.
pub(crate) fn configure(node: &Broker, line: impl Fn(&str) -> String) {
    let file = node.folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let config: Vec<String> = config.lines().map(line).collect();
    std::fs::write(file, config.join("\n")).unwrap();
}

/// The members that a node knows.
pub(crate) fn members(node: &Broker) -> Vec<u64> {
    let nodes = node.get("nodes");
    let nodes = nodes["data"].as_array().unwrap();
    nodes
        .iter()
        .filter_map(|node| node["id"].as_u64())
        .collect()
}

/// The status and the body of `/readyz`.
pub(crate) fn readiness(node: &Broker) -> (u16, String) {
    try_readiness(node).expect("an answer")
}

/// The same for a node that may be starting, and may not listen yet.
pub(crate) fn try_readiness(node: &Broker) -> Option<(u16, String)> {
    let url = format!("http://127.0.0.1:{}/readyz", node.http);
    let request = ureq::get(url).config().http_status_as_error(false).build();
    let mut answer = request.call().ok()?;
    let body = answer.body_mut().read_to_string().ok()?;
    Some((answer.status().as_u16(), body))
}

/// Replaces `from` by `to`, which has the same length, in all applied data of the node. Returns the
/// number of replacements.
fn alter(data: &Path, from: &[u8], to: &[u8]) -> usize {
    let options = rocksdb::Options::default();
    let columns = rocksdb::DB::list_cf(&options, data).unwrap();
    let store = rocksdb::DB::open_cf(&options, data, columns).unwrap();
    let state = store.cf_handle("state").unwrap();
    let mut altered = 0;
    let rows: Vec<_> = store
        .iterator_cf(&state, rocksdb::IteratorMode::Start)
        .map(Result::unwrap)
        .collect();
    for (key, mut value) in rows {
        if let Some(at) = value.windows(from.len()).position(|some| some == from) {
            value[at..at + to.len()].copy_from_slice(to);
            store.put_cf(&state, key, value).unwrap();
            altered += 1;
        }
    }
    store.flush_cf(&state).unwrap();
    altered
}

/// P11: the store's checksums cannot detect data that was wrong when it was written; only the other
/// replicas can.
#[test]
fn a_node_whose_copy_differs_from_the_others_stops_and_does_not_start_with_it_again() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut client = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    client.login(Login::new("client"));
    client.retain("cmd/hel/a", "the right word", QoS::AtLeastOnce);
    let mut reader = Client::tcp(cluster.nodes[2].mqtt, Version::V5);
    reader.login(Login::new("reader"));
    reader.subscribe(&["cmd/hel/a"], QoS::AtMostOnce);
    assert_eq!(reader.messages_until(1)[0].1, "the right word");
    cluster.nodes[2].terminate();
    cluster.nodes[2].wait_until_stopped();
    let data = cluster.nodes[2].folder.path().join("data");
    assert_eq!(alter(&data, b"the right word", b"the wrong word"), 1);
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    // A comparison is refused while the leadership returns to the restarted node.
    cluster.until("a comparison", |cluster| {
        cluster.nodes[0].post("shards/hel/verify") == 200
    });
    for _ in 0..2 {
        let ended = cluster.nodes[2].wait_for_end(Duration::from_secs(60));
        assert!(ended.is_some_and(|status| status != 0), "{ended:?}");
        let log = cluster.nodes[2].log();
        let last_line = log.lines().last().unwrap_or_default();
        assert!(
            last_line.contains("replica of hel differs from the majority"),
            "{log}"
        );
        cluster.nodes[2].restart();
    }
    let answer = client.publish("cmd/hel/a", "x", QoS::AtLeastOnce);
    assert!(!answer.is_error(), "the others go on: {answer:?}");
}

#[test]
fn one_cluster_is_founded_even_if_bootstrap_lists_all_nodes() {
    let mut cluster = Cluster::start(3, CONFIG);
    for node in &mut cluster.nodes {
        node.kill();
        lose_data(node);
        let file = node.folder.path().join("meridian.toml");
        let config = std::fs::read_to_string(file).unwrap();
        let seeds = config.lines().find_map(|line| line.strip_prefix("seeds"));
        let all = format!("bootstrap{}", seeds.unwrap());
        configure(node, |line| match line.starts_with("bootstrap") {
            true => all.clone(),
            false => line.to_owned(),
        });
    }
    cluster.nodes.iter_mut().rev().for_each(Broker::restart);
    cluster.wait_for_all_replicas();
    for node in &cluster.nodes {
        assert_eq!(members(node), [1, 2, 3]);
    }
}

#[test]
fn a_leaving_node_redirects_its_clients_and_the_last_node_cannot_leave() {
    let cluster = Cluster::start(3, CONFIG);
    let leaving = &cluster.nodes[2];
    let mut client = Client::tcp(leaving.mqtt, Version::V5);
    client.login(Login::new("client"));
    assert_eq!(cluster.nodes[0].post("nodes/3/leave"), 202);
    let reason = client.wait_for_disconnect(WAIT);
    // The other nodes advertise no address that a DISCONNECT could name.
    assert_eq!(reason, Some(None));
    cluster.until("node 3 to be out", |cluster| {
        members(&cluster.nodes[0]) == [1, 2]
    });
    let mut late = Client::tcp(leaving.mqtt, Version::V5);
    let refused = late.login(Login::new("late"));
    assert_eq!(refused.reason, ReasonCode::UseAnotherServer);
    cluster.until("node 3 to know that it is out", |_| {
        let (status, body) = readiness(leaving);
        assert_eq!(status, 503, "{body}");
        body.starts_with("removed from the cluster\n")
    });
    // If two nodes are told to leave, only one does.
    assert_eq!(cluster.nodes[0].post("nodes/2/evict"), 403, "it is alive");
    assert_eq!(cluster.nodes[1].post("nodes/2/evict"), 403, "and knows it");
    assert_eq!(cluster.nodes[0].post("nodes/2/leave"), 202);
    assert_eq!(cluster.nodes[0].post("nodes/1/leave"), 403);
    cluster.until("node 2 to be out", |cluster| {
        members(&cluster.nodes[0]) == [1]
    });
    let mut client = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    client.login(Login::new("client"));
    assert_eq!(
        client.publish("cmd/hel/a", "x", QoS::AtLeastOnce),
        ReasonCode::Success
    );
}

/// The node's own replica of the log ends before the entry that removes it.
#[test]
fn a_node_that_was_evicted_while_it_was_down_says_so_and_takes_no_clients() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes[2].kill();
    cluster.until("node 3 to be missed", |cluster| {
        cluster.nodes[0].post("nodes/3/evict") == 202
    });
    cluster.until("node 3 to be out", |cluster| {
        members(&cluster.nodes[0]) == [1, 2]
    });
    cluster.nodes[2].restart();
    let removed = &cluster.nodes[2];
    cluster.until("node 3 to answer", |_| {
        let url = format!("http://127.0.0.1:{}/healthz", removed.http);
        ureq::get(url).call().is_ok()
    });
    cluster.until("node 3 to know that it is out", |_| {
        readiness(removed)
            .1
            .starts_with("removed from the cluster\n")
    });
    let (status, body) = readiness(removed);
    assert_eq!(status, 503, "{body}");
    assert!(
        body.contains("a new number and an empty data directory"),
        "{body}"
    );
    let mut client = Client::tcp(removed.mqtt, Version::V5);
    let refused = client.login(Login::new("client"));
    assert_eq!(refused.reason, ReasonCode::UseAnotherServer);
    let nodes = removed.get("nodes");
    let own = nodes["data"].as_array().unwrap().iter();
    let own = own.clone().find(|node| node["id"] == 3).unwrap();
    assert_eq!(own["not_ready"]["code"], "removed");
    assert!(
        removed
            .metrics()
            .contains("meridian_not_ready{reason=\"removed\"} 1")
    );
    cluster.until("node 3 to log it", |cluster| {
        cluster.nodes[2].log().contains("removed from the cluster")
    });
}

#[test]
fn a_node_that_leads_nothing_says_when_it_has_lost_the_others() {
    let mut cluster = Cluster::start(3, CONFIG);
    let shards: Vec<String> = cluster.leads(0).into_keys().collect();
    let groups = shards.iter().map(String::as_str).chain(["meta"]);
    let leads: Vec<(&str, usize)> = groups.map(|group| (group, 0)).collect();
    cluster.lead(&leads);
    cluster.nodes[0].kill();
    cluster.nodes[1].kill();
    cluster.until("node 3 to say so", |cluster| {
        readiness(&cluster.nodes[2]).0 == 503
    });
    // A removed node reports its removal during its start as well, and that it is alive.
    cluster.nodes[2].kill();
    cluster.nodes[2].restart();
    cluster.until("node 3 to answer again", |cluster| {
        let url = format!("http://127.0.0.1:{}/healthz", cluster.nodes[2].http);
        ureq::get(url).call().is_ok()
    });
    assert_eq!(readiness(&cluster.nodes[2]).0, 503);
}

/// Too few of the remaining voters are up: if the node left now, every group would stop until they
/// return.
#[test]
fn a_node_leaves_only_when_all_remaining_nodes_are_available() {
    let mut cluster = Cluster::start(3, CONFIG);
    // The node has just heard the one that dies, and would count on its vote.
    cluster.until("node 2 to lead some", |cluster| {
        cluster.leads(0).values().any(|leader| *leader == 2)
    });
    cluster.nodes[2].kill();
    assert_eq!(cluster.nodes[1].post("nodes/1/leave"), 202);
    std::thread::sleep(Duration::from_secs(4));
    let mut client = Client::tcp(cluster.nodes[1].mqtt, Version::V5);
    client.login(Login::new("client"));
    for topic in ["cmd/hel/a", "b/1", "b/2", "b/3"] {
        let reason = client.publish(topic, "x", QoS::AtLeastOnce);
        assert!(!reason.is_error(), "{topic}: {reason:?}");
    }
    assert_eq!(members(&cluster.nodes[1]), [1, 2, 3]);
    cluster.nodes[2].restart();
    cluster.until("node 1 to be out", |cluster| {
        members(&cluster.nodes[1]) == [2, 3]
    });
}

#[test]
fn a_client_refused_for_lack_of_a_majority_does_not_count_as_connected_later() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let mut early = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    let login = Login {
        expiry_s: 1000,
        ..Login::new("early")
    };
    early.send_packet(&login.packet(Version::V5)).unwrap();
    // The command of its CONNECT is still waiting for the log.
    drop(early.receive(Duration::from_secs(60)));
    drop(early);
    cluster.nodes[1].restart();
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    cluster.until("its session to be there without a connection", |cluster| {
        let clients = cluster.nodes[1].get("clients");
        let mut clients = clients["data"].as_array().unwrap().iter();
        clients.any(|client| client["client_id"] == "early" && client["connected"] == false)
    });
}

#[test]
fn a_shard_without_a_leader_does_not_delay_the_queues_of_other_shards() {
    // With one replica each, the death of a node leaves half of the shards without a leader.
    let config = "replication = 1\n[sharding]\nregions = [\"hel\"]\ndefault_shards = 8\n";
    let mut cluster = Cluster::start(2, config);
    let (stays, goes) = (0, 1);
    for group in ["meta", "hel"] {
        let path = format!("shards/{group}/move/2/1");
        assert_eq!(cluster.nodes[stays].post(&path), 202);
    }
    wait_until_settled(&cluster);
    let mqtt = cluster.nodes[stays].mqtt;
    let names: Vec<String> = (0..32).map(|number| format!("client-{number}")).collect();
    let login = |name| {
        let mut client = Client::tcp(mqtt, Version::V5);
        let login = Login {
            clean: false,
            expiry_s: 600,
            ..Login::new(name)
        };
        client.login(login);
        client
    };
    for name in &names {
        login(name).subscribe(&["cmd/hel/#"], QoS::AtLeastOnce);
    }
    let clients = cluster.nodes[stays].get("clients");
    let clients = clients["data"].as_array().unwrap();
    let leads = cluster.leads(stays);
    let is_served = |name: &&String| {
        let is_it = |client: &&Value| client["client_id"] == name.as_str();
        let home = clients.iter().find(is_it).unwrap()["home"]
            .as_str()
            .unwrap();
        leads[home] == stays as u64 + 1
    };
    let served: Vec<&String> = names.iter().filter(is_served).collect();
    assert!(
        !served.is_empty() && served.len() < names.len(),
        "{leads:?}"
    );
    cluster.nodes[goes].kill();
    let mut publisher = Client::tcp(mqtt, Version::V5);
    publisher.login(Login::new(served[0]));
    let published = publisher.publish("cmd/hel/a", "x", QoS::AtLeastOnce);
    assert_eq!(published, ReasonCode::Success);
    for name in &served[1..] {
        assert_eq!(login(name).messages_until(1).len(), 1, "{name}");
    }
}

/// Waits until each group has its only replica where it belongs, and `meta` on the first node.
fn wait_until_settled(cluster: &Cluster) {
    // All groups begin at the first node, and half of them move. A group that is still moving would
    // have lost its leader, or half of its voters.
    cluster.until("every group to be where it belongs", |cluster| {
        let nodes = cluster.nodes[0].get("nodes");
        let groups = nodes["data"][0]["groups"].as_array().unwrap();
        let meta = groups.iter().find(|group| group["group"] == "meta");
        let voters = meta.unwrap()["voters"].as_object().unwrap();
        let shards = cluster.nodes[0].get("shards");
        let mut shards = shards["data"].as_array().unwrap().iter();
        voters.keys().eq(["1"]) && shards.all(|shard| shard["settled"] == true)
    });
}

#[test]
fn a_node_that_loses_its_disk_again_during_its_replacement_leaves_no_dead_member() {
    let config = "replication = 1\n[sharding]\nregions = [\"hel\"]\ndefault_shards = 1\n";
    let mut cluster = Cluster::start(2, config);
    for path in ["shards/meta/move/2/1", "shards/hel/move/1/2"] {
        assert_eq!(cluster.nodes[0].post(path), 202);
    }
    cluster.until("the second node to lead", |it| {
        it.leader_of("hel", 0) == Some(1)
    });
    wait_until_settled(&cluster);
    // Node 2 cannot be removed, because `hel` has no leader.
    for new in [4, 6] {
        cluster.nodes[1].kill();
        lose_volume(&cluster.nodes[1]);
        cluster.nodes[1].restart();
        cluster.until("the new number", |it| members(&it.nodes[0]).contains(&new));
    }
    let nodes = cluster.nodes[0].get("nodes");
    let mut all = nodes["data"].as_array().unwrap().iter();
    assert!(
        all.all(|node| node["id"] != 4 || node["leaving"] == true),
        "{nodes}"
    );
}
