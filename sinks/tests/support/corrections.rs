//! Corrections and figures for the tests of the sinks. All are about `truck-2` or `depot-3`.

use meridian_proto::v1::{Alert, Correction, Figures};
use meridian_sinks::{Content, Event, Record};

use super::{TS_MS, record, taken_at_ms};

/// Returns the alert `s-2` with a time `later_s` seconds after its first one.
pub fn entry(later_s: i64) -> Alert {
    let Event::Alert(alert) = record("s", 2).event else {
        panic!("every third event is an alert")
    };
    Alert {
        ts_ms: TS_MS + later_s * 1000,
        ..alert
    }
}

pub fn at(shard: &str, offset: u64, content: Content) -> Record {
    Record {
        shard: shard.into(),
        offset,
        at_ms: taken_at_ms(offset),
        content,
    }
}

/// Returns a correction. A higher offset has a later time, also in another shard.
pub fn correction(shard: &str, offset: u64, before: Option<Alert>, alert: Option<Alert>) -> Record {
    let correction = Correction {
        event_id: format!("{shard}-{offset}"),
        device: "truck-2".into(),
        region: "us-east".into(),
        shard: shard.into(),
        offset,
        received_ts_ms: taken_at_ms(offset),
        corrects: before.as_ref().map(|alert| alert.event_id.clone()),
        alert,
        before,
    };
    at(shard, offset, Content::Correction(correction))
}

/// Returns the figures of one hour, with the offset as the distance or the number of entries.
pub fn figures(offset: u16, is_of_device: bool, revision: u64) -> Record {
    let figures = Figures {
        event_id: format!("s-{offset}"),
        device: is_of_device.then(|| "truck-2".into()),
        fence_id: (!is_of_device).then(|| "depot-3".into()),
        region: "us-east".into(),
        shard: "s".into(),
        starts_ms: 1_764_000_000_000,
        ends_ms: 1_764_003_600_000,
        revision,
        distance_m: is_of_device.then_some(offset.into()),
        entries: (!is_of_device).then_some(offset.into()),
        ..Figures::default()
    };
    at("s", offset.into(), Content::Figures(figures))
}

/// Returns a correction `s-3`, figures `s-4` of a device, and figures `s-5` of a fence.
pub fn one_of_each() -> [Record; 3] {
    [
        correction("s", 3, Some(entry(0)), Some(entry(-60))),
        figures(4, true, 0),
        figures(5, false, 0),
    ]
}

pub fn json_of(record: &Record) -> String {
    let mut json = Vec::new();
    meridian_sinks::json::write_content(&mut json, &record.content);
    String::from_utf8(json).unwrap()
}
