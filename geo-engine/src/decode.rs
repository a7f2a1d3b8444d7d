//! Payloads to fixes.
//!
//! `publish ─► **decode** ─► admit ─► log`. All input is untrusted: nothing panics, and each error
//! names the field. The decoder reads Meridian's own object, also with the field names of other
//! devices, OwnTracks' `_type: "location"`, and a GeoJSON Point Feature (RFC 7946 §3.2). An array
//! holds up to [`FIXES_MAX`] of them. [`check_fix`] applies the same rules to a fix that the caller
//! has read from another encoding.
//!
//! A message is more than a place: the error of a fix without a usable place or time has the other
//! statements of the message, such as an alarm, as its [`Status`].

mod error;
mod field_map;
mod fields;
mod place;
mod text;

use std::ops::RangeInclusive;

pub(crate) use error::shown;
pub use error::{DecodeError, FixError, FixFault};
pub use field_map::{FieldMap, MappedFix};
pub(crate) use fields::switch_of;
use fields::{Fields, number_of};
pub use place::check_place;
use serde_json::value::RawValue;
use serde_json::{Map, Value};
pub use text::from_utf16;
pub(crate) use text::is_long_integer;
use text::{quote_numbers, text_of};

use crate::coordinate::Coordinate;
use crate::fix::Fix;
use crate::status::Status;

/// Limit of fixes in one payload: more than a device measures in a day at one per second.
pub const FIXES_MAX: usize = 100_000;
/// Limit of `attrs`, in bytes of JSON.
pub const ATTRS_BYTES_MAX: usize = 4_096;
/// Limit of `alarm`, in bytes.
pub const ALARM_BYTES_MAX: usize = 128;

/// Messages without a position that the OwnTracks apps publish on the topic of their positions.
const OWN_TRACKS_OTHERS: [&str; 13] = [
    "beacon",
    "card",
    "cmd",
    "configuration",
    "encrypted",
    "lwt",
    "request",
    "status",
    "steps",
    "transition",
    "waypoint",
    "waypoints",
    "dump",
];

/// 2200-01-01. A later time comes from a broken clock.
const TS_MS_MAX: i64 = 7_258_118_400_000;

/// Names of the time of a fix. Errors use the first one.
const TIME: [&str; 6] = ["ts", "timestamp", "time", "tst", "datetime", "fixtime"];
/// The speed and the course of a ship that does not know them (ITU-R M.1371), in knots and degrees.
const UNAVAILABLE_KNOTS: f64 = 102.3;
const UNAVAILABLE_COURSE_DEG: f64 = 360.0;
const MPS_PER_KNOT: f64 = 1852.0 / 3600.0;
/// The alarm of a device that says only that there is one; Traccar has the same word.
const UNNAMED_ALARM: &str = "general";

const SPEED_MPS: RangeInclusive<f64> = 0.0..=100_000.0;
const COURSE_DEG: RangeInclusive<f64> = 0.0..=360.0;
const ACCURACY_M: RangeInclusive<f64> = 0.0..=1e8;
const ALT_M: RangeInclusive<f64> = -20_000.0..=1e8;
const BATTERY_PCT: RangeInclusive<f64> = 0.0..=100.0;
const ODOMETER_M: RangeInclusive<f64> = 0.0..=1e13;

/// Reads the fixes of a JSON payload, in their order. Skips messages of OwnTracks that contain no
/// position.
///
/// # Errors
///
/// If the payload as a whole cannot be read. An error in one fix does not affect the others.
pub fn decode_json(payload: &[u8]) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
    let text = text_of(payload);
    let text = trimmed(&text);
    decode_text(text).or_else(|error| {
        let quoted = quote_numbers(text);
        let read = quoted.and_then(|quoted| decode_text(&quoted).ok());
        read.ok_or(error)
    })
}

