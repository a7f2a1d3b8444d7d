//! Whether this node can serve clients.
//!
//! Each client needs the meta group and the default shards. A region's shard without a majority
//! lacks on all nodes alike, so it makes none of them unready.

mod isolation;
mod outages;

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_base::startup::REACH_TIMEOUT;
use meridian_core::peers::received_within;
use meridian_core::router::MoveStage;
use meridian_core::session::Registry;
use meridian_core::shards::Shard;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::NodeId;
use meridian_raft::{GroupStatus, PeerStatus, SpaceLevel};
use meridian_shard::META_GROUP;
use tokio::sync::watch;

use super::copies::is_session_shard;
use super::forks::{ForkedGroup, forked_groups};
use super::groups::LocalGroups;
use super::kept_out::kept_out;
use super::links::Links;
use super::not_ready::NotReady;
use super::regions::RegionShards;
use super::removal::Membership;
use super::standby::Standby;

/// How long a leader may be without a majority before the node reports that it waits for one.
pub const QUORUM_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval at which changes of the readiness are logged.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between two checks whether one-way links keep this node from serving.
const LINKS_INTERVAL: Duration = Duration::from_millis(500);
/// How long the leaders may take to move, before a node that cannot serve disconnects its clients.
const LEADER_TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a probe waits for a new leader. Kubernetes gives a probe 1 s by default.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
const PROBE_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Reads the parts on which the readiness of this node depends, and changes none of them.
pub struct Readiness {
    pub(super) groups: Arc<LocalGroups>,
    pub(super) links: Arc<Links>,
    pub(super) membership: Arc<Membership>,
    pub(super) regions: Arc<RegionShards>,
    pub(super) standby: Arc<Standby>,
}

impl Readiness {
    /// A leader without an answer from a majority for long, or one that sends nothing, may have
    /// been deposed.
    fn is_led(&self, status: &GroupStatus, peers: &[PeerStatus]) -> bool {
        match status.leader {
            _ if status.refused_leader.is_some() => false,
            Some(leader) if leader == self.groups.id => {
                status.quorum_acked.is_some_and(|ago| ago < QUORUM_TIMEOUT)
            }
            // Commands go to the leader over one connection, and entries come over the other one.
            Some(leader) if self.links.half.is_one_way(leader) => false,
            Some(leader) => {
                let mut peers = peers.iter();
                peers.any(|peer| peer.node == leader && received_within(peer, QUORUM_TIMEOUT))
            }
            None => false,
        }
    }

    /// The groups that cannot serve now, as this node sees it.
    #[must_use]
    pub fn waiting_for(&self) -> Vec<&str> {
        let peers = self.groups.transport.peers();
        let is_led = |status: &GroupStatus| self.is_led(status, &peers);
        let meta = (!is_led(&self.groups.meta.group().status())).then_some(META_GROUP);
        let waits = |shard: &&Shard| {
            // It is being removed.
            if shard.outline().is_closed() {
                return false;
            }
            let status = self.groups.shard_status(shard);
            let is_current = match shard.has_replica() {
                true => shard.leading.has_caught_up(),
                false => shard.is_known(),
            };
            let has_settings = || shard.leading.leads() && self.regions.has_settings(shard);
            !is_led(&status)
                || shard.is_down()
                || shard.is_isolated()
                || !is_current
                || status.leader == Some(self.groups.id) && !has_settings()
        };
        let shards = self
            .groups
            .shards
            .iter()
            .filter(waits)
            .map(|shard| shard.name.as_str());
        // A replica that lags behind the move of a region does not know where its clients' sessions
        // are.
        let map = self.groups.shards.map();
        let is_behind = |shard: &&Shard| map.stage(&shard.name) != Some(MoveStage::Routed);
        let unrouted = self.regions.unrouted();
        let settled = unrouted.iter().filter(|region| region.settled);
        let settled = settled
            .filter_map(|region| self.groups.shards.named(&region.name))
            .filter(is_behind)
            .map(|shard| shard.name.as_str());
        meta.into_iter().chain(shards).chain(settled).collect()
    }

    /// The groups for which a start waits: all that cannot serve, except the shards that are down.
    #[must_use]
    pub fn lacking_groups(&self) -> Vec<&str> {
        self.lacking_except(Shard::is_down)
    }

