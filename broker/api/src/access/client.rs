//! The other end of a connection to the API: its address, and its certificate if there is one.

use std::net::SocketAddr;
use std::sync::Arc;

use meridian_auth::tls::{CertificateCheck, ListenerTls, RecordSocket};
use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use tokio_rustls::server::TlsStream;

/// See the module. Each request has it as an extension.
pub(crate) struct ApiPeer {
    /// Address of the client, or of the proxy in between.
    pub(crate) address: SocketAddr,
    /// The user that its certificate names.
    user: Option<String>,
    certificate: Option<Mutex<CallerCertificate>>,
}

/// A certificate that was accepted in the handshake.
struct CallerCertificate {
    chain: Vec<CertificateDer<'static>>,
    certificate_check: CertificateCheck,
}

impl ApiPeer {
    /// A client without a certificate.
    pub(crate) fn plain(address: SocketAddr) -> Self {
        ApiPeer {
            address,
            user: None,
            certificate: None,
        }
    }

    /// A client whose handshake has ended. `generation`: that of the trust which has checked its
    /// certificate, if clients need one.
    pub(crate) fn secured(
        address: SocketAddr,
        stream: &TlsStream<RecordSocket>,
        tls: &Arc<ListenerTls>,
        generation: Option<u64>,
    ) -> Self {
        let connection = stream.get_ref().1;
        let chain = connection.peer_certificates().unwrap_or_default().to_vec();
        let user = tls.user(&chain);
        let certificate = generation.map(|generation| {
            let certificate_check = CertificateCheck::new(Arc::clone(tls), generation, &chain);
            Mutex::new(CallerCertificate {
                chain,
                certificate_check,
            })
        });
        ApiPeer {
            address,
            user: user.map(|user| user.as_str().to_owned()),
            certificate,
        }
    }

    /// Whether its certificate, if it needs one, would still be accepted.
    pub(crate) fn has_valid_certificate(&self) -> bool {
        self.certificate.as_ref().is_none_or(|certificate| {
            let mut certificate = certificate.lock();
            let CallerCertificate {
                chain,
                certificate_check,
            } = &mut *certificate;
            certificate_check.holds(chain)
        })
    }

    /// The user that its certificate names.
    pub(crate) fn user(&self) -> Option<&str> {
        self.user.as_deref()
    }
}
