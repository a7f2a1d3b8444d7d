//! Devices over CoAP, with and without DTLS.

pub(super) mod device;
mod options;

use std::time::Duration;

use coap_lite::{CoapOption, Packet};
use meridian_mqtt::packet::{QoS, Version};
use serde_json::json;

use self::device::{Device, get, post};
use super::{Ingest, alerts, fix};
use crate::security::access::Files;
use crate::support::client::{Client, Login, publication};
use crate::support::free_port;

const POSITION: &str = "gps/hel/truck/position";
/// Content formats.
const JSON: u8 = 50;
const PROTOBUF: u8 = 42;

fn start() -> (Ingest, u16) {
    let port = free_port();
    let listener = format!("[listeners.coap]\nbind = \"127.0.0.1:{port}\"\n");
    (Ingest::start(&listener), port)
}

fn status(answer: &Packet) -> String {
    answer.header.get_code()
}

#[test]
fn an_answered_position_is_stored_and_counts_once_in_one_piece_or_in_blocks() {
    let (ingest, port) = start();
    ingest.put_yard();
    let mut watcher = ingest.watcher("geo/#");
    let mut truck = Device::plain(port);
    let outside = fix(300, 60.21).to_string();
    let answer = truck.request(post(POSITION, JSON, outside.as_bytes()));
    assert_eq!(status(&answer), "2.04");
    // 4 KB, in blocks of 1 KB.
    let steps: Vec<_> = (0..80).map(|step| fix(200 - step, 60.15)).collect();
    let journey = json!(steps).to_string();
    assert!(journey.len() > 3000);
    for _ in 0..2 {
        let answers = truck.request_in_blocks(&post(POSITION, JSON, journey.as_bytes()));
        let (last, others) = answers.split_last().unwrap();
        assert!(others.iter().all(|answer| status(answer) == "2.31"));
        assert_eq!(status(last), "2.04");
    }
    assert_eq!(alerts(&mut watcher), ["geofenceEnter/yard"]);
    assert_eq!(ingest.broker.get("positions/truck")["lat"], 60.15);
    // No fix can be read: neither the formats nor the values fit.
    for (format, payload, expected) in [
        (JSON, &b"{\"lat\":1}"[..], "4.22"),
        (PROTOBUF, &b"{}"[..], "4.22"),
        (0, &b"x"[..], "4.15"),
    ] {
        let answer = truck.request(post(POSITION, format, payload));
        assert_eq!(status(&answer), expected, "{:?}", answer.payload);
    }
    let metrics = ingest.broker.metrics();
    assert!(metrics.contains("meridian_coap_requests_total{status=\"2.04\"} 3"));
}

#[test]
fn an_observing_device_gets_commands_including_those_sent_while_it_was_offline() {
    let (ingest, port) = start();
    let mut operator = Client::tcp(ingest.broker.mqtt, Version::V5);
    operator.login(Login::new("operator"));
    let mut command = |text: &str| {
        let answer = operator.publish("cmd/hel/truck/do", text, QoS::AtLeastOnce);
        assert!(!answer.is_error());
    };
    let mut truck = Device::plain(port);
    let observed = truck.observe("cmd/hel/truck/do");
    assert_eq!(
        (status(&observed).as_str(), observed.payload.len()),
        ("2.05", 0)
    );
    for text in ["lock", "unlock"] {
        command(text);
        assert_eq!(truck.notification().payload, text.as_bytes());
    }
    // It moves to another address without a word.
    drop(truck);
    command("horn");
    let long = "x".repeat(3000);
    command(&long);
    let mut truck = Device::plain(port);
    truck.observe("cmd/hel/truck/do");
    assert_eq!(truck.notification().payload, b"horn");
    let first = truck.notification();
    let mut gathered = first.payload;
    for block in 1..3_u8 {
        let mut next = get("cmd/hel/truck/do");
        next.add_option(CoapOption::Block2, vec![block << 4 | 6]);
        gathered.extend(truck.request(next).payload);
    }
    assert_eq!(gathered, long.as_bytes());
    // Nothing comes twice.
    command("end");
    assert_eq!(truck.notification().payload, b"end");
}

#[test]
fn a_refused_login_is_shown_to_the_operator_with_its_listener() {
    let files = Files::new();
    let users = files.users(&[("truck", "pt")]);
    let port = free_port();
    let ingest = Ingest::start(&format!(
        "[listeners.coap]\nbind = \"127.0.0.1:{port}\"\n\
         [auth]\nallow_anonymous = false\nusers_file = {users:?}\n"
    ));
    let mut request = post(POSITION, JSON, fix(10, 60.15).to_string().as_bytes());
    for pair in ["client_id=truck", "username=truck", "password=wrong"] {
        request.add_option(CoapOption::UriQuery, pair.as_bytes().to_vec());
    }
    let answer = Device::plain(port).request(request);
    assert_eq!(status(&answer), "4.01");
    let refused = ingest.broker.get("clients/truck")["refused"].clone();
    assert_eq!(refused[0]["listener"], "coap", "{refused}");
}

