//! A service for SMS or chat, which takes each message as an HTTP request.

use std::time::Duration;

use meridian_base::request_headers::RequestHeader;
use meridian_base::secret::Secret;
use meridian_sinks::http::{
    HttpClient, HttpClientLimits, HttpSendError, HttpTarget, OutgoingRequest, reason,
};
use ureq::http::StatusCode;

use super::template::BodyTemplate;

/// The dashboard waits longer for the result of a test than this time limit.
const LIMITS: HttpClientLimits = HttpClientLimits {
    timeout: Duration::from_secs(20),
    idle_max: 0,
    answer_bytes_max: 16 << 10,
};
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
    #[error(transparent)]
    Request(#[from] HttpSendError),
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
        &self,
        to: &str,
        subject: &str,
        text: &str,
    ) -> Result<(), MessageServiceError> {
        let (subject, text) = (without_markup(subject), without_markup(text));
        let body = self.body.expose().fill(to, &subject, &text);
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
        // An incomplete text is left out: it could end within a secret, which would stay visible.
        let text = answer.into_body().unwrap_or_default();
        let text = self.without_secrets(&String::from_utf8_lossy(&text));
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
