//! Each fix has an explanation, and a device that is forgotten leaves nothing behind.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use serde_json::{Value, json};

use super::{begun_s, client, delete, publish};
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster};

#[test]
fn each_fix_is_explained_and_a_forgotten_device_leaves_nothing() {
    let broker = Broker::start("");
    let mut truck = client(broker.mqtt, "truck");
    for (ago_s, lat) in [
        (500, 60.0),
        (400, 60.0001),
        (399, 10.0),
        (300, 60.01),
        (350, 60.02),
    ] {
        publish(&mut truck, "hel", "truck", ago_s, lat);
    }
    let cut = "{\"lat\":\"60,17\"";
    let answer = truck.publish("gps/hel/truck/position", cut, QoS::AtLeastOnce);
    assert!(!answer.is_error());
    let explained = broker.get("devices/truck/explain");
    let fixes = explained["data"].as_array().expect("a list").iter();
    let results: Vec<&str> = fixes
        .clone()
        .filter_map(|fix| fix["result"].as_str())
        .collect();
    assert_eq!(
        results,
        [
            "reported", "filtered", "rejected", "reported", "late", "rejected"
        ]
    );
    let details: Vec<&str> = fixes.filter_map(|fix| fix["detail"].as_str()).collect();
    assert!(
        details[2].ends_with("s is faster than geo.max_speed = 100m/s"),
        "{details:?}"
    );
    assert!(details[5].starts_with("malformed"), "{details:?}");
    assert_eq!(
        broker.get("devices?state=online&q=RUC")["data"][0]["device"],
        "truck"
    );
    let done = delete(&broker, "devices/truck");
    assert!(done["events"].as_u64() >= Some(6), "{done}");
    let all = "devices?limit=10";
    assert_eq!(broker.get(all)["data"].as_array().map(Vec::len), Some(0));
    for path in ["devices/truck", "positions/truck"] {
        let status = ureq::get(broker.api(path))
            .config()
            .http_status_as_error(false)
            .build()
            .call();
        assert_eq!(status.expect("an answer").status(), 404, "{path}");
    }
    let mut late = client(broker.mqtt, "late");
    late.subscribe(&["geo/#"], QoS::AtLeastOnce);
    assert!(late.messages(Duration::from_secs(1)).is_empty());
    // The device may return, as a new one.
    publish(&mut truck, "hel", "truck", 5, 61.0);
    assert_eq!(broker.get("devices/truck")["odometer_m"], 0.0);
    let forget_silent_for = |time: &str| {
        let output = Command::new(env!("CARGO_BIN_EXE_meridian"))
            .args(["device", "forget", "--silent-for", time, "--json", "--api"])
            .arg(format!("http://127.0.0.1:{}", broker.http))
            .output()
            .expect("a result");
        let answer: Value = serde_json::from_slice(&output.stdout).expect("JSON");
        answer["devices"].as_u64()
    };
    assert_eq!(forget_silent_for("1h"), Some(0));
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(forget_silent_for("10ms"), Some(1));
    assert_eq!(broker.get(all)["data"].as_array().map(Vec::len), Some(0));
}

/// Writes dead letters as a sink of the node would. Returns the path of the file.
fn write_dead_letters(broker: &Broker, devices: &[&str]) -> PathBuf {
    let folder = broker.folder.path().join("data/sinks");
    std::fs::create_dir_all(&folder).expect("a folder");
    let line = |device: &&str| {
        let event = json!({ "device": device, "region": "hel" });
        let letter = json!({ "shard": "hel", "offset": 1, "reason": "too long", "event": event });
        format!("{letter}\n")
    };
    let path = folder.join("hook.dead-letters.ndjson");
    std::fs::write(&path, devices.iter().map(line).collect::<String>()).expect("written");
    path
}

