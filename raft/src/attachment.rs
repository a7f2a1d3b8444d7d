//! Bytes that many groups of a node have in their logs or states.

use bytes::Bytes;
use sha2::{Digest as _, Sha256};

/// Bytes that belong to an entry or to a state like any others, but that a node stores only once
/// for all its groups. Part of version 6.
#[derive(Debug, PartialEq, Eq)]
pub struct Attachment {
    /// Equal ids mean equal bytes. Has no NUL.
    pub(crate) id: String,
    pub(crate) bytes: Bytes,
}

impl Attachment {
    /// An attachment with these bytes. Reads all of them.
    #[must_use]
    pub fn new(bytes: Bytes) -> Self {
        let id = Attachment::id_of(&bytes);
        Attachment { id, bytes }
    }

    /// The SHA-256 of `bytes`, in hexadecimal.
    #[must_use]
    pub fn id_of(bytes: &[u8]) -> String {
        let hash = Sha256::digest(bytes);
        hash.iter().map(|byte| format!("{byte:02x}")).collect()
    }

    /// The content.
    #[must_use]
    pub fn bytes(&self) -> &Bytes {
        &self.bytes
    }
}
