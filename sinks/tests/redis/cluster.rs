//! The Redis sink against clusters of Redis and Valkey.

#[path = "../support/redis_cluster.rs"]
mod servers;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::sync::Arc;
use std::time::Duration;

use meridian_sinks::redis::{RedisOptions, RedisSink};
use meridian_sinks::{
    Cursors, Filter, Pipeline, PipelineOptions, Sink as _, SinkError, SinkState, TlsFiles,
    TopicSelector,
};
use servers::Cluster;

use super::server::{Redis, redis, valkey};
use super::{RIGHTS, blocked, cursors, hash, offsets, offsets_at, write, write_in_any_order};
use crate::support::process::free_port;
use crate::support::{Logs, logged, message, quick, records, until};

fn options(cluster: &Cluster) -> RedisOptions {
    RedisOptions::new("live", &cluster.url(), TlsFiles::default()).unwrap()
}

/// Returns the last offset of each device.
fn newest(offsets: impl Iterator<Item = u64>) -> BTreeMap<String, u64> {
    let of_device = |offset| (format!("truck-{}", offset % 5), offset);
    offsets.map(of_device).collect()
}

/// Whether an event is a position. Every third one is an alert.
fn is_position(offset: u64) -> bool {
    offset % 3 != 2
}

/// The key of the last message about the engine of a device.
fn engine(device: &str) -> String {
    format!("meridian:message:can/us-east/{device}/engine")
}

#[tokio::test]
async fn a_cluster_has_the_keys_of_a_single_server() {
    for program in [redis(), valkey()] {
        let cluster = Cluster::start(&program);
        let folder = tempfile::tempdir().unwrap();
        let password = folder.path().join("password");
        std::fs::write(&password, "hunter2-hunter2").unwrap();
        let user =
            format!("acl setuser meridian on >hunter2-hunter2 -@all {RIGHTS} +cluster|slots +hdel");
        for node in &cluster.nodes {
            assert_eq!(node.ask(&user.split(' ').collect::<Vec<_>>()), ["OK"]);
        }
        let mut restricted = options(&cluster);
        restricted.user(Some("meridian".into()), Some(password));
        let mut sink = RedisSink::new(restricted);
        assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
        write(&mut sink, &records("s", 0, 50), 50).await;
        let node = cluster.node();
        let positions = newest((0..50).filter(|offset| is_position(*offset)));
        let devices: Vec<String> = positions.keys().cloned().collect();
        assert_eq!(offsets(node, &devices), positions);
        let truck = hash(node, "meridian:device:truck-4");
        assert_eq!(
            (&*truck["event_id"], &*truck["region"]),
            ("s-49", "us-east")
        );
        let near = "geosearch meridian:positions:us-east fromlonlat -74.006 40.7128 byradius 1 m";
        let mut near = node.ask(&near.split(' ').collect::<Vec<_>>());
        near.sort();
        assert_eq!(near, devices);
        assert_eq!(node.ask(&["hget", "meridian:cursors:live", "s"]), ["50"]);
        let rpm = logged(message("s", 50, b"{\"rpm\":900}"));
        sink.write_records(&[rpm], &cursors(50)).await.unwrap();
        let last = hash(node, &engine("truck-0"));
        assert_eq!(
            (&*last["payload"], &*last["offset"]),
            ("{\"rpm\":900}", "50")
        );

        let mut other = RedisSink::new(options(&cluster));
        assert_eq!(other.open(&[]).await.unwrap(), cursors(50));
        write(&mut other, &[], 51).await;
        let late = sink.write(&[], &cursors(52)).await;
        assert!(
            matches!(&late, Err(SinkError::Retry(error)) if error.contains("another writer")),
            "{late:?}"
        );
        let result = other.test().await.unwrap();
        assert!(
            result.contains("3 masters") && result.contains("1 shards"),
            "{result}"
        );

        // The braces lead all keys to one slot.
        let mut in_one_slot = options(&cluster);
        in_one_slot.prefix = "{fleet}:".into();
        let mut sink = RedisSink::new(in_one_slot);
        assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
        write(&mut sink, &records("s", 0, 9), 9).await;
        assert_eq!(node.ask(&["zcard", "{fleet}:positions:us-east"]), ["5"]);
        assert_eq!(sink.open(&[]).await.unwrap(), cursors(9));
    }
}