fn decode_text(text: &str) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
    match text.trim_start().as_bytes().first() {
        Some(b'[') => {
            let items: Vec<&RawValue> =
                serde_json::from_str(text).map_err(DecodeError::malformed)?;
            if items.len() > FIXES_MAX {
                return Err(DecodeError::TooMany { found: items.len() });
            }
            let items = items.iter();
            Ok(items.filter_map(|item| decode_item(item.get())).collect())
        }
        Some(b'{') => {
            // Nearly every payload is valid and exact, and then parsed only once.
            if let Ok(whole) = serde_json::from_str::<Value>(text)
                && !has_large_number(&whole)
            {
                return Ok(read_item(whole).into_iter().collect());
            }
            let whole: &RawValue = serde_json::from_str(text).map_err(DecodeError::malformed)?;
            Ok(decode_item(whole.get()).into_iter().collect())
        }
        _ => Err(DecodeError::malformed("expected a JSON object or array")),
    }
}

/// Removes the byte order mark and the terminating NUL of a C string that some devices send.
fn trimmed(text: &str) -> &str {
    text.trim_start_matches('\u{feff}').trim_end_matches('\0')
}

/// Parses JSON as devices write it. Numbers that JSON does not have, such as `NaN`, become texts.
/// Integers with more than 64 bits do, too, because they would lose digits as numbers.
///
/// # Errors
///
/// The payload is not JSON.
pub fn parse_json(payload: &[u8]) -> serde_json::Result<Value> {
    parse(trimmed(&text_of(payload)))
}

fn parse(text: &str) -> serde_json::Result<Value> {
    let parsed: serde_json::Result<Value> = serde_json::from_str(text);
    let is_exact = |value: &Value| !has_large_number(value);
    if parsed.as_ref().is_ok_and(is_exact) {
        return parsed;
    }
    let quoted = quote_numbers(text);
    let read = quoted.and_then(|quoted| serde_json::from_str(&quoted).ok());
    read.map_or(parsed, Ok)
}

/// Whether a number is so large that it may be a rounded integer.
fn has_large_number(value: &Value) -> bool {
    match value {
        Value::Number(number) if number.is_f64() => {
            let size = number.as_f64().map(f64::abs);
            size.is_some_and(|size| size >= i64::MAX as f64)
        }
        Value::Array(items) => items.iter().any(has_large_number),
        Value::Object(members) => members.values().any(has_large_number),
        _ => false,
    }
}

/// Reads the fixes of a JSON payload with its fields in other places. Messages without a time count
/// with their arrival at `received_ms`.
///
/// # Errors
///
/// If the payload as a whole cannot be read.
pub fn decode_mapped(
    payload: &[u8],
    fields: &FieldMap,
    received_ms: i64,
) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
    let items = fields.fixes(payload, received_ms)?;
    if items.len() > FIXES_MAX {
        return Err(DecodeError::TooMany { found: items.len() });
    }
    Ok(items.iter().map(|item| plain(&item.fix)).collect())
}

/// Applies the rules of the JSON encoding to a fix from another encoding. An optional field with an
/// impossible value becomes `None`. `attrs` is returned as canonical JSON, an empty `alarm` as
/// `None`.
///
/// # Errors
///
/// If the time is out of range.
pub fn check_fix(fix: Fix) -> Result<Fix, FixError> {
    if !is_time(fix.ts_ms) {
        let error = FixError::new(TIME[0], FixFault::OutOfRange);
        return Err(error.with_status(Status::of(&fix)));
    }
    Ok(Fix {
        speed_mps: speed(fix.speed_mps),
        course_deg: within(fix.course_deg, COURSE_DEG),
        accuracy_m: accuracy(fix.accuracy_m),
        alt_m: within(fix.alt_m, ALT_M),
        battery_pct: within(fix.battery_pct, BATTERY_PCT),
        odometer_m: within(fix.odometer_m, ODOMETER_M),
        alarm: fix.alarm.and_then(alarm),
        attrs: fix.attrs.and_then(|text| attrs(&parse(&text).ok()?)),
        ..fix
    })
}

