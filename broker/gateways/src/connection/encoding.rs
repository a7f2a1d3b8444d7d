//! Sends positions and alerts in protobuf to the clients that ask for it.
//!
//! `session ─► **encoding** ─► codec`. Subscriptions, queues and retained messages have the JSON
//! form only. It is converted when it is written to such a client, so other clients cost nothing,
//! and nodes of an earlier release need not know of it. A thread converts a message once for all
//! such clients that it serves at about the same time.

use std::cell::RefCell;

use bytes::Bytes;
use foldhash::HashMap;
use meridian_core::geo::Encoding;
use meridian_events::json::{ALERT_SCHEMA, POSITION_SCHEMA};
use meridian_mqtt::packet::{Connect, Publish, PublishProperties};
use meridian_mqtt::text::Text;
use meridian_proto::v1::{Alert, EnrichedPosition, FenceRef, Position, VehicleRef};
use prost::Message as _;
use serde::Deserialize;
use serde_json::value::RawValue;

/// The user property of a CONNECT that names the content type, as the header of HTTP does.
const ACCEPT: &str = "accept";
/// Size of the messages that a thread remembers, in both forms, bytes.
const REMEMBERED_BYTES_MAX: usize = 1 << 20;
/// Size of a message, in both forms, above which it is not remembered: it would replace too many
/// others.
const LARGE_BYTES: usize = REMEMBERED_BYTES_MAX / 32;

thread_local! {
    static CONVERTED: RefCell<Converted> = RefCell::default();
}

/// The last messages that were converted. They are found by their content, because queues have
/// copies of their own, and because a reference could keep a whole receive buffer alive.
#[derive(Default)]
struct Converted {
    /// The payloads in protobuf, by those in JSON.
    payloads: HashMap<Box<[u8]>, Bytes>,
    bytes: usize,
}

impl Converted {
    /// The payload in protobuf; `None` if it is not a position or an alert of the broker.
    fn payload_of(&mut self, json: &[u8]) -> Option<Bytes> {
        if let Some(known) = self.payloads.get(json) {
            return Some(known.clone());
        }
        let payload = Bytes::from(convert(json)?);
        let bytes = json.len() + payload.len();
        if bytes <= LARGE_BYTES {
            if self.bytes + bytes > REMEMBERED_BYTES_MAX {
                self.payloads.clear();
                self.bytes = 0;
            }
            self.bytes += bytes;
            self.payloads.insert(json.into(), payload.clone());
        }
        Some(payload)
    }
}

/// Whether a client asks for protobuf.
pub(super) fn wants_protobuf(connect: &Connect) -> bool {
    connect.properties.user.iter().any(|(name, value)| {
        name.eq_ignore_ascii_case(ACCEPT)
            && Encoding::of_content_type(value) == Some(Encoding::Protobuf)
    })
}

/// Returns the message with its payload in protobuf, if it is a position or an alert of the broker.
pub(crate) fn in_protobuf(publish: &Publish) -> Option<Publish> {
    schema_of(&publish.payload)?;
    let payload = CONVERTED.with_borrow_mut(|known| known.payload_of(&publish.payload))?;
    let properties = publish.properties.0.as_deref().cloned();
    let mut properties = properties.unwrap_or_default();
    properties.content_type = Some(Text::from_static("application/x-protobuf"));
    Some(Publish {
        payload,
        properties: PublishProperties(Some(Box::new(properties))),
        ..publish.clone()
    })
}

