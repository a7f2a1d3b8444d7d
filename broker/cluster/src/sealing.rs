//! Encrypts one answer for the node that has asked for it, with or without TLS beneath.
//!
//! Both nodes draw an X25519 key for this answer alone, so no file and no later leak opens a
//! recording of it. The keys prove no identity: that is the job of the transport.

use bytes::Bytes;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{EphemeralPrivateKey, PublicKey, UnparsedPublicKey, X25519, agree_ephemeral};
use ring::error::Unspecified;
use ring::hkdf::{HKDF_SHA256, Salt};
use ring::rand::SystemRandom;

const PURPOSE: &[u8] = b"meridian sealed answer 1";

/// The key of a node for one answer.
pub(super) struct AnswerKey {
    private: EphemeralPrivateKey,
    public: PublicKey,
}

impl AnswerKey {
    /// Fails if the system gives no random bytes.
    pub(super) fn draw() -> Result<Self, Unspecified> {
        let private = EphemeralPrivateKey::generate(&X25519, &SystemRandom::new())?;
        let public = private.compute_public_key()?;
        Ok(AnswerKey { private, public })
    }

    /// The part for the other node.
    pub(super) fn public(&self) -> Bytes {
        Bytes::copy_from_slice(self.public.as_ref())
    }

    /// Encrypts `content` for the node with the public key `asking`. Fails if that is no key.
    pub(super) fn seal(self, asking: &[u8], mut content: Vec<u8>) -> Result<Bytes, Unspecified> {
        let key = agree(self.private, asking, [asking, self.public.as_ref()])?;
        key.seal_in_place_append_tag(nonce(), Aad::empty(), &mut content)?;
        Ok(content.into())
    }

    /// Decrypts the answer of the node with the public key `answering`. Fails if the answer was
    /// changed, or is for another key.
    pub(super) fn open(self, answering: &[u8], sealed: &[u8]) -> Result<Bytes, Unspecified> {
        let key = agree(self.private, answering, [self.public.as_ref(), answering])?;
        let mut content = sealed.to_vec();
        let opened = key.open_in_place(nonce(), Aad::empty(), &mut content)?;
        Ok(Bytes::copy_from_slice(opened))
    }
}

/// Derives the key of the answer from the shared secret and both public keys (RFC 7748 §6.1).
fn agree(
    own: EphemeralPrivateKey,
    other: &[u8],
    both: [&[u8]; 2],
) -> Result<LessSafeKey, Unspecified> {
    agree_ephemeral(own, &UnparsedPublicKey::new(&X25519, other), |secret| {
        let extracted = Salt::new(HKDF_SHA256, PURPOSE).extract(secret);
        let key = extracted.expand(&both, &CHACHA20_POLY1305)?;
        Ok(LessSafeKey::new(UnboundKey::from(key)))
    })?
}

/// Each key encrypts one message, so the nonce can be fixed.
fn nonce() -> Nonce {
    Nonce::assume_unique_for_key([0; NONCE_LEN])
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONTENT: &[u8] = b"the entry of truck-7";

    /// Returns the public key of the answer, and the answer.
    fn answer(asking: &AnswerKey) -> (Bytes, Bytes) {
        let own = AnswerKey::draw().unwrap();
        let public = own.public();
        (
            public,
            own.seal(&asking.public(), CONTENT.to_vec()).unwrap(),
        )
    }

    #[test]
    fn only_the_node_that_asked_opens_the_answer() {
        let asking = AnswerKey::draw().unwrap();
        let (public, sealed) = answer(&asking);
        assert!(!sealed.windows(7).any(|part| part == b"truck-7"));
        assert!(AnswerKey::draw().unwrap().open(&public, &sealed).is_err());
        assert_eq!(asking.open(&public, &sealed).unwrap(), CONTENT);
    }

    #[test]
    fn a_changed_answer_is_refused() {
        let asking = AnswerKey::draw().unwrap();
        let (public, sealed) = answer(&asking);
        let mut changed = sealed.to_vec();
        changed[0] ^= 1;
        assert!(asking.open(&public, &changed).is_err());
    }

    #[test]
    fn nothing_is_sealed_for_a_missing_key_or_one_that_gives_no_secret() {
        for asking in [Vec::new(), vec![0; 32]] {
            let own = AnswerKey::draw().unwrap();
            assert!(own.seal(&asking, CONTENT.to_vec()).is_err());
        }
    }
}
