//! The routes of the rules for alerts; see [`meridian_fleet::notifications`].

pub(crate) mod rules;

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use meridian_base::runtime;
use meridian_fleet::notifications::{Channels, TestMessage};
use meridian_gateways::http::HttpProblem;
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::{Api, ApiState};

/// Largest rule or report schedule.
pub(crate) const SETTINGS_BYTES_MAX: usize = 16 << 10;

/// The channels that rules can use.
#[derive(Serialize, ToSchema)]
pub(crate) struct NotificationChannels {
    /// Whether the configuration has the section `notifications`.
    enabled: bool,
    /// Whether rules can keep messages for the dashboard, which needs no configuration.
    page: bool,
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
    pub(crate) data: Vec<TestMessage>,
}

/// The channels of this node for rules and reports, without their addresses and secrets.
///
/// The services are only for the provider, and not for its tenants.
#[utoipa::path(
    get, path = "/api/v1/notification-channels", operation_id = "getNotificationChannels",
    responses((status = 200, body = NotificationChannels, description = "The channels")),
)]
pub(crate) async fn channels(State(api): ApiState, caller: Caller) -> Json<NotificationChannels> {
    let options = api.notifications.as_ref().map(|channels| &channels.options);
    let services = options
        .iter()
        .flat_map(|options| options.services_of(caller.scope()));
    let services = services.map(|service| ServiceChannel {
        name: service.name.clone(),
        needs_address: service.needs_address(),
    });
    Json(NotificationChannels {
        enabled: options.is_some(),
        page: true,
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

/// Counts a test with so many messages for the tenant of the caller, or refuses it.
pub(crate) fn admit_test(
    channels: &Channels,
    caller: &Caller,
    messages: usize,
) -> Result<(), HttpProblem> {
    let tenant = caller.scope().tenant().map(|tenant| &*tenant.name);
    let taken = channels.tests.take(tenant, messages, runtime::now());
    taken.map_err(|error| {
        HttpProblem::too_many(error.to_string()).retry_after(Duration::from_secs(error.wait_s))
    })
}
