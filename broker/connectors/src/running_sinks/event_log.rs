//! The event logs, as the sinks read them.
//!
//! `event log ─► **records** ─► pipeline of the sink ─► destination`. If all nodes write to the
//! same destination, each reads only the shards that it leads. If a second region stands by, they
//! read only the events that it has, too. A destination of one node gets the shards that the node
//! stores.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use futures::future::select_all;
use meridian_base::clock::wall_ms;
use meridian_core::router::topic;
use meridian_core::shards::{Exports, Shard, Shards};
use meridian_core::spans;
use meridian_core::vehicles::FleetDescriptions;
use meridian_node::node::Node;
use meridian_proto::sink::v1::{Message, UserProperty};
use meridian_shard::{Offset, event_id, log, only_clears};
use meridian_sinks::{
    Content, Cursors, DestinationScope, Event, EventRecord, EventSource, Growth, ReadError, Record,
    TopicSelector,
};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::move_order;

/// Number of log records that are in memory at a time while messages are selected.
const READ_MAX: usize = 256;
/// A read ends when the selected messages have this many bytes.
const MESSAGE_BYTES_MAX: usize = 16 << 20;

/// Gives a sink access to the shards' event logs: to those that this node stores, or only to those
/// that it leads if the nodes share the destination.
pub(crate) struct ShardEvents {
    node: Arc<Node>,
    scope: DestinationScope,
    /// The shards that this node has been without, each with the beginning of its log when the
    /// replica came. `None` until then.
    gained: Mutex<BTreeMap<String, Option<u64>>>,
}

impl ShardEvents {
    /// Event logs for a sink with this kind of destination.
    #[must_use]
    pub(crate) fn new(node: &Arc<Node>, scope: DestinationScope) -> Self {
        ShardEvents {
            node: Arc::clone(node),
            scope,
            gained: Mutex::default(),
        }
    }

    /// Whether this node stores `shard`. Notes where the log of a replica begins that has come.
    fn stores(&self, shard: &Shard) -> bool {
        let mut gained = self.gained.lock();
        if !shard.has_replica() {
            gained.insert(shard.name.clone(), None);
            return false;
        }
        if let Some(from) = gained.get_mut(&shard.name) {
            from.get_or_insert_with(|| shard.outline().first_offset().0);
        }
        true
    }
}

impl EventSource for ShardEvents {
    type Growth = ShardGrowth;

    fn shards(&self) -> Vec<String> {
        let ours = |shard: &&Shard| match self.scope {
            DestinationScope::Own => self.stores(shard),
            DestinationScope::Shared => shard.leading.leads(),
        };
        let shards = self.node.shards.iter().filter(ours);
        shards.map(|shard| shard.name.clone()).collect()
    }

    fn bounds(&self, shard: &str) -> (u64, u64) {
        let Some(shard) = self.node.shards.named(shard) else {
            return (0, 0);
        };
        // If the replica has just gone, the sink must not skip to the beginning of another log.
        let first = shard.replica().map_or(0, |state| state.first_offset().0);
        (first, shard.tail.head().0)
    }

    fn owed_from(&self, shard: &str) -> u64 {
        self.gained
            .lock()
            .get(shard)
            .copied()
            .flatten()
            .unwrap_or(0)
    }

    fn awaited_shard(&self, sink: &str, shard: &str, cursors: &Cursors) -> Option<String> {
        let shard = self.node.shards.named(shard)?;
        let awaited = move_order::awaited_shard(&self.node, (sink, self.scope), shard, cursors);
        awaited.map(|former| former.name.clone())
    }

    fn read(
        &self,
        shard: &str,
        from: u64,
        max: usize,
    ) -> Result<(Vec<EventRecord>, u64), ReadError> {
        let (records, next) = self.read_records(shard, from, max, &[])?;
        let events = records.into_iter().filter_map(Record::into_event);
        Ok((events.collect(), next))
    }

