//! Messages in the formats that MQTT clients use: fixes, and any message on any topic.

use axum::Json;
use axum::http::HeaderMap;
use bytes::Bytes;
use meridian_core::geo::{Encoding, HOLD, QUIET};
use meridian_core::router::RoutedMessage;
use meridian_geo_engine::{FixError, FixFault};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use serde_json::{Value, json};

use super::login::Login;
use super::publisher::{IngestPublisher, content_type};
use crate::http::HttpProblem;

/// Unreadable fixes of one message that the answer lists.
const LISTED_MAX: usize = 10;

/// The content type of fixes.
pub(super) fn encoding_of_fixes(headers: &HeaderMap) -> Result<Option<Text>, HttpProblem> {
    let content_type = content_type(headers)?;
    let is_unknown = |name: &Text| Encoding::of_content_type(name).is_none();
    if content_type.as_ref().is_some_and(is_unknown) {
        let detail =
            "fixes must be application/json, application/geo+json or application/x-protobuf";
        return Err(HttpProblem::unsupported("Content-Type", detail));
    }
    Ok(content_type)
}

impl IngestPublisher {
    /// Publishes the fixes of a device. A message that says nothing readable is refused: its sender
    /// can be told, unlike an MQTT client. `hold` is the parameter of that name.
    pub(super) async fn publish_fixes(
        &self,
        login: &Login,
        device: &str,
        (topic, payload): (TopicName, Bytes),
        content_type: Option<Text>,
        hold: Option<&str>,
    ) -> Result<Json<Value>, HttpProblem> {
        let sender = login.sender(&self.backend, device)?;
        sender.check(&topic)?;
        let mut message = self.backend.message(&sender, topic, payload, content_type);
        if let Some(hold) = hold {
            let value = Text::try_from(hold.to_owned())
                .map_err(|error| HttpProblem::invalid(HOLD, error.to_string()))?;
            let properties = message.properties.0.get_or_insert_default();
            properties.user.push((Text::from_static(HOLD), value));
        }
        let (count, unreadable) = self.read_fixes(&message)?;
        let quiet = self.publish(&sender, message).await?;
        let mut answer = json!({ "fixes": count });
        if hold.is_some() {
            answer[QUIET] = quiet.to_string().into();
        }
        if !unreadable.is_empty() {
            answer["unreadable"] = unreadable.into();
        }
        Ok(Json(answer))
    }

    /// The number of readable fixes, and what is wrong with the first others.
    fn read_fixes(&self, message: &RoutedMessage) -> Result<(usize, Vec<String>), HttpProblem> {
        let fixes = self.backend.fixes(message).map_err(|error| {
            let report = (&*error.reason(), error.detail());
            self.backend.report_unreadable(message, report);
            HttpProblem::invalid("/", error.to_string())
        })?;
        let count = fixes.iter().filter(|fix| fix.is_ok()).count();
        let errors = fixes.iter().filter_map(|fix| fix.as_ref().err());
        // A device that does not know its place is online all the same, and its alarm counts.
        let counts = |error: &FixError| error.fault == FixFault::NoFix || error.status.is_some();
        if let (0, Some(first)) = (count, errors.clone().next())
            && !errors.clone().any(counts)
        {
            let report = (&*first.reason(), first.detail());
            self.backend.report_unreadable(message, report);
            return Err(HttpProblem::invalid(first.field, first.to_string()));
        }
        let listed = errors.take(LISTED_MAX).map(ToString::to_string);
        Ok((count, listed.collect()))
    }

    /// Publishes a message to any topic.
    pub(super) async fn publish_message(
        &self,
        login: &Login,
        (topic, payload): (TopicName, Bytes),
        content_type: Option<Text>,
    ) -> Result<Json<Value>, HttpProblem> {
        let device = self.backend.input(&topic).map(|(_, device)| device);
        let sender = login.sender(&self.backend, device.unwrap_or_default())?;
        let message = self.backend.message(&sender, topic, payload, content_type);
        self.publish(&sender, message).await?;
        Ok(Json(json!({})))
    }
}
