//! Exchanges the topics whose messages sinks get, as facts in the meta group.

use std::collections::BTreeMap;

use meridian_core::agreed::SinkTopics;
use meridian_proto::NodeId;
use meridian_shard::{MetaState, facts};

use super::meta_log::MetaLog;

/// The topics that `node` has noted.
fn noted(meta: &MetaState, node: NodeId) -> Vec<String> {
    let key = facts::key(facts::SINK_TOPICS, node.0);
    meta.facts().json(&key).unwrap_or_default()
}

/// Puts the topics of all nodes' sinks in force on this node.
pub fn adopt_sink_topics(meta_log: &MetaLog, topics: &SinkTopics) {
    let mut members: BTreeMap<NodeId, Vec<String>> = {
        let meta = meta_log.lock();
        let ids = meta.nodes().keys();
        ids.map(|id| (*id, noted(&meta, *id))).collect()
    };
    members.insert(meta_log.id, topics.own().to_vec());
    topics.adopt(members);
}

/// Notes the topics of this node's sinks for the other nodes, if these know others.
pub(crate) async fn note_sink_topics(meta_log: &MetaLog, topics: &SinkTopics) {
    let own = topics.own();
    let is_noted = {
        let meta = meta_log.lock();
        // A cluster without such sinks needs no fact.
        !meta.nodes().contains_key(&meta_log.id) || noted(&meta, meta_log.id) == *own
    };
    if is_noted {
        return;
    }
    let entry = facts::put_json(&facts::key(facts::SINK_TOPICS, meta_log.id.0), &own);
    if let Err(error) = meta_log.change(entry).await {
        tracing::debug!(%error, "Could not tell the cluster the topics of this node's sinks yet");
    }
}
