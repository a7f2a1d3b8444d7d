//! The archive of the history: the tracks of old days, in the folder of the backups.
//!
//! `rows ─► mover ─► chunks ─► reader of the history`. `meridian_shard::history` decides what
//! moves; these modules do the requests.

mod chunks;
mod mover;

pub(super) use chunks::ChunkReader;
pub(super) use mover::run;
