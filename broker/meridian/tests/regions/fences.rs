//! Large changes of the fences, which a node writes once for all its regions.

use std::cell::Cell;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::path::Path;

use rumqttc::QoS;
use serde_json::{Value, json};

use super::{CONFIG, copies_are_equal, is_active, put};
use crate::support::{Broker, Cluster, now_ms};
use crate::wire::Wire;

/// Replaces all fences by one around 60.0, 25.0, with a note that cannot be compressed. Returns the
/// bytes that were sent.
pub(crate) fn put_large_fence(broker: &Broker, id: &str) -> u64 {
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let note = (0..75_000).map(|number: u32| format!("{:016x}", hasher.hash_one(number)));
    let note: String = note.collect();
    let fence = json!({
        "type": "Feature", "id": id, "properties": { "radius_m": 150, "note": note },
        "geometry": { "type": "Point", "coordinates": [25.0, 60.0] },
    });
    let body = json!({ "type": "FeatureCollection", "features": [fence] }).to_string();
    // The answer is 503 while a busy node has not told all shards.
    let sent = Cell::new(0);
    broker.until("the fences to be taken", || {
        sent.set(sent.get() + body.len() as u64);
        put(broker, "fences", &body) == 200
    });
    sent.get()
}

/// The fence that a new device enters at 60.0, 25.0.
pub(crate) fn entered(broker: &Broker, region: &str, device: &str) -> Value {
    let mut wire = Wire::connect(broker.mqtt, device, true);
    let topic = format!("gps/{region}/{device}/position");
    let fix = json!({ "ts": now_ms(), "lat": 60.0, "lon": 25.0 }).to_string();
    wire.publish_all(&topic, QoS::AtLeastOnce, std::iter::once(fix));
    let alerts = || broker.get(&format!("alerts?device={device}&type=geofenceEnter"));
    broker.until("the alert", || !alerts()["data"][0].is_null());
    alerts()["data"][0]["fence"]["id"].clone()
}

/// Bytes in the tables and the log files of the store.
fn stored_bytes(folder: &Path) -> u64 {
    let files = std::fs::read_dir(folder)
        .unwrap()
        .map(|file| file.unwrap().path());
    let bytes = |path: std::path::PathBuf| match path.extension() {
        _ if path.is_dir() => stored_bytes(&path),
        Some(kind) if kind == "sst" || kind == "raft" => path.metadata().unwrap().len(),
        _ => 0,
    };
    files.map(bytes).sum()
}

#[test]
fn a_large_change_is_stored_once_for_all_regions() {
    let regions: Vec<String> = (0..16).map(|number| format!("r{number}")).collect();
    let mut node = Broker::start(&format!("[sharding]\nregions = {regions:?}\n"));
    let sent = put_large_fence(&node, "yard");
    node.terminate();
    assert!(node.wait_until_stopped().success());
    // Log and state of the meta group, and one log and one state for all shards.
    let stored = stored_bytes(node.folder.path());
    assert!(
        (1_000_000..5 * sent).contains(&stored),
        "{stored} bytes for {sent}"
    );
    node.restart();
    node.wait_until_ready();
    assert_eq!(entered(&node, "r15", "truck"), "yard");
}

#[test]
fn a_large_change_reaches_a_node_that_was_away_and_a_new_region() {
    let mut cluster = Cluster::start(3, CONFIG);
    put_large_fence(&cluster.nodes[0], "first");
    cluster.nodes[2].kill();
    put_large_fence(&cluster.nodes[0], "second");
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    assert_eq!(put(&cluster.nodes[0], "regions/oulu", ""), 202);
    cluster.until("the region", |cluster| is_active(cluster, "oulu"));
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes.iter_mut().for_each(Broker::restart);
    cluster.wait_for_all_replicas();
    for region in ["hel", "oulu"] {
        let device = format!("truck-{region}");
        assert_eq!(entered(&cluster.nodes[2], region, &device), "second");
        assert!(copies_are_equal(&cluster.nodes[0], region), "{region}");
    }
}
