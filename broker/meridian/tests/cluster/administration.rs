//! Operators move shards and nodes while clients publish.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use rumqttc::QoS;

use super::CONFIG;
use crate::support::{Broker, Cluster};
use crate::wire::{Receiver, Wire};

fn meridian(node: &Broker, arguments: &[&str]) -> std::process::Output {
    std::process::Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(arguments)
        .args(["--api", &format!("http://127.0.0.1:{}", node.http)])
        .output()
        .unwrap()
}

/// The shard of the region `hel`, as the first node lists it.
fn shard_hel(cluster: &Cluster) -> serde_json::Value {
    let shards = cluster.nodes[0].get("shards");
    let mut shards = shards["data"].as_array().unwrap().iter();
    let found = shards.find(|shard| shard["shard"] == "hel");
    found.unwrap().clone()
}

/// The ids of the nodes that vote in the shard of the region `hel`.
fn voters(cluster: &Cluster) -> BTreeSet<String> {
    let shard = shard_hel(cluster);
    let voters = shard["voters"].as_object().unwrap();
    voters.keys().cloned().collect()
}

/// Moves a replica of `hel` from one node to another while a client publishes, and checks that no
/// acknowledged message is lost.
fn move_under_publishing(cluster: &Cluster, from: &str, to: &str) {
    let mut subscriber = Wire::connect(cluster.nodes[0].mqtt, "subscriber", true);
    subscriber.subscribe("gps/hel/#");
    let mut publisher = Wire::connect(cluster.nodes[2].mqtt, "publisher", true);
    let sent: Vec<String> = (0..200).map(|number: u32| number.to_string()).collect();
    let moving = std::thread::scope(|scope| {
        let arguments = ["shard", "move", "hel", "--from", from, "--to", to];
        let moving = scope.spawn(move || meridian(&cluster.nodes[1], &arguments));
        for number in &sent {
            publisher.publish("gps/hel/x", QoS::AtLeastOnce, number);
        }
        moving.join().unwrap()
    });
    assert!(moving.status.success(), "{moving:?}");
    let mut receiver = Receiver::default();
    receiver.take_until(&mut subscriber, |got| got.len() >= sent.len());
    assert_eq!(receiver.got, sent);
}

