//! Accepts TLS connections with the certificates in files. TLS 1.3; TLS 1.2 only if it is
//! configured.
//!
//! The files may change while the node runs. New connections then use the new files. Existing ones
//! stay as long as their clients would still be accepted. Files that do not make a certificate
//! change nothing.

mod hello;
mod identity;
mod socket;
mod trust;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

pub use identity::IdentityField;
use identity::NamedClients;
use meridian_base::reload::{self, FileStates};
use meridian_mqtt::text::Text;
use meridian_raft::pem_mistake;
use meridian_thread_safe::ThreadSafe;
use meridian_x509::{Certificate, RevocationList, Validity};
use parking_lot::RwLock;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::{RootCertStore, ServerConfig};
pub use socket::RecordSocket;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
pub use trust::CertificateCheck;
use trust::{Narrowed, Trust};

use crate::listener_kind::ListenerKind;

/// The files of one listener, PEM.
#[derive(Debug, Clone)]
pub struct ListenerTlsFiles {
    /// The chain, leaf first.
    pub cert: PathBuf,
    /// The key.
    pub key: PathBuf,
    /// Authority for client certificates. With it, clients need a certificate that it signed.
    pub client_ca: Option<PathBuf>,
    /// Revoked client certificates. With it, a certificate whose issuer has no list here is
    /// refused.
    pub client_crl: Option<PathBuf>,
    /// The field of a client certificate that names the user.
    pub identity: IdentityField,
    /// Whether TLS 1.2 is offered too.
    pub tls12: bool,
    /// The listener, which determines the protocol inside TLS.
    pub listener: ListenerKind,
}

impl ListenerTlsFiles {
    /// Their paths.
    pub fn all(&self) -> Vec<PathBuf> {
        [&self.cert, &self.key]
            .into_iter()
            .chain(&self.client_ca)
            .chain(&self.client_crl)
            .cloned()
            .collect()
    }
}

/// Why a listener has no certificate.
#[derive(Debug, thiserror::Error)]
pub enum ListenerTlsError {
    /// A file cannot be used.
    #[error("{path}: {message}")]
    File {
        /// The file.
        path: PathBuf,
        /// The reason.
        message: String,
    },
    /// The certificate and the key do not fit together.
    #[error("the certificate {cert} and the private key {key} do not match: {message}")]
    Pair {
        /// The chain.
        cert: PathBuf,
        /// The key.
        key: PathBuf,
        /// The reason.
        message: String,
    },
}

/// One listener's TLS, by the current content of its files.
#[derive(ThreadSafe)]
pub struct ListenerTls {
    files: ListenerTlsFiles,
    file_states: FileStates,
    current: RwLock<LoadedTls>,
    /// Generation of `current`, for frequent checks without its lock.
    generation: AtomicU64,
}

/// The result of one reading of the files.
struct LoadedTls {
    config: Arc<ServerConfig>,
    /// Validity period of the leaf.
    validity: Validity,
    /// The trust that checks client certificates, if clients need one.
    trust: Option<Trust>,
    /// Rises whenever certificates that were accepted may be so no longer.
    generation: u64,
    /// The last generation in which an authority was removed.
    authority_gone: u64,
}

impl LoadedTls {
    fn read(files: &ListenerTlsFiles) -> Result<Self, ListenerTlsError> {
        let chain = certificates(&files.cert)?;
        let leaf = Certificate::parse(&chain[0]).map_err(|error| failed(&files.cert, &error))?;
        let validity = leaf.validity;
        let trust = trust(files)?;
        Ok(LoadedTls {
            validity,
            config: server_config(files, chain, trust.as_ref())?,
            trust,
            generation: 0,
            authority_gone: 0,
        })
    }
}

