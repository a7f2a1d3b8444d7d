//! Sends spans to a receiver of OTLP over HTTP, in batches.
//!
//! A request is repeated after the failures that OTLP calls retryable. New spans wait meanwhile,
//! and are dropped when their queue is full.

use std::time::Duration;

use meridian_base::log_pace::LogPace;
use meridian_base::request_headers::RequestHeader;
use meridian_base::runtime;
use meridian_http_client::{HttpClient, HttpClientLimits, HttpTarget, OutgoingRequest, reason};
use meridian_proto::NodeId;
use prost::Message as _;
use ring::rand::{SecureRandom as _, SystemRandom};
use tokio::sync::mpsc;

use super::otlp::{
    ExportTraceServiceRequest, ExportTraceServiceResponse, InstrumentationScope, Resource,
    ResourceSpans, ScopeSpans, Span, attribute,
};

/// Maximum number of spans in one request.
const BATCH_MAX: usize = 1024;
/// How long the first span of a request waits for others.
const BATCH_DELAY: Duration = Duration::from_millis(500);
const LIMITS: HttpClientLimits = HttpClientLimits {
    timeout: Duration::from_secs(10),
    idle_max: 1,
    answer_bytes_max: 64 << 10,
};
/// Pause after the first failure. It doubles with each further one.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// Longest pause, unless the receiver asks for a longer one.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30);
/// How long a request is repeated.
const RETRY_TIMEOUT: Duration = Duration::from_secs(300);
/// Failed requests that are logged each second, at most.
const LOGGED_PER_S: u32 = 1;

/// See the module.
pub(super) struct Exporter {
    target: HttpTarget,
    headers: Vec<RequestHeader>,
    client: HttpClient,
    resource: Resource,
    failures: LogPace,
}

/// The result of a request.
enum ExportOutcome {
    Taken,
    /// The receiver will never take this number of the spans, for this reason.
    Rejected(usize, String),
    /// The request may succeed later, and not before this pause.
    Later(Duration, String),
}

impl Exporter {
    pub(super) fn new(
        receiver: &HttpTarget,
        headers: &[RequestHeader],
        node: NodeId,
    ) -> Result<Self, String> {
        let attributes = [
            ("service.name", "meridian".to_owned()),
            ("service.version", env!("CARGO_PKG_VERSION").to_owned()),
            ("service.instance.id", node.to_string()),
        ];
        Ok(Exporter {
            target: receiver.clone(),
            headers: headers.to_vec(),
            client: HttpClient::prepared(receiver, LIMITS)?,
            resource: Resource {
                attributes: attributes.into_iter().map(attribute).collect(),
            },
            failures: LogPace::new(LOGGED_PER_S),
        })
    }

    /// The body of the request for `spans`.
    fn encode(&self, spans: Vec<Span>) -> Vec<u8> {
        let scope = InstrumentationScope {
            name: "meridian".to_owned(),
        };
        let request = ExportTraceServiceRequest {
            resource_spans: ResourceSpans {
                resource: self.resource.clone(),
                scope_spans: ScopeSpans { scope, spans },
            },
        };
        request.encode_to_vec()
    }

    /// Sends one request, which has `count` spans.
    async fn send(&self, body: &[u8], count: usize) -> ExportOutcome {
        let mut request = OutgoingRequest::post(self.target.url(), "application/x-protobuf", body)
            .read_body_if(|status| status.is_success());
        for (name, value) in &self.headers {
            request = request.header(name, value.expose());
        }
        let answer = match self.client.send(request).await {
            Ok(answer) => answer,
            Err(error) => return ExportOutcome::Later(Duration::ZERO, error.to_string()),
        };
        let status = format!("the receiver answered {}", answer.status);
        match answer.status.as_u16() {
            200..300 => {}
            429 | 502 | 503 | 504 => return ExportOutcome::Later(answer.retry_after(), status),
            _ => return ExportOutcome::Rejected(count, status),
        }
        // The status counts if the body cannot be read: some receivers answer with JSON.
        let body = answer.into_body().ok();
        let answer = body.and_then(|body| ExportTraceServiceResponse::decode(&body[..]).ok());
        match answer.and_then(|answer| answer.partial_success) {
            Some(partial) if partial.rejected_spans > 0 => {
                let rejected = usize::try_from(partial.rejected_spans).unwrap_or(count);
                ExportOutcome::Rejected(
                    rejected.min(count),
                    format!("{status}{}", reason(&partial.error_message)),
                )
            }
            _ => ExportOutcome::Taken,
        }
    }

    /// Sends `spans` until the receiver takes or rejects them, or for [`RETRY_TIMEOUT`].
    async fn export(&self, spans: Vec<Span>) {
        let (count, begun) = (spans.len(), runtime::now());
        let body = self.encode(spans);
        let mut retry = RETRY_DELAY_MIN;
        loop {
            match self.send(&body, count).await {
                ExportOutcome::Taken => return,
                ExportOutcome::Rejected(count, failure) => return self.give_up(count, &failure),
                ExportOutcome::Later(asked, failure) => {
                    let pause = asked.max(jittered(retry));
                    if runtime::since(begun) + pause > RETRY_TIMEOUT {
                        self.give_up(count, &failure);
                        // The pause holds for the next request, too.
                        return runtime::sleep(pause).await;
                    }
                    self.log(&failure, "trying again");
                    runtime::sleep(pause).await;
                    retry = (2 * retry).min(RETRY_DELAY_MAX);
                }
            }
        }
    }

    fn give_up(&self, count: usize, failure: &str) {
        count_dropped(count);
        self.log(failure, "dropping them");
    }

    fn log(&self, failure: &str, consequence: &str) {
        if let Some(left_out) = self.failures.take() {
            let receiver = self.target.place();
            tracing::warn!(
                receiver,
                failure,
                left_out,
                "Could not send spans: {consequence}"
            );
        }
    }
}

/// Between half of `pause` and all of it, so that the nodes do not return at the same moment.
fn jittered(pause: Duration) -> Duration {
    let mut random = [0];
    let filled = SystemRandom::new().fill(&mut random);
    filled.expect("the system gives random bytes");
    pause.mul_f64(0.5 + f64::from(random[0]) / 510.0)
}

pub(super) fn count_dropped(spans: usize) {
    metrics::counter!("meridian_spans_dropped_total").increment(spans as u64);
}

/// Sends all spans that come, for ever.
pub(super) async fn run(exporter: Exporter, mut spans: mpsc::Receiver<Span>) {
    let mut batch = Vec::new();
    while spans.recv_many(&mut batch, BATCH_MAX).await > 0 {
        runtime::sleep(BATCH_DELAY).await;
        while batch.len() < BATCH_MAX
            && let Ok(span) = spans.try_recv()
        {
            batch.push(span);
        }
        exporter.export(std::mem::take(&mut batch)).await;
    }
}
