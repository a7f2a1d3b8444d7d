//! A subscription that begins in the past gets the past and then the present, each event once.

use std::time::{Duration, SystemTime};

use meridian_mqtt::packet::{Packet, QoS, SubAck, Version};
use meridian_mqtt::reason::ReasonCode;

use super::{
    NOTES, POSITIONS, SHORT_LOG, assert_complete, assert_gets, body, clean, fix, next_packet, note,
    note_in, number, persistent, publish, publish_during, publish_with, resume, start, subscribed,
    take, take_rest, wait_for_deletion,
};
use crate::security::access::{Files, connected};
use crate::support::Broker;
use crate::support::client::{Client, Login};

const PAST_NOTES: &str = "$since/1h/gps/+/+/note";

/// Subscribes with the user property `since`.
fn subscribe_since(client: &mut Client, since: &str, filters: &[&str], qos: QoS) -> SubAck {
    let mut packet = client.subscription(filters, qos);
    if let Packet::Subscribe(subscribe) = &mut packet {
        subscribe
            .user
            .push(("since".try_into().unwrap(), since.try_into().unwrap()));
    }
    client.send_packet(&packet).unwrap();
    match next_packet(client) {
        Packet::SubAck(suback) => suback,
        other => panic!("no SUBACK: {other:?}"),
    }
}

#[test]
fn a_clean_session_gets_the_past_and_the_present_of_two_regions_while_publishing_goes_on() {
    let node = start("");
    publish(&node, fix, 0..1200);
    let mut old = connected(&node, Version::V311, clean("old"));
    let mut new = connected(&node, Version::V5, clean("new"));
    let mut begun: Vec<Vec<usize>> = Vec::new();
    let end = publish_during(&node, fix, 1200, || {
        let reasons = old.subscribe(&["$since/2h/geo/+/+/position"], QoS::AtMostOnce);
        assert_eq!(reasons, [ReasonCode::Success]);
        let filters = ["geo/hel/+/position", "$protobuf/geo/tku/+/position"];
        let suback = subscribe_since(&mut new, "2h", &filters, QoS::AtLeastOnce);
        assert_eq!(suback.reasons, [ReasonCode::GrantedQoS1; 2]);
        begun = vec![take(&mut old, 1400), take(&mut new, 1400)];
    });
    // A retained position would show as a repetition.
    for (mut client, mut got) in [old, new].into_iter().zip(begun) {
        got.extend(take(&mut client, end - 1400));
        assert_complete(got, 0..end);
    }
}

#[test]
fn a_persistent_session_continues_its_replay_after_a_kill_and_after_a_reconnect() {
    let mut node = start("");
    publish(&node, note, 0..3000);
    let mut client = subscribed(&node, Version::V5, persistent("late"), &[PAST_NOTES]);
    let mut got = take(&mut client, 500);
    node.kill_and_restart();
    let end = publish_during(&node, note, 3000, || {
        for count in [1500, 3200] {
            client = resume(&node, Version::V5, "late");
            take_rest(&mut client, &mut got, count);
        }
    });
    take_rest(&mut client, &mut got, end);
    assert_complete(got, 0..end);
}

#[test]
fn the_start_is_ignored_until_the_subscription_is_ended_with_or_without_the_prefix() {
    let node = start("");
    publish(&node, note, 0..10);
    let mut client = connected(&node, Version::V5, persistent("late"));
    for (end, filter) in (10..).zip([NOTES, PAST_NOTES, NOTES]) {
        client.subscribe(&[PAST_NOTES], QoS::AtLeastOnce);
        assert_eq!(
            client.messages_until(end),
            Vec::from_iter((0..end).map(note))
        );
        assert_eq!(
            client.subscribe(&[PAST_NOTES], QoS::AtLeastOnce),
            [ReasonCode::GrantedQoS1]
        );
        publish(&node, note, end..end + 1);
        assert_gets(&mut client, end..end + 1);
        assert_eq!(client.unsubscribe(filter), [ReasonCode::Success]);
    }
}

#[test]
fn a_replay_begins_at_a_time_or_behind_event_ids() {
    let node = start("");
    let replay = |since: &str| {
        let filter = format!("$since/{since}/{POSITIONS}");
        subscribed(&node, Version::V5, clean(since), &[filter.as_str()])
    };
    // Separates the times of events. A longer pause changes nothing.
    let pause = || std::thread::sleep(Duration::from_secs(1));
    publish(&node, fix, 0..64);
    pause();
    let time = humantime::format_rfc3339_millis(SystemTime::now()).to_string();
    pause();
    let recent = replay("1s");
    publish(&node, fix, 64..65);
    pause();
    publish(&node, fix, 65..96);
    let mut events = replay("2020-01-01T00:00:00Z").publications_until(96);
    events.sort_by_key(number);
    let id = |at: usize| body(&events[at])["event_id"].as_str().unwrap().to_owned();
    let clients = [
        (recent, 64),
        (replay(&time), 64),
        // The shard `tku` is not named, and begins at the time of this event of `hel`.
        (replay(&id(64)), 65),
        (replay(&format!("{},{}", id(80), id(81))), 82),
        (replay(&format!("{},{}", id(95), id(94))), 96),
    ];
    publish(&node, fix, 96..112);
    for (mut client, first) in clients {
        assert_gets(&mut client, first..112);
    }
}

