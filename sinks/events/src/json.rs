//! The JSON form of events and messages, for MQTT subscribers, files and Kafka.
//!
//! It is written directly into a buffer, in one pass. Unknown fields are absent. Only the columns
//! that are [`ColumnPresence::Nullable`] can be null.

use std::io::Write as _;
use std::ops::Range;

use base64::engine::general_purpose::STANDARD;
use base64::write::EncoderWriter;
use meridian_proto::sink::v1::Message;
use meridian_proto::v1::{Alert, Correction, EnrichedPosition, Figures};
use serde::Serialize;

pub use crate::columns::{
    ALERT_SCHEMA, CORRECTION_SCHEMA, FIGURES_SCHEMA, MESSAGE_SCHEMA, POSITION_SCHEMA,
};
use crate::columns::{Column, ColumnPresence, ColumnValue, Columns};
use crate::payload::Payload;

/// Appends an enriched position as one JSON object, without a line break.
pub fn write_position(out: &mut Vec<u8>, position: &EnrichedPosition) {
    write_object(out, position);
}

/// Appends an alert as one JSON object, without a line break.
pub fn write_alert(out: &mut Vec<u8>, alert: &Alert) {
    write_object(out, alert);
}

/// Appends a correction as one JSON object, without a line break.
pub fn write_correction(out: &mut Vec<u8>, correction: &Correction) {
    write_object(out, correction);
}

/// Appends figures as one JSON object, without a line break.
pub fn write_figures(out: &mut Vec<u8>, figures: &Figures) {
    write_object(out, figures);
}

/// Appends a message as one JSON object, without a line break.
pub fn write_message(out: &mut Vec<u8>, message: &Message) {
    write_object(out, message);
}

/// Returns the JSON of one value.
#[must_use]
pub fn of_value(value: ColumnValue<'_>) -> Vec<u8> {
    let mut out = Vec::with_capacity(24);
    write_value(&mut out, value);
    out
}

fn write_object(out: &mut Vec<u8>, object: &impl Columns) {
    let start = out.len();
    write_members(out, object);
    match out.get_mut(start) {
        // The brace replaces the comma before the first column.
        Some(comma) => *comma = b'{',
        None => out.push(b'{'),
    }
    out.push(b'}');
}

/// Appends each column that has a value or is nullable, after a comma.
fn write_members<T: Columns>(out: &mut Vec<u8>, object: &T) {
    let mut next = 0;
    object.visit(
        #[inline(always)]
        |index, value| {
            write_nulls::<T>(out, next..index);
            next = index + 1;
            write_member(out, &T::COLUMNS[index], value);
        },
    );
    write_nulls::<T>(out, next..T::COLUMNS.len());
}

/// Appends the nullable ones of the `absent` columns. Compiles to nothing if `T` has none.
#[inline(always)]
fn write_nulls<T: Columns>(out: &mut Vec<u8>, absent: Range<usize>) {
    if const { has_nullable(T::COLUMNS) } {
        for column in &T::COLUMNS[absent] {
            if column.presence == ColumnPresence::Nullable {
                write_key(out, column.name, "");
                out.extend_from_slice(b"null");
            }
        }
    }
}

const fn has_nullable(columns: &[Column]) -> bool {
    match columns {
        [] => false,
        [first, rest @ ..] => {
            matches!(first.presence, ColumnPresence::Nullable) || has_nullable(rest)
        }
    }
}

/// Inlined for each column, so that only the code for its type remains.
#[inline(always)]
fn write_member(out: &mut Vec<u8>, column: &Column, value: ColumnValue<'_>) {
    match value {
        ColumnValue::Number(number) if !number.is_finite() => {}
        ColumnValue::Fix(fix) if column.presence == ColumnPresence::Inline => {
            write_members(out, fix);
        }
        ColumnValue::Payload(bytes) => write_payload(out, column.name, bytes),
        value => {
            let is_bytes = matches!(value, ColumnValue::Bytes(_));
            write_key(out, column.name, if is_bytes { "_base64" } else { "" });
            write_value(out, value);
        }
    }
}

#[inline(always)]
fn write_key(out: &mut Vec<u8>, name: &str, ending: &str) {
    for part in [",\"", name, ending, "\":"] {
        out.extend_from_slice(part.as_bytes());
    }
}

