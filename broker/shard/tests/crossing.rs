//! A device that publishes to several regions: however its track is split, the events are those of
//! a device in one region.

use meridian_geo_engine::Residence;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self, event};
use meridian_shard::{
    Admission, Effect, FenceCatalog, MemoryStore, NewFixes, Reply, ShardState, fix_from_log,
};
use proptest::prelude::*;

use crate::support::{self, entry, events_of};

const DEVICE: &str = "truck";
const START_MS: i64 = 1_800_000_000_000;

struct Shard {
    state: ShardState,
    store: MemoryStore,
    admission: Admission,
    /// Bodies of all events.
    events: Vec<event::Body>,
    /// The last steps of all crossings from this shard.
    settlements: Vec<Body>,
}

impl Shard {
    fn new(name: &str, settings: log::Settings) -> Shard {
        let store = MemoryStore::default();
        let mut shard = Shard {
            state: ShardState::restore(name, FenceCatalog::default(), &store),
            store,
            admission: Admission::default(),
            events: Vec::new(),
            settlements: Vec::new(),
        };
        shard.put_fence(1, "depot", r#""dwell_s":20"#);
        shard.apply(Body::Settings(settings));
        shard
    }

    /// Puts a fence around the depot, as the next revision of the fences.
    fn put_fence(&mut self, revision: u64, id: &str, properties: &str) {
        let fence = format!(
            r#"{{"type":"Feature","id":"{id}","properties":{{"radius_m":300,{properties}}},
            "geometry":{{"type":"Point","coordinates":[25.0,60.0]}}}}"#
        );
        self.apply(Body::PutFences(log::PutFences {
            revision,
            upserts: vec![log::FenceRecord {
                id: id.to_owned(),
                feature_json: fence,
                rev: revision,
                extended: true,
            }],
            ..Default::default()
        }));
    }

    fn apply(&mut self, command: Body) -> Reply {
        let entry = entry(START_MS, None, command);
        let mut effects = Vec::new();
        let applied = self.state.apply(entry, &mut self.store, &mut effects);
        self.state.check();
        let body = |effect| match effect {
            Effect::Event { event, .. } => event.body.clone(),
            _ => None,
        };
        self.events.extend(effects.into_iter().filter_map(body));
        applied.replies.into_iter().next().expect("a reply")
    }

    /// Handles a publish like the leader. Returns the number of log entries.
    fn publish(&mut self, region: &str, fixes: &[log::Fix]) -> usize {
        let admitted = self.admission.admit(
            &mut self.state,
            NewFixes {
                device: DEVICE,
                region,
                fixes: fixes.iter().filter_map(fix_from_log).collect(),
                statuses: Vec::new(),
                known: Vec::new(),
                resend: false,
                is_exactly_once: false,
                must_log: false,
                has_new_carrier: false,
                now_ms: START_MS + 1_000_000,
                max_future_ms: 120_000,
            },
        );
        let entries = admitted.commands.len();
        for fixes in admitted.commands {
            assert_eq!(self.apply(Body::Fixes(Box::new(fixes))), Reply::Done);
            self.admission.settled(DEVICE);
        }
        entries
    }

    fn repeat_settlements(&mut self) {
        for settle in self.settlements.clone() {
            assert_eq!(self.apply(settle), Reply::Done);
        }
    }

    /// Kind, second and reason of the alerts about one fence.
    fn alerts_of(&self, fence: &str) -> Vec<String> {
        let text = |body: &event::Body| match body {
            event::Body::Alert(alert) if alert.fence.as_ref().is_some_and(|of| of.id == fence) => {
                let second = (alert.ts_ms - START_MS) / 1000;
                let reason = alert.reason.as_deref().unwrap_or("-");
                Some(format!("{} {second} {reason}", alert.r#type))
            }
            _ => None,
        };
        self.events.iter().filter_map(text).collect()
    }

    /// The positions and alerts of the device, without shard and region. Sums of distances may
    /// differ in their last digits, because a suppressed part is added at once.
    fn texts(&self) -> Vec<String> {
        let text = |body: &event::Body| match body {
            event::Body::Position(position) => Some(format!(
                "{:?} {:?} {:?} {:.3} {:?} {} {}",
                position.position,
                position.distance_m,
                position.speed_calc_mps,
                position.odometer_calc_m,
                position.fences,
                position.suppressed,
                position.late
            )),
            event::Body::Alert(alert) => Some(format!(
                "{} {} {:?} {:?}",
                alert.r#type, alert.ts_ms, alert.dwell_ms, alert.previous
            )),
            _ => None,
        };
        self.events.iter().filter_map(text).collect()
    }
}

/// A move of the device to another shard, in the steps of the nodes.
struct Crossing {
    moves: u64,
    erasures: u64,
    former: String,
    region: String,
}

impl Crossing {
    /// The first step, in the old shard. Returns `None` if the device is not there.
    fn release(from: &mut Shard, to: &Shard, region: &str) -> Option<Crossing> {
        let Residence::Here {
            moves,
            region: former,
            ..
        } = from.state.residence(DEVICE)
        else {
            return None;
        };
        let former = former.to_owned();
        let erasures = to.state.erasures();
        let pending = from.admission.release(DEVICE);
        let release = Body::ReleaseDevice(log::ReleaseDevice {
            device: DEVICE.to_owned(),
            moves,
            to: to.state.shard().to_owned(),
            pending,
            region: region.to_owned(),
            again: false,
            erasures,
        });
        assert_eq!(from.apply(release), Reply::Done);
        from.admission.settled(DEVICE);
        Some(Crossing {
            moves,
            erasures,
            former,
            region: region.to_owned(),
        })
    }

    /// The second step, for the new shard.
    fn arrival(&self, from: &Shard) -> Body {
        let Residence::Released {
            state: Some(state), ..
        } = from.state.residence(DEVICE)
        else {
            panic!("it was released");
        };
        Body::TakeDevice(log::TakeDevice {
            device: DEVICE.to_owned(),
            moves: self.moves + 1,
            state: state.to_vec().into(),
            region: self.region.clone(),
            retained: from.state.retained_position(&self.former, DEVICE).cloned(),
            erasures: self.erasures,
        })
    }

    fn take(&self, from: &Shard, to: &mut Shard) {
        let take = self.arrival(from);
        assert_eq!(to.apply(take.clone()), Reply::Done);
        assert_eq!(
            to.apply(take),
            Reply::Duplicate,
            "another node may bring it too"
        );
    }

    /// The last steps, in the old shard: the retained position goes first, and the state later.
    fn settlements(&self) -> [Body; 2] {
        [true, false].map(|keeps_state| {
            Body::SettleDevice(log::SettleDevice {
                device: DEVICE.to_owned(),
                moves: self.moves,
                region: self.former.clone(),
                keeps_state,
                erasures: self.erasures,
            })
        })
    }
}

/// Moves the device from one shard to the other. Meanwhile, both repeat the last steps of all
/// earlier crossings.
fn cross(from: &mut Shard, to: &mut Shard, region: &str) {
    let Some(crossing) = Crossing::release(from, to, region) else {
        return;
    };
    from.repeat_settlements();
    crossing.take(from, to);
    to.repeat_settlements();
    from.settlements.extend(crossing.settlements());
    from.repeat_settlements();
}

fn settings() -> log::Settings {
    log::Settings {
        min_distance_m: 50.0,
        max_silence_ms: Some(60_000),
        max_speed_mps: Some(100.0),
        max_future_ms: i64::MAX,
        ..Default::default()
    }
}

/// Degrees east of the depot, in 1e-4: 5.6 m each.
fn fix(second: i64, east_e4: i32) -> log::Fix {
    log::Fix {
        ts_ms: START_MS + 1000 * second,
        lat_e7: 600_000_000,
        lon_e7: 250_000_000 + 1000 * east_e4,
        ..Default::default()
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(200) })]

    #[test]
    fn any_split_of_a_track_into_regions_gives_the_events_of_one(
        steps in prop::collection::vec((1_i64..30, -80_i32..80, any::<bool>(), 0_u8..10), 1..60),
        loses_leaders: bool,
    ) {
        // A new leader does not know the fixes that changed nothing, so each accepted one must
        // change something: it is reported after a silence of 1 ms.
        let max_silence_ms = Some(if loses_leaders { 1 } else { 60_000 });
        let settings = || log::Settings { max_silence_ms, max_speed_mps: Some(40.0), ..settings() };
        let mut whole = Shard::new("whole", settings());
        let mut parts = [Shard::new("north", settings()), Shard::new("south", settings())];
        let (mut here, mut second, mut texts) = (0, 0, Vec::new());
        for (pause, east_e4, is_south, lateness) in steps {
            if loses_leaders {
                parts[here].admission = Admission::default();
            }
            second += pause;
            // One fix in ten is late.
            let at = if lateness == 0 { second - 20 } else { second };
            let fix = fix(at, east_e4);
            whole.publish("all", std::slice::from_ref(&fix));
            let there = usize::from(is_south);
            let region = ["north", "south"][there];
            if there != here {
                let [north, south] = &mut parts;
                match there {
                    0 => cross(south, north, region),
                    _ => cross(north, south, region),
                }
                here = there;
            }
            let before = parts[here].texts().len();
            parts[here].publish(region, &[fix]);
            texts.extend(parts[here].texts().drain(before..));
        }
        prop_assert_eq!(texts, whole.texts());
        let retained = parts.iter().flat_map(|shard| {
            ["north", "south"].map(|region| shard.state.retained_position(region, DEVICE).is_some())
        });
        prop_assert_eq!(retained.filter(|is_there| *is_there).count(), 1);
    }
}

