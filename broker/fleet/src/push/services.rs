//! Requests to push services (RFC 8030).
//!
//! Each service has a limited number of simultaneous requests, each on a thread that may block. So
//! a slow service delays only its own browsers.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use meridian_base::clock::wall_ms;
use meridian_sinks::http::{HttpClient, HttpClientLimits, HttpTarget, OutgoingRequest, reason};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use ureq::http::{StatusCode, header};

use super::PushOptions;
use super::encryption::encrypt;
use super::endpoint::Endpoint;
use super::subscription::PushSubscription;

/// Simultaneous requests to one service.
const REQUESTS_MAX: usize = 16;
const LIMITS: HttpClientLimits = HttpClientLimits {
    timeout: Duration::from_secs(10),
    idle_max: REQUESTS_MAX,
    answer_bytes_max: 16 << 10,
};

/// The answer to a message.
#[derive(Debug)]
pub(super) enum PushResponse {
    /// The service delivers the message.
    Sent,
    /// The browser has unsubscribed.
    Gone,
    /// The service wants the message again, after this time at the earliest.
    Later(String, Duration),
    /// The service never accepts the message.
    Refused(String),
}

/// See the module.
pub(super) struct Services {
    options: Arc<PushOptions>,
    /// By place in the list of hosts.
    turns: Vec<Arc<Semaphore>>,
    encrypted: OnceLock<HttpClient>,
    /// For services on this machine.
    cleartext: OnceLock<HttpClient>,
}

impl Services {
    pub(super) fn new(options: Arc<PushOptions>) -> Self {
        let turns = options.hosts.iter();
        let turns = turns.map(|_| Arc::new(Semaphore::new(REQUESTS_MAX)));
        Services {
            turns: turns.collect(),
            options,
            encrypted: OnceLock::new(),
            cleartext: OnceLock::new(),
        }
    }

    /// Sends a message, which the service keeps for at most `left` if the browser is not connected.
    pub(super) async fn send(
        &self,
        browser: &PushSubscription,
        text: &str,
        left: Duration,
    ) -> PushResponse {
        let endpoint = match Endpoint::read(&browser.endpoint, &self.options.hosts) {
            Ok(endpoint) => endpoint,
            Err(reason) => {
                return PushResponse::Refused(format!("the address of a browser {reason}"));
            }
        };
        let Ok(body) = encrypt(&browser.keys, text.as_bytes()) else {
            return PushResponse::Refused("the keys of a browser are invalid".to_owned());
        };
        let turn = Arc::clone(&self.turns[endpoint.service]).acquire_owned();
        let turn = turn.await.expect("it is never closed");
        self.post(&endpoint.target, &body, left, turn).await
    }

    async fn post(
        &self,
        target: &HttpTarget,
        body: &[u8],
        left: Duration,
        turn: OwnedSemaphorePermit,
    ) -> PushResponse {
        let url = target.url();
        let host = url.host().unwrap_or_default();
        let client = match url.scheme_str() {
            Some("http") => &self.cleartext,
            _ => &self.encrypted,
        };
        let client = client.get_or_init(|| HttpClient::new(target, LIMITS));
        let now_s = u64::try_from(wall_ms() / 1000).unwrap_or_default();
        let PushOptions { key, contact, .. } = &*self.options;
        let request = OutgoingRequest::post(url, "application/octet-stream", body)
            .header(
                header::AUTHORIZATION,
                key.authorization(url, contact, now_s),
            )
            .header(header::CONTENT_ENCODING, "aes128gcm")
            .header("TTL", left.as_secs().to_string())
            // A phone that saves energy would get it much later.
            .header("Urgency", "high")
            // The place stays taken until the request ends, even if the sink was stopped.
            .holding(Arc::new(turn));
        let answer = match client.send(request).await {
            Ok(answer) => answer,
            Err(error) => return PushResponse::Later(format!("{host}: {error}"), Duration::ZERO),
        };
        let (status, pause) = (answer.status, answer.retry_after());
        // The status counts, also if the text is incomplete.
        let text = answer.received_text();
        let error = format!("{host} answered {status}{}", reason(&text));
        match status {
            status if status.is_success() => PushResponse::Sent,
            StatusCode::NOT_FOUND | StatusCode::GONE => PushResponse::Gone,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => {
                PushResponse::Later(error, pause)
            }
            status if status.is_server_error() => PushResponse::Later(error, pause),
            _ => PushResponse::Refused(error),
        }
    }
}
