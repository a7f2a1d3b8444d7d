//! The protocol of OpenGTS, which GPSLogger and simple trackers speak: an NMEA sentence is one of
//! the parameters, as in `?id=7&batt=77&gprmc=$GPRMC,160000,A,6010.2,N,2456.4,E,8.2,90,241125,,`.

use serde_json::{Map, Value};

use super::fix::{FixBuilder, from_knots, number};

/// Parameters that only this protocol has: the sentence, the account, the device, and the code of
/// an event.
pub(super) const PARAMETERS: [&str; 4] = ["gprmc", "acct", "dev", "code"];
/// The code of the event that a person needs help.
const PANIC: &str = "0xF841";

/// Whether the parameters of a request are those of this protocol.
pub(super) fn is_spoken(parameters: &Map<String, Value>) -> bool {
    parameters.contains_key("gprmc")
}

/// Reads the sentence and the code of an event into `fix`. A time that is missing stays as it was.
pub(super) fn read(parameters: &Map<String, Value>, fix: &mut FixBuilder) {
    let text = |name: &str| parameters.get(name).and_then(Value::as_str);
    let is_panic = text("code").is_some_and(|code| code.trim().eq_ignore_ascii_case(PANIC));
    fix.set("alarm", is_panic.then(|| "sos".into()));
    let sentence = text("gprmc").unwrap_or_default();
    let parts: Vec<&str> = sentence.split(['*', ',']).map(str::trim).collect();
    let &[
        kind,
        time,
        validity,
        lat,
        north,
        lon,
        east,
        knots,
        course,
        date,
        ..,
    ] = &parts[..]
    else {
        return fix.set("lat", Some(sentence.into()));
    };
    if !kind.ends_with("RMC") {
        return fix.set("lat", Some(sentence.into()));
    }
    fix.set("ts", utc(date, time).map(Value::String));
    let degrees = |value, direction| degrees(value, direction).filter(|_| validity == "A");
    fix.set_place(degrees(lat, north).as_ref(), degrees(lon, east).as_ref());
    fix.set("speed_mps", Some(from_knots(&knots.into())));
    fix.set("course_deg", Some(number(&course.into())));
}

/// The time of `241125` and `160000.000`. Receivers without a time begin in 1980.
fn utc(date: &str, time: &str) -> Option<String> {
    let pair = |text: &str, at: usize| text.get(at..at + 2).map(str::to_owned);
    let (day, month, year) = (pair(date, 0)?, pair(date, 2)?, pair(date, 4)?);
    let century = if *year < *"80" { "20" } else { "19" };
    let (hour, minute, second) = (pair(time, 0)?, pair(time, 2)?, time.get(4..)?);
    Some(format!(
        "{century}{year}-{month}-{day}T{hour}:{minute}:{second}Z"
    ))
}

/// The degrees of `6010.2` and `N`: the last two digits before the point are minutes.
fn degrees(value: &str, direction: &str) -> Option<Value> {
    let point = value.find('.').unwrap_or(value.len());
    let (degrees, minutes) = value.split_at_checked(point.checked_sub(2)?)?;
    let degrees: f64 = if degrees.is_empty() {
        0.0
    } else {
        degrees.parse().ok()?
    };
    let degrees = degrees + minutes.parse::<f64>().ok()? / 60.0;
    let sign = if matches!(direction, "S" | "W") {
        -1.0
    } else {
        1.0
    };
    // Without the rounding error of the division.
    Some((sign * (degrees * 1e7).round() / 1e7).into())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read_sentence(sentence: &str, code: &str) -> Value {
        let mut fix = FixBuilder::default();
        let parameters = json!({ "gprmc": sentence, "code": code });
        read(parameters.as_object().expect("an object"), &mut fix);
        fix.into_value()
    }

    #[test]
    fn a_sentence_has_the_time_the_place_the_speed_and_the_course() {
        // GPSLogger writes no leading zeros, and a Traccar server milliseconds.
        for (sentence, lat, lon) in [
            (
                "$GPRMC,160000,A,6010.20000,N,2456.40000,E,19.438445,90.000000,241125,,*1C",
                60.17,
                24.94,
            ),
            (
                "$GPRMC,160000,A,3330.00000,S,030.00000,W,19.438445,90.0,241125,,",
                -33.5,
                -0.5,
            ),
            (
                "$GNRMC,160000,A,0000.0000,N,00530.0000,E,19.438445,90,241125,,,A*00",
                0.0,
                5.5,
            ),
        ] {
            let expected = json!({
                "ts": "2025-11-24T16:00:00Z", "lat": lat, "lon": lon, "speed_mps": 10.0,
                "course_deg": 90.0,
            });
            assert_eq!(read_sentence(sentence, "0xF020"), expected, "{sentence}");
        }
    }

    #[test]
    fn a_receiver_without_satellites_has_no_place_and_its_alarm_counts() {
        let void = read_sentence("$GPRMC,000012.500,V,,,,,,,060180,,*22", "0xf841");
        let expected = json!({
            "ts": "1980-01-06T00:00:12.500Z", "lat": null, "lon": null, "alarm": "sos",
            "speed_mps": "", "course_deg": "",
        });
        assert_eq!(void, expected);
        for wrong in [
            "",
            "GPRMC",
            "$GPGGA,160000,6010.2,N,2456.4,E,1,9,1.0,5,M,,M,,*47",
        ] {
            assert_eq!(read_sentence(wrong, "")["lat"], wrong);
        }
    }
}
