//! Tells which device a message is about, by its topic. Finds the messages of forgotten devices.

use std::borrow::Cow;

use meridian_geo_engine::device_name;
use meridian_mqtt::topic::TopicFilter;

use crate::log;
use crate::message::only_clears;
use crate::topic_pattern::TopicPattern;

/// The topics on which the broker publishes about a device.
const REPORTS: [&str; 5] = [
    "geo/{region}/{device}/position",
    "geo/{region}/{device}/alert/#",
    "geo/{region}/{device}/correction/#",
    "geo/{region}/{device}/figures",
    "geo/{region}/{device}/rejected",
];

/// The topics of devices: those on which they publish, and those on which the broker reports them.
#[derive(Debug)]
pub struct DeviceTopics {
    /// The first pattern that matches a topic counts.
    patterns: Vec<TopicPattern>,
    /// See `Settings.devices_by_region`.
    by_region: bool,
}

impl DeviceTopics {
    /// `inputs`: the patterns of the topics on which devices publish, in their order. An invalid
    /// pattern matches nothing.
    #[must_use]
    pub fn new(inputs: &[String], by_region: bool) -> Self {
        let patterns = inputs.iter().map(String::as_str).chain(REPORTS);
        DeviceTopics {
            patterns: patterns
                .filter_map(|pattern| TopicPattern::new(pattern).ok())
                .collect(),
            by_region,
        }
    }

    /// The key of the device that a topic belongs to.
    #[must_use]
    pub fn device_of_topic<'a>(&self, topic: &'a str) -> Option<Cow<'a, str>> {
        let mut patterns = self.patterns.iter();
        let (region, device) = patterns.find_map(|pattern| pattern.read(topic))?;
        Some(device_key(region, device, self.by_region))
    }

    /// The key of the device that a message is about. `None` for a message with nothing but a
    /// topic: it tells subscribers that a retained message is gone.
    #[must_use]
    pub fn device_of<'a>(&self, message: &'a log::Message) -> Option<Cow<'a, str>> {
        if only_clears(message) {
            return None;
        }
        self.device_of_topic(&message.topic)
    }

    /// Topic filters that match all topics of a device, and perhaps others.
    pub(crate) fn filters(&self, key: &str) -> impl Iterator<Item = TopicFilter> {
        let region = key.rsplit_once('/').map(|(region, _)| region);
        let region = region.filter(|_| self.by_region);
        let filters = self.patterns.iter();
        // A name that is no topic level has no topics.
        filters.filter_map(move |pattern| pattern.filter(region, device_name(key)).parse().ok())
    }
}

/// The key of a device: see `Settings.devices_by_region`.
#[must_use]
pub fn device_key<'a>(region: &str, device: &'a str, by_region: bool) -> Cow<'a, str> {
    match by_region {
        true => Cow::Owned(format!("{region}/{device}")),
        false => Cow::Borrowed(device),
    }
}

/// Topic of a device's retained position.
pub(crate) fn position_topic(region: &str, device: &str) -> String {
    ["geo/", region, "/", device_name(device), "/position"].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn topics(by_region: bool) -> DeviceTopics {
        let inputs = ["gps/{region}/{device}/position", "gps/{device}/{region}/#"];
        DeviceTopics::new(&inputs.map(String::from), by_region)
    }

    #[test]
    fn a_topic_belongs_to_the_device_of_the_first_pattern_that_matches() {
        for (topic, device) in [
            ("gps/hel/truck/position", Some("truck")),
            ("gps/truck/hel/raw", Some("truck")),
            ("geo/hel/truck/position", Some("truck")),
            ("geo/hel/truck/alert/geofenceEnter/depot", Some("truck")),
            ("geo/hel/truck/note", None),
            ("cmd/hel/truck/stop", None),
        ] {
            assert_eq!(topics(false).device_of_topic(topic).as_deref(), device);
        }
        let key = topics(true).device_of_topic("geo/hel/truck/position");
        assert_eq!(key.as_deref(), Some("hel/truck"));
    }

    #[test]
    fn the_filters_of_a_device_are_for_its_region_if_names_repeat() {
        let filters = |by_region, key| {
            let topics = topics(by_region);
            let filters = topics.filters(key).map(|filter| filter.to_string());
            filters.take(2).collect::<Vec<_>>()
        };
        assert_eq!(
            filters(false, "truck"),
            ["gps/+/truck/position", "gps/truck/+/#"]
        );
        assert_eq!(
            filters(true, "hel/truck"),
            ["gps/hel/truck/position", "gps/truck/hel/#"]
        );
        // The filter of such a name would match other devices, or nothing.
        assert!(filters(false, "a#").is_empty());
    }
}
