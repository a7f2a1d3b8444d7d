//! The client behind an address, and how it has proved its user.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use meridian_mqtt::text::Text;
use rustls::pki_types::CertificateDer;

use super::dtls::{Association, Dtls, Ended, Keys};
use meridian_auth::peer::{ListenerKind, Peer};
use meridian_auth::tls::{CertificateCheck, Tls};

/// See the module.
pub(super) struct Origin {
    address: SocketAddr,
    since: Instant,
    /// `None` without DTLS.
    dtls: Option<Arc<Dtls>>,
    proof: Proof,
}

enum Proof {
    None,
    /// The name of a key, and the keys that had it.
    Key(Text, Arc<Keys>),
    /// Certificates, the client's own first, and the generation of the trust that accepted them.
    Certificate(Vec<CertificateDer<'static>>, Arc<Tls>, u64),
}

impl Origin {
    /// A client without DTLS.
    pub(super) fn plain(address: SocketAddr, since: Instant) -> Self {
        Origin {
            address,
            since,
            dtls: None,
            proof: Proof::None,
        }
    }

    /// The client of an association after its handshake.
    pub(super) fn secured(
        (address, since): (SocketAddr, Instant),
        dtls: Arc<Dtls>,
        association: &Association,
    ) -> Result<Self, Ended> {
        let refused = |reason: &str| Ended(reason.to_owned());
        let chain = association.certificates()?.into_iter();
        let chain: Vec<_> = chain.map(CertificateDer::from).collect();
        let proof = if let Some(name) = association.key_name() {
            let name = Text::new(Bytes::copy_from_slice(name));
            let name = name.map_err(|_| refused("the name of the key is not UTF-8"))?;
            Proof::Key(name, dtls.keys())
        } else if let (Some(tls), false) = (dtls.tls(), chain.is_empty()) {
            let generation = tls.admit(&chain);
            let generation = generation.ok_or_else(|| refused("the certificate is not trusted"))?;
            Proof::Certificate(chain, Arc::clone(tls), generation)
        } else {
            Proof::None
        };
        Ok(Origin {
            address,
            since,
            dtls: Some(dtls),
            proof,
        })
    }

    /// Whether the client is behind DTLS, and so receives at its address.
    pub(super) fn is_secured(&self) -> bool {
        self.dtls.is_some()
    }

    /// Whether the client still has the key with which it came. Certificates are checked where
    /// those of other clients are.
    pub(super) fn holds(&self) -> bool {
        let (Some(dtls), Proof::Key(name, keys)) = (&self.dtls, &self.proof) else {
            return true;
        };
        let current = dtls.keys();
        Arc::ptr_eq(&current, keys) || current.get(name.as_bytes()) == keys.get(name.as_bytes())
    }

    /// The client as the other end of a connection.
    pub(super) fn peer(&self) -> Peer {
        let (user, certificate_check) = match &self.proof {
            Proof::None => (None, None),
            Proof::Key(name, _) => (Some(name.clone()), None),
            Proof::Certificate(chain, tls, generation) => {
                let certificate_check = CertificateCheck::new(Arc::clone(tls), *generation);
                (tls.user_in(&chain[0]), Some(certificate_check))
            }
        };
        Peer {
            address: self.address,
            since: self.since,
            listener: match self.dtls {
                None => ListenerKind::Coap,
                Some(_) => ListenerKind::SecureCoap,
            },
            user,
            certificate_check,
            is_foreign_page: false,
        }
    }

    /// The certificates that the client has shown, its own first.
    pub(super) fn certificates(&self) -> &[CertificateDer<'static>] {
        match &self.proof {
            Proof::Certificate(chain, ..) => chain,
            Proof::None | Proof::Key(..) => &[],
        }
    }
}
