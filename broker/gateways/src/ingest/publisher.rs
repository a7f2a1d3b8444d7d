//! Publishes the messages of requests, as far as rights and rates allow.

use std::collections::BTreeMap;

use axum::http::{HeaderMap, header};
use bytes::Bytes;
use meridian_base::runtime;
use meridian_core::geo::DeviceRegions;
use meridian_core::router::RoutedMessage;
use meridian_core::shards::CommandRefusal;
use meridian_core::tenants::{ClientTenant, region_of_app};
use meridian_geo_engine::QuietZone;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use serde_json::Value;

use super::RETRY_AFTER;
use super::backend::IngestBackend;
use super::fix::IngestReport;
use super::login::Login;
use super::sender::DevicePublisher;
use crate::http::HttpProblem;

/// The state that all requests share.
pub(super) struct IngestPublisher {
    pub(super) backend: IngestBackend,
    regions: DeviceRegions,
}

fn not_stored(refused: CommandRefusal) -> HttpProblem {
    let detail = format!("the message was not stored: {refused}; send it again");
    HttpProblem::unavailable(detail).retry_after(RETRY_AFTER)
}

impl IngestPublisher {
    pub(super) fn new(backend: IngestBackend, regions: DeviceRegions) -> Self {
        IngestPublisher { backend, regions }
    }

    /// Publishes a message of `sender`. Returns when it is replicated.
    pub(super) async fn publish(
        &self,
        sender: &DevicePublisher,
        message: RoutedMessage,
    ) -> Result<QuietZone, HttpProblem> {
        sender.check(&message.topic)?;
        if let Some(of_client) = &sender.tenant {
            self.check_limits(of_client, &message.topic).await?;
        }
        let (bytes, payload_bytes) = (message.bytes(), message.payload.len());
        self.backend.take_rate(sender, bytes).map_err(|wait| {
            let detail = format!(
                "{} publishes too fast (limits.device_rate and the other rates in limits)",
                sender.counted_as
            );
            HttpProblem::too_many(detail).retry_after(wait)
        })?;
        if let Some(of_client) = &sender.tenant {
            self.backend.take_tenant_rate(of_client, &message);
        }
        let is_seldom = sender.frequency.lock().requested(runtime::now());
        let published = self.backend.publish(message, is_seldom).await;
        if let (Some(of_client), Ok(_)) = (&sender.tenant, &published) {
            of_client.meter.received(payload_bytes);
        }
        published.map_err(not_stored)
    }

    /// Whether the limits of a tenant allow one more message to `topic`.
    async fn check_limits(
        &self,
        of_client: &ClientTenant,
        topic: &TopicName,
    ) -> Result<(), HttpProblem> {
        let name = &of_client.tenant.name;
        if let Some(ready) = of_client.ready() {
            let detail = format!("tenant {name} publishes faster than its limit publish_rate");
            let wait = ready.saturating_duration_since(runtime::now());
            return Err(HttpProblem::too_many(detail).retry_after(wait));
        }
        let is_admitted = self.backend.admits_device(of_client, topic).await;
        if is_admitted.map_err(not_stored)? {
            return Ok(());
        }
        Err(HttpProblem::forbidden(format!(
            "tenant {name} has as many devices as its limit allows: delete one, or have the limit raised"
        )))
    }

    /// Publishes a position of `device`, whose app sends it to `region` or names none.
    ///
    /// These apps send a refused report again for ever. So one without a readable position is
    /// accepted, as from an MQTT client: the broker reports the reason.
    pub(super) async fn publish_position(
        &self,
        login: &Login,
        (region, device): (Option<&str>, &str),
        payload: Bytes,
    ) -> Result<(), HttpProblem> {
        let named = match region {
            Some(_) => None,
            None => self.backend.region_in(device),
        };
        let region = region.unwrap_or_else(|| {
            let configured = self.regions.of(device, named.as_deref());
            let tenant = login.tenant.as_ref();
            tenant.map_or(configured, |own| region_of_app(&own.tenant, configured))
        });
        let topic = self.position_topic(region, device)?;
        // Accepted, the position would be lost: it has none of these fields.
        if self.backend.has_other_fields(&topic) {
            let detail = format!(
                "a section of geo.payloads has {} as an input, so positions of apps cannot be read there: use another \
                 topic for its payloads",
                topic.as_str()
            );
            return Err(HttpProblem::not_found(detail));
        }
        let sender = login.sender(&self.backend, device)?;
        // The input may be one for protobuf.
        let json = Some(Text::from_static("application/json"));
        let message = self.backend.message(&sender, topic, payload, json);
        self.publish(&sender, message).await.map(drop)
    }

    /// Publishes the reports of an app, which are mostly about one device.
    pub(super) async fn publish_reports(
        &self,
        login: &Login,
        region: Option<&str>,
        reports: Vec<IngestReport>,
    ) -> Result<(), HttpProblem> {
        let mut by_device: BTreeMap<String, Vec<Value>> = BTreeMap::new();
        for report in reports {
            by_device.entry(report.device).or_default().push(report.fix);
        }
        if by_device.len() > 1 {
            login.frequency.lock().note_series(runtime::now());
        }
        for (device, mut fixes) in by_device {
            let payload = match fixes.len() {
                1 => fixes.remove(0),
                _ => Value::Array(fixes),
            };
            let payload = Bytes::from(payload.to_string());
            self.publish_position(login, (region, device.as_str()), payload)
                .await?;
        }
        Ok(())
    }

    /// `gps/{region}/{device}/position`, if the broker reads positions there.
    pub(super) fn position_topic(
        &self,
        region: &str,
        device: &str,
    ) -> Result<TopicName, HttpProblem> {
        for (field, level) in [("region", region), ("device", device)] {
            if level.is_empty() || level.contains('/') {
                let detail = format!("`{level}` must be one level of a topic, without `/`");
                return Err(HttpProblem::invalid(field, detail));
            }
            // Letters in another encoding were lost, so another device could have the same name.
            if level.contains(char::REPLACEMENT_CHARACTER) {
                let detail = format!("`{level}` is not in UTF-8");
                return Err(HttpProblem::invalid(field, detail));
            }
        }
        let topic = topic(format!("gps/{region}/{device}/position"))?;
        if self.backend.input(&topic).is_none() {
            let detail =
                "geo.input lacks gps/{region}/{device}/position, which positions over HTTP need";
            return Err(HttpProblem::not_found(detail));
        }
        Ok(topic)
    }
}

/// A topic name from a request.
pub(super) fn topic(name: String) -> Result<TopicName, HttpProblem> {
    let name =
        Text::try_from(name).map_err(|error| HttpProblem::invalid("topic", error.to_string()))?;
    TopicName::new(name).map_err(|error| HttpProblem::invalid("topic", error.to_string()))
}

/// The content type of a body. `curl -d` names that of a form unless it is told otherwise, so that
/// one counts as none.
pub(super) fn content_type(headers: &HeaderMap) -> Result<Option<Text>, HttpProblem> {
    let Some(value) = headers.get(header::CONTENT_TYPE) else {
        return Ok(None);
    };
    let name = Text::new(Bytes::copy_from_slice(value.as_bytes()))
        .map_err(|error| HttpProblem::unsupported("Content-Type", error.to_string()))?;
    Ok(Some(name).filter(|name| !is_type(name, "application/x-www-form-urlencoded")))
}

/// Whether a content type is `expected`, with any parameters.
pub(super) fn is_type(content_type: &str, expected: &str) -> bool {
    let essence = content_type.split(';').next().unwrap_or_default();
    essence.trim().eq_ignore_ascii_case(expected)
}
