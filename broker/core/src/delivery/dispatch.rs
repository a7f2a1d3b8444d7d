//! Sends messages to the live subscribers of this node, and to other nodes for theirs.
//!
//! `effects, publishers ─► **dispatch** ─► mailboxes, peers`.

use std::sync::Arc;

use meridian_base::clock::{Clocks, wall_ms};
use meridian_base::counters::Counters;
use meridian_base::memory::Memory;
use meridian_mqtt::packet::QoS;
use meridian_proto::cluster::v1;
use meridian_shard::DropReason;
use meridian_thread_safe::ThreadSafe;

use super::offline_queue::OfflineQueueLimit;
use super::redelivery::RedeliveryQueue;
use crate::geo::FixHistory;
use crate::peers::Peers;
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{
    Audience, MailboxLimits, MailboxRefusal, MessageSource, Recipient, SharedDelivery,
    Subscriptions,
};
use crate::spans;

/// Delivers to the live subscribers of this node.
#[derive(ThreadSafe)]
pub struct Dispatch {
    /// Connections to the other nodes.
    pub peers: Peers,
    /// All subscriptions on this node.
    pub subscriptions: Subscriptions,
    /// Limits of each session's mailbox.
    pub limits: MailboxLimits,
    /// Limits the queues of offline clients.
    pub offline_queue: OfflineQueueLimit,
    /// Memory use of the process.
    pub memory: Arc<Memory>,
    /// Takes back unacknowledged messages of shared subscriptions.
    pub redeliveries: RedeliveryQueue,
    /// Counters of this node.
    pub counters: Arc<Counters>,
    /// Clocks that decide when a message expires.
    pub clocks: Arc<Clocks>,
    /// Results of the devices' latest fixes, as far as this node has judged them.
    pub fix_history: FixHistory,
}

/// The times that all deliveries of a message have in common, epoch milliseconds.
#[derive(Debug, Clone, Copy)]
struct Timing {
    /// Now, by the clocks of all nodes.
    now_ms: i64,
    /// When the broker received the message, by this node's own clock.
    received_ms: i64,
}

impl Dispatch {
    /// Sends a message that is in no log to its live subscribers on all nodes.
    pub fn everywhere(&self, message: &RoutedMessage, seen: Option<(ShardIndex, v1::Seen)>) {
        self.peers.live(message, seen);
        self.live(message, MessageSource::Direct);
    }

    /// The first levels of this node's subscriptions, for its report to the other nodes.
    pub fn interest(&self) -> v1::Interest {
        self.peers.own_interest(&self.subscriptions.levels)
    }

    /// Returns when the other nodes send the messages that are in no log for all present
    /// subscriptions. It waits only for the first subscription below a first level.
    pub async fn tell_interest(&self) {
        self.peers.tell_interest(&self.subscriptions.levels).await;
    }

    /// Sends a message that is in no log, and has waited for its turn, to the live subscribers.
    pub(crate) fn relayed(&self, message: &RoutedMessage, source: MessageSource) {
        self.live(message, source);
    }

    /// Sends a message that is in no log to this node's live subscribers only, and to one member of
    /// each shared subscription.
    pub fn here(&self, message: &RoutedMessage) {
        self.live(message, MessageSource::Direct);
    }

    /// Sends a message to its live subscribers. Returns their number.
    pub fn live(&self, message: &RoutedMessage, source: MessageSource) -> usize {
        let begun = spans::begin();
        let mut recipients = 0;
        let mut alone = None;
        let mut timing = None;
        self.subscriptions
            .recipients(message, source, Audience::Live, |to| {
                recipients += 1;
                // A message that may wait for long gets its own copy, so that it does not keep the
                // whole receive buffer alive.
                let message: &RoutedMessage = if to.session.backlog.is_stuck() {
                    alone.get_or_insert_with(|| message.detach())
                } else {
                    message
                };
                if to.groups.is_empty() {
                    // Read once for all recipients: the clocks take a good part of a delivery.
                    let timing = *timing.get_or_insert_with(|| self.timing(message));
                    self.send_at(message, to, timing);
                } else {
                    self.send_anywhere(message, to);
                }
            });
        if recipients > 0 {
            spans::end(begun, spans::DELIVER, message);
        }
        recipients
    }

