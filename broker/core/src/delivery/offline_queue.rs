//! Limits the queues of offline clients to `limits.max_queued` messages, and to their share of
//! the `backlog_budget` while memory is short.
//!
//! `events ─► handover ─► **offline_queue** ─► Enqueue`.
//!
//! A connected client works its queue off, so it must not lose messages in a burst. Its queue has
//! only the general limit, which is in the log (`Settings`) and is enforced by `apply`. The lower
//! limit for offline clients is enforced here, before the log, so replicas need not agree on it. If
//! several nodes hand over to one queue at the same moment, the queue may exceed the limit
//! slightly. While memory is short, a connected client whose queue is too long counts as offline.
//!
//! References are limited by `apply`. It notes their losses for the client, and those of copies.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_base::memory::Memory;
use meridian_shard::{Offset, ShardState, StoredSession, log};
use parking_lot::Mutex;

use super::backlog_budget::{BacklogBudget, COPY_OVERHEAD_BYTES};
use super::items::{ItemContent, RefPolicy, SessionItem};
use super::parts::place_of;
use super::queue_fill::{OfflineLengths, near};
use crate::limits::DefaultLimit;
use crate::router::ShardIndex;
use crate::shards::{Shard, Shards};

/// Maximum queue length of a connected client that keeps up, in messages.
const KEEPS_UP: usize = 1000;

/// Enforces the queue limit of offline clients.
#[derive(Debug)]
pub struct OfflineQueueLimit {
    /// Maximum number of messages in one queue.
    messages_max: u64,
    limits_refs: bool,
    memory: Arc<Memory>,
    pub(super) budget: BacklogBudget,
    under_way: Mutex<Vec<PendingEnqueues>>,
}

/// Messages that one shard is currently adding to the queues of a home shard.
#[derive(Debug)]
struct PendingEnqueues {
    source: String,
    home: ShardIndex,
    /// The messages have arrived once the home has the events below this offset.
    upto: Offset,
    messages: HashMap<String, QueueUsage>,
}

/// Queue usage of an offline client.
#[derive(Debug)]
struct QueueUsage {
    /// Messages that are in the queue, or that other shards are about to add.
    queued: u64,
    /// Messages that are being added now.
    taken: u64,
    /// Whether the queue was already searched for expired messages.
    is_searched: bool,
    /// The bytes of further copies that the queue may get while memory is short.
    share_bytes: u64,
}

impl QueueUsage {
    /// Returns false if the share has no room for the copy `item`.
    fn take_share(&mut self, item: &SessionItem) -> bool {
        let left = self
            .share_bytes
            .checked_sub(item.bytes() as u64 + COPY_OVERHEAD_BYTES);
        self.share_bytes = left.unwrap_or(self.share_bytes);
        left.is_some()
    }

    fn is_full(&self, messages_max: u64) -> bool {
        self.queued + self.taken >= messages_max
    }
}

/// Result of applying the limit to the items for one home.
#[derive(Debug, Default)]
pub(super) struct QueueAdmission<'a> {
    /// Number of messages dropped for lack of room, without those that `apply` notes as lost.
    pub(super) left_out: usize,
    /// See [`log::Enqueue::offline_max`].
    pub(super) refs_max: Option<u64>,
    /// Commands that remove expired messages from the queues. They must be in the log before the
    /// items that use the room.
    pub(super) expired: Vec<log::Settle>,
    /// Guard to drop once the home has the items.
    pub(super) counted: Option<InFlightGuard<'a>>,
}

/// Counts messages in flight until it is dropped.
#[derive(Debug)]
pub(super) struct InFlightGuard<'a> {
    offline_queue: &'a OfflineQueueLimit,
    source: &'a str,
    home: ShardIndex,
}

impl OfflineQueueLimit {
    /// `messages_max` is the limit for each offline client.
    #[must_use]
    pub fn new(messages_max: DefaultLimit<u64>, memory: Arc<Memory>) -> Self {
        OfflineQueueLimit {
            messages_max: messages_max.value,
            limits_refs: messages_max.is_given,
            budget: BacklogBudget::new(memory.bytes_max()),
            memory,
            under_way: Mutex::default(),
        }
    }

    /// Maximum number of messages in the queue of an offline client.
    #[must_use]
    pub fn messages_max(&self) -> u64 {
        self.messages_max
    }

    /// The rule for references at this moment.
    pub(super) fn ref_policy(&self, shards: &Shards) -> RefPolicy {
        RefPolicy {
            is_on: shards.have_format_7.load(Ordering::Acquire),
            is_limited: self.limits_refs,
        }
    }

    /// Whether the references of a group can wait for an offline member without a loss.
    pub(super) fn keeps_all_refs(&self) -> bool {
        self.refs_max().is_none()
    }