/// The payload from the name of its schema on, if it has one.
fn schema_of(json: &[u8]) -> Option<&[u8]> {
    // `meridian_events::json` writes the schema first.
    json.strip_prefix(br#"{"schema":""#)
}

fn convert(json: &[u8]) -> Option<Vec<u8>> {
    let schema = schema_of(json)?;
    if schema.starts_with(POSITION_SCHEMA.as_bytes()) {
        Some(position(json).ok()?.encode_to_vec())
    } else if schema.starts_with(ALERT_SCHEMA.as_bytes()) {
        let alert: AlertFields = serde_json::from_slice(json).ok()?;
        Some(Alert::from(alert).encode_to_vec())
    } else {
        None
    }
}

/// The fields of a fix in JSON.
#[derive(Deserialize)]
struct JsonFix {
    ts: i64,
    lat: f64,
    lon: f64,
    speed_mps: Option<f64>,
    course_deg: Option<f64>,
    accuracy_m: Option<f64>,
    alt_m: Option<f64>,
    battery_pct: Option<f64>,
    ignition: Option<bool>,
    odometer_m: Option<f64>,
    alarm: Option<String>,
    attrs: Option<Box<RawValue>>,
}

/// The fields that an enriched position has beside those of its fix.
#[derive(Deserialize)]
struct PositionFields {
    event_id: String,
    device: String,
    region: String,
    shard: String,
    offset: u64,
    received_ts: i64,
    distance_m: Option<f64>,
    speed_calc_mps: Option<f64>,
    odometer_calc_m: Option<f64>,
    fences: Vec<String>,
    suppressed: u64,
    late: bool,
}

#[derive(Deserialize)]
struct AlertFields {
    event_id: String,
    r#type: String,
    ts: i64,
    device: String,
    region: String,
    shard: String,
    offset: u64,
    fence: Option<FenceFields>,
    position: Option<JsonFix>,
    previous: Option<JsonFix>,
    dwell_ms: Option<i64>,
    limit_mps: Option<f64>,
    value_mps: Option<f64>,
    reason: Option<String>,
    trip_started_ts: Option<i64>,
    trip_m: Option<f64>,
    vehicle: Option<VehicleFields>,
    severity: Option<String>,
    received_ts: i64,
}

#[derive(Deserialize)]
struct VehicleFields {
    name: Option<String>,
    plate: Option<String>,
    group: Option<String>,
    driver: Option<String>,
}

#[derive(Deserialize)]
struct FenceFields {
    id: String,
    name: String,
    rev: u64,
}

impl From<JsonFix> for Position {
    fn from(fix: JsonFix) -> Self {
        Position {
            ts_ms: fix.ts,
            lat_deg: fix.lat,
            lon_deg: fix.lon,
            speed_mps: fix.speed_mps,
            course_deg: fix.course_deg,
            accuracy_m: fix.accuracy_m,
            alt_m: fix.alt_m,
            battery_pct: fix.battery_pct,
            ignition: fix.ignition,
            odometer_m: fix.odometer_m,
            alarm: fix.alarm,
            attrs_json: fix.attrs.map(|attrs| attrs.get().to_owned()),
        }
    }
}

/// Reads both parts of the object separately: a raw value cannot be in a flattened structure.
fn position(json: &[u8]) -> serde_json::Result<EnrichedPosition> {
    let fix: JsonFix = serde_json::from_slice(json)?;
    let rest: PositionFields = serde_json::from_slice(json)?;
    Ok(EnrichedPosition {
        position: Some(fix.into()),
        event_id: rest.event_id,
        device: rest.device,
        region: rest.region,
        shard: rest.shard,
        offset: rest.offset,
        received_ts_ms: rest.received_ts,
        distance_m: rest.distance_m,
        speed_calc_mps: rest.speed_calc_mps,
        odometer_calc_m: rest.odometer_calc_m.unwrap_or_default(),
        fences: rest.fences,
        suppressed: rest.suppressed,
        late: rest.late,
    })
}

impl From<AlertFields> for Alert {
    fn from(alert: AlertFields) -> Self {
        let fence = |fence: FenceFields| FenceRef {
            id: fence.id,
            name: fence.name,
            rev: fence.rev,
        };
        let vehicle = |vehicle: VehicleFields| VehicleRef {
            name: vehicle.name,
            plate: vehicle.plate,
            group: vehicle.group,
            driver: vehicle.driver,
        };
        Alert {
            event_id: alert.event_id,
            r#type: alert.r#type,
            ts_ms: alert.ts,
            device: alert.device,
            region: alert.region,
            shard: alert.shard,
            offset: alert.offset,
            fence: alert.fence.map(fence),
            position: alert.position.map(Position::from),
            previous: alert.previous.map(Position::from),
            dwell_ms: alert.dwell_ms,
            limit_mps: alert.limit_mps,
            value_mps: alert.value_mps,
            reason: alert.reason,
            trip_started_ts_ms: alert.trip_started_ts,
            trip_m: alert.trip_m,
            severity: alert.severity,
            previous_in_other_region: None,
            vehicle: alert.vehicle.map(vehicle).map(Box::new),
            received_ts_ms: alert.received_ts,
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_core::router::RoutedMessage;
    use meridian_mqtt::packet::QoS;
    use meridian_mqtt::topic::TopicName;

    use super::*;

    fn publish(payload: Bytes) -> Publish {
        Publish {
            dup: false,
            qos: QoS::AtMostOnce,
            retain: false,
            topic: Some(TopicName::from_static("geo/hel/truck/position")),
            packet_id: None,
            topic_alias: None,
            subscription_ids: Vec::new(),
            properties: PublishProperties::default(),
            payload,
        }
    }

    fn fix() -> Position {
        Position {
            ts_ms: 1_764_000_000_123,
            lat_deg: 60.170_812_3,
            lon_deg: -24.0,
            speed_mps: Some(4.2),
            ignition: Some(false),
            alarm: Some("s\"os".to_owned()),
            attrs_json: Some(r#"{"a":[1,"x"]}"#.to_owned()),
            ..Default::default()
        }
    }

    #[test]
    fn a_position_and_an_alert_say_the_same_in_protobuf() {
        let position = EnrichedPosition {
            position: Some(fix()),
            event_id: "hel-7".to_owned(),
            device: "truck".to_owned(),
            region: "hel".to_owned(),
            shard: "hel".to_owned(),
            offset: 7,
            received_ts_ms: 1_764_000_000_200,
            distance_m: Some(12.0),
            odometer_calc_m: 1022.99,
            fences: vec!["yard".to_owned()],
            suppressed: 3,
            late: true,
            ..Default::default()
        };
        let json = RoutedMessage::from_position(&position).unwrap().payload;
        let sent = in_protobuf(&publish(json.clone())).unwrap();
        assert!(2 * sent.payload.len() < json.len());
        assert_eq!(EnrichedPosition::decode(sent.payload).unwrap(), position);
        let properties = sent.properties.0.unwrap();
        assert_eq!(&*properties.content_type.unwrap(), "application/x-protobuf");
        let alert = Alert {
            event_id: "hel-8".to_owned(),
            r#type: "geofenceEnter".to_owned(),
            ts_ms: 5,
            device: "truck".to_owned(),
            region: "hel".to_owned(),
            shard: "hel".to_owned(),
            offset: 8,
            fence: Some(FenceRef {
                id: "yard".to_owned(),
                name: "Yard".to_owned(),
                rev: 2,
            }),
            position: Some(fix()),
            dwell_ms: Some(60_000),
            reason: Some("moved".to_owned()),
            severity: Some("critical".to_owned()),
            vehicle: Some(Box::new(VehicleRef {
                plate: Some("ABC-123".to_owned()),
                ..Default::default()
            })),
            received_ts_ms: 6,
            ..Default::default()
        };
        let json = RoutedMessage::from_alert(&alert).unwrap().payload;
        let sent = in_protobuf(&publish(json)).unwrap();
        assert_eq!(Alert::decode(sent.payload).unwrap(), alert);
    }

    #[test]
    fn a_message_is_converted_once_for_all_clients_and_few_are_remembered() {
        let json = |offset: u64| {
            let position = EnrichedPosition {
                position: Some(fix()),
                device: "truck".to_owned(),
                region: "hel".to_owned(),
                offset,
                ..Default::default()
            };
            RoutedMessage::from_position(&position).unwrap().payload
        };
        let sent = |offset| in_protobuf(&publish(json(offset))).unwrap().payload;
        let (first, again) = (sent(1), sent(1));
        assert_eq!(first.as_ptr(), again.as_ptr());
        for offset in 2..10_000 {
            let other = EnrichedPosition::decode(sent(offset)).unwrap();
            assert_eq!(other.offset, offset);
        }
        let bytes = |known: &Converted| {
            let sizes = known.payloads.iter();
            let sizes = sizes.map(|(json, payload)| json.len() + payload.len());
            (sizes.sum::<usize>(), known.bytes)
        };
        let (remembered, counted) = CONVERTED.with_borrow(bytes);
        assert_eq!(remembered, counted);
        assert!(remembered <= REMEMBERED_BYTES_MAX, "{remembered}");
        assert_eq!(sent(1), first);
    }

    #[test]
    fn other_messages_stay_as_they_are() {
        for payload in [
            "",
            r#"{"ts":1,"lat":0,"lon":0}"#,
            r#"{"schema":"meridian.rejected.v1","device":"truck"}"#,
            r#"{"schema":"meridian.position.v1"}"#,
        ] {
            assert_eq!(in_protobuf(&publish(payload.into())), None, "{payload}");
        }
    }
}