    /// While memory is short, mailboxes are smaller: thousands of slow clients could otherwise use
    /// all of it.
    fn limits(&self) -> MailboxLimits {
        let MailboxLimits {
            messages_max,
            bytes_max,
        } = self.limits;
        let part = if self.memory.is_short() { 64 } else { 1 };
        MailboxLimits {
            messages_max: messages_max / part,
            bytes_max: bytes_max / part,
        }
    }

    /// Counts messages that the queues of sessions have dropped.
    pub(super) fn count_dropped(&self, reason: DropReason, messages: u64) {
        let label = match reason {
            DropReason::QueueFull => "queue_full",
            DropReason::Expired => "expired",
            DropReason::TooFarBehind => "too_far_behind",
        };
        if reason != DropReason::Expired {
            (0..messages).for_each(|_| self.counters.dropped());
        }
        metrics::counter!("meridian_messages_dropped_total", "reason" => label).increment(messages);
    }

    /// Sends a message to one recipient that needs no queue, through the node that it is connected
    /// to.
    pub fn send_anywhere(&self, message: &RoutedMessage, to: Recipient) {
        match to.session.remote_node() {
            None => self.send(message, to),
            Some(node) => self
                .peers
                .deliver(node, &to.session.client_id, to.queued(message)),
        }
    }

    /// Sends a message of QoS 0 to another member, because the chosen one has left the shared
    /// subscription.
    pub fn choose_again(&self, shared_delivery: &SharedDelivery) {
        let groups = self
            .subscriptions
            .groups(&shared_delivery.message, MessageSource::Direct);
        for members in groups {
            if shared_delivery.groups.contains(&members[0].filter) {
                let to = self
                    .subscriptions
                    .choose_next(&members, &shared_delivery.message);
                self.send_anywhere(&shared_delivery.message, to);
            }
        }
    }

    fn timing(&self, message: &RoutedMessage) -> Timing {
        let now_ms = self.clocks.message_ms();
        Timing {
            now_ms,
            received_ms: wall_ms() - (now_ms - message.received_ms),
        }
    }

    /// Sends a message to one recipient, if it is connected here and keeps up.
    pub fn send(&self, message: &RoutedMessage, to: Recipient) {
        self.send_at(message, to, self.timing(message));
    }

    fn send_at(&self, message: &RoutedMessage, to: Recipient, timing: Timing) {
        // The recipient's own node sends the message.
        if to.session.remote_node().is_some() {
            return;
        }
        let delivery =
            message.delivery(to.qos, to.retain, to.subscription_ids, timing.now_ms, None);
        let shared_delivery = (!to.groups.is_empty()).then(|| SharedDelivery {
            message: Arc::new(message.clone()),
            qos: to.qos,
            groups: to.groups,
        });
        match to.session.deliver(
            delivery,
            shared_delivery.clone().map(Box::new),
            timing.received_ms,
            self.limits(),
        ) {
            Ok(()) => {}
            // The member has disconnected since it was chosen, so another member gets the message.
            Err(MailboxRefusal::Offline) => {
                // QoS 0 messages are not kept for offline clients.
                if let Some(shared_delivery) =
                    shared_delivery.filter(|shared_delivery| shared_delivery.qos > QoS::AtMostOnce)
                {
                    self.redeliveries.try_requeue(shared_delivery);
                }
            }
            Err(MailboxRefusal::SlowConsumer) => {
                to.session.backlog.dropped();
                self.counters.dropped();
                let reason = if to.qos == QoS::AtMostOnce {
                    "slow_consumer_qos0"
                } else {
                    "slow_consumer"
                };
                metrics::counter!("meridian_messages_dropped_total", "reason" => reason)
                    .increment(1);
            }
        }
    }
}
