//! Retained messages: the last one of each topic, for later subscribers [MQTT-3.3.1-5].

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::{Bound, ControlFlow};

use bytes::Bytes;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_mqtt::topic_map::{ScanCursor, TopicMap};
use meridian_prefetch::prefetch;
use meridian_proto::v1::EnrichedPosition;
use prost::Message as _;

use crate::device_topics::DeviceTopics;
use crate::message::{MessageTotals, expires_ms, message_bytes};
use crate::store::{Reads, Writes};
use crate::{keys, log};

/// The retained messages of the shard's topics.
#[derive(Debug, Default)]
pub(crate) struct RetainedMessages {
    by_topic: TopicMap<KeptRetained>,
    /// The topics of the positions to store, oldest change first. Some may have changed otherwise.
    unsaved: VecDeque<Box<str>>,
    /// Expiry times in epoch milliseconds, for the messages that have one.
    expiring: BTreeSet<(i64, TopicName)>,
    /// The messages by publishing user. Clients without a user count under the empty name.
    of_user: BTreeMap<String, MessageTotals>,
    /// Number and bytes of the messages, without those that have moved to another shard.
    kept: MessageTotals,
}

#[derive(Debug)]
struct KeptRetained {
    retained: log::Retained,
    /// Its size in [`RetainedMessages::kept`].
    bytes: u64,
    /// Whether it is a position whose row is not written yet.
    is_unsaved: bool,
}

impl KeptRetained {
    fn saved(retained: log::Retained) -> Self {
        KeptRetained {
            bytes: kept(&retained).bytes,
            retained,
            is_unsaved: false,
        }
    }
}