/// Has another voter lead `hel`, and checks that it keeps the lead.
fn transfer_for_good(cluster: &Cluster, voters: &BTreeSet<String>) {
    let leader = shard_hel(cluster)["leader"].to_string();
    let elsewhere = voters.iter().find(|id| **id != leader).unwrap();
    let transfer = ["shard", "transfer", "hel", elsewhere];
    assert!(meridian(&cluster.nodes[1], &transfer).status.success());
    let successor: u64 = elsewhere.parse().unwrap();
    let leads = |cluster: &Cluster| cluster.leads(0)["hel"] == successor;
    cluster.until("the lead to be handed over", leads);
    // Longer than the cluster waits before it balances the leaders.
    let until = Instant::now() + Duration::from_secs(7);
    while Instant::now() < until {
        assert!(leads(cluster), "it stays");
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
fn an_operator_places_a_shard_and_its_leader_until_automatic_placement_is_restored() {
    let cluster = Cluster::start(4, CONFIG);
    let ask = |arguments: &[&str]| meridian(&cluster.nodes[1], arguments);
    assert!(ask(&["cluster", "join", "4"]).status.success());
    let absent = ask(&["cluster", "join", "5", "--wait", "1s"]);
    assert!(!absent.status.success());
    let by_rule = voters(&cluster);
    let learner = ["1", "2", "3", "4"]
        .into_iter()
        .find(|id| !by_rule.contains(*id))
        .unwrap();
    // The leader's own replica is the hardest to move.
    let leader = shard_hel(&cluster)["leader"].to_string();
    move_under_publishing(&cluster, &leader, learner);
    cluster.until("node 1 to know of the move", |cluster| {
        voters(cluster).contains(learner)
    });
    cluster.wait_for_places();
    let moved = voters(&cluster);
    assert!(
        moved.contains(learner) && !moved.contains(&leader),
        "{moved:?}"
    );
    // Repeating the command is no mistake; a second replica on one node is.
    let again = ["shard", "move", "hel", "--from", &leader, "--to", learner];
    assert!(ask(&again).status.success());
    let other = moved.iter().find(|id| *id != learner).unwrap();
    let twice = ask(&["shard", "move", "hel", "--from", other, "--to", learner]);
    assert_eq!(twice.status.code(), Some(1));
    assert!(
        String::from_utf8_lossy(&twice.stderr).contains("already"),
        "{twice:?}"
    );

    transfer_for_good(&cluster, &moved);
    assert!(ask(&["cluster", "rebalance"]).status.success());
    cluster.until("the rule's voters", |cluster| voters(cluster) == by_rule);
    cluster.wait_for_places();
    let verified = ask(&["shard", "verify", "--json"]);
    assert!(verified.status.success(), "{verified:?}");
    let verified = String::from_utf8(verified.stdout).unwrap();
    let verified: Vec<serde_json::Value> = verified
        .lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect();
    assert_eq!(verified.len(), 4, "meta, hel and two default shards");
    for shard in verified {
        assert_eq!(shard["replicas"].as_array().unwrap().len(), 4, "{shard}");
    }
}

#[test]
fn a_node_is_drained_leaves_and_its_number_is_not_used_again() {
    let mut cluster = Cluster::start(4, CONFIG);
    let last_line = |arguments: &[&str]| {
        let output = meridian(&cluster.nodes[1], arguments);
        assert!(output.status.success(), "{output:?}");
        let lines = String::from_utf8(output.stdout).unwrap();
        lines.lines().last().unwrap_or_default().to_owned()
    };
    assert_eq!(
        last_line(&["cluster", "drain", "4"]),
        "node 4 is drained: it leads nothing, and can be stopped"
    );
    cluster.until("node 4 to lead nothing", |cluster| {
        cluster.leads(0).values().all(|leader| *leader != 4)
    });
    assert_eq!(
        last_line(&["cluster", "leave", "4"]),
        "node 4 has left the cluster; you can stop it now"
    );
    cluster.until("node 4 to be out", |cluster| {
        let nodes = cluster.nodes[0].get("nodes");
        nodes["data"]
            .as_array()
            .unwrap()
            .iter()
            .all(|node| node["id"] != 4)
    });
    cluster.nodes[3].kill();
    cluster.nodes.pop();
    cluster.wait_for_all_replicas();
    // A dead node is removed, and the others continue to serve.
    cluster.nodes[2].kill();
    cluster.until("node 3 to be missed", |cluster| {
        cluster.nodes[0].post("nodes/3/evict") == 202
    });
    cluster.until("node 3 to be out", |cluster| {
        let nodes = cluster.nodes[1].get("nodes");
        nodes["data"].as_array().unwrap().len() == 2
    });
    cluster.nodes.pop();
    cluster.wait_for_all_replicas();
    let mut publisher = Wire::connect(cluster.nodes[1].mqtt, "publisher", true);
    publisher.publish("t", QoS::AtLeastOnce, "served");
}

/// The leader refuses to hand over to a node that it has not heard for 2 s.
#[test]
fn a_transfer_that_happens_later_is_accepted() {
    let cluster = Cluster::start(3, CONFIG);
    cluster.lead(&[("hel", 0), ("meta", 0)]);
    cluster.nodes[1].pause(true);
    std::thread::sleep(Duration::from_millis(2500));
    let answer = cluster.nodes[0].post("shards/hel/transfer/2");
    cluster.nodes[1].pause(false);
    assert_eq!(answer, 202);
    cluster.until("the lead to be handed over", |cluster| {
        cluster.leader_of("hel", 0) == Some(1)
    });
}

/// The node cannot leave while too few of the others are there, so its removal can be stopped.
#[test]
fn the_command_to_leave_ends_when_the_node_stays() {
    let mut cluster = Cluster::start(3, CONFIG);
    cluster.lead(&[("meta", 1)]);
    cluster.nodes[2].kill();
    let leave = ["cluster", "leave", "1", "--wait", "60s"];
    let output = std::thread::scope(|scope| {
        let leaving = scope.spawn(|| meridian(&cluster.nodes[1], &leave));
        cluster.until("node 1 to be leaving", |cluster| {
            let nodes = cluster.nodes[1].get("nodes");
            let mut nodes = nodes["data"].as_array().unwrap().iter();
            nodes.any(|node| node["id"] == 1 && node["leaving"] == true)
        });
        assert_eq!(cluster.nodes[1].post("nodes/1/undrain"), 202);
        leaving.join().unwrap()
    });
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let reason = String::from_utf8_lossy(&output.stderr);
    assert!(reason.contains("node 1 stays in the cluster"), "{reason}");
}
