//! Incoming fixes: which publishes carry them, how they are decoded, and the latest results.

mod compact;
mod feed;
mod history;
mod hold;
mod input;
mod input_regions;
mod payload;
mod regions;

use bytes::Bytes;
pub use feed::DeviceReport;
pub use history::{ExplainedFix, FixArrivals, FixHistory, FixOutcome, Spot};
pub use hold::{HOLD, QUIET, asked_hold_s, quiet_property};
pub use input::{InputError, InputPattern};
use meridian_geo_engine::{DecodeError, Fix, FixError};
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use parking_lot::RwLock;
pub use payload::Encoding;
pub use regions::DeviceRegions;

use crate::router::{Owner, RoutedMessage, topic};

/// The topics that carry positions.
#[derive(Debug)]
pub struct GeoInputs {
    patterns: RwLock<Patterns>,
    /// The regions of devices whose topics name none.
    pub(crate) regions: DeviceRegions,
}

#[derive(Debug)]
struct Patterns {
    /// Those whose topics name the region and the device. The first that matches counts.
    of_devices: Vec<InputPattern>,
    /// All others; see [`feed`].
    feeds: Vec<InputPattern>,
}

impl Patterns {
    fn new(patterns: Vec<InputPattern>) -> Self {
        let (of_devices, feeds) = patterns
            .into_iter()
            .partition(InputPattern::is_of_one_device);
        Patterns { of_devices, feeds }
    }

    /// The pattern of `topic`, if that names its region and its device.
    fn of_device(&self, topic: &TopicName) -> Option<&InputPattern> {
        let mut patterns = self.of_devices.iter();
        let found = patterns.find(|pattern| pattern.read(topic).is_some())?;
        let is_feed = !self.feeds.is_empty() && self.feed(topic).is_some();
        (!is_feed).then_some(found)
    }

    /// The pattern of `topic`, if that is a feed. The narrowest pattern counts, so that
    /// `{device}/data` does not take the messages of `ais/data`.
    fn feed(&self, topic: &TopicName) -> Option<&InputPattern> {
        let name = topic.as_str();
        // Patterns that begin with a placeholder are not for the topics of the broker itself.
        let feeds = self.feeds.iter().filter(|feed| {
            feed.topics.names(name).is_some()
                && (!name.starts_with('$') || feed.to_string().starts_with('$'))
        });
        let narrower =
            |one: &InputPattern, other: &InputPattern| one.topics.is_narrower_than(&other.topics);
        let feed = feeds.reduce(|best, feed| if narrower(feed, best) { feed } else { best })?;
        let mut of_devices = self.of_devices.iter();
        let of_device = of_devices.find(|pattern| pattern.read(topic).is_some());
        of_device
            .is_none_or(|pattern| narrower(feed, pattern))
            .then_some(feed)
    }
}

impl GeoInputs {
    /// Creates the inputs from `patterns`. `regions` has the regions of devices whose topics name
    /// none.
    #[must_use]
    pub fn new(patterns: Vec<InputPattern>, regions: DeviceRegions) -> Self {
        GeoInputs {
            patterns: RwLock::new(Patterns::new(patterns)),
            regions,
        }
    }

    /// Replaces the patterns.
    pub fn replace(&self, patterns: Vec<InputPattern>) {
        *self.patterns.write() = Patterns::new(patterns);
    }

