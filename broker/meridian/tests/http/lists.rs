//! Lists, their pages, and the search by place.

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::net::TcpStream;

use serde_json::{Value, json};

use super::{call, circle, fix_message, meridian, publish_fix};
use crate::support::Broker;

fn devices(answer: &Value) -> Vec<&str> {
    let data = answer["data"].as_array().unwrap();
    data.iter()
        .map(|found| found["device"].as_str().unwrap())
        .collect()
}

/// A broker that knows three devices, of which `a` is in the fence `centre`.
fn broker_with_devices() -> Broker {
    let broker = Broker::start("[sharding]\nregions = [\"hel\"]\n");
    let fence = circle("centre", 24.94).to_string();
    assert_eq!(call(&broker, "PUT", "fences/centre", &fence).0, 201);
    for (device, region, lon) in [
        ("a", "hel", 24.94),
        ("b", "hel", 24.96),
        ("c", "elsewhere", 25.5),
    ] {
        let message = fix_message(region, device, lon, 60.17).to_string();
        assert_eq!(call(&broker, "POST", "publish", &message).0, 204);
    }
    broker
}

#[test]
fn positions_are_found_by_id_nearness_radius_box_and_fence() {
    let broker = broker_with_devices();
    let found = |query: &str| -> Vec<String> {
        let (status, answer) = call(&broker, "GET", &format!("positions?{query}"), "");
        assert_eq!(status, 200, "{answer}");
        devices(&answer).into_iter().map(str::to_owned).collect()
    };
    assert_eq!(found("near=24.95,60.17&limit=2").len(), 2);
    assert_eq!(found("near=25.4,60.17&limit=1"), ["c"]);
    assert_eq!(found("near=24.94,60.17&radius_m=2000"), ["a", "b"]);
    assert_eq!(found("bbox=24.95,60,26,61"), ["b", "c"]);
    assert_eq!(found("fence=centre"), ["a"]);
    assert_eq!(call(&broker, "GET", "positions/a", "").1["lon"], 24.94);
    assert_eq!(call(&broker, "GET", "positions/nobody", "").0, 404);
    for wrong in [
        "positions",
        "positions?near=x",
        "positions?near=1,2&limit=0",
        "positions?nea=1,2",
        "positions?fence=none",
    ] {
        assert!(
            matches!(call(&broker, "GET", wrong, "").0, 404 | 422),
            "{wrong}"
        );
    }
    let alerts = call(&broker, "GET", "alerts?since=0", "").1;
    assert_eq!(alerts["data"][0]["type"], "geofenceEnter");
    let api = format!("http://127.0.0.1:{}", broker.http);
    let near = ["position", "near", "24.94,60.17", "--limit", "1"];
    let (code, out, _) = meridian(&[&near[..], &["--api", &api]].concat());
    assert!(code == 0 && out.starts_with("a\thel\t"), "{out}");
    let (code, out, _) = meridian(&["fence", "list", "--json", "--api", &api]);
    assert!(
        code == 0 && serde_json::from_str::<Value>(&out).unwrap()["features"][0]["id"] == "centre"
    );
}

#[test]
fn a_device_that_drives_away_between_two_pages_hides_no_other_one() {
    let broker = Broker::start("");
    for (device, lon) in [("a", 24.941), ("b", 24.942), ("c", 24.943), ("d", 24.944)] {
        publish_fix(&broker, device, lon, 60.17);
    }
    let page = |cursor: &str| {
        let path = format!("positions?near=24.94,60.17&radius_m=2000&limit=2{cursor}");
        let (status, answer) = call(&broker, "GET", &path, "");
        assert_eq!(status, 200, "{answer}");
        answer
    };
    let first = page("");
    assert_eq!(devices(&first), ["a", "b"]);
    let later = json!({"ts": 1_700_000_600_000_u64, "lat": 60.2, "lon": 24.941}).to_string();
    let message = json!({"topic": "gps/x/a/position", "payload": later, "qos": 1}).to_string();
    assert_eq!(call(&broker, "POST", "publish", &message).0, 204);
    let cursor = first["meta"]["cursor"].as_str().unwrap();
    let rest = page(&format!("&cursor={cursor}"));
    assert_eq!(devices(&rest), ["c", "d"]);
    assert_eq!(rest["meta"]["cursor"], Value::Null);
    // A node of release 0.1 counts the devices.
    assert_eq!(devices(&page("&cursor=2")), ["d"]);
}

#[test]
fn a_search_with_the_latitude_first_that_finds_nothing_is_answered_with_a_hint() {
    let broker = broker_with_devices();
    for (query, has_hint) in [
        ("near=60.17,24.94", true),
        ("near=60.17,24.94&radius_m=2000", true),
        ("bbox=60,24.9,61,25", true),
        ("near=24.94,60.17", false),
        ("near=26,61&radius_m=2000", false),
        ("bbox=26,61,27,62", false),
    ] {
        let (_, answer) = call(&broker, "GET", &format!("positions?{query}"), "");
        let hint = answer["meta"]["hint"].as_str();
        let is_hinted = hint.is_some_and(|hint| hint.contains("write the longitude first"));
        assert_eq!(is_hinted, has_hint, "{query}: {answer}");
    }
    let api = format!("http://127.0.0.1:{}", broker.http);
    let (code, _, stdout) = meridian(&["position", "near", "60.17,24.94", "--api", &api]);
    assert!(
        code == 0 && stdout.contains("write the longitude first"),
        "{stdout}"
    );
}

