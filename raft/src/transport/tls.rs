//! Mutual TLS 1.3 between nodes.
//!
//! A peer's certificate must chain to the cluster's CA **and** carry the DNS name
//! `<cluster>.meridian` among its subject alternative names. Both sides check this. So nodes of two
//! clusters under one CA refuse each other.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::server::danger::ClientCertVerifier;
use rustls::server::{ParsedCertificate, WebPkiClientVerifier};
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};
use rustls_pki_types::pem::{self, PemObject as _};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use tokio_rustls::{TlsAcceptor, TlsConnector};

/// PEM files of a node's certificate, its key and the cluster's CA.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransportTls {
    /// The node's certificate, for client **and** server authentication, followed by its
    /// intermediate certificates.
    pub cert: PathBuf,
    /// The private key of the certificate.
    pub key: PathBuf,
    /// The CA that must have issued the certificates of peers.
    pub ca: PathBuf,
}

impl TransportTls {
    /// Reads the files as [`Transport::bind`](super::Transport::bind) does. Returns whether the
    /// certificate carries the name of `cluster`: other nodes refuse a certificate without it.
    ///
    /// # Errors
    /// [`NodeTlsError`].
    pub fn check(&self, cluster: &str) -> Result<bool, NodeTlsError> {
        let chain = certificates(&self.cert)?;
        NodeTls::load(self, cluster).map(|tls| tls.is_ours(Some(&chain)))
    }
}

/// Reason why the files are not a valid TLS configuration.
#[derive(Debug, thiserror::Error)]
pub enum NodeTlsError {
    /// A file cannot be read, or is not a PEM file of its kind.
    #[error("{path} cannot be used: {reason}")]
    File {
        /// The file.
        path: PathBuf,
        /// The error of the reader.
        reason: String,
    },
    /// The files do not match each other.
    #[error("the certificate, its private key and the CA do not match: {reason}")]
    Identity {
        /// The error of the library.
        reason: String,
    },
    /// The cluster's name cannot be part of a certificate.
    #[error(
        "{cluster:?} cannot be the name of a cluster with TLS: write at most 63 letters, digits and inner hyphens, \
         because certificates contain the DNS name `<cluster>.meridian`"
    )]
    Cluster {
        /// The name.
        cluster: String,
    },
}

/// The reason why nodes with the same CA refuse the certificate of this node.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CertificateFault {
    /// Its time is over.
    #[error("cluster.cert ({cert}) has expired")]
    Expired {
        /// The file of the certificate.
        cert: PathBuf,
    },
    /// Its time has not begun.
    #[error("cluster.cert ({cert}) is not valid yet by the clock of this machine")]
    NotValidYet {
        /// The file of the certificate.
        cert: PathBuf,
    },
    /// It is not a certificate of this CA for nodes.
    #[error("cluster.ca ({ca}) has not signed cluster.cert ({cert}) for a node ({reason})")]
    NotSigned {
        /// The file of the certificate.
        cert: PathBuf,
        /// The file of the CA.
        ca: PathBuf,
        /// The error of the library.
        reason: String,
    },
    /// It is for another cluster.
    #[error("cluster.cert ({cert}) lacks the DNS name {name}")]
    LacksName {
        /// The file of the certificate.
        cert: PathBuf,
        /// The name that follows from the name of the cluster.
        name: String,
    },
}

#[derive(Clone)]
pub(crate) struct NodeTls {
    files: TransportTls,
    /// The certificates of this node, as they were read at its start.
    chain: Vec<CertificateDer<'static>>,
    verifier: Arc<dyn ClientCertVerifier>,
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) connector: TlsConnector,
    pub(crate) name: ServerName<'static>,
}

