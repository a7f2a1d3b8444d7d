//! The last reported positions that this node has seen in shards without a replica.
//!
//! `events, answers ─► **position cache** ─► subscriptions`. Pure code. An entry is right while
//! this node reads all events of its shard. Any entry may be dropped: it is then asked for again.

use std::collections::{BTreeMap, HashMap};

use meridian_mqtt::topic::TopicName;
use meridian_proto::v1;
use meridian_shard::Offset;

use crate::router::ShardIndex;

/// Between this many positions and twice as many are kept, about 600 bytes each.
const GENERATION_MAX: usize = 50_000;

#[derive(Debug)]
struct PositionEntry {
    shard: ShardIndex,
    /// It shows the events of the shard below this offset.
    end: Offset,
    /// `None` if the topic has no position.
    position: Option<v1::EnrichedPosition>,
}

#[derive(Debug, Default)]
pub(super) struct PositionMemory {
    newer: HashMap<TopicName, PositionEntry>,
    older: HashMap<TopicName, PositionEntry>,
    /// Answers have shown the events of each shard below this offset.
    answered: BTreeMap<ShardIndex, Offset>,
}

impl PositionMemory {
    /// The position with this topic, or that there is none; `None` if neither is known.
    pub(super) fn get(&self, topic: &TopicName) -> Option<Option<&v1::EnrichedPosition>> {
        Some(self.entry(topic)?.position.as_ref())
    }

    fn entry(&self, topic: &TopicName) -> Option<&PositionEntry> {
        self.newer.get(topic).or_else(|| self.older.get(topic))
    }

    /// Records the answer of a replica that has the events of `shard` below `end`.
    pub(super) fn answered(
        &mut self,
        topic: TopicName,
        (shard, end): (ShardIndex, Offset),
        position: Option<v1::EnrichedPosition>,
    ) {
        let answered = self.answered.entry(shard).or_insert(end);
        *answered = end.max(*answered);
        self.insert(topic, (shard, end), position);
    }

    /// Records the event `offset` of `shard`, unless an answer may have shown a later one.
    pub(super) fn happened(
        &mut self,
        topic: TopicName,
        (shard, offset): (ShardIndex, Offset),
        position: Option<&v1::EnrichedPosition>,
    ) {
        let shown = match self.entry(&topic) {
            Some(known) if known.shard != shard => return self.remove(&topic),
            Some(known) => Some(known.end),
            None => self.answered.get(&shard).copied(),
        };
        if shown.is_none_or(|shown| offset >= shown) {
            self.insert(topic, (shard, offset.next()), position.cloned());
        }
    }

    fn insert(
        &mut self,
        topic: TopicName,
        (shard, end): (ShardIndex, Offset),
        position: Option<v1::EnrichedPosition>,
    ) {
        if self.newer.len() >= GENERATION_MAX {
            self.older = std::mem::take(&mut self.newer);
        }
        let cached = PositionEntry {
            shard,
            end,
            position,
        };
        self.newer.insert(topic, cached);
    }

    pub(super) fn remove(&mut self, topic: &TopicName) {
        self.newer.remove(topic);
        self.older.remove(topic);
    }

    pub(super) fn clear(&mut self) {
        (self.newer, self.older) = (HashMap::new(), HashMap::new());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_event_that_is_older_than_an_answer_takes_no_position_back() {
        let (mut cache, shard) = (PositionMemory::default(), ShardIndex(1));
        let topic = TopicName::from_static("geo/hel/bus/position");
        let at = |offset| v1::EnrichedPosition {
            offset,
            ..Default::default()
        };
        cache.answered(topic.clone(), (shard, Offset(10)), Some(at(9)));
        cache.happened(topic.clone(), (shard, Offset(7)), Some(&at(7)));
        assert_eq!(cache.get(&topic), Some(Some(&at(9))));
        cache.clear();
        cache.happened(topic.clone(), (shard, Offset(8)), Some(&at(8)));
        assert_eq!(cache.get(&topic), None, "it must be asked for");
        cache.happened(topic.clone(), (shard, Offset(10)), None);
        assert_eq!(cache.get(&topic), Some(None));
        cache.happened(topic.clone(), (ShardIndex(2), Offset(0)), Some(&at(0)));
        assert_eq!(cache.get(&topic), None, "the offsets cannot be compared");
    }
}
