//! Exchanges the topics whose messages sinks get, by notes in the meta group.

use std::collections::BTreeMap;

use meridian_proto::NodeId;
use meridian_shard::{MetaState, notes};

use super::Member;

fn note_name(node: NodeId) -> String {
    format!("{}{node}", notes::SINK_TOPICS)
}

/// The topics that `node` has noted.
fn noted(meta: &MetaState, node: NodeId) -> Option<Vec<String>> {
    let bytes = notes::to_bytes(notes::noted(meta, &note_name(node)))?;
    serde_json::from_slice(&bytes).ok()
}

impl Member {
    /// Puts the topics of all nodes' sinks in force on this node.
    pub fn adopt_sink_topics(&self) {
        let mut members: BTreeMap<NodeId, Option<Vec<String>>> = {
            let meta = self.meta.lock();
            let ids = meta.nodes().keys();
            ids.map(|id| (*id, noted(&meta, *id))).collect()
        };
        members.insert(self.id, Some(self.tracking.sink_topics.own().to_vec()));
        self.tracking.sink_topics.adopt(members);
    }

    /// Notes the topics of this node's sinks for the other nodes, if these know others.
    pub(crate) async fn note_sink_topics(&self) {
        let own = self.tracking.sink_topics.own();
        let is_noted = {
            let meta = self.meta.lock();
            // A cluster without such sinks needs no note.
            !meta.nodes().contains_key(&self.id)
                || noted(&meta, self.id).unwrap_or_default() == *own
        };
        if self.member.is_none() || is_noted {
            return;
        }
        let text = serde_json::Value::from(own.to_vec()).to_string();
        let entry = notes::entry(&note_name(self.id), notes::from_bytes(text.as_bytes()));
        if let Err(error) = self.change(entry).await {
            tracing::debug!(%error, "Could not tell the cluster the topics of this node's sinks yet");
        }
    }
}
