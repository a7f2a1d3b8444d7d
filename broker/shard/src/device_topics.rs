//! Tells which device a message is about, by its topic. Finds the messages of forgotten devices.

use std::borrow::Cow;

use meridian_geo_engine::{device_name, key_prefix};
use meridian_mqtt::topic::TopicFilter;

use crate::device_keys::DeviceKeys;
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
    keys: DeviceKeys,
}

impl DeviceTopics {
    /// `inputs`: the patterns of the topics on which devices publish, in their order. An invalid
    /// pattern matches nothing.
    #[must_use]
    pub fn new(inputs: &[String], keys: DeviceKeys) -> Self {
        let patterns = inputs.iter().map(String::as_str).chain(REPORTS);
        DeviceTopics {
            patterns: patterns
                .filter_map(|pattern| TopicPattern::new(pattern).ok())
                .collect(),
            keys,
        }
    }

    /// The key of the device that a topic belongs to.
    #[must_use]
    pub fn device_of_topic<'a>(&self, topic: &'a str) -> Option<Cow<'a, str>> {
        let mut patterns = self.patterns.iter();
        let (region, device) = patterns.find_map(|pattern| pattern.read(topic))?;
        Some(self.keys.key(region, device))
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
        // The device of a tenant may have been in any of its regions.
        let region = key_prefix(key).filter(|_| self.keys == DeviceKeys::BY_REGION);
        let filters = self.patterns.iter();
        // A name that is no topic level has no topics.
        filters.filter_map(move |pattern| pattern.filter(region, device_name(key)).parse().ok())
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
        let keys = DeviceKeys {
            by_region,
            by_tenant: false,
        };
        DeviceTopics::new(&inputs.map(String::from), keys)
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
