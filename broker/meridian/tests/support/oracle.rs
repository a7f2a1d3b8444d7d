//! The alerts that the oracle expects of each trace, and their comparison with those of a broker.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;

use serde_json::Value;

use super::testdata;

/// (device, fence) to (kind, ts), as the broker reported them.
pub type Events = BTreeMap<(String, String), BTreeSet<(String, i64)>>;

/// Adds a geofence alert, and ignores others, which the oracle does not know. Returns whether it is
/// one, and new.
pub fn add_alert(events: &mut Events, alert: &Value) -> bool {
    let kind = match alert["type"].as_str() {
        Some("geofenceEnter") => "enter",
        Some("geofenceExit") => "exit",
        Some("geofenceDwell") => "dwell",
        _ => return false,
    };
    let key = (
        alert["device"].as_str().unwrap().to_owned(),
        alert["fence"]["id"].as_str().unwrap().to_owned(),
    );
    events
        .entry(key)
        .or_default()
        .insert((kind.to_owned(), alert["ts"].as_i64().unwrap()))
}

fn read_expected(name: &str) -> Value {
    let plain = testdata()
        .join("expected")
        .join(format!("{name}.events.json"));
    if plain.exists() {
        return serde_json::from_reader(std::io::BufReader::new(File::open(plain).unwrap()))
            .unwrap();
    }
    let packed = testdata()
        .join("expected")
        .join(format!("{name}.events.json.gz"));
    serde_json::from_reader(flate2::read::GzDecoder::new(File::open(packed).unwrap())).unwrap()
}

/// The device and the fence of an expected event or span.
fn device_and_fence(row: &Value) -> (String, String) {
    let text = |at: usize| row[at].as_str().unwrap().to_owned();
    (text(0), text(1))
}

/// Removes the crossings of one fence in a span of time where the oracle leaves their number open.
/// Returns the mistakes among them: they must alternate, and end on the expected side.
fn take_flexible_span(span: &Value, left: &mut Events, wanted: &mut Events) -> Vec<String> {
    let key = device_and_fence(span);
    let (before, after) = (&span[2], &span[3]);
    let (from, to) = (span[4].as_i64().unwrap(), span[5].as_i64().unwrap());
    let is_within = |(kind, ts): &(String, i64)| kind != "dwell" && (from..=to).contains(ts);
    let mut wrong = Vec::new();
    let Some(events) = left.get_mut(&key) else {
        if before != after && !after.is_null() {
            wrong.push(format!("{key:?}: nothing within {from}..{to}"));
        }
        return wrong;
    };
    let within = events.iter().filter(|event| is_within(event));
    let mut crossings: Vec<(String, i64)> = within.cloned().collect();
    crossings.sort_by_key(|(_, ts)| *ts);
    events.retain(|event| !is_within(event));
    // Expected events within the span do not count, because the oracle has chosen one of several
    // equal ones.
    if let Some(wanted) = wanted.get_mut(&key) {
        wanted.retain(|event| !is_within(event));
    }
    let inside = |state: &Value| {
        let word = || state.as_str().map(|word| word == "in");
        state.as_bool().or_else(word)
    };
    let mut is_inside = inside(before).unwrap_or(false);
    for (kind, ts) in &crossings {
        let enters = kind == "enter";
        if enters == is_inside {
            wrong.push(format!("{key:?}: {kind} at {ts} does not alternate"));
        }
        is_inside = enters;
    }
    if inside(after).is_some_and(|after| after != is_inside) {
        wrong.push(format!(
            "{key:?}: ends on the wrong side within {from}..{to}"
        ));
    }
    wrong
}

/// All missing, unexpected or unordered events, with the oracle's tolerances (SEMANTICS §5).
pub fn differences(name: &str, got: &Events) -> Vec<String> {
    let expected = read_expected(name);
    let mut wanted: Events = Events::new();
    for event in expected["events"].as_array().unwrap() {
        let kind = event[2].as_str().unwrap().to_owned();
        let of_fence = wanted.entry(device_and_fence(event)).or_default();
        of_fence.insert((kind, event[3].as_i64().unwrap()));
    }
    let mut left = got.clone();
    let mut wrong = Vec::new();
    for span in expected["flex"].as_array().unwrap() {
        wrong.extend(take_flexible_span(span, &mut left, &mut wanted));
    }
    for flex in expected["dwell_flex"].as_array().into_iter().flatten() {
        let key = device_and_fence(flex);
        let (from, to) = (flex[2].as_i64().unwrap(), flex[3].as_i64().unwrap());
        for events in [left.get_mut(&key), wanted.get_mut(&key)]
            .into_iter()
            .flatten()
        {
            events.retain(|(kind, ts)| kind != "dwell" || !(from..=to).contains(ts));
        }
    }
    let empty = BTreeSet::new();
    let keys: BTreeSet<_> = wanted.keys().chain(left.keys()).cloned().collect();
    for key in keys {
        let (wanted, got) = (
            wanted.get(&key).unwrap_or(&empty),
            left.get(&key).unwrap_or(&empty),
        );
        wrong.extend(
            wanted
                .difference(got)
                .map(|event| format!("{key:?}: missing {event:?}")),
        );
        wrong.extend(
            got.difference(wanted)
                .map(|event| format!("{key:?}: unexpected {event:?}")),
        );
    }
    wrong
}
