//! Parses the payloads of devices: fixes in JSON or in protobuf.
//!
//! `publish ─► **payload** ─► fixes ─► admission`. An MQTT 5.0 content type names the encoding
//! [MQTT-3.3.2.3.9]; without one, the input rule does.

use bytes::Bytes;
use meridian_geo_engine::{
    DecodeError, FIXES_MAX, FieldMap, Fix, FixError, FixFault, Status, check_fix, check_place,
    decode_json,
};
use meridian_proto::v1::Position;
use prost::Message as _;

use super::compact;

/// Encoding of fixes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Encoding {
    /// Our object, an array of them, and the other formats that the geo-engine reads.
    Json,
    /// `Position`, `PositionBatch`, `CompactPosition` or `CompactPositionBatch` of `meridian.v1`.
    Protobuf,
}

impl Encoding {
    /// The encoding that a content type names, if it is a known one. Parameters of the content type
    /// are ignored.
    pub fn of_content_type(content_type: &str) -> Option<Self> {
        let essence = content_type.split(';').next().unwrap_or("").trim();
        let is_any = |names: &[&str]| names.iter().any(|name| essence.eq_ignore_ascii_case(name));
        if is_any(&["application/x-protobuf", "application/protobuf"]) {
            Some(Encoding::Protobuf)
        } else if is_any(&["application/json", "application/geo+json"]) {
            Some(Encoding::Json)
        } else {
            None
        }
    }

    /// Parses the fixes of a payload, the oldest first. An invalid fix does not affect the others.
    pub(super) fn decode(self, payload: &Bytes) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
        let mut fixes = match self {
            Encoding::Json => decode_json(payload),
            Encoding::Protobuf => decode_protobuf(payload),
        }?;
        sort(&mut fixes);
        Ok(fixes)
    }
}

/// Parses the fixes of a JSON payload with other field names, the oldest first. It arrived at
/// `received_ms`.
pub(super) fn decode_mapped(
    payload: &Bytes,
    fields: &FieldMap,
    received_ms: i64,
) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
    let mut fixes = meridian_geo_engine::decode_mapped(payload, fields, received_ms)?;
    sort(&mut fixes);
    Ok(fixes)
}

/// Some devices send their stored fixes with the newest first. Errors without a time are the first.
fn sort(fixes: &mut [Result<Fix, FixError>]) {
    fixes.sort_by_key(|fix| match fix {
        Ok(fix) => Some(fix.ts_ms),
        Err(error) => error.status.as_ref().and_then(|status| status.ts_ms),
    });
}

/// A `PositionBatch` or a `CompactPositionBatch` whose positions are still encoded. Each is decoded
/// separately, so many small ones need no more memory than their encoding.
#[derive(Clone, PartialEq, prost::Message)]
struct EncodedPositions {
    #[prost(bytes = "bytes", repeated, tag = "1")]
    positions: Vec<Bytes>,
    #[prost(bytes = "bytes", repeated, tag = "2")]
    compact: Vec<Bytes>,
}

/// First byte of the field `ts_ms` of a `Position`.
const TIME_KEY: u8 = 1 << 3;
/// Wire type of a number of eight bytes, in the last three bits of a field's first byte.
const EIGHT_BYTES: u8 = 1;

/// Whether a payload begins with a time and a `double`, as most positions do. Batches have no
/// number in field 1, and compact positions no `double`, so it is neither.
fn begins_as_position(payload: &[u8]) -> bool {
    let Some((&TIME_KEY, rest)) = payload.split_first() else {
        return false;
    };
    // The last byte of the time has no continuation bit.
    let next = rest.iter().skip_while(|byte| **byte >= 0x80).nth(1);
    next.is_some_and(|key| *key < 0x80 && *key & 7 == EIGHT_BYTES)
}

fn decode_position(payload: &Bytes) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
    let position = Position::decode(payload.clone()).map_err(DecodeError::malformed)?;
    Ok(vec![fix(position)])
}

