//! A client that has logged in, with its rights for the messages about one device.

use std::net::SocketAddr;
use std::sync::Arc;

use meridian_access::Rights;
use meridian_auth::peer::ListenerKind;
use meridian_core::tenants::ClientTenant;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use parking_lot::Mutex;

use crate::frequency::PublishFrequency;
use crate::http::HttpProblem;

/// The client as the publisher of messages about one device.
pub(super) struct DevicePublisher {
    /// The device; empty for messages that are about none.
    pub(super) device: Box<str>,
    /// The client id as a CONNECT would have it: without the part of its tenant.
    pub(super) asked_id: Text,
    pub(super) client_id: Text,
    pub(super) tenant: Option<ClientTenant>,
    pub(super) user: Option<Text>,
    pub(super) rights: Arc<Rights>,
    /// Its address and listener.
    pub(super) from: (SocketAddr, ListenerKind),
    /// The name under which its publications are counted.
    pub(super) counted_as: Box<str>,
    /// Counts the publishes of its connection.
    pub(super) frequency: Arc<Mutex<PublishFrequency>>,
}

impl DevicePublisher {
    /// Whether the access rules let the client publish to `topic`.
    pub(super) fn check(&self, topic: &TopicName) -> Result<(), HttpProblem> {
        if self.rights.may_publish(topic) {
            return Ok(());
        }
        metrics::counter!("meridian_messages_dropped_total", "reason" => "not_authorized")
            .increment(1);
        let detail = format!(
            "the access rules do not let the client {} publish to {topic}",
            self.client_id,
            topic = topic.as_str()
        );
        Err(HttpProblem::forbidden(detail).at("topic"))
    }
}
