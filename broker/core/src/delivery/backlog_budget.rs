//! Keeps the queues of all offline sessions within a part of the memory.
//!
//! `queues ─► **backlog budget** ─► offline_queue`. Only the longest queues stop growing, so that
//! abandoned sessions cannot make the others lose. References always have a budget. Copies have
//! one while memory is short, and each session has the same share of it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::StoredSession;
use parking_lot::Mutex;

use super::queue_fill::near;
use crate::shards::Shard;

/// `limits.max_memory` is divided by this.
const MEMORY_PARTS: u64 = 8;
/// The budget of the references is divided by this for that of the copies.
const COPY_PARTS: u64 = 2;
/// The memory of a copy apart from its message.
pub(super) const COPY_OVERHEAD_BYTES: u64 = 512;
/// Each shard that this node leads asks for a measurement, and one serves them all for this long.
const MEASURE_INTERVAL: Duration = Duration::from_millis(900);

/// See the module.
#[derive(Debug)]
pub(super) struct BacklogBudget {
    bytes_max: u64,
    measured: Mutex<Option<Instant>>,
    length_max: Mutex<Option<u64>>,
    length_near: Mutex<Option<u64>>,
    /// The bytes of copies that each session may have while memory is short.
    share_bytes: AtomicU64,
}

impl BacklogBudget {
    pub(super) fn new(memory_bytes_max: u64) -> Self {
        BacklogBudget {
            bytes_max: memory_bytes_max / MEMORY_PARTS,
            measured: Mutex::default(),
            length_max: Mutex::default(),
            length_near: Mutex::default(),
            share_bytes: AtomicU64::new(0),
        }
    }

    /// The length at which the queue of an offline session takes no more references.
    pub(super) fn length_max(&self) -> Option<u64> {
        *self.length_max.lock()
    }

    /// While the budget is nearly used up, the length of the queues that will lose first.
    pub(super) fn length_near(&self) -> Option<u64> {
        *self.length_near.lock()
    }

    /// The bytes of further copies that `session` may get while memory is short.
    pub(super) fn room_for_copies(&self, session: &StoredSession) -> u64 {
        let used = session.queue_bytes + COPY_OVERHEAD_BYTES * session.queue.len() as u64;
        self.share_bytes
            .load(Ordering::Relaxed)
            .saturating_sub(used)
    }

    /// Renews the limits from the queues of all `homes`.
    pub(super) fn measure(&self, homes: &[&Shard]) {
        let is_recent = |at| runtime::since(at) < MEASURE_INTERVAL;
        if self.measured.lock().is_some_and(is_recent) {
            return;
        }
        *self.measured.lock() = Some(runtime::now());
        let sessions: usize = homes
            .iter()
            .map(|home| home.state.lock().session_count())
            .sum();
        let share = self.bytes_max / COPY_PARTS / sessions.max(1) as u64;
        self.share_bytes.store(share, Ordering::Relaxed);
        let of_home = |home: &&Shard| home.state.lock().log_readers().offline_refs().bytes;
        let (mut lengths, bytes) = (Vec::new(), homes.iter().map(of_home).sum::<u64>());
        for home in homes.iter().filter(|_| bytes > near(self.bytes_max)) {
            lengths.extend(home.state.lock().log_readers().offline_ref_counts());
        }
        let all = u128::from(lengths.iter().sum::<u64>());
        let length_for = |budget: u64| {
            let room = || all * u128::from(budget) / u128::from(bytes);
            (bytes > budget).then(|| fair_length(lengths.clone(), room() as u64))
        };
        *self.length_max.lock() = length_for(self.bytes_max);
        *self.length_near.lock() = length_for(near(self.bytes_max));
    }
}

/// The largest length to which the queues could be cut, so that they have `room` entries together.
fn fair_length(mut lengths: Vec<u64>, mut room: u64) -> u64 {
    lengths.sort_unstable();
    for (shorter, length) in lengths.iter().enumerate() {
        let share = room / (lengths.len() - shorter) as u64;
        if *length > share {
            return share;
        }
        room -= length;
    }
    u64::MAX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_queues_share_the_room_that_the_short_ones_leave() {
        assert_eq!(fair_length(vec![600, 10, 600], 1000), 495);
        assert_eq!(fair_length([vec![1; 100], vec![5000]].concat(), 1000), 900);
        assert_eq!(fair_length(vec![300, 400, 5000], 1000), 350);
        assert_eq!(fair_length(vec![500, 500], 1000), u64::MAX);
    }
}
