//! Retained messages for new subscriptions, page by page, as fast as the client takes them.
//!
//! `SUBSCRIBE ─► **scans** ─► queue, outbox`. There may be millions of messages, and a thousand
//! filters that match all of them. Messages that are published after the subscription has taken
//! effect come as events, and are left out here. A persistent session keeps its scans: `owed`.

mod moves;
mod owed;

use std::collections::{BTreeSet, VecDeque};
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::delivery::RetainedScanQuestion;
use meridian_core::router::{RoutedMessage, ShardIndex, topic};
use meridian_core::session::Mail;
use meridian_core::shards::{CommandRefusal, Respondent, Shard, Shards};
use meridian_mqtt::packet::QoS;
use meridian_mqtt::session::Delivery;
use meridian_mqtt::topic::{PROTOBUF, TopicFilter, TopicName};
use meridian_mqtt::topic_map::ScanCursor;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, Reply, log};
use prost::Message as _;

pub(super) use self::moves::ScanMap;
use super::link::AcceptedClient;
use super::queue::{QueueProgress, page_limit};
use super::scope::SessionScope;

/// Messages of one page.
const PAGE_MESSAGES_MAX: usize = 128;
/// Size at which a page is closed, in bytes.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// Topics that are visited under one lock of a shard's state, and the number of such visits for one
/// page.
const VISITS_MAX: usize = 1024;
const STEPS_MAX: usize = 16;
/// No further question to another node begins for a page after this time.
const PAGE_TIMEOUT: Duration = Duration::from_millis(200);
/// Pause before other nodes are asked again that have not answered.
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The search for the retained messages of one subscription.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) filter: TopicFilter,
    /// The highest QoS that the subscription allows.
    pub(super) qos: QoS,
    pub(super) subscription_ids: Vec<u32>,
    /// Shards that are still to be read, each with the first event that the subscription receives.
    pub(super) shards: VecDeque<(ShardIndex, Offset)>,
    /// Position in the first of these shards. A read that leaves none has come to the shard's end.
    pub(super) cursor: Option<ScanCursor>,
    pub(super) map: ScanMap,
}

impl Scan {
    /// Adds a message that `shard` retains under `topic` to the page.
    fn take(
        &self,
        shard: ShardIndex,
        found: (&TopicName, &log::Retained),
        page: &mut RetainedPage,
    ) {
        let (topic, retained) = found;
        if self.map.has_left(shard, topic) {
            return;
        }
        let message = match self.filter.pattern().starts_with(PROTOBUF) {
            true => RoutedMessage::retained_in_protobuf(retained),
            false => RoutedMessage::from_retained(retained),
        };
        if let Some(message) = message {
            page.take(&message, self);
        }
    }

    /// Reads on in the replica of this node. Returns false if there is none.
    fn read(&mut self, shard: &Shard, below: Offset, page: &mut RetainedPage) -> bool {
        let Some(state) = shard.replica() else {
            return false;
        };
        let from = (self.cursor.take(), VISITS_MAX);
        let plain = self.filter.without_protobuf();
        let filter = plain.as_ref().unwrap_or(&self.filter);
        let rest = state.scan_retained(filter, from, below, page.now_ms, |topic, retained| {
            self.take(shard.index, (topic, retained), page);
            match page.is_full() {
                true => ControlFlow::Break(()),
                false => ControlFlow::Continue(()),
            }
        });
        self.cursor = rest;
        true
    }

