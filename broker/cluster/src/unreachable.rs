//! The reason why another node does not answer, and the next step.
//!
//! The node that is refused and the nodes that refuse it both use these texts, so they name nodes
//! by their numbers.

use meridian_base::problems::Remedy;
use meridian_core::call::CallError;
use meridian_proto::NodeId;
use meridian_raft::DIALLED_ITSELF;

use super::node_status::WaitReport;
use super::requests::STARTING;

/// The next step for a link that works in one direction only.
pub(super) const ONE_WAY_STEP: &str = "open the firewall for this direction; if the node has another address or port \
                                       now, write it into its cluster.advertise and into cluster.seeds of all nodes, and \
                                       restart them; if its machine was copied, stop the copy";

/// The cause why a node does not answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UnreachableCause {
    /// The certificate that it shows has expired.
    ItsCertificateExpired,
    /// It does not accept the certificate of the node that asks, because that has expired.
    OwnCertificateExpired,
    /// The CA of the node that asks has not signed its certificate.
    ItsCertificateUnsigned,
    /// Its CA has not signed the certificate of the node that asks.
    OwnCertificateUnsigned,
    /// A certificate lacks the name of the cluster.
    CertificateName,
    /// A certificate is refused for another reason.
    Certificate,
    /// Only one of the two nodes uses TLS, or another program has the address.
    OtherProtocol,
    /// It belongs to a cluster with another name.
    OtherName,
    /// It belongs to another cluster with the same name.
    OtherCluster,
    /// Two processes run with the number of one node.
    Twin,
    /// Another node of the cluster has its address.
    WrongNode,
    /// It refuses the node that asks for another reason, which it names.
    Refused,
    /// It reads its data, or waits to be taken into the cluster.
    Starting,
    /// Its process does not run.
    NotRunning,
    /// Nothing answers at its address.
    Silent,
}

/// Parts of the errors of TLS, of the system and of the handshake. The first match counts.
const CAUSES: [(&str, UnreachableCause); 20] = [
    (
        "alert: CertificateExpired",
        UnreachableCause::OwnCertificateExpired,
    ),
    (
        "certificate expired",
        UnreachableCause::ItsCertificateExpired,
    ),
    ("UnknownIssuer", UnreachableCause::ItsCertificateUnsigned),
    ("alert: UnknownCA", UnreachableCause::OwnCertificateUnsigned),
    // Two authorities with the same name.
    ("BadSignature", UnreachableCause::ItsCertificateUnsigned),
    (
        "alert: DecryptError",
        UnreachableCause::OwnCertificateUnsigned,
    ),
    ("not valid for name", UnreachableCause::CertificateName),
    ("certificate", UnreachableCause::Certificate),
    ("received fatal alert", UnreachableCause::Certificate),
    ("received corrupt message", UnreachableCause::OtherProtocol),
    ("bytes; the limit is", UnreachableCause::OtherProtocol),
    (
        "different clusters with the name",
        UnreachableCause::OtherCluster,
    ),
    ("different clusters", UnreachableCause::OtherName),
    ("each node needs its own id", UnreachableCause::Twin),
    ("the address belongs to node", UnreachableCause::WrongNode),
    (DIALLED_ITSELF, UnreachableCause::WrongNode),
    (STARTING, UnreachableCause::Starting),
    ("has no data yet", UnreachableCause::Starting),
    ("refused this node", UnreachableCause::Refused),
    ("Connection refused", UnreachableCause::NotRunning),
];

impl UnreachableCause {
    /// Finds the cause in the transport's error text.
    pub(super) fn of(reason: &str) -> UnreachableCause {
        let found = CAUSES.iter().find(|(part, _)| reason.contains(part));
        found.map_or(UnreachableCause::Silent, |(_, cause)| *cause)
    }

    /// Whether a process runs at the address, and will not work with the node that asks.
    pub(super) fn is_refusal(self) -> bool {
        !matches!(
            self,
            UnreachableCause::Starting | UnreachableCause::NotRunning | UnreachableCause::Silent
        )
    }

    /// Adds the setting that is wrong to the `failure` of node `own` to reach node `other`.
    pub(super) fn explain(self, own: NodeId, other: NodeId, failure: &str) -> String {
        let setting = match self {
            UnreachableCause::ItsCertificateExpired => {
                format!("cluster.cert of node {other} has expired")
            }
            UnreachableCause::OwnCertificateExpired => {
                format!("cluster.cert of node {own} has expired")
            }
            UnreachableCause::ItsCertificateUnsigned => {
                format!("cluster.ca of node {own} has not signed cluster.cert of node {other}")
            }
            UnreachableCause::OwnCertificateUnsigned => {
                format!("cluster.ca of node {other} has not signed cluster.cert of node {own}")
            }
            UnreachableCause::CertificateName => {
                format!("cluster.cert of node {other} does not fit cluster.name of node {own}")
            }
            _ => return failure.to_owned(),
        };
        format!("{setting}: {failure}")
    }

