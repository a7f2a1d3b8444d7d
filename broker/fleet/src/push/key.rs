//! The key with which the cluster identifies itself to push services (VAPID, RFC 8292).
//!
//! A browser binds its subscription to this key. So all nodes use the same one, and with another
//! key every browser has to subscribe again.

use std::collections::HashMap;
use std::fmt;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_base::secret::read_key;
use openssl::bn::{BigNum, BigNumContext};
use openssl::ec::{EcGroup, EcPoint, PointConversionForm};
use openssl::error::ErrorStack;
use openssl::nid::Nid;
use parking_lot::Mutex;
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair};
use serde_json::json;
use ureq::http::Uri;

/// Bytes of the private key.
const KEY_BYTES: usize = 32;
/// How long a token is valid, seconds. At most a day is allowed (RFC 8292 §2).
const TOKEN_S: u64 = 12 * 3600;
/// How long a token is used, seconds. Apple wants a new one at most once an hour.
const TOKEN_USE_S: u64 = 3 * 3600;
/// Origins whose tokens are kept. A further one gets a new token for each message.
const ORIGINS_MAX: usize = 1000;

/// See the module.
pub struct PushKey {
    pair: EcdsaKeyPair,
    /// The public key, as browsers take it.
    public: String,
    /// By origin, the header with its token, and the time of the signature.
    headers: Mutex<HashMap<String, (String, u64)>>,
}

/// Why a file gives no key.
#[derive(Debug, thiserror::Error)]
pub enum PushKeyError {
    #[error("{file}: {source}")]
    Unreadable {
        file: PathBuf,
        source: std::io::Error,
    },
    #[error(
        "{file} has no key of {} hexadecimal digits: create one with \
         `openssl rand -hex {KEY_BYTES}`",
        2 * KEY_BYTES
    )]
    NoKey { file: PathBuf },
}

impl fmt::Debug for PushKey {
    /// Omits the private key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PushKey")
            .field("public", &self.public)
            .finish_non_exhaustive()
    }
}

impl PushKey {
    /// Reads the private key in `file`.
    ///
    /// # Errors
    /// The file cannot be read, or has no key.
    pub fn load(file: &Path) -> Result<Self, PushKeyError> {
        let text = std::fs::read_to_string(file);
        let text = text.map_err(|source| PushKeyError::Unreadable {
            file: file.into(),
            source,
        })?;
        let key = read_key(text.trim()).and_then(|private| Self::new(&private));
        key.ok_or_else(|| PushKeyError::NoKey { file: file.into() })
    }

    /// Returns `None` if the number is no private key, which is the case for one of four billion.
    fn new(private: &[u8; KEY_BYTES]) -> Option<Self> {
        let public = public_key(private).ok()?;
        let pair = EcdsaKeyPair::from_private_key_and_public_key(
            &ECDSA_P256_SHA256_FIXED_SIGNING,
            private,
            &public,
            &SystemRandom::new(),
        );
        Some(PushKey {
            pair: pair.ok()?,
            public: URL_SAFE_NO_PAD.encode(public),
            headers: Mutex::default(),
        })
    }

    /// The public key, as `pushManager.subscribe` takes it.
    #[must_use]
    pub fn public(&self) -> &str {
        &self.public
    }

    /// The header `Authorization` of a request to `endpoint` at the time `now_s`, epoch seconds.
    pub(super) fn authorization(&self, endpoint: &Uri, contact: &str, now_s: u64) -> String {
        let scheme = endpoint.scheme_str().unwrap_or_default();
        let authority = endpoint
            .authority()
            .map_or("", |authority| authority.as_str());
        let origin = format!("{scheme}://{authority}");
        let is_fresh = |signed_s: u64| now_s.abs_diff(signed_s) < TOKEN_USE_S;
        let mut headers = self.headers.lock();
        if let Some((header, signed_s)) = headers.get(&origin)
            && is_fresh(*signed_s)
        {
            return header.clone();
        }
        let header = self.sign(&origin, contact, now_s);
        headers.retain(|_, (_, signed_s)| is_fresh(*signed_s));
        if headers.len() < ORIGINS_MAX {
            headers.insert(origin, (header.clone(), now_s));
        }
        header
    }

    fn sign(&self, origin: &str, contact: &str, now_s: u64) -> String {
        let claims = json!({ "aud": origin, "exp": now_s + TOKEN_S, "sub": contact });
        let header = json!({ "typ": "JWT", "alg": "ES256" });
        let [header, claims] =
            [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part.to_string()));
        let signed = format!("{header}.{claims}");
        let signature = self.pair.sign(&SystemRandom::new(), signed.as_bytes());
        let signature = signature.expect("the system gives random bytes");
        let signature = URL_SAFE_NO_PAD.encode(signature);
        format!("vapid t={signed}.{signature}, k={}", self.public)
    }
}

/// The public key that belongs to a private one. ring takes only both together.
fn public_key(private: &[u8]) -> Result<Vec<u8>, ErrorStack> {
    let group = EcGroup::from_curve_name(Nid::X9_62_PRIME256V1)?;
    let private = BigNum::from_slice(private)?;
    let mut context = BigNumContext::new()?;
    let mut point = EcPoint::new(&group)?;
    point.mul_generator2(&group, &private, &mut context)?;
    point.to_bytes(&group, PointConversionForm::UNCOMPRESSED, &mut context)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_keeps_its_token_for_some_hours() {
        let key = PushKey::new(&[7; KEY_BYTES]).unwrap();
        let header = |url, now_s| key.authorization(&Uri::from_static(url), "mailto:a@b", now_s);
        let first = header("https://a.example/1", 0);
        assert_ne!(first, header("https://b.example/1", 0));
        assert_eq!(first, header("https://a.example/2", 3600));
        assert_ne!(first, header("https://a.example/1", TOKEN_USE_S));
    }

    /// The keys are those of RFC 8291, appendix A.
    #[test]
    fn a_private_key_has_its_public_key_and_other_files_are_explained() {
        let folder = tempfile::tempdir().unwrap();
        let load = |text: &str| {
            let file = folder.path().join("push.key");
            std::fs::write(&file, text).unwrap();
            PushKey::load(&file)
        };
        let private = URL_SAFE_NO_PAD.decode("yfWPiYE-n46HLnH0KqZOF1fJJU3MYrct3AELtAQ-oRw");
        let digits = private
            .unwrap()
            .iter()
            .map(|byte| format!("{byte:02x}"))
            .collect::<String>();
        assert_eq!(
            load(&format!("{digits}\n")).unwrap().public(),
            "BP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A8"
        );
        for wrong in ["", "0a", &"0".repeat(64), &"f".repeat(64)] {
            let reason = load(wrong).unwrap_err().to_string();
            assert!(reason.contains("openssl rand -hex 32"), "{reason}");
        }
    }
}