    /// Lets the other nodes hand leaderships to this one, as soon as it lacks no group. A long
    /// start returns before that, so that operators can reach the API.
    pub async fn announce_started(self: Arc<Self>) {
        while !self.lacking_groups().is_empty() {
            runtime::sleep_interval(POLL_INTERVAL).await;
        }
        self.links.vitals.announce_started();
    }

    /// Whether another node would serve the clients of a shard no better than this one.
    fn lacks_everywhere(&self, shard: &Shard) -> bool {
        let (status, peers) = (
            self.groups.shard_status(shard),
            self.groups.transport.peers(),
        );
        // At the end of an outage, all nodes catch up at the same time.
        let is_common = !self.is_led(&status, &peers) || shard.remote.outage_count() > 0;
        let kept_out = kept_out(&self.links, &[shard.name.as_str()]);
        is_common
            && !is_session_shard(&shard.name)
            && !matches!(kept_out, Some(NotReady::OneWay { .. }))
    }

    /// The groups that cannot serve, unless all of them are excused. Then the meta group until
    /// this node has its users and access rules.
    fn lacking_except(&self, is_excused: impl Fn(&Shard) -> bool) -> Vec<&str> {
        let mut groups = self.waiting_for();
        if (groups.iter()).all(|name| self.groups.shards.named(name).is_some_and(&is_excused)) {
            groups.clear();
        }
        if groups.is_empty() && !self.groups.meta.has_caught_up() {
            groups.push(META_GROUP);
        }
        groups
    }

    /// The reason why this node is not ready; `None` if it is. Of several, the one that the next
    /// step depends on.
    #[must_use]
    pub fn not_ready(&self) -> Option<NotReady> {
        self.not_ready_except(|shard| self.lacks_everywhere(shard))
    }

    /// The same if each shard counts, as it must before the next node is stopped.
    #[must_use]
    pub fn not_strictly_ready(&self) -> Option<NotReady> {
        self.not_ready_except(|_| false)
    }

    /// The result of [`Readiness::not_ready`] for a load balancer or a warning. While a leadership
    /// is transferred, all nodes lack that leader for a moment, and the probe waits as clients do.
    pub async fn probe(&self) -> Option<NotReady> {
        let mut not_ready = None;
        let deadline = runtime::now() + PROBE_TIMEOUT;
        let _is_settled = runtime::poll_until(deadline, PROBE_POLL_INTERVAL, || {
            not_ready = self.not_ready();
            !matches!(not_ready, Some(NotReady::NoLeader { .. }))
        })
        .await;
        not_ready
    }

    fn not_ready_except(&self, is_excused: impl Fn(&Shard) -> bool) -> Option<NotReady> {
        let space = self.links.vitals.space();
        if self.membership.is_removed() {
            return Some(NotReady::Removed);
        }
        if space.is_lost() {
            return Some(NotReady::DataLost);
        }
        let groups = self.forked_groups();
        if !groups.is_empty() {
            return Some(NotReady::Forked { groups });
        }
        if self.regions.references.is_leaving() {
            return Some(NotReady::Leaving);
        }
        if self.groups.meta.is_draining() {
            return Some(NotReady::Draining);
        }
        if space.level() == SpaceLevel::Exhausted {
            return Some(NotReady::DiskFull {
                free: space.free(),
                min_free: space.min_free(),
            });
        }
        if self.groups.meta.is_standby() {
            let lag = self.standby.lag();
            // The region that keeps this node out is not lost, and needs no successor.
            return Some(self.kept_out().unwrap_or(NotReady::Standby { lag }));
        }
        let lacking = self.lacking_except(is_excused);
        if lacking.is_empty() {
            return None;
        }
        let mut groups: Vec<String> = lacking.iter().map(ToString::to_string).collect();
        let has_failed = |name: &String| self.groups.status(name).is_some_and(|it| it.has_failed);
        if groups.iter().any(has_failed) {
            groups.retain(has_failed);
            return Some(NotReady::Failed { groups });
        }
        let known = self.kept_out().or_else(|| self.catching_up(&lacking));
        Some(known.unwrap_or(NotReady::NoLeader { groups }))
    }

    /// The reason why `groups` cannot serve here, if this node only has to apply their logs.
    #[must_use]
    pub fn catching_up(&self, groups: &[&str]) -> Option<NotReady> {
        let peers = self.groups.transport.peers();
        let is_behind = |shard: &Shard| {
            shard.has_replica()
                && !shard.leading.has_caught_up()
                && !shard.is_down()
                && self.is_led(&self.groups.shard_status(shard), &peers)
        };
        let are_behind = |name: &&str| self.groups.shards.named(name).is_some_and(is_behind);
        (!groups.is_empty() && groups.iter().all(are_behind)).then(|| NotReady::CatchingUp {
            shards: groups.iter().map(ToString::to_string).collect(),
        })
    }