    fn read_records(
        &self,
        shard: &str,
        from: u64,
        max: usize,
        topics: &[TopicSelector],
    ) -> Result<(Vec<Record>, u64), ReadError> {
        let (mut records, mut next, mut left) = (Vec::new(), from, max);
        let Some(of) = self.node.shards.named(shard) else {
            return Ok((records, next));
        };
        if self.scope == DestinationScope::Shared {
            left = left.min(released(shard, *of.exports.borrow(), from)?);
        }
        let mut bytes = 0;
        while left > 0 && bytes < MESSAGE_BYTES_MAX {
            let events = of.with_replica(|| of.events(Offset(next), left.min(READ_MAX)));
            let Some(events) = events else { break };
            let events = events.map_err(|source| ReadError::Storage {
                shard: shard.to_owned(),
                source,
            })?;
            let Some((last, _)) = events.last() else {
                break;
            };
            next = last.next().0;
            left -= events.len();
            for (Offset(offset), event) in events {
                let Some(content) = content(shard, offset, &event, topics, self.node.vehicles())
                else {
                    continue;
                };
                if let Content::Message(message) = &content {
                    bytes += message.payload.len();
                }
                records.push(Record {
                    shard: shard.to_owned(),
                    offset,
                    at_ms: event.at_ms,
                    content,
                });
            }
        }
        Ok((records, next))
    }

    fn now_ms(&self, shard: &str) -> i64 {
        let shard = self.node.shards.named(shard);
        shard.map_or_else(wall_ms, |shard| shard.leader.log_ms())
    }

    fn taken_at_ms(&self, shard: &str, offset: u64) -> Option<i64> {
        let shard = self.node.shards.named(shard)?;
        match shard.with_replica(|| shard.events(Offset(offset), 1))? {
            Ok(events) => events.first().map(|(_, event)| event.at_ms),
            Err(error) => {
                tracing::warn!(shard = shard.name, %error, "Could not read the age of an event");
                None
            }
        }
    }

    fn written(&self, sink: &str, records: &[Record], begun: Instant) {
        let events = records.iter();
        let events = events.map(|record| (record.shard.as_str(), record.offset));
        spans::written(begun, sink, events);
    }

    fn growth(&self) -> ShardGrowth {
        let mut growth = ShardGrowth {
            shards: Arc::clone(&self.node.shards),
            scope: self.scope,
            watched: 0,
            heads: Vec::new(),
            duties: Vec::new(),
            exports: Vec::new(),
            map: self.node.shards.current_map.watch(),
        };
        growth.watch_new();
        growth
    }
}

/// Number of records from offset `from` that may leave for a shared destination.
fn released(shard: &str, exports: Exports, from: u64) -> Result<usize, ReadError> {
    let Some(end) = exports.end() else {
        return Ok(usize::MAX);
    };
    if from >= end.0 && matches!(exports, Exports::Held(_)) {
        let shard = shard.to_owned();
        return Err(ReadError::Held { shard });
    }
    Ok(usize::try_from(end.0.saturating_sub(from)).unwrap_or(usize::MAX))
}

/// Returns what a sink gets of a log record, if anything.
fn content(
    shard: &str,
    offset: u64,
    event: &log::Event,
    topics: &[TopicSelector],
    vehicles: &FleetDescriptions,
) -> Option<Content> {
    match event.body.as_ref()? {
        log::event::Body::Position(position) => {
            Some(Content::Event(Event::Position(position.clone())))
        }
        log::event::Body::Alert(alert) => {
            Some(Content::Event(Event::Alert(vehicles.add_to(alert))))
        }
        log::event::Body::Correction(correction) => {
            Some(Content::Correction(vehicles.add_to_correction(correction)))
        }
        log::event::Body::Figures(figures) => Some(Content::Figures(figures.clone())),
        log::event::Body::Message(message) => selected(shard, offset, message, topics),
        // The message is in the log already.
        log::event::Body::Returned(_) => None,
    }
}

