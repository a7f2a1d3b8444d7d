//! A client that publishes too fast is slowed down, and loses no message.

use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::access::Files;
use crate::support::Broker;
use crate::support::client::{Client, Login, Received};

fn connected(broker: &Broker, id: &str, keep_alive_s: u16) -> Client {
    let mut client = Client::tcp(broker.mqtt, Version::V5);
    let login = Login {
        keep_alive_s,
        ..Login::new(id)
    };
    assert_eq!(client.login(login).reason, ReasonCode::Success);
    client
}

/// S47: 100 at once and 50 a second, so 250 take at least 3 seconds. An upper limit is not checked.
#[test]
fn s47_a_publisher_above_its_rate_is_slowed_and_nothing_of_it_is_lost() {
    let broker = Broker::start("[limits]\npublish_rate = \"50/s\"\n");
    let mut reader = connected(&broker, "reader", 60);
    reader.subscribe(&["#"], QoS::AtLeastOnce);
    let mut neighbour = connected(&broker, "neighbour", 60);
    let mut fast = connected(&broker, "fast", 60);
    let started = Instant::now();
    for number in 0..250 {
        fast.send("flood", &number.to_string()).unwrap();
    }
    // Another client has a bucket of its own, and does not wait behind the flood.
    assert_eq!(
        neighbour.publish("calm", "", QoS::AtLeastOnce),
        ReasonCode::Success
    );
    let mut got = reader.messages_until(251);
    let took = started.elapsed();
    got.extend(reader.messages(Duration::from_secs(3)));
    let calm = got.iter().position(|(topic, _)| topic == "calm").unwrap();
    assert!(calm < 200, "it came as number {calm}");
    let flood: Vec<&str> = got
        .iter()
        .filter(|(topic, _)| topic == "flood")
        .map(|(_, payload)| payload.as_str())
        .collect();
    let all: Vec<String> = (0..250).map(|number| number.to_string()).collect();
    assert_eq!(flood, all);
    assert!(took >= Duration::from_millis(2800), "{took:?}");
}

#[test]
fn s47_a_rate_of_bytes_counts_whole_packets_and_each_is_acknowledged() {
    let broker = Broker::start("[limits]\npublish_bytes_rate = \"64KB/s\"\n");
    let mut fast = connected(&broker, "fast", 60);
    let payload = "x".repeat(65_536);
    let started = Instant::now();
    for _ in 0..5 {
        assert!(!fast.publish("t", &payload, QoS::AtLeastOnce).is_error());
    }
    assert!(
        started.elapsed() >= Duration::from_millis(1900),
        "{:?}",
        started.elapsed()
    );
}

/// While the broker does not read from a client, the client does not count as silent: keep alive is
/// 1 s here, and the pause is 6 s.
#[test]
fn s47_a_client_that_is_held_back_is_not_taken_for_silent() {
    let broker = Broker::start("[limits]\npublish_bytes_rate = \"8KB/s\"\n");
    let mut held = connected(&broker, "held", 1);
    held.send("t", &"x".repeat(65_536)).unwrap();
    assert_eq!(held.receive(Duration::from_secs(4)), Received::Nothing);
    assert!(!held.publish("t", "after", QoS::AtLeastOnce).is_error());
    // From now on the client itself is silent.
    assert_eq!(
        held.wait_for_disconnect(Duration::from_secs(5)),
        Some(Some(ReasonCode::KeepAliveTimeout))
    );
}

/// S47: 40 at once and 20 a second for all clients of a user together. So 160 take at least 6
/// seconds. An upper limit is not checked.
#[test]
fn s47_a_user_is_held_to_its_rate_over_all_its_clients_and_loses_nothing() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa"), ("bert", "pb")]);
    let broker = Broker::start(&format!(
        "[auth]\nallow_anonymous = true\nusers_file = {users:?}\n[limits]\nuser_publish_rate = \"20/s\"\n"
    ));
    let login = |id: &str, user: Option<(&str, &str)>| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let login = Login {
            user,
            ..Login::new(id)
        };
        assert_eq!(client.login(login).reason, ReasonCode::Success);
        client
    };
    let mut reader = login("reader", None);
    reader.subscribe(&["#"], QoS::AtLeastOnce);
    let anna = Some(("anna", "pa"));
    let ids = ["a0", "a1", "a2"];
    let mut clients = ids.map(|id| login(id, anna));
    let mut neighbour = login("b", Some(("bert", "pb")));
    let mut nobody = login("n", None);
    let started = Instant::now();
    for number in 0..40 {
        for (id, client) in ids.iter().zip(&mut clients) {
            client
                .send(&format!("flood/{id}"), &number.to_string())
                .unwrap();
        }
    }
    // Neither another user nor an anonymous client has to wait.
    for client in [&mut neighbour, &mut nobody] {
        assert_eq!(
            client.publish("calm", "", QoS::AtLeastOnce),
            ReasonCode::Success
        );
    }
    // Another client of the same user finds the bucket empty; its messages have to wait, at any
    // QoS.
    let mut another = login("a3", anna);
    for number in 0..40 {
        let reason = another.publish("flood/a3", &number.to_string(), QoS::AtLeastOnce);
        assert_eq!(reason, ReasonCode::Success);
    }
    let mut got = reader.messages_at_least(162, Duration::from_secs(3));
    assert!(
        started.elapsed() >= Duration::from_millis(6000 - 100),
        "{:?}",
        started.elapsed()
    );
    let calm = |(topic, _): &(String, String)| topic == "calm";
    assert!(got.iter().rposition(calm).unwrap() < 100);
    got.retain(|message| !calm(message));
    for id in ["a0", "a1", "a2", "a3"] {
        let topic = format!("flood/{id}");
        let of = got.iter().filter(|(found, _)| *found == topic);
        let numbers: Vec<usize> = of.map(|(_, payload)| payload.parse().unwrap()).collect();
        assert_eq!(numbers, Vec::from_iter(0..40), "{id}");
    }
    assert!(
        broker
            .metrics()
            .contains("meridian_publish_throttled_total")
    );
}

#[test]
fn s47_the_bytes_of_a_user_count_over_its_clients_and_over_reconnections() {
    let files = Files::new();
    let users = files.users(&[("anna", "pa")]);
    let broker = Broker::start(&format!(
        "[auth]\nusers_file = {users:?}\n[limits]\nuser_publish_bytes_rate = \"64KB/s\"\n"
    ));
    let payload = "x".repeat(65_536);
    let started = Instant::now();
    for number in 0..6 {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        let login = client.login(Login::with(&format!("c{number}"), "anna", "pa"));
        assert_eq!(login.reason, ReasonCode::Success);
        // The second message is read when the first one is paid for.
        for _ in 0..2 {
            assert!(!client.publish("t", &payload, QoS::AtLeastOnce).is_error());
        }
    }
    // 12 messages with a second each: two of them at once, and the last one on credit.
    assert!(
        started.elapsed() >= Duration::from_millis(8900),
        "{:?}",
        started.elapsed()
    );
}

/// Three messages of two seconds each, of which one is accepted at once.
#[test]
fn s47_a_reconnect_does_not_raise_the_publish_rate_of_a_client() {
    let broker = Broker::start("[limits]\npublish_rate = \"10/s\"\n");
    let started = Instant::now();
    for _ in 0..3 {
        let mut client = connected(&broker, "again", 60);
        for _ in 0..20 {
            let reason = client.publish("t", "", QoS::AtLeastOnce);
            assert!(!reason.is_error());
        }
    }
    assert!(
        started.elapsed() >= Duration::from_millis(3900),
        "{:?}",
        started.elapsed()
    );
}
