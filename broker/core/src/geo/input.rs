//! Maps topics to fixes: the region, the device, and the encoding.

use std::fmt;
use std::sync::Arc;

use meridian_geo_engine::FieldMap;
use meridian_mqtt::topic::TopicName;
use meridian_shard::{PatternError, TopicPattern};

use super::Encoding;

/// A pattern of input topics, such as `gps/{region}/{device}/position`.
#[derive(Debug, Clone, PartialEq)]
pub struct InputPattern {
    pub(super) topics: TopicPattern,
    /// Encoding of payloads without a content type.
    pub(super) encoding: Encoding,
    /// Names of the fields in JSON payloads of another format.
    pub(super) fields: Option<Arc<FieldMap>>,
}

/// Why topics cannot be an input.
#[derive(Debug, thiserror::Error, PartialEq, Eq)]
pub enum InputError {
    /// The pattern is invalid.
    #[error(transparent)]
    Pattern(#[from] PatternError),
    /// Nothing names the device.
    #[error(
        "names no device: write {{device}} for the level that names it. If the payload does, add `device` to the fields \
         of a section [geo.payloads.NAME]"
    )]
    NoDevice,
    /// The topic and the payload name the device.
    #[error(
        "contains {{device}}, but `device` is among the fields, too: remove it there, or write `+` here"
    )]
    TwoDevices,
}

impl InputPattern {
    /// Parses a pattern. Payloads are in `encoding` unless their content type says otherwise.
    ///
    /// # Errors
    /// [`InputError`]: the pattern is invalid, or names no device.
    pub fn new(pattern: &str, encoding: Encoding) -> Result<Self, InputError> {
        let topics = TopicPattern::of_any(pattern)?;
        if !topics.names_device() {
            return Err(InputError::NoDevice);
        }
        Ok(InputPattern {
            topics,
            encoding,
            fields: None,
        })
    }

    /// Parses a pattern for JSON payloads with other field names.
    ///
    /// # Errors
    /// [`InputError`]: the pattern is invalid, or not exactly one of pattern and payload names the
    /// device.
    pub fn with_fields(pattern: &str, fields: Arc<FieldMap>) -> Result<Self, InputError> {
        let topics = TopicPattern::of_any(pattern)?;
        match (topics.names_device(), fields.names_device()) {
            (false, false) => Err(InputError::NoDevice),
            (true, true) => Err(InputError::TwoDevices),
            _ => Ok(InputPattern {
                topics,
                encoding: Encoding::Json,
                fields: Some(fields),
            }),
        }
    }

    /// Names of the fields in JSON payloads of another format.
    #[must_use]
    pub fn fields(&self) -> Option<&FieldMap> {
        self.fields.as_deref()
    }

    /// Encoding of payloads without a content type.
    #[must_use]
    pub fn encoding(&self) -> Encoding {
        self.encoding
    }

    /// Whether each topic names exactly one device and its region. Otherwise it is a feed.
    #[must_use]
    pub fn is_of_one_device(&self) -> bool {
        self.topics.is_complete()
    }

    /// The text of a topic filter for its topics.
    #[must_use]
    pub fn filter(&self) -> String {
        let pattern = self.to_string();
        let levels = pattern.split('/');
        let levels = levels.map(|level| if level.starts_with('{') { "+" } else { level });
        levels.collect::<Vec<_>>().join("/")
    }

    /// The pattern for the log, which knows only topics with a region and a device. For topics
    /// without a region, another level stands for it: the log looks only for the device.
    #[must_use]
    pub fn for_log(&self, by_region: bool) -> Option<String> {
        if self.is_of_one_device() {
            return Some(self.to_string());
        }
        let pattern = self.to_string();
        let mut levels: Vec<&str> = pattern.split('/').collect();
        let has = |placeholder| levels.contains(&placeholder);
        if by_region || has("{user}") || has("{region}") || !has("{device}") {
            return None;
        }
        let stands_for_region = |level: &&str| !["{device}", "#"].contains(level);
        let at = levels.iter().rposition(stands_for_region)?;
        levels[at] = "{region}";
        Some(levels.join("/"))
    }

    /// Whether the region is the second level and the device the third, if the first level is one
    /// of `roots`.
    pub(super) fn has_device_behind_region(&self, roots: &[String]) -> bool {
        self.topics.has_device_behind_region(roots)
    }

    /// The region and the device of `topic`, if it is an input that names both. Neither may be an
    /// empty level.
    #[must_use]
    pub fn read<'a>(&self, topic: &'a TopicName) -> Option<(&'a str, &'a str)> {
        let names = self.topics.names(topic.as_str())?;
        match names.user {
            Some(_) => None,
            None => Some((names.region?, names.device?)),
        }
    }
}