/// The leader of the north fails after the first crossing, so the last steps of that crossing are
/// logged during the third one.
#[test]
fn a_late_step_of_an_earlier_crossing_does_not_clear_the_last_position() {
    let [mut north, mut south] = ["north", "south"].map(|name| Shard::new(name, settings()));
    north.publish("north", &[fix(0, 0)]);
    let retained = |shard: &Shard, region: &str| {
        let position = shard.state.retained_position(region, DEVICE);
        position.map(|position| position.event_id.clone())
    };
    let reported = retained(&north, "north");
    assert!(reported.is_some());

    let first = Crossing::release(&mut north, &south, "south").expect("the device is there");
    first.take(&north, &mut south);
    cross(&mut south, &mut north, "north");
    let third = Crossing::release(&mut north, &south, "south").expect("the device is back");
    for late in first.settlements() {
        north.apply(late);
        assert_eq!(retained(&north, "north"), reported);
    }
    third.take(&north, &mut south);
    assert_eq!(retained(&south, "south"), reported);

    for settle in third.settlements() {
        north.apply(settle);
        assert_eq!(retained(&north, "north"), None);
    }
    assert_eq!(north.state.positions().len(), 0);
    assert_eq!(south.state.positions().len(), 1);
}

/// The node that moves the device fails before the last steps of the first crossing.
#[test]
fn a_device_that_returns_to_another_region_leaves_no_position_in_the_former_one() {
    let [mut north, mut south] = ["north", "south"].map(|name| Shard::new(name, settings()));
    north.publish("north", &[fix(0, 0)]);
    let first = Crossing::release(&mut north, &south, "south").expect("the device is there");
    first.take(&north, &mut south);
    cross(&mut south, &mut north, "north-east");
    let retained = ["north", "north-east"].map(|region| {
        let position = north.state.retained_position(region, DEVICE);
        position.is_some()
    });
    assert_eq!(retained, [false, true]);
}

