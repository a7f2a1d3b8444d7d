//! A sink keeps the order of a topic whose region gets a shard of its own.

use std::ops::Range;

use meridian_mqtt::packet::{QoS, Version};
use serde_json::Value;

use super::mosquitto::{Mosquitto, Subscriber};
use super::{meridian, wait_for_sinks};
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster};

const SHARDING: &str = "[sharding]\nregions = [\"olu\"]\ndefault_shards = 1\n";
const SELECTION: &str = "topics = [\"cmd/#\"]\nbatch_max = 10\n";

fn run(node: &Broker, command: [&str; 3]) {
    let (code, _, stderr) = meridian(&command, node);
    assert_eq!(code, Some(0), "{stderr}");
}

fn publish(node: &Broker, numbers: Range<u64>) {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("office"));
    for number in numbers {
        let reason = client.publish("cmd/olu-n-1/van/do", &number.to_string(), QoS::AtLeastOnce);
        assert!(!reason.is_error(), "{reason:?}");
    }
}

#[test]
fn a_file_has_the_backlog_of_each_former_shard_before_the_messages_of_the_new_one() {
    let sink = "[sinks.audit]\ntype = \"file\"\npath = \"events.ndjson\"\n";
    let node = Broker::start(&format!("{SHARDING}{sink}{SELECTION}"));
    run(&node, ["sink", "pause", "audit"]);
    publish(&node, 0..40);
    // The shard between the two has no event.
    run(&node, ["region", "add", "olu-n"]);
    run(&node, ["region", "add", "olu-n-1"]);
    publish(&node, 40..80);
    run(&node, ["sink", "resume", "audit"]);
    wait_for_sinks(&node, &["audit"]);
    let text = std::fs::read_to_string(node.folder.path().join("events.ndjson")).unwrap();
    let number = |line| serde_json::from_str::<Value>(line).unwrap()["payload_json"].as_u64();
    let written = Vec::from_iter(text.lines().filter_map(number));
    assert_eq!(written, Vec::from_iter(0..80));
}

#[test]
fn the_leader_of_a_new_shard_waits_for_the_sink_of_another_node() {
    let remote = Mosquitto::start();
    let subscriber = Subscriber::start(&remote, "cmd/#", &[]);
    let sink = format!("[sinks.far]\ntype = \"mqtt\"\nurl = {:?}\n", remote.url());
    let cluster = Cluster::start(3, &format!("{SHARDING}{sink}{SELECTION}"));
    let [former, new, _] = &cluster.nodes[..] else {
        unreachable!()
    };
    cluster
        .nodes
        .iter()
        .for_each(|node| run(node, ["sink", "pause", "far"]));
    publish(former, 0..20);
    run(former, ["region", "add", "olu-n"]);
    publish(former, 20..40);
    cluster.lead(&[("olu", 0), ("olu-n", 1)]);
    run(new, ["sink", "resume", "far"]);
    let notice = || new.get("sinks")["data"][0]["notice"].to_string();
    new.until("the notice", || notice().contains("earlier ones in olu"));
    assert!(subscriber.received().is_empty());

    run(former, ["sink", "resume", "far"]);
    new.until("all messages", || subscriber.received().len() >= 40);
    let received = subscriber.received().into_iter().map(|it| it.payload);
    let sent = (0..40).map(|number| number.to_string());
    assert_eq!(Vec::from_iter(received), Vec::from_iter(sent));
    new.until("the end of the notice", || notice() == "null");
}
