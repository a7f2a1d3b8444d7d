//! Questions about the past, and late positions, through MQTT, the API and the commands.

use meridian_mqtt::packet::{QoS, Version};
use serde_json::{Value, json};

use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster, now_ms};

const HOUR_MS: i64 = 3_600_000;
const CONFIG: &str = "[sharding]\nregions = [\"hel\", \"tku\"]\n[geo]\noffline_grace = \"off\"\n";

/// A truck that began to drive north at 10 m/s, at a full hour some time ago.
pub(crate) struct Truck {
    client: Client,
    start_ms: i64,
}

impl Truck {
    pub(crate) fn new(broker: &Broker, hours_ago: i64) -> Self {
        let start_ms = (i64::try_from(now_ms()).unwrap() / HOUR_MS - hours_ago) * HOUR_MS;
        Truck::since(broker, start_ms)
    }

    pub(crate) fn since(broker: &Broker, start_ms: i64) -> Self {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        client.login(Login::new("truck"));
        Truck { client, start_ms }
    }

    pub(crate) fn ts(&self, minute: i64) -> i64 {
        self.start_ms + 60_000 * minute
    }

    fn send(&mut self, region: &str, fixes: &[Value]) {
        let topic = format!("gps/{region}/truck/position");
        let answer = self
            .client
            .publish(&topic, &json!(fixes).to_string(), QoS::AtLeastOnce);
        assert!(!answer.is_error(), "{answer:?}");
    }

    /// Sends one fix for each minute.
    pub(crate) fn drive(&mut self, region: &str, minutes: std::ops::Range<i64>) {
        let fix = |minute| json!({ "ts": self.ts(minute), "lat": lat(minute as f64), "lon": 25 });
        self.send(region, &minutes.map(fix).collect::<Vec<_>>());
    }
}

fn lat(minute: f64) -> f64 {
    ((60.0 + 600.0 * minute / 111_195.08) * 1e7).round() / 1e7
}

/// The truck is inside from minute 40 to minute 70.
fn depot() -> String {
    let geometry = json!({ "type": "Point", "coordinates": [25, lat(55.0)] });
    let feature = json!({ "type": "Feature", "id": "depot", "geometry": geometry, "properties": { "radius_m": 9300 } });
    json!({ "type": "FeatureCollection", "features": [feature] }).to_string()
}

pub(crate) fn post_fences(broker: &Broker, query: &str) -> Value {
    let request = ureq::post(broker.api(&format!("fences{query}")));
    let mut answer = request
        .header("Content-Type", "application/json")
        .send(depot())
        .unwrap();
    serde_json::from_str(&answer.body_mut().read_to_string().unwrap()).unwrap()
}

fn status(broker: &Broker, path: &str) -> u16 {
    let request = ureq::get(broker.api(path))
        .config()
        .http_status_as_error(false);
    request.build().call().unwrap().status().as_u16()
}

/// The results of all pages.
pub(crate) fn all(broker: &Broker, path: &str) -> Vec<Value> {
    let (mut page, mut found) = (broker.get(path), Vec::new());
    loop {
        found.extend(page["data"].as_array().unwrap().iter().cloned());
        match page["meta"]["cursor"].as_str() {
            Some(cursor) => page = broker.get(&format!("{path}&cursor={cursor}")),
            None => return found,
        }
    }
}

pub(crate) fn each(results: &[Value], field: &str) -> Vec<Value> {
    results.iter().map(|result| result[field].clone()).collect()
}

/// `next`: the cursor for the alerts after the entry.
fn assert_lists_are_right(broker: &Broker, truck: &Truck, next: &str) {
    let visit = [json!(truck.ts(40)), json!(truck.ts(71))];
    for filter in [
        "device=truck&fence=depot",
        "fence=depot",
        "region=hel&fence=depot",
    ] {
        assert_eq!(
            each(&all(broker, &format!("alerts?{filter}&limit=1")), "ts"),
            visit,
            "{filter}"
        );
    }
    let news = all(broker, &format!("alerts?fence=depot&cursor={next}"));
    assert_eq!(each(&news, "dwell_ms"), [31 * 60_000]);
    let times: Vec<i64> = (0..80).map(|minute| truck.ts(minute)).collect();
    assert_eq!(
        each(&all(broker, "devices/truck/track?limit=7"), "ts"),
        times
    );
    let newest = each(
        &all(broker, "devices/truck/track?order=newest&limit=7"),
        "ts",
    );
    assert!(newest.iter().eq(times.iter().rev()));
    let trips = all(
        broker,
        &format!(
            "devices/truck/trips?since={}&until={}",
            truck.ts(0),
            truck.ts(1)
        ),
    );
    assert_eq!(
        trips[0]["distance_m"].as_f64().unwrap().round(),
        79.0 * 600.0
    );
}

