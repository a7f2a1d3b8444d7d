//! Feeds: input topics that do not name a region and exactly one device. A gateway reports all its
//! devices on one topic, or the topic has no level for a region.
//!
//! `message of a feed ─► **feed** ─► a report of each device ─► as if the device had published it`

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use meridian_geo_engine::{FieldMap, MappedFix};
use meridian_shard::TopicNames;
use serde_json::Value;

use super::{Encoding, InputPattern};
use crate::router::RoutedMessage;

/// The fields that are worth a report. A message without them is about something else, such as the
/// name of a ship or the state of a lamp.
const STATEMENTS: [&str; 5] = ["lat", "lon", "alarm", "ignition", "battery_pct"];

/// The part of a message that is about one device.
#[derive(Debug, Clone, PartialEq)]
pub struct DeviceReport {
    /// The region in the topic, if there is one.
    pub(crate) region: Option<String>,
    /// The name of the device; `None` if the payload lacks it.
    pub device: Option<String>,
    /// Fixes that can be read without the input's field names.
    pub payload: Bytes,
    pub(crate) encoding: Encoding,
}

/// The reports in a message to `input`, by device. `encoding` is that of the payload.
pub(super) fn reports(
    input: &InputPattern,
    message: &RoutedMessage,
    encoding: Encoding,
) -> Vec<DeviceReport> {
    let Some(names) = input.topics.names(message.topic.as_str()) else {
        return Vec::new();
    };
    let of_topic = device_of(names);
    let payloads = match &input.fields {
        Some(fields) if encoding == Encoding::Json => by_device(fields, message),
        _ => {
            // Other messages of OwnTracks, and empty ones that clear a retained one.
            let decoded = encoding.decode(&message.payload);
            let has_fixes = decoded.map_or(!message.payload.is_empty(), |fixes| !fixes.is_empty());
            let payload = has_fixes.then(|| (None, message.payload.clone()));
            payload.into_iter().collect()
        }
    };
    let report = |(device, payload): (Option<String>, Bytes)| DeviceReport {
        region: names.region.map(str::to_owned),
        device: of_topic.clone().or(device),
        payload,
        encoding,
    };
    payloads.into_iter().map(report).collect()
}

/// The device that a topic names.
pub(super) fn device_of(names: TopicNames) -> Option<String> {
    let device = names.device?;
    Some(match names.user {
        // The device names of several users may be equal.
        Some(user) => format!("{user}-{device}"),
        None => device.to_owned(),
    })
}

/// The fixes of each device, in Meridian's JSON. A payload that is no JSON stays as it is: the
/// reason is reported where the fixes are judged.
fn by_device(fields: &FieldMap, message: &RoutedMessage) -> Vec<(Option<String>, Bytes)> {
    let payload = &message.payload;
    let Ok(fixes) = fields.fixes(payload, message.received_ms) else {
        let whole = (!payload.is_empty()).then(|| (None, payload.clone()));
        return whole.into_iter().collect();
    };
    let mut by_device: BTreeMap<Option<Arc<str>>, Vec<Value>> = BTreeMap::new();
    for MappedFix { device, fix } in fixes {
        let says = |field: &&str| fix.get(*field).is_some_and(|value| !value.is_null());
        if STATEMENTS.iter().any(says) {
            by_device.entry(device).or_default().push(fix.into());
        }
    }
    let payload = |mut fixes: Vec<Value>| match fixes.len() {
        1 => fixes.remove(0),
        _ => Value::Array(fixes),
    };
    let reports = by_device.into_iter();
    reports
        .map(|(device, fixes)| {
            (
                device.as_deref().map(str::to_owned),
                Bytes::from(payload(fixes).to_string()),
            )
        })
        .collect()
}
