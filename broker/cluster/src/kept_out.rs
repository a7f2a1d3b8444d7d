//! The true reason why this node has no leader: the others refuse it, do not reach it, or are away.
//!
//! `failures of the transport, links ─► **kept out** ─► start, readiness`. A node that is kept out
//! looks to itself like the survivor of a lost majority. But its cluster may serve, and `cluster
//! recover` would make a second one. So that command is named only if no node with data answers.

use meridian_proto::NodeId;
use meridian_raft::{CertificateFault, GroupStatus, PeerStatus};

use super::links::{Links, has_majority};
use super::not_ready::{NO_MAJORITY, NotReady};
use super::unreachable::UnreachableCause;

/// The next step if no other node with data answers.
const NONE_ANSWERS: &str = "start the other nodes, or write their present addresses into cluster.seeds; only if most of \
                            them are lost for good: `meridian cluster recover`";

/// The reason why this node cannot serve, if that is a refusal or a one-way link. `waiting`
/// are the groups that it waits for.
pub(super) fn kept_out(links: &Links, waiting: &[&str]) -> Option<NotReady> {
    let peers = links.groups.transport.peers();
    let waiting = waiting.iter();
    let groups: Vec<_> = waiting
        .filter_map(|name| links.groups.status(name))
        .collect();
    let is_needed =
        |peer: &&PeerStatus| (groups.iter()).any(|group| needs(links, group, peer.node, &peers));
    let needed: Vec<&PeerStatus> = peers.iter().filter(is_needed).collect();
    if needed.is_empty() {
        return None;
    }
    let is_alone = !peers.iter().any(|peer| peer.connected);
    let own = is_alone.then(|| links.groups.transport.certificate_fault());
    let own = own
        .flatten()
        .map(|fault| own_fault(links.groups.id, &fault));
    let refusals = needed
        .iter()
        .filter_map(|peer| refusal(links.groups.id, peer));
    let (causes, reasons): (Vec<UnreachableCause>, Vec<String>) =
        own.into_iter().chain(refusals).unzip();
    if let Some(cause) = causes.first() {
        return Some(NotReady::Refused {
            reasons,
            next_step: cause.next_step(),
        });
    }
    let links = needed.iter().filter_map(|peer| links.one_way_link(peer));
    let links: Vec<String> = links.map(|link| link.reason()).collect();
    (!links.is_empty()).then_some(NotReady::OneWay { links })
}

/// Whether this node lacks the link to `other`, and needs it for `group`.
fn needs(links: &Links, group: &GroupStatus, other: NodeId, peers: &[PeerStatus]) -> bool {
    // A node that has just joined does not know the voters yet.
    let may_vote = group.voters.is_empty() || group.voters.contains_key(&other);
    let lacks_voters = !has_majority(group, |id| links.is_linked(id, peers));
    !links.is_linked(other, peers) && (group.leader == Some(other) || may_vote && lacks_voters)
}

fn own_fault(own: NodeId, fault: &CertificateFault) -> (UnreachableCause, String) {
    let cause = match fault {
        CertificateFault::Expired { .. } => UnreachableCause::OwnCertificateExpired,
        CertificateFault::NotValidYet { .. } => UnreachableCause::Certificate,
        CertificateFault::NotSigned { .. } => UnreachableCause::OwnCertificateUnsigned,
        CertificateFault::LacksName { .. } => UnreachableCause::CertificateName,
    };
    (cause, format!("on node {own}, {fault}"))
}

/// The refusal between node `own` and `peer`, if there is one.
fn refusal(own: NodeId, peer: &PeerStatus) -> Option<(UnreachableCause, String)> {
    let failure = peer.failure.as_deref()?;
    let cause = UnreachableCause::of(failure);
    let reason = cause.explain(own, peer.node, failure);
    let reason = format!("node {} at {}: {reason}", peer.node, peer.addr);
    cause.is_refusal().then_some((cause, reason))
}

/// The reason and the next step for a start that waits for other nodes, with this `effect`.
#[must_use]
pub fn absent_nodes(effect: &str, peers: &[PeerStatus]) -> (String, &'static str) {
    let is_gone = |peer: &PeerStatus| {
        let cause = peer.failure.as_deref().map(UnreachableCause::of);
        !peer.calls && cause.is_some_and(|cause| !cause.is_refusal())
    };
    let failures = peers.iter().filter_map(|peer| {
        let failure = peer.failure.as_ref()?;
        Some(format!("; node {} at {}: {failure}", peer.node, peer.addr))
    });
    let reason = format!("{effect}{}", failures.collect::<String>());
    let none_answers = !peers.is_empty() && peers.iter().all(is_gone);
    let next_step = if none_answers {
        NONE_ANSWERS
    } else {
        NO_MAJORITY
    };
    (reason, next_step)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recover_is_named_only_if_no_node_with_data_answers() {
        let peer = |connected, calls, failure: Option<&str>| PeerStatus {
            node: NodeId(2),
            addr: "n:2".to_owned(),
            connected,
            calls,
            failure: failure.map(str::to_owned),
            heard: None,
        };
        let fails = |failure| peer(false, false, Some(failure));
        let empty =
            "the other node refused this node: node 2 has no data yet, and is in no cluster";
        for (other, names_recover) in [
            (fails("Connection refused (os error 111)"), true),
            (fails(empty), true),
            (fails("invalid peer certificate: UnknownIssuer"), false),
            (peer(false, true, Some("timed out")), false),
            (peer(true, false, None), false),
            (peer(false, false, None), false),
        ] {
            let (reason, next_step) = absent_nodes("no leader", &[fails("timed out"), other]);
            assert_eq!(next_step.contains("recover"), names_recover, "{reason}");
            assert!(reason.starts_with("no leader; node 2 at n:2: timed out"));
        }
    }
}
