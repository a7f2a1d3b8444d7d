//! The topics whose messages a sink gets.
//!
//! `configuration ─► **topics** ─► event source ─► pipeline`. A selector is a topic filter of MQTT
//! that can also tell the region and the device of a message.

use std::fmt;

use meridian_mqtt::topic::{TopicError, TopicFilter, TopicName};

const REGION: &str = "{region}";
const DEVICE: &str = "{device}";

/// Selects messages by their topic.
///
/// In `can/+/+/engine/#`, the second level is the region and the third one the device, as in the
/// other topics of devices. This applies to all selectors with `+` as their third level. Selectors
/// for other topics can name the two levels: `v2/{device}/can/{region}`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicSelector {
    text: String,
    /// The selector with `+` instead of the names.
    filter: TopicFilter,
    /// Positions of the region and of the device among the levels, if they are known.
    places: Option<[usize; 2]>,
}

impl TopicSelector {
    /// Parses a selector.
    ///
    /// # Errors
    /// A message that says why the selector is not valid.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.starts_with('$') {
            return Err(format!(
                "{text} selects no message: topics that begin with $ belong to the broker"
            ));
        }
        if text == "geo" || text.starts_with("geo/") {
            return Err(format!(
                "{text} selects topics of the broker: its positions and alerts reach the sink with the key events"
            ));
        }
        let levels: Vec<&str> = text.split('/').collect();
        let places = places(&levels).map_err(|problem| format!("{text} {problem}"))?;
        let filter = levels.iter().map(|level| match *level {
            REGION | DEVICE => "+",
            level => level,
        });
        let filter = filter.collect::<Vec<_>>().join("/").parse::<TopicFilter>();
        Ok(TopicSelector {
            text: text.to_owned(),
            filter: filter
                .map_err(|error: TopicError| format!("{text} is not a topic filter: {error}"))?,
            places,
        })
    }

    /// The selector as a topic filter, which names no levels.
    #[must_use]
    pub fn filter(&self) -> &TopicFilter {
        &self.filter
    }

    /// The selector with the names of both levels, if their places are known. This is the form in
    /// which `geo.input` describes topics.
    #[must_use]
    pub fn device_pattern(&self) -> Option<String> {
        let [region, device] = self.places?;
        let levels = self
            .filter
            .levels()
            .enumerate()
            .map(|(at, level)| match at {
                at if at == region => REGION,
                at if at == device => DEVICE,
                _ => level,
            });
        Some(levels.collect::<Vec<_>>().join("/"))
    }

    /// Returns the region and the device of a topic, if the selector matches it. Both are empty if
    /// their places are unknown.
    #[must_use]
    pub fn read<'a>(&self, topic: &'a TopicName) -> Option<(&'a str, &'a str)> {
        if !self.filter.matches(topic) {
            return None;
        }
        let level = |at: usize| topic.levels().nth(at).unwrap_or_default();
        let places = self
            .places
            .map(|[region, device]| (level(region), level(device)));
        Some(places.unwrap_or_default())
    }
}

/// Returns the places of the region and of the device among the levels of a selector.
///
/// # Errors
/// A message that says what is wrong with the names.
fn places(levels: &[&str]) -> Result<Option<[usize; 2]>, &'static str> {
    let place = |name: &str| {
        let mut found = levels
            .iter()
            .enumerate()
            .filter(|(_, level)| **level == name);
        (found.next().map(|(at, _)| at), found.count())
    };
    let is_odd = |level: &&str| ![REGION, DEVICE].contains(level) && level.contains(['{', '}']);
    if levels.iter().any(is_odd) {
        return Err(
            "contains a brace: only {region} and {device} are possible, each as a whole level",
        );
    }
    match (place(REGION), place(DEVICE)) {
        ((Some(region), 0), (Some(device), 0)) => Ok(Some([region, device])),
        ((None, _), (None, _)) => Ok((levels.get(2) == Some(&"+")).then_some([1, 2])),
        _ => Err("must contain {region} and {device} once each, or neither"),
    }
}

impl fmt::Display for TopicSelector {
    /// Writes the text that [`TopicSelector::parse`] reads.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_matches_as_in_mqtt_and_returns_the_region_and_device() {
        for (selector, topic, found) in [
            (
                "can/+/+/engine/#",
                "can/hel/truck-7/engine/rpm",
                Some(("hel", "truck-7")),
            ),
            (
                "can/+/+/engine/#",
                "can/hel/truck-7/engine",
                Some(("hel", "truck-7")),
            ),
            ("can/+/+/engine/#", "can/hel/truck-7/doors", None),
            (
                "can/hel/+/#",
                "can/hel/truck-7/engine/rpm",
                Some(("hel", "truck-7")),
            ),
            (
                "v2/{device}/can/{region}",
                "v2/truck-7/can/hel",
                Some(("hel", "truck-7")),
            ),
            ("can/#", "can/hel/truck-7/engine/rpm", Some(("", ""))),
            ("#", "can", Some(("", ""))),
        ] {
            let read = TopicSelector::parse(selector).unwrap();
            assert_eq!(read.to_string(), selector);
            let topic = TopicName::from_static(topic);
            assert_eq!(read.read(&topic), found, "{selector} and {topic}");
        }
    }

    #[test]
    fn a_device_pattern_names_both_levels() {
        for (selector, pattern) in [
            ("can/+/+/engine/#", Some("can/{region}/{device}/engine/#")),
            ("can/hel/+/#", Some("can/{region}/{device}/#")),
            ("v2/{device}/can/{region}", Some("v2/{device}/can/{region}")),
            ("can/#", None),
        ] {
            let read = TopicSelector::parse(selector).unwrap();
            assert_eq!(read.device_pattern().as_deref(), pattern, "{selector}");
        }
    }

    #[test]
    fn an_invalid_selector_is_refused_with_the_reason() {
        for (selector, expected) in [
            ("", "at least one character"),
            ("can/#/engine", "wildcard"),
            ("can/a+", "wildcard"),
            ("can/{device}/#", "or neither"),
            ("can/{region}/{region}/{device}", "or neither"),
            ("can/{region}/{device}-{x}", "contains a brace"),
            ("can/{vehicle}/#", "contains a brace"),
            ("$SYS/#", "belong to the broker"),
            ("$share/group/can/#", "belong to the broker"),
            ("geo/+/+/position", "the key events"),
        ] {
            let error = TopicSelector::parse(selector).unwrap_err();
            assert!(error.contains(expected), "{selector}: {error}");
        }
    }
}
