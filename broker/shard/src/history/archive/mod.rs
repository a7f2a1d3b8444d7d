//! The tracks of old days, in object storage.
//!
//! `rows ─► work, on the leader ─► chunks in the bucket ─► log ─► index rows ─► rows, for readers`.
//! A *chunk* has the positions and checkpoints of some devices on one day, and never changes. The
//! state keeps one row for each device and day, which names its chunk.

mod index;
mod rows;
mod work;

use std::sync::Arc;

pub use rows::ArchivedRows;
pub use work::ArchiveWork;

use crate::log;

/// Reads chunks. It may block.
pub trait ChunkSource {
    /// The chunk with this path.
    ///
    /// # Errors
    /// Why it cannot be read, in words for an operator.
    fn chunk(&self, path: &str) -> Result<Arc<log::ArchiveChunk>, String>;
}
