//! Messages about devices that their topics do not name: those of a gateway, or without a region.
//!
//! `message ─► **reports** ─► a publish of each device to gps/{region}/{device}/position ─► judge`

use meridian_mqtt::packet::{MessageProperties, PublishProperties, QoS};
use meridian_mqtt::text::Text;

use super::Tracking;
use crate::geo::{DeviceReport, Encoding};
use crate::router::{Owner, RoutedMessage, topic};

impl Tracking {
    /// The positions in a message to a feed ([`crate::geo::GeoInputs::is_feed`]), as if each device
    /// had published its own. None for other messages.
    pub fn reports(&self, message: &RoutedMessage) -> Vec<RoutedMessage> {
        let reports = self.geo.reports(message).into_iter();
        let published = |report: DeviceReport| {
            let published = self.as_published(message, report);
            if published.is_none() {
                self.dispatch.counters.judged("rejected");
                let topic = &message.topic;
                tracing::debug!(%topic, "Position refused: its device has no name, or one that is no topic level");
            }
            published
        };
        reports.filter_map(published).collect()
    }

    /// The keys of the devices that a message to a feed is about.
    pub fn devices_of_feed(&self, message: &RoutedMessage) -> Vec<String> {
        let devices = self.geo.devices_of_feed(message).into_iter();
        let key = |(region, device): (Option<String>, String)| {
            let region = region.unwrap_or_else(|| self.region_of(&device));
            self.device_key(&region, &device).into_owned()
        };
        devices.map(key).collect()
    }

    /// The region of a device whose topic names none.
    fn region_of(&self, device: &str) -> String {
        let map = self.shards.map();
        let regions = &self.geo.regions;
        regions.of(device, map.client_region(device)).to_owned()
    }

    fn as_published(&self, message: &RoutedMessage, report: DeviceReport) -> Option<RoutedMessage> {
        let device = report.device.filter(|device| !device.contains('/'))?;
        let region = report.region.unwrap_or_else(|| self.region_of(&device));
        let topic = topic(&format!("gps/{region}/{device}/position"))?;
        // The input there may be one for the other encoding.
        let content_type = Text::from_static(match report.encoding {
            Encoding::Json => "application/json",
            Encoding::Protobuf => "application/x-protobuf",
        });
        let properties = MessageProperties {
            content_type: Some(content_type),
            ..Default::default()
        };
        let user = message.owner.user.clone();
        Some(RoutedMessage {
            // Only sinks need to know the user.
            owner: Owner {
                user: user.filter(|_| self.sink_topics.wants(&topic)),
                has_rules: false,
            },
            topic,
            payload: report.payload,
            qos: message.qos.min(QoS::AtLeastOnce),
            retain: false,
            properties: PublishProperties(Some(Box::new(properties))),
            publisher: message.publisher.clone(),
            received_ms: message.received_ms,
        })
    }
}