    /// The region and the device, if `topic` is an input that names them.
    #[must_use]
    pub fn input<'a>(&self, topic: &'a TopicName) -> Option<(&'a str, &'a str)> {
        self.patterns.read().of_device(topic)?.read(topic)
    }

    /// Whether `topic` is an input that does not name a region and exactly one device.
    pub fn is_feed(&self, topic: &TopicName) -> bool {
        let patterns = self.patterns.read();
        !patterns.feeds.is_empty() && patterns.feed(topic).is_some()
    }

    /// The reports in a message to a feed, by device. None for all other messages.
    pub fn reports(&self, message: &RoutedMessage) -> Vec<DeviceReport> {
        let patterns = self.patterns.read();
        let Some(input) = patterns.feed(&message.topic) else {
            return Vec::new();
        };
        let encoding = encoding_of(message).unwrap_or(input.encoding);
        feed::reports(input, message, encoding)
    }

    /// The region, if the topic has one, and the name of each device that a message to a feed is
    /// about.
    pub(crate) fn devices_of_feed(&self, message: &RoutedMessage) -> Vec<(Option<String>, String)> {
        let patterns = self.patterns.read();
        let Some(input) = patterns.feed(&message.topic) else {
            return Vec::new();
        };
        if let Some(names) = input.topics.names(message.topic.as_str())
            && let Some(device) = feed::device_of(names)
        {
            return vec![(names.region.map(str::to_owned), device)];
        }
        let reports = feed::reports(input, message, Encoding::Json).into_iter();
        reports
            .filter_map(|report| Some((report.region, report.device?)))
            .collect()
    }

    /// Filters for the topics of all feeds.
    pub fn feed_filters(&self) -> Vec<TopicFilter> {
        let patterns = self.patterns.read();
        let filters = patterns.feeds.iter().map(InputPattern::filter);
        filters.filter_map(|filter| filter.parse().ok()).collect()
    }

    /// Whether the JSON of an input has the fields of a section of `geo.payloads`.
    pub fn has_other_fields(&self, topic: &TopicName) -> bool {
        let patterns = self.patterns.read();
        let input = patterns.of_device(topic);
        input.is_some_and(|pattern| pattern.fields.is_some())
    }

    /// Decodes the payload of a publish to an input: by its content type, or else by the encoding
    /// of the input.
    pub fn decode(
        &self,
        message: &RoutedMessage,
    ) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
        let named = encoding_of(message);
        let (encoding, fields) = {
            let patterns = self.patterns.read();
            let input = patterns.of_device(&message.topic);
            let encoding = input.map_or(Encoding::Json, |pattern| pattern.encoding);
            (encoding, input.and_then(|pattern| pattern.fields.clone()))
        };
        match (named.unwrap_or(encoding), fields) {
            (Encoding::Json, Some(fields)) => {
                payload::decode_mapped(&message.payload, &fields, message.received_ms)
            }
            (encoding, _) => encoding.decode(&message.payload),
        }
    }

    /// Whether the inputs under `roots` all have the device in the level after the region.
    #[must_use]
    pub fn devices_share_regions(&self, roots: &[String]) -> bool {
        let patterns = self.patterns.read();
        let mut patterns = patterns.of_devices.iter();
        patterns.all(|pattern| pattern.has_device_behind_region(roots))
    }

    /// The fixes of a publish, if there are more than `count`. Reports no errors yet.
    pub(crate) fn read_many(
        &self,
        message: &RoutedMessage,
        count: usize,
    ) -> Option<Vec<Result<Fix, FixError>>> {
        let decoded = self.decode(message).ok();
        decoded.filter(|fixes| fixes.len() > count)
    }
}

/// The encoding that the content type of a message names, if it is a known one.
fn encoding_of(message: &RoutedMessage) -> Option<Encoding> {
    let properties = message.properties.0.as_deref()?;
    Encoding::of_content_type(properties.content_type.as_ref()?.as_str())
}

/// Creates the message that reports an unusable fix, at QoS 0, for current subscribers. `detail`:
/// the measured value, and the setting that decided.
#[must_use]
pub fn rejected(
    region: &str,
    device: &str,
    ts_ms: Option<i64>,
    reason: &str,
    detail: Option<&str>,
) -> Option<RoutedMessage> {
    let topic = topic(&format!("geo/{region}/{device}/rejected"))?;
    let mut report = serde_json::json!({
        "schema": "meridian.rejected.v1", "device": device, "region": region, "reason": reason,
    });
    if let Some(ts_ms) = ts_ms {
        report["ts"] = ts_ms.into();
    }
    if let Some(detail) = detail {
        report["detail"] = detail.into();
    }
    Some(RoutedMessage {
        topic,
        payload: Bytes::from(report.to_string()),
        qos: QoS::AtMostOnce,
        retain: false,
        properties: PublishProperties::default(),
        publisher: Text::from_static(""),
        owner: Owner::default(),
        received_ms: meridian_base::clock::wall_ms(),
    })
}