#[test]
fn a_box_with_west_above_east_crosses_the_antimeridian() {
    let broker = Broker::start("");
    for (device, lon) in [
        ("fiji", 178.5),
        ("samoa", -171.8),
        ("helsinki", 24.9),
        ("line", 180.0),
    ] {
        publish_fix(&broker, device, lon, -14.0);
    }
    let (status, across) = call(&broker, "GET", "positions?bbox=170,-20,-170,-10", "");
    assert_eq!(status, 200, "{across}");
    assert_eq!(devices(&across), ["fiji", "line", "samoa"]);
    let (_, around) = call(&broker, "GET", "positions?bbox=-170,-20,170,-10", "");
    assert_eq!(devices(&around), ["helsinki"]);
    let (_, everything) = call(&broker, "GET", "positions?bbox=-180,-90,180,90", "");
    assert_eq!(devices(&everything).len(), 4);
}

/// All pages of a list, `limit` at a time.
fn pages(broker: &Broker, path: &str, limit: usize) -> Vec<Vec<Value>> {
    let mut pages = Vec::new();
    let mut cursor = String::new();
    for _ in 0..1000 {
        let (status, answer) = call(broker, "GET", &format!("{path}limit={limit}{cursor}"), "");
        assert_eq!(status, 200, "{answer}");
        pages.push(answer["data"].as_array().unwrap().clone());
        match answer["meta"]["cursor"].as_str() {
            None => return pages,
            Some(next) => cursor = format!("&cursor={next}"),
        }
    }
    panic!("the list has no end");
}

#[test]
fn pages_together_are_the_whole_list_in_order_and_each_thing_once() {
    let broker = Broker::start("[sharding]\ndefault_shards = 3\n");
    call(&broker, "PUT", "fences/f", &circle("f", 24.94).to_string());
    for number in 0..25 {
        publish_fix(&broker, &format!("d{number:02}"), 24.94, 60.17);
    }
    let whole = call(&broker, "GET", "alerts", "").1["data"]
        .as_array()
        .unwrap()
        .clone();
    assert_eq!(whole.len(), 25);
    let ids = |alerts: &[Value]| -> BTreeSet<String> {
        alerts
            .iter()
            .map(|alert| alert["event_id"].as_str().unwrap().to_owned())
            .collect()
    };
    for limit in [1, 7, 25, 26] {
        let pages = pages(&broker, "alerts?since=0&", limit);
        assert!(pages.iter().all(|page| page.len() <= limit));
        let all: Vec<Value> = pages.concat();
        assert_eq!(all.len(), 25, "none twice, with {limit} at a time");
        assert_eq!(
            ids(&all),
            ids(&whole),
            "none missing, with {limit} at a time"
        );
    }
    let later = call(&broker, "GET", "alerts?since=1700000000001", "").1;
    assert_eq!(later["data"], json!([]), "since is of the fix's time");
    for (since, count) in [
        ("1700000000", 25),
        ("1700000001", 0),
        ("2023-11-14T22:13:20Z", 25),
        ("2023-11-14T22:13:20.001Z", 0),
        ("2023-11-15T00:13:20%2B02:00", 25),
        ("1700000000.001", 0),
    ] {
        let found = call(&broker, "GET", &format!("alerts?since={since}"), "").1;
        assert_eq!(found["data"].as_array().unwrap().len(), count, "{since}");
    }
    let boxes = pages(&broker, "positions?bbox=24,60,25,61&", 10);
    assert_eq!(boxes.iter().map(Vec::len).collect::<Vec<_>>(), [10, 10, 5]);
    // After a restart, the next page begins where the previous one ended.
    let first = call(&broker, "GET", "alerts?limit=10", "").1;
    let cursor = first["meta"]["cursor"].as_str().unwrap().to_owned();
    let mut broker = broker;
    broker.kill_and_restart();
    let rest = call(&broker, "GET", &format!("alerts?cursor={cursor}"), "").1;
    let both = [
        first["data"].as_array().unwrap().clone(),
        rest["data"].as_array().unwrap().clone(),
    ];
    assert_eq!(ids(&both.concat()), ids(&whole));
}

#[test]
fn clients_are_listed_in_pages_by_their_ids() {
    let broker = Broker::start("");
    let mut clients = Vec::new();
    for number in 0..7 {
        let mut stream = TcpStream::connect(("127.0.0.1", broker.mqtt)).unwrap();
        let id = format!("c{number}");
        // CONNECT, 3.1.1, clean session.
        let mut packet = vec![0x10, 14, 0, 4, b'M', b'Q', b'T', b'T', 4, 2, 0, 0, 0, 2];
        packet.extend_from_slice(id.as_bytes());
        stream.write_all(&packet).unwrap();
        let mut connack = [0; 4];
        stream.read_exact(&mut connack).unwrap();
        assert_eq!(connack, [0x20, 2, 0, 0]);
        clients.push(stream);
    }
    let pages = pages(&broker, "clients?", 3);
    assert_eq!(pages.iter().map(Vec::len).collect::<Vec<_>>(), [3, 3, 1]);
    let ids: Vec<String> = pages
        .concat()
        .iter()
        .map(|client| client["client_id"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(ids, ["c0", "c1", "c2", "c3", "c4", "c5", "c6"]);
    let (code, out, _) = meridian(&[
        "client",
        "list",
        "--api",
        &format!("http://127.0.0.1:{}", broker.http),
    ]);
    assert_eq!((code, out.lines().count()), (0, 8), "{out}");
}
