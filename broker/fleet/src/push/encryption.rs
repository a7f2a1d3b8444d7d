//! Encrypts a message for one browser (RFC 8291), so that the push service cannot read it.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ring::aead::{AES_128_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::agreement::{ECDH_P256, EphemeralPrivateKey, UnparsedPublicKey, agree_ephemeral};
use ring::error::Unspecified;
use ring::hmac;
use ring::rand::{SecureRandom as _, SystemRandom};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// Bytes of the secret of a browser (RFC 8291 §3.2).
const SECRET_BYTES: usize = 16;
/// Bytes of the salt of a message (RFC 8188 §2.1).
const SALT_BYTES: usize = 16;
/// Bytes of a key of AES-128.
const KEY_BYTES: usize = 16;
/// The size of a record in the header. The message is the only record, and always smaller.
const RECORD_BYTES: u32 = 4096;
/// Ends the text of the last record (RFC 8188 §2).
const LAST_RECORD: u8 = 2;

/// The `keys` of a browser's `PushSubscription`, in Base64 for URLs.
#[derive(Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct BrowserKeys {
    /// The public key of the browser.
    p256dh: String,
    /// A secret that the push service does not know.
    auth: String,
}

impl BrowserKeys {
    /// Whether a message can be encrypted with these keys.
    pub fn are_valid(&self) -> bool {
        encrypt(self, &[]).is_ok()
    }
}

/// Encrypts `text` for the browser with these keys.
///
/// # Errors
/// The keys are invalid.
pub(super) fn encrypt(keys: &BrowserKeys, text: &[u8]) -> Result<Vec<u8>, Unspecified> {
    let browser = DecodedKeys {
        public: decode(&keys.p256dh)?,
        secret: decode(&keys.auth)?,
    };
    if browser.secret.len() != SECRET_BYTES {
        return Err(Unspecified);
    }
    let random = SystemRandom::new();
    let mut salt = [0; SALT_BYTES];
    random.fill(&mut salt)?;
    let own = EphemeralPrivateKey::generate(&ECDH_P256, &random)?;
    let own_public = own.compute_public_key()?;
    let public = UnparsedPublicKey::new(&ECDH_P256, &browser.public);
    agree_ephemeral(own, &public, |shared| {
        seal(shared, &browser, own_public.as_ref(), &salt, text)
    })?
}

/// The decoded keys of a browser.
struct DecodedKeys {
    public: Vec<u8>,
    secret: Vec<u8>,
}

/// Encrypts `text` with a key that follows from the secret that the browser and this node share.
fn seal(
    shared: &[u8],
    browser: &DecodedKeys,
    own_public: &[u8],
    salt: &[u8; SALT_BYTES],
    text: &[u8],
) -> Result<Vec<u8>, Unspecified> {
    let both = [b"WebPush: info\0".as_slice(), &browser.public, own_public].concat();
    let input = derive(&browser.secret, shared, &both);
    let key = derive(salt, input.as_ref(), b"Content-Encoding: aes128gcm\0");
    let nonce = derive(salt, input.as_ref(), b"Content-Encoding: nonce\0");
    let key = UnboundKey::new(&AES_128_GCM, &key.as_ref()[..KEY_BYTES])?;
    let nonce = Nonce::try_assume_unique_for_key(&nonce.as_ref()[..NONCE_LEN])?;
    let mut sealed = [text, &[LAST_RECORD]].concat();
    LessSafeKey::new(key).seal_in_place_append_tag(nonce, Aad::empty(), &mut sealed)?;
    let key_length = u8::try_from(own_public.len()).map_err(|_| Unspecified)?;
    let record_bytes = RECORD_BYTES.to_be_bytes();
    let parts = [
        salt.as_slice(),
        &record_bytes,
        &[key_length],
        own_public,
        &sealed,
    ];
    Ok(parts.concat())
}

/// HKDF with SHA-256 (RFC 5869), for at most 32 bytes.
fn derive(salt: &[u8], secret: &[u8], info: &[u8]) -> hmac::Tag {
    let sign = |key: &[u8], text: &[u8]| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, key), text);
    let extracted = sign(salt, secret);
    sign(extracted.as_ref(), &[info, &[1]].concat())
}

fn decode(text: &str) -> Result<Vec<u8>, Unspecified> {
    let decoded = URL_SAFE_NO_PAD.decode(text.trim_end_matches('='));
    decoded.map_err(|_| Unspecified)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PUBLIC: &str =
        "BCVxsr7N_eNgVRqvHtD0zTZsEc6-VV-JvLexhqUzORcxaOzi6-AYWXvTBHm4bjyPjs7Vd8pZGH6SRpkNtoIAiw4";
    const SECRET: &str = "BTBZMqHH6r4Tts7J_aSIgg";

    /// RFC 8291, appendix A.
    #[test]
    fn a_message_is_encrypted_as_in_the_example_of_the_standard() {
        let browser = DecodedKeys {
            public: decode(PUBLIC).unwrap(),
            secret: decode(SECRET).unwrap(),
        };
        let own_public = "BP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl7A8";
        let sealed = seal(
            &decode("kyrL1jIIOHEzg3sM2ZWRHDRB62YACZhhSlknJ672kSs").unwrap(),
            &browser,
            &decode(own_public).unwrap(),
            &decode("DGv6ra1nlYgDCS1FRnbzlw")
                .unwrap()
                .try_into()
                .unwrap(),
            b"When I grow up, I want to be a watermelon",
        );
        assert_eq!(
            URL_SAFE_NO_PAD.encode(sealed.unwrap()),
            "DGv6ra1nlYgDCS1FRnbzlwAAEABBBP4z9KsN6nGRTbVYI_c7VJSPQTBtkgcy27mlmlMoZIIgDll6e3vCYLocInmYWAmS6TlzAC8wEqKK6PBru3jl\
             7A_yl95bQpu6cVPTpK4Mqgkf1CXztLVBSt2Ks3oZwbuwXPXLWyouBWLVWGNWQexSgSxsj_Qulcy4a-fN"
        );
    }

    #[test]
    fn keys_of_another_form_are_refused() {
        let keys = |p256dh: &str, auth: &str| BrowserKeys {
            p256dh: p256dh.to_owned(),
            auth: auth.to_owned(),
        };
        assert!(keys(PUBLIC, SECRET).are_valid());
        assert!(keys(PUBLIC, &format!("{SECRET}==")).are_valid());
        // No point of the curve.
        let moved = PUBLIC.replace("iw4", "iw8");
        for (public, secret) in [
            ("", SECRET),
            (PUBLIC, ""),
            ("?", SECRET),
            (moved.as_str(), SECRET),
        ] {
            assert!(!keys(public, secret).are_valid(), "{public} {secret}");
        }
    }
}