#[inline(always)]
fn write_value(out: &mut Vec<u8>, value: ColumnValue<'_>) {
    match value {
        ColumnValue::Text(text) => serialize(out, text),
        ColumnValue::Texts(texts) => serialize(out, texts),
        ColumnValue::Json(json) => out.extend_from_slice(json.as_bytes()),
        ColumnValue::Count(count) => serialize(out, &count),
        ColumnValue::Integer(number) | ColumnValue::Time(number) => serialize(out, &number),
        ColumnValue::Number(number) => write_number(out, number),
        ColumnValue::Boolean(is_set) => serialize(out, &is_set),
        ColumnValue::Bytes(bytes) | ColumnValue::Payload(bytes) => write_base64(out, bytes),
        ColumnValue::Fix(fix) => write_object(out, fix),
        ColumnValue::Fence(fence) => write_object(out, fence),
        ColumnValue::Vehicle(vehicle) => write_object(out, vehicle),
        ColumnValue::Alert(alert) => write_alert(out, alert),
        ColumnValue::Properties(properties) => {
            out.push(b'[');
            for (at, property) in properties.iter().enumerate() {
                out.extend((at > 0).then_some(b','));
                write_object(out, property);
            }
            out.push(b']');
        }
    }
}

fn write_payload(out: &mut Vec<u8>, name: &str, payload: &[u8]) {
    match Payload::of(payload) {
        Payload::Json(json) => {
            write_key(out, name, "_json");
            // Between the values, a line break means the same as a space.
            let is_break = |byte| matches!(byte, b'\n' | b'\r');
            let bytes = json.bytes();
            out.extend(bytes.map(|byte| if is_break(byte) { b' ' } else { byte }));
        }
        Payload::Text(text) => {
            write_key(out, name, "_text");
            serialize(out, text);
        }
        Payload::Bytes(bytes) => {
            write_key(out, name, "_base64");
            write_base64(out, bytes);
        }
    }
}

fn write_base64(out: &mut Vec<u8>, bytes: &[u8]) {
    out.push(b'"');
    let mut encoder = EncoderWriter::new(out, &STANDARD);
    let written = encoder.write_all(bytes).and_then(|()| encoder.finish());
    written.expect("a Vec takes all").push(b'"');
}

/// Writes a finite number without an exponent, and a whole number without a fraction.
fn write_number(out: &mut Vec<u8>, value: f64) {
    let start = out.len();
    // `Display` takes several times as long, and most fields of an event are numbers.
    serialize(out, &value);
    if out.ends_with(b".0") {
        out.truncate(out.len() - 2);
    } else if out[start..].contains(&b'e') {
        out.truncate(start);
        write!(out, "{value}").expect("a Vec takes all");
    }
}

