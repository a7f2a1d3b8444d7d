//! The archive of the history: the tracks of old days, in the folder of the backups.
//!
//! `rows ─► mover ─► chunks ─► reader of the history`. `meridian_shard::history` decides what
//! moves; these modules do the requests.

mod chunks;
mod give_up;
mod mover;
mod verification;

pub(super) use chunks::ChunkReader;
pub(super) use give_up::AskLostChunks;
pub use give_up::{GiveUpError, GivenUp, give_up};
pub(super) use mover::run;
pub use verification::{ArchiveIndex, VerifiedHistory};