/// A node that was cut off sends its steps after the device was deleted, and created again.
#[test]
fn a_late_step_does_not_bring_a_deleted_device_back_or_touch_its_successor() {
    let [mut north, mut south] = ["north", "south"].map(|name| Shard::new(name, settings()));
    north.publish("north", &[fix(0, 0)]);
    let first = Crossing::release(&mut north, &south, "south").expect("the device is there");
    let arrival = first.arrival(&north);
    for shard in [&mut north, &mut south] {
        shard.apply(Body::ForgetDevices(log::ForgetDevices {
            devices: vec![DEVICE.to_owned()],
            inputs: Vec::new(),
        }));
        shard.apply(Body::EraseQueued(log::EraseQueued {
            refuse_earlier: true,
            ..Default::default()
        }));
    }
    assert_eq!(south.apply(arrival), Reply::Stale);
    assert_eq!(south.state.residence(DEVICE), Residence::Unknown);

    north.publish("north", &[fix(100, 0)]);
    let second = Crossing::release(&mut north, &south, "south").expect("the device is there");
    for late in first.settlements() {
        north.apply(late);
    }
    second.take(&north, &mut south);
    assert!(south.state.retained_position("south", DEVICE).is_some());
    assert_eq!(south.state.positions().len(), 1);
}

