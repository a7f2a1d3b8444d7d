//! A consumer can be slow, or away, and misses nothing.
//!
//! Messages have numbers, and message `n` belongs to device `n % DEVICES`.

mod backlog;
mod groups;
mod losses;
mod memory;
mod replay;
mod retained;
mod window;

use std::ops::Range;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use meridian_mqtt::packet::{Ack, Packet, Publish, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::v1::EnrichedPosition;
use prost::Message as _;
use serde_json::{Value, json};

use crate::security::access::connected;
use crate::support::client::{Client, Login, Received, WAIT, publication};
use crate::support::{Broker, Cluster, input_topic};

/// Ends in the section `limits`, so that a test can add keys.
const CONFIG: &str = "[sharding]\nregions = [\"hel\", \"tku\"]\ndefault_shards = 1\n\
                      [limits]\ndevice_rate = \"off\"\n";
/// Limits with which no session can hold the event log.
const SHORT_LOG: &str = "max_events = 1000\nmax_unread_bytes = \"1KB\"\n";
const NOTES: &str = "gps/+/+/note";
const POSITIONS: &str = "geo/+/+/position";
const DEVICES: usize = 16;
const FIRST_FIX_MS: usize = 1_764_000_000_000;
const FIX_INTERVAL_MS: usize = 1000;

/// Makes the topic and the payload of a message from its number.
type Kind = fn(usize) -> (String, String);

fn start(limits: &str) -> Broker {
    Broker::start(&format!("{CONFIG}{limits}"))
}

/// A message that is exactly one event of the shard `hel`.
fn note(number: usize) -> (String, String) {
    note_in("hel", number)
}

fn note_in(region: &str, number: usize) -> (String, String) {
    (
        format!("gps/{region}/d{}/note", number % DEVICES),
        number.to_string(),
    )
}

/// A fix that passes the movement filter. Even devices are in `hel`, and odd ones in `tku`.
fn fix(number: usize) -> (String, String) {
    let topic = input_topic(
        ["hel", "tku"][number % 2],
        &format!("d{}", number % DEVICES),
    );
    let ts = FIRST_FIX_MS + number * FIX_INTERVAL_MS;
    let lat = 60.0 + number as f64 / 10_000.0;
    (
        topic,
        json!({ "ts": ts, "lat": lat, "lon": 25 }).to_string(),
    )
}

fn topic(message: &Publish) -> &str {
    message.topic.as_ref().unwrap().as_str()
}

fn body(message: &Publish) -> Value {
    serde_json::from_slice(&message.payload).unwrap()
}

fn number(message: &Publish) -> usize {
    let ts = match topic(message).split('/').next() {
        Some("$protobuf") => {
            let event = EnrichedPosition::decode(&message.payload[..]).unwrap();
            event.position.unwrap().ts_ms as usize
        }
        Some("geo") => body(message)["ts"].as_u64().unwrap() as usize,
        _ => return body(message).as_u64().unwrap() as usize,
    };
    (ts - FIRST_FIX_MS) / FIX_INTERVAL_MS
}

/// Publishes at QoS 1, and waits for all acknowledgements.
fn publish(node: &Broker, kind: Kind, numbers: Range<usize>) {
    publish_with(
        &mut connected(node, Version::V5, clean("publisher")),
        kind,
        numbers,
    );
}

fn publish_with(publisher: &mut Client, kind: Kind, numbers: Range<usize>) {
    let messages: Vec<(String, String)> = numbers.map(kind).collect();
    for batch in messages.chunks(500) {
        let packets: Vec<Packet> = (batch.iter().zip(1..))
            .map(|((topic, payload), id)| publication(topic, payload, QoS::AtLeastOnce, id))
            .collect();
        publisher.send_packets(&packets).unwrap();
        for reason in publisher.answers(packets.len()) {
            assert!(!reason.is_error(), "{reason:?}");
        }
    }
}

/// Publishes from number `next` on during `action`, and once more for each device after it. Returns
/// the first unused number.
fn publish_during(node: &Broker, kind: Kind, mut next: usize, action: impl FnOnce()) -> usize {
    let mut publisher = connected(node, Version::V5, clean("publisher"));
    let (running, ended) = mpsc::channel::<()>();
    let thread = std::thread::spawn(move || {
        loop {
            publish_with(&mut publisher, kind, next..next + DEVICES);
            next += DEVICES;
            if ended.recv_timeout(Duration::from_millis(20)) != Err(RecvTimeoutError::Timeout) {
                publish_with(&mut publisher, kind, next..next + DEVICES);
                return next + DEVICES;
            }
        }
    });
    action();
    drop(running);
    thread.join().unwrap()
}

fn clean(id: &str) -> Login<'_> {
    Login {
        keep_alive_s: 0,
        receive_maximum: 100,
        ..Login::new(id)
    }
}

fn persistent(id: &str) -> Login<'_> {
    Login {
        clean: false,
        expiry_s: 3600,
        ..clean(id)
    }
}

