//! Data directories that earlier releases wrote are opened whole.

use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use serde_json::{Value, json};

use crate::support::client::{Client, Login};
use crate::support::{Broker, now_ms};
use crate::wire::{Receiver, Wire};

/// Time without a message after which a client has received all.
const SILENCE: Duration = Duration::from_secs(1);

/// A cursor of offsets reads the event logs, and a request without one the history.
fn assert_history_is_taken_over(node: &Broker, expected: &Value) {
    let devices: Vec<&String> = expected["positions"].as_object().unwrap().keys().collect();
    let latest = node.api(&format!("positions/{}?at={}", devices[0], now_ms()));
    node.until("the history", || ureq::get(&latest).call().is_ok());
    let shards = node.get("alerts")["meta"]["next"]
        .as_str()
        .unwrap()
        .split('.')
        .count();
    let from_the_start = vec!["0"; shards].join(".");
    let tracks = devices
        .iter()
        .map(|device| format!("devices/{device}/track?limit=10000"));
    for path in tracks.chain(["alerts?type=geofenceEnter".to_owned()]) {
        let [logged, stored] = [format!("{path}&cursor={from_the_start}"), path].map(|path| {
            let mut events = node.get(&path)["data"].as_array().unwrap().clone();
            // Only a cursor marks the missed alerts.
            if path.starts_with("alerts") && path.contains("cursor=") {
                let alerts = events.iter_mut().filter_map(Value::as_object_mut);
                let mut marks = alerts.filter_map(|alert| alert.remove("late"));
                assert!(marks.all(|mark| mark == true));
            }
            events.iter().map(Value::to_string).collect::<BTreeSet<_>>()
        });
        assert_eq!(stored, logged);
    }
}

/// Whether `found` has all members of `expected`, at any depth. Later releases may add members.
fn contains(found: &Value, expected: &Value) -> bool {
    match (found, expected) {
        (Value::Object(found), Value::Object(expected)) => expected
            .iter()
            .all(|(name, member)| found.get(name).is_some_and(|found| contains(found, member))),
        (Value::Array(found), Value::Array(expected)) => {
            let mut pairs = found.iter().zip(expected);
            found.len() == expected.len() && pairs.all(|(one, other)| contains(one, other))
        }
        (Value::Number(found), Value::Number(expected)) => found.as_f64() == expected.as_f64(),
        _ => found == expected,
    }
}

fn assert_answers(node: &Broker, expected: &Value) {
    for (path, answer) in expected["answers"].as_object().into_iter().flatten() {
        let found = node.get(path);
        assert!(contains(&found, answer), "{path}: {found}, not {answer}");
    }
}

/// The lines that a node logs when it has converted data of format version 1 or 2.
const CONVERSIONS: &[&str] = &[
    "The facts of the cluster have the new log format",
    "Moved the Raft log from RocksDB to log files",
];

fn opens_whole(stored: &str, conversions: &[&str]) {
    let folder = Path::new("../../testdata/released").join(stored);
    let expected = std::fs::read_to_string(folder.join("expected.json")).unwrap();
    let expected: Value = serde_json::from_str(&expected).unwrap();
    let mut node = Broker::start_on(&folder);
    for restarted in [false, true] {
        if restarted {
            // The changes of the first start must be readable, too.
            for conversion in conversions {
                node.until(conversion, || node.log().contains(conversion));
            }
            node.kill_and_restart();
        }
        let fences = node.get("fences");
        let mut fences: Vec<&Value> = fences["features"]
            .as_array()
            .unwrap()
            .iter()
            .map(|fence| &fence["id"])
            .collect();
        fences.sort_by_key(|id| id.as_str());
        assert_eq!(json!(fences), expected["fences"]);
        for (device, position) in expected["positions"].as_object().unwrap() {
            let found = node.get(&format!("positions/{device}"));
            for (field, value) in position.as_object().unwrap() {
                assert_eq!(&found[field], value, "{field} of {found}");
            }
        }
        if let Some(acknowledged) = expected["acknowledged"].as_array() {
            let found = node.get("alerts/acknowledged");
            let found = found["data"].as_array().unwrap().iter();
            let found: BTreeSet<&str> = found.filter_map(|one| one["event_id"].as_str()).collect();
            let acknowledged = acknowledged.iter().filter_map(Value::as_str);
            assert_eq!(found, acknowledged.collect());
        }
        assert_answers(&node, &expected);
        let mut subscriber = Client::tcp(node.mqtt, Version::V311);
        subscriber.login(Login::new("subscriber"));
        subscriber.subscribe(&["state/#"], QoS::AtLeastOnce);
        let count = expected["retained"].as_object().unwrap().len();
        let retained = subscriber.messages_at_least(count, SILENCE).into_iter();
        let retained = retained.map(|(topic, payload)| (topic, json!(payload)));
        assert_eq!(Value::Object(retained.collect()), expected["retained"]);
    }
    assert_history_is_taken_over(&node, &expected);
    let mut away = Wire::connect(node.mqtt, "away", false);
    assert!(away.session_present);
    let queued = expected["queued"].as_array().unwrap().iter();
    let queued: Vec<&str> = queued.map(|message| message[1].as_str().unwrap()).collect();
    let mut receiver = Receiver::default();
    receiver.take_until(&mut away, |got| got.len() >= queued.len());
    assert_eq!(receiver.got, queued);
}

