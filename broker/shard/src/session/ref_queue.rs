//! The references of one queue, in blocks. Each block is a row of the store.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use prost::Message as _;

use super::ref_block::{EventRef, RefBlock};
use crate::message::MessageTotals;
use crate::offset::Offset;
use crate::store::Writes;
use crate::{keys, log};

/// References of one block. Each change writes the whole block.
const BLOCK_MAX: u64 = 1024;
/// The first sequence number of [parked](super::parking) references. No queue counts so far.
pub(super) const PARKED_FROM: u64 = 1 << 62;

/// The rows of one queue in the store.
pub(super) struct RefRows<'a> {
    pub(super) prefix: &'static [u8],
    pub(super) owner: &'a str,
    pub(super) writes: &'a mut dyn Writes,
}

/// References by their sequence numbers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RefQueue {
    /// By the first sequence number that each block has had. None is empty.
    blocks: BTreeMap<u64, RefBlock>,
    /// By source shard: the lowest offset of each kind in each block, and the key of the block.
    /// Replays and orphans put old events behind new ones.
    lowest: BTreeMap<String, BTreeSet<(u64, u64)>>,
    totals: MessageTotals,
}

impl RefQueue {
    /// Whether there is no reference.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.blocks.is_empty()
    }

    /// The number and the size of the references.
    #[must_use]
    pub fn totals(&self) -> MessageTotals {
        self.totals
    }

    /// The references from sequence number `first` on, without parked ones.
    pub fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, EventRef)> {
        let blocks = self.blocks.range(self.key_of(first).unwrap_or(first)..);
        let blocks = blocks.take_while(|(key, _)| **key < PARKED_FROM);
        blocks.flat_map(move |(_, block)| block.iter_from(first))
    }

    pub(super) fn parked_blocks(&self) -> impl DoubleEndedIterator<Item = &RefBlock> {
        self.blocks.range(PARKED_FROM..).map(|(_, block)| block)
    }

    /// The sequence numbers of the recalled references in the blocks up to that of `last`.
    #[must_use]
    pub fn recalled_upto(&self, last: u64) -> BTreeSet<u64> {
        let blocks = self.blocks.range(..=last).map(|(_, block)| block);
        let found = blocks.filter(|block| block.kinds().any(|(kind, _)| kind.recalled));
        let refs = found.flat_map(|block| block.iter_from(0));
        refs.filter_map(|(seq, event)| event.kind.recalled.then_some(seq))
            .collect()
    }

    /// The lowest offset of shard `source` that a reference has.
    #[must_use]
    pub fn oldest_offset(&self, source: &str) -> Option<Offset> {
        let (offset, _) = self.lowest.get(source)?.first()?;
        Some(Offset(*offset))
    }

    /// The same for each shard that has events of the references.
    pub(super) fn oldest_offsets(&self) -> impl Iterator<Item = (&str, Offset)> {
        (self.sources()).filter_map(|source| Some((source, self.oldest_offset(source)?)))
    }

    /// The `max` references with the lowest offsets of shard `source`, in the order of these.
    #[must_use]
    pub fn oldest(&self, source: &str, max: usize) -> Vec<(u64, EventRef)> {
        self.oldest_where(source, max, |_, _| true)
    }

    /// The same among some references. `is_wanted` gets the key of a block, and a kind in it.
    pub fn oldest_where(
        &self,
        source: &str,
        max: usize,
        is_wanted: impl Fn(u64, &log::RefKind) -> bool,
    ) -> Vec<(u64, EventRef)> {
        let (mut found, mut read) = (Vec::<(u64, EventRef)>::new(), BTreeSet::new());
        for (lowest, key) in self.lowest.get(source).into_iter().flatten() {
            let is_behind = found.last().is_none_or(|last| last.1.offset.0 <= *lowest);
            if found.len() == max && is_behind {
                break;
            }
            let is_wanted = |kind: &log::RefKind| kind.source == source && is_wanted(*key, kind);
            let block = &self.blocks[key];
            if read.insert(key) && block.kinds().any(|(kind, _)| is_wanted(kind)) {
                found.extend(
                    block
                        .iter_from(0)
                        .filter(|(_, event)| is_wanted(&event.kind)),
                );
                found.sort_by_key(|(_, event)| event.offset);
                found.truncate(max);
            }
        }
        found
    }

    /// The kinds of the references, with repetitions.
    pub fn kinds(&self) -> impl Iterator<Item = &log::RefKind> {
        let kinds = self.blocks.values().flat_map(RefBlock::kinds);
        kinds.map(|(kind, _)| kind)
    }

    /// The same for the references to shard `source`, those of old events first.
    pub fn kinds_of<'a>(&'a self, source: &'a str) -> impl Iterator<Item = &'a log::RefKind> {
        let keys = self.lowest.get(source).into_iter().flatten();
        let kinds = keys.flat_map(|(_, key)| self.blocks[key].kinds());
        kinds
            .map(|(kind, _)| kind)
            .filter(move |kind| kind.source == source)
    }

    /// The first sequence number of the first block that has at least `count` references before it.
    pub(super) fn block_behind(&self, count: u64) -> Option<u64> {
        let mut before = 0;
        self.blocks.iter().find_map(|(key, block)| {
            let is_behind = before >= count;
            before += block.count();
            is_behind.then_some(*key)
        })
    }

    pub(super) fn restore(&mut self, key: u64, row: &[u8]) {
        if let Ok(refs) = log::EventRefs::decode(row) {
            self.insert(key, RefBlock::from_log(refs));
        }
    }

    /// Sets or deletes a block of an excerpt.
    pub(super) fn replace_row(&mut self, key: u64, row: Option<&[u8]>) {
        self.remove(key);
        if let Some(row) = row {
            self.restore(key, row);
        }
    }

    /// The blocks as the store has them, with their keys.
    pub(super) fn rows(&self) -> impl Iterator<Item = (u64, Vec<u8>)> {
        (self.blocks.iter()).map(|(key, block)| (*key, block.to_log().encode_to_vec()))
    }

    /// The shards that have the events.
    pub(crate) fn sources(&self) -> impl Iterator<Item = &str> {
        self.lowest.keys().map(String::as_str)
    }

    /// Adds references, numbered from `next_seq` on.
    pub(super) fn append(
        &mut self,
        events: impl IntoIterator<Item = EventRef>,
        next_seq: &mut u64,
        rows: &mut RefRows<'_>,
    ) {
        let mut events = events.into_iter().peekable();
        while events.peek().is_some() {
            let first = if *next_seq < PARKED_FROM {
                0
            } else {
                PARKED_FROM
            };
            let last = self.blocks.range(first..=*next_seq).next_back();
            let open = last.filter(|(_, block)| block.count() < BLOCK_MAX);
            self.change(open.map_or(*next_seq, |(key, _)| *key), rows, |block| {
                while block.count() < BLOCK_MAX
                    && let Some(event) = events.next()
                {
                    block.push_at(*next_seq, &event);
                    *next_seq += 1;
                }
            });
        }
    }

    /// Removes the references with these sequence numbers, and returns those that were there.
    pub(super) fn take(&mut self, seqs: &[u64], rows: &mut RefRows<'_>) -> Vec<(u64, EventRef)> {
        let (mut seqs, mut taken) = (seqs.to_vec(), Vec::new());
        seqs.sort_unstable();
        let mut rest = &seqs[..];
        while let Some(first) = rest.first() {
            let later = self.blocks.range(first.saturating_add(1)..).next();
            let count = rest.partition_point(|seq| later.is_none_or(|(key, _)| seq < key));
            let mut wanted = rest[..count].iter().peekable();
            if let Some(key) = self.key_of(*first) {
                taken.extend(self.change(key, rows, |block| {
                    block.take(|step, _| {
                        while wanted.next_if(|seq| **seq < step.seq).is_some() {}
                        wanted.peek() == Some(&&step.seq)
                    })
                }));
            }
            rest = &rest[count..];
        }
        taken
    }

    /// Removes references to events of `source` below an offset, those of one block in each call.
    pub(super) fn take_below(
        &mut self,
        source: &str,
        below: u64,
        rows: &mut RefRows<'_>,
    ) -> Option<Vec<(u64, EventRef)>> {
        let (lowest, key) = *self.lowest.get(source)?.first()?;
        let take = |block: &mut RefBlock| {
            block.take(|step, kind| step.offset < below && kind.source == source)
        };
        (lowest < below).then(|| self.change(key, rows, take))
    }

    /// Removes the references of some kinds in a range of sequence numbers. `each` gets those of
    /// one block at a time, because millions of them would need much memory.
    pub(super) fn take_kinds(
        &mut self,
        seqs: Range<u64>,
        is_taken: impl Fn(&log::RefKind) -> bool,
        rows: &mut RefRows<'_>,
        mut each: impl FnMut(&mut Self, Vec<(u64, EventRef)>, &mut RefRows<'_>),
    ) {
        for key in self.keys_with(seqs.end, &is_taken) {
            let taken = self.change(key, rows, |block| {
                block.take(|step, kind| seqs.contains(&step.seq) && is_taken(kind))
            });
            each(self, taken, rows);
        }
    }

    /// Marks the references of some kinds as recalled.
    pub(super) fn recall(
        &mut self,
        is_meant: impl Fn(&log::RefKind) -> bool,
        rows: &mut RefRows<'_>,
    ) {
        for key in self.keys_with(u64::MAX, &is_meant) {
            self.change(key, rows, |block| {
                let mut refs = block.to_log();
                for kind in &mut refs.kinds {
                    kind.recalled |= is_meant(kind);
                }
                *block = RefBlock::from_log(refs);
            });
        }
    }

    fn keys_with(&self, below: u64, is_meant: impl Fn(&log::RefKind) -> bool) -> Vec<u64> {
        let blocks = self.blocks.range(..below);
        let found = blocks.filter(|(_, block)| block.kinds().any(|(kind, _)| is_meant(kind)));
        found.map(|(key, _)| *key).collect()
    }

    pub(super) fn clear(&mut self, rows: &mut RefRows<'_>) {
        for key in std::mem::take(self).blocks.into_keys() {
            (rows.writes).delete(&keys::numbered(rows.prefix, rows.owner, key));
        }
    }

    /// Panics if the blocks overlap, or disagree with what is counted and indexed of them.
    pub(super) fn check(&self, next_seq: u64) {
        let (mut rebuilt, mut free) = (RefQueue::default(), 0);
        for (key, block) in &self.blocks {
            assert!(*key >= free && block.count() > 0, "the block {key}");
            free = block.last_seq() + 1;
            assert!(
                free <= next_seq || *key >= PARKED_FROM,
                "the next reference would replace one"
            );
            rebuilt.insert(*key, block.clone());
        }
        assert_eq!(*self, rebuilt);
    }

    fn key_of(&self, seq: u64) -> Option<u64> {
        self.blocks.range(..=seq).next_back().map(|(key, _)| *key)
    }

    /// Changes a block, which may be new, and writes it.
    fn change<T>(
        &mut self,
        key: u64,
        rows: &mut RefRows<'_>,
        change: impl FnOnce(&mut RefBlock) -> T,
    ) -> T {
        let mut block = self.remove(key);
        let result = change(&mut block);
        let row = keys::numbered(rows.prefix, rows.owner, key);
        if block.count() == 0 {
            rows.writes.delete(&row);
        } else {
            rows.writes.put(&row, &block.to_log().encode_to_vec());
            self.insert(key, block);
        }
        if self.is_empty() {
            // An emptied B-tree keeps its root, and most queues stay empty.
            *self = RefQueue::default();
        }
        result
    }

    fn insert(&mut self, key: u64, mut block: RefBlock) {
        for (kind, lowest) in block.kinds() {
            let of_source = self.lowest.entry(kind.source.clone()).or_default();
            of_source.insert((lowest, key));
        }
        if block.count() == BLOCK_MAX {
            block.shrink_to_fit();
        }
        self.totals = self.totals + totals_of(&block);
        self.blocks.insert(key, block);
    }

    fn remove(&mut self, key: u64) -> RefBlock {
        let block = self.blocks.remove(&key).unwrap_or_default();
        for (kind, lowest) in block.kinds() {
            if let Some(of_source) = self.lowest.get_mut(&kind.source)
                && of_source.remove(&(lowest, key))
                && of_source.is_empty()
            {
                self.lowest.remove(&kind.source);
            }
        }
        (self.totals).change(totals_of(&block), MessageTotals::default());
        block
    }
}

fn totals_of(block: &RefBlock) -> MessageTotals {
    MessageTotals {
        messages: block.count(),
        bytes: block.bytes(),
    }
}
