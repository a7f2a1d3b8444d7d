//! Devices as their owners see them: a truck is one device in all regions, and each fix has an
//! explanation.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use meridian_mqtt::packet::{Packet, QoS, Version};
use serde_json::{Value, json};

use crate::support::client::{Client, Login, publication};
use crate::support::{Broker, Cluster};

const YARD: &str = r#"{"type":"Feature","id":"yard","properties":{"name":"The yard"},"geometry":{"type":"Polygon",
    "coordinates":[[[24.9,60.1],[25.0,60.1],[25.0,60.2],[24.9,60.2],[24.9,60.1]]]}}"#;
const SOON: Duration = Duration::from_secs(5);

fn now_s() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.expect("after 1970").as_secs()
}

fn client(port: u16, id: &str) -> Client {
    let mut client = Client::tcp(port, Version::V5);
    client.login(Login::new(id));
    client
}

/// Publishes a fix of `ago_s` seconds ago.
fn publish(client: &mut Client, region: &str, device: &str, ago_s: u64, lat: f64) {
    let ts = now_s() - ago_s;
    let payload = format!(r#"{{"ts":{ts},"lat":{lat},"lon":24.95}}"#);
    let topic = format!("gps/{region}/{device}/position");
    assert!(
        !client
            .publish(&topic, &payload, QoS::AtLeastOnce)
            .is_error()
    );
}

fn put_fence(broker: &Broker, feature: &str) -> Value {
    let mut answer = ureq::put(broker.api("fences/yard"))
        .send(feature)
        .expect("taken");
    let text = answer.body_mut().read_to_string().expect("a body");
    serde_json::from_str(&text).expect("JSON")
}

fn delete(broker: &Broker, path: &str) -> Value {
    let mut answer = ureq::delete(broker.api(path)).call().expect("done");
    let text = answer.body_mut().read_to_string().expect("a body");
    serde_json::from_str(&text).unwrap_or_default()
}

/// The `enter` and `exit` alerts with the regions of their topics.
fn crossings(messages: &[(String, String)]) -> Vec<String> {
    let crossing = |(topic, _): &(String, String)| {
        let levels: Vec<&str> = topic.split('/').collect();
        let kind = levels.get(4)?.strip_prefix("geofence")?;
        Some(format!("{kind} {}", levels[1]))
    };
    messages.iter().filter_map(crossing).collect()
}

#[test]
fn one_truck_is_one_device_in_all_regions_and_at_all_nodes() {
    let cluster = Cluster::start(3, "[sharding]\nregions = [\"north\", \"south\"]\n");
    put_fence(&cluster.nodes[0], YARD);
    let mut watcher = client(cluster.nodes[2].mqtt, "watcher");
    watcher.subscribe(&["geo/#"], QoS::AtLeastOnce);
    // The regions north and south have shards of their own, oulu and turku share the others.
    let journey = [
        ("north", 60.15),
        ("south", 60.151),
        ("oulu", 60.152),
        ("turku", 60.153),
        ("south", 60.21),
    ];
    for (at, (region, lat)) in journey.into_iter().enumerate() {
        let mut truck = client(cluster.nodes[at % 3].mqtt, "truck");
        publish(&mut truck, region, "truck", 900 - 100 * at as u64, lat);
    }
    let messages = watcher.messages(Duration::from_secs(2));
    assert_eq!(
        crossings(&messages),
        ["Enter north", "Exit south"],
        "{messages:?}"
    );
    let is_offline = |(topic, _): &&(String, String)| topic.contains("deviceOffline");
    assert_eq!(messages.iter().find(is_offline), None);
    for node in &cluster.nodes {
        let found = node.get("positions?bbox=-180,-90,180,90");
        assert_eq!(found["data"].as_array().map(Vec::len), Some(1), "{found}");
        assert_eq!(found["data"][0]["region"], "south");
        assert_eq!(
            node.get("positions/truck?consistency=linearizable")["lat"],
            60.21
        );
    }
    let mut late = client(cluster.nodes[1].mqtt, "late");
    late.subscribe(&["geo/+/truck/position"], QoS::AtLeastOnce);
    let retained = late.messages(Duration::from_secs(1));
    let topics: Vec<&str> = retained.iter().map(|(topic, _)| topic.as_str()).collect();
    assert_eq!(topics, ["geo/south/truck/position"]);
    let track = cluster.nodes[0].get("devices/truck/track");
    assert_eq!(track["data"].as_array().map(Vec::len), Some(5), "{track}");
    // A fix from the north that comes late does not take the truck back there.
    let node = &cluster.nodes[1];
    let mut truck = client(node.mqtt, "truck");
    publish(&mut truck, "north", "truck", 850, 60.15);
    let deadline = Instant::now() + 3 * SOON;
    while node.get("devices")["data"][0]["region"] != "south" {
        assert!(Instant::now() < deadline, "the truck stays in the north");
        std::thread::sleep(Duration::from_millis(100));
    }
}

/// Fixes in the message of [`day`].
const FIXES: u64 = 20_000;

/// The time of the first fix, and a message of a truck with a fix every 4 s. The truck crosses the
/// northern edge of the yard after each 1,000 fixes.
fn day(region: &str) -> (u64, [Packet; 1]) {
    let start_s = now_s() - 4 * FIXES;
    let fix = |number: u64| {
        let lat = [60.1999, 60.2001][usize::from(number / 1000 % 2 == 1)];
        format!(
            r#"{{"ts":{},"lat":{lat},"lon":24.95}}"#,
            start_s + 4 * number
        )
    };
    let fixes: Vec<String> = (0..FIXES).map(fix).collect();
    let payload = format!("[{}]", fixes.join(","));
    let topic = format!("gps/{region}/truck/position");
    let message = publication(&topic, &payload, QoS::AtLeastOnce, 1);
    (start_s, [message])
}

/// Panics unless `alerts` has each crossing of [`day`] once.
fn check_crossings<'a>(alerts: impl IntoIterator<Item = &'a Value>, start_s: u64) {
    let crossing = |alert: &'a Value| Some((alert["ts"].as_u64()?, alert["type"].as_str()?));
    let mut crossings: Vec<(u64, &str)> = alerts.into_iter().filter_map(crossing).collect();
    crossings.sort_unstable();
    let expected = (0..FIXES / 1000).map(|number| {
        let kind = ["geofenceEnter", "geofenceExit"][usize::from(number % 2 == 1)];
        (1000 * (start_s + 4000 * number), kind)
    });
    assert_eq!(crossings, expected.collect::<Vec<_>>());
}

