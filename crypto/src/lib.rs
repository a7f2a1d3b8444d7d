//! The cryptography of all TLS connections that rustls makes.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::kx_group::{SECP256R1, SECP384R1, X25519};

/// The algorithms of `ring`, which has no post-quantum exchange of keys.
///
/// rustls recommends `aws-lc-rs` for that reason. It would add a large C library to each first
/// build, beside `ring`, which the logins and the backups use.
#[must_use]
#[expect(deprecated, reason = "see above")]
pub fn provider() -> Arc<CryptoProvider> {
    // By default, a client would offer P-384 first, which makes a handshake much more costly.
    Arc::new(CryptoProvider {
        kx_groups: vec![X25519, SECP256R1, SECP384R1],
        ..rustls::crypto::ring::default_provider()
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_client_offers_the_cheapest_exchange_of_keys_first() {
        let first = super::provider().kx_groups[0].name();
        assert_eq!(first, rustls::NamedGroup::X25519);
    }
}
