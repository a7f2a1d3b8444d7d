//! References to events, in about one byte each.
//!
//! A block has one step for each reference. A step begins with a varint: the distance from the last
//! offset of the same kind, in zigzag form, times two. It is odd if three more varints follow: the
//! place of the kind, the distance from the last sequence number, and that from the last time in
//! zigzag form. Without them, kind and time stay, and the sequence number is the next one.

use std::sync::Arc;

use prost::encoding::{decode_varint, encode_varint};

use crate::log;
use crate::offset::Offset;

/// A message of QoS 1 that is read from an event log when it is sent.
#[derive(Debug, Clone, PartialEq)]
pub struct EventRef {
    /// The shard of the event, and the options of the message.
    pub kind: Arc<log::RefKind>,
    /// The offset of the event.
    pub offset: Offset,
    /// The time of the event, epoch seconds.
    pub at_s: i64,
}

impl EventRef {
    /// Refers to `event`, which is at `offset`.
    #[must_use]
    pub fn new(kind: Arc<log::RefKind>, offset: Offset, event: &log::Event) -> Self {
        let at_s = event.at_ms / 1000;
        EventRef { kind, offset, at_s }
    }

    /// Whether `event`, which is at the offset, is the one that was meant. A shard that was
    /// recovered from an older replica uses offsets again.
    #[must_use]
    pub fn means(&self, event: &log::Event) -> bool {
        event.at_ms / 1000 == self.at_s
    }

    /// The entry of a queue that has `message`, which was made from the event.
    #[must_use]
    pub fn to_copy(&self, message: Option<log::Message>) -> log::QueuedMessage {
        let group = Some(&self.kind.group).filter(|group| !group.is_empty());
        log::QueuedMessage {
            message,
            qos: 1,
            retain: self.kind.retain,
            subscription_ids: self.kind.subscription_ids.clone(),
            groups: group.cloned().into_iter().collect(),
        }
    }
}

/// One reference, with the place of its kind in its block.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct RefStep {
    pub(super) seq: u64,
    pub(super) offset: u64,
    kind: usize,
    at_s: i64,
}

#[derive(Debug, Clone, PartialEq)]
struct BlockKind {
    kind: Arc<log::RefKind>,
    lowest_offset: u64,
    last_offset: u64,
}

/// References with rising sequence numbers.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct RefBlock {
    kinds: Vec<BlockKind>,
    steps: Vec<u8>,
    count: u64,
    last: RefStep,
}

impl RefBlock {
    /// Reads a block. It ends before a step that is damaged.
    pub(super) fn from_log(refs: log::EventRefs) -> Self {
        let kinds: Vec<_> = refs.kinds.into_iter().map(Arc::new).collect();
        let mut block = RefBlock::default();
        for step in decode(&refs.steps, kinds.len()) {
            block.push_step(step, &kinds[step.kind]);
        }
        block
    }

    /// The block as commands and the store have it.
    #[must_use]
    pub fn to_log(&self) -> log::EventRefs {
        log::EventRefs {
            kinds: self.kinds.iter().map(|of| (*of.kind).clone()).collect(),
            steps: self.steps.clone().into(),
        }
    }

    /// Adds a reference with the next sequence number.
    pub fn push(&mut self, event: &EventRef) {
        self.push_at(self.last.seq + 1, event);
    }

    pub(super) fn push_at(&mut self, seq: u64, event: &EventRef) {
        let step = RefStep {
            seq,
            offset: event.offset.0,
            at_s: event.at_s,
            ..RefStep::default()
        };
        self.push_step(step, &event.kind);
    }

    fn push_step(&mut self, mut step: RefStep, kind: &Arc<log::RefKind>) {
        step.kind = self.place_of(kind);
        let (last, of_kind) = (self.last, &mut self.kinds[step.kind]);
        let seq_distance = step.seq.wrapping_sub(last.seq);
        let is_long = (step.kind, seq_distance, step.at_s) != (last.kind, 1, last.at_s);
        let distance = zigzag(step.offset.wrapping_sub(of_kind.last_offset).cast_signed());
        encode_varint(distance << 1 | u64::from(is_long), &mut self.steps);
        if is_long {
            encode_varint(step.kind as u64, &mut self.steps);
            encode_varint(seq_distance, &mut self.steps);
            encode_varint(zigzag(step.at_s.wrapping_sub(last.at_s)), &mut self.steps);
        }
        of_kind.lowest_offset = of_kind.lowest_offset.min(step.offset);
        of_kind.last_offset = step.offset;
        self.count += 1;
        self.last = step;
    }

