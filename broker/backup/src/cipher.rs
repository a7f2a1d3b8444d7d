//! Names the chunks of a backup by their content, and encrypts them if the operator has a key.

use std::io;
use std::path::{Path, PathBuf};

use meridian_base::secret::read_key;
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::rand::{SecureRandom as _, SystemRandom};
use ring::{digest, hmac};

/// Bytes of a key.
const KEY_BYTES: usize = 32;
/// The nonce and the tag, which an encrypted chunk has in addition.
const EXTRA_BYTES: usize = NONCE_LEN + 16;

/// Why the file of a key cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupKeyError {
    #[error("{file}: {source}")]
    Unreadable { file: PathBuf, source: io::Error },
    #[error(
        "{file} has no key of {} hexadecimal digits: create one with \
         `openssl rand -hex {KEY_BYTES}`",
        2 * KEY_BYTES
    )]
    Malformed { file: PathBuf },
}

/// The library of the cipher has failed. It names no cause.
#[derive(Debug, thiserror::Error)]
#[error("could not encrypt the backup")]
pub struct EncryptionFailed;

/// See the module. Without a key, chunks are stored as they are.
pub struct Cipher(Option<DerivedKeys>);

/// All are derived from the key of the operator.
struct DerivedKeys {
    /// Shown in manifests, to recognise the key.
    id: String,
    chunks: LessSafeKey,
    names: hmac::Key,
    manifests: hmac::Key,
}

impl Cipher {
    /// Reads the key in `file`; `None` for readable backups.
    ///
    /// # Errors
    /// The file cannot be read, or has no key.
    pub fn new(file: Option<&Path>) -> Result<Self, BackupKeyError> {
        let Some(file) = file else {
            return Ok(Cipher(None));
        };
        let text = std::fs::read_to_string(file);
        let text = text.map_err(|source| BackupKeyError::Unreadable {
            file: file.to_owned(),
            source,
        })?;
        let keys = read_key(text.trim()).and_then(|key| DerivedKeys::derive(&key));
        let keys = keys.ok_or_else(|| BackupKeyError::Malformed {
            file: file.to_owned(),
        })?;
        Ok(Cipher(Some(keys)))
    }

    /// Identifies the key; `None` without one.
    pub(crate) fn key_id(&self) -> Option<&str> {
        self.0.as_ref().map(|keys| keys.id.as_str())
    }

    /// The name of a chunk, which no other content has. With a key, names do not help to find a
    /// known content in the backup.
    pub(crate) fn name(&self, content: &[u8]) -> String {
        match &self.0 {
            None => sha256(content),
            Some(keys) => hex(hmac::sign(&keys.names, content).as_ref()),
        }
    }

    /// Signs a manifest, if there is a key.
    pub(crate) fn signature(&self, manifest: &[u8]) -> Option<String> {
        let keys = self.0.as_ref()?;
        Some(hex(hmac::sign(&keys.manifests, manifest).as_ref()))
    }

    /// The size of a chunk in the storage.
    pub(crate) fn stored_bytes(&self, content_bytes: u64) -> u64 {
        content_bytes + self.0.as_ref().map_or(0, |_| EXTRA_BYTES as u64)
    }

    /// Converts a chunk for the storage.
    pub(crate) fn seal(&self, mut content: Vec<u8>) -> Result<Vec<u8>, EncryptionFailed> {
        let Some(keys) = &self.0 else {
            return Ok(content);
        };
        let mut nonce = [0; NONCE_LEN];
        let failed = |_| EncryptionFailed;
        SystemRandom::new().fill(&mut nonce).map_err(failed)?;
        let unique = Nonce::assume_unique_for_key(nonce);
        let sealed = keys
            .chunks
            .seal_in_place_append_tag(unique, Aad::empty(), &mut content);
        sealed.map_err(failed)?;
        content.extend_from_slice(&nonce);
        Ok(content)
    }

    /// Converts a chunk from the storage; `None` if it is damaged.
    pub(crate) fn open(&self, mut stored: Vec<u8>) -> Option<Vec<u8>> {
        let Some(keys) = &self.0 else {
            return Some(stored);
        };
        let nonce = stored.split_off(stored.len().checked_sub(NONCE_LEN)?);
        let nonce = Nonce::try_assume_unique_for_key(&nonce).ok()?;
        let opened = keys.chunks.open_in_place(nonce, Aad::empty(), &mut stored);
        let length = opened.ok()?.len();
        stored.truncate(length);
        Some(stored)
    }
}

impl DerivedKeys {
    fn derive(key: &[u8; KEY_BYTES]) -> Option<Self> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, key);
        let derived = |purpose: &str| hmac::sign(&key, purpose.as_bytes());
        let signing = |purpose| hmac::Key::new(hmac::HMAC_SHA256, derived(purpose).as_ref());
        let chunks = UnboundKey::new(&AES_256_GCM, derived("chunks").as_ref()).ok()?;
        Some(DerivedKeys {
            id: hex(&derived("id").as_ref()[..8]),
            chunks: LessSafeKey::new(chunks),
            names: signing("names"),
            manifests: signing("manifests"),
        })
    }
}

/// SHA-256 in hexadecimal digits.
pub(crate) fn sha256(content: &[u8]) -> String {
    hex(digest::digest(&digest::SHA256, content).as_ref())
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_right_key_opens_an_unchanged_chunk() {
        let folder = tempfile::tempdir().unwrap();
        let cipher = |digits: &str| {
            let file = folder.path().join("key");
            std::fs::write(&file, format!("{digits}\n")).unwrap();
            Cipher::new(Some(&file))
        };
        let (one, other) = ("0a".repeat(32), "0b".repeat(32));
        let [one, other] = [one, other].map(|digits| cipher(&digits).ok().unwrap());
        let plain = Cipher::new(None).ok().unwrap();
        let content = b"a position".to_vec();
        let sealed = one.seal(content.clone()).unwrap();
        assert_eq!(sealed.len() as u64, one.stored_bytes(10));
        assert_ne!(sealed, one.seal(content.clone()).unwrap());
        assert_eq!(one.open(sealed.clone()).as_ref(), Some(&content));
        assert_eq!(other.open(sealed.clone()), None);
        for at in 0..sealed.len() {
            let mut altered = sealed.clone();
            altered[at] ^= 1;
            assert_eq!(one.open(altered), None, "byte {at}");
        }
        assert_eq!(one.open(Vec::new()), None);
        assert_eq!(
            plain.open(plain.seal(content.clone()).unwrap()),
            Some(content)
        );
        let names = [&one, &other, &plain].map(|cipher| cipher.name(b"a position"));
        assert!(names[0] != names[1] && names[0] != names[2]);
        for wrong in ["", "0a", &"0g".repeat(32), &"ä".repeat(32)] {
            let reason = cipher(wrong).err().unwrap().to_string();
            assert!(reason.contains("openssl rand -hex 32"), "{reason}");
        }
    }
}