/// Returns a message for sinks if one of `topics` selects it. What the broker itself publishes is
/// no message for sinks.
fn selected(
    shard: &str,
    offset: u64,
    message: &log::Message,
    topics: &[TopicSelector],
) -> Option<Content> {
    if topics.is_empty() || only_clears(message) {
        return None;
    }
    let name = topic(&message.topic)?;
    let mut topics = topics.iter();
    let (region, device) = topics.find_map(|selector| selector.read(&name))?;
    let property = |property: &log::UserProperty| UserProperty {
        name: property.name.clone(),
        value: property.value.clone(),
    };
    Some(Content::Message(Message {
        event_id: event_id(shard, offset),
        topic: message.topic.clone(),
        payload: message.payload.clone(),
        qos: message.qos,
        retain: message.retain,
        payload_is_utf8: message.payload_is_utf8,
        message_expiry_s: message.message_expiry_s,
        content_type: message.content_type.clone(),
        response_topic: message.response_topic.clone(),
        correlation_data: message.correlation_data.clone(),
        user_properties: message.user.iter().map(property).collect(),
        client_id: message.publisher.clone(),
        username: message.publisher_user.clone(),
        received_ts_ms: message.received_ms,
        region: region.to_owned(),
        device: device.to_owned(),
        shard: shard.to_owned(),
        offset,
    }))
}

/// Wakes a sink when any shard's event log has grown or more of it may leave, and when this node
/// begins or ceases to write a shard.
pub(crate) struct ShardGrowth {
    shards: Arc<Shards>,
    scope: DestinationScope,
    /// Shards from this place on were not there at the last check.
    watched: usize,
    heads: Vec<watch::Receiver<Offset>>,
    /// Whether this node leads each shard, or, for a destination of its own, stores it.
    duties: Vec<watch::Receiver<bool>>,
    exports: Vec<watch::Receiver<Exports>>,
    /// Signals that there may be another shard.
    map: watch::Receiver<()>,
}

impl ShardGrowth {
    fn watch_new(&mut self) {
        let watched = self.watched;
        for shard in (self.shards.iter()).filter(|shard| shard.index.at() >= watched) {
            self.watched = shard.index.at() + 1;
            self.heads.push(shard.tail.watch());
            if self.scope == DestinationScope::Shared {
                self.duties.push(shard.leading.watch());
                self.exports.push(shard.exports.subscribe());
            } else {
                self.duties.push(shard.watch_replica());
            }
        }
    }
}

impl Growth for ShardGrowth {
    fn mark_seen(&mut self) {
        self.map.mark_unchanged();
        self.watch_new();
        self.heads
            .iter_mut()
            .for_each(watch::Receiver::mark_unchanged);
        self.duties
            .iter_mut()
            .for_each(watch::Receiver::mark_unchanged);
        self.exports
            .iter_mut()
            .for_each(watch::Receiver::mark_unchanged);
    }

    async fn changed(&mut self) {
        tokio::select! {
            Ok(()) = self.map.changed() => {}
            () = any_changed(&mut self.heads) => {}
            () = any_changed(&mut self.duties) => {}
            () = any_changed(&mut self.exports) => {}
        }
    }
}

/// Waits for a change of any receiver, and drops those without a sender: the node is stopping.
async fn any_changed<T>(watched: &mut Vec<watch::Receiver<T>>) {
    watched.retain(|one| one.has_changed().is_ok());
    if watched.is_empty() {
        return std::future::pending().await;
    }
    let changes = watched.iter_mut().map(|one| Box::pin(one.changed()));
    let _changed_or_gone = select_all(changes).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_that_the_second_region_lacks_wait_and_a_long_wait_has_its_reason() {
        let count = |exports| released("hel", exports, 5).unwrap();
        assert_eq!(count(Exports::All), usize::MAX);
        assert_eq!(count(Exports::Below(Offset(8))), 3);
        assert_eq!(count(Exports::Below(Offset(5))), 0);
        assert_eq!(count(Exports::Held(Offset(8))), 3);
        let reason = released("hel", Exports::Held(Offset(5)), 5).unwrap_err();
        let reason = reason.to_string();
        for part in ["hel", "site that stands by", "meridian cluster evict"] {
            assert!(reason.contains(part), "{part} in {reason}");
        }
    }
}
