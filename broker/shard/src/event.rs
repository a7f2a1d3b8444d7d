//! The shard's event log. An event keeps its offset forever.
//!
//! `apply ─► **event log** ─► live subscribers, persistent sessions, sinks`. Each reader keeps its
//! own offset.

use std::fmt::Write as _;
use std::sync::Arc;

use prost::Message as _;

use crate::effect::Effect;
use crate::log;
use crate::offset::Offset;
use crate::store::Writes;

/// Room for the hyphen and the digits of an offset below a trillion.
const OFFSET_TEXT_BYTES: usize = 13;

/// The id of an event: the same on every replica and after every failover.
#[must_use]
pub fn event_id(shard: &str, offset: u64) -> String {
    // `format!` would grow its text twice, for each position on each replica.
    let mut id = String::with_capacity(shard.len() + OFFSET_TEXT_BYTES);
    write!(id, "{shard}-{offset}").expect("a string takes any text");
    id
}

/// The range of offsets in the event log. The records themselves are in the store.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct EventLog {
    pub(crate) first: u64,
    pub(crate) next: u64,
}

impl EventLog {
    /// Appends a record with the next offset.
    pub(crate) fn append(
        &mut self,
        at_ms: i64,
        body: log::event::Body,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let event = log::Event {
            at_ms,
            body: Some(body),
        };
        let record = event.encode_to_vec();
        let offset = self.next;
        self.next += 1;
        writes.append_event(offset, &record);
        effects.push(Effect::Event {
            offset: Offset(offset),
            event: Arc::new(event),
            record,
        });
    }

    /// Replaces records with empty ones, to erase their content. Readers skip them.
    pub(crate) fn erase(
        &self,
        events: &[log::ErasedEvent],
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        for log::ErasedEvent { offset, at_ms } in events.iter().copied() {
            if (self.first..self.next).contains(&offset) {
                let event = log::Event { at_ms, body: None };
                writes.append_event(offset, &event.encode_to_vec());
                let offset = Offset(offset);
                effects.push(Effect::Erased { offset });
            }
        }
    }

    /// Deletes the events below `offset`.
    pub(crate) fn purge_below(&mut self, offset: u64, writes: &mut dyn Writes) {
        let offset = offset.min(self.next);
        if offset > self.first {
            self.first = offset;
            writes.purge_events_below(offset);
        }
    }
}
