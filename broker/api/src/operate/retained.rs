//! The routes of retained messages.
//!
//! The access rules of MQTT do not apply here. So the list has no payloads, and reading one needs
//! the role that writes those rules.

use axum::Json;
use axum::extract::State;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_gateways::http::HttpProblem;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_proto::cluster::v1;
use meridian_queries::topics;
use serde::Serialize;
use utoipa::ToSchema;

use super::topic_parameter::{optional_topic, required_topic};
use crate::ApiState;
use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::Parameters;
use crate::http::shared_parameters::Paging;

/// Default number of messages in one answer.
const LIMIT: usize = 100;

/// A retained message without its payload.
#[derive(Serialize, ToSchema)]
#[schema(as = RetainedTopic)]
pub(crate) struct RetainedTopicAnswer {
    topic: String,
    qos: u32,
    /// When the broker received the message, epoch milliseconds.
    received_ts: i64,
    /// The client that has published it. Null for the broker and the API, and for a client that the
    /// caller does not see.
    #[schema(required)]
    client_id: Option<String>,
    #[schema(required)]
    content_type: Option<String>,
    payload_bytes: u64,
}

impl From<v1::ListedRetained> for RetainedTopicAnswer {
    fn from(message: v1::ListedRetained) -> Self {
        RetainedTopicAnswer {
            topic: message.topic,
            qos: message.qos,
            received_ts: message.received_ms,
            client_id: message.publisher,
            content_type: message.content_type,
            payload_bytes: message.payload_bytes,
        }
    }
}

type RetainedTopicPage = Paged<RetainedTopicAnswer>;

/// A retained message with its payload.
#[derive(Serialize, ToSchema)]
#[schema(as = RetainedMessage)]
pub(crate) struct RetainedMessageAnswer {
    #[serde(flatten)]
    about: RetainedTopicAnswer,
    #[schema(content_encoding = "base64")]
    payload_base64: String,
}

/// The retained messages of the caller's regions without their payloads, by topic.
///
/// A page has at most 1,000 messages, and fewer if their topics are long. The statistics below
/// `$SYS` are not included.
#[utoipa::path(
    get, path = "/api/v1/retained", operation_id = "listRetained",
    params(
        Paging<LIMIT>,
        ("topic" = Option<String>, Query, description = "A topic filter. Default: `#`"),
    ),
    responses((status = 200, body = RetainedTopicPage, description = "One page"), (status = 503)),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<RetainedTopicPage>, HttpProblem> {
    let filter = optional_topic(&parameters)?.unwrap_or_else(|| TopicFilter::from_static("#"));
    let (after, limit) = (parameters.get("cursor"), parameters.limit(LIMIT)?);
    let page = topics::retained_page(&api.node, caller.scope(), &filter, after, limit);
    let (found, has_more) = page.await?;
    let cursor = found
        .last()
        .filter(|_| has_more)
        .map(|last| last.topic.clone());
    let data = found.into_iter().map(RetainedTopicAnswer::from).collect();
    Ok(Json(Paged::new(data, cursor)))
}

/// The retained message of one topic, with its payload.
#[utoipa::path(
    get, path = "/api/v1/retained/message", operation_id = "getRetained",
    params(("topic" = String, Query, description = "The topic name")),
    responses(
        (status = 200, body = RetainedMessageAnswer, description = "The message"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn show(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<RetainedMessageAnswer>, HttpProblem> {
    let topic: TopicName = required_topic(&parameters)?;
    let found = topics::retained_message(&api.node, caller.scope(), &topic).await?;
    let missing = || HttpProblem::not_found(format!("the topic {topic} has no retained message"));
    let message = found.ok_or_else(missing)?;
    Ok(Json(RetainedMessageAnswer {
        payload_base64: STANDARD.encode(&message.payload),
        about: message.into(),
    }))
}