#[tokio::test]
async fn repeated_events_in_any_order_leave_the_newest_position_in_a_cluster() {
    let cluster = Cluster::start(&redis());
    write_in_any_order(cluster.node(), RedisSink::new(options(&cluster))).await;

    // A node that has left the cluster knows no master. The sink asks another one then.
    let bus = free_port().to_string();
    let alone = ["--cluster-enabled", "yes", "--cluster-port", &bus];
    let mut alone = Redis::prepare_program(redis(), &alone);
    alone.run();
    let url = format!("{},127.0.0.1:{}", alone.url(), cluster.node().port);
    let options = RedisOptions::new("live", &url, TlsFiles::default());
    let mut sink = RedisSink::new(options.unwrap());
    for _ in 0..100 {
        match sink.open(&[]).await {
            Err(SinkError::Retry(error)) => assert!(error.contains("no master"), "{error}"),
            opened => {
                assert!(opened.unwrap().contains_key("s"));
                return;
            }
        }
    }
    panic!("the sink asks the same node again and again");
}

#[tokio::test]
async fn several_servers_that_form_no_cluster_are_refused() {
    let [one, other] = [Redis::start(), Redis::start()];
    let url = format!("{},127.0.0.1:{}", one.url(), other.port);
    let options = RedisOptions::new("live", &url, TlsFiles::default());
    let error = blocked(&mut RedisSink::new(options.unwrap())).await;
    assert!(error.contains("only one server"), "{error}");
}

/// Moves slots, and loses the last writes of a master. Afterwards, each device has its newest
/// position, and each topic its last message.
async fn over_faults(program: OsString) {
    let mut cluster = Cluster::start(&program);
    let logs = Logs::of([("s", 100)]);
    let patient = PipelineOptions {
        write_timeout: Duration::from_secs(10),
        filter: Filter {
            events: vec!["position".into()],
            topics: vec![TopicSelector::parse("can/+/+/engine").unwrap()],
            ..Filter::default()
        },
        ..quick()
    };
    let sink = RedisSink::new(options(&cluster));
    let pipeline = Pipeline::start("live", sink, Arc::clone(&logs), patient);
    let written = async |count: u64| {
        until(|| pipeline.status().cursors.get("s") == Some(&count)).await;
    };
    written(100).await;

    // The first master has all these slots, and those of all messages.
    let slot = |key: &str| cluster.node().ask(&["cluster", "keyslot", key]).concat();
    let hashes = [slot("meridian:device:truck-2"), slot(&engine("truck-2"))];
    let region = slot("meridian:positions:us-east");
    hashes.iter().for_each(|slot| cluster.move_keys(slot));
    logs.grow("s", 100);
    written(200).await;
    hashes.iter().for_each(|slot| cluster.move_slot(slot));
    logs.grow("s", 100);
    written(300).await;
    // Scripts with several keys wait until their slot has moved.
    cluster.move_keys(&region);
    logs.grow("s", 50);
    until(|| pipeline.status().state == SinkState::Retrying).await;
    cluster.move_slot(&region);
    written(350).await;

    // The first master still has the hash of truck-3.
    cluster.cut_off_replica();
    logs.grow("s", 50);
    written(400).await;
    cluster.replace_master();
    // The new master lacks the last positions and messages. The next one makes the sink notice it.
    logs.grow("s", 1);
    // In this log, each even offset is a message.
    let messages = newest((0..401).step_by(2));
    let positions = (1..401).step_by(2);
    let positions = newest(positions.filter(|offset| is_position(*offset)));
    let devices: Vec<String> = positions.keys().cloned().collect();
    until(|| offsets(cluster.node(), &devices) == positions).await;
    until(|| offsets_at(cluster.node(), &devices, engine) == messages).await;
    written(401).await;
    pipeline.stop().await;
    let mut on_map = cluster
        .node()
        .ask(&["zrange", "meridian:positions:us-east", "0", "-1"]);
    on_map.sort();
    assert_eq!(on_map, devices);
}

#[tokio::test]
async fn nothing_is_lost_when_redis_moves_slots_and_replaces_a_master() {
    over_faults(redis()).await;
}

#[tokio::test]
async fn nothing_is_lost_when_valkey_moves_slots_and_replaces_a_master() {
    over_faults(valkey()).await;
}
