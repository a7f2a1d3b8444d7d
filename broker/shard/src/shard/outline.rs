//! The outline of a shard: all that a node without a replica knows of its state.
//!
//! `leader ─► report ─► **outline** ─► routing on the other nodes`. An outline has the settings,
//! the revision of the fences, the ends of the event log, and the progress of moving regions. It
//! has no devices, retained messages, exactly-once ids or history. Its sessions are an `excerpt`.

use prost::Message as _;

use super::ShardState;
use crate::fences::FenceCatalog;
use crate::store::{MemoryStore, Writes as _};
use crate::{keys, log};

impl ShardState {
    /// The outline of this state.
    #[must_use]
    pub fn outline(&self) -> log::ShardMeta {
        log::ShardMeta {
            handed: Default::default(),
            handed_clients: Default::default(),
            origins: Default::default(),
            ..self.meta()
        }
    }

    /// A state that has only `outline`. No entry may be applied to it.
    #[must_use]
    pub fn of_outline(shard: &str, outline: &log::ShardMeta) -> Self {
        let mut store = MemoryStore::default();
        store.put(keys::META, &outline.encode_to_vec());
        // The catalog of the node must not learn an empty set of fences for this revision.
        ShardState {
            is_outline: true,
            ..ShardState::restore(shard, FenceCatalog::default(), &store)
        }
    }

    /// Whether this state has only an outline.
    #[must_use]
    pub fn is_outline(&self) -> bool {
        self.is_outline
    }

    /// An outline would answer as if the shard were empty. Tests end at such a read.
    #[track_caller]
    pub(super) fn expect_replica(&self) {
        debug_assert!(
            !self.is_outline,
            "this node has no replica of {}, and must ask another node",
            self.shard
        );
    }
}