fn assert_is_found_at_minute_45(broker: &Broker, truck: &Truck) {
    let at = truck.ts(45) + 59_000;
    assert_eq!(
        broker.get(&format!("positions/truck?at={at}"))["lat"],
        lat(45.0)
    );
    let near = |minute| format!("near=25,{}&radius_m=100", lat(minute));
    let found = |area: &str| all(broker, &format!("positions?{area}&at={at}")).len();
    let areas = [
        &near(45.0),
        &near(46.0),
        "fence=depot",
        "bbox=24,60,26,60.3",
        "near=0,0",
    ];
    assert_eq!(areas.map(found), [1, 0, 1, 1, 1]);
}

#[test]
fn a_track_has_each_position_at_once_while_the_row_of_its_device_is_unsaved() {
    let broker = Broker::start(CONFIG);
    let mut truck = Truck::new(&broker, 3);
    for minute in 0..6 {
        truck.drive("hel", minute..minute + 1);
        let track = all(&broker, "devices/truck/track?limit=9");
        let times = Vec::from_iter((0..=minute).map(|minute| truck.ts(minute)));
        assert_eq!(each(&track, "ts"), times);
        // Rows stay unsaved after the store has deferred some, which it does within a second.
        std::thread::sleep(std::time::Duration::from_millis(250));
    }
}

#[test]
fn late_positions_correct_an_alert_and_the_answers_about_the_past() {
    let broker = Broker::start(CONFIG);
    post_fences(&broker, "");
    let mut office = Client::tcp(broker.mqtt, Version::V5);
    office.login(Login::new("office"));
    office.subscribe(
        &[
            "geo/+/+/alert/geofenceEnter/#",
            "geo/+/+/correction/geofenceEnter/#",
        ],
        QoS::AtLeastOnce,
    );
    let mut truck = Truck::new(&broker, 3);
    truck.drive("tku", 0..1);
    truck.drive("hel", 60..61);
    let (_, alert) = office.messages_until(1).remove(0);
    let id = serde_json::from_str::<Value>(&alert).unwrap()["event_id"].clone();
    let next = broker.get("alerts")["meta"]["next"]
        .as_str()
        .unwrap()
        .to_owned();
    truck.drive("hel", 1..31);
    truck.drive("hel", 31..60);
    let (topic, correction) = office.messages_until(1).remove(0);
    let correction: Value = serde_json::from_str(&correction).unwrap();
    assert_eq!(topic, "geo/hel/truck/correction/geofenceEnter/depot");
    assert_eq!(
        [&correction["corrects"], &correction["alert"]["event_id"]],
        [&id, &id]
    );
    assert_eq!(correction["alert"]["ts"], truck.ts(40));
    truck.drive("hel", 61..80);
    assert_lists_are_right(&broker, &truck, &next);
    assert_is_found_at_minute_45(&broker, &truck);
    let figures = format!("figures?device=truck&until={}", truck.ts(120));
    broker.until("closed hours", || {
        let hours = each(&all(&broker, &figures), "distance_m").into_iter();
        hours
            .map(|metres| metres.as_f64().unwrap().round())
            .eq([36_000.0, 11_400.0])
    });
    assert_is_found_at_minute_45(&broker, &truck);
    broker.until("the stays", || {
        each(&all(&broker, "figures?fence=depot"), "stay_s") == [1200, 660]
    });
    assert_eq!(
        status(&broker, &format!("positions/truck?at={}", truck.ts(-1))),
        404
    );
    ureq::delete(broker.api("devices/truck")).call().unwrap();
    for question in [
        "devices/truck/track",
        "alerts?fence=depot",
        "figures?device=truck",
    ] {
        assert_eq!(broker.get(question)["data"], json!([]), "{question}");
    }
}

#[test]
fn a_missed_visit_reaches_a_program_that_polls_and_counts_in_its_own_region() {
    let broker = Broker::start(CONFIG);
    post_fences(&broker, "");
    let mut truck = Truck::new(&broker, 50);
    truck.drive("hel", 0..1);
    truck.drive("hel", 71..72);
    truck.drive("tku", 72..73);
    let page = broker.get("alerts");
    truck.drive("hel", 65..71);
    let next = page["meta"]["next"].as_str().unwrap();
    broker.until("the missed alerts", || {
        let news = all(&broker, &format!("alerts?fence=depot&cursor={next}"));
        each(&news, "ts") == [truck.ts(65), truck.ts(71)]
    });
    let news = all(&broker, &format!("alerts?fence=depot&cursor={next}"));
    assert_eq!(each(&news, "late"), [true, true]);
    for filter in ["fence=depot", "fence=depot&device=truck"] {
        let stays = |region| all(&broker, &format!("figures?{filter}&region={region}"));
        broker.until("the stay", || each(&stays("hel"), "stay_s") == [360]);
        assert_eq!(stays("tku").len(), 0);
    }
    // These days begin in the middle of a period.
    let days = "figures?device=truck&by=day&zone=Asia/Kolkata";
    broker.until("closed days", || all(&broker, days).len() >= 2);
    let starts = each(&all(&broker, &format!("{days}&limit=1")), "starts");
    assert!(starts.is_sorted_by(|a, b| a.as_i64() < b.as_i64()));
}

