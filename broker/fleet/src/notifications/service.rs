//! A service for SMS or chat, which takes each message as an HTTP request.

use std::time::Duration;

use meridian_base::request_headers::RequestHeader;
use meridian_base::secret::Secret;
use meridian_sinks::http::{
    HttpClient, HttpClientLimits, HttpSendError, HttpTarget, OutgoingRequest, reason,
};
use ureq::http::StatusCode;

use super::retry::RetryPause;
use super::template::BodyTemplate;

/// The dashboard waits longer for the result of a test than this time limit.
const LIMITS: HttpClientLimits = HttpClientLimits {
    timeout: Duration::from_secs(20),
    idle_max: 0,
    answer_bytes_max: 16 << 10,
};
/// A word of the request of this length may be a secret.
const SECRET_BYTES_MIN: usize = 8;
const TEMPORARY_REFUSALS: [StatusCode; 2] =
    [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS];

/// `[notifications.services.NAME]`
#[derive(Debug)]
pub struct MessageService {
    pub name: String,
    /// Chat services have their secret in the path.
    pub target: Secret<HttpTarget>,
    pub headers: Vec<RequestHeader>,
    pub body: Secret<BodyTemplate>,
    /// Longest value of `{{text}}`.
    pub text_chars_max: usize,
}

/// Why a service has not accepted a message.
#[derive(Debug, thiserror::Error)]
pub enum MessageServiceError {
    #[error(transparent)]
    Request(#[from] HttpSendError),
    /// `text` is the body of the answer, without secrets.
    #[error("answered {status}{}", reason(.text))]
    Refused {
        status: StatusCode,
        text: String,
        pause: RetryPause,
    },
}

impl MessageService {
    /// Whether a recipient must have an address, such as a phone number.
    pub fn needs_address(&self) -> bool {
        self.body.expose().has("to")
    }

    pub(super) async fn send(
        &self,
        to: &str,
        subject: &str,
        text: &str,
    ) -> Result<(), MessageServiceError> {
        let body = self.body.expose().fill(to, subject, text);
        let (target, content_type) = (self.target.expose(), self.body.expose().content_type());
        let mut request = OutgoingRequest::post(target.url(), content_type, body)
            .read_body_if(|status| !status.is_success());
        for (name, value) in &self.headers {
            request = request.header(name, value.expose());
        }
        let answer = HttpClient::new(target, LIMITS).send(request).await?;
        let status = answer.status;
        if status.is_success() {
            return Ok(());
        }
        let is_temporary = status.is_server_error() || TEMPORARY_REFUSALS.contains(&status);
        let pause = match answer.retry_after() {
            asked if asked.is_zero() && !is_temporary => RetryPause::Refused,
            asked => RetryPause::at_least(asked),
        };
        // An incomplete text is left out: it could end within a secret, which would stay visible.
        let text = answer.into_body().unwrap_or_default();
        let text = self.without_secrets(&String::from_utf8_lossy(&text));
        Err(MessageServiceError::Refused {
            status,
            text,
            pause,
        })
    }

    /// Users read the answer, and servers repeat parts of a request in their errors.
    fn without_secrets(&self, answer: &str) -> String {
        let body = self.body.expose().fill("", "", "");
        let mut secrets = format!("{} {body} ", self.target.expose().url());
        for (_, value) in &self.headers {
            secrets += &String::from_utf8_lossy(value.expose().as_bytes());
            secrets.push(' ');
        }
        let words = secrets.split(|c: char| !c.is_alphanumeric() && !"-_.".contains(c));
        let words = words.filter(|word| word.len() >= SECRET_BYTES_MIN);
        words.fold(answer.to_owned(), |text, word| text.replace(word, "***"))
    }
}

/// Devices choose their names and alarms. Chat services would read `<…>` and `[…](…)` as links, and
/// `@all` as a call of all members. The dashboard's link keeps the brackets of an IPv6 address.
pub(super) fn without_markup(text: &str, dashboard_url: Option<&str>) -> String {
    let similar = |character| match character {
        '<' => '‹',
        '>' => '›',
        '[' => '［',
        ']' => '］',
        '@' => '＠',
        other => other,
    };
    let plain = |text: &str| text.chars().map(similar).collect::<String>();
    match dashboard_url.map(|url| format!("{url}/")) {
        Some(link) => plain(text).replace(&plain(&link), &link),
        None => plain(text),
    }
}
