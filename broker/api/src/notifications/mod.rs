//! The routes of the rules for alerts; see [`meridian_node::notifications`].

pub(crate) mod rules;
pub(crate) mod saved;

use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use meridian_gateways::http::HttpProblem;
use meridian_node::notifications::{Channels, RuleRecipient};
use serde::Serialize;
use utoipa::ToSchema;

use crate::{Api, ApiState};

/// The channels that rules can use.
#[derive(Serialize, ToSchema)]
pub(crate) struct NotificationChannels {
    /// Whether the configuration has the section `notifications`.
    enabled: bool,
    mail: bool,
    browser: bool,
    services: Vec<ServiceChannel>,
}

/// A service for SMS or chat.
#[derive(Serialize, ToSchema)]
struct ServiceChannel {
    name: String,
    /// Whether a recipient needs `to`, such as a phone number.
    needs_address: bool,
}

/// The results of a test.
#[derive(Serialize, ToSchema)]
pub(crate) struct TestMessages {
    data: Vec<TestMessage>,
}

/// The result of a test for one recipient.
#[derive(Serialize, ToSchema)]
struct TestMessage {
    recipient: RuleRecipient,
    /// The cause of a failure, in English; null if the message was accepted.
    #[schema(required)]
    error: Option<String>,
}

impl TestMessages {
    pub(crate) fn of(results: impl Iterator<Item = (RuleRecipient, Result<(), String>)>) -> Self {
        let data = results.map(|(recipient, result)| TestMessage {
            recipient,
            error: result.err(),
        });
        TestMessages {
            data: data.collect(),
        }
    }
}

/// The channels of this node for rules and reports, without their addresses and secrets.
#[utoipa::path(
    get, path = "/api/v1/notification-channels", operation_id = "getNotificationChannels",
    responses((status = 200, body = NotificationChannels, description = "The channels")),
)]
pub(crate) async fn channels(State(api): ApiState) -> Json<NotificationChannels> {
    let options = api.notifications.as_ref().map(|channels| &channels.options);
    let services = options.iter().flat_map(|options| options.services.values());
    let services = services.map(|service| ServiceChannel {
        name: service.name.clone(),
        needs_address: service.needs_address(),
    });
    Json(NotificationChannels {
        enabled: options.is_some(),
        mail: options.is_some_and(|options| options.mail.is_some()),
        browser: options.is_some_and(|options| options.push.is_some()),
        services: services.collect(),
    })
}

/// The channels, or the answer of a node that has none.
pub(crate) fn configured(api: &Api) -> Result<&Arc<Channels>, HttpProblem> {
    api.notifications.as_ref().ok_or_else(|| {
        HttpProblem::conflict(
            "the node sends no notifications: an administrator adds the section `notifications` \
             to the configuration of all nodes",
        )
    })
}
