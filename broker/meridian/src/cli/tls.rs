//! Certificates of the command line's clients, for MQTT and for the HTTP API.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use meridian_raft::pem_mistake;
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, Error, RootCertStore, SignatureScheme,
};

/// Certificates for TLS.
#[derive(Debug, Clone)]
pub(super) struct TlsArguments {
    pub(super) cafile: PathBuf,
    pub(super) pair: Option<(PathBuf, PathBuf)>,
    /// Accepts a certificate of any host.
    pub(super) any_host: bool,
}

impl TlsArguments {
    /// The TLS configuration of the client.
    ///
    /// # Errors
    /// Names the file.
    pub(super) fn config(&self) -> Result<ClientConfig, String> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates(&self.cafile)? {
            roots
                .add(certificate)
                .map_err(|error| failed(&self.cafile, &error))?;
        }
        let provider = meridian_crypto::provider();
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider)
            .build()
            .map_err(|error| failed(&self.cafile, &error))?;
        let builder = if self.any_host {
            let verifier = Arc::new(AnyHost(verifier));
            builder
                .dangerous()
                .with_custom_certificate_verifier(verifier)
        } else {
            builder.with_webpki_verifier(verifier)
        };
        let Some((cert, key)) = &self.pair else {
            return Ok(builder.with_no_client_auth());
        };
        let chain = certificates(cert)?;
        let key = PrivateKeyDer::from_pem_file(key)
            .map_err(|error| failed(key, &pem_mistake(&error, "private key")))?;
        builder
            .with_client_auth_cert(chain, key)
            .map_err(|error| error.to_string())
    }
}

/// The TLS configuration for the HTTP API. It trusts the authorities in the file `ca`, or else
/// those of the system.
///
/// # Errors
/// Names the file.
pub(super) fn api_tls(ca: Option<&Path>) -> Result<ureq::tls::TlsConfig, String> {
    let trusted = match ca {
        Some(path) => certificates(path)?,
        None => rustls_native_certs::load_native_certs().certs,
    };
    if trusted.is_empty() {
        return Err(match ca {
            Some(path) => failed(path, &"the file has no certificate in PEM format"),
            None => "the system has no certificate authorities: name one with --ca FILE".to_owned(),
        });
    }
    let trusted = trusted.iter();
    let trusted = trusted.map(|one| ureq::tls::Certificate::from_der(one).to_owned());
    Ok(ureq::tls::TlsConfig::builder()
        .root_certs(ureq::tls::RootCerts::from(trusted))
        .unversioned_rustls_crypto_provider(meridian_crypto::provider())
        .build())
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let wrong = |error| failed(path, &pem_mistake(&error, "certificate"));
    let read = CertificateDer::pem_file_iter(path).map_err(wrong)?;
    read.collect::<Result<_, _>>().map_err(wrong)
}

fn failed(path: &Path, error: &dyn ToString) -> String {
    format!("{}: {}", path.display(), error.to_string())
}

/// Explains why a TLS handshake with the server at `place` has failed.
pub(super) fn handshake_error(place: &str, error: &io::Error) -> String {
    let cause = error.get_ref().and_then(|cause| cause.downcast_ref());
    match (error.kind(), cause) {
        (io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset, _)
        | (_, Some(Error::InvalidMessage(_))) => {
            format!("{place} does not speak TLS: leave out --cafile, or use port 8883")
        }
        // rustls names this mistake only in its debug output.
        (_, Some(Error::InvalidCertificate(error)))
            if format!("{error:?}").contains("CaUsedAsEndEntity") =>
        {
            format!(
                "{place}: the server's certificate is a CA certificate: issue one with CA:FALSE, or sign it with your CA"
            )
        }
        _ => format!("{place}: {error}"),
    }
}

/// Checks everything about a certificate except its host name.
#[derive(Debug)]
struct AnyHost(Arc<WebPkiServerVerifier>);

impl ServerCertVerifier for AnyHost {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        // The name is checked last, after the chain and the validity.
        match self
            .0
            .verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now)
        {
            Err(Error::InvalidCertificate(
                CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. },
            )) => Ok(ServerCertVerified::assertion()),
            other => other,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls12_signature(message, cert, dss)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.0.verify_tls13_signature(message, cert, dss)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.supported_verify_schemes()
    }
}
