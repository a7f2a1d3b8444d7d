//! The HTTP mode of the OwnTracks apps. They send the messages that they publish over MQTT
//! otherwise, and name the user and the device in headers.

use axum::http::HeaderMap;
use meridian_geo_engine::parse_json;
use serde_json::Value;

use super::fix::name;
use crate::http::HttpProblem;

/// Reads the device of a message, if the message is a location. `None` for the other messages of
/// the apps, and for the empty one that deletes a friend.
pub(super) fn device(
    headers: &HeaderMap,
    query: &[(String, String)],
    body: &[u8],
) -> Result<Option<String>, HttpProblem> {
    if body.is_empty() {
        return Ok(None);
    }
    let message = parse_json(body).map_err(|error| {
        HttpProblem::invalid("/", format!("the body is not valid JSON: {error}"))
    })?;
    match message["_type"].as_str() {
        Some("location") => {}
        Some("encrypted") => {
            let detail = "the broker cannot read encrypted messages: remove the encryption key in the app, and use https";
            return Err(HttpProblem::invalid("/_type", detail));
        }
        Some(_) => return Ok(None),
        None => return Err(HttpProblem::invalid("/_type", "is missing")),
    }
    let given = |header: &'static str, parameter: &str| {
        let mut parameters = query.iter();
        let parameter = parameters.find(|(known, _)| known == parameter);
        let value = in_header(headers, header)?;
        let value = value.or(parameter.map(|(_, value)| value.as_str()));
        Ok::<_, HttpProblem>(value.map(str::trim).filter(|value| !value.is_empty()))
    };
    let names = [given("x-limit-u", "u")?, given("x-limit-d", "d")?];
    let names: Vec<&str> = names.into_iter().flatten().collect();
    // The device names of several users may be equal.
    let device = match names.is_empty() {
        false => Some(names.join("-")),
        true => of_topic(&message["topic"]).or_else(|| name(&message["tid"])),
    };
    let detail = "is missing: enter a device id in the app, under Identification";
    device
        .map(Some)
        .ok_or_else(|| HttpProblem::invalid("X-Limit-D", detail))
}

/// The text of a header. Without one that cannot be read, two devices could have the same name.
fn in_header<'a>(
    headers: &'a HeaderMap,
    name: &'static str,
) -> Result<Option<&'a str>, HttpProblem> {
    let value = headers
        .get(name)
        .map(|value| std::str::from_utf8(value.as_bytes()));
    value.transpose().map_err(|_| {
        let detail = "is not in UTF-8: enter an id without accents in the app";
        HttpProblem::invalid(name, detail)
    })
}

/// `jane-phone` of `owntracks/jane/phone`.
fn of_topic(topic: &Value) -> Option<String> {
    let (user, device) = topic
        .as_str()?
        .strip_prefix("owntracks/")?
        .split_once('/')?;
    Some(format!("{user}-{device}"))
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    const LOCATION: &str = r#"{"_type":"location","tid":"JJ","topic":"owntracks/jane/tablet"}"#;

    fn read(headers: &[(&'static str, &str)], query: &str, body: &str) -> Option<Option<String>> {
        let mut sent = HeaderMap::new();
        for (name, value) in headers {
            let value = HeaderValue::from_bytes(value.as_bytes());
            sent.insert(*name, value.expect("a header"));
        }
        let query: Vec<_> = form_urlencoded::parse(query.as_bytes())
            .into_owned()
            .collect();
        device(&sent, &query, body.as_bytes()).ok()
    }

    #[test]
    fn the_device_is_named_by_headers_parameters_topic_or_tracker_id() {
        let (user, phone) = (("x-limit-u", "jane"), ("x-limit-d", "phone"));
        let tid = r#"{"_type":"location","tid":"JJ"}"#;
        let (none, both): (&[_], &[_]) = (&[], &[user, phone]);
        for (headers, query, body, expected) in [
            (both, "", LOCATION, "jane-phone"),
            (&both[1..], "", LOCATION, "phone"),
            (none, "u=jane&d=phone", LOCATION, "jane-phone"),
            (none, "", LOCATION, "jane-tablet"),
            (none, "", tid, "JJ"),
            (
                &[("x-limit-u", "jane"), ("x-limit-d", "Büro")],
                "",
                tid,
                "jane-Büro",
            ),
            (none, "u=jane&d=K%C3%BCche", tid, "jane-Küche"),
        ] {
            let device = Some(Some(expected.to_owned()));
            assert_eq!(read(headers, query, body), device, "{query} {body}");
        }
        assert_eq!(read(&[], "", r#"{"_type":"location"}"#), None);
        let mut latin_1 = HeaderMap::new();
        latin_1.insert("x-limit-u", HeaderValue::from_static("jane"));
        let phone = HeaderValue::from_bytes(b"B\xfcro").expect("a header");
        latin_1.insert("x-limit-d", phone);
        assert!(device(&latin_1, &[], LOCATION.as_bytes()).is_err());
    }

    #[test]
    fn other_messages_are_passed_over_and_unreadable_ones_refused() {
        for other in ["", r#"{"_type":"waypoints"}"#, r#"{"_type":"lwt","tst":1}"#] {
            assert_eq!(read(&[], "", other), Some(None), "{other}");
        }
        for wrong in ["{", "{}", r#"{"_type":"encrypted","data":"x"}"#] {
            assert_eq!(read(&[], "", wrong), None, "{wrong}");
        }
    }
}
