//! `GET subscriptions`: the subscriptions on all nodes, found by a topic or by their client.

use axum::Json;
use axum::extract::State;
use meridian_cluster::{SubscriptionsCall, subscriptions_in_page};
use meridian_gateways::http::HttpProblem;
use meridian_mqtt::topic::TopicFilter;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::ANSWER_TIMEOUT;
use super::tenant_clients::SeenClients;
use super::topic_parameter::optional_topic;
use crate::ApiState;
use crate::access::caller::Caller;
use crate::http::request::{Parameters, wrong_cursor};
use crate::http::shared_parameters::Paging;

/// Default number of subscriptions in one answer.
const LIMIT: usize = 100;

/// One subscription of one session.
#[derive(Serialize, ToSchema)]
#[schema(as = ClientSubscription)]
struct SubscriptionAnswer {
    filter: String,
    client_id: String,
    #[schema(required)]
    user: Option<String>,
    /// The granted QoS.
    qos: u32,
    /// Node to which the client is connected; null while it is away.
    #[schema(required)]
    node: Option<u64>,
}

#[derive(Serialize, ToSchema)]
pub(crate) struct SubscriptionPage {
    data: Vec<SubscriptionAnswer>,
    meta: SubscriptionMeta,
}

#[derive(Serialize, ToSchema)]
struct SubscriptionMeta {
    /// The `cursor` for the next page; null at the end.
    #[schema(required)]
    cursor: Option<String>,
    /// Nodes that did not answer, or run release 0.3. Subscriptions of their clients may be absent.
    #[schema(value_type = Vec<u64>)]
    missing: Vec<NodeId>,
}

/// The subscriptions on all nodes, by topic filter and client id.
///
/// A page has at most 1,000 subscriptions, and fewer if their filters are long.
#[utoipa::path(
    get, path = "/api/v1/subscriptions", operation_id = "listSubscriptions",
    params(
        Paging<LIMIT>,
        ("topic" = Option<String>, Query,
            description = "Only subscriptions that match this topic name, or any topic of this \
            topic filter"),
        ("client" = Option<String>, Query, description = "Only those of the client with this id"),
    ),
    responses((status = 200, body = SubscriptionPage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<SubscriptionPage>, HttpProblem> {
    let (node, limit) = (&api.node, parameters.limit(LIMIT)?);
    let seen = SeenClients::new(node, caller.scope());
    let topics: Option<TopicFilter> = optional_topic(&parameters)?;
    let (after_filter, after_client_id) = match parameters.get("cursor") {
        Some(cursor) => read_cursor(cursor).ok_or_else(wrong_cursor)?,
        None => ("", ""),
    };
    let asked = v1::SearchSubscriptions {
        tenant: seen.tenant_name(),
        topics: topics.map(|topics| topics.to_string()),
        client_id: parameters.get("client").map(|id| seen.whole_id(id.into())),
        after_filter: after_filter.to_owned(),
        after_client_id: after_client_id.to_owned(),
        limit: u32::try_from(limit).unwrap_or(u32::MAX),
    };
    let peers = &node.broker.dispatch.peers;
    let (own, others) = tokio::join!(
        node.cluster.sessions.subscribed(asked.clone()),
        peers.call_all(SubscriptionsCall(asked), ANSWER_TIMEOUT),
    );
    let (mut found, mut missing) = (own.subscriptions, Vec::new());
    for (other, answer) in others {
        match answer {
            Ok(theirs) => found.extend(theirs.subscriptions),
            Err(_) => missing.push(other),
        }
    }
    // Several nodes know a persistent session.
    found.sort_by(|a, b| place(a).cmp(&place(b)));
    found.dedup_by(|a, b| place(a) == place(b));
    let rest = found.split_off(subscriptions_in_page(&found, limit));
    let cursor = found.last().filter(|_| !rest.is_empty()).map(write_cursor);
    let data = found.into_iter().map(|one| SubscriptionAnswer {
        filter: one.filter,
        client_id: one.client_id,
        user: Some(one.user).filter(|user| !user.is_empty()),
        qos: one.qos,
        node: one.node,
    });
    Ok(Json(SubscriptionPage {
        data: data.collect(),
        meta: SubscriptionMeta { cursor, missing },
    }))
}

fn place(subscription: &v1::FoundSubscription) -> (&str, &str) {
    (&subscription.filter, &subscription.client_id)
}

/// Both texts may have any characters, so a length separates them.
fn write_cursor(last: &v1::FoundSubscription) -> String {
    format!("{}.{}{}", last.filter.len(), last.filter, last.client_id)
}

fn read_cursor(cursor: &str) -> Option<(&str, &str)> {
    let (length, texts) = cursor.split_once('.')?;
    texts.split_at_checked(length.parse().ok()?)
}
