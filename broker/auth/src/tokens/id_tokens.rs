//! Verifies the ID tokens of the provider that people sign in with (OpenID Connect Core §3.1.3.7).
//!
//! These keys are apart from those of `auth.jwt_…`, so no MQTT client connects with an ID token.

use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_base::problems::Problems;
use parking_lot::RwLock;
use serde_json::{Map, Value};

use super::{Fetches, KeyProvider, KeyRefresh, TokenError, TokenValidator};

/// The current keys of the provider.
pub struct IdTokenKeys {
    keys: Arc<RwLock<TokenValidator>>,
    fetches: Fetches,
}

/// An ID token with the right signature, issuer and audience, which has not expired.
pub struct IdToken {
    /// All its claims.
    pub claims: Map<String, Value>,
    /// Fingerprint of its key, for [`IdTokenKeys::require`].
    pub key: String,
}

/// Why an ID token, or its key, is not accepted.
#[derive(Debug, thiserror::Error)]
pub enum IdTokenError {
    /// The reason is for the log.
    #[error("the ID token is refused: {0}")]
    Refused(String),
    /// The key is not known, and the provider does not answer.
    #[error("the keys of the identity provider cannot be fetched")]
    NoKeys,
}

impl IdTokenKeys {
    /// Returns the keys, and the task that keeps them current.
    pub fn new(
        provider: Arc<KeyProvider>,
        data_dir: &Path,
        problems: Problems,
    ) -> (Self, impl Future<Output = ()> + Send + use<>) {
        let none = provider.without_keys();
        let refresh = KeyRefresh::for_sign_in(provider, data_dir);
        let keys = Arc::new(RwLock::new(refresh.saved().unwrap_or(none)));
        let current = IdTokenKeys {
            keys: Arc::clone(&keys),
            fetches: refresh.fetches(),
        };
        let task = refresh.run(problems, move |fetched| *keys.write() = fetched);
        (current, task)
    }

    /// Verifies `token`. If its key is not known, waits for newer keys at most until `until`.
    ///
    /// # Errors
    /// [`IdTokenError`].
    pub async fn verify(&self, token: &str, until: Instant) -> Result<IdToken, IdTokenError> {
        let verify = || self.keys.read().verify(token.as_bytes());
        let mut verified = verify();
        if matches!(verified, Err(TokenError::UnknownKey)) {
            let is_current = self.fetches.ask(until).await;
            verified = verify();
            if !is_current && matches!(verified, Err(TokenError::UnknownKey)) {
                return Err(IdTokenError::NoKeys);
            }
        }
        let refused = |error: TokenError| IdTokenError::Refused(error.to_string());
        let key = verified.map_err(refused)?.key.fingerprint();
        let claims = claims_of(token).ok_or_else(|| refused(TokenError::Claims))?;
        Ok(IdToken { claims, key })
    }

    /// Requires that the provider still has the key with this fingerprint. Fetches the keys if it
    /// is not known: another node may have seen a new key first.
    ///
    /// # Errors
    /// [`IdTokenError`].
    pub async fn require(&self, fingerprint: &str, until: Instant) -> Result<(), IdTokenError> {
        let is_known = || self.keys.read().has_key(fingerprint);
        let is_current = is_known() || self.fetches.ask(until).await;
        match (is_known(), is_current) {
            (true, _) => Ok(()),
            (false, true) => Err(IdTokenError::Refused("its key is withdrawn".to_owned())),
            (false, false) => Err(IdTokenError::NoKeys),
        }
    }
}

fn claims_of(token: &str) -> Option<Map<String, Value>> {
    let payload = URL_SAFE_NO_PAD.decode(token.split('.').nth(1)?).ok()?;
    serde_json::from_slice(&payload).ok()
}
