//! Random numbers for ids and for delays.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

/// A random number. Not suitable for secrets.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}
