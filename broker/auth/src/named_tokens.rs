//! Tokens for programs that use the HTTP API: `meridian-token.NAME.SECRET`.
//!
//! The secret is 256 random bits, so one SHA-256 protects it as well as a slow hash would.

use std::sync::Arc;
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_base::bucket::Bucket;
use meridian_base::secret::same;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use crate::roles::{Grant, Role};

/// Distinguishes these tokens from others, also for scanners of leaked secrets.
const PREFIX: &str = "meridian-token.";

/// A token, as it is stored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenRecord {
    /// See [`NamedToken::text_and_hash`].
    pub hash: String,
    /// Role and regions.
    pub grant: Grant,
    /// Time of its creation, epoch milliseconds.
    pub created_ms: i64,
    /// Its end, epoch milliseconds.
    pub expires_ms: Option<i64>,
    /// Its rate on each node.
    pub requests_per_s: Option<u32>,
}

impl TokenRecord {
    /// Whether the token has the role admin, and no end.
    #[must_use]
    pub fn is_lasting_admin(&self) -> bool {
        self.grant.role == Role::Admin && self.expires_ms.is_none()
    }
}

/// A token with the requests that it has made on this node.
#[derive(Debug)]
pub struct NamedToken {
    /// Its name.
    pub name: Arc<str>,
    /// Its rights.
    pub record: TokenRecord,
    requests: Mutex<Option<Bucket>>,
}

impl NamedToken {
    /// With the name of a token, this gives the name of its caller.
    pub const CALLER_PREFIX: &str = "token:";

    pub(crate) fn new(name: Arc<str>, record: TokenRecord) -> Self {
        NamedToken {
            name,
            record,
            requests: Mutex::default(),
        }
    }

    /// The text of a new token for its program, and the hash to store.
    #[must_use]
    pub fn text_and_hash(name: &str, random: [u8; 32]) -> (String, String) {
        let text = format!("{PREFIX}{name}.{}", URL_SAFE_NO_PAD.encode(random));
        let hash = hash_of(text.as_bytes());
        (text, hash)
    }

    /// The name of the token, if `secret` has the form of one.
    #[must_use]
    pub fn name_in(secret: &[u8]) -> Option<&str> {
        let text = std::str::from_utf8(secret).ok()?;
        Some(text.strip_prefix(PREFIX)?.rsplit_once('.')?.0)
    }

    pub(crate) fn has_secret(&self, secret: &[u8]) -> bool {
        same(hash_of(secret).as_bytes(), self.record.hash.as_bytes())
    }

    /// Counts a request.
    ///
    /// # Errors
    /// The token is too fast: the time until it may make the next request.
    pub fn take_request(&self, now: Instant) -> Result<(), Duration> {
        let Some(rate) = self.record.requests_per_s else {
            return Ok(());
        };
        let mut requests = self.requests.lock();
        let bucket = requests.get_or_insert_with(|| Bucket::new(rate.into(), now));
        if bucket.try_take(1, now) {
            return Ok(());
        }
        let ready = bucket.ready(now).unwrap_or(now);
        Err(ready.saturating_duration_since(now))
    }
}

fn hash_of(secret: &[u8]) -> String {
    URL_SAFE_NO_PAD.encode(digest(&SHA256, secret))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::roles::VisibleRegions;

    #[test]
    fn a_token_knows_its_secret_and_keeps_its_rate() {
        let (text, hash) = NamedToken::text_and_hash("erp.eu", [7; 32]);
        assert_eq!(NamedToken::name_in(text.as_bytes()), Some("erp.eu"));
        let record = TokenRecord {
            hash,
            grant: Grant::new(Role::Viewer, VisibleRegions::default()),
            created_ms: 0,
            expires_ms: None,
            requests_per_s: Some(1),
        };
        let token = NamedToken::new("erp.eu".into(), record);
        let (other, _) = NamedToken::text_and_hash("erp.eu", [8; 32]);
        assert!(token.has_secret(text.as_bytes()) && !token.has_secret(other.as_bytes()));
        let (now, second) = (Instant::now(), Duration::from_secs(1));
        let answers = [now, now, now, now + second].map(|at| token.take_request(at));
        assert_eq!(answers, [Ok(()), Ok(()), Err(second), Ok(())]);
    }
}
