//! Asks an HTTP service of the operator for the identity and the rights of a client.
//!
//! `CONNECT ─► **question ─► POST ─► answer** ─► allow, deny or ignore`. After `ignore`, the next
//! method decides. Only an answer can allow: a client is refused if none arrives in time. The
//! number of simultaneous calls is limited, and each runs on a thread that may block. Further
//! clients wait for a place as long as CONNECT may take.

mod answer;
mod call_turns;
mod question;

use std::sync::Arc;
use std::time::{Duration, Instant};

pub(super) use answer::{AuthDecision, ServiceGrant};
use call_turns::{CallTurn, CallTurns};
use meridian_base::log_pace::LogPace;
use meridian_base::request_headers::RequestHeader;
use meridian_base::secret::Secret;
use meridian_base::{runtime, telemetry};
use meridian_http_client::{
    HttpClient, HttpClientLimits, HttpSendError, HttpTarget, OutgoingRequest,
};
pub(super) use question::AuthQuestion;
use ureq::http::{StatusCode, header};

/// Maximum size of an answer, bytes.
const ANSWER_BYTES_MAX: u64 = 64 << 10;
/// Maximum number of failed calls that are logged each second. The others are counted.
const LOGGED_PER_S: u32 = 1;

/// Settings for calls to the service.
#[derive(Debug)]
pub struct HttpOptions {
    /// Address of the service.
    pub target: HttpTarget,
    /// Longest time for an answer.
    pub timeout: Duration,
    /// Maximum number of simultaneous calls.
    pub calls_max: usize,
    /// Headers of every call.
    pub headers: Vec<RequestHeader>,
}

/// The service, and the calls to it.
#[derive(Debug)]
pub struct HttpAuth {
    options: HttpOptions,
    client: HttpClient,
    turns: Arc<CallTurns>,
    failure_log: LogPace,
}

/// Reason why there is no answer. Each label is a value of
/// `meridian_auth_http_requests_total{result}`.
#[derive(Debug, thiserror::Error)]
pub(super) enum AuthServiceFailure {
    #[error("too many requests to the authentication service were running until CONNECT timed out")]
    Busy,
    #[error("the authentication service timed out")]
    Timeout,
    #[error(transparent)]
    Unreachable(HttpSendError),
    #[error("the authentication service answered {0} instead of 200{redirect}", redirect = if .0.is_redirection() { "; redirects are not followed" } else { "" })]
    Status(StatusCode),
    #[error("the answer of the authentication service is invalid: {0}")]
    Invalid(String),
}

impl AuthServiceFailure {
    fn label(&self) -> &'static str {
        match self {
            AuthServiceFailure::Busy => "busy",
            AuthServiceFailure::Timeout => "timeout",
            AuthServiceFailure::Unreachable(_) => "unreachable",
            AuthServiceFailure::Status(_) => "status",
            AuthServiceFailure::Invalid(_) => "invalid",
        }
    }
}

impl From<HttpSendError> for AuthServiceFailure {
    fn from(error: HttpSendError) -> Self {
        match error {
            HttpSendError::Timeout(_) => AuthServiceFailure::Timeout,
            HttpSendError::TooLarge(_) => {
                AuthServiceFailure::Invalid(format!("larger than {ANSWER_BYTES_MAX} bytes"))
            }
            _ => AuthServiceFailure::Unreachable(error),
        }
    }
}

/// Keeps the place of a call and measures its duration, even if the client no longer waits for it.
struct RunningCall {
    _turn: CallTurn,
    began: Instant,
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        telemetry::auth_http_request().record(runtime::since(self.began));
    }
}

impl HttpAuth {
    /// Prepares calls to the service, and makes none yet.
    ///
    /// # Errors
    /// Names the file of certificate authorities, and its mistake.
    pub fn new(options: HttpOptions) -> Result<Self, String> {
        let limits = HttpClientLimits {
            timeout: options.timeout,
            idle_max: options.calls_max,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        Ok(HttpAuth {
            client: HttpClient::prepared(&options.target, limits)?,
            turns: CallTurns::new(options.calls_max),
            failure_log: LogPace::new(LOGGED_PER_S),
            options,
        })
    }

    /// Settings for calls to the service.
    #[must_use]
    pub fn options(&self) -> &HttpOptions {
        &self.options
    }

    /// Asks the service. If too many calls are running, waits for a place until `until`.
    pub(super) async fn ask(
        &self,
        question: &AuthQuestion<'_>,
        until: Instant,
    ) -> Result<AuthDecision, AuthServiceFailure> {
        let left = until.saturating_duration_since(runtime::now());
        let answer = match runtime::timeout(left, self.turns.take()).await {
            // Boxed, so that the future of each connection needs no room for a request.
            Ok(turn) => Box::pin(self.call(&question.to_body(), turn)).await,
            Err(_) => Err(AuthServiceFailure::Busy),
        };
        let result = match &answer {
            Ok(answer) => answer.label(),
            Err(failure) => failure.label(),
        };
        metrics::counter!("meridian_auth_http_requests_total", "result" => result).increment(1);
        if let Err(failure) = &answer {
            self.log_failure(failure);
        }
        answer
    }

    async fn call(
        &self,
        body: &Secret<Vec<u8>>,
        turn: CallTurn,
    ) -> Result<AuthDecision, AuthServiceFailure> {
        let began = runtime::now();
        let call = Arc::new(RunningCall { _turn: turn, began });
        let mut answer = self.post(body, self.options.timeout, &call).await;
        // The service may have closed a kept connection at the moment of its use. Asking twice does
        // no harm.
        if let Err(AuthServiceFailure::Unreachable(_)) = answer {
            let left = self.options.timeout.checked_sub(runtime::since(began));
            if let Some(left) = left.filter(|left| !left.is_zero()) {
                answer = self.post(body, left, &call).await;
            }
        }
        answer
    }

    async fn post(
        &self,
        body: &Secret<Vec<u8>>,
        timeout: Duration,
        call: &Arc<RunningCall>,
    ) -> Result<AuthDecision, AuthServiceFailure> {
        let url = self.options.target.url();
        let mut request = OutgoingRequest::post(url, "application/json", &body.expose()[..])
            .timeout(timeout)
            .holding(Arc::clone(call))
            .read_body_if(|status| *status == StatusCode::OK)
            .header(header::ACCEPT, "application/json");
        for (name, value) in &self.options.headers {
            request = request.header(name, value.expose());
        }
        let answer = self.client.send(request).await?;
        if answer.status != StatusCode::OK {
            return Err(AuthServiceFailure::Status(answer.status));
        }
        AuthDecision::parse(&answer.into_body()?).map_err(AuthServiceFailure::Invalid)
    }

    /// Logs the failure, unless another one was logged a moment ago.
    fn log_failure(&self, failure: &AuthServiceFailure) {
        let Some(left_out) = self.failure_log.take() else {
            return;
        };
        // The text may come from the service or a client, so it is escaped.
        tracing::warn!(
            error = ?failure.to_string(),
            left_out,
            "Client refused: the authentication service failed"
        );
    }
}
