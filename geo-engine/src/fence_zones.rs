//! Time zones of fences: looks up their offsets from UTC when a fence is put.
//!
//! The offsets become part of the fence, because the replicas of a shard may run releases with
//! different rules of time zones.

use std::borrow::Cow;

use jiff::tz::TimeZone;
use jiff::{Timestamp, ToSpan as _};
use serde_json::json;

use crate::fence_file::change_features;
use crate::json_members::JsonMembers;

/// Years for which the changes between summer and winter time are stored.
const YEARS: i64 = 10;

/// Adds the offsets from `now` on to the Features that have a `schedule` with a `time_zone`. The
/// next parser reports unknown time zones, which get no offsets, and text that is no JSON.
#[must_use]
pub fn with_offsets(text: Cow<'_, str>, now: Timestamp) -> Cow<'_, str> {
    if !text.contains("\"time_zone\"") {
        return text;
    }
    let changed = change_features(&text, |feature, _| add_offsets(feature, now));
    changed.map_or(text, Cow::Owned)
}

/// [`with_offsets`] for one Feature. Returns whether the Feature has a schedule.
pub fn add_offsets(feature: &mut JsonMembers<'_>, now: Timestamp) -> bool {
    let has_zone = |properties: &str| properties.contains("\"time_zone\"");
    if !feature.get("properties").is_some_and(has_zone) {
        return false;
    }
    feature.change("properties", |properties| {
        let mut properties = JsonMembers::read(properties).ok()?;
        let has_schedule = properties.change("schedule", |text| with_own_offsets(text, now));
        has_schedule.then(|| properties.to_string())
    })
}

/// A schedule with the offsets of its time zone; `None` if it is no object.
fn with_own_offsets(schedule: &str, now: Timestamp) -> Option<String> {
    let mut schedule = JsonMembers::read(schedule).ok()?;
    // The fence may have those of an earlier time or another zone.
    schedule.remove("utc_offsets");
    let name = schedule.get("time_zone");
    let name: Option<String> = name.and_then(|name| serde_json::from_str(name).ok());
    if let Some(zone) = name.and_then(|name| TimeZone::get(&name).ok()) {
        schedule.set("utc_offsets", json!(offsets(&zone, now)).to_string());
    }
    Some(schedule.to_string())
}

/// From a time on, epoch seconds, the offset from UTC in seconds; by time.
fn offsets(zone: &TimeZone, now: Timestamp) -> Vec<(i64, i32)> {
    let until = now + (YEARS * 365 * 24).hours();
    let changes = zone.following(now);
    let changes = changes.take_while(|change| change.timestamp() < until);
    let changes = changes.map(|change| (change.timestamp().as_second(), change.offset().seconds()));
    std::iter::once((0, zone.to_offset(now).seconds()))
        .chain(changes)
        .collect()
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::*;
    use crate::{FenceError, split_collection};

    const NOW: Timestamp = Timestamp::constant(1_797_811_200, 0);

    #[test]
    fn a_fence_with_a_time_zone_keeps_all_digits_of_its_numbers() {
        let fence = r#"{"type":"Feature","id":"a","properties":{"account":89445012345678901234,
            "schedule":{"time_zone":"Europe/Helsinki","utc_offsets":[[7,7]],"hours":["07:00-18:00"]}},
            "geometry":{"type":"Point","coordinates":[24.938379123456789123,60.2]}}"#;
        let text = with_offsets(fence.into(), NOW);
        for part in [
            "89445012345678901234",
            "24.938379123456789123",
            r#""utc_offsets":[[0,"#,
        ] {
            assert!(text.contains(part), "{text}");
        }
    }

    #[test]
    fn the_mistakes_of_all_time_zones_are_told_with_their_fences() {
        let fence = |id: &str, time_zone: Value| {
            let schedule = json!({ "time_zone": time_zone, "hours": ["07:00-18:00"] });
            json!({
                "type": "Feature", "id": id, "properties": { "radius_m": 5, "schedule": schedule },
                "geometry": { "type": "Point", "coordinates": [1, 2] },
            })
        };
        let zones = [json!("Europe/Helsinky"), json!("Europe/Helsinki"), json!(2)];
        let fences = ["a", "b", "c"].into_iter().zip(zones);
        let fences: Vec<Value> = fences.map(|(id, zone)| fence(id, zone)).collect();
        let file = json!({ "type": "FeatureCollection", "features": fences });
        let text = with_offsets(file.to_string().into(), NOW);
        let error: FenceError = split_collection(&text).expect_err("two mistakes");
        let place = "properties.schedule.time_zone: expected a time zone such as Europe/Helsinki";
        assert_eq!(
            error.in_words(&file),
            format!(
                "fence \"a\": {place}, found \"Europe/Helsinky\"; fence \"c\": {place}, found 2"
            )
        );
    }
}
