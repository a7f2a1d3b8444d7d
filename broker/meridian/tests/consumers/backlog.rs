//! Events wait in the log for a persistent session.

use meridian_mqtt::packet::{Packet, Publish, QoS, Version};
use serde_json::Value;

use super::{
    DEVICES, Kind, NOTES, POSITIONS, ack_of, assert_complete, assert_gets, clean, fix, hold,
    kept_events, next_packet, note, note_in, number, persistent, publish, resume, start,
    subscribe_and_leave, subscribed, take, wait_for_client, wait_for_deletion,
};
use crate::security::access::connected;
use crate::support::client::Login;

#[test]
fn an_offline_session_gets_more_than_a_thousand_events_also_across_kills() {
    let mut node = start("");
    let sessions = [
        ("json", POSITIONS, Version::V311),
        ("protobuf", "$protobuf/geo/+/+/position", Version::V5),
        ("plain", "orders/#", Version::V5),
    ];
    let order: Kind = |number| ("orders/new".to_owned(), number.to_string());
    for (id, filter, _) in sessions {
        subscribe_and_leave(&node, id, &[filter]);
    }
    for numbers in [0..1200, 1200..1500] {
        publish(&node, fix, numbers.clone());
        publish(&node, order, numbers);
        node.kill_and_restart();
    }
    for (id, _, version) in sessions {
        wait_for_client(&node, id, "lag_events", 1500);
        let mut client = resume(&node, version, id);
        assert_gets(&mut client, 0..1500);
        wait_for_client(&node, id, "lag_events", 0);
        wait_for_client(&node, id, "lost_events", 0);
    }
}

#[test]
fn a_command_and_a_message_of_qos_2_come_behind_more_events_than_there_are_packet_ids() {
    const COUNT: usize = 66_000;
    let node = start("");
    let mut client = connected(&node, Version::V5, persistent("away"));
    client.subscribe(&[NOTES, "cmd/hel/#"], QoS::ExactlyOnce);
    drop(client);
    wait_for_client(&node, "away", "connected", false);
    publish(&node, note, 0..COUNT);
    let mut sender = connected(&node, Version::V5, clean("sender"));
    sender.publish("cmd/hel/d0/stop", "now", QoS::AtLeastOnce);
    sender.publish("gps/hel/d0/note", &COUNT.to_string(), QoS::ExactlyOnce);
    wait_for_client(&node, "away", "queued_messages", COUNT + 2);

    let login = Login {
        receive_maximum: 1000,
        ..persistent("away")
    };
    let mut client = connected(&node, Version::V5, login);
    assert_gets(&mut client, 0..COUNT);
    assert_eq!(client.messages_until(1)[0].0, "cmd/hel/d0/stop");
    let exact = hold(&mut client);
    assert_eq!((number(&exact), exact.qos), (COUNT, QoS::ExactlyOnce));
    client.send_packet(&Packet::PubRec(ack_of(&exact))).unwrap();
    assert_eq!(next_packet(&mut client), Packet::PubRel(ack_of(&exact)));
    client
        .send_packet(&Packet::PubComp(ack_of(&exact)))
        .unwrap();
    wait_for_client(&node, "away", "queued_messages", 0);
}

/// [MQTT-4.4.0-1], [MQTT-3.3.1-1]
#[test]
fn unacknowledged_events_come_again_with_their_packet_ids_and_dup() {
    let mut node = start("");
    let mut client = subscribed(&node, Version::V5, persistent("slow"), &[NOTES]);
    publish(&node, note, 0..50);
    assert_gets(&mut client, 0..20);
    let sent: Vec<Publish> = (20..50).map(|_| hold(&mut client)).collect();
    assert!(sent.iter().all(|message| !message.dup));
    wait_for_client(&node, "slow", "queued_messages", 30);
    for is_killed in [false, true] {
        if is_killed {
            node.kill_and_restart();
        }
        drop(client);
        client = resume(&node, Version::V5, "slow");
        for first in &sent {
            assert_eq!(
                hold(&mut client),
                Publish {
                    dup: true,
                    ..first.clone()
                }
            );
        }
    }
}

#[test]
fn a_session_holds_the_log_beyond_max_events_until_it_has_read_it() {
    let node = start("max_events = 1000\n");
    subscribe_and_leave(&node, "away", &["gps/hel/#"]);
    publish(&node, note, 0..3000);
    // A deletion in a shard without readers shows that the node has checked its logs.
    publish(&node, |number| note_in("tku", number), 0..1500);
    wait_for_deletion(&node, "tku");
    assert!(kept_events(&node, "hel").len() >= 2000);
    let mut client = resume(&node, Version::V5, "away");
    assert_gets(&mut client, 0..3000);
    wait_for_deletion(&node, "hel");
}

