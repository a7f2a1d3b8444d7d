//! The traces of the latest events in the logs.
//!
//! Sinks read positions and alerts without the message that has caused them.

use std::collections::BTreeMap;

use super::trace::PublicationTrace;

/// Events of each shard that are remembered. A sink that is further behind adds no spans.
const EVENTS_MAX: usize = 4096;

/// Traces by shard and offset.
#[derive(Debug, Default)]
pub(super) struct TracedEvents(BTreeMap<String, BTreeMap<u64, PublicationTrace>>);

impl TracedEvents {
    pub(super) fn add(&mut self, shard: &str, offset: u64, trace: PublicationTrace) {
        if !self.0.contains_key(shard) {
            self.0.insert(shard.to_owned(), BTreeMap::new());
        }
        if let Some(events) = self.0.get_mut(shard) {
            events.insert(offset, trace);
            if events.len() > EVENTS_MAX {
                events.pop_first();
            }
        }
    }

    pub(super) fn get(&self, shard: &str, offset: u64) -> Option<PublicationTrace> {
        self.0.get(shard)?.get(&offset).copied()
    }
}