impl RetainedMessages {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut retained = RetainedMessages::default();
        store.scan(keys::RETAINED, &mut |key, value| {
            if let (Some(topic), Ok(message)) = (
                keys::name(keys::RETAINED, key).and_then(topic_name),
                log::Retained::decode(value),
            ) {
                retained.insert(topic, message);
            }
        });
        retained
    }

    /// Retains a message that is about to become event `offset`. An empty payload clears the topic
    /// [MQTT-3.3.1-6].
    pub(crate) fn put_message(
        &mut self,
        message: &log::Message,
        offset: u64,
        writes: &mut dyn Writes,
    ) {
        let Some(topic) = topic_name(&message.topic) else {
            return;
        };
        let key = keys::named(keys::RETAINED, &message.topic);
        if message.payload.is_empty() {
            if self.remove(&topic) {
                writes.delete(&key);
            }
            return;
        }
        let retained = log::Retained {
            body: Some(log::retained::Body::Message(message.clone())),
            next_offset: offset + 1,
        };
        writes.put(&key, &retained.encode_to_vec());
        self.insert(topic, retained);
    }

    /// Retains a position, and leaves its row unsaved. Returns whether the row was unsaved before.
    pub(crate) fn put_position(&mut self, topic: &str, position: &EnrichedPosition) -> bool {
        let next_offset = position.offset + 1;
        let known = if let Some(known) = self.by_topic.get_mut(topic)
            && let Some(log::retained::Body::Position(old)) = &mut known.retained.body
        {
            // A position has no user and no expiry, so only the bytes change.
            overwrite(old, position);
            known.retained.next_offset = next_offset;
            let totals = |bytes| MessageTotals { messages: 1, bytes };
            let before = std::mem::replace(&mut known.bytes, position.encoded_len() as u64);
            self.kept.change(totals(before), totals(known.bytes));
            known
        } else if let Some(name) = topic_name(topic) {
            let body = Some(log::retained::Body::Position(position.clone()));
            self.insert(name, log::Retained { body, next_offset });
            self.by_topic.get_mut(topic).expect("it was inserted")
        } else {
            return false;
        };
        let was_unsaved = std::mem::replace(&mut known.is_unsaved, true);
        if !was_unsaved {
            self.unsaved.push_back(topic.into());
        }
        was_unsaved
    }

    /// Number of the unsaved positions, at most.
    pub(crate) fn unsaved_count(&self) -> usize {
        self.unsaved.len()
    }

    /// Writes unsaved positions, and lowers their count by up to `count_max`.
    pub(crate) fn save(&mut self, count_max: usize, writes: &mut dyn Writes) {
        for topic in self.unsaved.drain(..count_max.min(self.unsaved.len())) {
            if let Some(known) = self.by_topic.get_mut(&*topic)
                && std::mem::take(&mut known.is_unsaved)
            {
                let row = known.retained.encode_to_vec();
                writes.put(&keys::named(keys::RETAINED, &topic), &row);
            }
        }
    }

    /// The value of the row of a topic.
    pub(crate) fn row(&self, topic: &str) -> Option<Vec<u8>> {
        Some(self.get(topic)?.encode_to_vec())
    }

    fn get(&self, topic: &str) -> Option<&log::Retained> {
        Some(&self.by_topic.get(topic)?.retained)
    }

    fn iter(&self) -> impl Iterator<Item = (&TopicName, &log::Retained)> {
        (self.by_topic.iter()).map(|(topic, known)| (topic, &known.retained))
    }

    fn insert(&mut self, topic: TopicName, retained: log::Retained) {
        if let Some(user) = user_of(&retained) {
            // Avoids a copy of the name if the user is known.
            match self.of_user.get_mut(user) {
                Some(totals) => *totals = *totals + kept(&retained),
                None => {
                    self.of_user.insert(user.to_owned(), kept(&retained));
                }
            }
        }
        let expires = message_of(&retained).and_then(expires_ms);
        self.kept.change(MessageTotals::default(), kept(&retained));
        let old = (self.by_topic).insert(topic.clone(), KeptRetained::saved(retained));
        self.forget(&topic, old.as_ref().map(|old| &old.retained));
        if let Some(expires) = expires {
            self.expiring.insert((expires, topic));
        }
    }

    fn remove(&mut self, topic: &TopicName) -> bool {
        let old = self.by_topic.remove(topic);
        self.forget(topic, old.as_ref().map(|old| &old.retained));
        old.is_some()
    }

    /// Time at which the next message expires, in epoch milliseconds.
    pub(crate) fn next_due_ms(&self) -> Option<i64> {
        self.expiring.first().map(|(expires, _)| *expires)
    }

    /// Deletes up to `count_max` expired messages [MQTT-3.3.2-5].
    pub(crate) fn expire(&mut self, (now_ms, count_max): (i64, usize), writes: &mut dyn Writes) {
        for _ in 0..count_max {
            let due = self.expiring.first().filter(|(at_ms, _)| *at_ms <= now_ms);
            let Some((_, topic)) = due.cloned() else {
                return;
            };
            self.remove(&topic);
            writes.delete(&keys::named(keys::RETAINED, topic.as_str()));
        }
    }

    /// Removes a message from the counters and from the expiry times.
    fn forget(&mut self, topic: &TopicName, old: Option<&log::Retained>) {
        self.kept
            .change(old.map(kept).unwrap_or_default(), MessageTotals::default());
        if let Some(expires) = old.and_then(message_of).and_then(expires_ms) {
            self.expiring.remove(&(expires, topic.clone()));
        }
        if let Some(user) = old.and_then(user_of)
            && let Some(totals) = self.of_user.get_mut(user)
        {
            totals.change(old.map(kept).unwrap_or_default(), MessageTotals::default());
            if totals.messages == 0 {
                self.of_user.remove(user);
            }
        }
    }

    /// Panics if the counters or the expiry times disagree with the messages. `has_left` tells
    /// whether another shard counts the message of a topic.
    pub(crate) fn check(&self, has_left: impl Fn(&str) -> bool) {
        let mut expected = RetainedMessages::default();
        for (topic, retained) in self.iter() {
            if !has_left(topic.as_str()) {
                expected.insert(topic.clone(), retained.clone());
            }
        }
        assert_eq!(self.expiring, expected.expiring, "the expiry times");
        assert_eq!(self.of_user, expected.of_user, "the messages of users");
        assert_eq!(self.kept, expected.kept, "the retained messages");
    }

    /// Number of messages that `user` has published. The empty name stands for all clients without
    /// a user.
    pub(crate) fn count_of(&self, user: &str) -> usize {
        self.of_user
            .get(user)
            .map_or(0, |totals| totals.messages as usize)
    }

    /// The users that have messages, each with their number, in any order.
    pub(crate) fn counts(&self) -> impl Iterator<Item = (&str, usize)> {
        (self.of_user.iter()).map(|(user, totals)| (user.as_str(), totals.messages as usize))
    }

    /// The users behind the name `after`, by name, each with its messages.
    pub(crate) fn totals_after(&self, after: &str, count: usize) -> Vec<(String, MessageTotals)> {
        let users = self
            .of_user
            .range::<str, _>((Bound::Excluded(after), Bound::Unbounded));
        users
            .take(count)
            .map(|(user, totals)| (user.clone(), *totals))
            .collect()
    }

    /// The retained message of `topic`, if a client published it.
    pub(crate) fn message(&self, topic: &TopicName) -> Option<&log::Message> {
        self.get(topic.as_str()).and_then(message_of)
    }

    /// Like [`RetainedMessages::message`], with the topic as text.
    pub(crate) fn of_topic(&self, topic: &str) -> Option<&log::Message> {
        self.message(&topic_name(topic)?)
    }

    /// The topics of a device that have a retained message, sorted.
    pub(crate) fn topics_of(&self, device: &str, topics: &DeviceTopics) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        for filter in topics.filters(device) {
            self.by_topic.scan(&filter, None, usize::MAX, |topic, _| {
                let topic = topic.as_str();
                if topics.device_of_topic(topic).as_deref() == Some(device) {
                    found.insert(topic.to_owned());
                }
                ControlFlow::Continue(())
            });
        }
        found
    }

    /// Prefetches the positions of these topics: see [`meridian_geo_engine::GeoEngine::prefetch`].
    pub(crate) fn prefetch(&self, topics: impl Iterator<Item = String>) {
        for known in self.by_topic.prefetch(topics) {
            if let Some(log::retained::Body::Position(old)) = &known.retained.body {
                prefetch(old.event_id.as_str());
                prefetch(old.shard.as_str());
            }
        }
    }

    /// The reported position that is retained for a topic.
    pub(crate) fn position(&self, topic: &str) -> Option<&EnrichedPosition> {
        match self.get(topic)?.body.as_ref()? {
            log::retained::Body::Position(position) => Some(position),
            log::retained::Body::Message(_) => None,
        }
    }

    /// Like [`RetainedMessages::position`], with the offset after that of its event; 0 if this
    /// shard has no such event.
    pub(crate) fn reported(&self, topic: &TopicName) -> Option<(&EnrichedPosition, u64)> {
        let retained = self.get(topic.as_str())?;
        match retained.body.as_ref()? {
            log::retained::Body::Position(position) => Some((position, retained.next_offset)),
            log::retained::Body::Message(_) => None,
        }
    }

    /// The topics from `first` on, each with its message if a user has published it.
    pub(crate) fn owned_from(
        &self,
        first: &str,
    ) -> impl Iterator<Item = (&TopicName, Option<&log::Message>)> {
        self.by_topic.iter_from(first).map(|(topic, known)| {
            let message = message_of(&known.retained);
            (topic, message.filter(|it| !it.publisher_user.is_empty()))
        })
    }

    /// Imports a retained message from another shard. If the topic `has_left` this shard too, the
    /// message is stored but not counted.
    pub(crate) fn take_over(
        &mut self,
        topic: &str,
        retained: log::Retained,
        has_left: bool,
        writes: &mut dyn Writes,
    ) {
        let Some(name) = topic_name(topic) else {
            return;
        };
        writes.put(
            &keys::named(keys::RETAINED, topic),
            &retained.encode_to_vec(),
        );
        if has_left {
            self.by_topic.insert(name, KeptRetained::saved(retained));
        } else {
            self.insert(name, retained);
        }
    }

    /// The topics for which `is_selected` returns true, sorted by their bytes.
    pub(crate) fn sorted_topics(&self, is_selected: impl Fn(&str) -> bool) -> Vec<&str> {
        let all = self.by_topic.topics().map(TopicName::as_str);
        let mut found = Vec::from_iter(all.filter(|topic| is_selected(topic)));
        // The order of the levels is nearly this one, and a stable sort makes use of that.
        found.sort();
        found
    }

    /// Stops counting and expiring the messages of the topics for which `is_selected` returns true:
    /// another shard does both from now on.
    pub(crate) fn leave_where(&mut self, is_selected: impl Fn(&str) -> bool) {
        // This way, the counters can change while the messages are borrowed.
        let all = std::mem::take(&mut self.by_topic);
        for topic in all.topics().filter(|topic| is_selected(topic.as_str())) {
            self.forget(topic, all.get(topic.as_str()).map(|known| &known.retained));
        }
        self.by_topic = all;
    }

    /// Deletes the messages of the topics for which `is_selected` returns true. These topics have
    /// left the shard.
    pub(crate) fn remove_where(
        &mut self,
        is_selected: impl Fn(&str) -> bool,
        writes: &mut dyn Writes,
    ) {
        let gone = self.sorted_topics(is_selected).into_iter();
        let gone = Vec::from_iter(gone.map(str::to_owned));
        for topic in gone {
            self.remove_left(&topic, writes);
        }
    }

    /// Deletes the message of a topic that has left the shard, and so is not counted.
    pub(crate) fn remove_left(&mut self, topic: &str, writes: &mut dyn Writes) {
        if let Some(name) = topic_name(topic) {
            self.by_topic.remove(&name);
            writes.delete(&keys::named(keys::RETAINED, topic));
        }
    }

    /// Visits the messages that match `filter`, are older than event `below`, and have not expired
    /// at `now_ms` [MQTT-3.3.2-5]. One call visits a part of them, like [`TopicMap::scan`].
    pub(crate) fn scan(
        &self,
        filter: &TopicFilter,
        (cursor, visits_max): (Option<ScanCursor>, usize),
        below: u64,
        now_ms: i64,
        mut visit: impl FnMut(&TopicName, &log::Retained) -> ControlFlow<()>,
    ) -> Option<ScanCursor> {
        self.by_topic
            .scan(filter, cursor, visits_max, |topic, known| {
                let retained = &known.retained;
                let expires = message_of(retained).and_then(expires_ms);
                let is_over = expires.is_some_and(|expires| expires <= now_ms);
                if is_over || retained.next_offset > below {
                    ControlFlow::Continue(())
                } else {
                    visit(topic, retained)
                }
            })
    }

    /// Number and bytes of the messages, without those that have moved to another shard.
    pub(crate) fn kept(&self) -> MessageTotals {
        self.kept
    }

    pub(crate) fn len(&self) -> usize {
        self.by_topic.len()
    }
}

