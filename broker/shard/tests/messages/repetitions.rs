//! Only what the shard really has counts as a repetition.

use meridian_shard::SEEN_BUCKETS;

use super::*;

/// Two positions 590 m apart, whose ids have the same lower 32 bits.
fn positions_with_one_short_id() -> [Fix; 2] {
    [36_310, 89_094].map(|after_ms| {
        let at = Coordinate::from_e7(600_000_000 + after_ms, 250_000_000).expect("a place");
        Fix::new(START_MS + i64::from(after_ms), at)
    })
}

/// The times of the reported positions.
fn reported_ms(events: &[event::Body]) -> Vec<i64> {
    let time = |body: &event::Body| match body {
        event::Body::Position(enriched) => Some(enriched.position.as_ref()?.ts_ms),
        _ => None,
    };
    events.iter().filter_map(time).collect()
}

#[test]
fn a_new_position_with_the_short_id_of_an_earlier_one_is_no_duplicate() {
    let [older, newer] = positions_with_one_short_id();
    for is_first_applied in [true, false] {
        let mut shard = Shard::of_format(7);
        let mut commands = shard.admit(100, vec![older.clone()], Vec::new()).commands;
        if is_first_applied {
            shard.settle(100, std::mem::take(&mut commands));
        }
        commands.extend(shard.admit(100, vec![newer.clone()], Vec::new()).commands);
        let reported = reported_ms(&shard.settle(100, commands));
        assert_eq!(reported.last(), Some(&newer.ts_ms), "{is_first_applied}");
    }
}

#[test]
fn a_late_position_with_the_short_id_of_a_known_one_is_no_duplicate() {
    let [older, newer] = positions_with_one_short_id();
    // After 100 more positions, the id of the first one is only in a page.
    for more in [0, 100] {
        let mut shard = Shard::of_format(7);
        shard.send_fix(1000, newer.clone());
        for step in 0..more {
            shard.send_fix(1000, fix(100 + 5 * step, 1100.0 + 60.0 * step as f64));
        }
        shard.state = ShardState::restore("hel", FenceCatalog::default(), &shard.store);
        let reported = reported_ms(&shard.send_fix(1000, older.clone()));
        assert_eq!(reported, [older.ts_ms], "{more}");
        for known in [&older, &newer] {
            assert_eq!(shard.send_fix(1000, known.clone()), [], "{more}");
        }
    }
}

#[test]
fn filtered_positions_with_one_short_id_are_no_duplicates() {
    let [older, newer] = [3_903, 24_686].map(|after_ms| Fix::new(START_MS + after_ms, at(0.0)));
    for is_first_logged in [true, false] {
        let mut shard = Shard::of_format(7);
        shard.send_fix(0, fix(0, 0.0));
        for fix in [&older, &newer] {
            let verdicts = shard.send(30, vec![fix.clone()], Vec::new()).1;
            assert_eq!(verdicts, [FixVerdict::Suppressed], "{is_first_logged}");
            if is_first_logged {
                let seen = shard
                    .admission
                    .take_seen(0..SEEN_BUCKETS, 1)
                    .expect("a filtered position");
                shard.apply(30, Body::LastSeen(seen));
                shard.admission.settled("t");
            }
        }
        let verdicts = shard.send(31, vec![older.clone()], Vec::new()).1;
        assert_eq!(verdicts, [FixVerdict::Duplicate], "{is_first_logged}");
    }
}

#[test]
fn an_alarm_with_the_short_id_of_an_earlier_one_is_raised() {
    for has_place in [true, false] {
        let mut shard = Shard::of_format(7);
        shard.send_fix(0, fix(0, 0.0));
        for after_ms in [1_750, 83_743] {
            let call = sos(Fix::new(START_MS + after_ms, at(0.0)));
            let (events, _) = match has_place {
                true => shard.send(100, vec![call], Vec::new()),
                false => shard.send(100, Vec::new(), vec![Status::of(&call)]),
            };
            assert_eq!(alarms(&events).len(), 1, "{has_place} {after_ms}");
            shard.send_fix(100, fix(after_ms / 1000 + 5, 0.0));
        }
    }
}

#[test]
fn repeated_messages_from_before_the_long_ids_change_nothing_after_their_beginning() {
    let mut shard = Shard::of_format(6);
    let driving = (0..100).map(|step| fix(5 * step, 60.0 * step as f64));
    let mut sent = Vec::from_iter(driving);
    sent[3].alarm = Some("sos".to_owned());
    for (step, fix) in sent.iter().enumerate() {
        if step == 75 {
            let settings = log::Settings {
                uses_long_ids: true,
                ..*shard.state.settings()
            };
            shard.apply(500, Body::Settings(settings));
        }
        assert_eq!(reported_ms(&shard.send_fix(500, fix.clone())), [fix.ts_ms]);
    }
    shard.state = ShardState::restore("hel", FenceCatalog::default(), &shard.store);
    for fix in sent {
        let answer = shard.send(510, vec![fix], Vec::new());
        assert_eq!(answer, (Vec::new(), vec![FixVerdict::Duplicate]));
    }
}