/// A shard that was added later has counted fewer deletions than the others.
#[test]
fn a_late_step_keeps_the_position_of_a_new_device_on_its_way_to_a_newer_shard() {
    let [mut north, mut south, mut east] =
        ["north", "south", "east"].map(|name| Shard::new(name, settings()));
    let deletion = Body::EraseQueued(log::EraseQueued {
        refuse_earlier: true,
        ..Default::default()
    });
    south.apply(deletion.clone());
    south.apply(deletion.clone());
    north.publish("north", &[fix(0, 0)]);
    let first = Crossing::release(&mut north, &south, "south").expect("the device is there");
    north.apply(Body::ForgetDevices(log::ForgetDevices {
        devices: vec![DEVICE.to_owned()],
        inputs: Vec::new(),
    }));
    east.apply(deletion);

    north.publish("north", &[fix(100, 0)]);
    let second = Crossing::release(&mut north, &east, "east").expect("the device is there");
    for late in first.settlements() {
        north.apply(late);
    }
    second.take(&north, &mut east);
    assert!(east.state.retained_position("east", DEVICE).is_some());
}

/// The node that moved the device to the region repeats this later.
#[test]
fn a_late_change_of_the_region_does_not_move_a_device_that_has_moved_since() {
    let mut shard = Shard::new("fi", settings());
    let enters = |region: &str, second: i64| {
        Body::SetRegion(log::SetRegion {
            device: DEVICE.to_owned(),
            region: region.to_owned(),
            last_ms: START_MS + 1000 * second,
        })
    };
    shard.publish("hel", &[fix(0, 0)]);
    assert_eq!(shard.apply(enters("esp", 0)), Reply::Done);
    shard.publish("esp", &[fix(60, 20)]);
    assert_eq!(shard.apply(enters("hel", 60)), Reply::Done);
    assert_eq!(shard.apply(enters("esp", 0)), Reply::Duplicate);
    assert!(shard.state.retained_position("hel", DEVICE).is_some());
    assert!(shard.state.retained_position("esp", DEVICE).is_none());
}

