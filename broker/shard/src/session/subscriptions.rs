//! The subscriptions of sessions.
//!
//! `SUBSCRIBE ─► **subscriptions** ─► routes, handover`. The record of a session has its first
//! subscriptions. If there are many, each further one has a record of its own
//! ([`log::Subscription::own_record`]): the record of the session, which is written as a whole,
//! does not grow, and one more subscription costs the same however many there are.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::sync::Arc;

use meridian_mqtt::topic::TopicFilter;
use prost::Message as _;

use super::{QueueLimits, StoredSession, StoredSessions, event_topics};
use crate::effect::{Effect, Reply};
use crate::store::Writes;
use crate::{keys, log};

/// Number of recent changes that are found by revision. For older revisions, all sessions are
/// searched.
const RECENT_MAX: usize = 4096;
/// Number of subscriptions that one SUBSCRIBE moves from the record of the session to records of
/// their own. An earlier release may have left tens of thousands of them there.
const MOVED_MAX: usize = 1000;

/// The subscriptions of one session that have records of their own.
#[derive(Debug, Clone, Default)]
pub(super) struct OwnRecords {
    pub(super) by_filter: BTreeMap<Arc<str>, log::Subscription>,
    /// The filters by the revision of their subscriptions.
    pub(super) by_revision: BTreeSet<(u64, Arc<str>)>,
}

impl OwnRecords {
    pub(super) fn put(&mut self, subscription: log::Subscription) {
        let filter: Arc<str> = subscription.filter.as_str().into();
        let revision = subscription.revision;
        if let Some(old) = self.by_filter.insert(Arc::clone(&filter), subscription) {
            self.by_revision
                .remove(&(old.revision, Arc::clone(&filter)));
        }
        self.by_revision.insert((revision, filter));
    }

    /// Returns false if there is no subscription with this filter.
    pub(super) fn remove(&mut self, filter: &str) -> bool {
        let Some((filter, old)) = self.by_filter.remove_entry(filter) else {
            return false;
        };
        self.by_revision.remove(&(old.revision, filter))
    }

    fn made_in(&self, revisions: RangeInclusive<u64>) -> impl Iterator<Item = &log::Subscription> {
        let (first, last) = revisions.into_inner();
        let from: (u64, Arc<str>) = (first, "".into());
        let made = self.by_revision.range(from..);
        made.take_while(move |(revision, _)| *revision <= last)
            .filter_map(move |(_, filter)| self.by_filter.get(filter))
    }
}

impl StoredSession {
    /// All subscriptions, in no particular order.
    pub fn subscriptions(&self) -> impl Iterator<Item = &log::Subscription> {
        let own_records = self.own_records.iter();
        let in_own_records = own_records.flat_map(|own| own.by_filter.values());
        self.record.subscriptions.iter().chain(in_own_records)
    }

    /// Number of subscriptions.
    #[must_use]
    pub fn subscription_count(&self) -> usize {
        let own_records = self.own_records.as_ref();
        self.record.subscriptions.len() + own_records.map_or(0, |own| own.by_filter.len())
    }

    /// Whether the session has a subscription with this filter.
    #[must_use]
    pub fn has_subscription(&self, filter: &str) -> bool {
        let mut in_record = self.record.subscriptions.iter();
        self.has_own_record(filter) || in_record.any(|known| known.filter == filter)
    }

    /// The subscriptions that were made or renewed in these revisions; see
    /// [`log::Subscription::revision`].
    pub fn subscriptions_of(
        &self,
        revisions: RangeInclusive<u64>,
    ) -> impl Iterator<Item = &log::Subscription> {
        let own_records = self.own_records.iter();
        let wanted = revisions.clone();
        let in_own_records = own_records.flat_map(move |own| own.made_in(wanted.clone()));
        let in_record = self.record.subscriptions.iter();
        in_record
            .filter(move |subscription| revisions.contains(&subscription.revision))
            .chain(in_own_records)
    }

    /// Whether `queued` was collected at `revision` for a subscription that has ended since. No
    /// message is added for it after its UNSUBACK [MQTT-3.10.4-2], although the leader of another
    /// shard learns of the end later. The connection returns messages of shared subscriptions.
    pub(super) fn has_unsubscribed(&self, queued: &log::QueuedMessage, revision: u64) -> bool {
        if revision >= self.record.unsubscribed_revision || !queued.groups.is_empty() {
            return false;
        }
        (queued.message.as_ref()).is_some_and(|message| !self.subscribes_to(&message.topic))
    }

    /// Whether a subscription that is not shared matches `topic`.
    pub(super) fn subscribes_to(&self, topic: &str) -> bool {
        let Ok(topic) = topic.parse() else {
            return true;
        };
        let mut filters = (self.subscriptions())
            .filter_map(|subscription| subscription.filter.parse::<TopicFilter>().ok());
        filters.any(|filter| filter.share().is_none() && filter.matches(&topic))
    }

