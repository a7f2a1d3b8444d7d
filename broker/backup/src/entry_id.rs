//! Places in the logs of the groups, as manifests and the copy of the log name them.

use std::collections::BTreeMap;

use meridian_proto::raft::v1;
use serde::{Deserialize, Serialize};

/// Identifies an entry of a group's log. Two logs with the same entry are equal up to it (Raft
/// §5.3).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntryId {
    pub(crate) index: u64,
    /// The term and the node of the leader that wrote it.
    pub(crate) leader: (u64, u64),
}

/// The last entry in the state of each group.
pub(crate) type LastEntries = BTreeMap<String, EntryId>;

impl From<v1::LogId> for EntryId {
    fn from(id: v1::LogId) -> Self {
        EntryId {
            index: id.index,
            leader: (id.term, id.node),
        }
    }
}

/// Converts the last entries as the store reports them.
pub fn last_entries(stored: BTreeMap<String, v1::LogId>) -> LastEntries {
    let stored = stored.into_iter();
    stored.map(|(group, id)| (group, id.into())).collect()
}