#[test]
fn the_fixes_of_a_day_count_once_though_their_leader_is_lost_and_they_come_again() {
    let mut cluster = Cluster::start(3, "[sharding]\nregions = [\"hel\"]\n");
    let leader = cluster.leader("hel", 0);
    let (here, elsewhere) = ((leader + 1) % 3, (leader + 2) % 3);
    // Release 0.1 cannot read the parts of a large message.
    cluster.until("the new log format", |cluster| {
        let mut nodes = cluster.nodes.iter();
        nodes.any(|node| node.log().contains("Switched to the new log format"))
    });
    put_fence(&cluster.nodes[here], YARD);
    let mut watcher = client(cluster.nodes[elsewhere].mqtt, "watcher");
    let wanted = ["geo/hel/truck/position", "geo/hel/truck/alert/+/yard"];
    watcher.subscribe(&wanted, QoS::AtLeastOnce);
    let (start_s, message) = day("hel");
    let port = cluster.nodes[here].mqtt;
    let deliver = || Client::deliver(port, Login::new("truck"), &message);
    let mut events = Vec::new();
    std::thread::scope(|scope| {
        let delivered = scope.spawn(deliver);
        events.extend(watcher.messages_until(10));
        cluster.nodes[leader].kill();
        delivered.join().expect("an acknowledged message");
    });
    // The device sends it again, because it has not received the answer.
    deliver();
    events.extend(watcher.messages(Duration::from_secs(2)));
    // A message may arrive twice when a node is lost, but then it is the same event.
    let events: BTreeMap<String, Value> = events
        .iter()
        .map(|(_, payload)| serde_json::from_str(payload).expect("JSON"))
        .map(|event: Value| (event["event_id"].to_string(), event))
        .collect();
    let (alerts, positions): (Vec<&Value>, Vec<&Value>) = events
        .values()
        .partition(|event| event["schema"] == "meridian.alert.v1");
    check_crossings(alerts, start_s);
    let times: BTreeSet<Option<u64>> = positions.iter().map(|of| of["ts"].as_u64()).collect();
    assert_eq!(times.len(), positions.len(), "a position was repeated");
    assert!(positions.iter().all(|position| position["late"] == false));
}