    /// Changes a subscription, if it is there. Returns whether the record of the session has
    /// changed.
    pub(super) fn change_subscription(
        &mut self,
        filter: &str,
        writes: &mut dyn Writes,
        change: impl FnOnce(&mut log::Subscription),
    ) -> bool {
        (self.subscription(filter).cloned()).is_some_and(|mut subscription| {
            change(&mut subscription);
            self.subscribe(subscription, writes)
        })
    }

    fn subscription(&self, filter: &str) -> Option<&log::Subscription> {
        let own = (self.own_records.as_ref()).and_then(|own| own.by_filter.get(filter));
        let mut in_record = self.record.subscriptions.iter();
        own.or_else(|| in_record.find(|known| known.filter == filter))
    }

    /// Whether `new` is a subscription that the session has, apart from its revision. Most clients
    /// repeat theirs with each connection.
    fn has_unchanged(&self, new: &log::Subscription) -> bool {
        self.subscription(&new.filter).is_some_and(|known| {
            let revision = known.revision;
            *known
                == log::Subscription {
                    revision,
                    ..new.clone()
                }
        })
    }

    fn has_own_record(&self, filter: &str) -> bool {
        let own_records = self.own_records.as_ref();
        own_records.is_some_and(|own| own.by_filter.contains_key(filter))
    }

    /// Adds a subscription. One with the same filter is replaced [MQTT-3.8.4-3]. Returns whether
    /// the record of the session has changed.
    fn subscribe(&mut self, new: log::Subscription, writes: &mut dyn Writes) -> bool {
        let has_own_record = new.own_record || self.has_own_record(&new.filter);
        let in_record = &mut self.record.subscriptions;
        let known = in_record.iter().position(|old| old.filter == new.filter);
        if has_own_record {
            if let Some(at) = known {
                in_record.remove(at);
            }
            self.put_own_record(new, writes);
            return known.is_some();
        }
        match known {
            Some(at) => in_record[at] = new,
            None => {
                // Most sessions have one subscription, and a list would get room for four.
                in_record.reserve_exact(1);
                in_record.push(new);
            }
        }
        true
    }

    fn put_own_record(&mut self, subscription: log::Subscription, writes: &mut dyn Writes) {
        let subscription = log::Subscription {
            own_record: true,
            ..subscription
        };
        let client_id = &self.record.client_id;
        writes.put(
            &keys::of_two(keys::SUBSCRIPTION, client_id, &subscription.filter),
            &subscription.encode_to_vec(),
        );
        self.own_records.get_or_insert_default().put(subscription);
    }

    /// Gives some of the subscriptions in the record of the session records of their own. Returns
    /// whether there were any.
    fn move_to_own_records(&mut self, writes: &mut dyn Writes) -> bool {
        let in_record = &mut self.record.subscriptions;
        let stay = in_record.len().saturating_sub(MOVED_MAX);
        let moved = in_record.split_off(stay);
        let has_moved = !moved.is_empty();
        for subscription in moved {
            self.put_own_record(subscription, writes);
        }
        has_moved
    }

    /// Removes a subscription. Returns whether the record of the session has changed.
    fn unsubscribe(&mut self, filter: &str, writes: &mut dyn Writes) -> bool {
        let own_records = self.own_records.as_mut();
        if own_records.is_some_and(|own| own.remove(filter)) {
            let client_id = &self.record.client_id;
            writes.delete(&keys::of_two(keys::SUBSCRIPTION, client_id, filter));
            return false;
        }
        let in_record = &mut self.record.subscriptions;
        let known = in_record.iter().position(|old| old.filter == filter);
        known.map(|at| in_record.remove(at)).is_some()
    }

    /// Deletes the records of the subscriptions, because the session has ended.
    pub(super) fn delete_own_records(&self, writes: &mut dyn Writes) {
        let own_records = self.own_records.iter();
        for filter in own_records.flat_map(|own| own.by_filter.keys()) {
            let client_id = &self.record.client_id;
            writes.delete(&keys::of_two(keys::SUBSCRIPTION, client_id, filter));
        }
    }
}

impl StoredSessions {
    /// Whether a subscription that is newer than the state behind `enqueue` may match one of its
    /// events.
    pub(crate) fn newer_sees(&self, enqueue: &log::Enqueue) -> bool {
        // If the handover ends within event `upto`, that event is included.
        let upto = enqueue.upto + u64::from(!enqueue.upto_client.is_empty());
        let source = (enqueue.source.as_str(), enqueue.source_at);
        self.newer_than(enqueue.revision).any(|subscription| {
            let may_match = |since: u64| {
                let (first, mut topics) = (since.max(enqueue.from), enqueue.topics.iter());
                topics.all(|topics| event_topics::may_match(topics, &subscription.filter, first))
            };
            first_offset(subscription, source, &enqueue.taken_back)
                .is_some_and(|since| since < upto && may_match(since))
        })
    }

