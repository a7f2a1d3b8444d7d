//! Fixes, reported positions and alerts, as the OpenAPI document and GraphQL describe them.
//!
//! `meridian_sinks::json` writes events, for subscribers, sinks and the REST routes alike. GraphQL
//! reads that JSON into these types, and a test holds them against it.

use async_graphql::SimpleObject;
use axum::http::header::CONTENT_TYPE;
use axum::response::{IntoResponse as _, Response};
use meridian_geo_engine::Fix;
use meridian_proto::v1;
use meridian_sinks::json as event_json;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use utoipa::ToSchema;
#[cfg(test)]
use utoipa::openapi::ObjectBuilder;

#[cfg(test)]
use crate::http::answer::one_of;
use crate::http::answer::{Long, Paged};

/// One position that a device has sent.
#[derive(Debug, Serialize, Deserialize, ToSchema, SimpleObject)]
#[schema(as = Fix)]
#[graphql(name = "Fix", rename_fields = "snake_case")]
pub(crate) struct FixAnswer {
    /// Time of the measurement, epoch milliseconds.
    #[schema(value_type = i64)]
    ts: Long,
    lat: f64,
    lon: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    speed_mps: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    course_deg: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    accuracy_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    alt_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    battery_pct: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    odometer_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    ignition: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    alarm: Option<String>,
    /// All other values that the device has sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = std::collections::HashMap<String, Value>)]
    attrs: Option<Value>,
}

/// A position that passed the movement filter, as subscribers get it.
#[derive(Debug, Serialize, Deserialize, ToSchema, SimpleObject)]
#[graphql(rename_fields = "snake_case")]
pub(crate) struct ReportedPosition {
    #[schema(schema_with = position_schema)]
    #[graphql(skip)]
    schema: String,
    event_id: String,
    device: String,
    region: String,
    shard: String,
    #[schema(value_type = i64)]
    offset: Long,
    #[serde(flatten)]
    #[graphql(flatten)]
    fix: FixAnswer,
    /// Time at which the broker received the fix, epoch milliseconds.
    #[schema(value_type = i64)]
    received_ts: Long,
    /// Distance from the last reported position.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    distance_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    speed_calc_mps: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    odometer_calc_m: Option<f64>,
    /// Ids of the fences in which the device is.
    fences: Vec<String>,
    /// Fixes that were filtered out since the last report.
    #[schema(value_type = i64)]
    suppressed: Long,
    /// Whether the device had sent a newer position before.
    late: bool,
}

/// An alert.
#[derive(Debug, Serialize, Deserialize, ToSchema, SimpleObject)]
#[schema(as = Alert)]
#[graphql(name = "Alert", rename_fields = "snake_case")]
pub(crate) struct AlertAnswer {
    #[schema(schema_with = alert_schema)]
    #[graphql(skip)]
    schema: String,
    event_id: String,
    /// Such as geofenceEnter.
    #[serde(rename = "type")]
    #[graphql(name = "type")]
    kind: String,
    /// Time of the fix that caused the alert, epoch milliseconds.
    #[schema(value_type = i64)]
    ts: Long,
    device: String,
    region: String,
    shard: String,
    #[schema(value_type = i64)]
    offset: Long,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    fence: Option<AlertFence>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    position: Option<FixAnswer>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    previous: Option<FixAnswer>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = i64)]
    dwell_ms: Option<Long>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    limit_mps: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    value_mps: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    reason: Option<String>,
    /// In deviceStopped: when the trip has begun that ends here, epoch milliseconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = i64)]
    trip_started_ts: Option<Long>,
    /// In deviceStopped: the length of that trip.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    trip_m: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    vehicle: Option<AlertVehicle>,
    /// `info`, `warning` or `critical`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(value_type = meridian_core::severity::AlertSeverity)]
    severity: Option<String>,
    /// Time at which the broker received the fix, epoch milliseconds.
    #[schema(value_type = i64)]
    received_ts: Long,
    /// Null if the alert is open. Only in answers of this API.
    #[serde(skip_serializing_if = "Option::is_none")]
    acknowledged: Option<Acknowledged>,
    /// Only among the new alerts after `meta.next`: late positions have revealed this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    #[graphql(skip)]
    late: Option<bool>,
}

/// The fence of an alert, as it was at that time.
#[derive(Debug, Serialize, Deserialize, ToSchema, SimpleObject)]
struct AlertFence {
    id: String,
    name: String,
    #[schema(value_type = i64)]
    rev: Long,
}

/// The vehicle of an alert, as it is described now.
#[derive(Debug, Serialize, Deserialize, ToSchema, SimpleObject)]
struct AlertVehicle {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    name: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    plate: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    group: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    driver: Option<String>,
}

/// The acknowledgement of an alert by a dispatcher.
#[derive(Debug, Serialize, Deserialize, ToSchema, SimpleObject)]
#[graphql(rename_fields = "snake_case")]
pub(crate) struct Acknowledged {
    /// The user; null if the API asked for no sign-in.
    #[schema(required)]
    pub(crate) by: Option<String>,
    /// Time of the acknowledgement, epoch milliseconds.
    #[schema(value_type = i64)]
    pub(crate) at_ms: Long,
}

