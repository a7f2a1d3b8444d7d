//! Reads the event logs for a replay, page by page.
//!
//! The events of all shards are merged by their time, because a device may change its shard. The
//! logs grow meanwhile, so the reader makes passes: each one up to the ends at its beginning.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::session::Delivery;
use meridian_mqtt::topic::PROTOBUF;
use meridian_shard::{Offset, log};

use crate::delivery::dispatch::Dispatch;
use crate::delivery::items::{LoggedMessage, RefPolicy, SessionItem, pack};
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{Recipient, Route};
use crate::shards::{Shards, Unanswered};

/// Events that one page looks at, and the size of its messages.
const PAGE_EVENTS_MAX: usize = 4096;
const PAGE_BYTES_MAX: usize = 512 << 10;
/// Events of one shard that are read at once.
const READ_MAX: usize = 128;

/// The next messages of a replay.
#[derive(Debug, Default)]
pub struct ReplayPage {
    /// Messages for the queue of a persistent session.
    pub items: Vec<log::EnqueueItem>,
    /// Messages that are in no queue.
    pub direct: Vec<Delivery>,
    /// Events that were deleted before the reader came to them. Not all may have matched.
    pub lost: Vec<log::LostEvents>,
    /// Whether the page ends a pass.
    pub ends_pass: bool,
    /// Whether the page has a whole pass, so that few events have come since.
    pub is_at_present: bool,
}

/// The place of a replay in one event log.
struct ReplayCursor {
    shard: ShardIndex,
    next: Offset,
    /// The end of the pass.
    end: Offset,
    read: VecDeque<(Offset, Arc<log::Event>)>,
}

/// One replay of one connection.
pub struct ReplayReader {
    cursors: BTreeMap<String, ReplayCursor>,
    /// The time of the last event, or of the start.
    at_ms: i64,
}

impl ReplayReader {
    /// Goes on where `replay` is. Returns `None` if this node has not opened one of its shards yet.
    #[must_use]
    pub fn new(shards: &Shards, replay: &log::Replay) -> Option<Self> {
        let (map, mut cursors) = (shards.map(), BTreeMap::new());
        for (name, next) in replay
            .next
            .iter()
            .filter(|(name, _)| !map.has_removed(name))
        {
            let cursor = ReplayCursor {
                shard: shards.named(name)?.index,
                next: Offset(*next),
                end: Offset(0),
                read: VecDeque::new(),
            };
            cursors.insert(name.clone(), cursor);
        }
        Some(ReplayReader {
            cursors,
            at_ms: replay.at_ms,
        })
    }

    /// The first event of each shard that no page has had.
    #[must_use]
    pub fn next_offsets(&self) -> BTreeMap<String, u64> {
        let cursors = self.cursors.iter();
        cursors
            .map(|(name, cursor)| (name.clone(), cursor.next.0))
            .collect()
    }

    /// The time that the replay has reached, epoch milliseconds.
    #[must_use]
    pub fn at_ms(&self) -> i64 {
        self.at_ms
    }

    /// Returns the next messages for `routes`, which are of one session. A route that is in place
    /// gets only the events before that place. The page ends when its copies for the queue have
    /// `copy_bytes_max`.
    ///
    /// # Errors
    /// [`Unanswered`]. The reader has then passed events that no page has.
    pub async fn next_page(
        &mut self,
        shards: &Shards,
        dispatch: &Dispatch,
        routes: &[Arc<Route>],
        copy_bytes_max: usize,
    ) -> Result<ReplayPage, Unanswered> {
        let begins_pass = self.cursors.values().all(|it| it.next >= it.end);
        let mut page = PageBuilder {
            dispatch,
            routes,
            policy: dispatch.offline_queue.ref_policy(shards),
            items: Vec::new(),
            page: ReplayPage::default(),
            bytes: 0,
            copy_bytes: 0,
        };
        // Younger shards first: a pass with an event of one has all earlier events of its topics.
        let mut beginning: Vec<_> = self.cursors.values_mut().filter(|_| begins_pass).collect();
        beginning.sort_by_key(|cursor| std::cmp::Reverse(cursor.shard));
        for cursor in beginning {
            let shard = shards.get(cursor.shard);
            cursor.end = shards.event_range(shard).await?.1.max(shard.known_end());
            page.page
                .lost
                .extend(cursor.fill(shards, self.at_ms).await?);
        }
        for _ in 0..PAGE_EVENTS_MAX {
            let open = self
                .cursors
                .iter_mut()
                .filter(|(_, it)| !it.read.is_empty());
            let oldest = open.min_by_key(|(_, it)| (it.read[0].1.at_ms, it.shard));
            let has_room = page.bytes < PAGE_BYTES_MAX && page.copy_bytes < copy_bytes_max;
            let Some((name, cursor)) = oldest.filter(|_| has_room) else {
                break;
            };
            let (offset, event) = cursor.read.pop_front().expect("it is not empty");
            page.add(cursor.shard, name, offset, &event);
            (cursor.next, self.at_ms) = (offset.next(), event.at_ms);
            page.page
                .lost
                .extend(cursor.fill(shards, self.at_ms).await?);
        }
        let ends_pass = self.cursors.values().all(|it| it.next >= it.end);
        Ok(ReplayPage {
            items: pack(page.items),
            ends_pass,
            is_at_present: begins_pass && ends_pass,
            ..page.page
        })
    }
}

