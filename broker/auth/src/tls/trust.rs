//! Checks whether a client certificate is still good, long after its handshake.
//!
//! `client_ca, client_crl ─► **trust** ─► existing connections`. A handshake checks once. When an
//! authority is removed or a certificate is put on a revocation list, connected clients are checked
//! again. For most of them, a comparison of names and serial numbers is enough. A client is also
//! checked when one of its certificates expires. TLS keeps the certificates that a client has shown
//! anyway.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::wall_ms;
use meridian_x509::{Certificate, RevocationList};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, UnixTime};
use rustls::server::danger::ClientCertVerifier;

use super::ListenerTls;

/// The rules for client certificates, from one reading of the files.
pub(super) struct Trust {
    verifier: Arc<dyn ClientCertVerifier>,
    authorities: HashSet<CertificateDer<'static>>,
    /// Hashes of issuer and serial number of all listed certificates, in order. A certificate
    /// without its hash here is not revoked. `None` if there is a list that only the verifier
    /// understands.
    listed: Option<Box<[u64]>>,
}

/// Certificates that a newer [`Trust`] no longer accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Narrowed {
    /// None: all that were accepted still are.
    No,
    /// Certificates that are on a list now.
    Certificates,
    /// All certificates of an authority.
    Authorities,
}

impl Trust {
    /// The `lists` are those of the `verifier`, which has read them.
    pub(super) fn new(
        verifier: Arc<dyn ClientCertVerifier>,
        authorities: Vec<CertificateDer<'static>>,
        lists: &[CertificateRevocationListDer<'_>],
    ) -> Self {
        let listed: Option<Vec<Vec<u64>>> = lists.iter().map(|list| listed_by(list)).collect();
        let listed = listed.map(|listed| {
            let mut listed = listed.concat();
            listed.sort_unstable();
            listed.dedup();
            listed.into()
        });
        Trust {
            verifier,
            authorities: authorities.into_iter().collect(),
            listed,
        }
    }

    pub(super) fn verifier(&self) -> Arc<dyn ClientCertVerifier> {
        Arc::clone(&self.verifier)
    }

    /// Returns the certificates that this trust accepts and `newer` does not.
    pub(super) fn narrowed_by(&self, newer: &Trust) -> Narrowed {
        if !self.authorities.is_subset(&newer.authorities) {
            return Narrowed::Authorities;
        }
        let lists_no_more = match (&self.listed, &newer.listed) {
            (Some(old), Some(new)) => new.iter().all(|one| old.binary_search(one).is_ok()),
            _ => false,
        };
        if lists_no_more {
            Narrowed::No
        } else {
            Narrowed::Certificates
        }
    }

    /// Whether any certificate of `chain` may be on a list.
    fn may_list(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some(listed) = &self.listed else {
            return true;
        };
        let may_be_listed = |certificate: &CertificateDer<'_>| {
            Certificate::parse(certificate).map_or(true, |parsed| {
                let identity = hash(parsed.issuer, parsed.serial);
                listed.binary_search(&identity).is_ok()
            })
        };
        chain.iter().any(may_be_listed)
    }

    /// Checks `chain` as a handshake would.
    pub(super) fn takes(&self, chain: &[CertificateDer<'_>]) -> bool {
        let Some((leaf, others)) = chain.split_first() else {
            return false;
        };
        let verified = self
            .verifier
            .verify_client_cert(leaf, others, UnixTime::now());
        verified.is_ok()
    }

    /// Whether a client that has shown `chain`, and was accepted, is still accepted.
    pub(super) fn still_takes(
        &self,
        chain: &[CertificateDer<'_>],
        authority_is_gone: bool,
    ) -> bool {
        (!authority_is_gone && !self.may_list(chain)) || self.takes(chain)
    }
}

/// Returns the hashes of the certificates on `list`; `None` if it cannot be read.
fn listed_by(list: &[u8]) -> Option<Vec<u64>> {
    let list = RevocationList::parse(list).ok()?;
    Some(
        list.serials
            .iter()
            .map(|serial| hash(list.issuer, serial))
            .collect(),
    )
}

/// Hashes the fields that identify a certificate (RFC 5280 §4.1.2.2).
fn hash(issuer: &[u8], serial: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    (issuer, serial).hash(&mut hasher);
    hasher.finish()
}

/// Returns the next time after `now_ms` at which a certificate of `chain` expires, or the time at
/// which its leaf has expired. Clients may also send expired certificates that no path needs.
fn next_expiry_ms(chain: &[CertificateDer<'_>], now_ms: i64) -> i64 {
    let expiry_ms = |(place, certificate): (usize, &CertificateDer<'_>)| {
        let expiry_ms = (Certificate::parse(certificate).ok()?.validity.until_s + 1) * 1000;
        (place == 0 || expiry_ms > now_ms).then_some(expiry_ms)
    };
    let expiries = chain.iter().enumerate().filter_map(expiry_ms);
    expiries.min().unwrap_or(i64::MAX)
}

/// The check that a connection's certificate has passed. Small, because every connection with a
/// certificate has one.
pub struct CertificateCheck {
    tls: Arc<ListenerTls>,
    /// Generation of the trust that accepted the certificate.
    generation: u64,
    /// By the wall clock, which also judges a handshake.
    next_expiry_ms: i64,
}

impl CertificateCheck {
    /// For a connection whose handshake saw `chain`, and this `generation` of the files.
    pub fn new(tls: Arc<ListenerTls>, generation: u64, chain: &[CertificateDer<'_>]) -> Self {
        CertificateCheck {
            tls,
            generation,
            next_expiry_ms: next_expiry_ms(chain, wall_ms()),
        }
    }

    /// Time after which [`CertificateCheck::holds`] must be asked, even if no file changes.
    #[must_use]
    pub fn time_left(&self) -> Duration {
        let left_ms = u64::try_from(self.next_expiry_ms.saturating_sub(wall_ms()));
        Duration::from_millis(left_ms.unwrap_or(0)).min(crate::CREDENTIAL_LIFETIME)
    }

    /// Whether the client that has shown `chain` would still be accepted.
    pub fn holds(&mut self, chain: &[CertificateDer<'_>]) -> bool {
        let now_ms = wall_ms();
        if now_ms >= self.next_expiry_ms {
            let Some(generation) = self.tls.admit(chain) else {
                return false;
            };
            (self.generation, self.next_expiry_ms) = (generation, next_expiry_ms(chain, now_ms));
        }
        if self.tls.trust_generation() == self.generation {
            return true;
        }
        let (holds, generation) = self.tls.still_takes(chain, self.generation);
        if holds {
            self.generation = generation;
        }
        holds
    }
}

impl std::fmt::Debug for CertificateCheck {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CertificateCheck")
            .field("generation", &self.generation)
            .finish_non_exhaustive()
    }
}
