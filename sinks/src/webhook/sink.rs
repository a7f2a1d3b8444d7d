//! The webhook sink.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use ring::{digest, hmac};
use ureq::http::StatusCode;

use super::WebhookOptions;
use crate::clock::now_ms;
use crate::cursor_store::CursorStore;
use crate::dead_letters::DeadLetters;
use crate::hex::hex;
use crate::http::{HttpClient, HttpSendError, OutgoingRequest, reason};
use crate::json;
use crate::sink::{Confirmed, Cursors, DestinationScope, Record, Sink, SinkError, cursors_before};

/// `t=<epoch seconds>,v1=<hexadecimal HMAC-SHA256 of "<t>.<body>">`.
const SIGNATURE: &str = "Meridian-Signature";
/// The `event_id` of the first event. A repeated request has the same one.
const DELIVERY: &str = "Meridian-Delivery";
/// Identifies all events of a request; see [`delivery_id`].
const DELIVERY_ID: &str = "Meridian-Delivery-Id";
/// Value of both headers in a test request, which contains no event.
const TEST: &str = "test";

/// Size of most events in a request.
const EVENT_BYTES: usize = 512;

/// Longest time for the body of an answer.
const BODY_TIMEOUT: Duration = Duration::from_secs(1);

/// Sends events to a URL with HTTP POST.
pub struct WebhookSink {
    options: WebhookOptions,
    cursors: Arc<dyn CursorStore>,
    dead_letters: DeadLetters,
    client: Option<HttpClient>,
    /// Maximum number of events in a request. It is halved after a refusal and doubled after a
    /// success.
    together: usize,
    /// The time before which the server wants no further request.
    not_before: Option<Instant>,
}

/// The server's answer to a request.
enum WebhookResponse {
    Taken,
    /// The server rejects these events permanently, at least in one request.
    Refused(String),
    /// The server wants no further request for this time.
    Later(String, Duration),
}

impl WebhookSink {
    /// Creates a sink for the URL in `options`, which continues from `cursors`. Events that the
    /// server refuses even on their own go to `dead_letters`.
    #[must_use]
    pub fn new(
        options: WebhookOptions,
        cursors: Arc<dyn CursorStore>,
        dead_letters: DeadLetters,
    ) -> Self {
        WebhookSink {
            options,
            cursors,
            dead_letters,
            client: None,
            together: usize::MAX,
            not_before: None,
        }
    }

    /// Sends requests until one is accepted, or until a single event is refused. Halves the number
    /// of events after each refusal. Returns the rest of the batch, and the number of dead letters.
    async fn send_some<'a>(
        &mut self,
        batch: &'a [Record],
    ) -> Result<(&'a [Record], u64), SinkError> {
        loop {
            let (piece, rest) = batch.split_at(self.together.min(batch.len()));
            match (self.post(piece).await?, piece) {
                (WebhookResponse::Taken, _) => {
                    self.together = self.together.saturating_mul(2);
                    self.dead_letters.store(&[], piece.len()).await?;
                    return Ok((rest, 0));
                }
                (WebhookResponse::Refused(reason), [record]) => {
                    let dead_letters = self.dead_letters.store(&[(record, reason)], 0).await?;
                    return Ok((rest, dead_letters));
                }
                (WebhookResponse::Later(reason, pause), _) => {
                    self.not_before = Some(Instant::now() + pause);
                    return Err(SinkError::Retry(reason));
                }
                (WebhookResponse::Refused(_), _) => self.together = piece.len() / 2,
            }
        }
    }

    async fn post(&self, batch: &[Record]) -> Result<WebhookResponse, SinkError> {
        let Some(client) = &self.client else {
            return Err(SinkError::Retry("the sink is closed".into()));
        };
        self.send(
            client,
            body(batch),
            first_event_id(batch),
            delivery_id(batch),
        )
        .await
    }

    async fn send(
        &self,
        client: &HttpClient,
        body: Vec<u8>,
        delivery: String,
        delivery_id: String,
    ) -> Result<WebhookResponse, SinkError> {
        let secret = self.options.secret.as_ref().map(|secret| secret.read());
        let signed = (secret.transpose()?).map(|secret| signature(&secret, now_ms() / 1000, &body));
        let mut request =
            OutgoingRequest::post(self.options.target.url(), "application/json", body)
                // The status counts. A body that never ends must not use up the time of the write.
                .body_timeout((self.options.timeout / 4).min(BODY_TIMEOUT))
                .header(DELIVERY, delivery)
                .header(DELIVERY_ID, delivery_id);
        if let Some(signed) = signed {
            request = request.header(SIGNATURE, signed);
        }
        let answer = client.send(request).await.map_err(|error| match error {
            HttpSendError::Forbidden(_) => SinkError::Blocked(error.to_string()),
            _ => SinkError::Retry(error.to_string()),
        })?;
        let (status, pause) = (answer.status, answer.retry_after());
        let message = format!(
            "the server answered {status}{}",
            reason(&answer.received_text())
        );
        if let Err(error) = answer.into_body() {
            // The status counts, also if the rest of the answer is missing.
            tracing::debug!(%error, "The answer of a webhook is incomplete");
        }
        match status {
            status if status.is_success() => Ok(WebhookResponse::Taken),
            status if status.is_redirection() => Err(SinkError::Blocked(format!(
                "{message}; redirects are not followed: set url to their destination"
            ))),
            StatusCode::BAD_REQUEST
            | StatusCode::PAYLOAD_TOO_LARGE
            | StatusCode::UNPROCESSABLE_ENTITY => Ok(WebhookResponse::Refused(message)),
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_EARLY | StatusCode::TOO_MANY_REQUESTS => {
                Ok(WebhookResponse::Later(message, pause))
            }
            status if status.is_client_error() => Err(SinkError::Blocked(message)),
            _ => Ok(WebhookResponse::Later(message, pause)),
        }
    }
}

