//! Decides whether this node is isolated, so that its clients stop waiting and try another node.
//!
//! `other nodes ─► **isolation** ─► Shard::is_isolated`.

use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_core::peers::received_within;
use meridian_core::router::ShardIndex;
use meridian_core::session::Registry;
use meridian_mqtt::reason::ReasonCode;

use super::Readiness;

/// Each node sends a ping each second, so a live one is not silent for this long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long the silence must go on after this node has noticed it. A node that was paused has not
/// read its connections yet.
const CONFIRM_DELAY: Duration = Duration::from_millis(500);
/// Interval between two checks: while other nodes are heard, and during a silence.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const SILENT_POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Readiness {
    /// Keeps [`meridian_core::shards::Shard::is_isolated`] current, until the node stops.
    pub async fn watch_isolation(self: Arc<Self>, registry: Arc<Registry>) {
        if self.groups.is_alone {
            return;
        }
        let mut noticed: Option<Instant> = None;
        loop {
            runtime::sleep_interval(noticed.map_or(POLL_INTERVAL, |_| SILENT_POLL_INTERVAL)).await;
            let peers = self.groups.transport.peers();
            let is_silent = !peers.is_empty()
                && !(peers.iter()).any(|peer| received_within(peer, SILENCE_TIMEOUT));
            noticed = is_silent.then(|| noticed.unwrap_or_else(runtime::now));
            let is_confirmed = noticed.is_some_and(|at| runtime::since(at) >= CONFIRM_DELAY);
            let mut begun = Vec::new();
            for shard in self.groups.shards.iter() {
                let lacks_voters = || self.lacks_voters(&shard.name, &peers, SILENCE_TIMEOUT);
                if shard.note_silence(is_confirmed && lacks_voters()) {
                    begun.push(shard.index);
                }
            }
            if !begun.is_empty() {
                disconnect_consumers(&registry, &begun);
            }
        }
    }
}

/// Disconnects the consumers whose queues are in `homes`. A consumer only receives, so it would not
/// notice that no more alerts come.
fn disconnect_consumers(registry: &Registry, homes: &[ShardIndex]) {
    let mut consumers = 0;
    for session in registry.all() {
        let is_there = (session.queue_home()).is_some_and(|home| homes.contains(&home.shard));
        if is_there && session.subscribes_to_events() && session.end(ReasonCode::ServerUnavailable)
        {
            consumers += 1;
        }
    }
    tracing::warn!(
        consumers,
        next_step = "repair the network to the other nodes, or start them",
        "This node hears no other node: disconnecting the clients that wait for the cluster"
    );
}