fn decode_protobuf(payload: &Bytes) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
    if begins_as_position(payload) {
        return decode_position(payload);
    }
    // Fields 1 and 2 tell batches from single positions: they are messages in a batch, and numbers
    // or absent in a position.
    let batch = EncodedPositions::decode(payload.clone()).unwrap_or_default();
    let found = batch.positions.len().max(batch.compact.len());
    if found == 0 {
        if let Some(fix) = compact::decode_one(payload) {
            return Ok(vec![fix]);
        }
        return decode_position(payload);
    }
    if found > FIXES_MAX {
        return Err(DecodeError::TooMany { found });
    }
    if batch.positions.is_empty() {
        return Ok(compact::decode_batch(batch.compact));
    }
    let read = |item: Bytes| match Position::decode(item) {
        Ok(position) => fix(position),
        Err(_) => Err(FixError::new("fix", FixFault::Malformed)),
    };
    Ok(batch.positions.into_iter().map(read).collect())
}

/// Errors use the names of the JSON fields, so that they are the same for both encodings.
fn fix(position: Position) -> Result<Fix, FixError> {
    // Protobuf omits a number that is zero, so a missing time reads as 1970.
    let ts_ms = Some(position.ts_ms).filter(|ts_ms| *ts_ms != 0);
    let place = || check_place(position.lat_deg, position.lon_deg);
    let missing = || FixError::new("ts", FixFault::Missing);
    let read = ts_ms
        .ok_or_else(missing)
        .and_then(|ts_ms| Ok((ts_ms, place()?)));
    let (ts_ms, at) = read.map_err(|error| {
        error.with_status(Status {
            ts_ms,
            battery_pct: position.battery_pct,
            ignition: position.ignition,
            alarm: position.alarm.clone(),
        })
    })?;
    check_fix(Fix {
        ts_ms,
        at,
        speed_mps: position.speed_mps,
        course_deg: position.course_deg,
        accuracy_m: position.accuracy_m,
        alt_m: position.alt_m,
        battery_pct: position.battery_pct,
        ignition: position.ignition,
        odometer_m: position.odometer_m,
        alarm: position.alarm,
        attrs: position.attrs_json,
    })
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1::{CompactPosition, PositionBatch};

    use super::*;

    fn position(ts_ms: i64) -> Position {
        Position {
            ts_ms,
            lat_deg: 40.7128,
            lon_deg: -74.006,
            speed_mps: Some(12.4),
            ignition: Some(false),
            attrs_json: Some("{\"a\": [1,\n 2]}".into()),
            ..Default::default()
        }
    }

    fn decode(message: &impl prost::Message) -> Vec<Result<Fix, FixError>> {
        let payload = Bytes::from(message.encode_to_vec());
        Encoding::Protobuf.decode(&payload).expect("a payload")
    }

    #[test]
    fn a_position_is_a_fix_and_says_the_same_as_in_json() {
        let json = r#"{"ts":1764000000123,"lat":40.7128,"lon":-74.006,"speed_mps":12.4,"ignition":false,"attrs":{"a":[1,2]}}"#;
        let json = Encoding::Json.decode(&Bytes::from(json)).unwrap();
        assert_eq!(decode(&position(1_764_000_000_123)), json);
    }

    #[test]
    fn the_first_bytes_tell_a_position_from_a_compact_one_and_from_a_batch() {
        let begins = |payload: Vec<u8>| begins_as_position(&payload);
        assert!(begins(position(1_764_000_000_123).encode_to_vec()));
        let compact = CompactPosition {
            ts_ms: 1_764_000_000_123,
            // Without meaning here, but it has the number of a position's time.
            ts_delta_ms: 1000,
            speed_cmps: Some(1240),
            ..Default::default()
        };
        assert!(!begins(compact.encode_to_vec()));
        assert_eq!(
            decode(&compact)[0].as_ref().unwrap().ts_ms,
            1_764_000_000_123
        );
        let positions = vec![position(1)];
        assert!(!begins(PositionBatch { positions }.encode_to_vec()));
        assert!(!begins(Vec::new()));
    }

    #[test]
    fn a_batch_is_its_fixes_and_a_fault_of_one_leaves_the_others() {
        let mut positions = vec![position(1), position(2), position(3)];
        positions[1].lat_deg = 91.0;
        let read = decode(&PositionBatch { positions });
        let times: Vec<_> = read
            .iter()
            .map(|fix| fix.as_ref().map(|fix| fix.ts_ms))
            .collect();
        let fault = FixError::new("lat", FixFault::OutOfRange).with_status(Status {
            ts_ms: Some(2),
            ignition: Some(false),
            ..Default::default()
        });
        assert_eq!(times, [Ok(1), Err(&fault), Ok(3)]);
    }

    #[test]
    fn the_alarm_of_a_message_without_a_place_or_a_time_counts() {
        let sos = |ts_ms: i64, lat_deg: f64, lon_deg: f64| Position {
            ts_ms,
            lat_deg,
            lon_deg,
            alarm: Some("sos".to_owned()),
            battery_pct: Some(255.0),
            ..Default::default()
        };
        let (nowhere, ts_ms) = (f64::NAN, 1_764_000_000_000);
        let compact = CompactPosition {
            ts_ms: 1_764_000_000_000,
            lat_e7: 910_000_000,
            lon_e7: 1_810_000_000,
            alarm: Some("sos".to_owned()),
            ..Default::default()
        };
        for (read, reason, at_ms) in [
            (decode(&sos(ts_ms, nowhere, nowhere)), "no_fix", Some(ts_ms)),
            (decode(&sos(ts_ms, 91.0, 181.0)), "no_fix", Some(ts_ms)),
            (decode(&compact), "no_fix", Some(ts_ms)),
            (
                decode(&sos(ts_ms, 95.0, 1.0)),
                "out_of_range: lat",
                Some(ts_ms),
            ),
            (decode(&sos(0, 60.0, 1.0)), "missing: ts", None),
            (decode(&sos(-1, 60.0, 1.0)), "out_of_range: ts", None),
        ] {
            let error = read.into_iter().next().unwrap().unwrap_err();
            let status = Status {
                ts_ms: at_ms,
                alarm: Some("sos".to_owned()),
                ..Default::default()
            };
            assert_eq!(
                (&*error.reason(), error.status),
                (reason, Some(Box::new(status)))
            );
        }
        assert!(decode(&sos(ts_ms, 0.0, 0.0))[0].is_ok());
    }

    #[test]
    fn stored_fixes_that_come_with_the_newest_first_are_put_in_order() {
        let fix = |ts: i64| format!(r#"{{"ts":{ts},"lat":0,"lon":0}}"#);
        let json = format!("[{},{},{}]", fix(3), fix(1), fix(2));
        let read = Encoding::Json.decode(&Bytes::from(json)).unwrap();
        let times: Vec<i64> = read.into_iter().map(|fix| fix.unwrap().ts_ms).collect();
        assert_eq!(times, [1000, 2000, 3000]);
    }

    #[test]
    fn invalid_protobuf_positions_are_refused_with_the_reason() {
        let one = |position: Position| decode(&position).remove(0).unwrap_err().to_string();
        assert_eq!(one(position(0)), "missing: ts");
        assert_eq!(one(position(-1)), "out_of_range: ts");
        let unknown = Position {
            speed_mps: Some(f64::NAN),
            attrs_json: Some("no JSON".to_owned()),
            ..position(1)
        };
        let read = decode(&unknown).remove(0).unwrap();
        assert_eq!((read.speed_mps, read.attrs), (None, None));
        let json = Bytes::from_static(br#"{"ts":1,"lat":0,"lon":0}"#);
        let read = Encoding::Protobuf.decode(&json);
        assert!(matches!(read, Err(DecodeError::Malformed { .. })));
        let many = PositionBatch {
            positions: vec![position(1); FIXES_MAX + 1],
        };
        let many = Encoding::Protobuf.decode(&Bytes::from(many.encode_to_vec()));
        assert_eq!(
            many,
            Err(DecodeError::TooMany {
                found: FIXES_MAX + 1
            })
        );
    }

    #[test]
    fn a_content_type_names_an_encoding_with_or_without_parameters() {
        let of = Encoding::of_content_type;
        assert_eq!(of("application/x-protobuf"), Some(Encoding::Protobuf));
        assert_eq!(
            of("Application/X-Protobuf; messageType=\"meridian.v1.Position\""),
            Some(Encoding::Protobuf)
        );
        assert_eq!(of("application/json"), Some(Encoding::Json));
        assert_eq!(of("text/plain"), None);
    }
}
