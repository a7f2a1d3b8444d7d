//! Payloads of other formats: the place and the unit of each field.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde_json::{Map, Value};

use super::fields::number_of;
use super::{DecodeError, UNAVAILABLE_COURSE_DEG, parse_json};

/// Meridian's fields that can be mapped.
const FIELDS: [&str; 12] = [
    "ts",
    "lat",
    "lon",
    "speed_mps",
    "course_deg",
    "accuracy_m",
    "alt_m",
    "battery_pct",
    "ignition",
    "odometer_m",
    "alarm",
    "attrs",
];
/// Key for the place of the fixes, if a payload contains a list of them.
const LIST: &str = "list";
/// Key for the place of the device's name, if the topic does not name the device.
const DEVICE: &str = "device";
/// Longest name of a device. A feed compares it for each fix of a list.
const DEVICE_BYTES_MAX: usize = 256;
/// In place of a pointer to the time: messages have none, and count with their arrival.
const RECEIVED: &str = "received";
/// Units, with their factors to Meridian's units.
const UNITS: [(&str, f64); 8] = [
    ("km/h", 1.0 / 3.6),
    ("mph", 0.447_04),
    (KNOTS, 1852.0 / 3600.0),
    ("m/s", 1.0),
    ("km", 1000.0),
    ("mi", 1609.344),
    ("ft", 0.3048),
    ("m", 1.0),
];
const KNOTS: &str = "knots";
/// Ships send this speed, in knots, if they do not know theirs (ITU-R M.1371, message 1).
const SHIP_SPEED_UNKNOWN: f64 = 102.3;
/// Texts that programs send for an unknown value, in lower case.
const UNKNOWN: [&str; 9] = [
    "",
    "-",
    "--",
    "n/a",
    "none",
    "null",
    "unavailable",
    "undefined",
    "unknown",
];

/// For each of Meridian's fields, its place in a payload: a JSON pointer (RFC 6901), optionally
/// followed by the part of a text, and by a unit or by `*` and a factor.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct FieldMap {
    texts: BTreeMap<String, String>,
    places: Vec<(String, FieldPath)>,
    list: Option<String>,
    device: Option<FieldPath>,
    /// Whether messages have no time.
    lacks_time: bool,
}

/// A fix with Meridian's field names.
#[derive(Debug, Clone, PartialEq)]
pub struct MappedFix {
    /// The name of the device, if the payload has it.
    pub device: Option<Arc<str>>,
    /// The fields.
    pub fix: Map<String, Value>,
}

#[derive(Debug, Clone, PartialEq)]
struct FieldPath {
    pointer: String,
    /// The number of a part of the text there, from 1.
    part: Option<usize>,
    factor: f64,
    is_in_knots: bool,
}

impl FieldMap {
    /// Reads `field = "pointer part unit"` for each field.
    ///
    /// # Errors
    /// The field, and the error in it.
    pub fn new(texts: BTreeMap<String, String>) -> Result<Self, (String, String)> {
        let mut map = FieldMap::default();
        for (field, text) in &texts {
            let wrong = |problem: String| (field.clone(), problem);
            if field == "ts" && text.trim() == RECEIVED {
                continue;
            }
            let place = FieldPath::parse(field, text).map_err(wrong)?;
            if field == LIST {
                map.list = Some(place.pointer);
            } else if field == DEVICE {
                map.device = Some(place);
            } else if FIELDS.contains(&field.as_str()) {
                map.places.push((field.clone(), place));
            } else {
                return Err(wrong(format!(
                    "unknown field; the fields are {LIST}, {DEVICE}, {}",
                    FIELDS.join(", ")
                )));
            }
        }
        for needed in ["lat", "lon"] {
            if !texts.contains_key(needed) {
                let detail = "is missing: write where the payload has it, such as /data/lat. If one text has both, name \
                              it for lat and for lon";
                return Err((needed.to_owned(), detail.to_owned()));
            }
        }
        map.split_common_place()?;
        map.lacks_time = !map.places.iter().any(|(field, _)| field == "ts");
        map.texts = texts;
        Ok(map)
    }

    /// A text that has both `lat` and `lon` begins with the latitude, unless their parts are given.
    fn split_common_place(&mut self) -> Result<(), (String, String)> {
        let place = |wanted: &str| self.places.iter().position(|(field, _)| field == wanted);
        let (Some(lat), Some(lon)) = (place("lat"), place("lon")) else {
            return Ok(());
        };
        if self.places[lat].1.pointer != self.places[lon].1.pointer {
            return Ok(());
        }
        match (self.places[lat].1.part, self.places[lon].1.part) {
            (None, None) => {
                self.places[lat].1.part = Some(1);
                self.places[lon].1.part = Some(2);
                Ok(())
            }
            (Some(lat), Some(lon)) if lat != lon => Ok(()),
            (lat, _) => {
                let (field, other) = match lat {
                    Some(_) => ("lon", "lat"),
                    None => ("lat", "lon"),
                };
                let detail = format!(
                    "names the same value as {other}: write which part of the text it is, such as `part 1`"
                );
                Err((field.to_owned(), detail))
            }
        }
    }

    /// The texts that [`FieldMap::new`] was given.
    #[must_use]
    pub fn texts(&self) -> &BTreeMap<String, String> {
        &self.texts
    }

    /// Whether payloads name their devices.
    #[must_use]
    pub fn names_device(&self) -> bool {
        self.device.is_some()
    }