    pub(super) fn code(self) -> &'static str {
        match self {
            UnreachableCause::ItsCertificateExpired => "certificate_expired",
            UnreachableCause::OwnCertificateExpired => "own_certificate_expired",
            UnreachableCause::WrongNode => "wrong_node",
            UnreachableCause::Starting => "starting",
            UnreachableCause::NotRunning => "not_running",
            UnreachableCause::Silent => "silent",
            _ => "refused",
        }
    }

    pub(super) fn next_step(self) -> &'static str {
        match self {
            UnreachableCause::ItsCertificateExpired | UnreachableCause::OwnCertificateExpired => {
                "replace cluster.cert on each node whose certificate has expired, and restart that node"
            }
            UnreachableCause::ItsCertificateUnsigned | UnreachableCause::OwnCertificateUnsigned => {
                "give all nodes the same cluster.ca, and each one a cluster.cert that this authority has signed; restart \
                 the nodes whose files have changed"
            }
            UnreachableCause::CertificateName => {
                "give all nodes the same cluster.name, and each one a cluster.cert with the DNS name NAME.meridian; \
                 restart the nodes whose files have changed"
            }
            UnreachableCause::Certificate => {
                "check the clocks of both machines, and run `meridian config check` on them; replace the cluster.cert \
                 that is wrong, and restart its node"
            }
            UnreachableCause::OtherProtocol => {
                "set cluster.cert, cluster.key and cluster.ca on all nodes or on none, and check that the address is that \
                 of cluster.bind; restart the nodes whose files have changed"
            }
            UnreachableCause::OtherName => {
                "give all nodes the same cluster.name; if the address belongs to another cluster now, write the present \
                 addresses into cluster.seeds; restart the nodes whose files have changed"
            }
            UnreachableCause::OtherCluster => {
                "two clusters have this name, and their data cannot be merged: keep the one that serves the clients. Stop \
                 each node of the other one, move its data directory away, and start it with its own node.id and with \
                 the nodes of the kept cluster in cluster.seeds (docs/operating/troubleshooting.md, \"Two clusters with one name\")"
            }
            UnreachableCause::Twin => {
                "two processes run as one node: if a machine was copied, stop the copy; start a new node with its own \
                 node.id and an empty data directory"
            }
            UnreachableCause::WrongNode => {
                "if the node has another address now, write it into its cluster.advertise and into cluster.seeds of all \
                 nodes, and restart them"
            }
            UnreachableCause::Refused => {
                "remove the cause that the reason names; the nodes keep their data, and try again"
            }
            UnreachableCause::Starting => {
                "wait until it has started; its log has the reason if it waits"
            }
            UnreachableCause::NotRunning => "start it again",
            UnreachableCause::Silent => {
                "start its machine, or repair the network between the nodes"
            }
        }
    }
}

/// Whether a request has failed because no node runs at the address, or none can be reached.
pub(super) fn is_unreachable(reason: &str) -> bool {
    matches!(
        UnreachableCause::of(reason),
        UnreachableCause::NotRunning | UnreachableCause::Silent
    )
}

/// The next step for a node without data, if `reasons` show that a setting keeps it from its seeds.
pub(super) fn step_for_refusal(reasons: &str) -> Option<&'static str> {
    let cause = UnreachableCause::of(reasons);
    (cause.is_refusal() && cause != UnreachableCause::Refused).then(|| cause.next_step())
}

/// Whether a call to `address` has failed because no node answers there.
pub(super) fn finds_no_node(error: &CallError, address: &str) -> bool {
    matches!(error, CallError::Transport(_)) && is_unreachable(&error.reason_at(address))
}

/// Describes a node that has no data and is in no cluster. Once it `waits`, it reports the reason.
pub(super) fn without_data(waits: Option<&WaitReport>) -> Remedy {
    let cause = UnreachableCause::Starting;
    Remedy {
        code: cause.code().to_owned(),
        reason: waits.map_or(STARTING, |waits| &waits.reason).to_owned(),
        next_step: waits
            .map_or(cause.next_step(), |waits| &waits.next_step)
            .to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_data_reports_what_it_waits_for() {
        let waits = WaitReport {
            reason: "n:1 is silent".to_owned(),
            next_step: "start n:1".to_owned(),
        };
        let result = without_data(Some(&waits));
        assert_eq!(
            [result.code, result.reason, result.next_step],
            ["starting", "n:1 is silent", "start n:1"]
        );
        assert_eq!(without_data(None).reason, STARTING);
    }

    #[test]
    fn the_cause_is_found_in_the_words_of_tls_and_of_the_system() {
        for (reason, cause) in [
            (
                "the request was not handled: 10.0.0.2:7883: invalid peer certificate: certificate expired: \
                 verification time 1766261000 (UNIX), but certificate is not valid after 1766260000 (1000 seconds ago)",
                UnreachableCause::ItsCertificateExpired,
            ),
            (
                "the request was not handled: received fatal alert: CertificateExpired",
                UnreachableCause::OwnCertificateExpired,
            ),
            (STARTING, UnreachableCause::Starting),
            (
                "Connection refused (os error 111)",
                UnreachableCause::NotRunning,
            ),
            (
                "the other node refused this node: the nodes belong to different clusters",
                UnreachableCause::OtherName,
            ),
            (
                "the other node refused this node: it is too old",
                UnreachableCause::Refused,
            ),
            (
                "invalid peer certificate: UnknownIssuer",
                UnreachableCause::ItsCertificateUnsigned,
            ),
            (
                "received fatal alert: UnknownCA",
                UnreachableCause::OwnCertificateUnsigned,
            ),
            (
                "received fatal alert: BadCertificate",
                UnreachableCause::Certificate,
            ),
            (
                "a message has 352518912 bytes; the limit is 4096",
                UnreachableCause::OtherProtocol,
            ),
            ("No route to host (os error 113)", UnreachableCause::Silent),
            ("no answer", UnreachableCause::Silent),
        ] {
            assert_eq!(UnreachableCause::of(reason), cause, "{reason}");
        }
    }
}
