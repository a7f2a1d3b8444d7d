//! The recorded traces, whole and from a device that keeps positions.
//!
//! `MERIDIAN_LONG=1` takes all devices of each trace. `--nocapture` shows the savings.
#![allow(clippy::print_stdout, reason = "figures for runs by hand")]

use std::collections::BTreeMap;

use meridian_geo_engine::Fix;
use meridian_proto::v1;
use prost::Message as _;

use super::{DEVICE, Incident, Journey, circle};
use crate::history::any_order::{AUSTIN, is_long, read_fences, read_trace, sorted};

/// An estimate for a message without its payload: MQTT, TLS, TCP and the acknowledgements.
const MESSAGE_BYTES: usize = 242;
/// The properties `hold` and `quiet` at their longest.
const HOLD_BYTES: usize = 32;

#[derive(Default)]
struct Traffic {
    messages: usize,
    bytes: usize,
    alerts: usize,
}

impl Traffic {
    fn add(&mut self, journey: &Journey) {
        let each = MESSAGE_BYTES + if journey.hold_s > 0 { HOLD_BYTES } else { 0 };
        let sizes = journey
            .messages
            .iter()
            .map(|fixes| each + compact_bytes(fixes));
        self.messages += journey.messages.len();
        self.bytes += sizes.sum::<usize>();
        self.alerts += journey.fleet.alerts(DEVICE).len();
    }
}

fn compact_bytes(fixes: &[Fix]) -> usize {
    let measures = |fix: &Fix| v1::CompactPosition {
        speed_cmps: fix.speed_mps.map(|mps| (mps * 100.0) as u32),
        course_ddeg: fix.course_deg.map(|deg| (deg * 10.0) as u32),
        accuracy_dm: fix.accuracy_m.map(|metres| (metres * 10.0) as u32),
        ..Default::default()
    };
    let first = v1::CompactPosition {
        ts_ms: fixes[0].ts_ms.unsigned_abs(),
        lat_e7: fixes[0].at.lat_e7(),
        lon_e7: fixes[0].at.lon_e7(),
        ..measures(&fixes[0])
    };
    if fixes.len() == 1 {
        return first.encoded_len();
    }
    let later = fixes.windows(2).map(|pair| v1::CompactPosition {
        ts_delta_ms: pair[1].ts_ms - pair[0].ts_ms,
        lat_delta_e7: i64::from(pair[1].at.lat_e7()) - i64::from(pair[0].at.lat_e7()),
        lon_delta_e7: i64::from(pair[1].at.lon_e7()) - i64::from(pair[0].at.lon_e7()),
        ..measures(&pair[1])
    });
    let positions = std::iter::once(first).chain(later).collect();
    v1::CompactPositionBatch { positions }.encoded_len()
}

/// Fences appear, move and vanish on the way of a device, several times within one hold.
fn incidents(fixes: &[Fix], seed: u64) -> Vec<(i64, Incident)> {
    let properties = [
        "",
        r#","announce":true"#,
        r#","dwell_s":30"#,
        r#","min_samples":2,"hysteresis_m":20"#,
        r#","speed_limit_mps":1"#,
    ];
    let (mut random, mut incidents) = (fastrand::Rng::with_seed(seed), Vec::new());
    for stretch in fixes.chunks(50) {
        let near = &stretch[random.usize(..stretch.len())..];
        let mut at_ms = near[0].ts_ms;
        for _ in 0..3 {
            let around = &near[random.usize(..near.len().min(8))];
            let (id, more) = (random.choice(["site", "works"]), random.choice(properties));
            let added = circle(id.unwrap(), around, random.u32(20..400), more.unwrap());
            at_ms += random.i64(1..60_000);
            incidents.push((at_ms, Incident::Fences(vec![added])));
        }
        incidents.push((at_ms + 1, Incident::Failover));
    }
    incidents.sort_by_key(|(at_ms, _)| *at_ms);
    incidents
}

/// No position that raises an alert was kept.
fn assert_alerts_come_at_once(journey: &Journey, whole: &Journey, what: &str) {
    let times = |journey: &Journey| {
        let alerts = journey.fleet.alerts(DEVICE).into_iter();
        let by_fix =
            alerts.filter(|it| it.position.as_ref().is_some_and(|at| at.ts_ms == it.ts_ms));
        Vec::from_iter(by_fix.map(|it| (it.ts_ms, it.r#type, it.received_ts_ms)))
    };
    for (found, right) in times(journey).into_iter().zip(times(whole)) {
        assert_eq!(found, right, "{what}");
    }
}

fn is_the_same_with_holds(trace: &str, fences: &[&str]) {
    let (fences, mut traffic) = (read_fences(fences), BTreeMap::<u32, Traffic>::new());
    let (devices_max, fixes_max) = if is_long() {
        (usize::MAX, usize::MAX)
    } else {
        (2, 400)
    };
    let _keeps_fences_parsed = Journey::begin(0, &fences, 0);
    for (seed, (device, fixes)) in (1..).zip(read_trace(trace)).take(devices_max) {
        let (mut fixes, what) = (sorted(&fixes), format!("{trace}, {device}"));
        fixes.truncate(fixes_max);
        let drive = |hold_s, incidents: &[_]| {
            Journey::begin(fixes[0].ts_ms, &fences, hold_s).drive(&fixes, incidents)
        };
        let whole = drive(0, &[]);
        traffic.entry(0).or_default().add(&whole);
        for hold_s in [60, 300] {
            let obeying = drive(hold_s, &[]);
            obeying.assert_same_as(&whole, &what);
            assert_alerts_come_at_once(&obeying, &whole, &what);
            traffic.entry(hold_s).or_default().add(&obeying);
        }
        let incidents = incidents(&fixes, seed);
        drive(300, &incidents).assert_same_as(&drive(0, &incidents), &format!("{what}, incidents"));
    }
    let Traffic {
        messages,
        bytes,
        alerts,
    } = traffic[&0];
    let saved = |part: usize, all: usize| 100.0 - 100.0 * part as f64 / all as f64;
    for (hold_s, sent) in traffic.range(1..) {
        println!(
            "{trace}, {messages} positions, {alerts} alerts: hold={hold_s} saves {:.0} % of the \
             messages and {:.0} % of the bytes",
            saved(sent.messages, messages),
            saved(sent.bytes, bytes)
        );
    }
    assert!(
        traffic[&300].messages < messages,
        "{trace}: nothing was kept"
    );
}

#[test]
fn phones() {
    is_the_same_with_holds("helsinki_quick", &["helsinki"]);
}

#[test]
fn buses_of_one_route() {
    is_the_same_with_holds("liverpool_bus", &["liverpool"]);
}

#[test]
fn buses_of_a_city() {
    is_the_same_with_holds("austin_bus", &AUSTIN);
}

#[test]
fn buses_of_a_feed_with_repetitions() {
    is_the_same_with_holds("austin_dups", &AUSTIN);
}

#[test]
fn buses_with_long_pauses() {
    is_the_same_with_holds("austin_raworder", &AUSTIN);
}

#[test]
fn gaps_jitter_and_outliers() {
    is_the_same_with_holds("austin_disorder", &AUSTIN);
}

#[test]
fn poles_and_the_antimeridian() {
    is_the_same_with_holds("edge_synthetic", &["world"]);
}
