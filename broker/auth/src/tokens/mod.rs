//! JSON Web Tokens (RFC 7519) that clients send as passwords, and the keys that verify them.
//!
//! The key determines the algorithm, and never the token: RS256 for RSA keys, ES256 for P-256,
//! EdDSA for Ed25519. A key set with secrets in it is refused. So no key fits a token that was
//! signed with a public key as the secret (CVE-2015-9235). A key id is only a name in the set.

mod grants;
mod id_tokens;
mod provider;
mod refresh;
mod verifier;

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
pub use grants::{GrantClaims, claim_texts};
pub use id_tokens::{IdToken, IdTokenError, IdTokenKeys};
use jsonwebtoken::jwk::{
    AlgorithmParameters, EllipticCurve, Jwk, KeyAlgorithm, KeyOperations, PublicKeyUse,
};
use jsonwebtoken::{Algorithm, DecodingKey, Validation, decode, decode_header};
use meridian_mqtt::text::Text;
pub use provider::{KeyAddress, KeyProvider};
pub(super) use refresh::Fetches;
pub use refresh::KeyRefresh;
use ring::digest;
use serde_json::{Map, Value};

use super::Grant;

/// Maximum size of a token, bytes: that of a password.
const TOKEN_BYTES_MAX: usize = u16::MAX as usize;
/// How far the clock of the issuer may be ahead (RFC 7519 §4.1.5).
const NOT_BEFORE_LEEWAY_S: f64 = 60.0;

/// Keys, and the claims that a token must have.
#[derive(Debug, Clone, Default)]
pub struct TokenValidator {
    keys: Vec<TokenKey>,
    demands: Demands,
}

/// Values of claims that a token must have, besides `sub` and `exp`.
#[derive(Debug, Clone, Default)]
pub struct Demands {
    /// `iss`
    pub issuer: Option<String>,
    /// `aud`
    pub audience: Option<String>,
    /// Name of the claim with the only client id that may use the token. `None` stands for
    /// `client_id`, which names an OAuth client in the tokens of most identity providers (RFC 9068
    /// §2.2).
    pub client_id_claim: Option<String>,
    /// Claims that give a role in the HTTP API.
    pub grants: GrantClaims,
}

impl Demands {
    /// Default of [`Demands::client_id_claim`].
    pub const CLIENT_ID_CLAIM: &str = "client_id";

    /// Name of the claim that binds a token to a client id.
    pub(super) fn binding_claim(&self) -> &str {
        self.client_id_claim
            .as_deref()
            .unwrap_or(Self::CLIENT_ID_CLAIM)
    }
}

#[derive(Clone, Debug)]
struct TokenKey {
    /// `kid`
    id: Option<String>,
    algorithm: Algorithm,
    decoding: Arc<DecodingKey>,
    /// The key as in the set, to detect a change.
    source: Arc<Jwk>,
}

/// Result of a valid token.
#[derive(Debug, Clone)]
pub(super) struct ValidToken {
    /// `sub`
    pub(super) user: Text,
    /// `exp`
    pub(super) expires: SystemTime,
    /// The only client that may use the token; see [`Demands::client_id_claim`].
    pub(super) client_id: Option<Text>,
    /// Role and regions in the HTTP API, if the token gives any.
    pub(super) grant: Option<Grant>,
    /// Key that verified the token.
    pub(super) key: ProvedBy,
}

/// Key that verified a token, to check later whether the set still has it.
#[derive(Debug, Clone)]
pub(super) struct ProvedBy(Arc<Jwk>);

impl ProvedBy {
    /// Names the key for [`TokenValidator::has_key`].
    pub(super) fn fingerprint(&self) -> String {
        fingerprint(&self.0)
    }
}

/// Reason why a token is refused. It is for the log, not for the client.
#[derive(Debug, thiserror::Error)]
pub(super) enum TokenError {
    #[error("{0}")]
    Invalid(#[from] jsonwebtoken::errors::Error),
    #[error("no key has the id of the token (kid)")]
    UnknownKey,
    #[error("the keys of the identity provider cannot be fetched")]
    NoKeys,
    #[error("the algorithm of the token is not that of its key")]
    Algorithm,
    #[error("the token is not valid yet (nbf)")]
    TooEarly,
    #[error("the claims of the token are out of range")]
    Claims,
}

/// A key set whose keys are not read yet.
#[derive(serde::Deserialize)]
struct Set {
    keys: Vec<Value>,
}

impl TokenValidator {
    /// Reads a key set (RFC 7517 §5).
    ///
    /// # Errors
    /// Names the file, and what is wrong with it.
    pub fn load(path: &Path, demands: Demands) -> Result<Self, String> {
        let text = std::fs::read_to_string(path)
            .map_err(|error| format!("{}: {error}", path.display()))?;
        Self::parse(&text, demands).map_err(|error| format!("{}: {error}", path.display()))
    }

