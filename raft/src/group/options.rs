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
    /// Number of flushed entries that stay in the log.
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
        GroupOptions {
            node,
            flush_after_entries: 20_000,
            flush_after_bytes: 256 << 20,
            keep_entries: 1000,
            uncopied_bytes_max: None,
            stores_each_commit: false,
        }
    }
}
