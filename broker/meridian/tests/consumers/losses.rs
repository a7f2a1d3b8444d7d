//! Queues have limits, and a loss is counted and told.

use meridian_mqtt::packet::{Packet, Publish, QoS, Version};
use serde_json::{Value, json};

use super::{
    Kind, NOTES, SHORT_LOG, assert_complete, assert_gets, body, hold, kept_events, next_packet,
    note, number, persistent, publish, resume, start, subscribe_and_leave, subscribed, take, topic,
    wait_for_client, wait_for_deletion,
};
use crate::support::{Broker, now_ms};

const LOST: &str = "$SYS/session/lost";

fn wait_for_drops(node: &Broker, reason: &str, count: usize) {
    let line = format!("meridian_messages_dropped_total{{reason=\"{reason}\"}} {count}");
    node.until(&line, || node.metrics().lines().any(|found| found == line));
}

/// Checks that a notice is about exactly these offsets of `hel`. Returns its entry for that shard.
#[track_caller]
fn assert_notice(message: &Publish, offsets: &[usize]) -> Value {
    assert_eq!(topic(message), LOST);
    let notice = body(message);
    let entry = &notice["lost"][0];
    let expected = json!({
        "shard": "hel",
        "count": offsets.len(),
        "first_event_id": format!("hel-{}", offsets[0]),
        "last_event_id": format!("hel-{}", offsets[offsets.len() - 1]),
        "from_ts": entry["from_ts"],
        "to_ts": entry["to_ts"],
    });
    assert_eq!(
        notice,
        json!({ "schema": "meridian.lost.v1", "lost": [expected] })
    );
    entry.clone()
}

#[test]
fn an_offline_device_has_at_most_a_thousand_commands_and_is_told_of_the_others() {
    let node = start("");
    let command: Kind = |number| ("cmd/hel/van/show".to_owned(), number.to_string());
    subscribe_and_leave(&node, "van", &["cmd/hel/van/#"]);
    let first = kept_events(&node, "hel").end;
    publish(&node, command, 0..1100);
    wait_for_drops(&node, "queue_full", 100);
    let mut van = resume(&node, Version::V311, "van");
    assert_gets(&mut van, 0..1000);
    publish(&node, command, 1100..1101);
    assert_gets(&mut van, 1100..1101);
    wait_for_client(&node, "van", "lost_events", 100);
    van.subscribe(&[LOST], QoS::AtLeastOnce);
    assert_notice(&hold(&mut van), &Vec::from_iter(first + 1000..first + 1100));
}

#[test]
fn a_copy_beyond_the_bytes_of_a_queue_is_a_loss_that_is_told() {
    let node = start("max_queued_bytes = \"1MB\"\n");
    let large: Kind = |_| ("cmd/hel/van/map".to_owned(), "7".repeat(220_000));
    subscribe_and_leave(&node, "van", &["cmd/hel/van/#", LOST]);
    let first = kept_events(&node, "hel").end;
    publish(&node, large, 0..6);
    wait_for_client(&node, "van", "lost_events", 2);
    wait_for_drops(&node, "queue_full", 2);
    let got = resume(&node, Version::V311, "van").publications_until(5);
    let notice = got.iter().find(|message| topic(message) == LOST);
    assert_notice(notice.expect("a notice"), &[first + 4, first + 5]);
}

#[test]
fn an_explicit_max_queued_limits_only_offline_sessions_and_they_are_told() {
    let node = start("max_queued = 50\n");
    subscribe_and_leave(&node, "away", &[NOTES, LOST]);
    let mut slow = subscribed(&node, Version::V5, persistent("slow"), &[NOTES, LOST]);
    let first = kept_events(&node, "hel").end;
    publish(&node, note, 0..300);
    wait_for_client(&node, "away", "lost_events", 250);
    wait_for_drops(&node, "queue_full", 250);
    let mut got = resume(&node, Version::V311, "away").publications_until(51);
    let notice = got.iter().position(|message| topic(message) == LOST);
    let notice = got.remove(notice.expect("a notice"));
    assert_notice(&notice, &Vec::from_iter(first + 50..first + 300));
    assert_complete(got.iter().map(number).collect(), 0..50);
    assert_gets(&mut slow, 0..300);
}

#[test]
fn the_operator_is_warned_before_a_queue_is_full_and_until_it_is_read() {
    let node = start("max_queued = 50\n");
    let wait_for_alarm = |level: u8| {
        let line = format!("meridian_consumer_lag_alarm{{shard=\"hel\"}} {level}");
        node.until(&line, || node.metrics().lines().any(|found| found == line));
    };
    subscribe_and_leave(&node, "away", &[NOTES]);
    publish(&node, note, 0..40);
    wait_for_alarm(1);
    assert_eq!(node.get("clients/away")["lost_events"], 0);
    publish(&node, note, 40..60);
    wait_for_alarm(2);
    let mut away = resume(&node, Version::V5, "away");
    assert_gets(&mut away, 0..50);
    wait_for_alarm(0);
}

#[test]
fn a_session_that_is_too_far_behind_is_told_its_loss_and_another_one_loses_nothing() {
    const COUNT: usize = 3000;
    let mut node = start(SHORT_LOG);
    subscribe_and_leave(&node, "away", &[NOTES]);
    let mut reader = subscribed(&node, Version::V5, persistent("reader"), &[NOTES, LOST]);
    let (first, begun_ms) = (kept_events(&node, "hel").end, now_ms());
    for from in (0..COUNT).step_by(500) {
        publish(&node, note, from..from + 500);
        assert_gets(&mut reader, from..from + 500);
    }
    wait_for_deletion(&node, "hel");
    node.until("each event to be waiting or lost", || {
        let away = node.get("clients/away");
        let [lag, lost] = ["lag_events", "lost_events"].map(|field| away[field].as_u64().unwrap());
        lost > 0 && lag + lost == COUNT as u64
    });
    let mut away = resume(&node, Version::V5, "away");
    let mut got: Vec<usize> = Vec::new();
    while got.last() != Some(&(COUNT - 1)) {
        got.extend(take(&mut away, 1));
    }
    assert!(got.is_sorted_by(|earlier, later| earlier < later));
    let missing = (0..COUNT).filter(|number| got.binary_search(number).is_err());
    let offsets: Vec<usize> = missing.map(|number| first + number).collect();
    wait_for_client(&node, "away", "lag_events", 0);
    wait_for_client(&node, "away", "lost_events", offsets.len());
    wait_for_client(&node, "reader", "lost_events", 0);
    wait_for_drops(&node, "too_far_behind", offsets.len());

    away.subscribe(&[LOST], QoS::AtLeastOnce);
    let entry = assert_notice(&hold(&mut away), &offsets);
    let [from, to] = ["from_ts", "to_ts"].map(|field| entry[field].as_u64().unwrap());
    assert!(
        [begun_ms - 2000, from, to, now_ms() + 2000].is_sorted(),
        "{entry}"
    );
    // The notice stays until it is acknowledged.
    node.kill_and_restart();
    let mut away = resume(&node, Version::V5, "away");
    assert_notice(&away.publications_until(1)[0], &offsets);
    away.send_packet(&Packet::PingReq).unwrap();
    assert_eq!(next_packet(&mut away), Packet::PingResp);
    drop(away);
    wait_for_client(&node, "away", "connected", false);
    let mut away = resume(&node, Version::V5, "away");
    publish(&node, note, COUNT..COUNT + 1);
    assert_eq!(away.messages_until(1), [note(COUNT)]);
}
