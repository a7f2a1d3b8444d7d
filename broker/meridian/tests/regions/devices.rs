//! Devices that enter and leave a fence alternately, and the events that must follow.

use std::collections::{BTreeMap, BTreeSet};

use rumqttc::mqttbytes::v4::Packet;
use serde_json::{Value, json};

use super::put;
use crate::support::Broker;
use crate::wire::{Receiver, Wire};

/// A fence around 60.0, 25.0 with a radius of 150 m.
pub(super) fn put_fence(broker: &Broker) {
    let fence = json!({ "type": "Feature", "id": "depot", "properties": { "radius_m": 150 },
        "geometry": { "type": "Point", "coordinates": [25.0, 60.0] } });
    assert!(put(broker, "fences/depot", &fence.to_string()) < 300);
}

/// The fix number `number` of a device that enters and leaves the fence alternately.
pub(super) fn fix(number: usize, start_ms: u64) -> String {
    let lat = if number.is_multiple_of(2) {
        60.0
    } else {
        60.005
    };
    let ts = start_ms + number as u64 * 10_000;
    json!({ "ts": ts, "lat": lat, "lon": 25.0, "attrs": { "n": number } }).to_string()
}

pub(super) fn number(fix: &Value) -> usize {
    usize::try_from(fix["attrs"]["n"].as_u64().unwrap()).unwrap()
}

pub(super) fn topics_until(
    wire: &mut Wire,
    done: impl Fn(&BTreeMap<String, Vec<Value>>) -> bool,
) -> BTreeMap<String, Vec<Value>> {
    let mut receiver = Receiver::default();
    let mut by_topic: BTreeMap<String, Vec<Value>> = BTreeMap::new();
    while !done(&by_topic) {
        let packet = wire.receive();
        let before = receiver.got.len();
        let answer = receiver.take(&packet);
        wire.send(&answer);
        if let Packet::Publish(publish) = &packet
            && receiver.got.len() > before
        {
            let value = serde_json::from_slice(&publish.payload).unwrap();
            by_topic
                .entry(publish.topic.clone())
                .or_default()
                .push(value);
        }
    }
    by_topic
}

/// Checks that each device, by region and name, has as many positions as it sent fixes, and the
/// right alerts, once and in order. Returns the shards that reported them.
pub(super) fn assert_reported_once(
    derived: &BTreeMap<String, Vec<Value>>,
    devices: impl IntoIterator<Item = (String, usize)>,
    start_ms: u64,
) -> BTreeSet<String> {
    let mut shards = BTreeSet::new();
    for (device, sent) in devices {
        let positions = &derived[&format!("geo/{device}/position")];
        let ts: Vec<u64> = positions
            .iter()
            .map(|position| position["ts"].as_u64().unwrap())
            .collect();
        let expected: Vec<u64> = (0..sent)
            .map(|number| start_ms + number as u64 * 10_000)
            .collect();
        assert_eq!(ts, expected, "each position of {device} once, in order");
        let alerts = ["Enter", "Exit"].map(|kind| {
            let topic = format!("geo/{device}/alert/geofence{kind}/depot");
            derived.get(&topic).map_or(0, Vec::len)
        });
        let expected = [sent.div_ceil(2), sent / 2];
        assert_eq!(alerts, expected, "no alert of {device} is lost or repeated");
        let shard = |position: &Value| position["shard"].as_str().unwrap().to_owned();
        shards.extend(positions.iter().map(shard));
    }
    let mut ids = BTreeSet::new();
    for event in derived.values().flatten() {
        assert!(
            ids.insert(event["event_id"].as_str().unwrap()),
            "{event} came twice"
        );
    }
    shards
}

pub(super) fn messages(by_topic: &BTreeMap<String, Vec<Value>>) -> usize {
    by_topic.values().map(Vec::len).sum()
}