impl Sink for WebhookSink {
    const KIND: &'static str = "webhook";
    const DESTINATION_SCOPE: DestinationScope = DestinationScope::Shared;

    async fn open(&mut self, shards: &[String]) -> Result<Cursors, SinkError> {
        if let Some(not_before) = self.not_before {
            let left = not_before.saturating_duration_since(Instant::now());
            if left > self.options.timeout / 2 {
                let left = left.as_secs();
                return Err(SinkError::Retry(format!(
                    "the server has asked for a pause (Retry-After): {left} s are left"
                )));
            }
            tokio::time::sleep(left).await;
            self.not_before = None;
        }
        self.client = Some(self.options.client().map_err(SinkError::Blocked)?);
        self.cursors.read(shards)
    }

    async fn write_records(
        &mut self,
        batch: &[Record],
        cursors: &Cursors,
    ) -> Result<Confirmed, SinkError> {
        let (unsent, dead_letters) = match batch {
            [] => (batch, 0),
            batch => self.send_some(batch).await?,
        };
        let reached = cursors_before(unsent, cursors.clone());
        self.cursors.confirmed(&reached);
        Ok(Confirmed {
            dead_letters,
            unsent: unsent.len(),
        })
    }

    fn resumed(&mut self) {
        self.dead_letters.renew();
        self.not_before = None;
    }

    /// Sends a request without events.
    async fn test(&self) -> Result<String, SinkError> {
        let client = self.options.client().map_err(SinkError::Blocked)?;
        let sent = self.send(&client, body(&[]), TEST.to_owned(), TEST.to_owned());
        match sent.await? {
            WebhookResponse::Taken => Ok("the server accepted a request without events".into()),
            WebhookResponse::Refused(reason) => Err(SinkError::Blocked(format!(
                "{reason} to a request without events"
            ))),
            WebhookResponse::Later(reason, _) => Err(SinkError::Retry(reason)),
        }
    }
}

fn first_event_id(batch: &[Record]) -> String {
    format!("{}-{}", batch[0].shard, batch[0].offset)
}

/// Identifies the events of a request: the id of the first event, and a hash of all. Two requests
/// have the same value only if they have the same events. A receiver may therefore drop a request
/// whose value it knows. A smaller request can begin with the same event after a refusal.
fn delivery_id(batch: &[Record]) -> String {
    let mut all = String::new();
    for record in batch {
        writeln!(all, "{}-{}", record.shard, record.offset).expect("a String takes all");
    }
    let all = digest::digest(&digest::SHA256, all.as_bytes());
    let all = hex(&all.as_ref()[..16]);
    format!("{}-{all}", first_event_id(batch))
}

/// `{"events":[…]}`
fn body(batch: &[Record]) -> Vec<u8> {
    let mut body = Vec::with_capacity((batch.len() + 1) * EVENT_BYTES);
    body.extend_from_slice(b"{\"events\":[");
    for (at, record) in batch.iter().enumerate() {
        if at > 0 {
            body.push(b',');
        }
        json::write_content(&mut body, &record.content);
    }
    body.extend_from_slice(b"]}");
    body
}

fn signature(secret: &str, now_s: i64, body: &[u8]) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    let mut signed = hmac::Context::with_key(&key);
    signed.update(format!("{now_s}.").as_bytes());
    signed.update(body);
    format!("t={now_s},v1={}", hex(signed.sign().as_ref()))
}
