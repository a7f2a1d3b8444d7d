//! Access tokens for the SASL mechanism `OAUTHBEARER`. The sender of mail uses them for `XOAUTH2`.
//!
//! `token endpoint or AWS keys ─► **tokens** ─► clients of librdkafka`. All clients of a sink share
//! one token. A thread renews it after half of its life, so that no client waits for the token
//! endpoint, and an outage of the endpoint does no harm while the token is valid.

mod endpoint;
mod handover;
mod msk;

use std::error::Error;
use std::fmt::Write as _;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

pub use endpoint::ClientCredentials;
pub(super) use handover::supply;
pub use msk::AwsKeys;
use rdkafka::client::OAuthToken;

use crate::clock::now_ms;
use crate::sink::SinkError;

/// Where the access tokens come from.
#[derive(Debug, Clone)]
pub enum TokenSource {
    /// A token endpoint, which the sink asks as an OAuth 2.0 client.
    Endpoint(ClientCredentials),
    /// Keys of AWS, which sign the tokens for Amazon MSK.
    Aws(AwsKeys),
}

impl TokenSource {
    /// The SASL extensions that are sent with each token.
    fn extensions(&self) -> &[(String, String)] {
        match self {
            TokenSource::Endpoint(client) => &client.extensions,
            TokenSource::Aws(_) => &[],
        }
    }

    /// Blocks while the token endpoint is asked.
    fn fetch(&self) -> Result<Token, SinkError> {
        match self {
            TokenSource::Endpoint(client) => client.fetch(),
            TokenSource::Aws(keys) => keys.sign(now_ms()),
        }
    }
}

/// An access token. Its times are epoch milliseconds.
#[derive(Clone)]
struct Token {
    value: String,
    /// Name of the client. librdkafka requires one, and does not send it.
    principal: String,
    begins_ms: i64,
    ends_ms: i64,
}

impl Token {
    fn is_due(&self, now_ms: i64) -> bool {
        now_ms >= self.begins_ms + (self.ends_ms - self.begins_ms) / 2
    }
}

/// The current access token from one source.
pub struct AccessTokens {
    source: TokenSource,
    state: Mutex<TokenState>,
}

#[derive(Default)]
struct TokenState {
    token: Option<Token>,
    /// Whether a thread is fetching the next token.
    is_renewing: bool,
}

impl AccessTokens {
    /// Fetches no token yet.
    #[must_use]
    pub fn new(source: TokenSource) -> Arc<Self> {
        Arc::new(AccessTokens {
            source,
            state: Mutex::default(),
        })
    }

    pub(super) fn source(&self) -> &TokenSource {
        &self.source
    }

    /// Fetches a token if there is none, or if the present one is due. To be called before the
    /// first client exists, because librdkafka would not return the reason of a failure.
    pub(super) async fn prepare(self: &Arc<Self>) -> Result<(), SinkError> {
        let now_ms = now_ms();
        let present = self.state().token.clone();
        if present.as_ref().is_some_and(|token| !token.is_due(now_ms)) {
            return Ok(());
        }
        let tokens = Arc::clone(self);
        let renewed = tokio::task::spawn_blocking(move || tokens.renew()).await;
        let renewed = renewed.map_err(|error| SinkError::Retry(error.to_string()))?;
        if present.is_some_and(|token| token.ends_ms > now_ms) {
            // The present token still works.
            return Ok(());
        }
        renewed
    }

    /// Returns a valid token, which is fetched first if necessary.
    ///
    /// # Errors
    /// If the source gives none.
    pub async fn valid(self: &Arc<Self>) -> Result<String, SinkError> {
        self.prepare().await?;
        let value = self.state().token.as_ref().map(|token| token.value.clone());
        value.ok_or_else(|| SinkError::Retry("the server has just refused the token".to_owned()))
    }

    /// Returns the token for a client, and begins to renew it if it is due.
    fn current(self: &Arc<Self>) -> Result<OAuthToken, Box<dyn Error>> {
        let now_ms = now_ms();
        let mut state = self.state();
        let token = state.token.clone().filter(|token| token.ends_ms > now_ms);
        if token.as_ref().is_none_or(|token| token.is_due(now_ms)) && !state.is_renewing {
            state.is_renewing = true;
            let tokens = Arc::clone(self);
            std::thread::spawn(move || tokens.renew());
        }
        drop(state);
        let token =
            token.ok_or("the access token has expired, and the next one is not there yet")?;
        Ok(OAuthToken {
            // The client is supplied again within this time. Because the time is short, it gets the
            // next token long before this one ends.
            lifetime_ms: now_ms + ((token.ends_ms - now_ms) / 2).max(1000),
            token: token.value,
            principal_name: token.principal,
        })
    }

    /// Forgets the token, because the server has refused it.
    pub fn discard(&self) {
        self.state().token = None;
    }

    fn renew(&self) -> Result<(), SinkError> {
        let fetched = self.source.fetch();
        let mut state = self.state();
        state.is_renewing = false;
        match fetched {
            Ok(token) => {
                state.token = Some(token);
                Ok(())
            }
            Err(error) => {
                drop(state);
                tracing::warn!(%error, "Could not get an access token");
                Err(error)
            }
        }
    }

    fn state(&self) -> MutexGuard<'_, TokenState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Escapes all characters that are not unreserved (RFC 3986 §2.3), for a form or a query.
fn percent_encoded(text: &str) -> String {
    let mut encoded = String::new();
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            write!(encoded, "%{byte:02X}").expect("a String takes all");
        }
    }
    encoded
}

#[cfg(test)]
mod tests {
    use super::*;

    fn tokens(begins_ms: i64, ends_ms: i64) -> Arc<AccessTokens> {
        let keys = AwsKeys::new(
            "eu-north-1",
            crate::ConfiguredSecret::Text("id".into()),
            crate::ConfiguredSecret::File("/nonexistent".into()),
        );
        let tokens = AccessTokens::new(TokenSource::Aws(keys.unwrap()));
        tokens.state().token = Some(Token {
            value: "old".into(),
            principal: "p".into(),
            begins_ms,
            ends_ms,
        });
        tokens
    }

    /// The keys of these sources are missing, so that no token can be renewed.
    #[tokio::test]
    async fn a_token_is_used_until_it_ends_although_it_cannot_be_renewed() {
        let now_ms = now_ms();
        for (begins_ms, ends_ms) in [(now_ms, now_ms + 90_000), (0, now_ms + 60_000)] {
            let tokens = tokens(begins_ms, ends_ms);
            tokens.prepare().await.unwrap();
            let given = tokens.current().unwrap();
            assert_eq!(given.token, "old");
            assert!(given.lifetime_ms > now_ms && given.lifetime_ms < ends_ms);
        }
        let over = tokens(0, now_ms - 1);
        assert!(over.current().is_err());
        let refused = over.prepare().await;
        assert!(matches!(refused, Err(SinkError::Blocked(_))), "{refused:?}");
        let refused = tokens(now_ms, now_ms + 90_000);
        refused.discard();
        assert!(refused.current().is_err());
    }

    #[test]
    fn reserved_characters_are_escaped() {
        assert_eq!(percent_encoded("a b+c/é~"), "a%20b%2Bc%2F%C3%A9~");
    }
}