    /// Reads the text of a key set. Skips keys for other purposes and of unknown kinds, which
    /// identity providers publish in the same set (RFC 7517 §5).
    ///
    /// # Errors
    /// Says which key is wrong, and why.
    pub fn parse(text: &str, demands: Demands) -> Result<Self, String> {
        verifier::install();
        let set: Set = serde_json::from_str(text).map_err(|error| {
            let message = error.to_string();
            // The message would quote the value, which may be a secret that was put here by
            // mistake.
            if message.starts_with("invalid ") {
                let (line, column) = (error.line(), error.column());
                return format!(
                    "line {line}, column {column}: this value does not fit into a JSON Web Key Set"
                );
            }
            message
        })?;
        let mut keys: Vec<TokenKey> = Vec::new();
        let mut skipped = Vec::new();
        for (at, value) in set.keys.into_iter().enumerate() {
            let place = |error: &str| format!("keys[{at}]: {error}");
            if value["kty"] == "oct" {
                let reason = "symmetric keys are not supported, because each reader of the file could sign tokens with them: use a public key";
                return Err(place(reason));
            }
            let key = match read_key(value) {
                Ok(key) => key,
                Err(reason) => {
                    skipped.push(place(&reason));
                    continue;
                }
            };
            let is_same = |other: &TokenKey| other.id == key.id && other.algorithm == key.algorithm;
            if key.id.is_some() && keys.iter().any(is_same) {
                return Err(place("another key has the same kid"));
            }
            keys.push(key);
        }
        let skipped = skipped.join("; ");
        if keys.is_empty() {
            return Err(match &*skipped {
                "" => "the file has no key".to_owned(),
                reason => format!("the file has no key that can verify tokens: {reason}"),
            });
        }
        if !skipped.is_empty() {
            tracing::info!(
                skipped,
                "Skipped keys of the key set that cannot verify tokens"
            );
        }
        Ok(TokenValidator { keys, demands })
    }

    /// Number of keys.
    #[must_use]
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    /// Whether there are no keys, so that no token is valid.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Values of claims that a token must have.
    #[must_use]
    pub fn demands(&self) -> &Demands {
        &self.demands
    }

    /// Whether a password looks like a token: three parts, of which the first begins like `{"`.
    pub(super) fn looks_like_one(password: &[u8]) -> bool {
        password.starts_with(b"eyJ") && password.iter().filter(|byte| **byte == b'.').count() == 2
    }