impl ListenerTls {
    /// Reads `files`.
    ///
    /// # Errors
    /// [`ListenerTlsError`] names the file.
    pub fn load(files: ListenerTlsFiles) -> Result<Self, ListenerTlsError> {
        let file_states = reload::file_states(&files.all());
        let current = RwLock::new(LoadedTls::read(&files)?);
        Ok(ListenerTls {
            files,
            file_states,
            current,
            generation: AtomicU64::new(0),
        })
    }

    /// State of the files before [`ListenerTls::load`] read them.
    #[must_use]
    pub fn file_states(&self) -> &FileStates {
        &self.file_states
    }

    /// Reads the files anew, for connections to come. Returns whether existing connections have to
    /// check their certificates again.
    ///
    /// # Errors
    /// [`ListenerTlsError`]; then everything stays as it was.
    pub fn reload(&self) -> Result<bool, ListenerTlsError> {
        let mut new = LoadedTls::read(&self.files)?;
        let mut current = self.current.write();
        let narrowed = match (&current.trust, &new.trust) {
            (Some(old), Some(new)) => old.narrowed_by(new),
            _ => Narrowed::No,
        };
        new.generation = current.generation + u64::from(narrowed != Narrowed::No);
        new.authority_gone = if narrowed == Narrowed::Authorities {
            new.generation
        } else {
            current.authority_gone
        };
        self.generation.store(new.generation, Ordering::Release);
        *current = new;
        Ok(narrowed != Narrowed::No)
    }

