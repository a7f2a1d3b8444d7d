//! TLS 1.3 to the broker.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use rustls::client::Resumption;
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
        Self::with_identity(ca, None)
    }

    /// The same for a client that shows the certificate in `identity`, which also has its key.
    pub(crate) fn with_identity(ca: &Path, identity: Option<&Path>) -> io::Result<Self> {
        let unusable =
            |error: &dyn std::fmt::Display| io::Error::other(format!("{}: {error}", ca.display()));
        let mut roots = RootCertStore::empty();
        for certificate in CertificateDer::pem_file_iter(ca).map_err(|error| unusable(&error))? {
            let certificate = certificate.map_err(|error| unusable(&error))?;
            roots.add(certificate).map_err(|error| unusable(&error))?;
        }
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&rustls::version::TLS13])
            .map_err(io::Error::other)?
            .with_root_certificates(roots);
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