impl FixError {
    /// Adds the statements of the message beside its place. Impossible values count as unknown.
    #[must_use]
    pub fn with_status(self, status: Status) -> Self {
        let status = Status {
            ts_ms: status.ts_ms.filter(|ts_ms| is_time(*ts_ms)),
            battery_pct: within(status.battery_pct, BATTERY_PCT),
            alarm: status.alarm.and_then(alarm),
            ..status
        };
        FixError {
            status: (!status.is_empty()).then(|| Box::new(status)),
            ..self
        }
    }
}

fn is_time(ts_ms: i64) -> bool {
    (0..TS_MS_MAX).contains(&ts_ms)
}

fn within(number: Option<f64>, range: RangeInclusive<f64>) -> Option<f64> {
    number.filter(|number| range.contains(number))
}

/// `None` for an impossible speed, and for the one of a ship that does not know it: in knots, and
/// converted from them.
fn speed(mps: Option<f64>) -> Option<f64> {
    let unavailable = [UNAVAILABLE_KNOTS, UNAVAILABLE_KNOTS * MPS_PER_KNOT];
    let is_unavailable = |mps: f64| unavailable.iter().any(|known| (mps - known).abs() < 1e-3);
    within(mps, SPEED_MPS).filter(|mps| !is_unavailable(*mps))
}

/// `None` for an impossible radius. No receiver is exact: phones and trackers send 0 for an unknown
/// accuracy.
fn accuracy(radius_m: Option<f64>) -> Option<f64> {
    within(radius_m, ACCURACY_M).filter(|radius_m| *radius_m > 0.0)
}

/// `None` for a message that contains no position. The parser rejects more than 128 levels.
fn decode_item(text: &str) -> Option<Result<Fix, FixError>> {
    match parse(text) {
        Ok(item) => read_item(item),
        Err(error) => Some(Err(FixError {
            detail: error.to_string(),
            ..FixError::new("fix", FixFault::Malformed)
        })),
    }
}

fn read_item(item: Value) -> Option<Result<Fix, FixError>> {
    let object = match item {
        Value::Object(object) => object,
        other => return Some(Err(FixError::malformed("fix", "an object", &other))),
    };
    match object.get("_type") {
        Some(kind) if kind == "location" => return Some(own_tracks(&object)),
        Some(Value::String(kind)) if OWN_TRACKS_OTHERS.contains(&kind.as_str()) => return None,
        _ => {}
    }
    Some(match object.get("type") {
        Some(kind) if kind == "Feature" => feature(&object),
        _ => plain(&object),
    })
}

fn plain(object: &Map<String, Value>) -> Result<Fix, FixError> {
    let fields = Fields::of(object);
    let read = place::of_fields(&fields).and_then(|at| {
        let ts_ms = fields.time(&TIME)?;
        Ok(fix(&fields, ts_ms, at))
    });
    read.map_err(|error| with_statements(error, &fields))
}

/// Adds the statements of a message beside its place. A message that has such statements and no
/// latitude or longitude at all is one of a device that does not know its place.
fn with_statements(error: FixError, fields: &Fields) -> FixError {
    let error = error.with_status(Status {
        ts_ms: fields.time(&TIME).ok(),
        battery_pct: battery(fields),
        ignition: fields.switch(&["ignition"]),
        alarm: alarm_in(fields),
    });
    let is_place = error.fault == FixFault::Missing && error.field == "lat";
    if is_place && error.status.is_some() && place::is_absent(fields) {
        let status = error.status;
        return FixError {
            status,
            ..FixError::no_fix()
        };
    }
    error
}

