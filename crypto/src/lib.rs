//! The cryptography of all TLS connections that rustls makes.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

/// The algorithms of `ring`, which has no post-quantum exchange of keys.
///
/// `aws-lc-rs` has one, but would add a large C library to each first build,
/// beside `ring`, which the logins and the backups use.
#[must_use]
pub fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_client_offers_the_cheapest_exchange_of_keys_first() {
        let first = super::provider().kx_groups[0].name();
        assert_eq!(first, rustls::NamedGroup::X25519);
    }
}