#[test]
fn an_impossible_replay_is_refused_with_its_reason() {
    let node = start(SHORT_LOG);
    publish(&node, |number| note_in("tku", number), 0..1);
    publish(&node, note, 0..1500);
    wait_for_deletion(&node, "hel");
    let mut old = connected(&node, Version::V311, persistent("old"));
    let mut new = connected(&node, Version::V5, persistent("new"));
    let (invalid, refused) = (
        ReasonCode::TopicFilterInvalid,
        ReasonCode::ImplementationSpecificError,
    );
    let (qos, deleted) = (QoS::AtLeastOnce, "shard hel keeps events only since 20");
    for (since, filter, qos, reason, text) in [
        ("1h", "$share/g/gps/tku/#", qos, invalid, ""),
        ("1h", "$geo/circle/25,60,500/geo/tku/#", qos, invalid, ""),
        ("yesterday", "gps/tku/#", qos, invalid, ""),
        ("1h", "gps/hel/#", qos, refused, deleted),
        ("hel-5", "gps/hel/#", qos, refused, deleted),
        ("tku-999999", "gps/tku/#", qos, refused, ""),
        ("1h", "gps/tku/#", QoS::AtMostOnce, refused, ""),
    ] {
        let prefixed = format!("$since/{since}/{filter}");
        let suback = subscribe_since(&mut new, since, &[filter], qos);
        assert_eq!(suback.reasons, [reason], "{prefixed}");
        let told = suback.reason_string.expect(&prefixed);
        assert!(told.as_str().contains(text), "{prefixed}: {told:?}");
        for (client, reason) in [(&mut new, reason), (&mut old, ReasonCode::UnspecifiedError)] {
            assert_eq!(
                client.subscribe(&[prefixed.as_str()], qos),
                [reason],
                "{prefixed}"
            );
        }
    }
    assert_eq!(
        new.unsubscribe("gps/hel/#"),
        [ReasonCode::NoSubscriptionExisted]
    );
    let filters: Vec<String> = (0..65)
        .map(|device| format!("gps/tku/d{device}/#"))
        .collect();
    let filters: Vec<&str> = filters.iter().map(String::as_str).collect();
    assert_eq!(
        subscribe_since(&mut new, "1h", &filters, qos).reasons[64],
        refused
    );
}

/// Checks that `user` can replay the notes of `acme:hel`, and none of `hel`.
fn assert_replays_only_acme(node: &Broker, user: &str) {
    let mut publisher = connected(
        node,
        Version::V5,
        Login::with("publisher", "fleet", "secret"),
    );
    publish_with(&mut publisher, note, 0..10);
    publish_with(&mut publisher, |number| note_in("acme:hel", number), 10..20);
    let login = Login {
        user: Some((user, "secret")),
        ..persistent("reader")
    };
    // The notice of losses needs no right.
    let mut client = subscribed(node, Version::V5, login, &["$SYS/session/lost"]);
    let qos = QoS::AtLeastOnce;
    let reasons = client.subscribe(&[PAST_NOTES, "$since/1h/gps/hel/#"], qos);
    assert_eq!(reasons, [ReasonCode::NotAuthorized; 2]);
    assert_eq!(
        subscribe_since(&mut client, "1h", &[NOTES, "gps/hel/#"], qos).reasons,
        reasons
    );
    assert_eq!(
        client.subscribe(&["$since/1h/gps/acme:hel/#"], qos),
        [ReasonCode::GrantedQoS1]
    );
    assert_gets(&mut client, 10..20);
}

#[test]
fn access_rules_apply_to_the_filter_of_a_replay() {
    let files = Files::new();
    let users = files.users(&[("fleet", "secret"), ("ann", "secret")]);
    let rules = "[[rule]]\npublish = [\"gps/#\"]\nsubscribe = [\"gps/acme:hel/#\"]\n";
    let rules = files.write("acl.toml", rules);
    let node = start(&format!(
        "[auth]\nusers_file = {users:?}\nacl_file = {rules:?}\n"
    ));
    assert_replays_only_acme(&node, "ann");
}

#[test]
fn a_tenant_replays_only_its_regions() {
    let files = Files::new();
    let users = files.users(&[("fleet", "secret"), ("ann@acme", "secret")]);
    let node = start(&format!(
        "[auth]\nusers_file = {users:?}\napi_token = \"secret\"\n"
    ));
    node.until("the tenant to be added", || {
        let request = ureq::put(node.api("tenants/acme?adopt=true"))
            .header("Authorization", "Bearer secret")
            .header("Content-Type", "application/json");
        request.send(r#"{"regions":["acme:hel"]}"#).is_ok()
    });
    assert_replays_only_acme(&node, "ann@acme");
}

#[test]
fn a_replay_of_copies_waits_for_bytes_in_the_queue() {
    let node = start("max_queued_bytes = \"100KB\"\n");
    publish(
        &node,
        |n| ("cmd/hel/van/map".to_owned(), format!("{n:<16000}")),
        0..60,
    );
    let filters = ["$since/1h/cmd/hel/van/#"];
    let mut client = subscribed(&node, Version::V5, persistent("van"), &filters);
    for expected in 0..60 {
        assert_eq!(take(&mut client, 1), [expected]);
    }
}
