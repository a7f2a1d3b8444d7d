//! The parts of a shard's state that each node knows, with or without a replica.
//!
//! Devices, retained messages and the history are only in [`Shard::replica`].

use meridian_shard::{Offset, ShardState, log};
use parking_lot::MutexGuard;

use super::Shard;

/// The outline of a shard. It locks the state, so it is kept only briefly, and never together with
/// [`Shard::replica`].
pub struct ShardOutline<'a>(MutexGuard<'a, ShardState>);

impl Shard {
    /// The outline, from the replica of this node or else from the last report of the leader. It is
    /// that of an empty shard until the shard [is known](Shard::is_known).
    #[must_use]
    pub fn outline(&self) -> ShardOutline<'_> {
        ShardOutline(self.state.lock())
    }
}

impl ShardOutline<'_> {
    /// The revision of the fences by which the shard judges.
    #[must_use]
    pub fn fences_revision(&self) -> u64 {
        self.0.fences().revision
    }

    /// See [`ShardState::is_reviewing`].
    #[must_use]
    pub fn is_reviewing(&self) -> bool {
        self.0.is_reviewing()
    }

    /// See [`ShardState::settings`].
    #[must_use]
    pub fn settings(&self) -> &log::Settings {
        self.0.settings()
    }

    /// See [`ShardState::now_ms`].
    #[must_use]
    pub fn now_ms(&self) -> i64 {
        self.0.now_ms()
    }

    /// See [`ShardState::first_offset`].
    #[must_use]
    pub fn first_offset(&self) -> Offset {
        self.0.first_offset()
    }

    /// See [`ShardState::next_offset`].
    #[must_use]
    pub fn next_offset(&self) -> Offset {
        self.0.next_offset()
    }

    /// See [`ShardState::sink_cursor`].
    #[must_use]
    pub fn sink_cursor(&self, sink: &str) -> Option<u64> {
        self.0.sink_cursor(sink)
    }

    /// See [`ShardState::history`].
    #[must_use]
    pub fn history(&self) -> Option<log::HistoryMeta> {
        self.0.history()
    }

    /// See [`ShardState::erasures`].
    #[must_use]
    pub fn erasures(&self) -> u64 {
        self.0.erasures()
    }

    /// See [`ShardState::is_open`].
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.0.is_open()
    }

    /// See [`ShardState::is_closed`].
    #[must_use]
    pub fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// See [`ShardState::closed_at`].
    #[must_use]
    pub fn closed_at(&self) -> Option<Offset> {
        self.0.closed_at()
    }

    /// The region that has left this shard last.
    #[must_use]
    pub fn last_sealed_region(&self) -> Option<String> {
        Some(self.0.last_seal()?.region.clone())
    }

    /// See [`ShardState::sealed_at`].
    #[must_use]
    pub fn sealed_at(&self, region: &str) -> Option<Offset> {
        self.0.sealed_at(region)
    }

    /// See [`ShardState::taken_back`].
    #[must_use]
    pub fn taken_back(&self) -> &[String] {
        self.0.taken_back()
    }
}
