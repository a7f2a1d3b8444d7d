//! Messages on their way through the leader and the log, as trackers really send them.

use meridian_geo_engine::{Coordinate, Fix, Status, StopRules};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{
    Admission, AdmittedFixes, FenceCatalog, FixVerdict, MemoryStore, NewFixes, ShardState,
};

use crate::support::{START_MS, events_of};

mod repetitions;
mod statements;

/// A shard has format 6 while its cluster has a node of release 0.3.
const LOG_FORMATS: [u32; 2] = [6, 7];

struct Shard {
    state: ShardState,
    store: MemoryStore,
    admission: Admission,
    /// Number of log entries.
    entries: usize,
}

impl Shard {
    fn of_format(log_format: u32) -> Self {
        let store = MemoryStore::default();
        let mut shard = Shard {
            state: ShardState::restore("hel", FenceCatalog::default(), &store),
            store,
            admission: Admission::default(),
            entries: 0,
        };
        let stops = StopRules::default();
        let settings = log::Settings {
            max_future_ms: i64::MAX,
            uses_long_ids: log_format >= 7,
            infers_unseen: log_format >= 7,
            driving: Some(log::DrivingRules {
                ignition: true,
                ..Default::default()
            }),
            offline_after_leaving_ms: Some(30_000),
            stops: Some(log::StopRules {
                radius_m: stops.radius_m,
                after_ms: stops.after_ms,
            }),
            ..*shard.state.settings()
        };
        shard.apply(0, Body::Settings(settings));
        shard
    }

    fn apply(&mut self, after_s: i64, body: Body) -> Vec<event::Body> {
        let events = events_of(&mut self.state, &mut self.store, after_s, body);
        self.state.check();
        events
    }

    /// Handles a message like the leader. Returns the events, and the results without an entry.
    fn send(
        &mut self,
        after_s: i64,
        fixes: Vec<Fix>,
        statuses: Vec<Status>,
    ) -> (Vec<event::Body>, Vec<FixVerdict>) {
        let admitted = self.admit(after_s, fixes, statuses);
        let events = self.settle(after_s, admitted.commands);
        let verdicts = admitted.judged.iter().map(|judged| judged.verdict);
        (events, verdicts.collect())
    }

    fn admit(&mut self, after_s: i64, fixes: Vec<Fix>, statuses: Vec<Status>) -> AdmittedFixes {
        let known = match self.admission.may_repeat(&self.state, "t", &fixes) {
            true => ShardState::ids_in(&self.store, "t"),
            false => Vec::new(),
        };
        let arrival = NewFixes {
            device: "t",
            region: "hel",
            fixes,
            statuses,
            known,
            resend: false,
            is_exactly_once: false,
            must_log: false,
            has_new_carrier: false,
            now_ms: START_MS + 1000 * after_s,
            max_future_ms: 120_000,
        };
        self.admission.admit(&mut self.state, arrival)
    }

    fn settle(&mut self, after_s: i64, commands: Vec<log::Fixes>) -> Vec<event::Body> {
        let mut events = Vec::new();
        for fixes in commands {
            self.entries += 1;
            events.extend(self.apply(after_s, Body::Fixes(Box::new(fixes))));
            self.admission.settled("t");
        }
        events
    }

    fn send_fix(&mut self, after_s: i64, fix: Fix) -> Vec<event::Body> {
        self.send(after_s, vec![fix], Vec::new()).0
    }
}

/// `north_m` metres north of 60° N 25° E.
fn at(north_m: f64) -> Coordinate {
    Coordinate::from_degrees(60.0 + north_m / 111_195.08, 25.0).expect("a place")
}

fn fix(seconds: i64, north_m: f64) -> Fix {
    Fix::new(START_MS + 1000 * seconds, at(north_m))
}

fn sos(fix: Fix) -> Fix {
    Fix {
        alarm: Some("sos".to_owned()),
        ..fix
    }
}

/// Reason, time and place of each alarm.
fn alarms(events: &[event::Body]) -> Vec<(String, i64, Option<f64>)> {
    let alarm = |body: &event::Body| match body {
        event::Body::Alert(alert) if alert.r#type == "alarm" => Some((
            alert.reason.clone().expect("its text"),
            (alert.ts_ms - START_MS) / 1000,
            alert.position.as_ref().map(|position| position.lat_deg),
        )),
        _ => None,
    };
    events.iter().filter_map(alarm).collect()
}

