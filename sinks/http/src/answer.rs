//! The answer of an HTTP server, and the reason and the pause in a refusal.

use std::borrow::Cow;
use std::time::{Duration, SystemTime};

use ureq::http::{HeaderMap, StatusCode};

use super::HttpSendError;

/// Longest pause that a server can ask for.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60 * 60);
/// Characters of an answer that are shown to the operator.
const SHOWN_CHARS_MAX: usize = 200;

/// An answer. It has no debug output, because its body may hold a secret.
pub struct ServerAnswer {
    /// The status, which is known even if the body is incomplete.
    pub status: StatusCode,
    pub(super) headers: HeaderMap,
    pub(super) received: Vec<u8>,
    pub(super) body_error: Option<HttpSendError>,
}

impl ServerAnswer {
    /// The pause that the server asks for; zero if it asks for none.
    #[must_use]
    pub fn retry_after(&self) -> Duration {
        retry_after(&self.headers, SystemTime::now())
    }

    /// The body as far as it was read.
    #[must_use]
    pub fn received_text(&self) -> Cow<'_, str> {
        String::from_utf8_lossy(&self.received)
    }

    /// The whole body; empty if the request did not need it.
    ///
    /// # Errors
    /// If the body is too large, or has not arrived completely.
    pub fn into_body(self) -> Result<Vec<u8>, HttpSendError> {
        self.body_error.map_or(Ok(self.received), Err)
    }
}

/// Returns the pause that the server asks for (RFC 9110 §10.2.3): seconds, or a date.
fn retry_after(headers: &HeaderMap, now: SystemTime) -> Duration {
    let value = headers
        .get("retry-after")
        .and_then(|value| value.to_str().ok());
    let pause = value.and_then(|value| match value.trim().parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => httpdate::parse_http_date(value)
            .ok()?
            .duration_since(now)
            .ok(),
    });
    pause.unwrap_or_default().min(RETRY_DELAY_MAX)
}

/// Returns the beginning of an answer's text, after a colon, for a message to the operator. Empty
/// if the answer has no readable text.
#[must_use]
pub fn reason(text: &str) -> String {
    let text = text.split_whitespace().collect::<Vec<_>>().join(" ");
    if text.is_empty() || text.contains(char::is_control) {
        return String::new();
    }
    format!(
        ": {}",
        text.chars().take(SHOWN_CHARS_MAX).collect::<String>()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_is_given_in_seconds_or_as_a_date() {
        let now = httpdate::parse_http_date("Mon, 21 Dec 2026 10:00:00 GMT").unwrap();
        for (value, seconds) in [
            ("120", 120),
            ("Mon, 21 Dec 2026 10:02:00 GMT", 120),
            ("Mon, 21 Dec 2026 09:00:00 GMT", 0),
            ("99999999", RETRY_DELAY_MAX.as_secs()),
            ("-1", 0),
            ("soon", 0),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert("retry-after", value.parse().unwrap());
            let pause = retry_after(&headers, now);
            assert_eq!(pause.as_secs(), seconds, "{value}");
        }
        assert_eq!(retry_after(&HeaderMap::new(), now), Duration::ZERO);
    }
}
