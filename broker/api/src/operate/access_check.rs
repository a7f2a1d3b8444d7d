//! `GET access-check`: whether a user may publish to a topic, or subscribe to it.

use axum::Json;
use axum::extract::State;
use meridian_access::RequestedTopic;
use meridian_gateways::connection::{TrialRefusal, try_access};
use meridian_gateways::http::HttpProblem;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use serde::Serialize;
use utoipa::ToSchema;

use super::tenant_clients::SeenClients;
use super::topic_parameter::required_topic;
use crate::ApiState;
use crate::access::caller::Caller;
use crate::http::request::Parameters;

/// The rules of the provider may name the topics of other tenants, so a tenant is told no rule.
const REASON_FOR_TENANTS: &str = "the topic is not open to the clients of the tenant, or the \
    access rules of the tenant and of the provider do not allow it";

/// The answer that a client would get.
#[derive(Serialize, ToSchema)]
pub(crate) struct AccessCheck {
    allowed: bool,
    /// Whether the user could connect with the client id.
    may_connect: bool,
    /// The cause of a refusal. For the provider, it names the access rule.
    #[schema(required)]
    reason: Option<String>,
    /// Whether neither the users file nor the cluster has the user. Only a certificate, a token or
    /// the service of `auth.http` can prove such a user.
    unknown_user: bool,
}

/// Whether an MQTT client may publish to a topic, or subscribe with a topic filter.
///
/// This node makes the checks that it makes for a real client whose user is proved. It does not ask
/// the service of `auth.http` for further rules, and does not check limits.
#[utoipa::path(
    get, path = "/api/v1/access-check", operation_id = "checkAccess",
    params(
        ("topic" = String, Query, description = "The topic name, or the topic filter"),
        ("subscribe" = Option<bool>, Query,
            description = "`true`: checks a subscription instead of a publication"),
        ("user" = Option<String>, Query, description = "Without it, an anonymous client"),
        ("client" = Option<String>, Query,
            description = "The client id. Without it, the broker assigns one"),
    ),
    responses((status = 200, body = AccessCheck, description = "The decision")),
)]
pub(crate) async fn check(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<AccessCheck>, HttpProblem> {
    let (broker, seen) = (
        &api.node.broker,
        SeenClients::new(&api.node, caller.scope()),
    );
    let user = match parameters.get("user").filter(|user| !user.is_empty()) {
        Some(user) => Some(read_text("user", seen.whole_user(user))?),
        None => None,
    };
    if !seen.has_user(user.as_deref().unwrap_or_default()) {
        return Err(HttpProblem::invalid(
            "user",
            "must be a user of your tenant",
        ));
    }
    let client_id = read_text(
        "client",
        parameters.get("client").unwrap_or_default().into(),
    )?;
    let (name, filter): (TopicName, TopicFilter);
    let wanted = if parameters.boolean("subscribe")?.unwrap_or(false) {
        filter = required_topic(&parameters)?;
        RequestedTopic::Subscribe(&filter)
    } else {
        name = required_topic(&parameters)?;
        RequestedTopic::Publish(&name)
    };
    let (may_connect, reason) = match try_access(broker, user.as_ref(), &client_id, wanted).await {
        Ok(()) => (true, None),
        Err(TrialRefusal::Connect(cause)) => (false, Some(cause)),
        Err(TrialRefusal::Rights(_)) if seen.tenant.is_some() => {
            (true, Some(REASON_FOR_TENANTS.to_owned()))
        }
        Err(TrialRefusal::Filter(cause) | TrialRefusal::Rights(cause)) => (true, Some(cause)),
    };
    Ok(Json(AccessCheck {
        allowed: reason.is_none(),
        may_connect,
        reason,
        unknown_user: user.is_some_and(|user| broker.auth.has_hash(&user).is_none()),
    }))
}

fn read_text(parameter: &str, value: String) -> Result<Text, HttpProblem> {
    Text::new(value.into()).map_err(|error| HttpProblem::invalid(parameter, error.to_string()))
}
