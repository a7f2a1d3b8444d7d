//! The options of a group.

use meridian_proto::NodeId;

/// Options of a group.
#[derive(Debug, Clone)]
pub struct GroupOptions {
    /// The id of this node, which never changes.
    pub node: NodeId,
    /// Number of entries since the last flush of the states that triggers the next flush, after
    /// which the log can be purged.
    pub flush_after_entries: u64,
    /// The same limit in bytes of the log.
    pub flush_after_bytes: u64,
    /// Number of flushed entries that stay in the log. Fewer stay if the disk needs their space.
    pub keep_entries: u64,
    /// Set if the log is copied elsewhere: entries stay until the copy has them, or until they need
    /// more disk space than this. See [`crate::LogCopy`].
    pub uncopied_bytes_max: Option<u64>,
    /// Whether the commit mark is written as soon as it moves, and not with the next entry. A
    /// restart then applies all committed entries without a leader, for one more flush each.
    pub stores_each_commit: bool,
}

impl GroupOptions {
    /// Defaults for `node`: a restart replays at most 20,000 entries or 256 MiB of a group's log.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        // All replicas get the same entries. With equal limits, they would all flush and purge at
        // the same moment, and no majority would be quick.
        let own_limit = |limit: u64| limit - limit / 40 * (node.0 % 10);
        GroupOptions {
            node,
            flush_after_entries: own_limit(20_000),
            flush_after_bytes: own_limit(256 << 20),
            keep_entries: 1000,
            uncopied_bytes_max: None,
            stores_each_commit: false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbouring_nodes_flush_at_different_entries() {
        let limit = |node| GroupOptions::new(NodeId(node)).flush_after_entries;
        let limits = [1, 2, 3, 9, 10, u64::MAX].map(limit);
        assert_eq!(limits, [19_500, 19_000, 18_500, 15_500, 20_000, 17_500]);
    }
}
