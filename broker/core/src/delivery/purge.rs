//! Clears retained messages on topics to which their publishers may no longer publish, where this
//! is configured.
//!
//! `rules change, or a node becomes leader ─► **purge** ─► ClearRetained in the shard's log`.
//!
//! Only the leader checks the messages. The log clears a message only if it is still the one that
//! was checked. Messages of publishers that had access rules of their own are kept, because these
//! rules are no longer known.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_access::{Access, Rights, RuleClient};
use meridian_mqtt::topic::TopicName;
use meridian_shard::log;
use tokio::sync::watch;

use crate::bridge_state;
use crate::router::ShardIndex;
use crate::shards::{Shard, Shards};

/// Interval between two checks for changed rules or new leaders.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Runs until `stop` is set.
pub async fn run(shards: Arc<Shards>, access: Arc<Access>, mut stop: watch::Receiver<bool>) {
    // For each shard that this node leads: the generation of the rules that its messages were
    // checked against.
    let mut judged: HashMap<ShardIndex, u64> = HashMap::new();
    loop {
        tokio::select! {
            biased;
            () = meridian_base::runtime::sleep_interval(POLL_INTERVAL) => {}
            _ = stop.changed() => return,
        }
        let generation = access.generation();
        let served: Vec<ShardIndex> = shards.map().all().collect();
        for shard in shards.iter() {
            // A region that is moving to a new shard is checked when the move is complete.
            if !shard.leading.leads() || !served.contains(&shard.index) {
                judged.remove(&shard.index);
            } else if judged.get(&shard.index) != Some(&generation) && access.has_rules() {
                purge(&shards, shard, &access).await;
                judged.insert(shard.index, generation);
            }
        }
    }
}

async fn purge(shards: &Shards, shard: &Shard, access: &Access) {
    // Copied, so that the shard is not locked while the rules are evaluated.
    let messages: Vec<(TopicName, log::ClearRetained)> = {
        // Without a replica, this node leads no more, and the next leader checks the messages.
        let Some(state) = shard.replica() else { return };
        let messages = state.retained_of_users();
        let known = messages.filter(|(topic, message)| {
            // The rules do not apply to the state of a bridge.
            message.publisher_rules.is_none()
                && !bridge_state::is_state_of(&message.publisher, topic)
        });
        let one = |(topic, message): (&TopicName, &log::Message)| {
            let clear = log::ClearRetained {
                topic: message.topic.clone(),
                publisher: message.publisher.clone(),
                publisher_user: message.publisher_user.clone(),
                received_ms: message.received_ms,
            };
            (topic.clone(), clear)
        };
        known.map(one).collect()
    };
    let mut rights: HashMap<(String, String), Arc<Rights>> = HashMap::new();
    let mut cleared = 0_u64;
    for (topic, clear) in messages {
        let who = (clear.publisher.clone(), clear.publisher_user.clone());
        let rights = rights.entry(who).or_insert_with(|| {
            let client = RuleClient {
                id: &clear.publisher,
                user: Some(&clear.publisher_user),
                region: shards.map().client_region(&clear.publisher),
                own: None,
            };
            access.rights(client).0
        });
        if !rights.may_publish(&topic) {
            shard.submit(log::command::Body::ClearRetained(clear)).await;
            cleared += 1;
        }
    }
    if cleared > 0 {
        metrics::counter!("meridian_retained_purged_total").increment(cleared);
        tracing::info!(
            shard = shard.name,
            cleared,
            "Deleted retained messages whose publishers are no longer authorized"
        );
    }
}