#[test]
fn an_alarm_with_an_impossible_time_is_raised_at_the_last_place() {
    let place = at(500.0).lat_deg();
    let nowhere = Coordinate::from_e7(0, 0).expect("a place");
    for (name, message, ts_s) in [
        ("a clock that is ten minutes fast", fix(800, 500.0), 200),
        (
            "a clock that was never set",
            Fix::new(40_000, at(500.0)),
            200,
        ),
        (
            "0/0 and a clock that was never set",
            Fix::new(0, nowhere),
            200,
        ),
    ] {
        for mut shard in LOG_FORMATS.map(Shard::of_format) {
            shard.send_fix(100, fix(100, 500.0));
            let events = shard.send_fix(200, sos(message.clone()));
            assert_eq!(
                alarms(&events),
                [("sos".to_owned(), ts_s, Some(place))],
                "{name}"
            );
            assert_eq!(
                alarms(&shard.send_fix(201, sos(message.clone()))),
                [],
                "{name}, sent again"
            );
        }
    }
}

#[test]
fn an_alarm_of_a_device_without_any_position_is_raised_once() {
    for log_format in LOG_FORMATS {
        let mut shard = Shard::of_format(log_format);
        let status = Status {
            ts_ms: Some(START_MS + 5_000),
            alarm: Some("sos".to_owned()),
            ..Status::default()
        };
        let events = shard.send(6, Vec::new(), vec![status.clone()]).0;
        assert_eq!(alarms(&events), [("sos".to_owned(), 5, None)]);
        assert_eq!(shard.send(7, Vec::new(), vec![status]).0, []);
        let restored = ShardState::restore("hel", FenceCatalog::default(), &shard.store);
        assert!(!restored.is_news("t", &Status::default(), START_MS));
    }
}

#[test]
fn repeated_positions_change_nothing_however_many_there_are() {
    let cases = [1, 30, 900].map(|per_message| LOG_FORMATS.map(|format| (per_message, format)));
    for (per_message, log_format) in cases.concat() {
        let fixes: Vec<Fix> = (0..900)
            .map(|step| fix(step * 5, 60.0 * step as f64))
            .collect();
        let mut shard = Shard::of_format(log_format);
        let mut count = 0;
        for message in fixes.chunks(per_message) {
            count += shard.send(4500, message.to_vec(), Vec::new()).0.len();
        }
        assert!(count >= 900, "each moves far enough to be reported");
        let odometer_m = shard.state.device("t").expect("known").odometer_m;
        // The node of the leader starts again, and the device repeats all that has no answer.
        shard.state = ShardState::restore("hel", FenceCatalog::default(), &shard.store);
        shard.admission = Admission::default();
        let entries = shard.entries;
        for message in fixes.chunks(per_message) {
            let (events, verdicts) = shard.send(4510, message.to_vec(), Vec::new());
            assert_eq!(events, []);
            assert!(
                verdicts
                    .iter()
                    .all(|verdict| *verdict == FixVerdict::Duplicate),
                "{per_message}"
            );
        }
        assert_eq!(shard.entries, entries, "they need no log entry");
        assert_eq!(
            shard.state.device("t").expect("known").odometer_m,
            odometer_m
        );
    }
}

#[test]
fn repeated_positions_that_were_filtered_are_no_late_ones() {
    for log_format in LOG_FORMATS {
        let mut shard = Shard::of_format(log_format);
        let parked: Vec<Fix> = (0..25).map(|step| fix(step * 10, 0.0)).collect();
        for _ in 0..2 {
            for fix in &parked {
                let events = shard.send_fix(250, fix.clone());
                let is_late = |body: &event::Body| matches!(body, event::Body::Position(position) if position.late);
                assert!(!events.iter().any(is_late));
            }
        }
        assert_eq!(shard.entries, 1);
    }
}

