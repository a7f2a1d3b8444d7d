//! A service for SMS or chat, which takes each message as an HTTP request.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::request_headers::RequestHeader;
use meridian_base::secret::Secret;
use meridian_sinks::http::{HttpTarget, reason};
use ureq::http::{StatusCode, header};

use super::template::BodyTemplate;

/// Time limit of one request. The dashboard waits longer for the result of a test.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// Longest body of an answer that is read.
const ANSWER_BYTES_MAX: u64 = 16 << 10;
/// A word of the request of this length may be a secret.
const SECRET_BYTES_MIN: usize = 8;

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
    /// The HTTP client could not be made.
    #[error("{reason}")]
    Client { reason: String },
    #[error(transparent)]
    Request(#[from] ureq::Error),
    #[error(transparent)]
    Interrupted(#[from] tokio::task::JoinError),
    /// `text` is the body of the answer, without secrets.
    #[error("answered {status}{}", reason(.text))]
    Refused { status: StatusCode, text: String },
}

impl MessageService {
    /// Whether a recipient must have an address, such as a phone number.
    pub fn needs_address(&self) -> bool {
        self.body.expose().has("to")
    }

    pub(super) async fn send(
        self: Arc<Self>,
        to: &str,
        subject: &str,
        text: &str,
    ) -> Result<(), MessageServiceError> {
        let (subject, text) = (without_markup(subject), without_markup(text));
        let body = self.body.expose().fill(to, &subject, &text);
        tokio::task::spawn_blocking(move || self.post(&body)).await?
    }

    fn post(&self, body: &str) -> Result<(), MessageServiceError> {
        let target = self.target.expose();
        let agent = target.agent(SEND_TIMEOUT, 0);
        let agent = agent.map_err(|error| MessageServiceError::Client {
            reason: error.to_string(),
        })?;
        let mut request = agent.post(target.url());
        request = request.header(header::CONTENT_TYPE, self.body.expose().content_type());
        for (name, value) in &self.headers {
            request = request.header(name, value.expose());
        }
        let mut response = request.send(body)?;
        let status = response.status();
        if status.is_success() {
            return Ok(());
        }
        // The status counts, also if the text cannot be read.
        let text = response.body_mut().with_config().limit(ANSWER_BYTES_MAX);
        let text = self.without_secrets(&text.read_to_string().unwrap_or_default());
        Err(MessageServiceError::Refused { status, text })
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

/// Devices choose their names and alarms. Chat services would read `<…>` as a link, and `@all` as a
/// call of all members.
fn without_markup(text: &str) -> String {
    text.replace('<', "‹").replace('>', "›").replace('@', "＠")
}
