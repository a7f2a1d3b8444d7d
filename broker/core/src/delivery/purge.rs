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
use meridian_shard::{ShardState, log};
use tokio::sync::watch;

use crate::bridge_state;
use crate::router::ShardIndex;
use crate::shards::{Shard, Shards};

/// Interval between two checks for changed rules or new leaders.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Topics that are checked between two turns of the other tasks of the shards.
const PAGE_TOPICS: usize = 256;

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

/// Copies the messages among a page of topics, so that the shard is not locked while the rules are
/// evaluated. Also returns the first topic of the next page.
fn page(state: &ShardState, first: &str) -> (Vec<(TopicName, log::ClearRetained)>, Option<String>) {
    let mut topics = state.retained_from(first);
    let messages = topics.by_ref().take(PAGE_TOPICS);
    let known = messages.filter_map(|(topic, message)| {
        // The rules do not apply to the state of a bridge.
        let message = message.filter(|it| {
            it.publisher_rules.is_none() && !bridge_state::is_state_of(&it.publisher, topic)
        })?;
        let clear = log::ClearRetained {
            topic: message.topic.clone(),
            publisher: message.publisher.clone(),
            publisher_user: message.publisher_user.clone(),
            received_ms: message.received_ms,
        };
        Some((topic.clone(), clear))
    });
    let known = known.collect();
    (known, topics.next().map(|(it, _)| it.as_str().to_owned()))
}

async fn purge(shards: &Shards, shard: &Shard, access: &Access) {
    let (mut next, mut cleared) = (Some(String::new()), 0_u64);
    // Without a replica, this node leads no more, and the next leader checks the messages.
    while let Some(read) = next.and_then(|first| shard.replica().map(|it| page(&it, &first))) {
        let mut rights: HashMap<(String, String), Arc<Rights>> = HashMap::new();
        next = read.1;
        for (topic, clear) in read.0 {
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
        tokio::task::yield_now().await;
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

#[cfg(test)]
mod tests {
    use meridian_shard::{FenceCatalog, MemoryStore};

    use super::*;

    #[test]
    fn the_pages_have_each_message_of_a_user_once() {
        let retain = |number: usize| log::Command {
            connection: None,
            body: Some(log::command::Body::Publish(log::Publish {
                message: Some(log::Message {
                    topic: format!("state/{number:04}"),
                    payload: "on".into(),
                    retain: true,
                    publisher_user: ["anna", ""][number % 2].to_owned(),
                    ..Default::default()
                }),
                ..Default::default()
            })),
        };
        let entry = log::Entry {
            commands: (0..=PAGE_TOPICS).map(retain).collect(),
            ..Default::default()
        };
        let mut store = MemoryStore::default();
        let mut state = ShardState::restore("s", FenceCatalog::default(), &store);
        state.apply(entry, &mut store, &mut Vec::new());
        let (first, next) = page(&state, "");
        let (second, end) = page(&state, &next.expect("a further page"));
        let topics = first.into_iter().chain(second).map(|(_, it)| it.topic);
        let expected = (0..=PAGE_TOPICS).step_by(2);
        assert!(topics.eq(expected.map(|number| format!("state/{number:04}"))));
        assert_eq!(end, None);
    }
}
