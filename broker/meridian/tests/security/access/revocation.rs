//! Rights that are taken away while clients use them.

use std::process::Command;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{Ack, Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use super::{Files, REVOKED, SILENCE, connected, topics, wait_for_log};
use crate::support::Broker;
use crate::support::client::{Client, Login, Received, WAIT};

/// The filters of a session, as the API lists them.
fn subscriptions(broker: &Broker, id: &str) -> Vec<String> {
    let clients = broker.get("clients");
    let mut clients = clients["data"].as_array().unwrap().iter();
    let client = clients.find(|client| client["client_id"] == id).unwrap();
    let filters = client["subscriptions"].as_array().unwrap();
    let mut filters: Vec<String> = filters
        .iter()
        .map(|filter| filter.as_str().unwrap().to_owned())
        .collect();
    filters.sort();
    filters
}

#[test]
fn s20_a_will_is_judged_at_connect_and_again_when_it_is_due() {
    let files = Files::new();
    let reading = "[[rule]]\nusers = [\"bert\"]\nsubscribe = [\"#\"]\n";
    let writing = "[[rule]]\nusers = [\"anna\"]\npublish = [\"wills/%c\"]\n";
    let broker = files.broker(&format!("{reading}{writing}"), "");
    let with_will = |id, will| Login {
        will: Some(will),
        expiry_s: 60,
        ..Login::with(id, "anna", "pa")
    };
    for version in [Version::V5, Version::V311] {
        let mut refused = Client::tcp(broker.mqtt, version);
        let connack = refused.login(with_will("w", ("secret/w", 0)));
        assert_eq!(connack.reason, ReasonCode::NotAuthorized);
        assert!(refused.wait_for_disconnect(WAIT).is_some());
    }
    let mut reader = connected(&broker, Version::V5, Login::with("reader", "bert", "pb"));
    reader.subscribe(&["wills/#"], QoS::AtLeastOnce);
    let allowed = connected(&broker, Version::V5, with_will("w0", ("wills/w0", 0)));
    drop(allowed);
    assert_eq!(
        topics(reader.messages_at_least(1, Duration::from_secs(2))),
        ["wills/w0"]
    );
    // The other wills are due after the right is gone: one client is still connected, one will has
    // a delay.
    let connected_still = connected(&broker, Version::V5, with_will("w1", ("wills/w1", 0)));
    let delayed = connected(&broker, Version::V5, with_will("w2", ("wills/w2", 5)));
    drop(delayed);
    files.write("acl.toml", reading);
    broker.signal("HUP");
    wait_for_log(&broker, "Reloaded", 2);
    drop(connected_still);
    assert_eq!(topics(reader.messages(Duration::from_secs(8))), [""; 0]);
}

/// Publishes three messages that `anna` may always read, and three that are secret.
fn publish_open_and_secret(writer: &mut Client) {
    for number in 0..3 {
        for topic in [format!("open/{number}"), format!("secret/{number}")] {
            let answer = writer.publish(&topic, "", QoS::AtLeastOnce);
            assert_eq!(answer, ReasonCode::Success, "{topic}");
        }
    }
}

#[test]
fn s21_rights_taken_away_end_live_subscriptions_and_what_waits() {
    let files = Files::new();
    let writing = "[[rule]]\nusers = [\"bert\"]\npublish = [\"#\"]\n";
    let both = "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"open/#\", \"secret/#\"]\n";
    let open = "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"open/#\"]\n";
    let mut broker = files.broker(&format!("{writing}{both}"), "");
    let persistent = |id| Login {
        expiry_s: 600,
        clean: false,
        ..Login::with(id, "anna", "pa")
    };
    let filters = ["open/#", "secret/#"];
    let mut live = connected(&broker, Version::V5, Login::with("live", "anna", "pa"));
    live.subscribe(&filters, QoS::AtLeastOnce);
    let mut away = connected(&broker, Version::V5, persistent("away"));
    away.subscribe(&filters, QoS::AtLeastOnce);
    drop(away);
    // The client takes one message at a time and acknowledges none, so the rest waits in its
    // session.
    let mut slow = connected(
        &broker,
        Version::V5,
        Login {
            receive_maximum: 1,
            ..persistent("slow")
        },
    );
    slow.subscribe(&filters, QoS::AtLeastOnce);
    let mut writer = connected(&broker, Version::V5, Login::with("writer", "bert", "pb"));
    publish_open_and_secret(&mut writer);
    assert_eq!(live.messages_at_least(6, SILENCE).len(), 6);

    files.write("acl.toml", &format!("{writing}{open}"));
    std::thread::sleep(REVOKED);
    // An offline client still has its subscription, which is checked when it reconnects.
    let (only_open, both_of_them) = (vec!["open/#"], vec!["open/#", "secret/#"]);
    assert_eq!(subscriptions(&broker, "live"), only_open);
    assert_eq!(subscriptions(&broker, "slow"), only_open);
    assert_eq!(subscriptions(&broker, "away"), both_of_them);
    writer.publish("secret/later", "", QoS::AtLeastOnce);
    writer.publish("open/later", "", QoS::AtLeastOnce);
    assert_eq!(topics(live.messages_at_least(1, SILENCE)), ["open/later"]);
    let left = ["open/0", "open/1", "open/2", "open/later"];
    assert_eq!(topics(slow.messages_at_least(4, SILENCE)), left);
    // After a reconnection and a restart of the broker, messages from the log are checked with the
    // current rules.
    broker.kill_and_restart();
    let mut away = Client::tcp(broker.mqtt, Version::V5);
    assert!(away.login(persistent("away")).session_present);
    assert_eq!(
        topics(away.messages_at_least(4, Duration::from_secs(1))),
        left
    );
    let mut writer = connected(&broker, Version::V5, Login::with("writer", "bert", "pb"));
    for id in ["slow", "away"] {
        assert_eq!(subscriptions(&broker, id), only_open, "{id}");
    }
    // The right is granted again; the client has to subscribe again.
    files.write("acl.toml", &format!("{writing}{both}"));
    broker.reload();
    assert_eq!(
        away.subscribe(&["secret/#"], QoS::AtLeastOnce),
        [ReasonCode::GrantedQoS1]
    );
    writer.publish("secret/again", "", QoS::AtLeastOnce);
    assert_eq!(topics(away.messages_at_least(1, SILENCE)), ["secret/again"]);
}

/// Both flows are completed by PUBREL, which carries no message.
#[test]
fn s21_a_qos_2_message_in_flight_is_not_resent_to_a_client_that_lost_the_right_to_it() {
    let files = Files::new();
    let writing = "[[rule]]\nusers = [\"bert\"]\npublish = [\"#\"]\n";
    let reading = "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"#\"]\n";
    let broker = files.broker(&format!("{writing}{reading}"), "");
    let login = Login {
        expiry_s: 600,
        clean: false,
        ..Login::with("away", "anna", "pa")
    };
    let mut reader = connected(&broker, Version::V5, login);
    reader.subscribe(&["secret/#"], QoS::ExactlyOnce);
    let mut writer = connected(&broker, Version::V5, Login::with("writer", "bert", "pb"));
    let mut ids = Vec::new();
    for topic in ["secret/answered", "secret/unanswered"] {
        writer.publish(topic, "", QoS::ExactlyOnce);
        match reader.receive(WAIT) {
            Received::Packet(packet) => match *packet {
                Packet::Publish(publish) => ids.extend(publish.packet_id),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        }
    }
    let received = Ack::new(ids[0], ReasonCode::Success);
    reader.send_packet(&Packet::PubRec(received)).unwrap();
    let released = |answer: Received| match answer {
        Received::Packet(packet) => match *packet {
            Packet::PubRel(ack) => ack.packet_id,
            other => panic!("{other:?}"),
        },
        other => panic!("{other:?}"),
    };
    assert_eq!(released(reader.receive(WAIT)), ids[0]);
    drop(reader);
    files.write("acl.toml", writing);
    std::thread::sleep(REVOKED);
    let mut reader = Client::tcp(broker.mqtt, Version::V5);
    assert!(reader.login(login).session_present);
    let ended = [reader.receive(WAIT), reader.receive(WAIT)].map(released);
    assert_eq!(ended[..], ids);
    assert_eq!(reader.receive(SILENCE), Received::Nothing);
}

#[test]
fn s21_s45_waiting_messages_of_a_group_member_that_lost_its_rights_go_to_another_member() {
    let files = Files::new();
    let rules = |readers: &str| {
        format!(
            "[[rule]]\nusers = [\"bert\"]\npublish = [\"#\"]\n\
             [[rule]]\nusers = [{readers}]\nsubscribe = [\"jobs/#\"]\n"
        )
    };
    let broker = files.broker(&rules("\"anna\", \"bert\""), "");
    // Each takes one message at a time, and does not answer it.
    let member = |id, user, password| {
        let login = Login {
            receive_maximum: 1,
            ..Login::with(id, user, password)
        };
        let mut member = connected(&broker, Version::V5, login);
        member.subscribe(&["$share/g/jobs/#"], QoS::AtLeastOnce);
        member
    };
    let (_anna, mut bert) = (member("a", "anna", "pa"), member("b", "bert", "pb"));
    let mut writer = connected(&broker, Version::V5, Login::with("writer", "bert", "pb"));
    for number in 0..20 {
        writer.publish(&format!("jobs/{number}"), "", QoS::AtLeastOnce);
    }
    files.write("acl.toml", &rules("\"bert\""));
    std::thread::sleep(REVOKED);
    // All but the one that was sent to anna.
    assert_eq!(bert.messages_at_least(19, SILENCE).len(), 19);
}

#[test]
fn s21_a_user_removed_from_the_users_file_is_disconnected_and_cannot_reconnect() {
    let files = Files::new();
    let broker = files.broker("[[rule]]\npublish = [\"#\"]", "");
    // More idle clients than the first step of `rights_rechecks.rs` wakes.
    let of_anna = |id: String| connected(&broker, Version::V5, Login::with(&id, "anna", "pa"));
    let idle = Vec::from_iter((0..110).map(|number| format!("a{number}")).map(of_anna));
    let mut bert = connected(&broker, Version::V5, Login::with("b", "bert", "pb"));
    let removed = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(["user", "rm", "anna", "--file"])
        .arg(files.path("users.toml"))
        .status()
        .unwrap();
    assert!(removed.success());
    for mut anna in idle {
        assert_eq!(
            anna.wait_for_disconnect(REVOKED),
            Some(Some(ReasonCode::NotAuthorized))
        );
    }
    let refused = Client::tcp(broker.mqtt, Version::V5).login(Login::with("a", "anna", "pa"));
    assert_eq!(refused.reason, ReasonCode::BadUserNameOrPassword);
    assert_ne!(
        bert.publish("x", "", QoS::AtLeastOnce),
        ReasonCode::NotAuthorized
    );
}

/// A client that reads nothing cannot receive the reason, but its connection must be closed all the
/// same.
#[test]
fn s21_a_client_with_revoked_credentials_is_disconnected_even_if_it_reads_nothing() {
    let files = Files::new();
    let rules = "[[rule]]\npublish = [\"#\"]\nsubscribe = [\"#\"]";
    let broker = files.broker(rules, "");
    let mut stuck = connected(&broker, Version::V5, Login::with("stuck", "anna", "pa"));
    stuck.subscribe(&["flood"], QoS::AtMostOnce);
    let mut writer = connected(&broker, Version::V5, Login::with("writer", "bert", "pb"));
    let payload = "x".repeat(200_000);
    // More than the buffers of both systems hold.
    for _ in 0..150 {
        writer.send("flood", &payload).unwrap();
    }
    let until = |what: &str, is_so: &dyn Fn() -> bool| {
        let deadline = Instant::now() + 2 * WAIT;
        while !is_so() {
            assert!(Instant::now() < deadline, "{what}");
            std::thread::sleep(Duration::from_millis(100));
        }
    };
    until("it is stuck", &|| {
        let slow = broker.get("clients?slow=true");
        slow["data"][0]["client_id"] == "stuck"
    });
    files.users(&[("anna", "another")]);
    until("it is gone", &|| {
        let clients = broker.get("clients");
        let clients = clients["data"].as_array().unwrap();
        !clients.iter().any(|client| client["client_id"] == "stuck")
    });
}
