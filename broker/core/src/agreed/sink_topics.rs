//! The topics whose messages sinks get. These messages go into the log, also those with QoS 0.
//!
//! `configuration of each node ─► meta group ─► **sink topics** ─► decision about a publication`.
//! The node of a publisher must know the sinks of all nodes. So each node notes the topics of its
//! own sinks for the others. They stay in force while that node is down, because its sinks continue
//! where they were.

use std::collections::{BTreeMap, BTreeSet};

use meridian_events::TopicSelector;
use meridian_mqtt::topic::TopicName;
use meridian_mqtt::topic_tree::TopicTree;
use meridian_proto::NodeId;
use parking_lot::RwLock;

/// See the module.
#[derive(Debug)]
pub struct SinkTopics {
    /// The topics of this node's own sinks.
    own: Vec<String>,
    wanted: RwLock<WantedTopics>,
}

#[derive(Debug)]
struct WantedTopics {
    /// By node, the topics of its sinks.
    of_nodes: BTreeMap<NodeId, Vec<String>>,
    /// The topics of all nodes.
    selectors: Vec<TopicSelector>,
    filters: TopicTree<usize, ()>,
}

impl WantedTopics {
    fn new(of_nodes: BTreeMap<NodeId, Vec<String>>) -> Self {
        let texts: BTreeSet<&String> = of_nodes.values().flatten().collect();
        // A newer release may note a selector that this one cannot read.
        let selectors = texts.into_iter().filter_map(|text| {
            let selector = TopicSelector::parse(text);
            selector
                .inspect_err(|reason| tracing::warn!(reason, "Ignoring the topics of a sink"))
                .ok()
        });
        let selectors: Vec<TopicSelector> = selectors.collect();
        let mut filters = TopicTree::new();
        for (at, selector) in selectors.iter().enumerate() {
            filters.insert(selector.filter(), at, ());
        }
        WantedTopics {
            of_nodes,
            selectors,
            filters,
        }
    }
}

impl SinkTopics {
    /// Starts with the topics of the sinks of `node`, which is this node.
    pub fn new(node: NodeId, own: Vec<String>) -> Self {
        let wanted = WantedTopics::new(BTreeMap::from([(node, own.clone())]));
        SinkTopics {
            own,
            wanted: RwLock::new(wanted),
        }
    }

    /// The topics of this node's own sinks.
    pub fn own(&self) -> &[String] {
        &self.own
    }

    /// Whether a sink of any node gets the messages of `topic`.
    pub fn wants(&self, topic: &TopicName) -> bool {
        self.wanted.read().filters.has_match(topic)
    }

    /// The topics whose device is known, in the form of `geo.input`.
    pub fn device_patterns(&self) -> Vec<String> {
        let wanted = self.wanted.read();
        let selectors = wanted.selectors.iter();
        selectors
            .filter_map(TopicSelector::device_pattern)
            .collect()
    }

    /// Replaces the topics of all nodes.
    pub fn adopt(&self, of_nodes: BTreeMap<NodeId, Vec<String>>) {
        let mut wanted = self.wanted.write();
        if of_nodes != wanted.of_nodes {
            *wanted = WantedTopics::new(of_nodes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_sinks_of_all_nodes_count() {
        let topics = |text: &str| vec![text.to_owned()];
        let sinks = SinkTopics::new(NodeId(1), vec!["can/#".to_owned()]);
        let wants = |topic| sinks.wants(&TopicName::from_static(topic));
        assert!(wants("can/hel/truck-7") && !wants("doors/hel/truck-7"));
        let other = "doors/{region}/{device}/#";
        let adopt = |of_second| {
            let members = [(NodeId(1), topics("can/#")), (NodeId(2), of_second)];
            sinks.adopt(BTreeMap::from(members));
        };
        adopt(topics(other));
        assert!(wants("can/hel/truck-7") && wants("doors/hel/truck-7"));
        assert_eq!(sinks.device_patterns(), [other]);
        adopt(vec![]);
        assert!(!wants("doors/hel/truck-7"));
    }
}
