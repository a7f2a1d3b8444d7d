//! Transfer of a group's state to another node. Its sections follow later, except for a small last
//! one.
//!
//! `store at one moment ─► **rows in chunks** ─► transport ─► **file** ─► checked, synced ─►
//! **installed**`. Only a few chunks are in memory at a time, also for a large state. A follower
//! gets the sender's state at the start of the transfer, with its applied index. That state is at
//! least as new as the one that openraft asked for.

mod file;
mod install;
mod kept_sections;
mod send;
mod targets;

use std::path::PathBuf;

pub use file::ExportCheck;
pub(crate) use file::{Encoder, IncomingSnapshot, verify};
pub(crate) use install::{
    add_rows, finish_interrupted, install, is_installing, load, remove_files,
};
pub(crate) use send::{
    Piece, StatePart, produce, read_applied, read_chunks, read_part, read_rows, read_sections,
};
pub(crate) use targets::SnapshotTargets;

/// A chunk is closed at this size at the latest. A single row may make it larger.
pub(crate) const CHUNK_BYTES: usize = 1 << 20;

/// The snapshot data that openraft passes around.
#[derive(Debug)]
pub(crate) enum SnapshotData {
    /// This node's own state, which is in the store.
    Own,
    /// A complete and synced file from another node.
    Received(Received),
    /// The state of another node in a simulation.
    Simulated(bytes::Bytes),
}

/// A received file. Removed on drop, unless it is being installed.
#[derive(Debug)]
pub(crate) struct Received {
    pub(crate) path: PathBuf,
    /// Set once the store has recorded the installation: from then on the file is needed.
    pub(crate) kept: bool,
}

impl Drop for Received {
    fn drop(&mut self) {
        if !self.kept {
            // If the removal fails, the file is removed when the group is opened the next time.
            let _stays = std::fs::remove_file(&self.path);
        }
    }
}
