//! Parses compact positions: scaled integers, and in batches the differences between positions.
//!
//! `payload ─► **compact** ─► fixes`. `payload.rs` recognises the messages.

use bytes::Bytes;
use meridian_geo_engine::{
    Fix, FixError, FixFault, Status, UNITS_PER_DEGREE, check_fix, check_place,
};
use meridian_proto::v1::CompactPosition;
use prost::Message as _;

/// Time and place as they were sent, also if no fix has them.
#[derive(Debug, Clone, Copy)]
struct SentCoordinates {
    ts_ms: i64,
    lat_e7: i64,
    lon_e7: i64,
}

/// Parses a payload that is one compact position; `None` if it is something else.
pub(super) fn decode_one(payload: &Bytes) -> Option<Result<Fix, FixError>> {
    let position = CompactPosition::decode(payload.clone()).ok()?;
    (position.ts_ms > 0).then(|| fix(position, &mut None))
}

/// Parses the encoded positions of a batch, in their order.
pub(super) fn decode_batch(positions: Vec<Bytes>) -> Vec<Result<Fix, FixError>> {
    let mut last = None;
    let read = |position: Bytes| match CompactPosition::decode(position) {
        Ok(position) => fix(position, &mut last),
        Err(_) => {
            // The differences that follow have no beginning any more.
            last = None;
            Err(FixError::new("fix", FixFault::Malformed))
        }
    };
    positions.into_iter().map(read).collect()
}

/// `last`: the position before this one in the batch, which this one replaces.
fn fix(position: CompactPosition, last: &mut Option<SentCoordinates>) -> Result<Fix, FixError> {
    let sent = sent(&position, *last);
    *last = sent;
    let degrees = |units: i64| units as f64 / f64::from(UNITS_PER_DEGREE);
    let place = |sent: SentCoordinates| check_place(degrees(sent.lat_e7), degrees(sent.lon_e7));
    let missing = || FixError::new("ts", FixFault::Missing);
    let read = sent
        .ok_or_else(missing)
        .and_then(|sent| Ok((sent.ts_ms, place(sent)?)));
    let battery_pct = position.battery_pct.map(f64::from);
    let (ts_ms, at) = read.map_err(|error| {
        error.with_status(Status {
            ts_ms: sent.map(|sent| sent.ts_ms),
            battery_pct,
            ignition: position.ignition,
            alarm: position.alarm.clone(),
        })
    })?;
    check_fix(Fix {
        ts_ms,
        at,
        speed_mps: position.speed_cmps.map(|speed| f64::from(speed) / 100.0),
        course_deg: position.course_ddeg.map(|course| f64::from(course) / 10.0),
        accuracy_m: position.accuracy_dm.map(|radius| f64::from(radius) / 10.0),
        alt_m: position.alt_dm.map(|altitude| f64::from(altitude) / 10.0),
        battery_pct,
        ignition: position.ignition,
        odometer_m: position.odometer_m.map(|metres| metres as f64),
        alarm: position.alarm,
        attrs: position.attrs_json,
    })
}

