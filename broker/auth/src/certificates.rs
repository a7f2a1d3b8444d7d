//! The certificates that this node shows to clients and to other nodes, and when they expire.
//!
//! The metric, the log and `cluster status` take both the moment and the words from here.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::clock::wall_ms;
use meridian_base::reload::{self, FileStates};
use meridian_base::telemetry;
use meridian_raft::pem_mistake;
use meridian_x509::{Certificate, Validity};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::tls::{ListenerTls, ListenerTlsError};

const DAY_S: i64 = 86_400;
/// A certificate that expires within this time is warned of. One that lives for less than four
/// times as long is warned of in the last quarter of its life, because it is renewed late as a
/// rule.
const WARN_S: i64 = 21 * DAY_S;
/// Interval of the checks.
const POLL_INTERVAL: Duration = Duration::from_secs(60);

/// How near the end of a [`Validity`] is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Far,
    Soon,
    Past,
}

impl Expiry {
    fn of(validity: Validity, now_s: i64) -> Self {
        let warn_s = WARN_S.min((validity.until_s - validity.from_s) / 4);
        match validity.until_s - now_s {
            ..0 => Expiry::Past,
            left_s if left_s < warn_s => Expiry::Soon,
            _ => Expiry::Far,
        }
    }
}

/// Purpose of a certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CertificateUse {
    /// Shown to clients of a listener.
    Listener(&'static str),
    /// Shown to other nodes.
    Node,
    /// The authority of the certificates of all nodes.
    ClusterAuthority,
}

impl CertificateUse {
    /// The listener, as the metric names it.
    fn listener(self) -> &'static str {
        match self {
            CertificateUse::Listener(name) => name,
            CertificateUse::Node | CertificateUse::ClusterAuthority => "cluster",
        }
    }
}

/// A certificate as it is in force now.
#[derive(Debug, Clone)]
struct LoadedCertificate {
    role: CertificateUse,
    file: PathBuf,
    validity: Validity,
    /// The file has changed since, and is read at the next start only.
    is_replaced: bool,
}

impl LoadedCertificate {
    /// The warning for the operator: the certificate, when it expires, and the next step.
    fn warning(&self, now_s: i64) -> Option<String> {
        let when = match Expiry::of(self.validity, now_s) {
            Expiry::Far => return None,
            Expiry::Soon => format!(
                "expires in {}",
                format_duration(self.validity.until_s - now_s)
            ),
            Expiry::Past => "has expired".to_owned(),
        };
        let file = self.file.display();
        let next_step = match self.role {
            CertificateUse::Listener(_) => "replace the file; the running node reads it again",
            _ if self.is_replaced => "the file was replaced: restart this node to use the new one",
            _ => "replace the file and restart this node",
        };
        Some(match self.role {
            CertificateUse::Listener(name) => {
                format!("the certificate {file} of listeners.{name} {when}: {next_step}")
            }
            CertificateUse::Node => format!(
                "the certificate {file} of this node, which other nodes check, {when}: {next_step}"
            ),
            CertificateUse::ClusterAuthority => {
                format!("the CA certificate {file} of the cluster {when}: {next_step}")
            }
        })
    }
}

fn format_duration(left_s: i64) -> String {
    match left_s {
        ..3600 => format!("{} min", left_s / 60),
        3600..172_800 => format!("{} h", left_s / 3600),
        _ => format!("{} days", left_s / DAY_S),
    }
}

/// Certificates of the cluster, which are read once, at the start.
struct ClusterCertificates {
    certificates: [LoadedCertificate; 2],
    read: [FileStates; 2],
}

/// See the module.
#[derive(Default)]
pub struct Certificates {
    listeners: Vec<(&'static str, Arc<ListenerTls>)>,
    cluster: Option<ClusterCertificates>,
}

impl Certificates {
    /// Adds the certificates of a listener.
    pub fn add_listener(&mut self, name: &'static str, tls: Arc<ListenerTls>) {
        self.listeners.push((name, tls));
    }

