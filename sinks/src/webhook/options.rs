//! URL and signature of the requests.

use std::path::Path;
use std::time::Duration;

use crate::http::{HttpClient, HttpClientLimits, HttpTarget};
use crate::secret::ConfiguredSecret;

/// Longest body of an answer that is read.
const ANSWER_BYTES_MAX: u64 = 64 << 10;

/// URL and signature of the requests.
#[derive(Clone)]
pub struct WebhookOptions {
    /// Time limit for one request. Default 30s.
    pub timeout: Duration,
    pub(super) target: HttpTarget,
    pub(super) secret: Option<ConfiguredSecret>,
}

impl WebhookOptions {
    /// Options for requests to `url`. `secret` signs them. `ca` is a PEM file of certificate
    /// authorities to trust instead of the system's.
    ///
    /// # Errors
    /// A message that says why the URL is not valid.
    pub fn new(url: &str, secret: Option<String>, ca: Option<&Path>) -> Result<Self, String> {
        Ok(WebhookOptions {
            timeout: Duration::from_secs(30),
            target: HttpTarget::new(url, ca)?,
            secret: secret
                .filter(|secret| !secret.is_empty())
                .map(ConfiguredSecret::Text),
        })
    }

    /// Signs the requests with `secret`. Its file, if it has one, is read for each request.
    pub fn sign_with(&mut self, secret: ConfiguredSecret) {
        self.secret = Some(secret);
    }

    pub(super) fn client(&self) -> Result<HttpClient, String> {
        let limits = HttpClientLimits {
            timeout: self.timeout,
            // Only one request is sent at a time.
            idle_max: 1,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        HttpClient::prepared(&self.target, limits)
    }
}

impl std::fmt::Debug for WebhookOptions {
    /// Omits the secret.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("WebhookOptions")
            .field("target", &self.target)
            .field("signed", &self.secret.is_some())
            .field("timeout", &self.timeout)
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_secret_is_not_shown() {
        let fine = WebhookOptions::new("https://hooks.example/a?b=c", Some("s3cret".into()), None);
        assert!(!format!("{:?}", fine.unwrap()).contains("s3cret"));
    }
}