#[test]
fn the_fixes_of_a_day_follow_their_region_which_gets_its_own_shard_meanwhile() {
    let broker = Broker::start("[sharding]\nregions = [\"hel\"]\n");
    put_fence(&broker, YARD);
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/oulu/truck/alert/+/yard"], QoS::AtLeastOnce);
    let (start_s, message) = day("oulu");
    let deliver = || Client::deliver(broker.mqtt, Login::new("truck"), &message);
    std::thread::scope(|scope| {
        let delivered = scope.spawn(deliver);
        watcher.messages_until(1);
        let adding = ureq::put(broker.api("regions/oulu"));
        let added = adding.header("Content-Type", "application/json").send("");
        assert!(added.is_ok(), "{added:?}");
        delivered.join().expect("an acknowledged message");
    });
    let is_settled = || {
        let regions = broker.get("regions");
        let mut regions = regions["data"].as_array().expect("a list").iter();
        regions.any(|region| region["region"] == "oulu" && region["settled"] == true)
    };
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_settled() {
        assert!(Instant::now() < deadline, "{}", broker.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    // The device sends it again, because it has not received the answer.
    deliver();
    let known = broker.get("alerts?limit=100");
    let alerts = known["data"].as_array().expect("a list").iter();
    check_crossings(
        alerts.filter(|alert| alert["fence"]["id"] == "yard"),
        start_s,
    );
}

#[test]
fn a_wrong_first_fix_costs_two_fixes_also_across_a_region_border_and_a_leader_change() {
    let cluster = Cluster::start(3, "[sharding]\nregions = [\"north\", \"south\"]\n");
    put_fence(&cluster.nodes[0], YARD);
    let mut watcher = client(cluster.nodes[2].mqtt, "watcher");
    watcher.subscribe(&["geo/#"], QoS::AtLeastOnce);
    let mut truck = client(cluster.nodes[1].mqtt, "truck");
    publish(&mut truck, "north", "truck", 900, 0.0);
    for (region, ago_s) in [("north", 800), ("south", 700)] {
        publish(&mut truck, region, "truck", ago_s, 60.15);
        let leader = cluster.leader(region, 0);
        cluster.lead(&[(region, (leader + 1) % 3)]);
    }
    publish(&mut truck, "south", "truck", 600, 60.15);
    let messages = watcher.messages(Duration::from_secs(2));
    assert_eq!(crossings(&messages), ["Enter south"], "{messages:?}");
}

#[test]
fn unusable_messages_of_an_unknown_device_need_no_log_entry_each() {
    const MESSAGES: u16 = 500;
    let broker = Broker::start("");
    let mut client = client(broker.mqtt, "gateway");
    let future = format!(r#"{{"ts":{},"lat":60.0,"lon":25.0}}"#, now_s() + 864_000);
    for (device, payload) in [
        ("no-json", "hello"),
        ("no-place", r#"{"speed_mps":3}"#),
        ("wrong-clock", &future),
    ] {
        let topic = format!("gps/hel/{device}/position");
        let before = broker.log_entries();
        let packet = |id| publication(&topic, payload, QoS::AtLeastOnce, id);
        // Without a wait for each answer, so that earlier messages are still under way.
        let packets: Vec<Packet> = (1..=MESSAGES).map(packet).collect();
        for burst in packets.chunks(20) {
            client.send_packets(burst).expect("sent");
            let answers = client.answers(burst.len());
            assert!(
                answers.iter().all(|reason| !reason.is_error()),
                "{answers:?}"
            );
        }
        // Some entries are the node's own.
        let written = broker.log_entries() - before;
        assert!(written < f64::from(MESSAGES / 2), "{device}: {written}");
    }
    assert_eq!(broker.get("devices")["data"], json!([]));
}

#[test]
fn first_fixes_in_several_regions_that_follow_unusable_messages_keep_their_order() {
    let broker = Broker::start("[sharding]\nregions = [\"hel\", \"tku\"]\n");
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/+/truck/position"], QoS::AtMostOnce);
    let start_s = now_s() - 1000;
    let regions = ["hel", "tku", "hel", "tku"];
    let mut messages = vec![("hel", "hello".to_owned()); 3];
    messages.extend((0_u32..).zip(regions).map(|(number, region)| {
        let (ts, lat) = (
            start_s + u64::from(number) * 100,
            f64::from(number) / 1000.0,
        );
        let fix = json!({ "ts": ts, "lat": 60.0 + lat, "lon": 25.0 });
        (region, fix.to_string())
    }));
    let packet = |(id, (region, payload)): (u16, &(&str, String))| {
        let topic = format!("gps/{region}/truck/position");
        publication(&topic, payload, QoS::AtLeastOnce, id)
    };
    let packets: Vec<Packet> = (1..).zip(&messages).map(packet).collect();
    let mut truck = client(broker.mqtt, "truck");
    truck.send_packets(&packets).expect("sent");
    let answers = truck.answers(packets.len());
    assert!(
        answers.iter().all(|reason| !reason.is_error()),
        "{answers:?}"
    );
    // Each position but the first has a distance only if the state has followed the device.
    let mut positions = Vec::new();
    while positions.len() < regions.len() {
        // An empty message clears the retained position of the former region.
        let got = watcher.messages_until(1).into_iter();
        positions.extend(got.filter_map(|(_, text)| serde_json::from_str::<Value>(&text).ok()));
    }
    positions.sort_by_key(|position| position["ts"].as_u64());
    for (number, position) in positions.iter().enumerate() {
        assert_eq!(position["region"], regions[number], "{position}");
        assert_eq!(position["late"], false, "{position}");
        assert_eq!(position["distance_m"].is_number(), number > 0, "{position}");
    }
}

#[test]
fn devices_of_one_name_in_two_regions_are_separate_if_so_configured() {
    let broker =
        Broker::start("[geo]\ndevice_scope = \"region\"\n[sharding]\nregions = [\"ann\"]\n");
    let mut client = client(broker.mqtt, "gateway");
    for (region, lat) in [
        ("ann", 60.0),
        ("bob", 10.0),
        ("cid", -50.0),
        ("bob", 10.001),
    ] {
        publish(&mut client, region, "truck", 10, lat);
    }
    let found = broker.get("devices");
    let regions = found["data"].as_array().expect("a list").iter();
    let regions: BTreeSet<&str> = regions
        .filter_map(|device| device["region"].as_str())
        .collect();
    assert_eq!(regions, BTreeSet::from(["ann", "bob", "cid"]), "{found}");
    assert_eq!(broker.get("positions/truck?region=ann")["lat"], 60.0);
}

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
        let ts = now_s() - ago_s;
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
    let messages = persistent("reader").messages(Duration::from_secs(2));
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
    let retained = late.messages(Duration::from_secs(1));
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

#[test]
fn a_new_fence_around_a_parked_truck_raises_no_alert_until_the_fence_is_deleted() {
    let broker = Broker::start("");
    let mut truck = client(broker.mqtt, "truck");
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/+/+/alert/#"], QoS::AtLeastOnce);
    publish(&mut truck, "hel", "truck", 100, 60.15);
    let answer = put_fence(
        &broker,
        &YARD.replace("\"name\"", "\"dwell\":\"5s\",\"name\""),
    );
    let warning = answer["warnings"][0].as_str().expect("a warning");
    assert!(warning.contains("dwell_s"), "{warning}");
    let deadline = Instant::now() + SOON;
    while broker.get("devices/truck")["fences"][0] != "yard" {
        assert!(Instant::now() < deadline, "the truck is not in the yard");
        std::thread::sleep(Duration::from_millis(20));
    }
    publish(&mut truck, "hel", "truck", 50, 60.15);
    assert_eq!(watcher.messages(Duration::from_secs(1)), []);
    delete(&broker, "fences/yard");
    let messages = watcher.messages_until(1);
    let alert: Value = serde_json::from_str(&messages[0].1).expect("JSON");
    assert_eq!(
        (&alert["type"], &alert["reason"]),
        (&"geofenceExit".into(), &"fence_removed".into())
    );
    assert_eq!(alert["fence"]["name"], "The yard");
}

/// The truck has left, but the fence waits for a second fix to be sure.
#[test]
fn deleting_a_fence_confirms_an_unconfirmed_exit() {
    let broker = Broker::start("");
    let mut truck = client(broker.mqtt, "truck");
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/+/+/alert/+/yard"], QoS::AtLeastOnce);
    put_fence(
        &broker,
        &YARD.replace("\"name\"", "\"min_samples\":2,\"name\""),
    );
    for (ago_s, lat) in [(3000, 60.15), (2000, 60.15), (1000, 60.25)] {
        publish(&mut truck, "hel", "truck", ago_s, lat);
    }
    delete(&broker, "fences/yard");
    let messages = watcher.messages_until(2);
    let alerts = messages.iter().map(|(_, payload)| {
        let alert: Value = serde_json::from_str(payload).expect("JSON");
        (alert["type"].clone(), alert["reason"].clone())
    });
    let expected: [(Value, Value); 2] = [
        ("geofenceEnter".into(), Value::Null),
        ("geofenceExit".into(), "fence_removed".into()),
    ];
    assert!(alerts.eq(expected), "{messages:?}");
}

#[test]
fn a_trial_of_fences_changes_nothing_and_names_the_devices() {
    let broker = Broker::start("");
    let mut truck = client(broker.mqtt, "truck");
    publish(&mut truck, "hel", "truck", 100, 60.15);
    let collection = format!(r#"{{"type":"FeatureCollection","features":[{YARD}]}}"#);
    let mut answer = ureq::post(broker.api("fences?dry_run=true"))
        .send(&collection)
        .expect("an answer");
    let answer = answer.body_mut().read_to_string().expect("a body");
    let answer: Value = serde_json::from_str(&answer).expect("JSON");
    let device = &answer["dry_run"]["devices"][0];
    assert_eq!(
        (&device["device"], &device["enters"][0]),
        (&"truck".into(), &"yard".into()),
        "{answer}"
    );
    let fences = broker.get("fences");
    assert_eq!(fences["features"].as_array().map(Vec::len), Some(0));
    // Only lists of fences can be tried. The parameter must not be ignored.
    let refused = ureq::put(broker.api("fences/yard?dry_run=true"))
        .config()
        .http_status_as_error(false)
        .build()
        .send(YARD);
    assert_eq!(refused.expect("an answer").status(), 422);
    let fences = broker.get("fences");
    assert_eq!(fences["features"].as_array().map(Vec::len), Some(0));
}

#[test]
fn driving_rules_hold_in_any_place() {
    let broker = Broker::start(
        "[geo]\nspeed_limit = \"30km/h\"\nlow_battery = 20\nignition_alerts = true\n",
    );
    let mut watcher = client(broker.mqtt, "watcher");
    watcher.subscribe(&["geo/+/+/alert/#"], QoS::AtLeastOnce);
    let mut truck = client(broker.mqtt, "truck");
    for (ago_s, more) in [
        (100, r#""speed_kmh":25,"ignition":false"#),
        (90, r#""speed_kmh":50,"ignition":true"#),
        (80, r#""speed_kmh":20,"battery":12"#),
    ] {
        let ts = now_s() - ago_s;
        let payload = format!(r#"{{"ts":{ts},"lat":60.1,"lon":24.95,{more}}}"#);
        let answer = truck.publish("gps/hel/truck/position", &payload, QoS::AtLeastOnce);
        assert!(!answer.is_error());
    }
    let messages = watcher.messages_until(4);
    let kinds: Vec<&str> = messages
        .iter()
        .filter_map(|(topic, _)| topic.split('/').nth(4))
        .collect();
    assert_eq!(
        kinds,
        [
            "deviceOverspeed",
            "ignitionOn",
            "alarm",
            "deviceOverspeedEnd"
        ]
    );
}

#[test]
fn trips_lie_between_stops() {
    let broker = Broker::start("[geo]\nmax_silence = \"off\"\n");
    let mut truck = client(broker.mqtt, "truck");
    // A kilometre a minute, seven minutes at the end, and on again.
    for (minute, lat) in [
        (0, 60.0),
        (1, 60.01),
        (2, 60.02),
        (5, 60.02),
        (9, 60.02),
        (10, 60.03),
        (11, 60.04),
    ] {
        publish(&mut truck, "hel", "truck", 3_600 - 60 * minute, lat);
    }
    let found = broker.get("devices/truck/trips");
    let trips = found["data"].as_array().expect("a list");
    assert_eq!(trips.len(), 2, "{found}");
    let kilometres = |trip: &Value| (trip["distance_m"].as_f64().unwrap() / 1000.0).round();
    assert_eq!(
        (kilometres(&trips[0]), &trips[0]["stop_s"]),
        (2.0, &420.into()),
        "{found}"
    );
    assert_eq!(
        (kilometres(&trips[1]), &trips[1]["end"]),
        (2.0, &Value::Null),
        "{found}"
    );
}

#[test]
fn a_fence_knows_the_offsets_of_its_time_zone() {
    let broker = Broker::start("");
    let scheduled = |zone: &str| {
        let schedule = format!(
            r#""schedule":{{"time_zone":"{zone}","hours":["Mon-Fri 07:00-18:00"]}},"name""#
        );
        YARD.replace("\"name\"", &schedule)
    };
    put_fence(&broker, &scheduled("Europe/Helsinki"));
    let offsets = &broker.get("fences/yard")["properties"]["schedule"]["utc_offsets"];
    let offsets = offsets.as_array().expect("a list");
    assert!(offsets.len() > 15, "{offsets:?}");
    let hours = |change: &Value| change[1].as_i64().map(|seconds| seconds / 3600);
    assert!(
        offsets
            .iter()
            .all(|change| matches!(hours(change), Some(2 | 3)))
    );
    let put = ureq::put(broker.api("fences/yard")).send(&scheduled("Europe/Helsinky"));
    let mut put = put.expect("an answer");
    let text = put.body_mut().read_to_string().expect("a body");
    assert!(text.contains("schedule.time_zone: expected"), "{text}");
}