#[test]
fn a_clock_that_begins_anew_does_not_stop_the_device() {
    for log_format in LOG_FORMATS {
        // Seconds since the start of a device without a clock, and one that always says the same.
        for times_ms in [[40_000, 5_000_000, 30_000, 90_000], [946_598_400_000; 4]] {
            let mut shard = Shard::of_format(log_format);
            for (step, ts_ms) in times_ms.into_iter().enumerate() {
                let after_s = 60 * (step as i64 + 1);
                let place = at(1_000.0 * step as f64);
                let (events, verdicts) =
                    shard.send(after_s, vec![Fix::new(ts_ms, place)], Vec::new());
                assert_eq!(verdicts, [FixVerdict::Clocked]);
                assert!(!events.is_empty(), "{ts_ms}");
                let last = shard.state.last_fix("t").expect("known");
                assert_eq!((last.ts_ms, last.at), (START_MS + 1000 * after_s, place));
            }
        }
        // One message keeps the distances between its times.
        let mut shard = Shard::of_format(log_format);
        let fixes = (0..3).map(|step| Fix::new(10_000 * step, at(500.0 * step as f64)));
        shard.send(100, fixes.collect(), Vec::new());
        let trip_m = shard.state.device("t").expect("known").odometer_m;
        assert!((trip_m - 1000.0).abs() < 1.0, "{trip_m}");
    }
}

#[test]
fn a_live_device_whose_clock_loses_years_goes_on_and_stored_positions_stay_late() {
    for log_format in LOG_FORMATS {
        let mut shard = Shard::of_format(log_format);
        shard.send_fix(0, fix(0, 0.0));
        let week_ago = fix(-7 * 24 * 3600, 3_000.0);
        shard.send_fix(10, week_ago);
        assert_eq!(shard.state.last_fix("t").expect("known").at, at(0.0));
        let in_2018 = Fix::new(1_514_764_800_000, at(1_000.0));
        assert_eq!(
            shard.send(60, vec![in_2018], Vec::new()).1,
            [FixVerdict::Clocked]
        );
        assert_eq!(shard.state.last_fix("t").expect("known").at, at(1_000.0));
    }
}

#[test]
fn the_late_loss_of_an_earlier_connection_does_not_wake_a_sleeping_device() {
    for log_format in LOG_FORMATS {
        let mut shard = Shard::of_format(log_format);
        let [earlier, later] = [1, 2].map(|node| log::Carrier {
            node,
            boot: 1,
            connection: 1,
        });
        shard.send_fix(0, fix(0, 0.0));
        for carrier in [earlier, later] {
            let first = log::Fixes {
                device: "t".to_owned(),
                region: "hel".to_owned(),
                carrier: Some(carrier),
                ..Default::default()
            };
            shard.apply(1, Body::Fixes(Box::new(first)));
        }
        for (carrier, on_purpose) in [(later, true), (earlier, false)] {
            let left = log::DevicesLeft {
                carrier: Some(carrier),
                devices: vec!["t".to_owned()],
                on_purpose,
            };
            shard.apply(2, Body::DevicesLeft(left));
        }
        let events = shard.apply(100, Body::Tick(log::Tick::default()));
        // In format 6, all replicas must agree with those of release 0.3.
        assert_eq!(events.len(), usize::from(log_format < 7), "{events:?}");
    }
}

#[test]
fn a_device_that_ends_its_connection_itself_is_not_lost() {
    for log_format in LOG_FORMATS {
        for on_purpose in [true, false] {
            let mut shard = Shard::of_format(log_format);
            let carrier = log::Carrier {
                node: 1,
                boot: 1,
                connection: 1,
            };
            shard.send_fix(0, fix(0, 0.0));
            let first = log::Fixes {
                device: "t".to_owned(),
                region: "hel".to_owned(),
                carrier: Some(carrier),
                ..Default::default()
            };
            shard.apply(1, Body::Fixes(Box::new(first)));
            let left = log::DevicesLeft {
                carrier: Some(carrier),
                devices: vec!["t".to_owned()],
                on_purpose,
            };
            shard.apply(2, Body::DevicesLeft(left));
            let events = shard.apply(100, Body::Tick(log::Tick::default()));
            assert_eq!(events.len(), usize::from(!on_purpose), "{events:?}");
        }
    }
}