    /// The first offset of shard `source` that subscriptions newer than `revision` may match. `at`
    /// is the place of the shard in the map, and `taken_back` is as in [`log::Enqueue`].
    pub(crate) fn newer_since(
        &self,
        source: (&str, u32),
        taken_back: &[String],
        revision: u64,
    ) -> Option<u64> {
        let newer = self.newer_than(revision);
        (newer.filter_map(|subscription| first_offset(subscription, source, taken_back))).min()
    }

    fn newer_than(&self, revision: u64) -> Box<dyn Iterator<Item = &log::Subscription> + '_> {
        if revision < self.recent_from {
            let later = move |it| StoredSession::subscriptions_of(it, revision + 1..=u64::MAX);
            return Box::new(self.iter().flat_map(later));
        }
        let newer = self.recent.iter().rev();
        let newer = newer.take_while(move |(subscribed, _)| *subscribed > revision);
        let sessions = newer.filter_map(|(at, client_id)| Some((*at, self.get(client_id)?)));
        Box::new(sessions.flat_map(|(at, session)| session.subscriptions_of(at..=at)))
    }

    /// Begins the next revision, in which the subscriptions of `client_id` have changed.
    pub(super) fn revise(&mut self, client_id: &str) {
        self.revision += 1;
        self.recent.push_back((self.revision, client_id.to_owned()));
        if self.recent.len() > RECENT_MAX
            && let Some((forgotten, _)) = self.recent.pop_front()
        {
            self.recent_from = forgotten;
        }
    }

    pub(crate) fn subscribe(
        &mut self,
        subscribe: &log::Subscribe,
        limits: QueueLimits,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let revision = self.revision + 1;
        let (client_id, epoch) = (&subscribe.client_id, subscribe.session_epoch);
        let changed = self.change_queue(client_id, epoch, |session, _| {
            let mut is_changed = !subscribe.replays.is_empty();
            (session.record.replays).extend_from_slice(&subscribe.replays);
            for new in &subscribe.subscriptions {
                // With a new revision, each handover would read its events since the subscription's
                // beginning again.
                if subscribe.keeps_unchanged && session.has_unchanged(new) {
                    continue;
                }
                let new = log::Subscription {
                    revision,
                    ..new.clone()
                };
                is_changed |= session.subscribe(new, writes);
            }
            if subscribe.subscriptions.iter().any(|new| new.own_record) {
                is_changed |= session.move_to_own_records(writes);
            }
            for scan in &subscribe.scans {
                let note = |of: &mut log::Subscription| of.owed_retained.clone_from(&scan.owed);
                is_changed |= session.change_subscription(&scan.filter, writes, note);
            }
            for queued in &subscribe.retained {
                session.enqueue(queued.clone(), None, limits, writes, effects);
            }
            if is_changed {
                session.save(writes);
            }
        });
        if changed.is_none() {
            return Reply::Stale;
        }
        self.revise(&subscribe.client_id);
        effects.push(Effect::SessionChanged {
            client_id: subscribe.client_id.clone(),
            ended: Vec::new(),
        });
        Reply::Done
    }

    pub(crate) fn unsubscribe(
        &mut self,
        unsubscribe: &log::Unsubscribe,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let revision = self.revision + 1;
        let (client_id, epoch) = (&unsubscribe.client_id, unsubscribe.session_epoch);
        let changed = self.change_queue(client_id, epoch, |session, orphans| {
            let mut is_changed = unsubscribe.revises | session.end_replays(&unsubscribe.filters);
            if let Some(first) = unsubscribe.unsent_from {
                let has_left = |group: &String| unsubscribe.filters.contains(group);
                orphans.take_from(session, first, has_left, writes);
            }
            if unsubscribe.revises {
                session.record.unsubscribed_revision = revision;
            }
            for filter in &unsubscribe.filters {
                is_changed |= session.unsubscribe(filter, writes);
            }
            if is_changed {
                session.save(writes);
            }
        });
        if changed.is_none() {
            return Reply::Stale;
        }
        if unsubscribe.revises {
            self.revise(&unsubscribe.client_id);
        }
        effects.push(Effect::SessionChanged {
            client_id: unsubscribe.client_id.clone(),
            ended: unsubscribe.filters.clone(),
        });
        Reply::Done
    }
}

/// The first offset of a shard that `subscription` may match. See [`StoredSessions::newer_since`].
fn first_offset(
    subscription: &log::Subscription,
    (source, at): (&str, u32),
    taken_back: &[String],
) -> Option<u64> {
    if let Some(since) = subscription.since.get(source) {
        return Some(*since);
    }
    // A shard that was added to the map after the subscription is covered from its first event on,
    // and so is one that has taken back the topics of a removed shard. Any other shard without an
    // offset is not covered. Subscriptions from an older version have no number of shards.
    let is_later = subscription.shards > 0 && at >= subscription.shards;
    let mut removed = taken_back.iter();
    let covers = is_later || removed.any(|of| subscription.since.contains_key(of));
    covers.then_some(0)
}
