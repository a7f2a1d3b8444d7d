//! Verifies tokens with the current keys, which an identity provider may change at any time.

use std::sync::Arc;
use std::time::Instant;

use super::Authenticator;
use super::tokens::{KeyRefresh, TokenError, TokenValidator, ValidToken};
use meridian_base::runtime;

impl Authenticator {
    /// Lets tokens with unknown keys ask `refresh` for a fetch, and begins with the keys that it
    /// has saved.
    pub fn fetch_keys_with(&self, refresh: &KeyRefresh) {
        self.fetches.get_or_init(|| refresh.fetches());
        if let Some(saved) = refresh.saved() {
            self.replace_tokens(saved);
        }
    }

    /// Fetches the keys of the provider if none has this fingerprint: another node may have seen a
    /// new key first.
    pub async fn look_for_token_key(&self, fingerprint: &str, until: Instant) {
        if let Some(fetches) = self.fetches.get()
            && !self.has_token_key(fingerprint)
        {
            fetches.ask(until).await;
        }
    }

    /// Verifies `token` by `tokens`. If they lack its key, waits for newer ones at most until
    /// `until`.
    #[runtime::boxed_future]
    pub(super) async fn verify_token(
        &self,
        tokens: Arc<TokenValidator>,
        token: &[u8],
        until: Instant,
    ) -> Result<ValidToken, TokenError> {
        let verified = tokens.verify(token);
        let (Err(TokenError::UnknownKey), Some(fetches)) = (&verified, self.fetches.get()) else {
            return verified;
        };
        let is_current = fetches.ask(until).await;
        let tokens = self.tokens.read().clone().unwrap_or(tokens);
        match tokens.verify(token) {
            Err(TokenError::UnknownKey) if !is_current => Err(TokenError::NoKeys),
            verified => verified,
        }
    }
}
