//! The shard of a region is removed, and its topics go on in the shards before.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use rumqttc::QoS;

use super::devices::fix;
use super::{BEFORE_MAX, CONFIG, copies_are_equal, is_active, is_settled, join_all, put, state_of};
use crate::support::{Broker, Cluster};
use crate::wire::{Receiver, Wire};

/// Asks a node to remove the shard of a region. Returns the status and the answer.
pub(super) fn remove(broker: &Broker, region: &str) -> (u16, String) {
    delete(broker, &format!("regions/{region}"))
}

fn delete(broker: &Broker, path: &str) -> (u16, String) {
    let request = ureq::delete(broker.api(path));
    let request = request.config().http_status_as_error(false).build();
    let mut answer = request.call().unwrap();
    let body = answer.body_mut().read_to_string().unwrap();
    (answer.status().as_u16(), body)
}

/// Number of rows that a stopped node still has of a shard. Its log counts as one row.
fn rows_of(broker: &Broker, shard: &str) -> usize {
    let data = broker.folder.path().join("data");
    let options = rocksdb::Options::default();
    let columns = rocksdb::DB::list_cf(&options, &data).unwrap();
    let store = rocksdb::DB::open_cf_for_read_only(&options, &data, &columns, false).unwrap();
    let own = [shard.as_bytes(), &[0]].concat();
    let rows = |column: &String| {
        let column = store.cf_handle(column).unwrap();
        let rows = store.iterator_cf(&column, rocksdb::IteratorMode::Start);
        let keys = rows.map(|row| row.unwrap().0);
        keys.filter(|key| key.starts_with(&own)).count()
    };
    let logs = meridian_raft::StoredStates::open(&data).unwrap();
    let has_log = logs.groups().unwrap().iter().any(|group| group == shard);
    columns.iter().map(rows).sum::<usize>() + usize::from(has_log)
}

fn stop_all(cluster: &mut Cluster) {
    cluster.nodes.iter().for_each(Broker::terminate);
    for node in &mut cluster.nodes {
        node.wait_until_stopped();
    }
}

fn restart_all(cluster: &mut Cluster) {
    cluster.nodes.iter_mut().for_each(Broker::restart);
    cluster.wait_for_all_replicas();
}

/// Publishes a message of the region `olu` through a node.
fn publish_in_olu(node: &Broker, payload: &str) {
    let mut publisher = Wire::connect(node.mqtt, "publisher", true);
    publisher.publish("gps/olu/d/x", QoS::AtLeastOnce, payload);
}

/// Checks that each node refuses to remove a region in the configuration, an unknown one, and `olu`
/// while it has a device. Then forgets the device.
fn assert_refused_until_empty(cluster: &Cluster) {
    for (region, status, expected) in [
        ("hel", 409, "sharding.regions"),
        ("tku", 404, "region list"),
    ] {
        let (refused, body) = remove(&cluster.nodes[1], region);
        assert!(refused == status && body.contains(expected), "{body}");
    }
    let mut truck = Wire::connect(cluster.nodes[2].mqtt, "truck", true);
    let position = fix(0, 1_764_000_000_000);
    truck.publish("gps/olu/truck/position", QoS::AtLeastOnce, &position);
    cluster.until("each node to refuse it for its device", |cluster| {
        cluster.nodes.iter().all(|node| {
            let (refused, body) = remove(node, "olu");
            refused == 409 && body.contains("1 device (") && body.contains("device forget")
        })
    });
    cluster.until("the device to be forgotten", |cluster| {
        [200, 404].contains(&delete(&cluster.nodes[1], "devices/truck").0)
    });
}

/// Whether the node has neither the region `olu` nor a shard of it.
fn has_no_olu(node: &Broker) -> bool {
    let shards = node.get("shards").to_string();
    state_of(node, "olu").is_null() && !shards.contains("olu")
}

/// Removes the region `olu` while the third node is down, which learns of it afterwards.
fn remove_without_the_third_node(cluster: &mut Cluster) {
    cluster.nodes[2].kill();
    cluster.until("the removal to be accepted", |cluster| {
        // An earlier attempt without an answer may have succeeded.
        [202, 404].contains(&remove(&cluster.nodes[1], "olu").0)
    });
    cluster.until("the region to be removed", |cluster| {
        cluster.nodes[..2].iter().all(has_no_olu)
    });
    publish_in_olu(&cluster.nodes[0], "removed");
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    cluster.until("the node that was away to have removed it", |cluster| {
        has_no_olu(&cluster.nodes[2])
    });
}

/// Checks that the session of a client gets these messages, each once and in order.
fn assert_gets(node: &Broker, client: &str, expected: &[&str]) {
    let mut client = Wire::connect(node.mqtt, client, false);
    assert!(client.session_present);
    let mut receiver = Receiver::default();
    receiver.take_until(&mut client, |got| got.len() >= expected.len());
    // The subscription `gps/olu/#` matches the fix, too.
    receiver.got.retain(|got| !got.starts_with('{'));
    receiver.take_until(&mut client, |got| got.len() >= expected.len());
    assert_eq!(receiver.got, expected);
}