#[cfg(test)]
fn position_schema() -> ObjectBuilder {
    one_of(&[event_json::POSITION_SCHEMA])
}

#[cfg(test)]
fn alert_schema() -> ObjectBuilder {
    one_of(&[event_json::ALERT_SCHEMA])
}

impl From<&Fix> for FixAnswer {
    fn from(fix: &Fix) -> Self {
        FixAnswer {
            ts: Long(fix.ts_ms),
            lat: fix.at.lat_deg(),
            lon: fix.at.lon_deg(),
            speed_mps: fix.speed_mps,
            course_deg: fix.course_deg,
            accuracy_m: fix.accuracy_m,
            alt_m: fix.alt_m,
            battery_pct: fix.battery_pct,
            odometer_m: fix.odometer_m,
            ignition: fix.ignition,
            alarm: fix.alarm.clone(),
            // The attributes were valid JSON when the fix was accepted.
            attrs: (fix.attrs.as_deref()).and_then(|attrs| serde_json::from_str(attrs).ok()),
        }
    }
}

/// The JSON of a [`ReportedPosition`].
pub(crate) fn position_json(position: &v1::EnrichedPosition) -> Option<Value> {
    written(|text| event_json::write_position(text, position))
}

/// The same as a text, for [`page_of_texts`].
pub(crate) fn position_text(position: &v1::EnrichedPosition) -> Option<Vec<u8>> {
    let mut text = Vec::with_capacity(448);
    event_json::write_position(&mut text, position);
    Some(text)
}

/// The answer with a page whose results are JSON already. A track has thousands of them, and to
/// parse them takes several times as long as to find and to write them.
pub(crate) fn page_of_texts(page: &Paged<Vec<u8>>) -> Response {
    let bytes: usize = page.data.iter().map(|text| text.len() + 1).sum();
    let mut body = Vec::with_capacity(bytes + 256);
    body.extend_from_slice(br#"{"data":["#);
    for text in &page.data {
        body.extend_from_slice(text);
        body.push(b',');
    }
    body.pop_if(|last| *last == b',');
    body.extend_from_slice(br#"],"meta":"#);
    serde_json::to_writer(&mut body, &page.meta).expect("a Vec takes all");
    body.push(b'}');
    ([(CONTENT_TYPE, "application/json")], body).into_response()
}

/// The JSON of an [`AlertAnswer`], without its acknowledgement.
pub(crate) fn alert_json(alert: &v1::Alert) -> Option<Value> {
    written(|text| event_json::write_alert(text, alert))
}

fn written(write: impl FnOnce(&mut Vec<u8>)) -> Option<Value> {
    let mut text = Vec::new();
    write(&mut text);
    serde_json::from_slice(&text).ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    /// The messages are written without `..Default::default()`, so that a new field of an event
    /// must be added here.
    #[test]
    fn the_types_have_all_members_of_the_events_that_sinks_write() {
        let (text, number) = (String::new, Some(1.5));
        let fix = Some(v1::Position {
            ts_ms: 1,
            lat_deg: 1.5,
            lon_deg: 1.5,
            speed_mps: number,
            course_deg: number,
            accuracy_m: number,
            alt_m: number,
            battery_pct: number,
            ignition: Some(true),
            odometer_m: number,
            alarm: Some(text()),
            attrs_json: Some(r#"{"door":1}"#.to_owned()),
        });
        let position = position_json(&v1::EnrichedPosition {
            position: fix.clone(),
            event_id: text(),
            device: text(),
            region: text(),
            shard: text(),
            offset: 1,
            received_ts_ms: 1,
            distance_m: number,
            speed_calc_mps: number,
            odometer_calc_m: 1.5,
            fences: vec![text()],
            suppressed: 1,
            late: true,
        });
        let position = position.unwrap();
        assert_eq!(
            json!(ReportedPosition::deserialize(&position).unwrap()),
            position
        );
        let alert = alert_json(&v1::Alert {
            event_id: text(),
            r#type: text(),
            ts_ms: 1,
            device: text(),
            region: text(),
            shard: text(),
            offset: 1,
            fence: Some(v1::FenceRef::default()),
            position: fix.clone(),
            previous: fix,
            dwell_ms: Some(1),
            trip_started_ts_ms: Some(1),
            trip_m: number,
            severity: Some("critical".to_owned()),
            previous_in_other_region: None,
            vehicle: Some(Box::new(v1::VehicleRef {
                name: Some(text()),
                plate: Some(text()),
                group: Some(text()),
                driver: Some(text()),
            })),
            limit_mps: number,
            value_mps: number,
            reason: Some(text()),
            received_ts_ms: 1,
        });
        let alert = alert.unwrap();
        assert_eq!(json!(AlertAnswer::deserialize(&alert).unwrap()), alert);
    }
}
