//! Judges the certificates of a node as the other nodes and the clients will.

use std::net::IpAddr;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use meridian_base::clock::wall_ms;
use meridian_cluster::ClusterOptions;
use meridian_gateways::listener::is_loopback_name;
use meridian_x509::{AlternativeName, Certificate};
use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::WebPkiClientVerifier;
use rustls::{CertificateError, RootCertStore};

use super::Review;
use crate::Config;

impl Review {
    /// All nodes have the same authority, so they refuse a certificate that this node would refuse.
    pub(super) fn node_certificate(&mut self, cluster: &ClusterOptions) {
        let Some((cert, _, ca)) = &cluster.tls else {
            return;
        };
        let name = format!("{}.meridian", cluster.name);
        let Err(error) = verify(cert, ca, &name) else {
            return;
        };
        let (key, cause, next_step) = explain(&error, ca, &name);
        let detail = format!(
            "other nodes will refuse this node, because {} {cause}: {next_step}",
            cert.display()
        );
        // A cluster of one shows its certificate to no node.
        self.add(cluster.others().next().is_some(), key, detail);
    }

    /// Clients may skip these checks, so all findings are doubts.
    pub(super) fn listener_certificates(&mut self, config: &Config) {
        for (listener, files) in config.listeners.secured() {
            let chain = read_pem(&files.cert);
            let leaf = chain.as_ref().ok().and_then(|chain| chain.first());
            // The check before this review has reported a file that cannot be used.
            let Some(Ok(leaf)) = leaf.map(|leaf| Certificate::parse(leaf)) else {
                continue;
            };
            let (key, file) = (format!("{}.cert", listener.section()), files.cert.display());
            let from_s = leaf.validity.from_s;
            if from_s > wall_ms().div_euclid(1000) {
                let detail = format!(
                    "{file} is not valid before {}, so clients will refuse it: check the clock of this machine",
                    date(from_s.unsigned_abs())
                );
                self.doubt(&key, detail);
            }
            if !listener.bind.ip().is_loopback() && is_only_for_loopback(&leaf) {
                let detail = format!(
                    "{file} is valid for localhost only, so clients on other machines will refuse it: issue it with \
                     the names and addresses that they use, as in subjectAltName=DNS:mqtt.example.com,IP:10.0.0.1"
                );
                self.doubt(&key, detail);
            }
        }
    }
}

fn read_pem(path: &Path) -> Result<Vec<CertificateDer<'static>>, rustls::Error> {
    let read = CertificateDer::pem_file_iter(path).and_then(Iterator::collect);
    read.map_err(|error| rustls::Error::General(error.to_string()))
}

/// Verifies a node's chain in both of its roles: it accepts connections, and it opens them.
fn verify(cert: &Path, ca: &Path, name: &str) -> Result<(), rustls::Error> {
    let general = |error: &dyn ToString| rustls::Error::General(error.to_string());
    let chain = read_pem(cert)?;
    let Some((leaf, intermediates)) = chain.split_first() else {
        return Err(rustls::Error::NoCertificatesPresented);
    };
    let mut roots = RootCertStore::empty();
    for root in read_pem(ca)? {
        roots.add(root)?;
    }
    let (roots, now) = (Arc::new(roots), UnixTime::now());
    let provider = meridian_crypto::provider();
    let name = ServerName::try_from(name).map_err(|error| general(&error))?;
    WebPkiServerVerifier::builder_with_provider(Arc::clone(&roots), Arc::clone(&provider))
        .build()
        .map_err(|error| general(&error))?
        .verify_server_cert(leaf, intermediates, &name, &[], now)?;
    WebPkiClientVerifier::builder_with_provider(roots, provider)
        .build()
        .map_err(|error| general(&error))?
        .verify_client_cert(leaf, intermediates, now)?;
    Ok(())
}

/// The key to look at, the fault of the certificate, and the next step.
fn explain(error: &rustls::Error, ca: &Path, name: &str) -> (&'static str, String, &'static str) {
    const CERT: &str = "cluster.cert";
    const ISSUE: &str = "issue a new certificate, as docs/operating/cluster.md shows";
    let rustls::Error::InvalidCertificate(error) = error else {
        return (CERT, format!("cannot be verified ({error})"), ISSUE);
    };
    match error {
        CertificateError::ExpiredContext { not_after, .. } => {
            let cause = format!("expired at {}", date(not_after.as_secs()));
            (CERT, cause, ISSUE)
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            let cause = format!("is not valid before {}", date(not_before.as_secs()));
            (CERT, cause, "check the clock of this machine")
        }
        // The second one: two authorities have the same name.
        CertificateError::UnknownIssuer | CertificateError::BadSignature => (
            "cluster.ca",
            format!("is not signed by an authority in {}", ca.display()),
            "use the authority of this cluster, and a certificate that it has issued",
        ),
        CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => (
            CERT,
            format!("lacks the DNS name {name}"),
            "correct cluster.name, or issue a certificate with that name in subjectAltName",
        ),
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => (
            CERT,
            "is not for both servers and clients".to_owned(),
            "issue it with extendedKeyUsage=serverAuth,clientAuth",
        ),
        other => (CERT, format!("is not valid for a node ({other})"), ISSUE),
    }
}

fn date(epoch_s: u64) -> humantime::Rfc3339Timestamp {
    humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(epoch_s))
}

/// Whether a certificate has names, and all of them mean the client's own machine.
fn is_only_for_loopback(certificate: &Certificate<'_>) -> bool {
    let is_own = |name: &AlternativeName<'_>| match *name {
        AlternativeName::Dns(name) => name.parse().is_ok_and(|name| is_loopback_name(&name)),
        AlternativeName::IpAddress(bytes) => {
            let v4 = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
            let address = v4.or_else(|_| <[u8; 16]>::try_from(bytes).map(IpAddr::from));
            address.is_ok_and(|address| address.is_loopback())
        }
        _ => false,
    };
    let names = certificate.alternative_names().unwrap_or_default();
    !names.is_empty() && names.iter().all(is_own)
}
