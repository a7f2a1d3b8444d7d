//! The settings of DTLS: versions, suites, the certificate, the keys of devices.

use std::path::Path;
use std::sync::{Arc, LazyLock};

use openssl::error::ErrorStack;
use openssl::ex_data::Index;
use openssl::ssl::{
    Ssl, SslContext, SslFiletype, SslMethod, SslOptions, SslSessionCacheMode, SslVerifyMode,
    SslVersion,
};
use openssl::x509::X509Name;
use parking_lot::RwLock;

use super::keys::PreSharedKeys;

/// The suites, best first. Those with CCM_8 are the ones that every CoAP device has (RFC 7252
/// §9.1).
const SUITES: &str = "ECDHE-ECDSA-AES128-GCM-SHA256:ECDHE-ECDSA-AES256-GCM-SHA384:\
ECDHE-ECDSA-CHACHA20-POLY1305:ECDHE-RSA-AES128-GCM-SHA256:ECDHE-RSA-AES256-GCM-SHA384:\
ECDHE-RSA-CHACHA20-POLY1305:ECDHE-ECDSA-AES128-CCM:ECDHE-ECDSA-AES128-CCM8:\
ECDHE-PSK-CHACHA20-POLY1305:PSK-AES128-GCM-SHA256:PSK-AES256-GCM-SHA384:PSK-AES128-CCM:\
PSK-AES128-CCM8";
const SIGNATURES: &str = "ECDSA+SHA256:ECDSA+SHA384:RSA-PSS+SHA256:RSA+SHA256:RSA+SHA384";

/// The key that the handshake of an association has used. The file may change meanwhile.
pub(super) static USED_KEY: LazyLock<Index<Ssl, Box<[u8]>>> =
    LazyLock::new(|| Ssl::new_ex_index().expect("OpenSSL has memory for an index"));

/// The certificate of the listener, PEM.
pub(crate) struct CertificateFiles<'a> {
    pub(crate) cert: &'a Path,
    pub(crate) key: &'a Path,
    /// With it, clients without a key of their own need a certificate.
    pub(crate) client_ca: Option<&'a Path>,
}

/// Builds the settings. Without `files`, clients need a key; without `keys`, none has one.
pub(crate) fn context(
    files: Option<&CertificateFiles<'_>>,
    keys: Option<Arc<RwLock<PreSharedKeys>>>,
) -> Result<SslContext, ErrorStack> {
    let mut builder = SslContext::builder(SslMethod::dtls_server())?;
    builder.set_min_proto_version(Some(SslVersion::DTLS1_2))?;
    builder.set_max_proto_version(Some(SslVersion::DTLS1_2))?;
    // CCM_8 is below the level of other suites. The lists below have nothing else that is.
    builder.set_security_level(0);
    builder.set_cipher_list(SUITES)?;
    builder.set_sigalgs_list(SIGNATURES)?;
    // A resumed session would go on with a key or a certificate that was withdrawn.
    builder.set_session_cache_mode(SslSessionCacheMode::OFF);
    builder.set_options(
        SslOptions::COOKIE_EXCHANGE
            | SslOptions::NO_QUERY_MTU
            | SslOptions::NO_TICKET
            | SslOptions::NO_RENEGOTIATION
            | SslOptions::NO_COMPRESSION
            | SslOptions::CIPHER_SERVER_PREFERENCE,
    );
    // `Cookies` has checked the real cookie before there is an association.
    builder.set_cookie_generate_cb(|_, cookie| {
        cookie[0] = 0;
        Ok(1)
    });
    builder.set_cookie_verify_cb(|_, _| true);
    if let Some(keys) = keys {
        builder.set_psk_server_callback(move |ssl, name, buffer| {
            let keys = keys.read();
            let key = name.and_then(|name| keys.get(name));
            let room = key.and_then(|key| Some((key, buffer.get_mut(..key.len())?)));
            // A key of no bytes refuses the client.
            Ok(room.map_or(0, |(key, room)| {
                room.copy_from_slice(key);
                ssl.set_ex_data(*USED_KEY, key.into());
                key.len()
            }))
        });
    }
    if let Some(files) = files {
        builder.set_certificate_chain_file(files.cert)?;
        builder.set_private_key_file(files.key, SslFiletype::PEM)?;
        builder.check_private_key()?;
        if let Some(client_ca) = files.client_ca {
            // Clients with several certificates choose by the names of these.
            builder.set_client_ca_list(X509Name::load_client_ca_file(client_ca)?);
            // OpenSSL checks that the client has the private key. The broker checks the certificate
            // itself after the handshake, as on the other listeners.
            let needed = SslVerifyMode::PEER | SslVerifyMode::FAIL_IF_NO_PEER_CERT;
            builder.set_verify_callback(needed, |_, _| true);
        }
    }
    Ok(builder.build())
}
