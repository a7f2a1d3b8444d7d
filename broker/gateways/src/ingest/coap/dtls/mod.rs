//! DTLS 1.2 for devices (RFC 7252 §9).
//!
//! `datagrams ─► hello ─► association ─► CoAP messages`. Clients prove a user with a key of their
//! own, or with a certificate, to which the rules of the other listeners apply.

mod association;
mod context;
mod hello;
mod keys;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub(crate) use association::{Association, AssociationEnd};
use context::{CertificateFiles, context};
use hello::Cookies;
pub(crate) use hello::Greeting;
use keys::PreSharedKeys;
use meridian_auth::tls::{ListenerTls, ListenerTlsError, ListenerTlsFiles};
use meridian_base::reload::{self, FileStates};
use openssl::ssl::SslContext;
use parking_lot::RwLock;

/// The files of the listener.
#[derive(Debug, Clone)]
pub struct DtlsFiles {
    /// The certificate; without one, all clients need a key.
    pub certificate: Option<ListenerTlsFiles>,
    /// The keys of devices.
    pub keys: Option<PathBuf>,
}

impl DtlsFiles {
    fn all(&self) -> Vec<PathBuf> {
        let certificate = self.certificate.iter().flat_map(ListenerTlsFiles::all);
        certificate.chain(self.keys.clone()).collect()
    }
}

/// The listener's DTLS, by the current content of its files.
pub struct Dtls {
    files: DtlsFiles,
    /// The check of client certificates, if the listener has a certificate.
    tls: Option<Arc<ListenerTls>>,
    file_states: FileStates,
    context: RwLock<SslContext>,
    /// Shared with the contexts of all times. Associations keep their context, and would otherwise
    /// keep a copy of all keys for each reload.
    keys: Arc<RwLock<PreSharedKeys>>,
    pub(crate) cookies: Cookies,
}

/// Reads `files`, and replaces `keys`, unless there is an error.
fn read_into(
    files: &DtlsFiles,
    keys: &Arc<RwLock<PreSharedKeys>>,
) -> Result<SslContext, ListenerTlsError> {
    let new_keys = files.keys.as_deref().map(read_keys).transpose()?;
    let new_keys = new_keys.unwrap_or_default();
    let certificate = files.certificate.as_ref().map(|files| CertificateFiles {
        cert: &files.cert,
        key: &files.key,
        client_ca: files.client_ca.as_deref(),
    });
    let offered = (!new_keys.is_empty()).then(|| Arc::clone(keys));
    let context = context(certificate.as_ref(), offered).map_err(|error| {
        let certificate = files.certificate.as_ref().map(|files| &files.cert);
        let path = certificate.or(files.keys.as_ref());
        ListenerTlsError::File {
            path: path.cloned().unwrap_or_default(),
            message: error.to_string(),
        }
    })?;
    // The old keys are freed without the lock.
    let _old_keys = std::mem::replace(&mut *keys.write(), new_keys);
    Ok(context)
}

fn read_keys(path: &Path) -> Result<PreSharedKeys, ListenerTlsError> {
    PreSharedKeys::load(path).map_err(|message| ListenerTlsError::File {
        path: path.to_owned(),
        message,
    })
}

impl Dtls {
    /// Reads `files`. `tls` has the same certificate, and checks those of clients.
    ///
    /// # Errors
    /// [`ListenerTlsError`] names the file.
    pub fn load(files: DtlsFiles, tls: Option<Arc<ListenerTls>>) -> Result<Self, ListenerTlsError> {
        let file_states = reload::file_states(&files.all());
        let keys = Arc::default();
        Ok(Dtls {
            context: RwLock::new(read_into(&files, &keys)?),
            keys,
            files,
            tls,
            file_states,
            cookies: Cookies::default(),
        })
    }

    /// Checks a file with the keys of devices.
    ///
    /// # Errors
    /// [`ListenerTlsError`] names the file.
    pub fn check_keys(path: &Path) -> Result<(), ListenerTlsError> {
        read_keys(path).map(|_| ())
    }

    /// Reads the files anew, for associations to come.
    ///
    /// # Errors
    /// [`ListenerTlsError`]; then everything stays as it was.
    pub fn reload(&self) -> Result<(), ListenerTlsError> {
        let new = read_into(&self.files, &self.keys)?;
        *self.context.write() = new;
        Ok(())
    }

    /// The files that [`Dtls::reload`] reads.
    #[must_use]
    pub fn files(&self) -> Vec<PathBuf> {
        self.files.all()
    }

    /// State of the files before [`Dtls::load`] read them.
    #[must_use]
    pub fn file_states(&self) -> &FileStates {
        &self.file_states
    }

    /// Begins an association with a client that has returned its cookie.
    pub(crate) fn accept(&self, first: Vec<u8>) -> Result<Association, AssociationEnd> {
        let context = self.context.read().clone();
        Association::accept(&context, first).map_err(AssociationEnd::from)
    }

    pub(super) fn tls(&self) -> Option<&Arc<ListenerTls>> {
        self.tls.as_ref()
    }

    /// Whether `key` is the present key of the device `name`.
    pub(super) fn has_key(&self, name: &[u8], key: &[u8]) -> bool {
        self.keys.read().get(name) == Some(key)
    }
}