#[test]
fn a_log_that_release_0_3_may_read_gets_only_short_ids() {
    let mut shard = Shard::of_format(6);
    for seconds in [0, 10] {
        shard.send_fix(seconds, fix(seconds, 0.0));
    }
    let call = Status::of(&sos(fix(20, 0.0)));
    let commands = shard.admit(20, Vec::new(), vec![call]).commands;
    let pending = commands[0].pending.as_ref().expect("a filtered position");
    assert_eq!((pending.ids.len(), pending.long_ids.len()), (1, 0));
    let status = &commands[0].statuses[0];
    assert!(status.id.is_some() && status.long_id.is_none());
    shard.settle(20, commands);
    for step in 1..40 {
        shard.send_fix(500, sos(fix(20 + 5 * step, 60.0 * step as f64)));
    }
    let stored = ShardState::ids_in(&shard.store, "t");
    assert_eq!(stored.len(), 64);
    assert!(!stored.iter().any(|id| id.is_long()));
}

/// The messages of a device that drives, each with one position.
fn journey(count: i64) -> Vec<Fix> {
    Vec::from_iter((1..=count).map(|step| fix(5 * step, 60.0 * step as f64)))
}

/// Judges each fix as a message of its own. Their commands are then under way.
fn set_out(shard: &mut Shard, fixes: &[Fix]) -> Vec<log::Fixes> {
    let commands = |fix: &Fix| shard.admit(1000, vec![fix.clone()], Vec::new()).commands;
    fixes.iter().flat_map(commands).collect()
}

#[test]
fn a_repetition_counts_if_the_first_message_never_enters_the_log() {
    let (mut shard, call) = (Shard::of_format(7), [sos(fix(5, 60.0))]);
    shard.send_fix(0, fix(0, 0.0));
    let _refused = set_out(&mut shard, &call);
    let repeated = set_out(&mut shard, &call);
    shard.admission.failed("t");
    let events = shard.settle(1000, repeated);
    assert_eq!(reported_ms(&events), [call[0].ts_ms]);
    assert_eq!(alarms(&events).len(), 1);
}

#[test]
fn repetitions_of_messages_that_are_still_under_way_change_nothing() {
    for count in [1, 32, 33, 200] {
        let (mut shard, sent) = (Shard::of_format(7), journey(count));
        let commands = [(); 3].map(|()| set_out(&mut shard, &sent)).concat();
        let reported = reported_ms(&shard.settle(1000, commands));
        assert_eq!(reported, Vec::from_iter(sent.iter().map(|fix| fix.ts_ms)));
    }
}

#[test]
fn a_repetition_that_has_relied_on_a_refused_message_must_be_sent_again() {
    let (mut shard, sent) = (Shard::of_format(7), journey(100));
    shard.send_fix(0, fix(0, 0.0));
    let mut applied = set_out(&mut shard, &sent);
    let refused = applied.split_off(50);
    let mut repeated = set_out(&mut shard, &sent[..25]);
    assert!(!shard.admission.is_incomplete("t"));
    refused.iter().for_each(|_| shard.admission.failed("t"));
    repeated.extend(set_out(&mut shard, &sent[25..60]));
    let mut events = shard.settle(1000, applied);
    assert!(shard.admission.is_incomplete("t"));
    events.extend(shard.settle(1000, repeated));
    let again = set_out(&mut shard, &sent);
    assert!(!shard.admission.is_incomplete("t"));
    events.extend(shard.settle(1000, again));
    let expected = Vec::from_iter(sent.iter().map(|fix| fix.ts_ms));
    assert_eq!(reported_ms(&events), expected);
}

#[test]
fn an_alarm_before_many_positions_is_raised_once_if_all_come_again_while_under_way() {
    let call = Status::of(&sos(fix(1, 0.0)));
    // The state forgets ids in pages, so the result could depend on the number of earlier ones.
    for earlier in 0..32 {
        let (mut shard, sent) = (Shard::of_format(7), journey(45));
        for step in -earlier..=0 {
            shard.send_fix(0, fix(5 * step, 60.0 * step as f64));
        }
        let mut commands = Vec::new();
        for _ in 0..2 {
            let first = shard.admit(1000, sent[..20].to_vec(), vec![call.clone()]);
            commands.extend(first.commands);
            commands.extend(set_out(&mut shard, &sent[20..]));
        }
        assert_eq!(alarms(&shard.settle(1000, commands)).len(), 1, "{earlier}");
    }
}