    /// Adds the certificates for connections between nodes: this node's chain, and the authorities.
    ///
    /// # Errors
    /// [`ListenerTlsError`] names the file that cannot be read.
    pub fn add_cluster(&mut self, cert: &Path, authority: &Path) -> Result<(), ListenerTlsError> {
        let file_states = |file: &Path| reload::file_states(&[file.to_owned()]);
        let read = [file_states(cert), file_states(authority)];
        let chain = read_pem(cert)?;
        let authorities = read_pem(authority)?;
        let chain = parse_all(cert, &chain)?;
        let authorities = parse_all(authority, &authorities)?;
        let certificate = |role, file: &Path, validity| LoadedCertificate {
            role,
            file: file.to_owned(),
            validity,
            is_replaced: false,
        };
        // Each certificate of the chain is needed.
        let first_to_end = chain
            .iter()
            .map(|one| one.validity)
            .min_by_key(|its| its.until_s);
        // While an authority is being replaced, the file has the old one, too.
        let issuer = chain.last().map(|last| last.issuer);
        let is_issuer = |other: &&Certificate<'_>| Some(other.subject) == issuer;
        let issuers = authorities.iter().filter(is_issuer).map(|one| one.validity);
        let all = authorities.iter().map(|one| one.validity);
        let last_to_end =
            (issuers.max_by_key(|its| its.until_s)).or_else(|| all.max_by_key(|its| its.until_s));
        let (Some(own), Some(trusted)) = (first_to_end, last_to_end) else {
            return Err(unusable(cert, &"the file has no certificate in PEM format"));
        };
        self.cluster = Some(ClusterCertificates {
            certificates: [
                certificate(CertificateUse::Node, cert, own),
                certificate(CertificateUse::ClusterAuthority, authority, trusted),
            ],
            read,
        });
        Ok(())
    }

    fn all(&self) -> Vec<LoadedCertificate> {
        let listener = |(name, tls): &(&'static str, Arc<ListenerTls>)| LoadedCertificate {
            role: CertificateUse::Listener(name),
            file: tls.cert_file().to_owned(),
            validity: tls.validity(),
            is_replaced: false,
        };
        let cluster = self.cluster.iter().flat_map(|cluster| {
            let with_reads = cluster.certificates.iter().zip(&cluster.read);
            with_reads.map(|(certificate, read)| LoadedCertificate {
                is_replaced: reload::file_states(std::slice::from_ref(&certificate.file)) != *read,
                ..certificate.clone()
            })
        });
        self.listeners.iter().map(listener).chain(cluster).collect()
    }

    /// Sets the metric: for each listener, the time until its first certificate expires.
    pub fn measure(&self, now_s: i64) {
        let mut left_s: BTreeMap<&'static str, i64> = BTreeMap::new();
        for certificate in self.all() {
            let left = certificate.validity.until_s - now_s;
            let least = left_s.entry(certificate.role.listener()).or_insert(left);
            *least = left.min(*least);
        }
        for (listener, left_s) in left_s {
            telemetry::certificate_expiry(listener, left_s);
        }
    }

