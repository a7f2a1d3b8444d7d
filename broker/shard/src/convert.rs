//! Conversions between the types of the other crates and the records of the log.

use bytes::Bytes;
use meridian_geo_engine::{Coordinate, Fix, SentId, Status, Suppressed};
use meridian_mqtt::packet::{MessageProperties, PublishProperties};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use meridian_proto::v1;

use crate::log;
use meridian_geo_engine::{AlertFacts, device_name};

/// Converts a fix to its log record.
#[must_use]
pub fn fix_to_log(fix: &Fix) -> log::Fix {
    log::Fix {
        ts_ms: fix.ts_ms,
        lat_e7: fix.at.lat_e7(),
        lon_e7: fix.at.lon_e7(),
        speed_mps: fix.speed_mps,
        course_deg: fix.course_deg,
        accuracy_m: fix.accuracy_m,
        alt_m: fix.alt_m,
        battery_pct: fix.battery_pct,
        ignition: fix.ignition,
        odometer_m: fix.odometer_m,
        alarm: fix.alarm.clone(),
        attrs_json: fix.attrs.clone(),
    }
}

/// Converts a log record to a fix; `None` if its coordinate is out of range, which never happens
/// for an admitted fix.
#[must_use]
pub fn fix_from_log(fix: &log::Fix) -> Option<Fix> {
    Some(Fix {
        ts_ms: fix.ts_ms,
        at: Coordinate::from_e7(fix.lat_e7, fix.lon_e7)?,
        speed_mps: fix.speed_mps,
        course_deg: fix.course_deg,
        accuracy_m: fix.accuracy_m,
        alt_m: fix.alt_m,
        battery_pct: fix.battery_pct,
        ignition: fix.ignition,
        odometer_m: fix.odometer_m,
        alarm: fix.alarm.clone(),
        attrs: fix.attrs_json.clone(),
    })
}

/// Converts a fix to the position that consumers read.
#[must_use]
pub fn position_from_fix(fix: &Fix) -> v1::Position {
    v1::Position {
        ts_ms: fix.ts_ms,
        lat_deg: fix.at.lat_deg(),
        lon_deg: fix.at.lon_deg(),
        speed_mps: fix.speed_mps,
        course_deg: fix.course_deg,
        accuracy_m: fix.accuracy_m,
        alt_m: fix.alt_m,
        battery_pct: fix.battery_pct,
        ignition: fix.ignition,
        odometer_m: fix.odometer_m,
        alarm: fix.alarm.clone(),
        attrs_json: fix.attrs.clone(),
    }
}

/// The MQTT properties of a message from the log. Leaves out invalid texts; admission lets none
/// into the log.
#[must_use]
pub fn properties_from_message(message: &log::Message) -> PublishProperties {
    let text = |text: &String| Text::new(Bytes::copy_from_slice(text.as_bytes())).ok();
    let properties = MessageProperties {
        payload_is_utf8: message.payload_is_utf8,
        message_expiry_s: message.message_expiry_s,
        content_type: message.content_type.as_ref().and_then(text),
        response_topic: message
            .response_topic
            .as_ref()
            .and_then(text)
            .and_then(|text| TopicName::new(text).ok()),
        correlation_data: message.correlation_data.clone(),
        user: message
            .user
            .iter()
            .filter_map(|pair| Some((text(&pair.name)?, text(&pair.value)?)))
            .collect(),
    };
    PublishProperties((properties != MessageProperties::default()).then(|| Box::new(properties)))
}

pub(crate) fn suppressed_to_log(suppressed: &Suppressed) -> log::Suppressed {
    let all = suppressed.ids.iter();
    let (ids, long_ids) = match all.clone().any(|id| id.is_long()) {
        true => (Vec::new(), all.map(|id| id.0).collect()),
        false => (all.map(|id| id.lower_half()).collect(), Vec::new()),
    };
    log::Suppressed {
        count: suppressed.count,
        last: Some(fix_to_log(&suppressed.last)),
        distance_m: suppressed.distance_m,
        ids,
        long_ids,
        held: Vec::new(),
    }
}

pub(crate) fn suppressed_from_log(suppressed: &log::Suppressed) -> Option<Suppressed> {
    let short = suppressed.ids.iter().copied().map(SentId::short);
    let long = suppressed.long_ids.iter().copied().map(SentId);
    Some(Suppressed {
        count: suppressed.count,
        last: fix_from_log(suppressed.last.as_ref()?)?,
        distance_m: suppressed.distance_m,
        ids: short.chain(long).collect(),
    })
}

/// Converts a status to its log record.
#[must_use]
pub fn status_to_log(status: &Status) -> log::Status {
    log::Status {
        ts_ms: status.ts_ms,
        battery_pct: status.battery_pct,
        ignition: status.ignition,
        alarm: status.alarm.clone(),
        id: None,
        long_id: None,
    }
}

/// The id of the alarm in a log record.
pub(crate) fn alarm_id_from_log(status: &log::Status) -> Option<SentId> {
    status.long_id.map(SentId).or(status.id.map(SentId::short))
}

/// Converts a log record to a status.
#[must_use]
pub fn status_from_log(status: &log::Status) -> Status {
    Status {
        ts_ms: status.ts_ms,
        battery_pct: status.battery_pct,
        ignition: status.ignition,
        alarm: status.alarm.clone(),
    }
}

/// Converts the position of an event to a fix; `None` if its coordinate is out of range.
pub(crate) fn fix_from_position(position: &v1::Position) -> Option<Fix> {
    Some(Fix {
        ts_ms: position.ts_ms,
        at: Coordinate::from_degrees(position.lat_deg, position.lon_deg)?,
        speed_mps: position.speed_mps,
        course_deg: position.course_deg,
        accuracy_m: position.accuracy_m,
        alt_m: position.alt_m,
        battery_pct: position.battery_pct,
        ignition: position.ignition,
        odometer_m: position.odometer_m,
        alarm: position.alarm.clone(),
        attrs: position.attrs_json.clone(),
    })
}

/// An alert about the device with this key, at a fix. It gets its id when it is logged.
pub(crate) fn alert_of(
    device: &str,
    region: &str,
    fix: &Fix,
    received_ms: i64,
    facts: AlertFacts,
) -> v1::Alert {
    v1::Alert {
        r#type: facts.kind.as_str().to_owned(),
        ts_ms: fix.ts_ms,
        device: device_name(device).to_owned(),
        region: region.to_owned(),
        fence: facts.fence.map(|fence| v1::FenceRef {
            id: fence.id.to_string(),
            name: fence.name.to_string(),
            rev: fence.rev,
        }),
        position: Some(position_from_fix(fix)),
        previous: facts.previous.as_ref().map(position_from_fix),
        dwell_ms: facts.dwell_ms,
        limit_mps: facts.limit_mps,
        value_mps: facts.value_mps,
        reason: facts.reason,
        received_ts_ms: received_ms,
        ..Default::default()
    }
}