impl NodeTls {
    pub(crate) fn load(files: &TransportTls, cluster: &str) -> Result<NodeTls, NodeTlsError> {
        let not_a_name = || NodeTlsError::Cluster {
            cluster: cluster.to_owned(),
        };
        if cluster.contains('.') {
            return Err(not_a_name());
        }
        let name = ServerName::try_from(format!("{cluster}.meridian")).map_err(|_| not_a_name())?;
        let chain = certificates(&files.cert)?;
        let key = PrivateKeyDer::from_pem_file(&files.key)
            .map_err(|error| file(&files.key, &pem_mistake(&error, "private key")))?;
        let mut roots = RootCertStore::empty();
        for root in certificates(&files.ca)? {
            roots.add(root).map_err(|e| file(&files.ca, &e))?;
        }
        let roots = Arc::new(roots);
        let identity = |error: &dyn ToString| NodeTlsError::Identity {
            reason: error.to_string(),
        };
        let provider = meridian_crypto::provider();
        let only = [&rustls::version::TLS13];
        let clients =
            WebPkiClientVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
                .build()
                .map_err(|e| identity(&e))?;
        let server = ServerConfig::builder_with_provider(Arc::clone(&provider))
            .with_protocol_versions(&only)
            .map_err(|e| identity(&e))?
            .with_client_cert_verifier(Arc::clone(&clients))
            .with_single_cert(chain.clone(), key.clone_key())
            .map_err(|e| identity(&e))?;
        let client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&only)
            .map_err(|e| identity(&e))?
            .with_root_certificates(roots)
            .with_client_auth_cert(chain.clone(), key)
            .map_err(|e| identity(&e))?;
        Ok(NodeTls {
            files: files.clone(),
            chain,
            verifier: clients,
            acceptor: Arc::new(server).into(),
            connector: Arc::new(client).into(),
            name,
        })
    }

    /// Checks the certificate of this node as another node with the same CA would do now.
    pub(crate) fn fault(&self) -> Option<CertificateFault> {
        use rustls::Error::InvalidCertificate as Invalid;

        let (own, intermediates) = self.chain.split_first()?;
        let verified = (self.verifier).verify_client_cert(own, intermediates, UnixTime::now());
        let cert = self.files.cert.clone();
        Some(match verified {
            Ok(_) if self.is_ours(Some(&self.chain)) => return None,
            Ok(_) => CertificateFault::LacksName {
                cert,
                name: self.name.to_str().into_owned(),
            },
            Err(Invalid(CertificateError::Expired | CertificateError::ExpiredContext { .. })) => {
                CertificateFault::Expired { cert }
            }
            Err(Invalid(
                CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. },
            )) => CertificateFault::NotValidYet { cert },
            Err(error) => CertificateFault::NotSigned {
                cert,
                ca: self.files.ca.clone(),
                reason: error.to_string(),
            },
        })
    }

    /// Whether a client's verified certificate belongs to this cluster. For a server, rustls checks
    /// the name.
    pub(crate) fn is_ours(&self, chain: Option<&[CertificateDer<'_>]>) -> bool {
        let Some(certificate) = chain.and_then(<[_]>::first) else {
            return false;
        };
        ParsedCertificate::try_from(certificate)
            .and_then(|certificate| verify_server_name(&certificate, &self.name))
            .is_ok()
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, NodeTlsError> {
    let found = CertificateDer::pem_file_iter(path)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| file(path, &pem_mistake(&error, "certificate")))?;
    if found.is_empty() {
        return Err(file(path, &"the file has no certificate in PEM format"));
    }
    Ok(found)
}

/// Describes the mistake in a PEM file that should have a `wanted` item, such as a private key.
#[must_use]
pub fn pem_mistake(error: &pem::Error, wanted: &str) -> String {
    match error {
        pem::Error::Io(error) => error.to_string(),
        pem::Error::NoItemsFound => format!("the file has no {wanted} in PEM format"),
        pem::Error::MissingSectionEnd { end_marker } => {
            let label = String::from_utf8_lossy(end_marker);
            format!("the line `-----END {label}-----` is missing")
        }
        other => other.to_string(),
    }
}

fn file(path: &Path, error: &dyn ToString) -> NodeTlsError {
    NodeTlsError::File {
        path: path.to_owned(),
        reason: error.to_string(),
    }
}