#[test]
fn a_session_with_few_messages_holds_no_log_and_gets_them_after_their_events_are_deleted() {
    let mut node = start("max_events = 1000\n");
    subscribe_and_leave(&node, "seldom", &["gps/hel/d0/note"]);
    publish(&node, note, 0..150 * DEVICES);
    wait_for_deletion(&node, "hel");
    node.kill_and_restart();
    let got = take(&mut resume(&node, Version::V5, "seldom"), 150);
    assert_complete(got, (0..150 * DEVICES).step_by(DEVICES));
    wait_for_client(&node, "seldom", "lost_events", 0);
}

#[test]
fn a_message_to_a_whole_offline_fleet_holds_no_log_and_comes_once_to_each_device() {
    // More than one part of the handover, and more than one page of old references.
    let ids = Vec::from_iter((0..520).map(|number| format!("van-{number}")));
    let mut node = start("max_events = 1000\n");
    let in_parallel = |each: &(dyn Fn(&str) + Sync)| {
        std::thread::scope(|threads| {
            for part in ids.chunks(65) {
                threads.spawn(move || part.iter().for_each(|id| each(id)));
            }
        });
    };
    let news = ["gps/hel/all/note"];
    in_parallel(&|id| drop(subscribed(&node, Version::V5, persistent(id), &news)));
    let to_all: Kind = |number| ("gps/hel/all/note".to_owned(), number.to_string());
    publish(&node, to_all, 0..1);
    publish(&node, note, 0..1500);
    wait_for_deletion(&node, "hel");
    node.kill_and_restart();
    publish(&node, to_all, 1..2);
    in_parallel(&|id| assert_eq!(take(&mut resume(&node, Version::V5, id), 2), [0, 1], "{id}"));
}

#[test]
fn a_forgotten_device_is_in_no_backlog_and_no_replay() {
    let node = start("");
    subscribe_and_leave(&node, "away", &[POSITIONS]);
    publish(&node, fix, 0..1200);
    ureq::delete(node.api("devices/d0")).call().unwrap();
    let expected = (0..1200).filter(|number: &usize| !number.is_multiple_of(DEVICES));
    let count = expected.clone().count();
    let late = subscribed(
        &node,
        Version::V5,
        clean("late"),
        &["$since/1h/geo/+/+/position"],
    );
    for mut client in [resume(&node, Version::V5, "away"), late] {
        let messages = std::iter::repeat_with(|| client.publications_until(1).remove(0));
        // An empty message tells that the retained position is deleted.
        let positions = messages.filter(|message| !message.payload.is_empty());
        let got = positions.take(count).map(|message| number(&message));
        assert_complete(got.collect(), expected.clone());
    }
}

#[test]
fn the_removal_of_a_region_waits_for_a_long_backlog_and_keeps_a_short_one() {
    let node = start("");
    let region = || -> Option<Value> {
        let regions = node.get("regions");
        let mut regions = regions["data"].as_array().unwrap().iter();
        regions.find(|region| region["region"] == "olu").cloned()
    };
    let try_removal = || match ureq::delete(node.api("regions/olu")).call() {
        Ok(_) | Err(ureq::Error::StatusCode(404 | 409 | 503)) => region().is_none(),
        Err(error) => panic!("{error}"),
    };
    let request = ureq::put(node.api("regions/olu"));
    request
        .header("Content-Type", "application/json")
        .send("")
        .unwrap();
    node.until("the new shard", || {
        region().is_some_and(|region| region["settled"] == true)
    });
    subscribe_and_leave(&node, "long", &[NOTES]);
    subscribe_and_leave(&node, "short", &["gps/olu/d0/note"]);
    publish(&node, |number| note_in("olu", number), 0..1600);
    wait_for_client(&node, "long", "lag_events", 1600);
    assert!(!try_removal());
    let mut long = resume(&node, Version::V5, "long");
    assert_gets(&mut long, 0..1600);
    node.until("the removal", try_removal);
    publish(&node, |number| note_in("olu", number), 1600..1601);
    assert_gets(&mut long, 1600..1601);
    let got = take(&mut resume(&node, Version::V5, "short"), 101);
    assert_complete(got, (0..1601).step_by(DEVICES));
}
