//! Fetches the key set of an identity provider: from its address, or by OpenID Connect Discovery.

use std::path::Path;
use std::time::Duration;

use meridian_http_client::HttpTarget;
use serde::Deserialize;
use ureq::http::header;

use super::{Demands, TokenValidator};

/// Time limit for a request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Largest answer, bytes.
const ANSWER_BYTES_MAX: u64 = 1 << 20;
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

    /// Returns the text of the key set. Blocks. The description is read each time, because the
    /// address in it may change.
    pub(super) fn fetch(&self) -> Result<String, String> {
        match &self.address {
            KeyAddress::KeySet(target) => get(target),
            KeyAddress::Discovery(target) => {
                let key_set = self.key_set_in(&get(target)?, target);
                get(&key_set.map_err(|reason| format!("{}: {reason}", target.place()))?)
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

fn get(target: &HttpTarget) -> Result<String, String> {
    let failed = |error: ureq::Error| format!("{}: {error}", target.place());
    let request = target.agent(TIMEOUT, 0)?.get(target.url());
    let request = request.header(header::ACCEPT, "application/json, application/jwk-set+json");
    let mut answer = request.call().map_err(failed)?;
    let status = answer.status();
    if !status.is_success() {
        let hint = if status.is_redirection() {
            "; redirects are not followed: set auth.jwt_keys_url to the address of the key set"
        } else {
            ""
        };
        return Err(format!("{} answered {status}{hint}", target.place()));
    }
    let body = answer.body_mut().with_config().limit(ANSWER_BYTES_MAX);
    body.read_to_string().map_err(failed)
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
            refresh: TIMEOUT,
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
