//! Random bytes for keys, tokens and nonces.

use ring::rand::{SecureRandom as _, SystemRandom};

/// Bytes from the secure random generator of the system.
#[must_use]
pub fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    SystemRandom::new()
        .fill(&mut bytes)
        .expect("the system gives random bytes");
    bytes
}
