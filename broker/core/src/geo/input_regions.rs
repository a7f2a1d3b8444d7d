//! The regions that input topics name. They decide to which tenant such a topic belongs.

use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::{GeoInputs, InputPattern};

impl GeoInputs {
    /// The region in `topic`, if it is an input that names one. Feeds count, too.
    #[must_use]
    pub fn region_of_input<'a>(&self, topic: &'a TopicName) -> Option<&'a str> {
        let patterns = self.patterns.read();
        let input = patterns.of_device(topic).or_else(|| patterns.feed(topic))?;
        input.topics.names(topic.as_str())?.region
    }

    /// Whether `filter` matches only inputs, and each of them names a region that `is_wanted`.
    pub fn has_only_inputs_of(
        &self,
        filter: &TopicFilter,
        is_wanted: impl Fn(&str) -> bool,
    ) -> bool {
        let names_wanted = |input: &InputPattern| {
            let pattern = input.to_string();
            let mut levels = pattern.split('/').zip(filter.levels());
            levels.any(|(level, asked)| level == "{region}" && is_wanted(asked))
        };
        let patterns = self.patterns.read();
        let mut is_covered = false;
        for input in patterns.of_devices.iter().chain(&patterns.feeds) {
            let Ok(topics) = input.filter().parse::<TopicFilter>() else {
                return false;
            };
            if topics.overlaps(filter) && !names_wanted(input) {
                return false;
            }
            is_covered |= topics.covers(filter);
        }
        is_covered
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::geo::{DeviceRegions, Encoding};

    #[test]
    fn a_filter_is_of_a_region_only_if_no_other_input_shares_a_topic_with_it() {
        let patterns = ["fleet/{region}/{device}/#", "fleet/{device}/{region}/old"];
        let patterns = patterns.map(|text| InputPattern::new(text, Encoding::Json).unwrap());
        let inputs = GeoInputs::new(patterns.to_vec(), DeviceRegions::default());
        for (filter, expected) in [
            ("fleet/acme:hel/+/position", true),
            ("fleet/acme:hel/+/#", false),
            ("fleet/+/bus/position", false),
            ("fleet/beta:hel/bus/position", false),
            ("other/acme:hel/bus/position", false),
        ] {
            let asked = TopicFilter::from_static(filter);
            let has = inputs.has_only_inputs_of(&asked, |region| region == "acme:hel");
            assert_eq!(has, expected, "{filter}");
        }
    }
}
