//! Links to other nodes that work in one direction only, for example through a firewall.
//!
//! `connections of the transport ─► **links** ─► preferred leaders (members), readiness, status`.
//! Each node sends its requests over the connection that it has opened. So neither end of such a
//! link can lead a group for the other one, and both leave the leadership to other nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_proto::NodeId;
use meridian_raft::{GroupStatus, PeerStatus};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::groups::LocalGroups;
use super::node_report::OneWayReport;
use super::removal::Membership;
use super::requests::ReportCall;
use super::unreachable::{ONE_WAY_STEP, is_unreachable};
use super::vitals::Vitals;

/// Interval between two checks.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A link counts as one-way after this time with one connection. After a start or an outage, the
/// two connections are opened up to 3 s apart.
const ONE_WAY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long another node may take to report its status.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The links of this node that have one connection only, by the other node.
#[derive(Default)]
pub(super) struct HalfLinks(Mutex<BTreeMap<NodeId, HalfLink>>);

struct HalfLink {
    since: Instant,
    is_lasting: bool,
    /// The nodes that the other node is connected to. Empty if this node cannot ask it.
    connected_to: Vec<NodeId>,
}

impl HalfLinks {
    pub(super) fn is_one_way(&self, other: NodeId) -> bool {
        (self.0.lock().get(&other)).is_some_and(|link| link.is_lasting)
    }

    /// The nodes with which this one has a one-way link.
    pub(super) fn one_way(&self) -> Vec<NodeId> {
        let links = self.0.lock();
        let lasting = links.iter().filter(|(_, link)| link.is_lasting);
        lasting.map(|(other, _)| *other).collect()
    }

    /// Replaces the links by those `found` at `now`.
    fn update(&self, found: Vec<(NodeId, Vec<NodeId>)>, now: Instant) {
        let mut links = self.0.lock();
        let before = std::mem::take(&mut *links);
        for (other, connected_to) in found {
            let since = before.get(&other).map_or(now, |link| link.since);
            let link = HalfLink {
                since,
                is_lasting: now.saturating_duration_since(since) >= ONE_WAY_TIMEOUT,
                connected_to,
            };
            links.insert(other, link);
        }
    }
}

/// Node `from` cannot open a connection to node `to`, although the reverse works.
pub(super) struct OneWay {
    from: NodeId,
    to: NodeId,
    /// The address that node `from` has for node `to`.
    address: String,
    /// The error of node `from`, if that is this node.
    failure: Option<String>,
}

impl OneWay {
    pub(super) fn reason(&self) -> String {
        let OneWay {
            from, to, address, ..
        } = self;
        let failure = self.failure.as_ref().map(|failure| format!(" ({failure})"));
        format!(
            "node {from} cannot connect to node {to} at {address}{}, although node {to} connects to node {from}",
            failure.unwrap_or_default()
        )
    }

    fn report(&self) -> OneWayReport {
        OneWayReport {
            from: self.from,
            to: self.to,
            reason: self.reason(),
            next_step: ONE_WAY_STEP.to_owned(),
        }
    }
}

/// The links of this node to the others.
pub struct Links {
    pub(super) groups: Arc<LocalGroups>,
    pub(super) vitals: Arc<Vitals>,
    pub(super) half: HalfLinks,
}

impl Links {
    /// The link to `peer`, if it is one-way.
    pub(super) fn one_way_link(&self, peer: &PeerStatus) -> Option<OneWay> {
        if peer.connected == peer.calls || !self.half.is_one_way(peer.node) {
            return None;
        }
        if peer.calls {
            return Some(OneWay {
                from: self.groups.id,
                to: peer.node,
                address: peer.addr.clone(),
                failure: peer.failure.clone(),
            });
        }
        let known =
            (self.groups.meta.lock().nodes().get(&self.groups.id)).map(|own| own.address.clone());
        Some(OneWay {
            from: peer.node,
            to: self.groups.id,
            address: known.unwrap_or_else(|| self.groups.transport.advertise().to_owned()),
            failure: None,
        })
    }

    /// The one-way links of this node, for its status.
    pub(super) fn one_way_links(&self) -> Vec<OneWayReport> {
        let peers = self.groups.transport.peers();
        let links = peers.iter().filter_map(|peer| self.one_way_link(peer));
        links.map(|link| link.report()).collect()
    }

