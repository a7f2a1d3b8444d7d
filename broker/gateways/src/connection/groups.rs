//! Messages that shared subscriptions have chosen this client for, and that go to another member.
//!
//! `UNSUBSCRIBE, new rights ─► **groups** ─► another member`. A member that leaves gets nothing
//! more of the subscription, and the other members get what had been chosen for it and not been
//! sent.
//!
//! Messages in the client's replicated queue stay there until the log has them for the other
//! members: after a crash, another member may get a message that this client gets, too, but none is
//! lost.

use std::collections::{BTreeMap, BTreeSet};

use meridian_mqtt::packet::QoS;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::LOOSE_HANDLES;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::log;

use super::rights::count_withheld;
use super::{Connection, Link, Stream};
use meridian_core::delivery::Dispatch;
use meridian_core::session::SharedDelivery;
use meridian_core::shards::{Proposal, Waiter};

impl Link {
    /// Whether the client has left the shared subscriptions that have chosen it for a message. No
    /// subscription is shared where `groups` is empty.
    pub(super) fn has_left(&self, groups: &[TopicFilter]) -> bool {
        if groups.is_empty() {
            return false;
        }
        let filters = self.handle.filters.lock();
        !groups.iter().any(|group| filters.contains(group))
    }

    /// Withholds entry `seq` of the queue, which the client may no longer have. The shared
    /// subscriptions that chose the client choose another member.
    pub(super) fn withhold(&mut self, seq: u64, queued: &log::QueuedMessage) {
        if let Some(shared_delivery) = SharedDelivery::from_queued(queued) {
            let shared = self.shared.get_or_insert_default();
            shared.withheld.push((seq, shared_delivery));
        } else {
            count_withheld();
            let acknowledged = self.acknowledged.get_or_insert_default();
            acknowledged.settled.push(seq);
        }
    }
}

/// Messages that shared subscriptions have chosen a client for. Most connections have none.
#[derive(Default)]
pub(super) struct SharedMessages {
    /// Those that the session has and the client has not acknowledged, by the handle of the
    /// delivery.
    pub(super) taken: BTreeMap<u64, SharedDelivery>,
    /// Those that are for other members, because the client may not have them any more.
    pub(super) returned: Vec<SharedDelivery>,
    /// The same for entries of the client's queue, by their sequence numbers. They are still in the
    /// queue.
    pub(super) withheld: Vec<(u64, SharedDelivery)>,
}

impl<S: Stream> Connection<S> {
    /// Takes the messages of shared subscriptions that the client was not sent and that `is_wanted`
    /// selects, by the handle of the delivery. The session still has the deliveries.
    pub(super) fn take_unsent(
        &mut self,
        is_wanted: impl Fn(&SharedDelivery) -> bool,
    ) -> BTreeMap<u64, SharedDelivery> {
        let Some(link) = &mut self.link else {
            return BTreeMap::new();
        };
        let unsent: BTreeSet<u64> = self.session.unsent().collect();
        let mut taken = BTreeMap::new();
        if let Some(shared) = &mut link.shared {
            let is_taken = |handle: &u64, shared_delivery: &mut SharedDelivery| {
                unsent.contains(handle) && is_wanted(shared_delivery)
            };
            taken.extend(shared.taken.extract_if(.., is_taken));
        }
        // Messages that the log knows are in the session's queue.
        if link.logged.is_some() {
            let state = self.broker.shards.get(link.home).state.lock();
            if let Some(session) = state.session(&link.client_id) {
                let queued = unsent.iter().filter_map(|seq| {
                    let queued = session.queue.get(seq)?.queued.as_ref()?;
                    Some((*seq, SharedDelivery::from_queued(queued)?))
                });
                taken.extend(queued.filter(|(_, shared_delivery)| is_wanted(shared_delivery)));
            }
        }
        taken
    }

    /// The client has left these subscriptions: messages that it was not sent yet go to other
    /// members.
    pub(super) async fn leave_groups(&mut self, left: &[TopicFilter]) {
        if left.iter().all(|filter| filter.share().is_none()) {
            return;
        }
        let is_left = |shared_delivery: &SharedDelivery| {
            shared_delivery
                .groups
                .iter()
                .all(|group| left.contains(group))
        };
        let returned = self.take_unsent(is_left);
        let handles: BTreeSet<u64> = returned.keys().copied().collect();
        self.give_unsent_to_others(returned).await;
        self.session
            .withdraw(|delivery| !handles.contains(&delivery.handle));
    }

    /// Has the shared subscriptions choose other members for messages that
    /// [`Connection::take_unsent`] has returned. The caller withdraws them from the session
    /// afterwards, which removes them from the queue.
    pub(super) async fn give_unsent_to_others(
        &mut self,
        mut unsent: BTreeMap<u64, SharedDelivery>,
    ) {
        let loose = unsent.split_off(&LOOSE_HANDLES);
        give_to_others(&self.broker.dispatch, loose.into_values()).await;
        self.return_queued(unsent).await;
    }

    /// Has the shared subscriptions choose other members for entries of the client's queue. Returns
    /// the entries that may now be removed from the queue.
    ///
    /// The messages go into the log that has the queue. The commands of this node keep their order
    /// there, so no crash can leave a message neither in the queue nor with the other members. If
    /// the log takes no commands, the connection ends, and the next one returns the rest.
    async fn return_queued(
        &mut self,
        entries: impl IntoIterator<Item = (u64, SharedDelivery)>,
    ) -> Vec<u64> {
        let mut returned = Vec::new();
        let Some(link) = &self.link else {
            return returned;
        };
        let home = self.broker.shards.get(link.home);
        for (seq, shared_delivery) in entries {
            let proposal = Proposal {
                command: log::command::Body::Returned(shared_delivery.into_queued()),
                connection: None,
                waiter: Waiter::None,
            };
            if !home.submit_with(Box::new(proposal)).await {
                self.session.disconnect(ReasonCode::ServerUnavailable, None);
                break;
            }
            returned.push(seq);
        }
        returned
    }

    /// Whether there are messages for [`Connection::give_back`].
    pub(super) fn has_returned(&self) -> bool {
        let shared = self.link.as_ref().and_then(|link| link.shared.as_ref());
        shared.is_some_and(|shared| !shared.returned.is_empty() || !shared.withheld.is_empty())
    }

    /// Has the shared subscriptions choose other members for messages that the session did not get.
    pub(super) async fn give_back(&mut self) {
        let link = self.link.as_mut();
        let Some(shared) = link.and_then(|link| link.shared.as_mut()) else {
            return;
        };
        let returned = std::mem::take(&mut shared.returned);
        let withheld = std::mem::take(&mut shared.withheld);
        give_to_others(&self.broker.dispatch, returned).await;
        let mut removable = self.return_queued(withheld).await;
        if let Some(link) = self.link.as_mut().filter(|_| !removable.is_empty()) {
            let acknowledged = link.acknowledged.get_or_insert_default();
            acknowledged.settled.append(&mut removable);
        }
    }
}

/// Has the shared subscriptions choose other members for these messages.
pub(super) async fn give_to_others(
    dispatch: &Dispatch,
    returned: impl IntoIterator<Item = SharedDelivery>,
) {
    for shared_delivery in returned {
        if shared_delivery.qos == QoS::AtMostOnce {
            dispatch.choose_again(&shared_delivery);
        } else {
            dispatch.redeliveries.give(shared_delivery).await;
        }
    }
}
