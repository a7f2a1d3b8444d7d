//! When the devices of a fleet write the blocks of their tracks.

use meridian_geo_engine::{Coordinate, Fix};
use meridian_shard::history::{DEFAULT_RULES, HOUR_MS};
use meridian_shard::log::{self, command::Body};

use super::Fleet;
use super::cases::START_MS;

const DEVICES: usize = 128;

fn fleet(staggers_blocks: bool) -> Fleet {
    let mut fleet = Fleet::new(START_MS - 2 * HOUR_MS, Some(DEFAULT_RULES));
    let settings = log::Settings {
        staggers_blocks,
        ..*fleet.shards[0].state.settings()
    };
    fleet.apply(0, Body::Settings(settings));
    fleet
}

fn fix(interval_s: i64, round: i64) -> Fix {
    let place = Coordinate::from_degrees(60.0 + 0.001 * round as f64, 25.0).unwrap();
    Fix::new(START_MS + 1000 * interval_s * round, place)
}

fn stored_blocks(fleet: &Fleet) -> usize {
    let keys = fleet.shards[0].store.state.keys();
    keys.filter(|key| key[0] == b'x' && key[3] == b'p').count()
}

/// Each device sends one fix in each round. Round 0 begins an hour. Returns the number of blocks
/// that each round writes.
fn written_blocks(
    fleet: &mut Fleet,
    interval_s: i64,
    rounds: impl IntoIterator<Item = i64>,
) -> Vec<usize> {
    let written = rounds.into_iter().map(|round| {
        let (before, fix) = (stored_blocks(fleet), fix(interval_s, round));
        fleet.now_ms = fix.ts_ms;
        for device in 0..DEVICES {
            fleet.send(&format!("truck-{device}"), std::slice::from_ref(&fix));
        }
        stored_blocks(fleet) - before
    });
    written.collect()
}

/// Each device has one accepted point for each round.
fn assert_tracks(fleet: &Fleet, interval_s: i64, rounds: std::ops::Range<i64>) {
    let sent = Vec::from_iter(rounds.map(|round| fix(interval_s, round)));
    for device in (0..DEVICES).map(|device| format!("truck-{device}")) {
        let points = fleet.points(&device);
        assert!(points.iter().all(|point| point.role.is_accepted()));
        assert!(points.iter().map(|point| &point.fix).eq(&sent), "{device}");
        let before_hour = fleet
            .history()
            .of_device(&device)
            .last_accepted(START_MS - 1);
        assert_eq!(before_hour.unwrap().fix, fix(interval_s, -1));
    }
}

#[test]
fn devices_that_send_often_complete_their_blocks_at_different_times() {
    let mut fleet = fleet(true);
    written_blocks(&mut fleet, 10, -1..16);
    let written = written_blocks(&mut fleet, 10, 16..80);
    assert_eq!(written.iter().sum::<usize>(), 2 * DEVICES);
    assert!(written.iter().max() < Some(&(DEVICES / 8)), "{written:?}");
    assert_tracks(&fleet, 10, -1..80);
}

#[test]
fn no_round_writes_the_blocks_of_a_whole_fleet_and_readers_have_those_that_wait() {
    for interval_s in [10, 60, 100] {
        let mut fleet = fleet(true);
        written_blocks(&mut fleet, interval_s, -5..0);
        for rounds in [0..1, 1..8, 8..34, 34..56] {
            let written = written_blocks(&mut fleet, interval_s, rounds.clone());
            assert!(
                written.iter().max() < Some(&(DEVICES / 4)),
                "{interval_s}: {written:?}"
            );
            assert_tracks(&fleet, interval_s, -5..rounds.end);
        }
    }
}

#[test]
fn new_devices_that_send_seldom_write_their_blocks_at_different_times() {
    let written = written_blocks(&mut fleet(true), 60, 0..60);
    assert!(written.iter().max() < Some(&(DEVICES / 8)), "{written:?}");
}

#[test]
fn blocks_are_full_for_devices_that_send_seldom() {
    let mut fleet = fleet(true);
    written_blocks(&mut fleet, 60, -1..16);
    let written = written_blocks(&mut fleet, 60, 16..60);
    assert_eq!(written[..15], [0; 15]);
    assert_eq!(written.iter().sum::<usize>(), DEVICES);
}

#[test]
fn blocks_are_full_and_do_not_wait_until_the_log_asks_otherwise() {
    let written = written_blocks(&mut fleet(false), 10, -1..32);
    assert_eq!(
        written,
        [vec![0, DEVICES], vec![0; 30], vec![DEVICES]].concat()
    );
}

#[test]
fn the_closing_of_an_hour_and_a_move_write_the_blocks_that_wait() {
    for moves in [false, true] {
        let mut fleet = fleet(true);
        written_blocks(&mut fleet, 60, -61..1);
        if moves {
            (0..DEVICES).for_each(|device| fleet.cross(&format!("truck-{device}")));
        } else {
            fleet.now_ms += DEFAULT_RULES.final_after_ms;
            fleet.settle();
        }
        // The two ended hours have 1 and 60 points. A move also writes the open block.
        assert_eq!(stored_blocks(&fleet), (3 + usize::from(moves)) * DEVICES);
        assert_tracks(&fleet, 60, -61..1);
    }
}

#[test]
fn a_repair_replaces_the_blocks_that_wait() {
    let mut fleet = fleet(true);
    written_blocks(&mut fleet, 60, [-5, -4, -2, -1, 0]);
    for device in 0..DEVICES {
        fleet.send(&format!("truck-{device}"), &[fix(60, -3)]);
    }
    assert_eq!(fleet.repair_once(), DEVICES);
    written_blocks(&mut fleet, 60, 1..20);
    assert_eq!(stored_blocks(&fleet), DEVICES);
    assert_tracks(&fleet, 60, -5..20);
}
