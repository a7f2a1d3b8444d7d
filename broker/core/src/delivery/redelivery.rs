//! Messages of shared subscriptions that a member has received but not acknowledged yet.
//!
//! `dispatch ─► mailbox ─► connection ─► **back** ─► log ─► another member`.
//!
//! A QoS 1 or 2 message that is in no session queue belongs to the group until its member has
//! acknowledged it. If the member disconnects first, the message comes back and another member gets
//! it. The exception is a QoS 2 message that was already sent: it must not go to another member
//! [MQTT-4.8.2-5]. A message that the client rejected is not delivered again [MQTT-4.8.2-6].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::runtime::{self, join_all};
use meridian_shard::{Reply, log};
use tokio::sync::{mpsc, watch};

use super::homes::{RETRY_DELAY, propose};
use super::lanes::Lanes;
use crate::router::ShardIndex;
use crate::session::SharedDelivery;
use crate::shards::Shards;

/// Maximum number of returned messages in one batch. Each batch waits for a commit, and a node that
/// stops has only seconds for thousands of messages.
const BATCH_MAX: usize = 512;
/// Maximum number of messages waiting for redelivery. A closing connection waits for room. Other
/// callers drop the message if there is none.
const RETURNED_MAX: usize = 4096;
/// A shard that commits no message for this long, although many wait for it, accepts no commands:
/// longer than an election takes. Further messages for it are dropped, so that they do not delay
/// those for other shards.
const BLOCKED_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between two checks whether all messages are in the log.
const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Sends unacknowledged messages back for redelivery.
#[derive(Debug, Clone)]
pub struct RedeliveryQueue {
    queue: mpsc::Sender<ReturnedMessage>,
    /// Number of messages that are not in the log yet.
    pending: Arc<AtomicUsize>,
}

/// A message on its way to the log.
#[derive(Debug)]
pub struct ReturnedMessage {
    shared_delivery: SharedDelivery,
    pending: PendingGuard,
}

/// Counts a message as pending until it is dropped.
#[derive(Debug)]
struct PendingGuard(Arc<AtomicUsize>);

impl Drop for PendingGuard {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::AcqRel);
    }
}

impl RedeliveryQueue {
    /// Creates the channel; [`run`] takes the receiver.
    #[must_use]
    pub fn channel() -> (RedeliveryQueue, mpsc::Receiver<ReturnedMessage>) {
        let (queue, receiver) = mpsc::channel(RETURNED_MAX);
        let pending = Arc::default();
        (RedeliveryQueue { queue, pending }, receiver)
    }

    fn pending(&self, shared_delivery: SharedDelivery) -> ReturnedMessage {
        self.pending.fetch_add(1, Ordering::AcqRel);
        ReturnedMessage {
            shared_delivery,
            pending: PendingGuard(Arc::clone(&self.pending)),
        }
    }

    /// Returns a message for redelivery; waits for room.
    pub async fn give(&self, shared_delivery: SharedDelivery) {
        let returned = self.pending(shared_delivery);
        if self.queue.send(returned).await.is_err() {
            count_dropped("node_stopping");
        }
    }

    /// Returns a message for redelivery without waiting; drops it if there is no room.
    pub fn try_requeue(&self, shared_delivery: SharedDelivery) {
        let returned = self.pending(shared_delivery);
        if self.queue.try_send(returned).is_err() {
            count_dropped("returned_too_many");
        }
    }

    /// Waits until all returned messages are in the log, but no longer than `deadline`. Returns the
    /// number of those that are not.
    pub async fn drained(&self, deadline: Instant) -> usize {
        let pending = || self.pending.load(Ordering::Acquire);
        match runtime::poll_until(deadline, POLL_INTERVAL, || pending() == 0).await {
            true => 0,
            false => pending(),
        }
    }
}

/// Commits each returned message to the log of its topic's shard, in order of arrival, until `stop`
/// is set. Another member is then chosen. Messages that are still pending at the stop are lost: the
/// caller waits for [`RedeliveryQueue::drained`] first.
pub async fn run(
    shards: Arc<Shards>,
    mut returned: mpsc::Receiver<ReturnedMessage>,
    mut stop: watch::Receiver<bool>,
) {
    let (shards, stopped) = (&*shards, stop.clone());
    let mut lanes = Lanes::new(BATCH_MAX, |shard, batch: Vec<ReturnedMessage>| {
        let all = batch
            .into_iter()
            .map(|message| give_back(shards, shard, message, stopped.clone()));
        begin_in_order(all.map(|one| one.boxed()).collect()).boxed()
    });
    let mut blocked: BTreeSet<ShardIndex> = BTreeSet::new();
    loop {
        tokio::select! {
            biased;
            () = lanes.work() => {}
            message = returned.recv() => {
                let Some(message) = message else { return };
                let topic = &message.shared_delivery.message.topic;
                let shard = shards.map().of_topic(topic);
                // A closing connection may return far more messages than can wait for a shard.
                let added = if blocked.contains(&shard) {
                    lanes.add(shard, message)
                } else {
                    lanes.add_with_timeout(shard, message, BLOCKED_TIMEOUT).await
                };
                if added.is_ok() {
                    blocked.remove(&shard);
                } else {
                    blocked.insert(shard);
                    count_dropped("returned_too_many");
                }
            }
            _ = stop.changed() => return,
        }
    }
}

/// Runs `steps` concurrently. `join_all` alone promises no order for more than 30 of them.
async fn begin_in_order(mut steps: Vec<BoxFuture<'_, ()>>) {
    steps.retain_mut(|step| step.now_or_never().is_none());
    join_all(steps).await;
}

/// Commits a returned message to the log of `shard`, or to the next one if that shard is being
/// removed.
#[runtime::boxed_future]
async fn give_back(
    shards: &Shards,
    mut shard: ShardIndex,
    message: ReturnedMessage,
    mut stop: watch::Receiver<bool>,
) {
    let ReturnedMessage {
        shared_delivery,
        pending: _until_it_is_logged,
    } = message;
    let topic = shared_delivery.message.topic.clone();
    let command = log::command::Body::Returned(shared_delivery.into_queued());
    loop {
        let to = shards.get(shard);
        match propose(to, command.clone(), &mut stop).await {
            Some(Reply::Moved(_)) => {}
            None if to.is_removed() => {}
            _ => return,
        }
        runtime::sleep(RETRY_DELAY).await;
        shard = shards.map().of_topic(&topic);
    }
}

fn count_dropped(reason: &'static str) {
    metrics::counter!("meridian_messages_dropped_total", "reason" => reason).increment(1);
}