    /// Whether a group of this node can have no leader before other nodes are started: half of its
    /// voters or more cannot be reached.
    #[must_use]
    pub fn lacks_nodes(&self) -> bool {
        let peers = self.groups.transport.peers();
        let mut groups = self.groups.names().into_iter();
        groups.any(|name| self.lacks_voters(&name, &peers, REACH_TIMEOUT))
    }

    /// Whether half of the voters of a group or more have sent nothing for `silence`.
    fn lacks_voters(&self, group: &str, peers: &[PeerStatus], silence: Duration) -> bool {
        let is_reached = |id: &&NodeId| {
            let mut peers = peers.iter();
            **id == self.groups.id
                || peers.any(|peer| peer.node == **id && received_within(peer, silence))
        };
        let voters = self.voters(group);
        // A node that has just joined does not know them yet.
        !voters.is_empty() && 2 * voters.iter().filter(is_reached).count() <= voters.len()
    }

    /// The voters of a group. Without a replica and a report, they are likely those of the rule.
    fn voters(&self, group: &str) -> Vec<NodeId> {
        let shard = self.groups.shards.named(group);
        if shard.is_some_and(|shard| !shard.has_replica() && shard.remote.report().is_none()) {
            let meta = self.groups.meta.lock();
            return self.regions.placer.wanted_voters(&meta, group);
        }
        let status = self.groups.status(group).unwrap_or_default();
        status.voters.into_keys().collect()
    }

    /// The reason why this node cannot serve, if that is a refusal or a one-way link.
    pub fn kept_out(&self) -> Option<NotReady> {
        kept_out(&self.links, &self.waiting_for())
    }

    /// The groups that cannot serve here, because other nodes have other entries.
    pub fn forked_groups(&self) -> Vec<ForkedGroup> {
        forked_groups(&self.links)
    }
}

/// Ends the connections of clients if one-way links have kept this node from serving `since` long
/// enough. Subscribers would otherwise stay, and receive nothing. Returns the new `since`.
fn redirect_clients(
    readiness: &Readiness,
    registry: &Registry,
    since: Option<Instant>,
) -> Option<Instant> {
    if readiness.links.half.one_way().is_empty()
        || !matches!(readiness.kept_out(), Some(NotReady::OneWay { .. }))
    {
        return None;
    }
    let since = since.unwrap_or_else(runtime::now);
    if runtime::since(since) > LEADER_TRANSFER_TIMEOUT {
        for session in registry.all() {
            session.end(ReasonCode::ServerShuttingDown);
        }
    }
    Some(since)
}

/// Sends the clients away while one-way links keep this node from serving, until `stop` is set.
pub async fn run_kept_out(
    readiness: Arc<Readiness>,
    registry: Arc<Registry>,
    mut stop: watch::Receiver<bool>,
) {
    let mut since = None;
    while !*stop.borrow() {
        since = redirect_clients(&readiness, &registry, since);
        tokio::select! {
            () = runtime::sleep_interval(LINKS_INTERVAL) => {}
            _ = stop.changed() => {}
        }
    }
}

/// Logs whenever the readiness of the node changes, until `stop` is set.
pub async fn run(readiness: Arc<Readiness>, mut stop: watch::Receiver<bool>) {
    let mut logged: Option<NotReady> = None;
    while !*stop.borrow() {
        let now = tokio::select! {
            biased;
            _ = stop.changed() => return,
            now = readiness.probe() => now,
        };
        let kind = |state: &NotReady| (state.code(), state.next_step());
        if now.as_ref().map(kind) != logged.as_ref().map(kind) {
            match &now {
                Some(NotReady::Standby { .. }) => {
                    tracing::info!("This node stands by: another site serves the clients");
                }
                Some(not_ready) => tracing::warn!(
                    reason = not_ready.reason(),
                    next_step = not_ready.next_step(),
                    "This node is not ready"
                ),
                None => tracing::info!("This node is ready again"),
            }
            logged = now;
        }
        tokio::select! {
            () = runtime::sleep_interval(POLL_INTERVAL) => {}
            _ = stop.changed() => {}
        }
    }
}