#[test]
fn data_of_release_0_1_that_were_closed_in_order_open_whole() {
    opens_whole("4864ffe/clean-stop", CONVERSIONS);
}

#[test]
fn data_of_release_0_1_after_a_kill_open_whole() {
    opens_whole("4864ffe/killed", CONVERSIONS);
}

#[test]
fn data_of_release_0_2_that_were_closed_in_order_open_whole() {
    opens_whole("56a3658/clean-stop", CONVERSIONS);
}

#[test]
fn data_of_release_0_2_after_a_kill_open_whole() {
    opens_whole("56a3658/killed", CONVERSIONS);
}

#[test]
fn data_of_release_0_3_that_were_closed_in_order_open_whole() {
    opens_whole("7bad9524/clean-stop", &[]);
}

#[test]
fn data_of_release_0_3_after_a_kill_open_whole() {
    opens_whole("7bad9524/killed", &[]);
}

/// The regions of these data have vehicles of their own, and there are fences.
#[test]
fn the_first_start_on_data_of_release_0_1_tells_what_changes() {
    let stored = Path::new("../../testdata/released");
    let told = |node: &Broker| {
        let log = node.log();
        let changes = log
            .lines()
            .filter(|line| line.contains("Changed by this release"));
        let keys = [
            "geo.device_scope",
            "announce",
            "limits.device_rate",
            "auth.api_token",
        ];
        let keys = keys.map(|key| {
            (
                key,
                changes.clone().filter(|line| line.contains(key)).count(),
            )
        });
        keys.into_iter()
            .filter(|(_, count)| *count > 0)
            .collect::<Vec<_>>()
    };
    for state in ["clean-stop", "killed"] {
        let mut node = Broker::start_on(&stored.join("4864ffe").join(state));
        let expected = [("geo.device_scope", 1), ("announce", 1)];
        assert_eq!(told(&node), expected, "{}", node.log());
        node.kill_and_restart();
        assert_eq!(
            told(&node),
            expected,
            "only before the first start: {}",
            node.log()
        );
        let node = Broker::start_on(&stored.join("56a3658").join(state));
        assert!(told(&node).is_empty(), "{}", node.log());
    }
}

/// These data do not tell which regions the configuration had before, so each of them may have been
/// removed from the cluster.
#[test]
fn regions_that_are_new_at_the_first_start_on_data_of_release_0_1_are_reported_and_later_ones_added()
 {
    let released = Path::new("../../testdata/released/4864ffe/clean-stop");
    let stored = tempfile::tempdir().unwrap();
    let data = "data.tar.xz";
    std::fs::copy(released.join(data), stored.path().join(data)).unwrap();
    let config = std::fs::read_to_string(released.join("node.toml")).unwrap();
    let config = config.replace("\"south\"]", "\"south\", \"east\"]");
    std::fs::write(stored.path().join("node.toml"), config).unwrap();
    let mut node = Broker::start_on(stored.path());
    let expected = "has regions that the cluster lacks";
    assert!(node.log().contains(expected), "{}", node.log());

    node.kill();
    let file = node.folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(&file).unwrap();
    let config = config.replace("\"east\"]", "\"east\", \"west\"]");
    std::fs::write(file, config).unwrap();
    node.restart();
    node.wait_until_ready();
    let names = || -> Vec<String> {
        let regions = node.get("regions");
        let regions = regions["data"].as_array().unwrap().iter();
        let names = regions.map(|region| region["region"].as_str().unwrap().to_owned());
        names.collect()
    };
    node.until("the later region to be added", || {
        names().iter().any(|name| name == "west")
    });
    assert_eq!(names(), ["north", "south", "west"]);
}
