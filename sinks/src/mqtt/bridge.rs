//! How the topics of the two sides of a bridge correspond. Pure code.
//!
//! `remote prefix + topic ◄─ **bridge** ─► local prefix + topic`.

use meridian_mqtt::topic::TopicName;

/// Name of the user property that a forwarded message gets. Its value identifies the sink.
pub(super) const VIA: &str = "meridian-via";

/// The beginnings of the topics on both sides of a bridge. Each is empty, or ends with `/`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BridgePrefixes {
    /// In this cluster.
    pub local: String,
    /// At the remote broker.
    pub remote: String,
}

impl BridgePrefixes {
    /// Returns the local topic for one of the remote broker, if there is one.
    #[must_use]
    pub fn local_topic(&self, remote: &str) -> Option<TopicName> {
        replace_prefix(remote, &self.remote, &self.local)
    }

    /// Returns the topic of the remote broker for a local one, if there is one.
    #[must_use]
    pub fn remote_topic(&self, local: &str) -> Option<TopicName> {
        replace_prefix(local, &self.local, &self.remote)
    }
}

fn replace_prefix(topic: &str, old: &str, new: &str) -> Option<TopicName> {
    // The filter `site/#` also matches the topic `site`, which lacks the prefix `site/`.
    let topic = format!("{new}{}", topic.strip_prefix(old)?);
    // Each broker keeps these topics for itself.
    match topic.starts_with('$') {
        true => None,
        false => topic.parse().ok(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_topic_changes_its_prefix_unless_the_other_side_cannot_have_it() {
        let prefixes = BridgePrefixes {
            local: String::new(),
            remote: "site/".to_owned(),
        };
        let topic = |name| Some(TopicName::from_static(name));
        assert_eq!(prefixes.local_topic("site/gps/a"), topic("gps/a"));
        assert_eq!(prefixes.remote_topic("cmd/a"), topic("site/cmd/a"));
        for remote in ["site", "site/", "site/$SYS/a", "other/a"] {
            assert_eq!(prefixes.local_topic(remote), None, "{remote}");
        }
    }
}
