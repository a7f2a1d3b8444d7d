//! Data directories that are deleted or replaced, and full disks.

use std::path::PathBuf;
use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::{advertise, meridian, status};
use crate::membership::{lose_data, members, readiness};
use crate::support::client::{Client, Login, Received, WAIT, publication};
use crate::support::{Broker, Cluster};

const CONFIG: &str = "[sharding]\ndefault_shards = 2\n";

fn data(node: &Broker) -> PathBuf {
    node.folder.path().join("data")
}

fn connected(node: &Broker, id: &str) -> Client {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    assert_eq!(client.login(Login::new(id)).reason, ReasonCode::Success);
    client
}

fn wait_until_lost(node: &Broker) {
    node.until("the loss in /readyz", || {
        let (status, body) = readiness(node);
        status == 503 && body.contains("deleted or replaced") && body.contains("make a backup now")
    });
}

#[test]
fn nodes_without_their_directories_acknowledge_nothing_and_can_be_backed_up() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut client = connected(&cluster.nodes[0], "publisher");
    // More than the log that a node with too little space flushes.
    let payload = "x".repeat(200_000);
    for number in 0..15 {
        let answer = client.retain(&format!("kept/{number}"), &payload, QoS::AtLeastOnce);
        assert!(!answer.is_error(), "{answer:?}");
    }
    cluster.nodes.iter().for_each(lose_data);
    // The node may have closed the connection already.
    let _closed = client.send_packet(&publication("late", "x", QoS::AtLeastOnce, 99));
    assert_eq!(client.receive(WAIT), Received::Closed);
    cluster.nodes.iter().for_each(wait_until_lost);
    let mut refused = Client::tcp(cluster.nodes[1].mqtt, Version::V5);
    let answer = refused.login(Login::new("another")).reason;
    assert_eq!(answer, ReasonCode::ServerUnavailable);
    let shown = status(&cluster.nodes[2]);
    assert_eq!(shown.matches("make a backup now").count(), 3, "{shown}");
    let ended = cluster.nodes[0].wait_for_end(Duration::from_secs(7));
    assert_eq!(ended, None, "it may have the last copy");

    let folder = tempfile::tempdir().unwrap();
    let backups = folder.path().to_str().unwrap();
    let created = meridian(&cluster.nodes[1], &["backup", "create", backups]);
    assert!(created.status.success(), "{created:?}");
    let log = cluster.nodes[0].log();
    assert_eq!(log.matches("its data exist only").count(), 1, "{log}");
    assert!(log.matches("Could not measure").count() <= 1, "{log}");
    drop(cluster);

    let mut restored = Broker::start(CONFIG);
    restored.kill();
    lose_data(&restored);
    let config = restored.folder.path().join("meridian.toml");
    let restore = ["backup", "restore", backups, "-c", config.to_str().unwrap()];
    let done = meridian(&restored, &restore);
    assert!(done.status.success(), "{done:?}");
    restored.restart();
    restored.wait_until_ready();
    let mut subscriber = connected(&restored, "subscriber");
    subscriber.subscribe(&["kept/#"], QoS::AtLeastOnce);
    assert_eq!(subscriber.messages_until(15).len(), 15);
}

#[test]
fn a_node_does_not_touch_the_directory_that_has_replaced_its_own() {
    let mut node = Broker::start(CONFIG);
    let answer = connected(&node, "publisher").retain("kept", "x", QoS::AtLeastOnce);
    assert!(!answer.is_error());
    std::fs::rename(data(&node), node.folder.path().join("moved")).unwrap();
    std::fs::create_dir(data(&node)).unwrap();
    let foreign = ["000001.sst", "CURRENT", "process.lock"];
    for name in foreign {
        std::fs::write(data(&node).join(name), "").unwrap();
    }
    wait_until_lost(&node);
    node.terminate();
    assert_eq!(node.wait_until_stopped().code(), Some(74), "{}", node.log());
    let files = std::fs::read_dir(data(&node)).unwrap();
    let mut files: Vec<_> = files.map(|file| file.unwrap().file_name()).collect();
    files.sort();
    assert_eq!(files, foreign);
}

#[test]
fn the_only_node_without_its_directory_ends_and_joins_under_a_number_that_errors_name() {
    let mut cluster = Cluster::start(3, CONFIG);
    let answer = connected(&cluster.nodes[1], "publisher").retain("kept", "x", QoS::AtLeastOnce);
    assert!(!answer.is_error());
    lose_data(&cluster.nodes[1]);
    let ended = cluster.nodes[1].wait_until_stopped();
    assert_eq!(ended.code(), Some(74), "{}", cluster.nodes[1].log());
    cluster.nodes[1].restart();
    cluster.nodes[1].wait_until_ready();
    cluster.until("node 2 to be replaced", |cluster| {
        members(&cluster.nodes[0]) == [1, 3, 5]
    });
    let mut subscriber = connected(&cluster.nodes[1], "subscriber");
    subscriber.subscribe(&["kept"], QoS::AtLeastOnce);
    assert_eq!(subscriber.messages_until(1).len(), 1);
    let refusal = |number: &str| {
        let refused = meridian(&cluster.nodes[0], &["cluster", "undrain", number]);
        String::from_utf8(refused.stderr).unwrap()
    };
    cluster.until("the new number in the error", |_| {
        refusal("2").contains("node.id = 2 in its configuration is now node 5")
    });
    cluster.until("the numbers in the error", |_| {
        refusal("9").contains("there is no node 9: the nodes are 1, 3, 5")
    });
}

/// The campaign `full-disk` fills a volume under connected clients.
#[test]
fn a_node_with_a_full_disk_refers_clients_to_the_nodes_with_room() {
    let mut cluster = Cluster::start(3, CONFIG);
    let with_room = advertise(&mut cluster.nodes[0], "");
    cluster.wait_for_all_replicas();
    // With a full disk, node 2 could not store the address of node 1 any more.
    cluster.lead(&[("default-0", 0), ("default-1", 0)]);
    cluster.until("node 2 to know the address", |cluster| {
        let mut client = Client::tcp(cluster.nodes[1].mqtt, Version::V5);
        let connack = client.login(Login::new("probe"));
        connack.properties.server_reference.as_deref() == Some(&*with_room)
    });
    let volume = rustix::fs::statvfs(std::env::temp_dir()).unwrap();
    let free_mb = (volume.f_bavail * volume.f_frsize) >> 20;
    let full = format!("[durability]\nmin_free = \"{}MB\"\n", 4 * free_mb);
    advertise(&mut cluster.nodes[1], &full);
    cluster.until("a reference to node 1", |cluster| {
        let Ok(mut client) = Client::try_tcp(cluster.nodes[1].mqtt, Version::V5) else {
            return false;
        };
        let connack = client.login(Login::new("device"));
        let reference = connack.properties.server_reference;
        connack.reason == ReasonCode::UseAnotherServer && reference.as_deref() == Some(&*with_room)
    });
    cluster.until("node 1 to take the client", |cluster| {
        let mut client = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
        client.login(Login::new("device")).reason == ReasonCode::Success
            && !client.publish("t", "x", QoS::AtLeastOnce).is_error()
    });
}
