//! Parks the references to a shard that is down, so that the rest of their queue goes on.
//!
//! `queue ─► **parking** ─► the end of the queue`. Parked references have sequence numbers that no
//! connection reaches. They stay among the references of the session, so they count for its lag and
//! its limits, keep their events, and become orphans like the others.

use std::collections::BTreeMap;

use super::StoredSession;
use super::ref_block::{EventRef, RefBlock};
use super::ref_queue::{PARKED_FROM, RefQueue, RefRows};
use crate::effect::Effect;
use crate::log;
use crate::store::Writes;

/// References that are decoded at a time when they return.
const UNPARKED_MAX: usize = 8192;

impl RefQueue {
    /// The shards with parked references, each with the offset of one of them.
    #[must_use]
    pub fn parked(&self) -> BTreeMap<&str, u64> {
        let kinds = self.parked_blocks().flat_map(RefBlock::kinds);
        kinds
            .map(|(kind, offset)| (kind.source.as_str(), offset))
            .collect()
    }

    fn append_parked(&mut self, events: Vec<(u64, EventRef)>, rows: &mut RefRows<'_>) {
        let last = self.parked_blocks().next_back();
        let mut next_seq = last.map_or(PARKED_FROM, |block| block.last_seq() + 1);
        self.append(
            events.into_iter().map(|(_, event)| event),
            &mut next_seq,
            rows,
        );
    }
}

impl StoredSession {
    /// Parks the references to shard `source` from sequence number `first` on.
    pub(super) fn park(
        &mut self,
        source: &str,
        first: u64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let is_parked = |kind: &log::RefKind| kind.source == source;
        let mut rows = RefRows::of(&self.record, writes);
        self.refs.take_kinds(
            first..PARKED_FROM,
            is_parked,
            &mut rows,
            RefQueue::append_parked,
        );
        self.wake_connection(effects);
    }

    /// Takes those of the new `events` that would overtake parked ones, and parks them.
    pub(super) fn park_later(
        &mut self,
        events: &mut Vec<(u64, EventRef)>,
        writes: &mut dyn Writes,
    ) {
        let parked = self.refs.parked();
        if !parked.is_empty() {
            let later = events
                .extract_if(.., |(_, it)| parked.contains_key(&*it.kind.source))
                .collect();
            self.refs
                .append_parked(later, &mut RefRows::of(&self.record, writes));
        }
    }

    /// Moves the parked references to `source` to the end of the queue. They go in the order of
    /// their events, because a later connection may have parked earlier ones.
    pub(super) fn unpark(
        &mut self,
        source: &str,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        loop {
            let oldest = self
                .refs
                .oldest_where(source, UNPARKED_MAX, |key, _| key >= PARKED_FROM);
            if oldest.is_empty() {
                return;
            }
            let seqs: Vec<u64> = oldest.iter().map(|(seq, _)| *seq).collect();
            self.take_refs(&seqs, writes);
            self.append_refs(oldest, writes, effects);
        }
    }
}