    /// The place of `kind`, which is added if it is new.
    fn place_of(&mut self, kind: &Arc<log::RefKind>) -> usize {
        let is_same = |known: &BlockKind| Arc::ptr_eq(&known.kind, kind) || known.kind == *kind;
        let place = match self.kinds.get(self.last.kind).is_some_and(is_same) {
            true => Some(self.last.kind),
            false => self.kinds.iter().position(is_same),
        };
        let Some(place) = place else {
            self.kinds.push(BlockKind {
                kind: Arc::clone(kind),
                lowest_offset: u64::MAX,
                last_offset: 0,
            });
            return self.kinds.len() - 1;
        };
        // The further references of a command have this pointer, and need no comparison of texts.
        if !Arc::ptr_eq(&self.kinds[place].kind, kind) {
            self.kinds[place].kind = Arc::clone(kind);
        }
        place
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    pub(super) fn last_seq(&self) -> u64 {
        self.last.seq
    }

    /// Approximate size in memory. It is the same on all replicas.
    pub(super) fn bytes(&self) -> u64 {
        let of_kind = |of: &BlockKind| 160 + prost::Message::encoded_len(&*of.kind);
        (self.steps.len() + self.kinds.iter().map(of_kind).sum::<usize>()) as u64
    }

    pub(super) fn shrink_to_fit(&mut self) {
        self.steps.shrink_to_fit();
    }

    /// The kinds, each with its lowest offset.
    pub(super) fn kinds(&self) -> impl Iterator<Item = (&log::RefKind, u64)> {
        self.kinds.iter().map(|of| (&*of.kind, of.lowest_offset))
    }

    /// The references from sequence number `first` on.
    pub(super) fn iter_from(&self, first: u64) -> impl Iterator<Item = (u64, EventRef)> {
        let steps = decode(&self.steps, self.kinds.len());
        let steps = steps.skip_while(move |step| step.seq < first);
        steps.map(|step| (step.seq, self.event_of(step)))
    }

    fn event_of(&self, step: RefStep) -> EventRef {
        EventRef {
            kind: Arc::clone(&self.kinds[step.kind].kind),
            offset: Offset(step.offset),
            at_s: step.at_s,
        }
    }

    /// Removes the references that `is_taken` selects, and returns them.
    pub(super) fn take(
        &mut self,
        mut is_taken: impl FnMut(RefStep, &log::RefKind) -> bool,
    ) -> Vec<(u64, EventRef)> {
        let (before, mut taken) = (std::mem::take(self), Vec::new());
        for step in decode(&before.steps, before.kinds.len()) {
            let kind = &before.kinds[step.kind].kind;
            match is_taken(step, kind) {
                true => taken.push((step.seq, before.event_of(step))),
                false => self.push_step(step, kind),
            }
        }
        taken
    }
}

/// The distance of two offsets below this one fits into a step.
const OFFSET_END: u64 = 1 << 62;

fn decode(mut bytes: &[u8], kinds: usize) -> impl Iterator<Item = RefStep> {
    let (mut offsets, mut step) = (vec![0_u64; kinds], RefStep::default());
    let mut varint = move || (!bytes.is_empty()).then(|| decode_varint(&mut bytes).ok())?;
    std::iter::from_fn(move || {
        let (head, mut seq_distance) = (varint()?, 1);
        if head & 1 == 1 {
            step.kind = usize::try_from(varint()?).ok()?;
            seq_distance = varint()?;
            step.at_s = step.at_s.wrapping_add(from_zigzag(varint()?));
        }
        let offset = offsets.get_mut(step.kind)?;
        *offset = offset.checked_add_signed(from_zigzag(head >> 1))?;
        (step.seq, step.offset) = (step.seq.checked_add(seq_distance)?, *offset);
        (step.offset < OFFSET_END).then_some(step)
    })
}

fn zigzag(number: i64) -> u64 {
    (number << 1 ^ number >> 63).cast_unsigned()
}

fn from_zigzag(number: u64) -> i64 {
    (number >> 1).cast_signed() ^ -(number & 1).cast_signed()
}
