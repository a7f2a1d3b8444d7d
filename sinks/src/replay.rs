//! Replays: events that are sent again to a destination that already has them.
//!
//! `range ─► **replay** ─► pipeline, between two batches of new events`. Events keep their ids, and
//! the sink's cursor stays where it is. Events that the event log has dropped cannot be replayed,
//! and the request reports them.

use std::collections::BTreeMap;

use serde::Serialize;
use utoipa::ToSchema;

use crate::sink::{Cursors, EventSource};

/// The begin or the end of a range.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReplayBound {
    /// Offset in the log of each shard.
    Offset(u64),
    /// Time at which the log accepted the event, epoch milliseconds.
    TimeMs(i64),
}

/// The range of a replay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReplayRequest {
    /// The first place in the range.
    pub from: ReplayBound,
    /// The place after the range; `None` includes every event that the sink has written.
    pub to: Option<ReplayBound>,
    /// Limits the replay to this shard.
    pub shard: Option<String>,
    /// Whether the replay may begin with the oldest event in the log if the start of the range was
    /// dropped.
    pub held_only: bool,
}

/// Reasons why a replay cannot start.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ReplayError {
    /// The log has dropped the beginning of the range.
    #[error(
        "the event log of {shard} no longer has the whole range: it begins with offset {first}{}. Use held_only to replay the rest",
        .taken.as_ref().map(|ms| format!(", logged at {ms} (epoch milliseconds)")).unwrap_or_default()
    )]
    NotHeld {
        /// The shard whose log lacks the events.
        shard: String,
        /// The first offset in the log.
        first: u64,
        /// Time at which the log accepted that event, epoch milliseconds; `None` if the log is
        /// empty.
        taken: Option<i64>,
    },
    /// The range contains no event.
    #[error("the range has no events")]
    Empty,
    /// Another replay is in progress.
    #[error("a replay is running: wait until it has finished, or stop it")]
    UnderWay,
    /// This node has no shard with that name, or another node writes its events.
    #[error("this node does not write the shard {0}")]
    NoSuchShard(String),
}

/// State of a replay.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum ReplayState {
    /// Waiting for the sink, which is paused or cannot write.
    Waiting,
    /// Events are being written.
    Running,
    /// The destination has confirmed all events.
    Done,
    /// Stopped on request.
    Stopped,
    /// The remaining events belong to shards that other nodes write now.
    Incomplete,
}

/// A replay and its progress.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct ReplayStatus {
    /// The current state.
    pub state: ReplayState,
    /// Number of log records in the range.
    pub total: u64,
    /// Number of records that are not processed yet.
    pub left: u64,
    /// Number of records that the log dropped before they were read.
    pub missed: u64,
    /// The range of each shard.
    pub shards: BTreeMap<String, ReplayRange>,
}

/// The range within one shard's log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
pub struct ReplayRange {
    /// The first offset.
    pub from: u64,
    /// The next offset to write.
    pub next: u64,
    /// The offset after the last one.
    pub to: u64,
}

impl ReplayStatus {
    /// Finds the offsets for `request` in the event logs.
    pub(crate) fn resolve<E: EventSource>(
        source: &E,
        request: &ReplayRequest,
    ) -> Result<Self, ReplayError> {
        let mut shards = source.shards();
        if let Some(only) = &request.shard {
            shards.retain(|shard| shard == only);
            if shards.is_empty() {
                return Err(ReplayError::NoSuchShard(only.clone()));
            }
        }
        let mut ranges = BTreeMap::new();
        for shard in shards {
            let (first, head) = source.bounds(&shard);
            if !request.held_only && !is_held(source, &shard, request.from) {
                let taken = source.taken_at_ms(&shard, first);
                return Err(ReplayError::NotHeld {
                    shard,
                    first,
                    taken,
                });
            }
            let from = offset_of(source, &shard, request.from).max(first);
            let to = request.to.map(|to| offset_of(source, &shard, to));
            let to = to.unwrap_or(head).min(head);
            if from < to {
                let next = from;
                ranges.insert(shard, ReplayRange { from, next, to });
            }
        }
        let mut status = ReplayStatus {
            state: ReplayState::Waiting,
            total: 0,
            left: 0,
            missed: 0,
            shards: ranges,
        };
        status.count();
        status.total = status.left;
        if status.left == 0 {
            return Err(ReplayError::Empty);
        }
        Ok(status)
    }

    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.state, ReplayState::Waiting | ReplayState::Running)
    }

    /// Returns the next offset and the end offset for each of `shards`. Ends before the sink's
    /// cursor, because later events are written as new ones.
    pub(crate) fn ends(&mut self, shards: &[String], cursors: &Cursors) -> (Cursors, Cursors) {
        let (mut next, mut ends) = (Cursors::new(), Cursors::new());
        for shard in shards {
            if let Some(range) = self.shards.get_mut(shard) {
                let cursor = cursors.get(shard).copied().unwrap_or(0);
                range.to = range.to.min(cursor).max(range.next);
                if range.next < range.to {
                    next.insert(shard.clone(), range.next);
                    ends.insert(shard.clone(), range.to);
                }
            }
        }
        self.count();
        self.state = ReplayState::Running;
        if next.is_empty() {
            self.state = if self.left == 0 {
                ReplayState::Done
            } else {
                ReplayState::Incomplete
            };
        }
        (next, ends)
    }

    /// Records that the events between `from` and `next` were written.
    pub(crate) fn advance(&mut self, from: &Cursors, next: &Cursors, missed: u64) {
        for (shard, range) in &mut self.shards {
            if Some(&range.next) == from.get(shard) {
                range.next = next[shard].min(range.to);
            }
        }
        self.missed += missed;
        self.count();
    }

    fn count(&mut self) {
        self.left = self.shards.values().map(|of| of.to - of.next).sum();
    }
}

/// Whether the log still has every event at or after `place`.
fn is_held<E: EventSource>(source: &E, shard: &str, place: ReplayBound) -> bool {
    let (first, _) = source.bounds(shard);
    match place {
        _ if first == 0 => true,
        ReplayBound::Offset(offset) => offset >= first,
        // The last dropped record may have the same millisecond as the first one in the log.
        ReplayBound::TimeMs(time_ms) => source
            .taken_at_ms(shard, first)
            .is_some_and(|taken_ms| taken_ms < time_ms),
    }
}

/// Returns the first offset at or after `place`. The times in a log never decrease.
fn offset_of<E: EventSource>(source: &E, shard: &str, place: ReplayBound) -> u64 {
    let time_ms = match place {
        ReplayBound::Offset(offset) => return offset,
        ReplayBound::TimeMs(time_ms) => time_ms,
    };
    let (mut low, mut high) = source.bounds(shard);
    while low < high {
        let middle = low + (high - low) / 2;
        match source.taken_at_ms(shard, middle) {
            Some(taken_ms) if taken_ms < time_ms => low = middle + 1,
            _ => high = middle,
        }
    }
    low
}