    /// The number of one-way links of each node that has any, as far as this node knows.
    pub(super) fn one_way_counts(&self) -> BTreeMap<NodeId, usize> {
        let mut counts = self.vitals.one_way_counts();
        let others = self.half.one_way();
        if !others.is_empty() {
            counts.insert(self.groups.id, others.len());
        }
        // Reports do not come over a link that is closed towards this node.
        for other in others {
            counts.entry(other).or_insert(1);
        }
        counts
    }

    /// Whether node `to`, which cannot connect to this leader, is a better leader for its group: it
    /// has fewer one-way links, and is connected to a majority of the voters.
    pub(super) fn is_better_linked(&self, to: NodeId, group: &GroupStatus) -> bool {
        let counts = self.one_way_counts();
        let links = self.half.0.lock();
        links.get(&to).is_some_and(|link| {
            let is_reached = |id: NodeId| id == to || link.connected_to.contains(&id);
            counts.get(&to) < counts.get(&self.groups.id) && has_majority(group, is_reached)
        })
    }

    /// Whether this node and `other`, one of `peers`, can send requests to each other.
    pub(super) fn is_linked(&self, other: NodeId, peers: &[PeerStatus]) -> bool {
        let mut peers = peers.iter();
        other == self.groups.id
            || peers.any(|peer| peer.node == other && peer.connected && peer.calls)
    }

    /// Returns `peer`, with the nodes that it is connected to, if the link to it lacks one
    /// connection for no other known reason.
    async fn half_link(&self, peer: &PeerStatus) -> Option<(NodeId, Vec<NodeId>)> {
        if peer.connected == peer.calls {
            return None;
        }
        if peer.calls {
            // A refusal has its own reason.
            let is_silent = peer.failure.as_deref().is_none_or(is_unreachable);
            return is_silent.then(|| (peer.node, Vec::new()));
        }
        // A node that still reads its data opens no connections, and has no status.
        let peers = &self.groups.peers;
        let report = peers.call(peer.node, ReportCall, ANSWER_TIMEOUT).await;
        Some((peer.node, report.ok()?.connected_to))
    }
}

/// Whether more than half of the voters of `group` count.
pub(super) fn has_majority(group: &GroupStatus, counts: impl Fn(NodeId) -> bool) -> bool {
    2 * group.voters.keys().filter(|id| counts(**id)).count() > group.voters.len()
}

/// Watches the links, and logs their changes, until `stop` is set.
pub async fn run(links: Arc<Links>, membership: Arc<Membership>, mut stop: watch::Receiver<bool>) {
    let mut logged = BTreeSet::new();
    while !*stop.borrow() {
        let peers = links.groups.transport.peers();
        let asked = peers.iter().filter(|_| !membership.is_removed());
        let found = join_all(asked.map(|peer| links.half_link(peer))).await;
        let found = found.into_iter().flatten().collect();
        links.half.update(found, runtime::now());
        for peer in &peers {
            match links.one_way_link(peer) {
                Some(link) if logged.insert(peer.node) => tracing::warn!(
                    reason = link.reason(),
                    next_step = ONE_WAY_STEP,
                    "The link to another node works in one direction only"
                ),
                None if peer.connected && peer.calls && logged.remove(&peer.node) => {
                    let peer = peer.node.0;
                    tracing::info!(peer, "The link to another node works in both directions");
                }
                Some(_) | None => {}
            }
        }
        tokio::select! {
            () = runtime::sleep_interval(POLL_INTERVAL) => {}
            _ = stop.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_one_way_when_it_has_lacked_a_connection_without_a_break() {
        let (links, start) = (HalfLinks::default(), Instant::now());
        let after = |seconds, others: &[u64]| {
            let found = others.iter().map(|id| (NodeId(*id), Vec::new()));
            links.update(found.collect(), start + Duration::from_secs(seconds));
            links.one_way()
        };
        assert_eq!(after(0, &[2, 3]), []);
        assert_eq!(after(2, &[2]), []);
        assert_eq!(after(5, &[2, 3]), [NodeId(2)]);
        assert_eq!(after(9, &[3]), [NodeId(3)]);
    }
}