#[test]
fn an_empty_region_is_removed_on_all_nodes_and_its_topics_go_on_in_the_shards_before() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut queued = Wire::connect(cluster.nodes[0].mqtt, "queued", false);
    queued.subscribe("gps/+/+/x");
    assert_eq!(put(&cluster.nodes[0], "regions/olu", ""), 202);
    cluster.until("the region to have its shard", |cluster| {
        is_settled(cluster, "olu")
    });
    // This subscription knows only the region's shard and its sources.
    let mut own = Wire::connect(cluster.nodes[1].mqtt, "own", false);
    own.subscribe("gps/olu/#");
    publish_in_olu(&cluster.nodes[1], "in its shard");

    assert_refused_until_empty(&cluster);
    remove_without_the_third_node(&mut cluster);
    publish_in_olu(&cluster.nodes[2], "removed everywhere");

    stop_all(&mut cluster);
    for node in &cluster.nodes {
        assert_eq!(rows_of(node, "olu"), 0);
        assert!(rows_of(node, "hel") > 0);
    }
    restart_all(&mut cluster);
    cluster.until("all nodes to know that it is removed", |cluster| {
        cluster.nodes.iter().all(has_no_olu)
    });
    publish_in_olu(&cluster.nodes[1], "restarted");

    assert_eq!(put(&cluster.nodes[2], "regions/olu", ""), 202);
    cluster.until("the region to have a shard again", |cluster| {
        is_settled(cluster, "olu") && is_active(cluster, "olu")
    });
    assert_eq!(state_of(&cluster.nodes[0], "olu")["shard"], "olu#r2");
    publish_in_olu(&cluster.nodes[0], "added again");
    stop_all(&mut cluster);
    restart_all(&mut cluster);
    assert!(is_active(&cluster, "olu"));
    publish_in_olu(&cluster.nodes[2], "at the end");

    let expected = [
        "in its shard",
        "removed",
        "removed everywhere",
        "restarted",
        "added again",
        "at the end",
    ];
    for client in ["queued", "own"] {
        assert_gets(&cluster.nodes[2], client, &expected);
    }
    for shard in ["meta", "default-0", "default-1", "hel", "olu%23r2"] {
        assert!(copies_are_equal(&cluster.nodes[0], shard), "{shard}");
    }
}

#[test]
fn no_acknowledged_message_is_lost_while_the_shard_of_its_region_is_removed() {
    let cluster = Cluster::start(3, CONFIG);
    assert_eq!(put(&cluster.nodes[0], "regions/olu", ""), 202);
    cluster.until("the region to have its shard", |cluster| {
        is_settled(cluster, "olu")
    });
    let mut queued = Wire::connect(cluster.nodes[0].mqtt, "queued", false);
    queued.subscribe("gps/olu/+/x");
    let mut live = Wire::connect(cluster.nodes[1].mqtt, "live", true);
    live.subscribe("gps/olu/#");
    let is_publishing = Arc::new(AtomicBool::new(true));
    let publishers: Vec<_> = (0..3)
        .map(|at| {
            let is_publishing = Arc::clone(&is_publishing);
            let mut wire = Wire::connect(cluster.nodes[at].mqtt, &format!("publisher-{at}"), true);
            std::thread::spawn(move || {
                let topic = format!("gps/olu/{at}/x");
                let mut sent = 0;
                while is_publishing.load(Ordering::Acquire) && sent < BEFORE_MAX {
                    wire.publish(&topic, QoS::AtLeastOnce, &format!("{at}-{sent}"));
                    sent += 1;
                    std::thread::sleep(Duration::from_millis(5));
                }
                sent
            })
        })
        .collect();
    std::thread::sleep(Duration::from_millis(200));
    cluster.until("the removal to be accepted", |cluster| {
        [202, 404].contains(&remove(&cluster.nodes[2], "olu").0)
    });
    cluster.until("the region to be removed", |cluster| {
        let mut nodes = cluster.nodes.iter();
        nodes.all(|node| state_of(node, "olu").is_null())
    });
    std::thread::sleep(Duration::from_millis(200));
    is_publishing.store(false, Ordering::Release);
    let sent = join_all(publishers);
    for client in [&mut queued, &mut live] {
        let mut receiver = Receiver::default();
        receiver.take_until(client, |got| got.len() >= sent.iter().sum());
        for (at, sent) in sent.iter().enumerate() {
            let own = format!("{at}-");
            let got = receiver.got.iter().filter(|got| got.starts_with(&own));
            let expected = (0..*sent).map(|number| format!("{at}-{number}"));
            assert!(got.eq(expected.collect::<Vec<_>>().iter()), "{at}: {sent}");
        }
    }
}

#[test]
fn a_region_with_which_the_cluster_began_is_removed_when_the_configuration_does_not_name_it() {
    let mut broker = Broker::start(CONFIG);
    let mut live = Wire::connect(broker.mqtt, "live", true);
    live.subscribe("gps/hel/#");
    assert_eq!(remove(&broker, "hel").0, 409);
    let file = broker.folder.path().join("meridian.toml");
    let text = std::fs::read_to_string(&file).unwrap();
    std::fs::write(&file, text.replace("[\"hel\"]", "[]")).unwrap();
    broker.signal("HUP");
    broker.until("the removal to be accepted", || {
        remove(&broker, "hel").0 == 202
    });
    broker.until("the region to be removed", || {
        state_of(&broker, "hel").is_null()
    });
    let mut publisher = Wire::connect(broker.mqtt, "publisher", true);
    publisher.publish("gps/hel/d/x", QoS::AtLeastOnce, "removed");
    let mut receiver = Receiver::default();
    receiver.take_until(&mut live, |got| !got.is_empty());
    broker.kill_and_restart();
    broker.until("the region to be removed", || {
        state_of(&broker, "hel").is_null()
    });
    let mut live = Wire::connect(broker.mqtt, "live", true);
    live.subscribe("gps/hel/#");
    let mut publisher = Wire::connect(broker.mqtt, "publisher", true);
    publisher.publish("gps/hel/d/x", QoS::AtLeastOnce, "restarted");
    receiver.take_until(&mut live, |got| got.len() == 2);
    assert_eq!(receiver.got, ["removed", "restarted"]);
}
