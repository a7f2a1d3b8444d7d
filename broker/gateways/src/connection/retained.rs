//! Retained messages for new subscriptions, page by page, as fast as the client takes them.
//!
//! `SUBSCRIBE ─► **scans** ─► queue, outbox`. There may be millions of messages, and a thousand
//! filters that match all of them. Messages that are published after the subscription has taken
//! effect come as events, and are left out here. `unsent_retained.rs` has the rest of a connection
//! that ends.

use std::collections::VecDeque;
use std::ops::ControlFlow;
use std::sync::Arc;

use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::{RoutedMessage, ShardIndex, ShardMap};
use meridian_core::shards::CommandRefusal;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::session::Delivery;
use meridian_mqtt::topic::TopicFilter;
use meridian_mqtt::topic_map::ScanCursor;
use meridian_shard::{Offset, Reply, log};
use prost::Message as _;

use super::queue::QueueProgress;
use super::scope::SessionScope;

/// Messages of one page.
const PAGE_MESSAGES_MAX: usize = 128;
/// Size at which a page is closed, in bytes.
const PAGE_BYTES_MAX: usize = 256 << 10;
/// Topics that are visited under one lock of a shard's state, and the number of such visits for one
/// page.
const VISITS_MAX: usize = 1024;
const STEPS_MAX: usize = 16;

/// The search for the retained messages of one subscription.
#[derive(Debug)]
pub(super) struct Scan {
    pub(super) filter: TopicFilter,
    /// The highest QoS that the subscription allows.
    pub(super) qos: QoS,
    pub(super) subscription_ids: Vec<u32>,
    /// Shards that are still to be read, each with the first event that the subscription receives.
    pub(super) shards: VecDeque<(ShardIndex, Offset)>,
    /// Position in the first of these shards.
    pub(super) cursor: Option<ScanCursor>,
    /// The shard map at the time of the subscription, if regions had left shards by then. The
    /// messages that those regions left behind are not read.
    pub(super) map: Option<Arc<ShardMap>>,
}

/// The scans of one session.
#[derive(Debug, Default)]
pub(super) struct Scans {
    /// Oldest first.
    open: VecDeque<Scan>,
    /// Messages that were found, but that the home shard refused.
    refused: Vec<log::QueuedMessage>,
}

impl Scans {
    /// Keeps only the scans that find messages for a queue, and whose subscription `lasts`.
    pub(super) fn keep_queued(&mut self, lasts: impl Fn(&TopicFilter) -> bool) {
        self.open
            .retain(|scan| scan.qos > QoS::AtMostOnce && lasts(&scan.filter));
    }

    /// Whether nothing is left to be found or queued.
    pub(super) fn are_done(&self) -> bool {
        self.refused.is_empty() && self.open.iter().all(|scan| scan.shards.is_empty())
    }

    /// Returns the next messages for the queue of a persistent session: about `room` at most, and
    /// none if the topics that were visited have none.
    pub(super) fn next_queued(&mut self, broker: &Broker, room: usize) -> Vec<log::QueuedMessage> {
        if !self.refused.is_empty() {
            return std::mem::take(&mut self.refused);
        }
        let room = room.min(PAGE_MESSAGES_MAX);
        self.next_page(broker, room, true).queued
    }

    /// Returns the next page, with no more than `room` messages.
    fn next_page(&mut self, broker: &Broker, room: usize, is_persistent: bool) -> RetainedPage {
        let mut page = RetainedPage::default();
        let now_ms = broker.dispatch.clocks.message_ms();
        let mut steps = 0;
        while let Some(scan) = self.open.front_mut()
            && !page.is_full(room)
            && steps < STEPS_MAX
        {
            steps += 1;
            let Some((shard, below)) = scan.shards.front().copied() else {
                self.open.pop_front();
                continue;
            };
            let from = (scan.cursor.take(), VISITS_MAX);
            let plain = scan.filter.without_protobuf();
            let filter = plain.as_ref().unwrap_or(&scan.filter);
            let state = broker.shards.get(shard).state.lock();
            let rest = state.scan_retained(filter, from, below, now_ms, |topic, retained| {
                let has_left = |map: &Arc<ShardMap>| map.topic_has_left(shard, topic);
                if scan.map.as_ref().is_some_and(has_left) {
                    return ControlFlow::Continue(());
                }
                let message = match plain {
                    Some(_) => RoutedMessage::retained_in_protobuf(retained),
                    None => RoutedMessage::from_retained(retained),
                };
                if let Some(message) = message {
                    page.take(&message, scan, is_persistent, now_ms);
                }
                if page.is_full(room) {
                    ControlFlow::Break(())
                } else {
                    ControlFlow::Continue(())
                }
            });
            if rest.is_none() {
                scan.shards.pop_front();
            }
            scan.cursor = rest;
        }
        page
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
}

impl RetainedPage {
    fn take(&mut self, retained: &RoutedMessage, scan: &Scan, is_persistent: bool, now_ms: i64) {
        let qos = scan.qos.min(retained.qos);
        let ids = scan.subscription_ids.clone();
        if is_persistent && qos > QoS::AtMostOnce {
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
            let delivery = retained.delivery(qos, true, ids, now_ms, None);
            self.bytes += delivery.bytes();
            self.direct.push(delivery);
        }
    }

    fn is_full(&self, room: usize) -> bool {
        self.queued.len() + self.direct.len() >= room || self.bytes >= PAGE_BYTES_MAX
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
        }
    }

    pub(super) fn push(&mut self, scan: Scan) {
        self.0.get_or_insert_default().open.push_back(scan);
    }

    /// Returns how many retained messages may be brought now: none if no scan is open, or if the
    /// client has enough to take.
    pub(super) fn room(&self, scope: &SessionScope<'_>, queue: &QueueProgress) -> usize {
        if self.0.is_none() || scope.session.waiting().0 >= PAGE_MESSAGES_MAX || queue.more {
            return 0;
        }
        let link = scope.link;
        if !link.handle.is_persistent() {
            return PAGE_MESSAGES_MAX;
        }
        let state = scope.broker.shards.get(link.home).state.lock();
        // The other half is for messages that are published meanwhile.
        let half = state.settings().queue_messages_max.div_ceil(2);
        let half = usize::try_from(half).unwrap_or(usize::MAX);
        if queue.taken > half.min(PAGE_MESSAGES_MAX) / 2 {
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
    pub(super) fn next_page(&mut self, scope: &SessionScope<'_>, room: usize) -> RetainedPage {
        let Some(scans) = self.0.as_mut().filter(|_| room > 0) else {
            return RetainedPage::default();
        };
        let page = scans.next_page(scope.broker, room, scope.link.handle.is_persistent());
        if scans.open.is_empty() {
            self.0 = None;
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
        let page = self.next_page(scope, room);
        let has_found = !page.is_empty();
        if !has_found {
            // Many topics may have been visited for nothing: other tasks have their turn.
            tokio::task::yield_now().await;
        }
        let link = scope.link;
        if !page.queued.is_empty()
            && let Some(command) = link.add_to_session(Vec::new(), page.queued.clone())
        {
            let home = scope.broker.shards.get(link.home);
            match home.propose_from(link.connection_in_log(), command).await {
                Ok(Reply::Done) => {}
                refused => {
                    // With an unknown outcome, the messages are still on their way to the queue.
                    if !matches!(refused, Err(CommandRefusal::Unknown)) {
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
