//! Reads a queue as one sequence of copies and references.

use super::StoredSession;
use super::ref_block::EventRef;
use crate::log;
use crate::offset::Offset;

/// Copies that may have been sent and are still in the queue. Acknowledged ones are, until the log
/// has removed them, which takes long without a leader. After the loss of a node, nothing says how
/// many were sent, and the next connection sends as many again with DUP.
const SENT_COPIES_MAX: usize = 1024;
/// The same for references, and the rest of their last block. A consumer that catches up gets as
/// many for each entry of the log. Meanwhile, each overloaded region adds up to two full entries.
const SENT_REFS_MAX: u64 = 16_384;

/// An entry of a queue.
#[derive(Debug, Clone, PartialEq)]
pub enum QueueItem {
    /// The queue has the message itself.
    Copy(Box<log::QueueEntry>),
    /// An event log has the message.
    Ref(EventRef),
}

impl StoredSession {
    /// Number of copies and references.
    #[must_use]
    pub fn queue_len(&self) -> u64 {
        self.kept().messages
    }

    /// Their size in bytes, without the events that the references name.
    #[must_use]
    pub fn queue_size(&self) -> u64 {
        self.kept().bytes
    }

    /// The time that the client has reached in its queue and its replays, epoch milliseconds.
    /// Retained messages do not count: they may be old although the client keeps up.
    #[must_use]
    pub fn oldest_queued_ms(&self) -> Option<i64> {
        let copy = self.queue.values().find_map(|entry| entry.queued.as_ref());
        let copy = copy.filter(|queued| !queued.retain);
        let of_copy = copy.and_then(|queued| Some(queued.message.as_ref()?.received_ms));
        let first = self.refs.iter_from(0).next();
        let parked = self
            .refs
            .parked_blocks()
            .find_map(|block| block.iter_from(0).next());
        let of_ref = first
            .into_iter()
            .chain(parked)
            .map(|(_, event)| 1000 * event.at_s + 999);
        let of_replays = self.record.replays.iter().map(|replay| replay.at_ms);
        of_replays.chain(of_copy).chain(of_ref).min()
    }

    /// The first event of shard `source` that a reference or a replay needs.
    #[must_use]
    pub fn oldest_offset(&self, source: &str) -> Option<Offset> {
        let replays = self.record.replays.iter();
        let of_replays = replays.filter_map(|replay| replay.next.get(source).copied());
        of_replays
            .map(Offset)
            .chain(self.refs.oldest_offset(source))
            .min()
    }

    /// The entries from sequence number `first` on.
    pub fn items_from(&self, first: u64) -> impl Iterator<Item = (u64, QueueItem)> {
        let mut copies = self.queue.range(first..).peekable();
        let mut refs = self.refs.iter_from(first).peekable();
        std::iter::from_fn(move || {
            let next_ref = refs.peek().map_or(u64::MAX, |(seq, _)| *seq);
            match copies.next_if(|(seq, _)| **seq < next_ref) {
                Some((seq, entry)) => Some((*seq, QueueItem::Copy(entry.clone()))),
                None => (refs.next()).map(|(seq, event)| (seq, QueueItem::Ref(event))),
            }
        })
    }

    /// No connection sends an entry from this sequence number on before the log has settled earlier
    /// ones. So no two sent entries have the same packet identifier.
    #[must_use]
    pub fn sendable_below(&self) -> u64 {
        let first_ref = self.refs.iter_from(0).next().map(|(seq, _)| seq);
        let oldest = self
            .queue
            .keys()
            .next()
            .copied()
            .into_iter()
            .chain(first_ref);
        let is_long = self.queue.len() > SENT_COPIES_MAX;
        let limits = [
            oldest.min().map(|oldest| oldest + u64::from(u16::MAX)),
            is_long
                .then(|| self.queue.keys().nth(SENT_COPIES_MAX).copied())
                .flatten(),
            self.refs.block_behind(SENT_REFS_MAX),
        ];
        limits.into_iter().flatten().fold(self.next_seq, u64::min)
    }
}