/// Reads Meridian's fields, also under the names that other devices use. Speeds without a unit in
/// their name are in metres per second.
fn fix(fields: &Fields, ts_ms: i64, at: Coordinate) -> Fix {
    let number = |names: &[&str]| fields.number(names);
    let of_kmh = || number(&["speed_kmh", "speed_kph"]).map(|kmh| kmh / 3.6);
    let course_deg = number(&["course_deg", "course", "heading", "bearing"]);
    let is_ship = || fields.get(&["mmsi"]).is_some();
    let is_known = |course: &f64| *course != UNAVAILABLE_COURSE_DEG || !is_ship();
    Fix {
        ts_ms,
        at,
        speed_mps: speed(number(&["speed_mps", "speed"])).or_else(|| speed(of_kmh())),
        course_deg: within(course_deg, COURSE_DEG).filter(is_known),
        accuracy_m: accuracy(number(&["accuracy_m", "accuracy", "acc"])),
        alt_m: within(number(&["alt_m", "altitude", "alt"]), ALT_M),
        battery_pct: battery(fields),
        ignition: fields.switch(&["ignition"]),
        odometer_m: within(number(&["odometer_m", "odometer"]), ODOMETER_M),
        alarm: alarm_in(fields),
        attrs: fields.get(&["attrs"]).and_then(attrs),
    }
}

fn battery(fields: &Fields) -> Option<f64> {
    let names = [
        "battery_pct",
        "battery",
        "batt",
        "battery_level",
        "batterylevel",
    ];
    let percent = within(fields.number(&names), BATTERY_PCT);
    // Traccar Client sends `battery.level`, from 0 to 1.
    percent.or_else(|| {
        let level = number_of(fields.get(&["battery"])?.get("level")?);
        within(level, 0.0..=1.0).map(|level| level * 100.0)
    })
}

/// The alarm of a message. Traccar Client has it in `extras`.
fn alarm_in(fields: &Fields) -> Option<String> {
    let in_extras = || fields.get(&["extras"])?.get("alarm");
    match fields.get(&["alarm"]).or_else(in_extras)? {
        Value::String(text) => alarm(text.clone()),
        Value::Bool(true) => Some(UNNAMED_ALARM.to_owned()),
        Value::Number(code) => alarm(code.to_string()),
        _ => None,
    }
}

/// `None` if the text says that there is no alarm. One that is too long is cut: it counts all the
/// same.
fn alarm(mut text: String) -> Option<String> {
    text.truncate(text.floor_char_boundary(ALARM_BYTES_MAX));
    let is_off = switch_of(&Value::String(text.clone())) == Some(false);
    (!text.is_empty() && !is_off).then_some(text)
}

/// Serialises the value again: events contain the text unchanged, so it must have no line breaks.
fn attrs(value: &Value) -> Option<String> {
    let text = value.is_object().then(|| value.to_string());
    text.filter(|text| text.len() <= ATTRS_BYTES_MAX)
}

/// <https://owntracks.org/booklet/tech/json/>: `tst` is in seconds, `vel` in km/h. The apps send -1
/// for an unknown course or speed.
fn own_tracks(object: &Map<String, Value>) -> Result<Fix, FixError> {
    let fields = Fields::of(object);
    let read = fields.time(&["tst"]).and_then(|ts_ms| {
        let fix = fix(&fields, ts_ms, place::of_fields(&fields)?);
        let speed_mps = fields.number(&["vel"]).map(|kmh| kmh / 3.6);
        let course_deg = within(fields.number(&["cog"]), COURSE_DEG);
        Ok(Fix {
            speed_mps: speed(speed_mps).or(fix.speed_mps),
            course_deg: course_deg.or(fix.course_deg),
            ..fix
        })
    });
    read.map_err(|error| with_statements(error, &fields))
}

/// A Feature with a Point geometry. The other fields are in `properties`.
fn feature(object: &Map<String, Value>) -> Result<Fix, FixError> {
    let null = Value::Null;
    let member = |name: &str| object.get(name).unwrap_or(&null);
    let (properties, none) = (member("properties"), Map::new());
    let fields = Fields::of(properties.as_object().unwrap_or(&none));
    let read = place::check_validity(&fields).and_then(|()| {
        let (at, alt_m) = place::of_geometry(member("geometry"))?;
        if !properties.is_object() {
            return Err(FixError::malformed("properties", "an object", properties));
        }
        let fix = fix(&fields, fields.time(&TIME)?, at);
        Ok(Fix {
            alt_m: fix.alt_m.or(within(alt_m, ALT_M)),
            ..fix
        })
    });
    read.map_err(|error| with_statements(error, &fields))
}

#[cfg(test)]
mod tests;
