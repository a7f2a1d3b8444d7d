//! Exchanges the topics whose messages sinks get, as facts in the meta group.

use std::collections::BTreeMap;

use meridian_proto::NodeId;
use meridian_shard::{MetaState, facts};

use super::Member;

/// The topics that `node` has noted.
fn noted(meta: &MetaState, node: NodeId) -> Vec<String> {
    let key = facts::key(facts::SINK_TOPICS, node.0);
    meta.facts().json(&key).unwrap_or_default()
}

impl Member {
    /// Puts the topics of all nodes' sinks in force on this node.
    pub fn adopt_sink_topics(&self) {
        let mut members: BTreeMap<NodeId, Vec<String>> = {
            let meta = self.meta.lock();
            let ids = meta.nodes().keys();
            ids.map(|id| (*id, noted(&meta, *id))).collect()
        };
        members.insert(self.id, self.tracking.sink_topics.own().to_vec());
        self.tracking.sink_topics.adopt(members);
    }

    /// Notes the topics of this node's sinks for the other nodes, if these know others.
    pub(crate) async fn note_sink_topics(&self) {
        let own = self.tracking.sink_topics.own();
        let is_noted = {
            let meta = self.meta.lock();
            // A cluster without such sinks needs no fact.
            !meta.nodes().contains_key(&self.id) || noted(&meta, self.id) == *own
        };
        if self.member.is_none() || is_noted {
            return;
        }
        let entry = facts::put_json(&facts::key(facts::SINK_TOPICS, self.id.0), &own);
        if let Err(error) = self.change(entry).await {
            tracing::debug!(%error, "Could not tell the cluster the topics of this node's sinks yet");
        }
    }
}
