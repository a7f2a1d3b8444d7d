//! The cryptography of all TLS connections that rustls makes.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The algorithms of `ring`, which has no post-quantum exchange of keys.
///
/// rustls recommends `aws-lc-rs` for that reason. It would add a large C library to each first
/// build, beside `ring`, which the logins and the backups use.
#[must_use]
#[expect(deprecated, reason = "see above")]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