    /// The certificates in the form that the API lists them.
    #[must_use]
    pub fn report(&self, now_s: i64) -> Vec<CertificateReport> {
        let describe = |certificate: &LoadedCertificate| CertificateReport {
            listener: certificate.role.listener().to_owned(),
            file: certificate.file.display().to_string(),
            expires_in_s: certificate.validity.until_s - now_s,
            warning: certificate.warning(now_s),
        };
        self.all().iter().map(describe).collect()
    }
}

/// A certificate of a node.
#[derive(Debug, Clone, Serialize, Deserialize, ToSchema)]
// A doc comment would become a part of the API's schema, and could only repeat the name.
#[allow(missing_docs)]
pub struct CertificateReport {
    pub listener: String,
    pub file: String,
    pub expires_in_s: i64,
    /// Warning that the certificate has expired or will expire soon, with the next step.
    #[schema(required)]
    pub warning: Option<String>,
}

/// Logs each warning when it begins and once a day from then on.
#[derive(Default)]
pub struct ExpiryLog {
    /// By certificate, the state that was logged last, and when.
    logged: BTreeMap<(CertificateUse, PathBuf), (Expiry, i64)>,
}

impl ExpiryLog {
    /// Logs the warnings that are due.
    pub fn check(&mut self, certificates: &Certificates, now_s: i64) {
        for certificate in certificates.all() {
            let expiry = Expiry::of(certificate.validity, now_s);
            let key = (certificate.role, certificate.file.clone());
            let Some(warning) = certificate.warning(now_s) else {
                self.logged.remove(&key);
                continue;
            };
            let is_logged = (self.logged.get(&key))
                .is_some_and(|(last, at_s)| *last == expiry && now_s - at_s < DAY_S);
            if is_logged {
                continue;
            }
            self.logged.insert(key, (expiry, now_s));
            if expiry == Expiry::Past {
                tracing::error!("Certificate expired: {warning}");
            } else {
                tracing::warn!("Certificate expires soon: {warning}");
            }
        }
    }

    /// Checks the certificates at intervals, until the task ends.
    pub async fn run(mut self, certificates: Arc<Certificates>) {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            self.check(&certificates, wall_ms().div_euclid(1000));
        }
    }
}

fn read_pem(file: &Path) -> Result<Vec<CertificateDer<'static>>, ListenerTlsError> {
    let failed = |error| unusable(file, &pem_mistake(&error, "certificate"));
    let read = CertificateDer::pem_file_iter(file).map_err(failed)?;
    read.collect::<Result<_, _>>().map_err(failed)
}

fn parse_all<'a>(
    file: &Path,
    certificates: &'a [CertificateDer<'static>],
) -> Result<Vec<Certificate<'a>>, ListenerTlsError> {
    let parsed: Result<Vec<_>, _> = certificates
        .iter()
        .map(|one| Certificate::parse(one))
        .collect();
    parsed.map_err(|error| unusable(file, &error))
}

fn unusable(file: &Path, message: &dyn ToString) -> ListenerTlsError {
    ListenerTlsError::File {
        path: file.to_owned(),
        message: message.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_certificate_is_warned_of_three_weeks_ahead_or_in_the_last_quarter_of_a_short_life() {
        for (life_days, left_days, expiry) in [
            (365, 22, Expiry::Far),
            (365, 20, Expiry::Soon),
            (90, 22, Expiry::Far),
            (8, 3, Expiry::Far),
            (8, 1, Expiry::Soon),
            (365, -1, Expiry::Past),
        ] {
            let validity = Validity {
                from_s: 0,
                until_s: life_days * DAY_S,
            };
            let now_s = (life_days - left_days) * DAY_S;
            let found = Expiry::of(validity, now_s);
            assert_eq!(found, expiry, "{left_days} of {life_days} days left");
        }
    }

    #[test]
    fn a_warning_names_the_file_and_the_next_step() {
        let certificate = |role, is_replaced| LoadedCertificate {
            role,
            file: "c.pem".into(),
            validity: Validity {
                from_s: 0,
                until_s: 365 * DAY_S,
            },
            is_replaced,
        };
        let warning = |role, is_replaced, now_days: i64| {
            let certificate = certificate(role, is_replaced);
            certificate.warning(now_days * DAY_S).unwrap_or_default()
        };
        assert_eq!(warning(CertificateUse::Node, false, 300), "");
        assert_eq!(
            warning(CertificateUse::Node, false, 355),
            "the certificate c.pem of this node, which other nodes check, expires in 10 days: \
             replace the file and restart this node"
        );
        assert!(
            warning(CertificateUse::Node, true, 366).ends_with(
                "has expired: the file was replaced: restart this node to use the new one"
            )
        );
        assert!(
            warning(CertificateUse::Listener("tls"), false, 355)
                .contains("of listeners.tls expires")
        );
    }
}