/// Like `clone_from` for a position of the same topic, but keeps the memory of the texts. If that
/// were freed, the allocator would spread short-lived values over the memory of all devices, which
/// is too large for the processor's cache.
fn overwrite(old: &mut EnrichedPosition, new: &EnrichedPosition) {
    debug_assert_eq!((&old.device, &old.region), (&new.device, &new.region));
    let reuse = |old: &mut String, new: &String| {
        old.clone_from(new);
        std::mem::take(old)
    };
    *old = EnrichedPosition {
        event_id: reuse(&mut old.event_id, &new.event_id),
        device: std::mem::take(&mut old.device),
        region: std::mem::take(&mut old.region),
        shard: reuse(&mut old.shard, &new.shard),
        position: new.position.clone(),
        fences: new.fences.clone(),
        ..*new
    };
}

fn message_of(retained: &log::Retained) -> Option<&log::Message> {
    match retained.body.as_ref()? {
        log::retained::Body::Message(message) => Some(message),
        log::retained::Body::Position(_) => None,
    }
}

fn kept(retained: &log::Retained) -> MessageTotals {
    let bytes = match &retained.body {
        Some(log::retained::Body::Message(message)) => message_bytes(message),
        Some(log::retained::Body::Position(position)) => position.encoded_len() as u64,
        None => 0,
    };
    MessageTotals { messages: 1, bytes }
}

/// The user that published the message; empty for a client without a user. `None` for a reported
/// position.
fn user_of(retained: &log::Retained) -> Option<&str> {
    Some(message_of(retained)?.publisher_user.as_str())
}

fn topic_name(topic: &str) -> Option<TopicName> {
    TopicName::new(Text::new(Bytes::copy_from_slice(topic.as_bytes())).ok()?).ok()
}