    /// Rises whenever a certificate that was accepted may be so no longer.
    fn trust_generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether a client that has shown `chain`, and was accepted in generation `since`, is still
    /// accepted. Also returns the generation for which this holds.
    fn still_takes(&self, chain: &[CertificateDer<'_>], since: u64) -> (bool, u64) {
        let current = self.current.read();
        let authority_is_gone = current.authority_gone > since;
        let takes = |trust: &Trust| trust.still_takes(chain, authority_is_gone);
        (current.trust.as_ref().is_none_or(takes), current.generation)
    }

    /// Checks the certificates that a client has shown, outside a handshake of rustls.
    /// Returns the generation of the trust that accepts them; `None` if they are refused.
    pub fn admit(&self, chain: &[CertificateDer<'_>]) -> Option<u64> {
        let current = self.current.read();
        let trust = current.trust.as_ref()?;
        trust.takes(chain).then_some(current.generation)
    }

    /// The user that a certificate names.
    pub fn user_in(&self, certificate: &CertificateDer<'_>) -> Option<Text> {
        self.files.identity.read(certificate)
    }

    /// The files that [`ListenerTls::reload`] reads.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        self.files.all()
    }

    /// Does the handshake of a connection. If clients need a certificate, also returns the
    /// generation of the trust that has checked it.
    pub async fn accept(
        &self,
        stream: TcpStream,
    ) -> io::Result<(TlsStream<RecordSocket>, Option<u64>)> {
        let (config, generation) = self.current();
        let stream = hello::accept(stream, config).await?;
        Ok((stream, generation))
    }

    /// Returns the settings for the next connection. If clients need a certificate, also returns
    /// the generation of the trust that checks it.
    pub fn current(&self) -> (Arc<ServerConfig>, Option<u64>) {
        let current = self.current.read();
        let generation = current.trust.as_ref().map(|_| current.generation);
        (Arc::clone(&current.config), generation)
    }

    /// Validity period of the leaf that is in use now.
    #[must_use]
    pub fn validity(&self) -> Validity {
        self.current.read().validity
    }

    /// The file with the certificate chain.
    #[must_use]
    pub fn cert_file(&self) -> &Path {
        &self.files.cert
    }

    /// The user that the certificate of a client names. `chain`: what the client has shown, its own
    /// certificate first.
    pub fn user(&self, chain: &[CertificateDer<'_>]) -> Option<Text> {
        self.files.identity.read(chain.first()?)
    }
}

/// Reads the trust that checks client certificates, if clients need one.
fn trust(files: &ListenerTlsFiles) -> Result<Option<Trust>, ListenerTlsError> {
    let Some(path) = &files.client_ca else {
        return Ok(None);
    };
    let provider = meridian_crypto::provider();
    let authorities = certificates(path)?;
    let mut roots = RootCertStore::empty();
    for certificate in &authorities {
        roots
            .add(certificate.clone())
            .map_err(|error| failed(path, &error))?;
    }
    let mut verifier = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider);
    let mut lists = Vec::new();
    if let Some(path) = &files.client_crl {
        lists = revocations(path)?;
        verifier = verifier.with_crls(lists.iter().cloned());
    }
    let verifier = Arc::new(NamedClients {
        inner: verifier.build().map_err(|error| failed(path, &error))?,
        field: files.identity,
    });
    Ok(Some(Trust::new(verifier, authorities, &lists)))
}

fn server_config(
    files: &ListenerTlsFiles,
    chain: Vec<CertificateDer<'static>>,
    trust: Option<&Trust>,
) -> Result<Arc<ServerConfig>, ListenerTlsError> {
    let provider = meridian_crypto::provider();
    let key = PrivateKeyDer::from_pem_file(&files.key)
        .map_err(|error| failed(&files.key, &pem_mistake(&error, "private key")))?;
    let pair = |error: rustls::Error| ListenerTlsError::Pair {
        cert: files.cert.clone(),
        key: files.key.clone(),
        message: error.to_string(),
    };
    let versions: &[&rustls::SupportedProtocolVersion] = if files.tls12 {
        &[&rustls::version::TLS13, &rustls::version::TLS12]
    } else {
        &[&rustls::version::TLS13]
    };
    let builder = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(versions)
        .map_err(pair)?;
    let builder = match trust {
        None => builder.with_no_client_auth(),
        Some(trust) => builder.with_client_cert_verifier(trust.verifier()),
    };
    let mut config = builder.with_single_cert(chain, key).map_err(pair)?;
    let names = files.listener.alpn_names().iter();
    config.alpn_protocols = names.map(|name| name.as_bytes().to_vec()).collect();
    if trust.is_some() {
        // A resumed session would go on with a certificate that has expired.
        config.session_storage = Arc::new(rustls::server::NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
    }
    // Browsers have larger buffers than devices.
    if files.listener != ListenerKind::Api {
        config.max_fragment_size = Some(hello::max_fragment_size(hello::RECORD_BYTES_MAX));
    }
    Ok(Arc::new(config))
}

fn revocations(
    path: &Path,
) -> Result<Vec<CertificateRevocationListDer<'static>>, ListenerTlsError> {
    let wrong = |error| failed(path, &pem_mistake(&error, "revocation list"));
    let read = CertificateRevocationListDer::pem_file_iter(path).map_err(wrong)?;
    let mut lists: Vec<_> = read.collect::<Result<_, _>>().map_err(wrong)?;
    // The verifier reads only the first list of an issuer.
    let edition = |list: &[u8]| RevocationList::parse(list).ok().map(|list| list.edition());
    lists.sort_by_cached_key(|list| std::cmp::Reverse(edition(list)));
    if lists.is_empty() {
        Err(failed(
            path,
            &"the file has no revocation list in PEM format",
        ))
    } else {
        Ok(lists)
    }
}

fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, ListenerTlsError> {
    let wrong = |error| failed(path, &pem_mistake(&error, "certificate"));
    let read = CertificateDer::pem_file_iter(path).map_err(wrong)?;
    let chain: Vec<_> = read.collect::<Result<_, _>>().map_err(wrong)?;
    if chain.is_empty() {
        Err(failed(path, &"the file has no certificate in PEM format"))
    } else {
        Ok(chain)
    }
}

fn failed(path: &Path, message: &dyn ToString) -> ListenerTlsError {
    ListenerTlsError::File {
        path: path.to_owned(),
        message: message.to_string(),
    }
}
