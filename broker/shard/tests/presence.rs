//! Devices that go offline and come back: the alerts in the event log, and their times.

use meridian_proto::{NodeId, v1};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{
    Admission, Effect, FenceCatalog, MemoryStore, NewFixes, NodeRun, SEEN_BUCKETS, ShardState,
    fix_from_log,
};

use crate::support::{START_MS, alerts_of, entry};

/// The run of the node that has [`CONNECTION`].
const RUN: NodeRun = NodeRun {
    node: NodeId(1),
    boot: 1,
};
const CONNECTION: log::Carrier = log::Carrier {
    node: 1,
    boot: 1,
    connection: 5,
};

struct Shard {
    state: ShardState,
    store: MemoryStore,
    admission: Admission,
}

/// A fix `after_s` seconds after the start, always at the same place.
fn fix_at(after_s: i64) -> log::Fix {
    log::Fix {
        ts_ms: START_MS + 1000 * after_s,
        lat_e7: 601_700_000,
        lon_e7: 249_400_000,
        ..Default::default()
    }
}

fn kinds(alerts: &[v1::Alert]) -> Vec<&str> {
    alerts.iter().map(|alert| &*alert.r#type).collect()
}

impl Shard {
    fn new() -> Self {
        let mut shard = Shard::restored(MemoryStore::default());
        let settings = log::Settings {
            min_distance_m: 50.0,
            max_future_ms: 1000,
            offline_after_leaving_ms: Some(30_000),
            offline_after_silence_ms: Some(600_000),
            inactive_after_ms: Some(900_000),
            ..Default::default()
        };
        shard.apply(0, Body::Settings(settings));
        shard
    }

    fn restored(store: MemoryStore) -> Self {
        Shard {
            state: ShardState::restore("hel", FenceCatalog::default(), &store),
            store,
            admission: Admission::default(),
        }
    }

    /// Applies a command `after_s` seconds after the start. Returns its alerts.
    fn apply(&mut self, after_s: i64, body: Body) -> Vec<v1::Alert> {
        alerts_of(&mut self.state, &mut self.store, after_s, body)
    }

    fn fix(&mut self, after_s: i64) -> Vec<v1::Alert> {
        self.fix_of("bus-1", CONNECTION, after_s)
    }

    fn fix_of(&mut self, device: &str, carrier: log::Carrier, after_s: i64) -> Vec<v1::Alert> {
        let fixes = log::Fixes {
            device: device.into(),
            region: "hel".into(),
            fixes: vec![fix_at(after_s)],
            carrier: Some(carrier),
            ..Default::default()
        };
        self.apply(after_s, Body::Fixes(Box::new(fixes)))
    }

    /// Handles a message with fixes of these times like the leader.
    fn send(&mut self, after_s: i64, times_s: &[i64], must_log: bool) -> Vec<v1::Alert> {
        let fixes = times_s.iter().map(|time_s| fix_at(*time_s));
        let arrival = NewFixes {
            device: "bus-1",
            region: "hel",
            fixes: fixes.filter_map(|fix| fix_from_log(&fix)).collect(),
            statuses: Vec::new(),
            known: Vec::new(),
            resend: false,
            is_exactly_once: false,
            must_log,
            has_new_carrier: false,
            now_ms: START_MS + 1000 * after_s,
            max_future_ms: 1000,
        };
        let mut events = Vec::new();
        for fixes in self.admission.admit(&mut self.state, arrival).commands {
            events.extend(self.apply(after_s, Body::Fixes(Box::new(fixes))));
            self.admission.settled("bus-1");
        }
        events
    }

    /// Logs which devices were active, as the leader does now and then.
    fn note_seen(&mut self, after_s: i64) {
        while let Some(seen) = self.admission.take_seen(0..SEEN_BUCKETS, 10) {
            self.apply(after_s, Body::LastSeen(seen));
            self.admission.settled("bus-1");
        }
    }

    fn tick(&mut self, after_s: i64) -> Vec<v1::Alert> {
        self.apply(after_s, Body::Tick(log::Tick::default()))
    }

    fn end_connection(&mut self, after_s: i64) {
        let left = log::DevicesLeft {
            carrier: Some(CONNECTION),
            devices: vec!["bus-1".into(), "nobody".into()],
            on_purpose: false,
        };
        assert!(self.apply(after_s, Body::DevicesLeft(left)).is_empty());
    }
}

#[test]
fn offline_is_reported_once_with_the_logs_time_and_the_last_position_also_after_a_restart() {
    let mut shard = Shard::new();
    assert!(shard.fix(1).is_empty(), "a new device is not back");
    assert!(shard.state.is_carried_by("bus-1", &CONNECTION));
    shard.end_connection(2);
    assert_eq!(shard.state.next_due_ms(i64::MAX), Some(START_MS + 32_000));
    let mut shard = Shard::restored(shard.store);
    assert_eq!(shard.state.next_due_ms(i64::MAX), Some(START_MS + 32_000));
    assert!(shard.tick(31).is_empty());
    let events = shard.tick(33);
    let [offline] = &events[..] else {
        panic!("{events:?}")
    };
    assert_eq!(offline.r#type, "deviceOffline");
    assert_eq!(offline.reason.as_deref(), Some("disconnected"));
    assert_eq!((&*offline.device, &*offline.region), ("bus-1", "hel"));
    assert_eq!(offline.event_id, "hel-1");
    assert_eq!(offline.ts_ms, START_MS + 33_000);
    assert_eq!(offline.dwell_ms, Some(32_000));
    let last = offline.position.as_ref().unwrap();
    assert_eq!(last.ts_ms, START_MS + 1000);
    let mut shard = Shard::restored(shard.store);
    assert!(shard.tick(100).is_empty(), "it is said once");
    let back = shard.fix(120);
    assert_eq!(back.len(), 1);
    assert_eq!(back[0].r#type, "deviceOnline");
    assert_eq!(back[0].ts_ms, START_MS + 120_000);
}

#[test]
fn an_entry_with_a_delay_raises_only_overdue_alerts_which_have_the_whole_silence() {
    let mut shard = Shard::new();
    shard.fix(1);
    shard.end_connection(2);
    let mut dwells_ms = |after_s: i64| {
        let tick = Body::Tick(log::Tick::default());
        let delayed = log::Entry {
            absence_delay_ms: 20_000,
            ..entry(START_MS + 1000 * after_s, None, tick)
        };
        let mut effects = Vec::new();
        shard.state.apply(delayed, &mut shard.store, &mut effects);
        let dwell_ms = |effect: &Effect| match effect {
            Effect::Event { event, .. } => match &event.body {
                Some(log::event::Body::Alert(alert)) => alert.dwell_ms,
                _ => None,
            },
            _ => None,
        };
        Vec::from_iter(effects.iter().filter_map(dwell_ms))
    };
    assert_eq!(dwells_ms(51), [0; 0]);
    assert_eq!(dwells_ms(52), [51_000]);
}

#[test]
fn a_suppressed_fix_counts_as_activity_of_the_device() {
    let mut shard = Shard::new();
    shard.fix(1);
    let seen = log::SeenDevice {
        device: "bus-1".into(),
        pending: Some(log::Suppressed {
            held: Vec::new(),
            count: 1,
            last: Some(log::Fix {
                ts_ms: START_MS + 500_000,
                lat_e7: 601_700_000,
                lon_e7: 249_400_000,
                ..Default::default()
            }),
            distance_m: 0.0,
            ids: Vec::new(),
            long_ids: Vec::new(),
        }),
    };
    let seen = log::LastSeen {
        devices: vec![seen],
    };
    shard.apply(500, Body::LastSeen(seen));
    assert!(shard.tick(1000).is_empty());
    assert_eq!(kinds(&shard.tick(1100)), ["deviceOffline"]);
    assert_eq!(kinds(&shard.tick(1400)), ["deviceInactive"]);
}

/// A time that is refused, because it is in the future.
const FUTURE_S: i64 = 100_000;

#[test]
fn a_parked_device_is_online_again_with_a_repeated_fix() {
    let mut shard = Shard::new();
    shard.fix(1);
    shard.end_connection(2);
    assert!(shard.send(10, &[1], false).is_empty());
    assert!(shard.tick(100).is_empty(), "it is connected again");
    assert_eq!(kinds(&shard.tick(611)), ["deviceOffline"]);
    for (after_s, times_s) in [(700, vec![1]), (1400, vec![FUTURE_S]), (2100, vec![])] {
        let events = shard.send(after_s, &times_s, false);
        assert_eq!(kinds(&events), ["deviceOnline"], "{times_s:?}");
        assert_eq!(events[0].ts_ms, START_MS + 1000 * after_s);
        assert!(shard.send(after_s + 1, &times_s, false).is_empty());
        assert_eq!(kinds(&shard.tick(after_s + 602)), ["deviceOffline"]);
    }
}

#[test]
fn a_device_that_repeats_its_last_fix_or_sends_refused_ones_is_not_silent() {
    for must_log in [false, true] {
        let mut shard = Shard::new();
        shard.fix(1);
        for (after_s, time_s) in [(300, 1), (600, FUTURE_S), (900, 1)] {
            assert!(shard.send(after_s, &[time_s], must_log).is_empty());
            shard.note_seen(after_s);
            assert!(shard.tick(after_s + 299).is_empty(), "{must_log}");
        }
        assert_eq!(kinds(&shard.tick(1501)), ["deviceOffline"], "{must_log}");
        let last = shard.state.last_fix("bus-1").expect("known");
        assert_eq!(last.ts_ms, START_MS + 1000);
    }
}

#[test]
fn the_end_of_a_run_ends_its_connections() {
    let mut shard = Shard::new();
    shard.fix(1);
    let run = log::DevicesLeft {
        carrier: Some(log::Carrier {
            connection: 0,
            ..CONNECTION
        }),
        devices: vec![],
        on_purpose: false,
    };
    let runs = shard.state.carrying_runs();
    assert!(runs.eq([RUN]));
    shard.apply(5, Body::DevicesLeft(run));
    assert_eq!(shard.state.carrying_runs().count(), 0);
    assert_eq!(shard.tick(35).len(), 1);
}

/// One entry for all devices would hold up the shard's clients.
#[test]
fn the_end_of_a_run_is_reported_in_parts() {
    let mut shard = Shard::new();
    for (device, connection) in [("a", 5), ("b", 5), ("c", 6), ("d", 7)] {
        let carrier = log::Carrier {
            connection,
            ..CONNECTION
        };
        shard.fix_of(device, carrier, 1);
    }
    let (mut after, mut parts) = (Some(String::new()), Vec::new());
    while let Some(behind) = after {
        let is_lost = |run: NodeRun| run == RUN;
        let (ended, last) = shard.state.lost_connections((behind.as_str(), 2), is_lost);
        parts.push(ended.iter().map(|left| left.devices.len()).sum::<usize>());
        for left in ended {
            shard.apply(5, Body::DevicesLeft(left));
        }
        after = last;
    }
    assert_eq!(parts, [2, 2, 0]);
    assert_eq!(shard.state.carrying_runs().count(), 0);
    assert_eq!(shard.tick(35).len(), 4);
}

#[test]
fn a_parked_device_that_sends_just_in_time_is_not_silent_while_the_note_of_it_waits() {
    // A new position at the same place, and one that the device repeats.
    for sent_s in [990, 400] {
        let mut shard = Shard::new();
        shard.fix(1);
        assert_eq!(kinds(&shard.fix(400)), ["deviceStopped"]);
        assert_eq!(shard.send(990, &[sent_s], false), []);
        assert_eq!(shard.tick(1002), []);
        assert_eq!(kinds(&shard.tick(1590)), ["deviceOffline"]);
    }
}