fn subscribed(node: &Broker, version: Version, login: Login<'_>, filters: &[&str]) -> Client {
    let mut client = connected(node, version, login);
    let reasons = client.subscribe(filters, QoS::AtLeastOnce);
    assert!(
        reasons.iter().all(|reason| !reason.is_error()),
        "{filters:?}: {reasons:?}"
    );
    client
}

fn subscribe_and_leave(node: &Broker, id: &str, filters: &[&str]) {
    drop(subscribed(node, Version::V5, persistent(id), filters));
    wait_for_client(node, id, "connected", false);
}

fn resume(node: &Broker, version: Version, id: &str) -> Client {
    let mut client = Client::tcp(node.mqtt, version);
    let answer = client.login(persistent(id));
    assert!(answer.session_present, "{id}: {answer:?}");
    client
}

fn wait_for_client(node: &Broker, id: &str, field: &str, value: impl Into<Value>) {
    let value: Value = value.into();
    node.until(&format!("{field} of {id} to be {value}"), || {
        node.get(&format!("clients/{id}"))[field] == value
    });
}

/// The offsets in the event log of a shard.
fn kept_events(node: &Broker, name: &str) -> Range<usize> {
    let shards = node.get("shards");
    let mut shards = shards["data"].as_array().unwrap().iter();
    let shard = shards.find(|shard| shard["shard"] == name).unwrap();
    let offset = |field: &str| shard[field].as_u64().unwrap() as usize;
    offset("events_first")..offset("events_next")
}

/// Waits until the log has only `max_events = 1000`, and the eighth that is not worth a deletion.
fn wait_for_deletion(node: &Broker, shard: &str) {
    node.until("old events to be deleted", || {
        kept_events(node, shard).len() <= 1125
    });
}

fn next_packet(client: &mut Client) -> Packet {
    match client.receive(2 * WAIT) {
        Received::Packet(packet) => *packet,
        other => panic!("a packet was to come: {other:?}"),
    }
}

/// Receives a message without acknowledging it.
fn hold(client: &mut Client) -> Publish {
    match next_packet(client) {
        Packet::Publish(message) => message,
        other => panic!("a message was to come: {other:?}"),
    }
}

fn ack_of(message: &Publish) -> Ack {
    Ack::new(message.packet_id.unwrap(), ReasonCode::Success)
}

/// Receives and acknowledges messages. Returns their numbers.
fn take(client: &mut Client, count: usize) -> Vec<usize> {
    client
        .publications_until(count)
        .iter()
        .map(number)
        .collect()
}

/// Fills `got` up to `count` numbers after a reconnect. Only messages with DUP may be repetitions.
fn take_rest(client: &mut Client, got: &mut Vec<usize>, count: usize) {
    while got.len() < count {
        let message = client.publications_until(1).remove(0);
        if !(message.dup && got.contains(&number(&message))) {
            got.push(number(&message));
        }
    }
}

/// Checks that each expected message came once, and those of each device in order.
#[track_caller]
fn assert_complete(mut got: Vec<usize>, expected: impl Iterator<Item = usize>) {
    let mut expected: Vec<usize> = expected.collect();
    got.sort_by_key(|number| number % DEVICES);
    expected.sort_by_key(|number| number % DEVICES);
    let difference = got
        .iter()
        .zip(&expected)
        .find(|(got, expected)| got != expected);
    assert_eq!(difference, None, "(received, expected)");
    assert_eq!(got.len(), expected.len());
}

#[track_caller]
fn assert_gets(client: &mut Client, expected: Range<usize>) {
    assert_complete(take(client, expected.len()), expected);
}

#[test]
fn a_backlog_and_a_replay_begin_on_a_light_node_and_go_on_elsewhere_when_it_is_killed() {
    let mut cluster = Cluster::with_roles(&["share", "share", "share", "sessions"], CONFIG);
    cluster.lead(&[("meta", 0), ("default-0", 0), ("hel", 1), ("tku", 2)]);
    let [first, second, _, light] = &mut cluster.nodes[..] else {
        unreachable!("four nodes were started");
    };
    subscribe_and_leave(light, "away", &[POSITIONS]);
    publish(first, fix, 0..1500);
    wait_for_client(light, "away", "lag_events", 1500);
    let since = ["$since/1h/geo/+/+/position"];
    assert_gets(
        &mut subscribed(light, Version::V311, clean("once"), &since),
        0..1500,
    );
    let mut away = resume(light, Version::V5, "away");
    let mut late = subscribed(light, Version::V5, persistent("late"), &since);
    let begun = [
        ("away", take(&mut away, 400)),
        ("late", take(&mut late, 400)),
    ];
    publish(first, fix, 1500..1600);
    light.kill();
    for (id, mut got) in begun {
        take_rest(&mut resume(second, Version::V5, id), &mut got, 1600);
        assert_complete(got, 0..1600);
    }
}