impl ReplayCursor {
    /// Reads on if the pass has further events and none is at hand. Returns those that are gone.
    async fn fill(
        &mut self,
        shards: &Shards,
        at_ms: i64,
    ) -> Result<Option<log::LostEvents>, Unanswered> {
        if !self.read.is_empty() || self.next >= self.end {
            return Ok(None);
        }
        let shard = shards.get(self.shard);
        let unanswered = |reason| Unanswered {
            shard: shard.name.clone(),
            reason,
        };
        if shard.has_replica() {
            (shard.reach_known_end(self.next.0 + 1).await).map_err(unanswered)?;
        }
        let max = (self.end.0 - self.next.0).min(READ_MAX as u64) as usize;
        self.read = shards.read_events(shard, self.next, max).await?.into();
        let (Some((first, event)), Some((last, _))) = (self.read.front(), self.read.back()) else {
            return Err(unanswered("its events cannot be read yet".to_owned()));
        };
        self.end = self.end.max(last.next());
        let missing = std::mem::replace(&mut self.next, *first);
        Ok((missing < *first).then(|| log::LostEvents {
            source: shard.name.clone(),
            count: first.0 - missing.0,
            first_offset: missing.0,
            last_offset: first.0 - 1,
            first_s: at_ms / 1000,
            last_s: event.at_ms / 1000,
        }))
    }
}

/// Matches events with the subscriptions of a replay.
struct PageBuilder<'a> {
    dispatch: &'a Dispatch,
    routes: &'a [Arc<Route>],
    policy: RefPolicy,
    items: Vec<SessionItem>,
    page: ReplayPage,
    bytes: usize,
    /// The part of `bytes` that counts for the size of the queue.
    copy_bytes: usize,
}

impl PageBuilder<'_> {
    fn add(&mut self, shard: ShardIndex, source: &str, offset: Offset, event: &log::Event) {
        let subscriptions = &self.dispatch.subscriptions;
        for protobuf in [false, true] {
            let is_past = |route: &&Arc<Route>| {
                let since = route.placed().find(|(of, _)| *of == shard);
                route.filter.pattern().starts_with(PROTOBUF) == protobuf
                    && since
                        .and_then(|(_, since)| since)
                        .is_none_or(|since| offset < since)
            };
            let mut routes = self.routes.iter().filter(is_past).peekable();
            let Some(envelope) = routes
                .peek()
                .and_then(|_| RoutedMessage::envelope(event, protobuf))
            else {
                continue;
            };
            let routes = routes.filter(|route| route.filter.matches(&envelope.topic));
            let Some(to) = Recipient::of_routes(routes, &envelope) else {
                continue;
            };
            let is_ref = self.policy.refers(&envelope, to.qos);
            let message = LoggedMessage {
                source,
                offset,
                event,
                envelope,
            };
            if let Some(home) = to.session.queue_home().filter(|_| to.qos > QoS::AtMostOnce) {
                let mut item = message.item(&to, home.epoch.0, is_ref, subscriptions);
                item.name_event(source, offset);
                self.bytes += item.bytes();
                self.copy_bytes += if is_ref { 0 } else { item.bytes() };
                self.items.push(item);
            } else {
                let (message, now_ms) = (
                    message.whole(subscriptions),
                    self.dispatch.clocks.message_ms(),
                );
                let delivery =
                    message.delivery(to.qos, to.retain, to.subscription_ids, now_ms, None);
                self.bytes += delivery.bytes();
                self.page.direct.push(delivery);
            }
        }
    }
}