impl fmt::Display for InputPattern {
    /// Writes the text that [`InputPattern::new`] reads.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.topics.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_input_topic_names_its_region_and_its_device() {
        let pattern = InputPattern::new("gps/{region}/{device}/position", Encoding::Json).unwrap();
        let read = |topic| {
            pattern
                .read(&TopicName::from_static(topic))
                .map(|(r, d)| (r.to_owned(), d.to_owned()))
        };
        assert_eq!(
            read("gps/hel/bus-1/position"),
            Some(("hel".into(), "bus-1".into()))
        );
        for other in [
            "gps/hel/bus-1",
            "gps/hel/bus-1/position/x",
            "geo/hel/bus-1/position",
            "gps//bus-1/position",
        ] {
            assert_eq!(read(other), None, "{other}");
        }
    }

    #[test]
    fn wildcards_stand_for_levels_that_do_not_matter() {
        let pattern = InputPattern::new("fleet/v2/+/{region}/{device}/#", Encoding::Json).unwrap();
        let names_one = |topic| pattern.read(&TopicName::from_static(topic)) == Some(("hel", "a"));
        for topic in [
            "fleet/v2/x/hel/a",
            "fleet/v2/y/hel/a/position",
            "fleet/v2/y/hel/a/position/raw",
        ] {
            assert!(names_one(topic), "{topic}");
        }
        assert!(!names_one("fleet/v2/hel/a"));
        assert_eq!(pattern.to_string(), "fleet/v2/+/{region}/{device}/#");
        let wrong = InputPattern::new("gps/#/{region}/{device}", Encoding::Json);
        assert_eq!(wrong, Err(InputError::Pattern(PatternError::Rest)));
    }

    #[test]
    fn a_device_has_its_own_level_where_parts_of_regions_are_told_apart() {
        let roots = ["gps".to_owned()];
        for (pattern, has) in [
            ("gps/{region}/{device}/position", true),
            ("gps/{region}/cars/{device}", false),
            ("gps/{device}/{region}", false),
            ("fleet/{device}/{region}", true),
        ] {
            let read = InputPattern::new(pattern, Encoding::Json).unwrap();
            assert_eq!(read.has_device_behind_region(&roots), has, "{pattern}");
        }
    }

    #[test]
    fn a_wrong_pattern_is_refused_with_the_way_to_correct_it() {
        for (wrong, expected) in [
            ("gps/{region}/position", "write {device} for the level"),
            ("gps/{region}/{region}/{device}", "contains {region} twice"),
            ("gps/x{region}/{device}", "the level `x{region}`"),
            ("gps/a+/{region}/{device}", "the level `a+`"),
            ("{imei}/data", "one of {region}, {user}, {device}"),
            ("owntracks/{user}/phone", "{user} without {device}"),
        ] {
            let error = InputPattern::new(wrong, Encoding::Json).unwrap_err();
            let error = error.to_string();
            assert!(error.contains(expected), "{wrong}: {error}");
        }
    }

    #[test]
    fn the_log_gets_patterns_that_it_knows() {
        for (pattern, of_cluster, of_region) in [
            (
                "gps/{region}/{device}/#",
                Some("gps/{region}/{device}/#"),
                true,
            ),
            ("{device}/data", Some("{device}/{region}"), false),
            (
                "cars/{device}/at/#",
                Some("cars/{device}/{region}/#"),
                false,
            ),
            ("owntracks/{user}/{device}", None, false),
            ("{device}", None, false),
        ] {
            let input = InputPattern::new(pattern, Encoding::Json).unwrap();
            assert_eq!(input.for_log(false).as_deref(), of_cluster, "{pattern}");
            assert_eq!(input.for_log(true).is_some(), of_region, "{pattern}");
        }
    }

    #[test]
    fn the_topic_or_the_payload_names_the_device() {
        let fields = |device: Option<&str>| {
            let places = [
                ("lat", Some("/lat")),
                ("lon", Some("/lon")),
                ("device", device),
            ];
            let places = places
                .iter()
                .filter_map(|(field, place)| Some(((*field).to_owned(), (*place)?.to_owned())));
            Arc::new(FieldMap::new(places.collect()).unwrap())
        };
        let of = |pattern, device| InputPattern::with_fields(pattern, fields(device));
        assert!(of("ais/data", Some("/mmsi")).is_ok());
        assert!(of("{device}/data", None).is_ok());
        assert_eq!(of("ais/data", None), Err(InputError::NoDevice));
        let both = of("{device}/data", Some("/imei"));
        assert_eq!(both, Err(InputError::TwoDevices));
    }
}
