//! TLS 1.3 to the broker.

mod checked_once;

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use checked_once::CheckedOnce;
use rustls::client::danger::ServerCertVerifier;
use rustls::client::{Resumption, WebPkiServerVerifier};
use rustls::crypto::CryptoProvider;
use rustls::{ClientConfig, RootCertStore};
use rustls_pki_types::pem::PemObject;
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The trusted CA, and the name that the broker's certificate must carry.
#[derive(Clone)]
pub(crate) struct Tls {
    connector: TlsConnector,
    name: ServerName<'static>,
    /// Time between the broker's first answer and the rest of a handshake.
    delay: Duration,
}

impl Tls {
    /// Trusts the certificates in `ca`. Each handshake is a full one, as on the first connection of
    /// a device.
    pub(crate) fn new(ca: &Path) -> io::Result<Self> {
        Self::checked_by(Self::verifier(ca)?, None)
    }

    /// The same for the devices of a fleet, which [save their checks](CheckedOnce). They show the
    /// certificate in `identity`, which also has its key.
    pub(crate) fn of_fleet(ca: &Path, identity: Option<&Path>) -> io::Result<Self> {
        Self::checked_by(Arc::new(CheckedOnce::new(Self::verifier(ca)?)), identity)
    }

    fn verifier(ca: &Path) -> io::Result<Arc<dyn ServerCertVerifier>> {
        let unusable =
            |error: &dyn std::fmt::Display| io::Error::other(format!("{}: {error}", ca.display()));
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(ca).map_err(|error| unusable(&error))? {
            let certificate = certificate.map_err(|error| unusable(&error))?;
            roots.add(certificate).map_err(|error| unusable(&error))?;
        }
        let provider = provider();
        let verifier = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), provider);
        Ok(verifier.build().map_err(|error| unusable(&error))?)
    }

    fn checked_by(
        verifier: Arc<dyn ServerCertVerifier>,
        identity: Option<&Path>,
    ) -> io::Result<Self> {
        let provider = provider();
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match identity {
            None => config.with_no_client_auth(),
            Some(file) => {
                let unusable = |error| io::Error::other(format!("{}: {error}", file.display()));
                let certificate = CertificateDer::from_pem_file(file).map_err(unusable)?;
                let key = PrivateKeyDer::from_pem_file(file).map_err(unusable)?;
                let config = config.with_client_auth_cert(vec![certificate], key);
                config.map_err(io::Error::other)?
            }
        };
        config.resumption = Resumption::disabled();
        Ok(Self {
            connector: TlsConnector::from(Arc::new(config)),
            name: ServerName::try_from("localhost").map_err(io::Error::other)?,
            delay: Duration::ZERO,
        })
    }

    /// Makes each handshake longer by `delay`, as a mobile network and a modem do.
    pub(crate) fn with_delay(self, delay: Duration) -> Self {
        Self { delay, ..self }
    }

    /// Performs the handshake.
    pub(crate) async fn open(&self, stream: TcpStream) -> io::Result<Box<TlsStream<TcpStream>>> {
        let (name, mut hello, mut encoded) = (self.name.clone(), Vec::new(), Ok(0));
        if self.delay.is_zero() {
            return self.connector.connect(name, stream).await.map(Box::new);
        }
        let mut handshake =
            (self.connector).connect_with(name, stream, |tls| encoded = tls.write_tls(&mut hello));
        encoded?;
        if let Some(stream) = handshake.get_mut() {
            stream.write_all(&hello).await?;
            stream.peek(&mut [0]).await?;
            tokio::time::sleep(self.delay).await;
        }
        handshake.await.map(Box::new)
    }
}

/// The same cryptography as that of the broker.
fn provider() -> Arc<CryptoProvider> {
    Arc::new(rustls::crypto::ring::default_provider())
}