    /// Verifies `token`, and returns its claims.
    pub(super) fn verify(&self, token: &[u8]) -> Result<ValidToken, TokenError> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(TokenError::Claims);
        }
        let header = decode_header(token)?;
        let is_named = |key: &&TokenKey| match (&header.kid, &key.id) {
            (Some(asked), Some(id)) => asked == id,
            // A key without an id can be any. With a single key, the token needs none.
            (Some(_), None) => true,
            (None, id) => id.is_none() || self.keys.len() == 1,
        };
        let mut refused = TokenError::UnknownKey;
        for key in self.keys.iter().filter(is_named) {
            if header.alg != key.algorithm {
                refused = TokenError::Algorithm;
                continue;
            }
            match self.verify_with(key, token) {
                Err(error) => refused = error,
                proved => return proved,
            }
        }
        Err(refused)
    }

    fn verify_with(&self, key: &TokenKey, token: &[u8]) -> Result<ValidToken, TokenError> {
        let mut validation = Validation::new(key.algorithm);
        validation.leeway = 0;
        validation.validate_aud = self.demands.audience.is_some();
        let mut required = vec!["exp", "sub"];
        if let Some(audience) = &self.demands.audience {
            validation.set_audience(&[audience]);
            required.push("aud");
        }
        if let Some(issuer) = &self.demands.issuer {
            validation.set_issuer(&[issuer]);
            required.push("iss");
        }
        validation.set_required_spec_claims(&required);
        let claims = decode::<Map<String, Value>>(token, &key.decoding, &validation)?.claims;
        let text = |claim: &Value| {
            let text = claim.as_str().map(str::to_owned);
            text.and_then(|text| Text::try_from(text).ok())
                .filter(|text| !text.is_empty())
                .ok_or(TokenError::Claims)
        };
        let seconds = |claim: &Value| claim.as_f64().ok_or(TokenError::Claims);
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
        let now_s = now.map_or(0.0, |now| now.as_secs_f64());
        if let Some(not_before) = claims.get("nbf")
            && seconds(not_before)? > now_s + NOT_BEFORE_LEEWAY_S
        {
            return Err(TokenError::TooEarly);
        }
        let client_id = claims.get(self.demands.binding_claim());
        // Some issuers write an absent value as null.
        let client_id = client_id.filter(|id| !id.is_null());
        let expires = claims.get("exp").map(seconds).transpose()?;
        let expires = expires.and_then(|expires| Duration::try_from_secs_f64(expires).ok());
        Ok(ValidToken {
            user: text(claims.get("sub").unwrap_or(&Value::Null))?,
            client_id: client_id.map(text).transpose()?,
            grant: self.demands.grants.read(&claims),
            expires: expires
                .and_then(|since| SystemTime::UNIX_EPOCH.checked_add(since))
                .ok_or(TokenError::Claims)?,
            key: ProvedBy(Arc::clone(&key.source)),
        })
    }

    /// Whether the set still has the same key. Its other members, such as its certificates, may
    /// have changed.
    pub(super) fn has(&self, ProvedBy(source): &ProvedBy) -> bool {
        self.keys
            .iter()
            .any(|key| key.source.algorithm == source.algorithm)
    }

    /// Whether the set has the key with this fingerprint.
    pub(super) fn has_key(&self, wanted: &str) -> bool {
        let mut keys = self.keys.iter();
        keys.any(|key| fingerprint(&key.source) == wanted)
    }
}

/// The same on all nodes, and after a restart.
fn fingerprint(key: &Jwk) -> String {
    let parameters = serde_json::to_vec(&key.algorithm).expect("they were read from JSON");
    URL_SAFE_NO_PAD.encode(digest::digest(&digest::SHA256, &parameters))
}

/// # Errors
/// The reason why the key verifies no tokens. The reason does not quote the key.
fn read_key(value: Value) -> Result<TokenKey, String> {
    let jwk: Jwk = serde_json::from_value(value).map_err(|_| "unsupported type of key")?;
    let of_key = &jwk.common;
    let purpose = of_key.public_key_use.as_ref();
    let operations = of_key.key_operations.as_ref();
    if purpose.is_some_and(|purpose| *purpose != PublicKeyUse::Signature)
        || operations.is_some_and(|all| !all.contains(&KeyOperations::Verify))
    {
        return Err("the key is not for signatures".to_owned());
    }
    let algorithm = algorithm(&jwk)?;
    let decoding = DecodingKey::from_jwk(&jwk).map_err(|error| error.to_string())?;
    Ok(TokenKey {
        id: jwk.common.key_id.clone(),
        algorithm,
        decoding: Arc::new(decoding),
        source: Arc::new(jwk),
    })
}

/// Returns the only algorithm that a key is used for.
fn algorithm(jwk: &Jwk) -> Result<Algorithm, String> {
    let (algorithm, names) = match &jwk.algorithm {
        AlgorithmParameters::RSA(_) => (Algorithm::RS256, KeyAlgorithm::RS256),
        AlgorithmParameters::EllipticCurve(key) if key.curve == EllipticCurve::P256 => {
            (Algorithm::ES256, KeyAlgorithm::ES256)
        }
        AlgorithmParameters::OctetKeyPair(key) if key.curve == EllipticCurve::Ed25519 => {
            (Algorithm::EdDSA, KeyAlgorithm::EdDSA)
        }
        _ => return Err("unsupported type of key: use RSA, P-256 or Ed25519".to_owned()),
    };
    match jwk.common.key_algorithm {
        None => Ok(algorithm),
        Some(named) if named == names => Ok(algorithm),
        Some(named) => Err(format!(
            "the algorithm {named} is not supported for this type of key"
        )),
    }
}

#[cfg(test)]
mod tests;
