//! A message with thousands of fixes comes in parts. If the device sends it again, because the
//! connection or a node was lost in between, no part takes effect twice.

use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{Effect, FenceCatalog, MemoryStore, Reply, ShardState};

use crate::support::entry;

const START_MS: i64 = 1_800_000_000_000;
/// Number of fixes in one part.
const LENGTH: i64 = 100;

struct Shard {
    state: ShardState,
    store: MemoryStore,
}

/// Numbers of the events that a command has caused.
#[derive(Debug, Default, PartialEq)]
struct Events {
    positions: usize,
    alerts: usize,
    messages: usize,
}

impl Shard {
    fn new() -> Self {
        let store = MemoryStore::default();
        let mut shard = Shard {
            state: ShardState::restore("hel", FenceCatalog::default(), &store),
            store,
        };
        let fence = r#"{"type":"Feature","id":"depot","properties":{"radius_m":3000},
            "geometry":{"type":"Point","coordinates":[25.0,60.0]}}"#;
        shard.apply(Body::PutFences(log::PutFences {
            revision: 1,
            upserts: vec![log::FenceRecord {
                id: "depot".to_owned(),
                feature_json: fence.to_owned(),
                rev: 1,
                extended: true,
            }],
            ..Default::default()
        }));
        shard
    }

    fn apply(&mut self, body: Body) -> Events {
        // Later than all fixes.
        let entry = entry(START_MS + 10_000 * 10 * LENGTH, None, body);
        let mut effects = Vec::new();
        let applied = self.state.apply(entry, &mut self.store, &mut effects);
        self.state.check();
        assert_eq!(applied.replies, [Reply::Done]);
        let mut events = Events::default();
        for effect in effects {
            let Effect::Event { event, .. } = effect else {
                continue;
            };
            match &event.body {
                Some(event::Body::Position(_)) => events.positions += 1,
                Some(event::Body::Alert(_)) => events.alerts += 1,
                _ => events.messages += 1,
            }
        }
        events
    }

    /// Applies part `number` of a journey to the north.
    fn send(&mut self, number: u64, is_last: bool) -> Events {
        let first = LENGTH * number as i64;
        let fix = |at: i64| log::Fix {
            ts_ms: START_MS + 10_000 * at,
            // 100 m further than the one before.
            lat_e7: 600_000_000 + 9000 * at as i32,
            lon_e7: 250_000_000,
            ..Default::default()
        };
        let raw = log::Message {
            topic: "gps/hel/truck/position".to_owned(),
            payload: "all fixes".into(),
            ..Default::default()
        };
        // The command of a device that turns out to be elsewhere than its last fix says.
        let earlier = log::EarlierFixes {
            fixes: vec![fix(first)],
            pending: None,
        };
        self.apply(Body::Fixes(Box::new(log::Fixes {
            device: "truck".to_owned(),
            region: "hel".to_owned(),
            fixes: (first + 1..first + LENGTH).map(fix).collect(),
            raw: is_last.then_some(raw),
            heard: true,
            part: number + 1,
            earlier: vec![earlier],
            ..Default::default()
        })))
    }

    fn restart(&mut self) {
        self.state = ShardState::restore("hel", FenceCatalog::default(), &self.store);
    }
}

#[test]
fn a_message_that_comes_again_repeats_no_position_and_no_alert() {
    let mut shard = Shard::new();
    let length = LENGTH as usize;
    // Enters at the first fix, and leaves after 3 km.
    let first = shard.send(0, false);
    assert_eq!((first.positions, first.messages), (length, 0));
    assert!(first.alerts >= 2, "{first:?}");
    assert_eq!(shard.send(1, false).positions, length);
    // The leader is lost, and the device sends everything again.
    shard.restart();
    for number in [0, 1] {
        assert_eq!(shard.send(number, false), Events::default());
    }
    let last = shard.send(2, true);
    assert_eq!((last.positions, last.messages), (length, 1));
    // The answer is lost, too. A message of QoS 1 may come twice, but its fixes count once.
    for number in [0, 1] {
        assert_eq!(shard.send(number, false), Events::default());
    }
    let again = Events {
        messages: 1,
        ..Default::default()
    };
    assert_eq!(shard.send(2, true), again);
}

#[test]
fn a_slice_has_no_effect_after_a_later_one_of_its_part() {
    let slice = |numbers: std::ops::Range<i64>| {
        let fix = |at: i64| log::Fix {
            ts_ms: START_MS + 10_000 * at,
            lat_e7: 600_000_000 + 9000 * at as i32,
            lon_e7: 250_000_000,
            ..Default::default()
        };
        Body::Fixes(Box::new(log::Fixes {
            device: "truck".to_owned(),
            region: "hel".to_owned(),
            part: 5000 - (LENGTH - numbers.end) as u64,
            sliced: true,
            fixes: numbers.map(fix).collect(),
            ..Default::default()
        }))
    };
    let mut shard = Shard::new();
    assert_eq!(shard.apply(slice(0..40)).positions, 40);
    assert_eq!(shard.apply(slice(40..80)).positions, 40);
    shard.restart();
    // The message comes again, and other fences give it other slices.
    for numbers in [0..40, 0..30, 30..80] {
        assert_eq!(shard.apply(slice(numbers)), Events::default());
    }
    assert_eq!(shard.state.missing_up_to("truck", 5000), Some(20));
    assert_eq!(shard.apply(slice(80..LENGTH)).positions, 20);
}