#[test]
fn a_page_does_not_pass_over_events_that_its_node_lacks() {
    let broker = Broker::start(CONFIG);
    post_fences(&broker, "");
    Truck::new(&broker, 3).drive("hel", 0..80);
    let page = broker.get("alerts?limit=1");
    let cursor = page["meta"]["cursor"].as_str().unwrap();
    assert_eq!(status(&broker, &format!("alerts?cursor={cursor}")), 200);
    // The ends of the logs follow the order and the three parts of the last place.
    let parts = cursor.split('.').enumerate();
    let ahead = Vec::from_iter(parts.map(|(at, part)| if at < 4 { part } else { "100000" }));
    let path = format!("alerts?cursor={}", ahead.join("."));
    assert_eq!(status(&broker, &path), status(&broker, "alerts?cursor=x"));
}

#[test]
fn a_rehearsal_lists_the_alerts_that_a_fence_would_have_given_and_changes_nothing() {
    let broker = Broker::start(CONFIG);
    let mut truck = Truck::new(&broker, 30);
    truck.drive("hel", 0..80);
    let alerts = |since: &str| {
        let answer = post_fences(&broker, &format!("?dry_run=true&since={since}"));
        each(answer["rehearsal"]["alerts"].as_array().unwrap(), "ts")
    };
    assert_eq!(alerts("7d"), [truck.ts(40), truck.ts(71)]);
    assert_eq!(alerts(&truck.ts(65).to_string()), [truck.ts(71)]);
    assert_eq!(alerts("1d"), [0; 0]);
    let file = broker.folder.path().join("depot.geojson");
    std::fs::write(&file, depot()).unwrap();
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(["fence", "put", "--dry-run", "--since", "7d", "--api"])
        .arg(format!("http://127.0.0.1:{}", broker.http))
        .arg(file)
        .output()
        .unwrap();
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(
        text.contains("Z  truck  geofenceExit  depot\nThe fences would have given 2 alerts"),
        "{output:?}"
    );
    assert_eq!(broker.get("fences")["features"], json!([]));
}

#[test]
fn the_oldest_days_go_when_the_history_is_too_large_and_the_answers_say_so() {
    let mut broker = Broker::start(&format!(
        "{CONFIG}[limits]\ndevice_rate = \"off\"\npublish_rate = \"off\"\n[history]\nmax_bytes = \"1MB\"\n"
    ));
    let mut truck = Truck::new(&broker, 0);
    let midnight_ms = truck.start_ms / (24 * HOUR_MS) * 24 * HOUR_MS;
    // 700 kB on each of two days.
    for day in [-3, -2] {
        for minute in 0..700 {
            let attrs = json!({ "text": format!("{minute:01000}") });
            let ts = midnight_ms + day * 24 * HOUR_MS + minute * 60_000;
            let fix =
                json!({ "ts": ts, "lat": lat((minute % 2) as f64), "lon": 25, "attrs": attrs });
            truck.send("hel", &[fix]);
        }
    }
    let since_ms = midnight_ms - 2 * 24 * HOUR_MS;
    broker.until("a deleted day", || {
        broker.get("devices/truck/track")["meta"]["log_since"] == since_ms
    });
    broker.until("the warning", || {
        broker.log().contains("raise history.max_bytes")
    });
    broker.terminate();
    broker.wait_until_stopped();
    broker.restart();
    broker.wait_until_ready();
    let track = all(&broker, "devices/truck/track?limit=500");
    assert_eq!((track.len(), &track[0]["ts"]), (700, &json!(since_ms)));
}

/// Sends three fixes from one place, of which the movement filter holds two back. Returns the time
/// of the last one.
fn park(broker: &Broker) -> i64 {
    let mut truck = Truck::since(broker, i64::try_from(now_ms()).unwrap() - 10_000);
    let times = [0, 1000, 2000].map(|ms| truck.ts(0) + ms);
    for ts in times {
        truck.send("hel", &[json!({ "ts": ts, "lat": 60, "lon": 25 })]);
    }
    times[2]
}

fn has_position(broker: &Broker, ts: i64) -> bool {
    broker.get(&format!("positions/truck?at={ts}"))["ts"] == ts
}

#[test]
fn a_lone_node_that_is_stopped_keeps_the_positions_that_its_filter_has_held_back() {
    let mut broker = Broker::start(CONFIG);
    let last = park(&broker);
    broker.terminate();
    broker.wait_until_stopped();
    broker.restart();
    broker.wait_until_ready();
    assert!(has_position(&broker, last));
}

#[test]
fn a_transfer_of_the_leadership_keeps_the_positions_that_the_filter_has_held_back() {
    let cluster = Cluster::start(3, CONFIG);
    cluster.lead(&[("hel", 0)]);
    let last = park(&cluster.nodes[0]);
    cluster.lead(&[("hel", 1)]);
    let node = &cluster.nodes[1];
    node.until("the last position", || has_position(node, last));
}
