//! The client behind an address, and how it has proved its user.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;
use meridian_auth::peer::{ClientOrigin, ListenerKind};
use meridian_auth::tls::{CertificateCheck, ListenerTls};
use meridian_mqtt::text::Text;
use rustls::pki_types::CertificateDer;

use super::dtls::{Association, AssociationEnd, Dtls};

/// See the module.
pub(super) struct AddressValidator {
    address: SocketAddr,
    since: Instant,
    /// `None` without DTLS.
    dtls: Option<Arc<Dtls>>,
    proof: AddressProof,
}

enum AddressProof {
    None,
    /// The name of a key, and the key.
    Key(Text, Box<[u8]>),
    /// Certificates, the client's own first, and the generation of the trust that accepted them.
    Certificate(Vec<CertificateDer<'static>>, Arc<ListenerTls>, u64),
}

impl AddressValidator {
    /// A client without DTLS.
    pub(super) fn plain(address: SocketAddr, since: Instant) -> Self {
        AddressValidator {
            address,
            since,
            dtls: None,
            proof: AddressProof::None,
        }
    }

    /// The client of an association after its handshake.
    pub(super) fn secured(
        (address, since): (SocketAddr, Instant),
        dtls: Arc<Dtls>,
        association: &Association,
    ) -> Result<Self, AssociationEnd> {
        let refused = |reason: &str| AssociationEnd(reason.to_owned());
        let chain = association.certificates()?.into_iter();
        let chain: Vec<_> = chain.map(CertificateDer::from).collect();
        let proof = if let Some(name) = association.key_name() {
            let name = Text::new(Bytes::copy_from_slice(name));
            let name = name.map_err(|_| refused("the name of the key is not UTF-8"))?;
            let key = association
                .key()
                .ok_or_else(|| refused("the key is unknown"))?;
            AddressProof::Key(name, key.into())
        } else if let (Some(tls), false) = (dtls.tls(), chain.is_empty()) {
            let generation = tls.admit(&chain);
            let generation = generation.ok_or_else(|| refused("the certificate is not trusted"))?;
            AddressProof::Certificate(chain, Arc::clone(tls), generation)
        } else {
            AddressProof::None
        };
        Ok(AddressValidator {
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
        let (Some(dtls), AddressProof::Key(name, key)) = (&self.dtls, &self.proof) else {
            return true;
        };
        dtls.has_key(name.as_bytes(), key)
    }

    /// The client as the other end of a connection.
    pub(super) fn peer(&self) -> ClientOrigin {
        let (user, certificate_check) = match &self.proof {
            AddressProof::None => (None, None),
            AddressProof::Key(name, _) => (Some(name.clone()), None),
            AddressProof::Certificate(chain, tls, generation) => {
                let certificate_check = CertificateCheck::new(Arc::clone(tls), *generation, chain);
                (tls.user_in(&chain[0]), Some(certificate_check))
            }
        };
        ClientOrigin {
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
            AddressProof::Certificate(chain, ..) => chain,
            AddressProof::None | AddressProof::Key(..) => &[],
        }
    }
}
