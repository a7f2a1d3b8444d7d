//! Publishes the payload of a request on the topic that its path names.
//!
//! `request ─► login ─► **publication** ─► publisher`. The answer comes when the message is
//! replicated.

use std::sync::Arc;
use std::time::Duration;

use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use meridian_coap::{CoapRequest, Method, Response, Status};
use meridian_core::geo::{HOLD, QUIET};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use serde_json::Value;

use super::formats::content_type;
use crate::http::HttpProblem;
use crate::ingest::login::{IngestPeer, Login, LoginRequest};
use crate::ingest::publisher::{IngestPublisher, topic};

/// Bytes of a text in an answer: with the rest of the message, it fits one datagram.
const TEXT_BYTES_MAX: usize = 1024;

/// The topic that the path of a request names.
pub(super) fn topic_of(request: &CoapRequest) -> Result<TopicName, HttpProblem> {
    if request.path.iter().any(|level| level.contains('/')) {
        let detail = "a segment of the path is one level of the topic, without `/`";
        return Err(HttpProblem::malformed("path", detail));
    }
    if request.path.is_empty() {
        let detail = "the path is the topic, such as /gps/REGION/DEVICE/position";
        return Err(HttpProblem::not_found(detail));
    }
    topic(request.path.join("/"))
}

/// Credentials and client id, from the query.
pub(super) fn claim_of(request: &CoapRequest) -> Result<LoginRequest, HttpProblem> {
    let pairs = request.query.iter().map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair.as_str(), ""));
        (name.to_owned(), value.to_owned())
    });
    let pairs: Vec<_> = pairs.collect();
    LoginRequest::read(&HeaderMap::new(), &pairs, true)
}

/// Serves a request to publish.
pub(super) async fn publish(
    publisher: &IngestPublisher,
    client: &IngestPeer,
    request: CoapRequest,
) -> Response {
    // An answer without a payload fits each format.
    let takes_text = request.accept.is_none_or(|format| format == 0);
    match published(publisher, client, request).await {
        Ok(_) if !takes_text => Response::new(Status::Changed),
        Ok(answer) => {
            let reasons = answer["unreadable"].as_array().into_iter().flatten();
            let quiet = answer[QUIET]
                .as_str()
                .map(|quiet| format!("{QUIET}={quiet}"));
            let parts = Vec::from_iter(
                quiet
                    .as_deref()
                    .into_iter()
                    .chain(reasons.filter_map(Value::as_str)),
            );
            Response::new(Status::Changed).text(shortened(parts.join("; ")))
        }
        Err(problem) => refuse(&problem),
    }
}

async fn published(
    publisher: &IngestPublisher,
    client: &IngestPeer,
    request: CoapRequest,
) -> Result<Value, HttpProblem> {
    if !matches!(request.method, Method::Post | Method::Put) {
        return Err(HttpProblem::method_not_allowed());
    }
    let topic = topic_of(&request)?;
    let login = login(publisher, client, claim_of(&request)?).await?;
    let payload = Bytes::from(request.payload);
    let input = publisher.backend.input(&topic);
    let device = input.map(|(_, device)| device.to_owned());
    let kind = content_type(request.content_format, device.is_some())?;
    let kind = kind.map(Text::from_static);
    let message = (topic, payload);
    let answer = match device {
        Some(device) => {
            let hold = request
                .query
                .iter()
                .find_map(|pair| pair.strip_prefix(HOLD)?.strip_prefix('='));
            publisher
                .publish_fixes(&login, &device, message, kind, hold)
                .await
        }
        None => publisher.publish_message(&login, message, kind).await,
    };
    answer.map(|answer| answer.0)
}

/// Proves the user of a request.
pub(super) async fn login(
    publisher: &IngestPublisher,
    client: &IngestPeer,
    claim: LoginRequest,
) -> Result<Arc<Login>, HttpProblem> {
    client
        .login(&publisher.backend, &HeaderMap::new(), claim)
        .await
}

/// Answers with the reason of a refusal. CoAP has most statuses of HTTP, under similar numbers.
pub(super) fn refuse(problem: &HttpProblem) -> Response {
    let (status, detail, again_after) = problem.parts();
    let (status, detail) = match status {
        StatusCode::BAD_REQUEST => (Status::BadRequest, detail),
        StatusCode::UNAUTHORIZED => (
            Status::Unauthorized,
            "the credentials are missing or wrong: send username=… and password=… in the query, \
             or use coaps",
        ),
        StatusCode::FORBIDDEN => (Status::Forbidden, detail),
        StatusCode::NOT_FOUND => (Status::NotFound, detail),
        StatusCode::METHOD_NOT_ALLOWED => (
            Status::MethodNotAllowed,
            "publish with POST or PUT, and observe a topic with GET",
        ),
        StatusCode::PAYLOAD_TOO_LARGE => (Status::RequestEntityTooLarge, detail),
        StatusCode::UNSUPPORTED_MEDIA_TYPE => (Status::UnsupportedContentFormat, detail),
        StatusCode::UNPROCESSABLE_ENTITY => (Status::UnprocessableEntity, detail),
        StatusCode::TOO_MANY_REQUESTS => (Status::TooManyRequests, detail),
        StatusCode::SERVICE_UNAVAILABLE => (Status::ServiceUnavailable, detail),
        _ => (Status::InternalServerError, detail),
    };
    let response = Response::new(status).text(shortened(detail.to_owned()));
    match again_after {
        None => response,
        // Whole seconds; earlier would be in vain.
        Some(wait) => response.max_age(whole_seconds(wait)),
    }
}

fn whole_seconds(wait: Duration) -> u32 {
    let seconds = wait.as_secs() + u64::from(wait.subsec_nanos() > 0);
    u32::try_from(seconds).unwrap_or(u32::MAX).max(1)
}

fn shortened(mut text: String) -> String {
    let mut ends = (0..=text.len().min(TEXT_BYTES_MAX)).rev();
    let end = ends.find(|at| text.is_char_boundary(*at));
    text.truncate(end.unwrap_or(0));
    text
}
