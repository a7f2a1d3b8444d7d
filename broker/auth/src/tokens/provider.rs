//! Fetches the key set of an identity provider: from its address, or by OpenID Connect Discovery.

use std::path::Path;
use std::time::Duration;

use meridian_http_client::{
    HttpClient, HttpClientLimits, HttpSendError, HttpTarget, OutgoingRequest,
};
use serde::Deserialize;
use ureq::http::{StatusCode, header};

use super::{Demands, TokenValidator};

const LIMITS: HttpClientLimits = HttpClientLimits {
    timeout: Duration::from_secs(10),
    idle_max: 0,
    answer_bytes_max: 1 << 20,
};
/// Path of the description of a provider, below its issuer (OpenID Connect Discovery §4).
const DISCOVERY_PATH: &str = "/.well-known/openid-configuration";

/// Where an identity provider publishes its keys.
#[derive(Debug, Clone)]
pub enum KeyAddress {
    /// Address of the key set.
    KeySet(HttpTarget),
    /// Address of the provider's description, which names that of the key set.
    Discovery(HttpTarget),
}

/// An identity provider whose keys verify tokens.
#[derive(Debug, Clone)]
pub struct KeyProvider {
    /// Where the keys are.
    pub address: KeyAddress,
    /// Interval at which the keys are fetched again.
    pub refresh: Duration,
    /// Values of claims that a token must have.
    pub demands: Demands,
}

/// The members of a provider's description that are needed (OpenID Connect Discovery §3).
#[derive(Deserialize)]
struct Description {
    issuer: String,
    jwks_uri: String,
}

/// Why a provider has given no usable keys. `place` is the address that was asked.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyFetchError {
    #[error("{place}: {source}")]
    Request {
        place: String,
        source: HttpSendError,
    },
    #[error("{place} answered {status}")]
    Status { place: String, status: StatusCode },
    #[error(
        "{place} answered {status}; redirects are not followed: set auth.jwt_keys_url to the \
         address of the key set"
    )]
    Redirect { place: String, status: StatusCode },
    #[error("{place}: {mistake}")]
    Description { place: String, mistake: String },
    #[error("the key set of {place}: {mistake}")]
    KeySet { place: String, mistake: String },
}

impl KeyAddress {
    /// The key set at `url`. `ca` has the authorities to trust instead of the system's.
    ///
    /// # Errors
    /// Says why the address cannot be used.
    pub fn key_set(url: &str, ca: Option<&Path>) -> Result<Self, String> {
        target(url, ca).map(KeyAddress::KeySet)
    }

    /// The key set that the description of `issuer` names.
    ///
    /// # Errors
    /// Says why the issuer cannot be used as an address.
    pub fn discovery(issuer: &str, ca: Option<&Path>) -> Result<Self, String> {
        let url = format!("{}{DISCOVERY_PATH}", issuer.trim_end_matches('/'));
        target(&url, ca).map(KeyAddress::Discovery)
    }

    /// The address that is asked first.
    #[must_use]
    pub fn target(&self) -> &HttpTarget {
        match self {
            KeyAddress::KeySet(target) | KeyAddress::Discovery(target) => target,
        }
    }
}

impl KeyProvider {
    /// The keys before the first answer: no token is valid.
    #[must_use]
    pub fn without_keys(&self) -> TokenValidator {
        TokenValidator {
            keys: Vec::new(),
            demands: self.demands.clone(),
        }
    }

    /// Returns the text of the key set. The description is read each time, because the address in
    /// it may change.
    pub(super) async fn fetch(&self) -> Result<String, KeyFetchError> {
        match &self.address {
            KeyAddress::KeySet(target) => get(target).await,
            KeyAddress::Discovery(target) => {
                let key_set = self.key_set_in(&get(target).await?, target);
                let place = target.place();
                get(&key_set.map_err(|mistake| KeyFetchError::Description { place, mistake })?)
                    .await
            }
        }
    }

    /// The address of the key set in the description that has come `from` the provider.
    fn key_set_in(&self, description: &str, from: &HttpTarget) -> Result<HttpTarget, String> {
        let Description { issuer, jwks_uri } = serde_json::from_str(description)
            .map_err(|_| "the answer is no JSON object with issuer and jwks_uri")?;
        // OpenID Connect Discovery §4.3.
        if Some(&issuer) != self.demands.issuer.as_ref() {
            return Err(format!(
                "the provider names the issuer {issuer:?}: auth.jwt_issuer or auth.oidc.issuer must be the same text"
            ));
        }
        let key_set = target(&jwks_uri, from.ca());
        let key_set = key_set.map_err(|reason| format!("jwks_uri {reason}"))?;
        let is_encrypted = |target: &HttpTarget| target.url().scheme_str() == Some("https");
        if is_encrypted(from) && !is_encrypted(&key_set) {
            return Err("jwks_uri must begin with https://".to_owned());
        }
        Ok(key_set)
    }
}

fn target(url: &str, ca: Option<&Path>) -> Result<HttpTarget, String> {
    HttpTarget::new(url, ca)?
        .with_cleartext_on_loopback()
        .map_err(|_| {
            "must begin with https://, because keys that are replaced on the way prove any user"
                .into()
        })
}

async fn get(target: &HttpTarget) -> Result<String, KeyFetchError> {
    let failed = |source| KeyFetchError::Request {
        place: target.place(),
        source,
    };
    let request = OutgoingRequest::get(target.url())
        .header(header::ACCEPT, "application/json, application/jwk-set+json")
        .read_body_if(StatusCode::is_success);
    let answer = HttpClient::new(target, LIMITS).send(request).await;
    let answer = answer.map_err(failed)?;
    let (place, status) = (target.place(), answer.status);
    if status.is_redirection() {
        return Err(KeyFetchError::Redirect { place, status });
    }
    if !status.is_success() {
        return Err(KeyFetchError::Status { place, status });
    }
    let body = answer.into_body().map_err(failed)?;
    Ok(String::from_utf8_lossy(&body).into_owned())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_description_counts_only_for_its_issuer_and_with_an_encrypted_key_set() {
        let issuer = "https://id.example/fleet/";
        let provider = KeyProvider {
            address: KeyAddress::discovery(issuer, None).unwrap(),
            refresh: LIMITS.timeout,
            demands: Demands {
                issuer: Some(issuer.to_owned()),
                ..Demands::default()
            },
        };
        let from = provider.address.target();
        assert_eq!(
            from.place(),
            format!("https://id.example/fleet{DISCOVERY_PATH}")
        );
        let read = |issuer: &str, keys: &str| {
            let description = json!({ "issuer": issuer, "jwks_uri": keys }).to_string();
            let key_set = provider.key_set_in(&description, from);
            key_set.map(|target| target.place())
        };
        let keys = "https://keys.example/certs";
        assert_eq!(read(issuer, keys).as_deref(), Ok(keys));
        for (issuer, keys, reason) in [
            ("https://id.example/fleet", keys, "auth.jwt_issuer"),
            (issuer, "http://keys.example/certs", "https://"),
            (issuer, "http://localhost/certs", "https://"),
        ] {
            let error = read(issuer, keys).unwrap_err();
            assert!(error.contains(reason), "{error}");
        }
    }
}