    /// Reads on in the replica of another node. Returns false if none has answered.
    async fn ask(
        &mut self,
        (shards, shard): (&Shards, &Shard),
        below: Offset,
        page: &mut RetainedPage,
    ) -> bool {
        let plain = self.filter.without_protobuf();
        let query = v1::RetainedScanQuery {
            filter: plain.as_ref().unwrap_or(&self.filter).as_str().to_owned(),
            cursor: self.cursor.clone().map(String::from),
            below: below.0,
            known_end: shard.known_end().max(below).0,
            now_ms: page.now_ms,
            messages_max: u32::try_from(page.room - page.count()).unwrap_or(u32::MAX),
        };
        let asked = shards.ask(shard, &RetainedScanQuestion, query, Respondent::Replica);
        let answer = match asked.await {
            Ok(answer) => answer,
            // Only an empty shard is removed.
            Err(_) if shard.is_removed() => v1::RetainedScanAnswer::default(),
            Err(error) => {
                tracing::debug!(%error, "Retained messages for a subscription are late");
                return false;
            }
        };
        let mut cursor = answer.cursor.map(ScanCursor::from);
        for found in &answer.messages {
            if let (Some(topic), Some(retained)) = (topic(&found.topic), &found.retained) {
                self.take(shard.index, (&topic, retained), page);
            }
            // The other node does not know how many bytes the queue takes.
            if page.is_full() {
                cursor = Some(ScanCursor::behind(&found.topic));
                break;
            }
        }
        self.cursor = cursor;
        true
    }

    /// The same search in another shard.
    fn of_shard(&self, shard: (ShardIndex, Offset)) -> Scan {
        Scan {
            filter: self.filter.clone(),
            qos: self.qos,
            subscription_ids: self.subscription_ids.clone(),
            shards: [shard].into(),
            cursor: None,
            map: self.map.clone(),
        }
    }
}

/// The scans of one session.
#[derive(Debug, Default)]
pub(super) struct Scans {
    /// Oldest first.
    open: VecDeque<Scan>,
    /// Scans of one shard each, for which no other node has answered. They wait for
    /// [`Mail::RetainedDue`], so that the client is served meanwhile.
    postponed: Vec<Scan>,
    /// Messages that were found, but that the home shard refused.
    refused: Vec<log::QueuedMessage>,
    /// The filters whose scans have moved since the session was told; `None` if it keeps no scans.
    moved: Option<BTreeSet<TopicFilter>>,
}

impl Scans {
    /// Keeps only the scans that find messages for a queue, and whose subscription `lasts`.
    pub(super) fn keep_queued(&mut self, lasts: impl Fn(&TopicFilter) -> bool) {
        self.open.extend(self.postponed.drain(..));
        self.open
            .retain(|scan| scan.qos > QoS::AtMostOnce && lasts(&scan.filter));
    }

    /// Whether nothing is left that can be found or queued now.
    pub(super) fn are_done(&self) -> bool {
        self.refused.is_empty() && self.open.iter().all(|scan| scan.shards.is_empty())
    }

    /// Whether some shards could not be searched.
    pub(super) fn are_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Returns the next messages for the queue of a persistent session: about `room` at most, and
    /// none if the topics that were visited have none.
    pub(super) async fn next_queued(
        &mut self,
        broker: &Broker,
        room: usize,
    ) -> Vec<log::QueuedMessage> {
        if !self.refused.is_empty() {
            return std::mem::take(&mut self.refused);
        }
        let room = room.min(PAGE_MESSAGES_MAX);
        self.next_page(broker, (room, PAGE_BYTES_MAX), true)
            .await
            .queued
    }

    /// Returns the next page, with no more than `room` messages.
    async fn next_page(
        &mut self,
        broker: &Broker,
        (room, bytes_max): (usize, usize),
        is_persistent: bool,
    ) -> RetainedPage {
        let mut page = RetainedPage {
            room,
            bytes_max,
            is_persistent,
            now_ms: broker.dispatch.clocks.message_ms(),
            ..Default::default()
        };
        let (mut steps, begun) = (0, runtime::now());
        self.follow_moves_of_first(&broker.shards.map());
        while let Some(scan) = self.open.front_mut()
            && !page.is_full()
            && steps < STEPS_MAX
        {
            steps += 1;
            scan.note_in(&mut self.moved);
            let Some((index, below)) = scan.shards.front().copied() else {
                self.open.pop_front();
                self.follow_moves_of_first(&broker.shards.map());
                continue;
            };
            let shard = broker.shards.get(index);
            let is_local = scan.read(shard, below, &mut page);
            let has_failed = || self.postponed.iter().any(|late| late.shards[0].0 == index);
            let shards = (&*broker.shards, shard);
            let has_read =
                is_local || !has_failed() && Box::pin(scan.ask(shards, below, &mut page)).await;
            self.follow_moves_of_first(&broker.shards.map());
            self.go_on(has_read);
            if !is_local && runtime::since(begun) >= PAGE_TIMEOUT {
                break;
            }
        }
        page
    }

