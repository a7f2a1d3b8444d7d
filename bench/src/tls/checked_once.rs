//! Checks the broker's certificate in the first handshake only.
//!
//! Real devices have processors of their own, but the load generator shares those of the brokers.
//! The two signatures that a client verifies cost more than the broker's whole part of a handshake.
//! The broker's work stays the same without them.

use std::sync::{Arc, OnceLock};

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::{DigitallySignedStruct, Error, SignatureScheme};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};

/// Trusts a certificate without further checks once it has passed all those of `strict`.
#[derive(Debug)]
pub(super) struct CheckedOnce {
    strict: Arc<dyn ServerCertVerifier>,
    passed: OnceLock<CertificateDer<'static>>,
}

impl CheckedOnce {
    pub(super) fn new(strict: Arc<dyn ServerCertVerifier>) -> Self {
        let passed = OnceLock::new();
        Self { strict, passed }
    }
}

impl ServerCertVerifier for CheckedOnce {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        if self.passed.get() == Some(certificate) {
            return Ok(ServerCertVerified::assertion());
        }
        (self.strict).verify_server_cert(certificate, intermediates, name, ocsp, now)
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        (self.strict).verify_tls12_signature(message, certificate, signature)
    }

    /// The last check of a handshake.
    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        if self.passed.get() == Some(certificate) {
            return Ok(HandshakeSignatureValid::assertion());
        }
        let valid = (self.strict).verify_tls13_signature(message, certificate, signature)?;
        self.passed.get_or_init(|| certificate.clone().into_owned());
        Ok(valid)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.strict.supported_verify_schemes()
    }
}