/// The time and the place of a position: its own, or `last` with its differences. `None` if the
/// differences have no `last`.
fn sent(position: &CompactPosition, last: Option<SentCoordinates>) -> Option<SentCoordinates> {
    if position.ts_ms > 0 {
        return Some(SentCoordinates {
            ts_ms: i64::try_from(position.ts_ms).unwrap_or(i64::MAX),
            lat_e7: position.lat_e7.into(),
            lon_e7: position.lon_e7.into(),
        });
    }
    let last = last?;
    Some(SentCoordinates {
        ts_ms: last.ts_ms.saturating_add(position.ts_delta_ms),
        lat_e7: last.lat_e7.saturating_add(position.lat_delta_e7),
        lon_e7: last.lon_e7.saturating_add(position.lon_delta_e7),
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs::File;
    use std::io::Read as _;

    use flate2::read::GzDecoder;
    use meridian_geo_engine::Coordinate;
    use meridian_proto::v1::CompactPositionBatch;

    use super::super::payload::Encoding;
    use super::*;

    fn compact(fix: &Fix) -> CompactPosition {
        let units =
            |value: Option<f64>, scale: f64| value.map(|value| (value * scale).round() as u32);
        CompactPosition {
            ts_ms: u64::try_from(fix.ts_ms).unwrap(),
            lat_e7: fix.at.lat_e7(),
            lon_e7: fix.at.lon_e7(),
            speed_cmps: units(fix.speed_mps, 100.0),
            course_ddeg: units(fix.course_deg, 10.0),
            accuracy_dm: units(fix.accuracy_m, 10.0),
            ..Default::default()
        }
    }

    /// The positions as a device sends those that it has stored.
    fn batch(fixes: &[Fix]) -> CompactPositionBatch {
        let mut positions: Vec<CompactPosition> = fixes.iter().map(compact).collect();
        for (fix, pair) in positions[1..].iter_mut().zip(fixes.windows(2)) {
            let (before, after) = (&pair[0], &pair[1]);
            let delta = |after: i32, before: i32| i64::from(after) - i64::from(before);
            *fix = CompactPosition {
                ts_ms: 0,
                lat_e7: 0,
                lon_e7: 0,
                ts_delta_ms: after.ts_ms - before.ts_ms,
                lat_delta_e7: delta(after.at.lat_e7(), before.at.lat_e7()),
                lon_delta_e7: delta(after.at.lon_e7(), before.at.lon_e7()),
                ..fix.clone()
            };
        }
        CompactPositionBatch { positions }
    }

    /// The JSON of each fix of a recorded trace, by device.
    fn trace(name: &str) -> BTreeMap<String, Vec<String>> {
        let file = File::open(format!("../../testdata/geo/traces/{name}.csv.gz")).unwrap();
        let mut text = String::new();
        GzDecoder::new(file).read_to_string(&mut text).unwrap();
        let names = ["ts", "lat", "lon", "speed_mps", "course_deg", "accuracy_m"];
        let mut devices: BTreeMap<String, Vec<String>> = BTreeMap::new();
        for line in text.lines().skip(1) {
            let (device, cells) = line.split_once(',').unwrap();
            let cells = names.iter().zip(cells.split(','));
            let fields = cells.filter(|(_, cell)| !cell.is_empty());
            let fields: Vec<String> = fields
                .map(|(name, cell)| format!("{name:?}:{cell}"))
                .collect();
            let fix = format!("{{{}}}", fields.join(","));
            devices.entry(device.to_owned()).or_default().push(fix);
        }
        devices
    }

    fn decode(encoding: Encoding, payload: impl Into<Bytes>) -> Vec<Fix> {
        let fixes = encoding.decode(&payload.into()).expect("a payload");
        let fixes: Result<Vec<Fix>, FixError> = fixes.into_iter().collect();
        fixes.expect("valid fixes")
    }

    fn time_and_place(fixes: &[Fix]) -> Vec<(i64, Coordinate)> {
        fixes.iter().map(|fix| (fix.ts_ms, fix.at)).collect()
    }

    /// The documentation promises it for each single fix.
    #[test]
    fn compact_positions_of_recorded_traces_are_sixty_percent_smaller_than_their_json() {
        for name in ["liverpool_bus", "helsinki_quick"] {
            for (device, lines) in trace(name) {
                let mut fixes = Vec::new();
                for line in &lines {
                    let fix = decode(Encoding::Json, line.clone()).remove(0);
                    let payload = compact(&fix).encode_to_vec();
                    let (bytes, of_json) = (payload.len(), line.len());
                    assert!(10 * bytes <= 4 * of_json, "{bytes} bytes for {line}");
                    let read = decode(Encoding::Protobuf, payload);
                    assert_eq!(time_and_place(&read), [(fix.ts_ms, fix.at)]);
                    fixes.push(fix);
                }
                fixes.sort_by_key(|fix| fix.ts_ms);
                let payload = batch(&fixes).encode_to_vec();
                let of_json: usize = lines.iter().map(|line| line.len() + 1).sum();
                let bytes = payload.len();
                assert!(
                    4 * bytes <= of_json,
                    "{name}, {device}: {bytes} of {of_json}"
                );
                let read = decode(Encoding::Protobuf, payload);
                assert_eq!(time_and_place(&read), time_and_place(&fixes));
            }
        }
    }

    #[test]
    fn a_compact_position_says_the_same_as_json() {
        let json = r#"{"ts":1764000000123,"lat":-40.7128,"lon":179.9,"speed_mps":12.4,"course_deg":87.5,
            "accuracy_m":6,"alt_m":-1.5,"battery_pct":80,"ignition":false,"odometer_m":12345678,"alarm":"sos",
            "attrs":{"a":1}}"#;
        let position = CompactPosition {
            ts_ms: 1_764_000_000_123,
            lat_e7: -407_128_000,
            lon_e7: 1_799_000_000,
            speed_cmps: Some(1240),
            course_ddeg: Some(875),
            accuracy_dm: Some(60),
            alt_dm: Some(-15),
            battery_pct: Some(80),
            ignition: Some(false),
            odometer_m: Some(12_345_678),
            alarm: Some("sos".to_owned()),
            attrs_json: Some("{\"a\": 1}".to_owned()),
            ..Default::default()
        };
        let read = decode(Encoding::Protobuf, position.encode_to_vec());
        assert_eq!(read, decode(Encoding::Json, json));
    }

    /// The example in the documentation encodes these fixes without a library.
    #[test]
    fn the_batch_of_the_documented_example_is_read() {
        let first = b"\x12\x14\x68\xfb\xd0\xdf\xb4\xab3\x75\xe0U\xdd\x23\x7dp\xc1\xdd\x0e \xa4\x03";
        let second = b"\x12\x0d\x08\xa0\x9c\x01\x10\xf0\x2e\x18\xb0m \xf9\x03";
        let json = r#"[{"ts":1764000000123,"lat":60.1708,"lon":24.9414,"speed_mps":4.2},
            {"ts":1764000010123,"lat":60.1711,"lon":24.9421,"speed_mps":5.05}]"#;
        let read = decode(Encoding::Protobuf, [&first[..], &second[..]].concat());
        assert_eq!(read, decode(Encoding::Json, json));
    }

    #[test]
    fn a_fault_in_a_batch_costs_the_positions_that_depend_on_it_and_no_other() {
        let first = |lat_e7| CompactPosition {
            ts_ms: 1000,
            lat_e7,
            ..Default::default()
        };
        let step = |lat_delta_e7| CompactPosition {
            ts_delta_ms: 1000,
            lat_delta_e7,
            ..Default::default()
        };
        let read = |positions: Vec<CompactPosition>| {
            let positions = positions.iter().map(|one| one.encode_to_vec().into());
            let describe = |fix: Result<Fix, FixError>| match fix {
                Ok(fix) => format!("{} {}", fix.ts_ms, fix.at.lat_e7()),
                Err(error) => error.to_string(),
            };
            decode_batch(positions.collect())
                .into_iter()
                .map(describe)
                .collect::<Vec<_>>()
        };
        let beyond = read(vec![
            first(900_000_000),
            step(1),
            step(-2),
            first(5),
            step(i64::MIN),
        ]);
        let out_of_range = "out_of_range: lat";
        let expected = [
            "1000 900000000",
            out_of_range,
            "3000 899999999",
            "1000 5",
            out_of_range,
        ];
        assert_eq!(beyond, expected);
        assert_eq!(read(vec![step(1), first(5)]), ["missing: ts", "1000 5"]);
        let torn = vec![
            first(5).encode_to_vec().into(),
            Bytes::from_static(b"\x68"),
            step(1).encode_to_vec().into(),
        ];
        let torn: Vec<bool> = decode_batch(torn).iter().map(Result::is_ok).collect();
        assert_eq!(torn, [true, false, false]);
    }
}
