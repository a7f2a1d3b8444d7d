//! When the devices of a fleet complete the blocks of their tracks.

use meridian_geo_engine::{Coordinate, Fix};
use meridian_shard::history::DEFAULT_RULES;
use meridian_shard::log::{self, command::Body};

use super::Fleet;
use super::cases::START_MS;

const DEVICES: usize = 128;

fn fleet(staggers_blocks: bool) -> Fleet {
    let mut fleet = Fleet::new(START_MS - 600_000, Some(DEFAULT_RULES));
    let settings = log::Settings {
        staggers_blocks,
        ..*fleet.shards[0].state.settings()
    };
    fleet.apply(0, Body::Settings(settings));
    fleet
}

/// Each device sends the last fix of an hour, and then `count` further ones. Returns the number of
/// blocks that each of these rounds completes, except the round that ends the hour.
fn completed_blocks(fleet: &mut Fleet, interval_s: i64, count: i64) -> Vec<usize> {
    let stored = (-1..count).map(|round| {
        fleet.now_ms = START_MS + 1000 * interval_s * round;
        let place = Coordinate::from_degrees(60.0 + 0.001 * round as f64, 25.0).unwrap();
        for device in 0..DEVICES {
            fleet.send(&format!("truck-{device}"), &[Fix::new(fleet.now_ms, place)]);
        }
        let keys = fleet.shards[0].store.state.keys();
        keys.filter(|key| key[0] == b'x' && key[3] == b'p').count()
    });
    let stored: Vec<usize> = stored.skip(1).collect();
    stored.windows(2).map(|pair| pair[1] - pair[0]).collect()
}

#[test]
fn devices_that_send_often_complete_their_blocks_at_different_times() {
    let mut fleet = fleet(true);
    let completed = completed_blocks(&mut fleet, 10, 65);
    assert_eq!(completed.iter().sum::<usize>(), 2 * DEVICES);
    assert!(
        completed.iter().max() < Some(&(DEVICES / 8)),
        "{completed:?}"
    );
    for device in 0..DEVICES {
        assert_eq!(fleet.points(&format!("truck-{device}")).len(), 66);
    }
}

#[test]
fn blocks_are_full_for_devices_that_send_seldom_and_until_the_log_asks_otherwise() {
    for (staggers_blocks, interval_s) in [(true, 60), (false, 10)] {
        let completed = completed_blocks(&mut fleet(staggers_blocks), interval_s, 32);
        assert_eq!(completed, [vec![0; 30], vec![DEVICES]].concat());
    }
}