#[test]
fn a_device_with_a_key_has_a_user_until_the_key_is_withdrawn() {
    let folder = tempfile::tempdir().unwrap();
    let (keys, rules) = (folder.path().join("keys"), folder.path().join("acl.toml"));
    let key = b"sixteen bytes or";
    let hex: String = key.iter().map(|byte| format!("{byte:02x}")).collect();
    std::fs::write(&keys, format!("truck:{hex}\nbus:{hex}\n")).unwrap();
    let rule = "[[rule]]\nusers = [\"*\"]\npublish = [\"gps/hel/%u/position\"]\n";
    std::fs::write(&rules, rule).unwrap();
    let port = free_port();
    let ingest = Ingest::start(&format!(
        "[listeners.coaps]\nbind = \"127.0.0.1:{port}\"\npsk_file = {keys:?}\n\
         [auth]\nallow_anonymous = false\nacl_file = {rules:?}\n"
    ));
    let now = fix(10, 60.15).to_string();
    let send = |topic| post(topic, JSON, now.as_bytes());
    let mut truck = Device::with_key(port, "truck", key).unwrap();
    assert_eq!(status(&truck.request(send(POSITION))), "2.04");
    let foreign = truck.request(send("gps/hel/bus/position"));
    assert_eq!(status(&foreign), "4.03");
    assert!(
        Device::with_key(port, "tram", key).is_none(),
        "it has no key"
    );
    std::fs::write(&keys, format!("bus:{hex}\n")).unwrap();
    let reloaded = ingest.broker.reload();
    assert!(
        reloaded.to_string().contains("listeners.coaps"),
        "{reloaded}"
    );
    truck.send(send(POSITION));
    assert!(truck.is_closed(Duration::from_secs(30)));
    let mut bus = Device::with_key(port, "bus", key).unwrap();
    assert_eq!(status(&bus.request(send("gps/hel/bus/position"))), "2.04");
    let reload = ingest.broker.api("reload");
    let withdraw = move || {
        std::fs::write(&keys, format!("tram:{hex}\n")).unwrap();
        ureq::post(&reload).send_empty().unwrap();
    };
    assert!(Device::with_key_after(port, "bus", key, withdraw).is_none());
}

#[test]
fn a_reset_ends_one_observation_and_keeps_its_message() {
    let (ingest, port) = start();
    let mut truck = Device::plain(port);
    truck.observe("cmd/hel/truck/ring");
    let again = |truck: &mut Device, topic: &str| {
        let mut request = get(topic);
        request.add_option(CoapOption::Observe, Vec::new());
        assert_eq!(status(&truck.request(request)), "2.05");
    };
    again(&mut truck, "cmd/hel/truck/lock");
    let mut operator = Client::tcp(ingest.broker.mqtt, Version::V5);
    operator.login(Login::new("operator"));
    truck.refuses_next = true;
    for name in ["ring", "lock"] {
        operator.publish(&format!("cmd/hel/truck/{name}"), name, QoS::AtLeastOnce);
        assert_eq!(truck.notification().payload, name.as_bytes());
    }
    again(&mut truck, "cmd/hel/truck/ring");
    assert_eq!(truck.notification().payload, b"ring");
}

/// The session of the truck subscribes to `lock` and `ring`, but the truck observes only `ring`.
fn start_with_unobserved_lock() -> (Ingest, Device, Client) {
    let (ingest, port) = start();
    Device::plain(port).observe("cmd/hel/truck/lock");
    let mut truck = Device::plain(port);
    truck.observe("cmd/hel/truck/ring");
    let mut operator = Client::tcp(ingest.broker.mqtt, Version::V5);
    operator.login(Login::new("operator"));
    (ingest, truck, operator)
}

#[test]
fn messages_that_expire_for_an_unobserved_topic_are_not_sent_and_block_no_others() {
    let (ingest, mut truck, mut operator) = start_with_unobserved_lock();
    // More than the window of the session holds.
    for id in 1..=20 {
        let mut packet = publication("cmd/hel/truck/lock", "old", QoS::AtLeastOnce, id);
        if let meridian_mqtt::packet::Packet::Publish(message) = &mut packet {
            message
                .properties
                .0
                .get_or_insert_default()
                .message_expiry_s = Some(1);
        }
        operator.send_packet(&packet).unwrap();
    }
    operator.answers(20);
    operator.publish("cmd/hel/truck/ring", "ring", QoS::AtLeastOnce);
    assert_eq!(truck.notification().payload, b"ring");
    ingest.broker.until("all of them to expire", || {
        ingest.broker.get("clients/truck")["queued_messages"] == 0
    });
    let mut request = get("cmd/hel/truck/lock");
    request.add_option(CoapOption::Observe, Vec::new());
    assert_eq!(status(&truck.request(request)), "2.05");
    operator.publish("cmd/hel/truck/lock", "new", QoS::AtLeastOnce);
    assert_eq!(truck.notification().payload, b"new");
}

#[test]
fn the_messages_of_a_topic_that_was_left_for_good_block_no_others() {
    let (ingest, mut truck, mut operator) = start_with_unobserved_lock();
    for _ in 0..20 {
        operator.publish("cmd/hel/truck/lock", "old", QoS::AtLeastOnce);
    }
    operator.publish("cmd/hel/truck/ring", "ring", QoS::AtLeastOnce);
    ingest.broker.until("all of them to be queued", || {
        ingest.broker.get("clients/truck")["queued_messages"] == 21
    });
    let mut leave = get("cmd/hel/truck/lock");
    leave.add_option(CoapOption::Observe, vec![1]);
    assert_eq!(status(&truck.request(leave)), "2.05");
    assert_eq!(truck.notification().payload, b"ring");
}