    /// The value of [`log::Enqueue::offline_max`].
    pub(super) fn refs_max(&self) -> Option<u64> {
        let given = self.limits_refs.then_some(self.messages_max);
        let of_budget = self.budget.length_max();
        match self.memory.is_short() {
            true => given.into_iter().chain(of_budget).min(),
            // The budget allows as many references as a queue may have copies.
            false => given.or(of_budget.map(|max| max.max(self.messages_max))),
        }
    }

    /// The lengths at which the operator is told about an offline session.
    pub(super) fn lengths(&self) -> OfflineLengths {
        let full = self.refs_max();
        let of_budget = self.budget.length_near().filter(|_| !self.limits_refs);
        let of_budget = of_budget.map(|length| length.max(near(self.messages_max)));
        OfflineLengths {
            near: full.map(near).into_iter().chain(of_budget).min(),
            full,
        }
    }

    /// Removes from `items` the messages for offline clients of `home` whose queues are full. The
    /// items are from events of `source` below `upto`.
    pub(super) fn fit<'a>(
        &'a self,
        source: &'a Shard,
        home: &Shard,
        items: &mut Vec<(Offset, SessionItem)>,
        upto: Offset,
    ) -> QueueAdmission<'a> {
        if items.is_empty() {
            return QueueAdmission::default();
        }
        let before = items.len();
        let (counts, expired) = {
            let mut state = home.state.lock();
            let place = (source.name.as_str(), home.index);
            self.leave_out(&mut state, place, items, upto)
        };
        let counted = counts.then_some(InFlightGuard {
            offline_queue: self,
            source: &source.name,
            home: home.index,
        });
        QueueAdmission {
            left_out: before - items.len(),
            refs_max: self.refs_max(),
            expired,
            counted,
        }
    }

    /// The messages of a queue that count for its limit.
    fn counted(&self, session: &StoredSession) -> u64 {
        match self.limits_refs {
            true => session.queue_len(),
            false => session.queue.len() as u64,
        }
    }

    /// Returns whether any message for an offline client is left, and the expired messages of full
    /// queues, which are removed to make room [MQTT-3.3.2-5].
    fn leave_out(
        &self,
        state: &mut ShardState,
        (source, home): (&str, ShardIndex),
        items: &mut Vec<(Offset, SessionItem)>,
        upto: Offset,
    ) -> (bool, Vec<log::Settle>) {
        let is_short = self.memory.is_short();
        let mut under_way = self.under_way.lock();
        let mut rooms: HashMap<String, QueueUsage> = HashMap::new();
        let mut expired = Vec::new();
        items.retain_mut(|(_, item)| {
            let is_ref = matches!(item.content, ItemContent::Ref(_));
            if is_ref && !self.limits_refs {
                return true;
            }
            let client_id = &item.client_id;
            let session = state.session(client_id);
            let is_offline = |session: &&StoredSession| {
                let is_stuck = is_short && session.queue.len() > KEEPS_UP;
                let record = &session.record;
                (!record.connected || is_stuck) && record.epoch == item.session_epoch
            };
            let Some(session) = session.filter(is_offline) else {
                return true;
            };
            let room = rooms
                .entry(client_id.clone())
                .or_insert_with(|| QueueUsage {
                    queued: self.counted(session) + coming(&under_way, state, home, client_id),
                    taken: 0,
                    is_searched: false,
                    share_bytes: self.budget.room_for_copies(session),
                });
            if room.is_full(self.messages_max) && !room.is_searched {
                room.is_searched = true;
                let settled = state.expired_of(client_id);
                room.queued -= settled.len() as u64;
                if !settled.is_empty() {
                    expired.push(log::Settle {
                        client_id: client_id.clone(),
                        session_epoch: item.session_epoch,
                        settled,
                        ..Default::default()
                    });
                }
            }
            let fits =
                !room.is_full(self.messages_max) && (!is_short || is_ref || room.take_share(item));
            room.taken += u64::from(fits);
            if !fits && item.loss.is_some() {
                item.content = ItemContent::LeftOut {
                    place: place_of(item),
                };
            }
            fits || is_ref || item.loss.is_some()
        });
        let counts = rooms.values().any(|room| room.taken > 0);
        if counts {
            under_way.push(PendingEnqueues {
                source: source.to_owned(),
                home,
                upto,
                messages: rooms,
            });
        }
        (counts, expired)
    }
}

/// The number of messages that other shards are adding to a queue in `home`, which has `state`.
fn coming(
    under_way: &[PendingEnqueues],
    state: &ShardState,
    home: ShardIndex,
    client_id: &str,
) -> u64 {
    // Messages in flight are already in the queue if the home has their events.
    let is_coming =
        |other: &&PendingEnqueues| other.home == home && state.handed(&other.source) < other.upto;
    let coming = under_way.iter().filter(is_coming);
    let coming = coming.filter_map(|other| other.messages.get(client_id));
    coming.map(|room| room.taken).sum()
}

impl Drop for InFlightGuard<'_> {
    fn drop(&mut self) {
        let mut under_way = self.offline_queue.under_way.lock();
        under_way.retain(|other| other.home != self.home || other.source != self.source);
    }
}