#[test]
fn a_device_that_goes_to_another_shard_leaves_the_fences_of_its_former_region() {
    // Degrees east in 1e-4, as in `fix`: 80 is outside.
    for (east_e4, reason) in [(0, "region_changed"), (80, "-")] {
        let [mut north, mut south] = ["north", "south"].map(|name| {
            let mut shard = Shard::new(name, settings());
            shard.put_fence(2, "yard", r#""regions":["north"]"#);
            shard
        });
        north.publish("north", &[fix(10, 0)]);
        // A late fix changes no visit, and the device returns after it.
        cross(&mut north, &mut south, "south");
        south.publish("south", &[fix(5, 0)]);
        cross(&mut south, &mut north, "north");
        north.publish("north", &[fix(20, 20)]);
        assert_eq!(north.alerts_of("yard"), ["geofenceEnter 10 -"]);

        cross(&mut north, &mut south, "south");
        south.publish("south", &[fix(60, east_e4)]);
        south.publish("south", &[fix(120, 20)]);
        let expected = [format!("geofenceExit 60 {reason}")];
        assert_eq!(south.alerts_of("yard"), expected);
        cross(&mut south, &mut north, "north");
        north.publish("north", &[fix(180, 0)]);
        let enters = ["geofenceEnter 10 -", "geofenceEnter 180 -"];
        assert_eq!(north.alerts_of("yard"), enters);
    }
}

#[test]
fn a_parked_device_leaves_the_fences_of_its_former_region_in_the_same_shard() {
    let mut shard = Shard::new("fi", settings());
    shard.put_fence(2, "yard", r#""regions":["north"]"#);
    shard.publish("north", &[fix(0, 0)]);
    assert_eq!(shard.publish("north", &[fix(1, 0)]), 0, "nothing changes");
    let set = log::SetRegion {
        device: DEVICE.to_owned(),
        region: "south".to_owned(),
        last_ms: START_MS,
    };
    assert_eq!(shard.apply(Body::SetRegion(set)), Reply::Done);
    assert_eq!(shard.publish("south", &[fix(2, 0)]), 1, "it leaves a fence");
    let expected = ["geofenceEnter 0 -", "geofenceExit 2 region_changed"];
    assert_eq!(shard.alerts_of("yard"), expected);
}

/// The new shard has reviewed its devices before this one arrives.
#[test]
fn a_device_leaves_a_fence_that_is_removed_while_it_changes_its_shard() {
    let [mut north, mut south] = ["north", "south"].map(|name| Shard::new(name, settings()));
    north.publish("north", &[fix(0, 0)]);
    let crossing = Crossing::release(&mut north, &south, "south").expect("the device is there");
    south.apply(Body::PutFences(log::PutFences {
        revision: 2,
        removes: vec!["depot".to_owned()],
        seed: true,
        ..Default::default()
    }));
    south.apply(Body::ReviewDevices(log::ReviewDevices {
        devices: Vec::new(),
        done: true,
    }));
    crossing.take(&north, &mut south);
    south.publish("south", &[fix(10, 0)]);
    assert_eq!(south.alerts_of("depot"), ["geofenceExit 10 fence_removed"]);
}

#[test]
fn consistent_fixes_are_accepted_against_an_outlier() {
    let wild = log::Fix {
        lat_e7: 0,
        lon_e7: 0,
        ..fix(0, 0)
    };
    let enters = |shard: &Shard| {
        let alerts = shard.events.iter().filter_map(|body| match body {
            event::Body::Alert(alert) => Some((alert.r#type.clone(), alert.ts_ms - START_MS)),
            _ => None,
        });
        alerts.collect::<Vec<_>>()
    };
    let expected = [("geofenceEnter", 10_000), ("geofenceDwell", 30_000)];
    let expected = expected.map(|(kind, ts_ms)| (kind.to_owned(), ts_ms));
    // One by one: the third fix confirms the two before it.
    let mut shard = Shard::new("hel", settings());
    for fix in [wild.clone(), fix(10, 0), fix(20, 0)] {
        shard.publish("hel", &[fix]);
    }
    assert_eq!(enters(&shard), []);
    assert_eq!(shard.state.outliers(DEVICE).len(), 2);
    shard.publish("hel", &[fix(30, 20)]);
    assert_eq!(enters(&shard), expected);
    let last = shard.state.last_fix(DEVICE).expect("known");
    assert_eq!(last.ts_ms, START_MS + 30_000);
    // All in one publish.
    let mut shard = Shard::new("hel", settings());
    let fixes = [
        &[wild.clone()][..],
        &[10, 20, 30, 40].map(|second| fix(second, 0)),
    ]
    .concat();
    shard.publish("hel", &fixes);
    assert_eq!(enters(&shard), expected);
    // One wild fix among good ones changes nothing.
    let mut shard = Shard::new("hel", settings());
    let wild = log::Fix {
        ts_ms: START_MS + 15_000,
        ..wild
    };
    shard.publish("hel", &[fix(10, 0)]);
    for fix in [wild.clone(), fix(20, 1), wild.clone(), fix(30, 2)] {
        shard.publish("hel", &[fix]);
    }
    assert_eq!(enters(&shard), expected);
    // The next leader must know an outlier, but not how often it came.
    let later = log::Fix {
        ts_ms: START_MS + 40_000,
        ..wild
    };
    let entries = [(); 3].map(|()| shard.publish("hel", std::slice::from_ref(&later)));
    assert_eq!(entries, [1, 0, 0]);
}

#[test]
fn devices_of_one_name_in_two_regions_are_two_if_that_is_set() {
    let mut shard = Shard::new(
        "default-0",
        log::Settings {
            devices_by_region: true,
            ..settings()
        },
    );
    let distant = log::Fix {
        lat_e7: 0,
        ..fix(1, 0)
    };
    for (region, fix) in [("ann", fix(0, 0)), ("bob", distant)] {
        let fixes = log::Fixes {
            device: DEVICE.to_owned(),
            region: region.to_owned(),
            fixes: vec![fix],
            ..Default::default()
        };
        assert_eq!(shard.apply(Body::Fixes(Box::new(fixes))), Reply::Done);
    }
    assert_eq!(shard.state.positions().len(), 2);
    for (key, lat_e7) in [("ann/truck", 600_000_000), ("bob/truck", 0)] {
        assert_eq!(
            shard.state.last_fix(key).expect("known").at.lat_e7(),
            lat_e7
        );
    }
    // Each device keeps its state when the setting is off again.
    shard.apply(Body::Settings(settings()));
    shard.publish("ann", &[fix(10, 60)]);
    let texts = shard.texts();
    assert!(
        texts.last().expect("told").starts_with("geofenceExit"),
        "{texts:?}"
    );
}

/// Seconds from the start of [`events_of`] to that of these tests, which is at 8:00.
const START_S: i64 = (START_MS - support::START_MS) / 1000;

/// A shard whose device has parked for ten minutes, and then got the region `south` without a fix
/// there. The fence `yard` has these properties.
fn parked_in_the_south(properties: &str) -> Shard {
    let settings = log::Settings {
        stops: Some(log::StopRules {
            radius_m: 50.0,
            after_ms: 60_000,
        }),
        infers_unseen: true,
        ..settings()
    };
    let mut shard = Shard::new("fi", settings);
    shard.put_fence(2, "yard", properties);
    shard.publish("north", &[fix(0, 0)]);
    let tick = Body::Tick(log::Tick::default());
    events_of(&mut shard.state, &mut shard.store, START_S + 600, tick);
    let set = log::SetRegion {
        device: DEVICE.to_owned(),
        region: "south".to_owned(),
        last_ms: START_MS,
    };
    assert_eq!(shard.apply(Body::SetRegion(set)), Reply::Done);
    shard
}

/// Checks that a replica which starts now has the same events as `shard` in the next hours.
fn assert_restored_replica_agrees(shard: &mut Shard) {
    let mut store = shard.store.clone();
    let mut restored = ShardState::restore("fi", FenceCatalog::default(), &store);
    for hour in 1..6 {
        let after_s = START_S + 3600 * hour;
        let tick = || Body::Tick(log::Tick::default());
        let events = events_of(&mut shard.state, &mut shard.store, after_s, tick());
        assert_eq!(
            events_of(&mut restored, &mut store, after_s, tick()),
            events
        );
        shard.events.extend(events);
    }
}

#[test]
fn a_restored_replica_reports_the_exit_of_a_silent_device_from_a_fence_of_its_former_region() {
    let mut shard = parked_in_the_south(r#""regions":["north"],"dwell_s":1800"#);
    assert_restored_replica_agrees(&mut shard);
    let exit = shard.alerts_of("yard").pop().unwrap();
    assert!(exit.starts_with("geofenceExit"), "{exit}");
}

#[test]
fn the_hours_of_a_fence_in_the_new_region_of_a_silent_device_count_on_all_replicas() {
    let yard = r#""regions":["south"],"schedule":{"hours":["11:00-23:00"]}"#;
    let mut shard = parked_in_the_south(yard);
    assert_restored_replica_agrees(&mut shard);
    assert_eq!(shard.alerts_of("yard").len(), 1);
}