    /// Takes the first scan to its next shard if this one is at its end, or could not be read.
    fn go_on(&mut self, has_read: bool) {
        let Some(scan) = self.open.front_mut() else {
            return;
        };
        if has_read && scan.cursor.is_some() {
            return;
        }
        let (shard, cursor) = (scan.shards.pop_front(), scan.cursor.take());
        if let Some(shard) = shard.filter(|_| !has_read) {
            let late = scan.of_shard(shard);
            self.postponed.push(Scan { cursor, ..late });
        }
    }
}

/// One page of retained messages.
#[derive(Debug, Default)]
pub(super) struct RetainedPage {
    /// Messages for the replicated queue.
    pub(super) queued: Vec<log::QueuedMessage>,
    /// Messages that are sent directly.
    pub(super) direct: Vec<Delivery>,
    bytes: usize,
    /// Maximum number of messages.
    room: usize,
    /// Size at which the page is closed.
    bytes_max: usize,
    /// Whether the session has a replicated queue.
    is_persistent: bool,
    now_ms: i64,
}

impl RetainedPage {
    fn take(&mut self, retained: &RoutedMessage, scan: &Scan) {
        let qos = scan.qos.min(retained.qos);
        let ids = scan.subscription_ids.clone();
        if self.is_persistent && qos > QoS::AtMostOnce {
            let queued = log::QueuedMessage {
                message: Some(retained.to_message()),
                qos: qos as u32,
                retain: true,
                subscription_ids: ids,
                groups: Vec::new(),
            };
            self.bytes += queued.encoded_len();
            self.queued.push(queued);
        } else {
            let delivery = retained.delivery(qos, true, ids, self.now_ms, None);
            self.bytes += delivery.bytes();
            self.direct.push(delivery);
        }
    }

    fn count(&self) -> usize {
        self.queued.len() + self.direct.len()
    }

    fn is_full(&self) -> bool {
        self.count() >= self.room || self.bytes >= self.bytes_max
    }

    fn is_empty(&self) -> bool {
        self.queued.is_empty() && self.direct.is_empty()
    }
}

/// The scans of a connection. Most of the time it has none.
#[derive(Default)]
pub(super) struct RetainedScans(pub(super) Option<Box<Scans>>);

impl RetainedScans {
    /// Drops the scans of subscriptions that have ended or begin anew.
    pub(super) fn forget(&mut self, gone: &[TopicFilter]) {
        if let Some(scans) = &mut self.0 {
            scans.open.retain(|scan| !gone.contains(&scan.filter));
            scans.postponed.retain(|scan| !gone.contains(&scan.filter));
        }
    }

    /// Goes on with the scans for which no other node had answered.
    pub(super) fn resume(&mut self) {
        if let Some(scans) = &mut self.0 {
            scans.open.extend(scans.postponed.drain(..));
        }
    }

    pub(super) fn push(&mut self, scope: &SessionScope<'_>, scan: Scan) {
        let scans = self.0.get_or_insert_with(|| Box::new(Scans::new(scope)));
        scan.note_in(&mut scans.moved);
        scans.open.push_back(scan);
    }