    /// The fixes of a payload that arrived at `received_ms`.
    ///
    /// # Errors
    /// The payload is not JSON.
    pub fn fixes(&self, payload: &[u8], received_ms: i64) -> Result<Vec<MappedFix>, DecodeError> {
        let payload = parse_json(payload).map_err(DecodeError::malformed)?;
        let items = match &payload {
            Value::Array(items) => items.iter().collect(),
            single => vec![single],
        };
        let listed = items.into_iter().flat_map(|item| {
            let list = self.list.as_ref().and_then(|list| item.pointer(list));
            let list = match list {
                Some(Value::Array(list)) => list.iter().collect(),
                _ => vec![item],
            };
            // A list is mostly about one device, which is named beside it.
            let around = self.device_of(item);
            list.into_iter().map(move |fix| (around.clone(), fix))
        });
        let fix = |(around, item): (Option<Arc<str>>, &Value)| MappedFix {
            device: (self.device_of(item).or(around)).filter(|name| name.len() <= DEVICE_BYTES_MAX),
            fix: self.fields(item, received_ms),
        };
        Ok(listed.map(fix).collect())
    }

    fn device_of(&self, item: &Value) -> Option<Arc<str>> {
        let name = match self.device.as_ref()?.value(item)? {
            Value::String(text) => text.trim().to_owned(),
            Value::Number(number) => number.to_string(),
            _ => return None,
        };
        (!is_unknown(&name)).then(|| name.into())
    }

    fn fields(&self, item: &Value, received_ms: i64) -> Map<String, Value> {
        let field = |(name, place): &(String, FieldPath)| {
            let value = place.value(item)?;
            if value.as_str().is_some_and(is_unknown) {
                return None;
            }
            // A time without a factor stays as it is, because digits in a text can be a date.
            let stays =
                name == "ignition" || name == "alarm" || name == "ts" && place.factor == 1.0;
            let value = match number_of(&value) {
                Some(number) if !stays => place.convert(number)?,
                _ => value,
            };
            // Trackers have courses below 360; ships that do not know theirs have 360.
            let is_unknown = name == "course_deg" && value.as_f64() == Some(UNAVAILABLE_COURSE_DEG);
            (!is_unknown).then(|| (name.clone(), value))
        };
        let mut fields: Map<String, Value> = self.places.iter().filter_map(field).collect();
        if self.lacks_time && !fields.is_empty() {
            fields.insert("ts".to_owned(), received_ms.into());
        }
        fields
    }
}

impl FieldPath {
    fn parse(field: &str, text: &str) -> Result<Self, String> {
        let (pointer, rest) = text.trim().split_once(' ').unwrap_or((text.trim(), ""));
        if !pointer.is_empty() && !pointer.starts_with('/') {
            let instead = match field {
                "ts" => ", or be `received` for the time of arrival",
                _ => "",
            };
            return Err(format!(
                "must begin with a JSON pointer such as /data/{field}{instead}"
            ));
        }
        let mut rest = rest.trim();
        let mut part = None;
        if let Some(numbered) = rest.strip_prefix("part ") {
            let (number, unit) = numbered
                .trim_start()
                .split_once(' ')
                .unwrap_or((numbered.trim(), ""));
            part = number.parse().ok().filter(|number| *number > 0);
            if part.is_none() {
                return Err(format!(
                    "has the part `{number}`: the parts of a text are numbered from 1, such as `part 2`"
                ));
            }
            rest = unit.trim();
        }
        let factor = match rest.strip_prefix('*') {
            Some(factor) => {
                let factor = factor.trim().parse().ok();
                factor.filter(|factor: &f64| factor.is_finite())
            }
            None if rest.is_empty() => Some(1.0),
            None => {
                let mut units = UNITS.iter();
                let unit = units.find(|(known, _)| *known == rest);
                unit.map(|(_, factor)| *factor)
            }
        };
        let factor = factor.ok_or_else(|| {
            let units = UNITS.map(|(unit, _)| unit).join(", ");
            format!(
                "has an unknown unit `{rest}`; the units are {units}, and * with a factor. `part 2` before it selects a \
                 part of a text"
            )
        })?;
        Ok(FieldPath {
            pointer: pointer.to_owned(),
            part,
            factor,
            is_in_knots: rest == KNOTS,
        })
    }

    /// The value at this place of a payload.
    fn value(&self, item: &Value) -> Option<Value> {
        let value = item.pointer(&self.pointer)?;
        match (self.part, value) {
            (Some(part), Value::String(text)) => part_of(text, part).map(Value::String),
            _ => Some(value.clone()),
        }
    }

    /// A number in Meridian's unit; `None` if it means that the value is unknown.
    fn convert(&self, number: f64) -> Option<Value> {
        let is_unknown = self.is_in_knots && (number - SHIP_SPEED_UNKNOWN).abs() < 1e-6;
        (!is_unknown).then(|| (number * self.factor).into())
    }
}

/// A part of a text with values, numbered from 1. Semicolons separate them, or else commas, or else
/// spaces. Brackets around all of them do not count.
fn part_of(text: &str, number: usize) -> Option<String> {
    let text = text.trim().trim_matches(['(', ')', '[', ']']);
    let at = number - 1;
    let trimmed = |part: &str| part.trim_matches([' ', '°']).to_owned();
    if text.contains(';') {
        let part = trimmed(text.split(';').nth(at)?);
        // Between semicolons, a comma is a decimal point.
        let number = part.replace(',', ".");
        let is_number = number.parse::<f64>().is_ok();
        return Some(if is_number { number } else { part });
    }
    let part = match text.contains(',') {
        true => text.split(',').nth(at)?,
        false => text.split_whitespace().nth(at)?,
    };
    Some(trimmed(part))
}

fn is_unknown(text: &str) -> bool {
    let text = text.trim();
    UNKNOWN
        .iter()
        .any(|unknown| unknown.eq_ignore_ascii_case(text))
}

#[cfg(test)]
mod tests;
