//! Access tokens from a token endpoint, with the client credentials grant (RFC 6749 §4.4).

use std::path::Path;
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde::Deserialize;
use serde_json::Value;
use ureq::http::StatusCode;

use super::{Token, percent_encoded};
use crate::clock::now_ms;
use crate::http::{HttpClient, HttpClientLimits, HttpSendError, HttpTarget, OutgoingRequest};
use crate::secret::ConfiguredSecret;
use crate::sink::SinkError;

const LIMITS: HttpClientLimits = HttpClientLimits {
    timeout: Duration::from_secs(10),
    idle_max: 0,
    answer_bytes_max: 64 << 10,
};
/// Assumed life of a token if the endpoint does not return it.
const LIFETIME_S: i64 = 300;

/// The token endpoint of an identity provider, and this client's credentials there.
#[derive(Debug, Clone)]
pub struct ClientCredentials {
    /// `scope` of the request. Default none.
    pub scope: Option<String>,
    /// `audience` of the request, by which some identity providers choose the service that the
    /// token is for. Default none.
    pub audience: Option<String>,
    pub(super) extensions: Vec<(String, String)>,
    target: HttpTarget,
    client_id: String,
    client_secret: ConfiguredSecret,
}

/// The answer of the endpoint: a token (RFC 6749 §5.1), or an error (§5.2).
#[derive(Default, Deserialize)]
#[serde(default)]
struct TokenResponse {
    access_token: Option<String>,
    /// A number. Some identity providers return it as text.
    expires_in: Value,
    error: Option<String>,
    error_description: Option<String>,
}

impl ClientCredentials {
    /// Credentials for the endpoint at `token_url`. `ca` is a PEM file of certificate authorities
    /// to trust instead of the system's.
    ///
    /// # Errors
    /// A message that says why the URL is not valid.
    pub fn new(
        token_url: &str,
        ca: Option<&Path>,
        client_id: &str,
        client_secret: ConfiguredSecret,
    ) -> Result<Self, String> {
        Ok(ClientCredentials {
            scope: None,
            audience: None,
            extensions: Vec::new(),
            target: HttpTarget::new(token_url, ca)?.with_cleartext_on_loopback()?,
            client_id: client_id.to_owned(),
            client_secret,
        })
    }

    /// Reads the certificate authorities.
    ///
    /// # Errors
    /// A message that names the PEM file and its fault.
    pub fn check_ca(&self) -> Result<(), String> {
        self.target.check_ca()
    }

    /// Adds a SASL extension, which the brokers get with each token (RFC 7628 §3.1).
    ///
    /// # Errors
    /// A message that says why the name or the value is not valid.
    pub fn extension(&mut self, name: &str, value: &str) -> Result<(), String> {
        if name.is_empty() || name == "auth" || !name.bytes().all(|b| b.is_ascii_alphabetic()) {
            return Err(
                "the name must have only the letters A to Z, and must not be `auth`".into(),
            );
        }
        if !value.bytes().all(|b| b.is_ascii_graphic() || b == b' ') {
            return Err("the value must have only printable ASCII characters".into());
        }
        self.extensions.push((name.to_owned(), value.to_owned()));
        Ok(())
    }

    /// Requests a token. Blocks, because tokens are also renewed on a thread without a runtime.
    pub(super) fn fetch(&self) -> Result<Token, SinkError> {
        let secret = self.client_secret.read()?;
        let client = HttpClient::prepared(&self.target, LIMITS).map_err(SinkError::Blocked)?;
        let credentials = [&*self.client_id, &*secret].map(percent_encoded).join(":");
        let mut form = "grant_type=client_credentials".to_owned();
        for (name, value) in [("scope", &self.scope), ("audience", &self.audience)] {
            if let Some(value) = value {
                form = format!("{form}&{name}={}", percent_encoded(value));
            }
        }
        let begins_ms = now_ms();
        let basic = format!("Basic {}", BASE64_STANDARD.encode(credentials));
        let url = self.target.url();
        let request = OutgoingRequest::post(url, "application/x-www-form-urlencoded", form)
            .header("Accept", "application/json")
            .header("Authorization", basic);
        let place = self.target.place();
        let failed = |error: HttpSendError| match error {
            HttpSendError::Forbidden(_) => SinkError::Blocked(format!("{place}: {error}")),
            _ => SinkError::Retry(format!("{place}: {error}")),
        };
        let answer = client.send_blocking(request).map_err(failed)?;
        let status = answer.status;
        let answer: TokenResponse = match answer.into_body() {
            // The status of a long error page still says whether another attempt can help.
            Err(HttpSendError::TooLarge(_)) => TokenResponse::default(),
            body => serde_json::from_slice(&body.map_err(failed)?).unwrap_or_default(),
        };
        match answer.access_token {
            Some(token) if status.is_success() && is_sendable(&token) => {
                let seconds = lifetime_s(&answer.expires_in).clamp(1, i64::MAX / 2000);
                Ok(Token {
                    value: token,
                    principal: self.client_id.clone(),
                    begins_ms,
                    ends_ms: begins_ms.saturating_add(seconds * 1000),
                })
            }
            _ => {
                let reasons = [answer.error, answer.error_description];
                let reasons: Vec<String> = reasons.into_iter().flatten().collect();
                let reasons = reasons.join(": ").replace(&secret, "***");
                Err(refused(&place, status, &reasons))
            }
        }
    }
}

/// Whether librdkafka accepts the token. Its error would contain the token.
fn is_sendable(token: &str) -> bool {
    !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic())
}

fn lifetime_s(expires_in: &Value) -> i64 {
    let text = expires_in.as_str().and_then(|text| text.parse().ok());
    expires_in.as_i64().or(text).unwrap_or(LIFETIME_S)
}

/// The error for an answer without a usable token.
fn refused(place: &str, status: StatusCode, reasons: &str) -> SinkError {
    let message = format!("the token endpoint {place} answered {status} without an access token");
    let message = match reasons {
        "" => message,
        reasons => format!("{message}: {reasons}"),
    };
    let is_temporary = status.is_server_error()
        || [StatusCode::REQUEST_TIMEOUT, StatusCode::TOO_MANY_REQUESTS].contains(&status);
    if is_temporary {
        return SinkError::Retry(message);
    }
    SinkError::Blocked(format!(
        "{message}; check token_url, client_id, client_secret, scope and audience"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_lifetime_is_read_as_number_and_as_text() {
        for (answer, seconds) in [
            (r#"{"expires_in":3600}"#, 3600),
            (r#"{"expires_in":"3599"}"#, 3599),
            (r#"{"expires_in":null}"#, LIFETIME_S),
            (r#"{"access_token":"a"}"#, LIFETIME_S),
        ] {
            let answer: TokenResponse = serde_json::from_str(answer).unwrap();
            assert_eq!(lifetime_s(&answer.expires_in), seconds);
        }
    }

    #[test]
    fn a_secret_is_sent_to_another_machine_only_with_tls() {
        let new = |url| {
            let secret = ConfiguredSecret::Text("hunter2".into());
            ClientCredentials::new(url, None, "meridian", secret)
        };
        let fine = new("https://id.example/token").unwrap();
        assert!(!format!("{fine:?}").contains("hunter2"));
        new("http://127.0.0.1:8080/token").unwrap();
        let error = new("http://id.example/token").unwrap_err();
        assert!(error.contains("without encryption"), "{error}");
    }
}
