//! Lets the leader of a shard wait for the nodes whose fixes come late for a tick.
//!
//! `fixes of other nodes ─► **peer batches** ─► pipeline`.
//!
//! A late batch would get an entry of its own. That costs all nodes time, so their next batches are
//! late, too, and a short delay doubles the entries for seconds. So the leader waits instead.
//!
//! The leader waits only for *regular* batches: those of a node with fixes in nearly each tick.

use std::collections::BTreeSet;
use std::time::Duration;

use meridian_proto::NodeId;
use tokio::sync::watch;

/// Longest wait for a late batch: below half a tick, so the entry is committed before the next one.
pub(super) const LATE_BATCH_TIMEOUT: Duration = Duration::from_millis(12);
/// With so many publishes on average, one tick in 400 has none.
const REGULAR_PUBLISHES_MIN: usize = 6;
/// The average follows about so many batches.
const AVERAGED_BATCHES: usize = 16;

/// On a node that sends fixes to the leader of a shard: tells which of its batches are regular.
#[derive(Debug, Default)]
pub(crate) struct BatchSizes {
    /// [`AVERAGED_BATCHES`] times the average.
    sum: usize,
}

impl BatchSizes {
    /// Counts a batch. Returns whether the next tick will very likely have one, too.
    pub(crate) fn add(&mut self, publishes: usize) -> bool {
        // A single large batch, as after a failover, says little about the next ones.
        let counted = publishes.min(2 * REGULAR_PUBLISHES_MIN);
        self.sum = self.sum - self.sum / AVERAGED_BATCHES + counted;
        self.sum >= REGULAR_PUBLISHES_MIN * AVERAGED_BATCHES
    }
}

/// On the leader of a shard: the regular batches for its next entry.
#[derive(Debug, Default)]
pub(crate) struct PeerBatches(watch::Sender<BatchSenders>);

#[derive(Debug, Default)]
struct BatchSenders {
    awaited: BTreeSet<NodeId>,
    queued: BTreeSet<NodeId>,
}

/// A batch of fixes from another node.
#[derive(Debug, Clone, Copy)]
pub struct PeerBatch {
    pub from: NodeId,
    /// Each publish has QoS 0 or a client that sends seldom, and the next tick will have a batch.
    pub is_regular: bool,
}

impl PeerBatches {
    /// Notes that the leader begins to judge `batch`. An entry should not have only a part of it.
    pub(crate) fn begin_batch(&self, batch: PeerBatch) {
        self.change(|senders| {
            senders.queued.remove(&batch.from);
            match batch.is_regular {
                true => senders.awaited.insert(batch.from),
                false => senders.awaited.remove(&batch.from),
            };
        });
    }

    /// Notes that all commands of `batch` are in the queue of the pipeline. Returns whether it was
    /// the last awaited one.
    pub(crate) fn end_batch(&self, batch: PeerBatch) -> bool {
        self.change(|senders| {
            senders.awaited.remove(&batch.from);
            if batch.is_regular {
                senders.queued.insert(batch.from);
            }
        })
    }

    /// Notes that an entry takes the queued batches, so their nodes will send new ones.
    pub(super) fn begin_entry(&self) {
        self.change(|senders| senders.awaited.append(&mut senders.queued));
    }

    /// Stops waiting for the late nodes, until each sends a regular batch again.
    pub(super) fn give_up(&self) {
        self.change(|senders| senders.awaited.clear());
    }

    pub(super) fn are_complete(&self) -> bool {
        self.0.borrow().awaited.is_empty()
    }

    /// Waits until no batch is awaited.
    pub(super) async fn completed(&self) {
        let mut senders = self.0.subscribe();
        let complete = senders.wait_for(|senders| senders.awaited.is_empty()).await;
        drop(complete.expect("`self` has the sender"));
    }

    /// Returns whether the change has completed the batches.
    fn change(&self, change: impl FnOnce(&mut BatchSenders)) -> bool {
        self.0.send_if_modified(|senders| {
            let was_complete = senders.awaited.is_empty();
            change(senders);
            !was_complete && senders.awaited.is_empty()
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn receive(batches: &PeerBatches, from: u64, is_regular: bool) {
        let from = NodeId(from);
        batches.begin_batch(PeerBatch { from, is_regular });
        batches.end_batch(PeerBatch { from, is_regular });
    }

    #[test]
    fn only_steady_batches_of_many_publishes_are_regular() {
        let last_of = |counts: &[usize]| {
            let mut sizes = BatchSizes::default();
            counts.iter().fold(false, |_, count| sizes.add(*count))
        };
        assert!(!last_of(&[4; 100]));
        assert!(!last_of(&[512, 512]));
        assert!(last_of(&[&[13; 20][..], &[1]].concat()));
        assert!(!last_of(&[[13; 20], [1; 20]].concat()));
    }

    #[test]
    fn the_nodes_of_the_last_entry_are_awaited_until_they_send_or_are_given_up() {
        let batches = PeerBatches::default();
        (1..=3).for_each(|node| receive(&batches, node, true));
        assert!(batches.are_complete());
        batches.begin_entry();
        receive(&batches, 1, true);
        receive(&batches, 2, false);
        assert!(!batches.are_complete(), "node 3 is late");
        batches.give_up();
        batches.begin_entry();
        assert!(!batches.are_complete());
        receive(&batches, 1, true);
        assert!(batches.are_complete(), "only node 1 was regular");
    }
}