/// Waits until the second node refuses to forget the device because node 1 does not answer.
fn until_refused_for_node_1(cluster: &Cluster, device: &str) {
    cluster.until("the missing node to be named", |cluster| {
        let request = ureq::delete(cluster.nodes[1].api(&format!("devices/{device}")));
        let request = request.config().http_status_as_error(false).build();
        let mut refused = request.call().expect("an answer");
        assert_eq!(refused.status(), 503);
        let text = refused.body_mut().read_to_string().expect("a body");
        text.contains("node 1 does not answer")
    });
}

#[test]
fn a_forgotten_device_is_in_no_queue_no_retained_message_and_no_dead_letter() {
    let mut cluster = Cluster::start(3, "[sharding]\nregions = [\"hel\"]\ndefault_shards = 1\n");
    let letters: Vec<PathBuf> = (cluster.nodes.iter())
        .map(|node| write_dead_letters(node, &["truck", "bus", "former"]))
        .collect();
    let everything = ["gps/#", "geo/#"];
    let persistent = |id| {
        let mut client = Client::tcp(cluster.nodes[2].mqtt, Version::V5);
        client.login(Login {
            clean: false,
            expiry_s: 600,
            ..Login::new(id)
        });
        client
    };
    let mut watcher = persistent("watcher");
    watcher.subscribe(&everything, QoS::AtLeastOnce);
    let mut reader = persistent("reader");
    reader.subscribe(&everything, QoS::AtLeastOnce);
    drop(reader);
    let mut gateway = client(cluster.nodes[0].mqtt, "gateway");
    let mut retain = |region: &str, device: &str, ago_s: u64| {
        let ts = begun_s() - ago_s;
        let payload = format!(r#"{{"ts":{ts},"lat":60.15,"lon":24.95}}"#);
        let topic = format!("gps/{region}/{device}/position");
        let answer = gateway.retain(&topic, &payload, QoS::AtLeastOnce);
        assert!(!answer.is_error());
    };
    retain("hel", "bus", 100);
    for (region, ago_s) in [("hel", 90), ("oulu", 80), ("hel", 70), ("oulu", 60)] {
        retain(region, "truck", ago_s);
        // The queues of both clients get a message with the same entry. In the other rounds, the
        // messages are still on their way there.
        if ago_s > 75 {
            let position = format!("geo/{region}/truck/position");
            while watcher.messages_until(1)[0].0 != position {}
        }
        delete(&cluster.nodes[1], "devices/truck");
    }
    let messages = persistent("reader").messages_at_least(2, Duration::from_secs(2));
    let (of_truck, others): (Vec<_>, Vec<_>) = messages
        .into_iter()
        .partition(|(topic, _)| topic.contains("/truck/"));
    // Empty messages tell the client that the retained ones are gone.
    let message = of_truck.iter().find(|(_, payload)| !payload.is_empty());
    assert_eq!(message, None);
    let own_and_reported = ["geo/hel/bus/position", "gps/hel/bus/position"];
    let topics: BTreeSet<&str> = others.iter().map(|(topic, _)| topic.as_str()).collect();
    assert_eq!(topics, BTreeSet::from(own_and_reported));
    let mut late = client(cluster.nodes[0].mqtt, "late");
    late.subscribe(&everything, QoS::AtLeastOnce);
    let retained = late.messages_at_least(2, Duration::from_secs(1));
    let topics: BTreeSet<&str> = retained.iter().map(|(topic, _)| topic.as_str()).collect();
    assert_eq!(topics, BTreeSet::from(own_and_reported));
    // Only the dead letters have this device.
    delete(&cluster.nodes[1], "devices/former");
    for path in &letters {
        let left = std::fs::read_to_string(path).expect("a file");
        assert!(left.lines().count() == 1 && left.contains("bus"), "{left}");
    }
    // Nothing is deleted while a node is away, because it would keep its dead letters.
    cluster.nodes[0].kill();
    until_refused_for_node_1(&cluster, "bus");
    assert_eq!(cluster.nodes[1].get("devices/bus")["device"], "bus");
}
