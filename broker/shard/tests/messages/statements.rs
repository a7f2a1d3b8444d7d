//! Alarms and the ignition count alike, however a device groups its records into messages.

use super::*;

const HOUR_S: i64 = 3_600;

/// A record of a device.
#[derive(Clone)]
enum Record {
    Placed(Fix),
    Placeless(Status),
}

fn placeless(fix: Fix) -> Record {
    Record::Placeless(Status::of(&fix))
}

fn with_ignition(is_on: bool, fix: Fix) -> Fix {
    Fix {
        ignition: Some(is_on),
        ..fix
    }
}

/// Judges the records as one message.
fn admit(shard: &mut Shard, records: &[Record]) -> Vec<log::Fixes> {
    let (mut fixes, mut statuses) = (Vec::new(), Vec::new());
    for record in records.iter().cloned() {
        match record {
            Record::Placed(fix) => fixes.push(fix),
            Record::Placeless(status) => statuses.push(status),
        }
    }
    shard.admit(10 * HOUR_S, fixes, statuses).commands
}

/// Type and time of the alerts for alarms and the ignition.
fn told(events: &[event::Body]) -> Vec<String> {
    let text = |body: &event::Body| match body {
        event::Body::Alert(alert) => {
            let seconds = (alert.ts_ms - START_MS) / 1000;
            Some(format!("{} {seconds}", alert.r#type))
        }
        _ => None,
    };
    let is_told = |text: &String| text.starts_with("alarm") || text.starts_with("ignition");
    events.iter().filter_map(text).filter(is_told).collect()
}

/// Sends `first`, and then the `records`: one by one, all in flight at once, and in one message.
fn assert_alerts(first: Record, records: &[Record], expected: &[&str]) {
    for (per_message, in_flight) in [(1, 1), (1, records.len()), (records.len(), 1)] {
        let mut shard = Shard::of_format(7);
        let commands = admit(&mut shard, std::slice::from_ref(&first));
        shard.settle(10 * HOUR_S, commands);
        let mut events = Vec::new();
        for window in records.chunks(per_message * in_flight) {
            let messages = window.chunks(per_message);
            let commands = messages.flat_map(|message| admit(&mut shard, message));
            let commands = commands.collect();
            events.extend(shard.settle(10 * HOUR_S, commands));
        }
        assert_eq!(told(&events), expected, "{per_message} {in_flight}");
    }
}

#[test]
fn an_alarm_without_a_place_is_new_after_a_position_without_an_alarm() {
    let records = [Record::Placed(fix(30, 0.0)), placeless(sos(fix(60, 0.0)))];
    assert_alerts(Record::Placed(sos(fix(0, 0.0))), &records, &["alarm 60"]);
}

#[test]
fn the_ignition_is_turned_off_and_on_in_a_garage() {
    let first = || Record::Placed(with_ignition(true, fix(0, 0.0)));
    let off = || placeless(with_ignition(false, fix(10, 0.0)));
    let on = with_ignition(true, fix(20, 0.0));
    for on in [placeless(on.clone()), Record::Placed(on)] {
        assert_alerts(first(), &[off(), on], &["ignitionOff 10", "ignitionOn 20"]);
    }
}

#[test]
fn a_heartbeat_without_news_does_not_outdate_stored_records() {
    let turned = |is_on, seconds| Record::Placed(with_ignition(is_on, fix(seconds, 0.0)));
    let mut shard = Shard::of_format(7);
    let commands = admit(&mut shard, &[turned(true, 0)]);
    shard.settle(0, commands);
    let heartbeat = placeless(with_ignition(true, fix(HOUR_S, 0.0)));
    let messages = [turned(true, 400), heartbeat, turned(false, 410)];
    let commands = messages.map(|record| admit(&mut shard, &[record])).concat();
    let events = shard.settle(HOUR_S, commands);
    assert_eq!(told(&events), ["ignitionOff 410"]);
}

#[test]
fn calls_without_a_place_count_between_the_positions_of_their_time() {
    let call = |seconds| placeless(sos(fix(seconds, 0.0)));
    let calm = |seconds| Record::Placed(fix(seconds, 0.0));
    let records = [call(10), calm(20), call(30), calm(40), call(50)];
    assert_alerts(calm(0), &records, &["alarm 10", "alarm 30", "alarm 50"]);
}

#[test]
fn the_first_position_of_a_device_can_be_its_second_call_for_help() {
    let second = [Record::Placed(sos(fix(HOUR_S, 0.0)))];
    assert_alerts(placeless(sos(fix(0, 0.0))), &second, &["alarm 3600"]);
}

#[test]
fn stored_calls_for_help_hide_neither_each_other_nor_a_live_one() {
    let calls = [0, HOUR_S, 2 * HOUR_S + 60].map(|seconds| Record::Placed(sos(fix(seconds, 0.0))));
    let expected = ["alarm 0", "alarm 3600", "alarm 7260"];
    assert_alerts(Record::Placed(fix(2 * HOUR_S, 0.0)), &calls, &expected);
}

#[test]
fn a_call_for_help_that_lasts_is_raised_once() {
    for record in [Record::Placed, placeless] {
        let calls = Vec::from_iter((1..20).map(|minute| record(sos(fix(60 * minute, 0.0)))));
        assert_alerts(Record::Placed(fix(0, 0.0)), &calls, &["alarm 60"]);
    }
}

#[test]
fn a_button_whose_clock_stands_at_an_impossible_time_can_call_for_help_again() {
    // 1970, 2018 and 2080.
    for ts_ms in [0, 1_514_764_800_000, 3_471_292_800_000] {
        let mut shard = Shard::of_format(7);
        shard.send_fix(0, fix(0, 0.0));
        let mut send = |after_s, alarm: Option<&str>| {
            let status = Status {
                ts_ms: Some(ts_ms),
                alarm: alarm.map(str::to_owned),
                battery_pct: Some(80.0),
                ..Status::default()
            };
            alarms(&shard.send(after_s, Vec::new(), vec![status]).0).len()
        };
        let messages = [(1, Some("sos")), (2, None), (3, Some("sos"))];
        let raised = messages.map(|(after_s, alarm)| send(after_s, alarm));
        assert_eq!(raised, [1, 0, 0], "{ts_ms}: a call that is sent again");
        assert_eq!(send(600, Some("sos")), 1, "{ts_ms}: after its end");
        assert_eq!(send(1200, Some("sos")), 1, "{ts_ms}: after a pause");
    }
}