fn serialize(out: &mut Vec<u8>, value: &(impl Serialize + ?Sized)) {
    serde_json::to_writer(out, value).expect("a Vec takes all, and the value is always JSON");
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use meridian_proto::sink::v1::UserProperty;
    use meridian_proto::v1::{FenceRef, Position};

    use super::*;

    #[test]
    fn a_position_reads_back_as_the_contract_names_it() {
        let position = EnrichedPosition {
            position: Some(Position {
                ts_ms: 1_764_000_000_123,
                lat_deg: 40.7128,
                lon_deg: -74.006,
                speed_mps: Some(12.4),
                attrs_json: Some(r#"{"a":[1,"x"]}"#.into()),
                ..Default::default()
            }),
            event_id: "us-east-7".into(),
            device: "tr\"uck\n7".into(),
            region: "us-east".into(),
            shard: "us-east".into(),
            offset: 7,
            received_ts_ms: 1,
            distance_m: None,
            speed_calc_mps: Some(f64::NAN),
            odometer_calc_m: 0.0,
            fences: vec!["a".into(), "b".into()],
            suppressed: 3,
            late: false,
        };
        let mut out = Vec::new();
        write_position(&mut out, &position);
        let expected = concat!(
            r#"{"schema":"meridian.position.v1","event_id":"us-east-7","device":"tr\"uck\n7","#,
            r#""region":"us-east","shard":"us-east","offset":7,"ts":1764000000123,"lat":40.7128,"#,
            r#""lon":-74.006,"speed_mps":12.4,"attrs":{"a":[1,"x"]},"received_ts":1,"#,
            r#""odometer_calc_m":0,"fences":["a","b"],"suppressed":3,"late":false}"#,
        );
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn a_number_has_no_exponent_and_no_empty_fraction() {
        for (value, text) in [
            (0.0, "0"),
            (-0.0, "-0"),
            (40.0, "40"),
            (-74.006, "-74.006"),
            (0.1 + 0.2, "0.30000000000000004"),
            (1e6, "1000000"),
            (0.000_01, "0.00001"),
            (1.5e-7, "0.00000015"),
            (1e15, "1000000000000000"),
            (1e21, "1000000000000000000000"),
        ] {
            // The bytes before the number stay.
            let mut out = b"e.0".to_vec();
            write_number(&mut out, value);
            assert_eq!(out, format!("e.0{text}").into_bytes());
            assert_eq!(text, value.to_string());
        }
    }

    #[test]
    fn an_alert_names_its_fence_and_both_positions() {
        let fix = Position {
            ts_ms: 5,
            lat_deg: 1.0,
            lon_deg: 2.0,
            ..Default::default()
        };
        let alert = Alert {
            event_id: "x-1".into(),
            r#type: "geofenceEnter".into(),
            ts_ms: 5,
            device: "d".into(),
            region: "r".into(),
            shard: "x".into(),
            offset: 1,
            fence: Some(FenceRef {
                id: "f".into(),
                name: "F".into(),
                rev: 2,
            }),
            position: Some(fix.clone()),
            previous: Some(fix),
            ..Default::default()
        };
        let mut out = Vec::new();
        write_alert(&mut out, &alert);
        let read: serde_json::Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(
            read["fence"],
            serde_json::json!({"id": "f", "name": "F", "rev": 2})
        );
        assert_eq!(read["previous"]["lon"].as_f64(), Some(2.0));
        assert!(read.get("dwell_ms").is_none(), "absent, not null");
    }

    #[test]
    fn a_correction_has_null_for_the_side_that_is_absent() {
        let alert = Alert {
            trip_started_ts_ms: Some(3),
            trip_m: Some(1.5),
            ..Default::default()
        };
        let text = |corrects: Option<&str>, alert: Option<&Alert>, before: Option<&Alert>| {
            let correction = Correction {
                corrects: corrects.map(str::to_owned),
                alert: alert.cloned(),
                before: before.cloned(),
                ..Default::default()
            };
            let mut out = Vec::new();
            write_correction(&mut out, &correction);
            String::from_utf8(out).unwrap()
        };
        let head = concat!(
            r#"{"schema":"meridian.correction.v1","event_id":"","device":"","region":"","#,
            r#""shard":"","offset":0,"received_ts":0"#,
        );
        let whole = String::from_utf8(of_value(ColumnValue::Alert(&alert))).unwrap();
        assert!(whole.starts_with(r#"{"schema":"meridian.alert.v1","#));
        assert!(whole.ends_with(r#""trip_started_ts":3,"trip_m":1.5}"#));
        assert_eq!(
            text(None, Some(&alert), None),
            format!(r#"{head},"corrects":null,"alert":{whole}}}"#)
        );
        assert_eq!(
            text(Some("x-1"), None, Some(&alert)),
            format!(r#"{head},"corrects":"x-1","alert":null,"before":{whole}}}"#)
        );
    }

    #[test]
    fn figures_of_a_fence_omit_the_columns_of_a_device() {
        let figures = Figures {
            event_id: "hel-9".into(),
            fence_id: Some("depot".into()),
            region: "hel".into(),
            shard: "hel".into(),
            starts_ms: 1,
            ends_ms: 2,
            entries: Some(0),
            ..Default::default()
        };
        let mut out = Vec::new();
        write_figures(&mut out, &figures);
        let expected = concat!(
            r#"{"schema":"meridian.figures.v1","event_id":"hel-9","fence_id":"depot","#,
            r#""region":"hel","shard":"hel","starts":1,"ends":2,"entries":0,"revision":0}"#,
        );
        assert_eq!(String::from_utf8(out).unwrap(), expected);
    }

    #[test]
    fn a_message_is_one_line_with_its_payload_in_the_form_that_can_express_it() {
        let read = |payload: &'static [u8]| {
            let property = UserProperty {
                name: "unit".into(),
                value: "rpm".into(),
            };
            let message = Message {
                event_id: "hel-7".into(),
                topic: "can/hel/truck-7/engine".into(),
                payload: Bytes::from_static(payload),
                qos: 1,
                content_type: Some("application/json".into()),
                correlation_data: Some(Bytes::from_static(b"\x01")),
                user_properties: vec![property.clone(), property],
                client_id: "truck-7".into(),
                received_ts_ms: 5,
                shard: "hel".into(),
                offset: 7,
                ..Default::default()
            };
            let mut out = Vec::new();
            write_message(&mut out, &message);
            assert!(!out.contains(&b'\n'));
            serde_json::from_slice::<serde_json::Value>(&out).unwrap()
        };
        let unit = serde_json::json!({ "name": "unit", "value": "rpm" });
        assert_eq!(
            read(b"{\n  \"rpm\": 900\n}"),
            serde_json::json!({
                "schema": "meridian.message.v1", "event_id": "hel-7", "topic": "can/hel/truck-7/engine",
                "payload_json": { "rpm": 900 }, "qos": 1, "retain": false, "content_type": "application/json",
                "correlation_data_base64": "AQ==", "user_properties": [unit, unit], "client_id": "truck-7",
                "shard": "hel", "offset": 7, "received_ts": 5,
            })
        );
        assert_eq!(read(b"on\n")["payload_text"], "on\n");
        assert_eq!(read(b"\xff")["payload_base64"], "/w==");
    }
}
