//! Entries that release 0.1 has left in a log. A replay must give the events that its sinks got.

use meridian_geo_engine::Fence;
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{FenceCatalog, MemoryStore, ShardState};

use crate::support::{START_MS, alerts_of};

/// Properties that release 0.1 does not know. It accepts and ignores them.
const NEW_PROPERTIES: [&str; 6] = [
    r#""announce":true"#,
    r#""confirm_s":600"#,
    r#""crossed_within_m":50000"#,
    r#""max_accuracy_m":30"#,
    r#""schedule":{"hours":["Mon 00:00-00:01"]}"#,
    r#""speed_limit_after_s":60"#,
];

/// A circle of 300 m around 60° N 25° E.
fn yard(properties: &str) -> String {
    format!(
        r#"{{"type":"Feature","id":"yard","properties":{{"radius_m":300,"speed_limit_mps":10{properties}}},
            "geometry":{{"type":"Point","coordinates":[25.0,60.0]}}}}"#
    )
}

struct Shard {
    state: ShardState,
    store: MemoryStore,
    /// Time, kind and reason of all alerts about a fence.
    alerts: Vec<String>,
}

impl Shard {
    fn apply(&mut self, after_s: i64, body: Body) {
        for alert in alerts_of(&mut self.state, &mut self.store, after_s, body) {
            if alert.fence.is_some() {
                let reason = alert.reason.as_deref().unwrap_or("-");
                self.alerts
                    .push(format!("{after_s} {} {reason}", alert.r#type));
            }
        }
    }

    /// Replaces all fences as release 0.1 does: without `extended` and `seed`.
    fn replace_fences(&mut self, after_s: i64, feature_json: Option<String>) {
        let revision = self.state.fences().revision + 1;
        let record = |feature_json| log::FenceRecord {
            id: "yard".to_owned(),
            feature_json,
            rev: revision,
            extended: false,
        };
        let put = log::PutFences {
            revision,
            upserts: feature_json.map(record).into_iter().collect(),
            replace_all: true,
            ..Default::default()
        };
        self.apply(after_s, Body::PutFences(put));
    }

    /// Applies a vague fix `north_e7` units north of the centre of the yard.
    fn fix(&mut self, after_s: i64, north_e7: i32, speed_mps: f64) {
        let fix = log::Fix {
            ts_ms: START_MS + 1000 * after_s,
            lat_e7: 600_000_000 + north_e7,
            lon_e7: 250_000_000,
            speed_mps: Some(speed_mps),
            accuracy_m: Some(500.0),
            ..Default::default()
        };
        let fixes = log::Fixes {
            device: "truck".to_owned(),
            region: "hel".to_owned(),
            fixes: vec![fix],
            ..Default::default()
        };
        self.apply(after_s, Body::Fixes(Box::new(fixes)));
    }
}

#[test]
fn a_fence_of_release_0_1_is_judged_as_that_release_does() {
    let store = MemoryStore::default();
    let mut shard = Shard {
        state: ShardState::restore("hel", FenceCatalog::default(), &store),
        store,
        alerts: Vec::new(),
    };
    let all_new = format!(",{}", NEW_PROPERTIES.join(","));
    let (present, others) = (
        yard(&all_new),
        yard(&format!(r#"{all_new},"devices":["bus-*"]"#)),
    );
    shard.fix(0, 0, 0.0);
    shard.replace_fences(1, Some(present.clone()));
    shard.fix(600, 0, 20.0);
    shard.fix(1200, 0, 0.0);
    // The fence excludes the device, and is then removed, while the device is inside.
    shard.replace_fences(1201, Some(others));
    shard.fix(1800, 0, 0.0);
    shard.replace_fences(1801, Some(present.clone()));
    shard.fix(2400, 0, 0.0);
    shard.replace_fences(2401, None);
    shard.fix(3000, 0, 0.0);
    shard.replace_fences(3001, Some(present));
    // The device passes the fence between two fixes outside.
    shard.fix(3600, -1_000_000, 0.0);
    shard.fix(4200, 1_000_000, 0.0);
    shard.fix(4800, 0, 20.0);
    assert_eq!(
        shard.alerts,
        [
            "600 geofenceEnter -",
            "600 deviceOverspeed -",
            "2400 geofenceEnter -",
            "4800 geofenceEnter -",
            "4800 deviceOverspeed -",
        ]
    );
}

#[test]
fn a_fence_with_a_property_that_release_0_1_ignores_is_new_in_kind() {
    assert!(!Fence::is_new_in_kind(&yard("")));
    for property in NEW_PROPERTIES {
        let fence = yard(&format!(",{property}"));
        assert!(Fence::from_geojson(&fence, 1).is_ok(), "{property}");
        assert!(Fence::is_new_in_kind(&fence), "{property}");
    }
}