    /// Returns how many retained messages may be brought now: none if no scan is open, or if the
    /// client has enough to take.
    pub(super) fn room(&self, scope: &SessionScope<'_>, queue: &QueueProgress) -> usize {
        let is_open = |scans: &Scans| !scans.open.is_empty() || !scans.are_postponed();
        let is_open = self.0.as_deref().is_some_and(is_open);
        if !is_open || scope.session.waiting().0 >= PAGE_MESSAGES_MAX || !queue.is_drained() {
            return 0;
        }
        let link = scope.link;
        if !link.handle.is_persistent() {
            return PAGE_MESSAGES_MAX;
        }
        if !queue.has_room_for_page(scope) {
            return 0;
        }
        let Some(state) = scope.broker.shards.get(link.home).home_state() else {
            return 0;
        };
        // The other half is for messages that are published meanwhile.
        let half = state.settings().queue_messages_max.div_ceil(2);
        let half = usize::try_from(half).unwrap_or(usize::MAX);
        if queue.taken > (half / 2).min(scope.session.window().max(PAGE_MESSAGES_MAX / 2)) {
            return 0;
        }
        // Acknowledged entries may still be in the queue. They are removed before new ones are
        // added.
        let queued = match queue.taken {
            0 => 0,
            _ => (state.session(&link.client_id)).map_or(0, |session| session.queue.len()),
        };
        half.saturating_sub(queued).min(PAGE_MESSAGES_MAX)
    }

    /// Returns the next page, with no more than `room` messages.
    pub(super) async fn next_page(
        &mut self,
        broker: &Broker,
        link: &AcceptedClient,
        room: usize,
    ) -> RetainedPage {
        let Some(scans) = self.0.as_mut().filter(|_| room > 0) else {
            return RetainedPage::default();
        };
        let (had_postponed, is_persistent) = (scans.are_postponed(), link.handle.is_persistent());
        let room = (room, page_limit(broker, link).min(PAGE_BYTES_MAX));
        let page = scans.next_page(broker, room, is_persistent).await;
        if scans.are_postponed() && !had_postponed {
            let (session, connection) = (Arc::clone(&link.handle), link.connection);
            let _detached = runtime::spawn(async move {
                runtime::sleep(RETRY_DELAY).await;
                session.notify(connection, Mail::RetainedDue);
            });
        }
        page
    }

    /// Brings the next page. Returns false if it was empty, though more topics may be left to
    /// visit.
    pub(super) async fn bring(
        &mut self,
        scope: &mut SessionScope<'_>,
        queue: &mut QueueProgress,
        room: usize,
    ) -> bool {
        let page = self.next_page(scope.broker, scope.link, room).await;
        queue.retained_order.note_page(&page.queued);
        let has_found = !page.is_empty();
        if !has_found {
            // Many topics may have been visited for nothing: other tasks have their turn.
            tokio::task::yield_now().await;
        }
        let link = scope.link;
        let has_ended = self.0.as_ref().is_none_or(|scans| scans.open.is_empty());
        let mut additions = log::Subscribe {
            retained: page.queued.clone(),
            ..Default::default()
        };
        if has_ended || !page.queued.is_empty() {
            additions.scans = self.take_progress(&scope.broker.shards);
        }
        let is_in_session = !additions.scans.is_empty();
        if (is_in_session || !page.queued.is_empty())
            && let Some(command) = link.add_to_session(additions)
        {
            let home = scope.broker.shards.get(link.home);
            match home.propose_from(link.connection_in_log(), command).await {
                Ok(Reply::Done) => {}
                refused => {
                    // With an unknown outcome, the messages are still on their way to the queue.
                    if !is_in_session && !matches!(refused, Err(CommandRefusal::Unknown)) {
                        self.0.get_or_insert_default().refused = page.queued;
                    }
                    scope.disconnect_unavailable();
                    return true;
                }
            }
            queue.more = true;
        }
        send_retained(scope, page.direct);
        has_found
    }
}

/// Hands retained messages that are in no queue to the session.
pub(super) fn send_retained(scope: &mut SessionScope<'_>, messages: Vec<Delivery>) {
    let now = runtime::now();
    for delivery in messages {
        scope.deliver(delivery, now);
    }
}
