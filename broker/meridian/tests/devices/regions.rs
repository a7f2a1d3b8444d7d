//! A truck is one device in all regions, and each of its fixes counts once.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Packet, QoS};
use serde_json::{Value, json};

use super::{YARD, client, crossings, now_s, publish, put_fence};
use crate::support::client::{Client, Login, WAIT, publication};
use crate::support::{Broker, Cluster, becomes_true};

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
    let messages = watcher.messages_beyond(Duration::from_secs(2), |got| crossings(got).len() >= 2);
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
    let retained = late.messages_at_least(1, Duration::from_secs(1));
    let topics: Vec<&str> = retained.iter().map(|(topic, _)| topic.as_str()).collect();
    assert_eq!(topics, ["geo/south/truck/position"]);
    let track = cluster.nodes[0].get("devices/truck/track");
    assert_eq!(track["data"].as_array().map(Vec::len), Some(5), "{track}");
    // A fix from the north that comes late does not take the truck back there.
    let node = &cluster.nodes[1];
    let mut truck = client(node.mqtt, "truck");
    publish(&mut truck, "north", "truck", 850, 60.15);
    let is_south = || node.get("devices")["data"][0]["region"] == "south";
    assert!(becomes_true(WAIT, is_south), "the truck stays in the north");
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
    let last_crossing_ms = 1000 * (start_s + 4000 * (FIXES / 1000 - 1));
    let is_last_crossing = |(topic, payload): &(String, String)| {
        let event: Value = serde_json::from_str(payload).expect("JSON");
        topic.contains("/alert/") && event["ts"] == last_crossing_ms
    };
    let has_all = |got: &[(String, String)]| got.last().is_some_and(is_last_crossing);
    events.extend(watcher.messages_beyond(Duration::from_secs(2), has_all));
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
    let messages =
        watcher.messages_beyond(Duration::from_secs(2), |got| !crossings(got).is_empty());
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
