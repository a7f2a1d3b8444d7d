//! Decides which shards of regions are down, so that work for other regions stops waiting for them.
//!
//! `leaders, other nodes ─► **outages** ─► Shard::is_down`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_core::peers::received_within;
use meridian_core::router::ShardIndex;
use meridian_core::shards::Shard;
use meridian_raft::PeerStatus;

use super::{POLL_INTERVAL, QUORUM_TIMEOUT, Readiness};
use crate::copies::is_session_shard;

/// A shard whose voters are silent is down after this time without a leader.
const SILENT_VOTERS_DELAY: Duration = Duration::from_secs(1);
/// Any other shard is down after this time. Until then, its voters may be electing a leader.
const ELECTION_DELAY: Duration = Duration::from_secs(10);
/// Interval between two checks while a shard has no leader.
const OUTAGE_INTERVAL: Duration = Duration::from_millis(250);

impl Readiness {
    /// Keeps [`Shard::is_down`] current, until the node stops.
    pub async fn watch_outages(self: Arc<Self>) {
        let mut unled: BTreeMap<ShardIndex, Instant> = BTreeMap::new();
        if self.groups.is_alone {
            return;
        }
        loop {
            runtime::sleep_interval(if unled.is_empty() {
                POLL_INTERVAL
            } else {
                OUTAGE_INTERVAL
            })
            .await;
            let (peers, mut checks) = (self.groups.transport.peers(), Vec::new());
            for shard in self.groups.shards.iter() {
                if !is_session_shard(&shard.name) {
                    checks.push(self.check_outage(shard, unled.get(&shard.index).copied(), &peers));
                }
            }
            unled = join_all(checks).await.into_iter().flatten().collect();
        }
    }

    /// Returns since when the shard has had no leader. `since` is the last result.
    async fn check_outage(
        &self,
        shard: &Shard,
        since: Option<Instant>,
        peers: &[PeerStatus],
    ) -> Option<(ShardIndex, Instant)> {
        let lacks_voters = self.lacks_voters(&shard.name, peers, QUORUM_TIMEOUT);
        // A leader that has lost its majority still sends to its other replicas.
        let is_led = self.is_led(&self.groups.shard_status(shard), peers)
            && (!lacks_voters || !shard.has_replica() || shard.has_proven_leader().await);
        if is_led || shard.outline().is_closed() {
            if shard.remote.end_outage() {
                tracing::info!(shard = shard.name, "A shard has a majority again");
            }
            return None;
        }
        // Without the meta group, this node is probably the one that is cut off.
        if !shard.is_down() && !self.is_led(&self.groups.meta.group().status(), peers) {
            return None;
        }
        let since = since.unwrap_or_else(runtime::now);
        let delay = if lacks_voters {
            SILENT_VOTERS_DELAY
        } else {
            ELECTION_DELAY
        };
        if shard.is_down() || runtime::since(since) >= delay {
            self.note_outage(shard, peers).await;
        }
        Some((shard.index, since))
    }

    async fn note_outage(&self, shard: &Shard, peers: &[PeerStatus]) {
        if !shard.is_down() {
            tracing::warn!(
                shard = shard.name,
                next_step = "run `meridian cluster status`",
                "A shard has no majority: this node goes on with the other regions"
            );
        }
        let mut members = self.voters(&shard.name);
        members.extend(self.groups.shard_status(shard).learners.into_keys());
        members.retain(|id| {
            (peers.iter()).any(|peer| peer.node == *id && received_within(peer, QUORUM_TIMEOUT))
        });
        let is_to_store = self.regions.placer.is_to_store(shard) != Some(false);
        shard.note_outage(&members, is_to_store).await;
    }
}
