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
use std::time::Instant;

use meridian_core::delivery::Dispatch;
use meridian_core::session::SharedDelivery;
use meridian_core::shards::{Proposal, Waiter};
use meridian_mqtt::packet::QoS;
use meridian_mqtt::session::{Delivery, Dropped, LOOSE_HANDLES, Session};
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{QueueItem, log};

use super::scope::{SessionScope, count_dropped, count_withheld};

/// Messages that shared subscriptions have chosen a client for. Most connections have none.
#[derive(Default)]
pub(super) struct SharedMessages(Option<Box<ChosenMessages>>);

#[derive(Default)]
struct ChosenMessages {
    /// Those that the session has and the client has not acknowledged, by the handle of the
    /// delivery.
    taken: BTreeMap<u64, SharedDelivery>,
    /// Those that are for other members, because the client may not have them any more.
    returned: Vec<SharedDelivery>,
    /// The same for entries of the client's queue, by their sequence numbers. They are still in the
    /// queue.
    withheld: Vec<(u64, SharedDelivery)>,
}

impl SharedMessages {
    /// Hands a message from the mailbox to the session. A QoS 1 or 2 message of a shared
    /// subscription is kept until the client has acknowledged it.
    pub(super) fn deliver(
        &mut self,
        scope: &mut SessionScope<'_>,
        mut delivery: Delivery,
        shared_delivery: Option<Box<SharedDelivery>>,
        now: Instant,
    ) {
        let may_receive = scope.context.rights.may_receive(&delivery.topic);
        let link = scope.link;
        let is_for_others = |shared_delivery: &SharedDelivery| {
            let is_withheld = !may_receive && shared_delivery.qos > QoS::AtMostOnce;
            is_withheld || link.has_left(&shared_delivery.groups)
        };
        match shared_delivery {
            Some(shared_delivery) if is_for_others(&shared_delivery) => {
                let shared = self.0.get_or_insert_default();
                return shared.returned.push(*shared_delivery);
            }
            _ if !may_receive => return count_withheld(),
            _ => {}
        }
        if let Some(shared_delivery) =
            shared_delivery.filter(|shared_delivery| shared_delivery.qos > QoS::AtMostOnce)
        {
            let all = &mut self.0.get_or_insert_default().taken;
            let last = all.last_key_value();
            let handle = last.map_or(LOOSE_HANDLES, |(handle, _)| handle + 1);
            delivery.handle = handle;
            all.insert(handle, *shared_delivery);
        }
        let handle = delivery.handle;
        if let Err(dropped) = scope.session.deliver(delivery, now) {
            let shared = self.0.as_mut();
            let shared_delivery = shared.and_then(|shared| shared.taken.remove(&handle));
            if dropped == Dropped::Closed
                && let Some(shared_delivery) = shared_delivery
            {
                return link.handle.leave(shared_delivery);
            }
            if dropped == Dropped::Full {
                link.handle.backlog.dropped();
            }
            count_dropped(dropped, &scope.broker.counters);
        }
    }

    /// The client has acknowledged the delivery with this handle.
    pub(super) fn acknowledged(&mut self, handle: u64) {
        if let Some(shared) = &mut self.0 {
            shared.taken.remove(&handle);
        }
    }

    /// Keeps entry `seq` of the queue for [`SharedMessages::give_back`].
    pub(super) fn withhold(&mut self, seq: u64, shared_delivery: SharedDelivery) {
        let shared = self.0.get_or_insert_default();
        shared.withheld.push((seq, shared_delivery));
    }

    /// Takes the messages of shared subscriptions that the client was not sent and that `is_wanted`
    /// selects, by the handle of the delivery. The session still has the deliveries.
    pub(super) fn take_unsent(
        &mut self,
        scope: &SessionScope<'_>,
        is_wanted: impl Fn(&SharedDelivery) -> bool,
    ) -> BTreeMap<u64, SharedDelivery> {
        let link = scope.link;
        let unsent: BTreeSet<u64> = scope.session.unsent().collect();
        let mut taken = BTreeMap::new();
        if let Some(shared) = &mut self.0 {
            let is_taken = |handle: &u64, shared_delivery: &mut SharedDelivery| {
                unsent.contains(handle) && is_wanted(shared_delivery)
            };
            taken.extend(shared.taken.extract_if(.., is_taken));
        }
        // Messages that the log knows are in the session's queue.
        if link.logged.is_some()
            && let Some(state) = scope.broker.shards.get(link.home).home_state()
            && let Some(session) = state.session(&link.client_id)
        {
            let queued = unsent.iter().filter_map(|seq| {
                let queued = session.queue.get(seq)?.queued.as_ref()?;
                Some((*seq, SharedDelivery::from_queued(queued)?))
            });
            taken.extend(queued.filter(|(_, shared_delivery)| is_wanted(shared_delivery)));
        }
        taken
    }

    /// The client has left these subscriptions: messages that it was not sent yet go to other
    /// members.
    pub(super) async fn leave_groups(
        &mut self,
        scope: &mut SessionScope<'_>,
        left: &[TopicFilter],
    ) {
        if left.iter().all(|filter| filter.share().is_none()) {
            return;
        }
        let is_left = |shared_delivery: &SharedDelivery| {
            shared_delivery
                .groups
                .iter()
                .all(|group| left.contains(group))
        };
        let returned = self.take_unsent(scope, is_left);
        let handles: BTreeSet<u64> = returned.keys().copied().collect();
        give_unsent_to_others(scope, returned).await;
        scope
            .session
            .withdraw(|delivery| !handles.contains(&delivery.handle));
    }

    /// Whether there are messages for [`SharedMessages::give_back`].
    pub(super) fn has_returned(&self) -> bool {
        let shared = self.0.as_ref();
        shared.is_some_and(|shared| !shared.returned.is_empty() || !shared.withheld.is_empty())
    }

    /// Has the shared subscriptions choose other members for messages that the session did not get.
    /// Returns the entries that may now be removed from the queue.
    pub(super) async fn give_back(&mut self, scope: &mut SessionScope<'_>) -> Vec<u64> {
        let Some(shared) = &mut self.0 else {
            return Vec::new();
        };
        let returned = std::mem::take(&mut shared.returned);
        let withheld = std::mem::take(&mut shared.withheld);
        give_to_others(&scope.broker.dispatch, returned).await;
        return_queued(scope, withheld).await
    }

    /// Returns the messages of shared subscriptions that the client has not acknowledged, in their
    /// order. A QoS 2 message that was sent is not among them: it must not go to another member
    /// [MQTT-4.8.2-5].
    pub(super) fn unfinished(self, session: &Session) -> Vec<SharedDelivery> {
        let unsent: BTreeSet<u64> = session.unsent().collect();
        // The queue still has what was withheld from it. The next connection returns it.
        let ChosenMessages {
            taken, returned, ..
        } = *self.0.unwrap_or_default();
        let taken = taken.into_iter();
        taken
            .filter(|(handle, shared_delivery)| {
                shared_delivery.qos == QoS::AtLeastOnce || unsent.contains(handle)
            })
            .map(|(_, shared_delivery)| shared_delivery)
            .chain(returned)
            .collect()
    }
}

/// The entries of the queue that wait in the session. Each has its item, if the queue still does.
fn unsent_entries(scope: &SessionScope<'_>) -> BTreeMap<u64, Option<QueueItem>> {
    let unsent = scope
        .session
        .unsent()
        .filter(|it| (1..LOOSE_HANDLES).contains(it));
    let mut unsent: BTreeMap<_, _> = unsent.map(|seq| (seq, None)).collect();
    let (Some(&first), Some(&last)) = (unsent.keys().next(), unsent.keys().next_back()) else {
        return unsent;
    };
    let Some(state) = scope.broker.shards.get(scope.link.home).home_state() else {
        return unsent;
    };
    let items = state
        .session(&scope.link.client_id)
        .into_iter()
        .flat_map(|it| it.items_from(first));
    for (seq, item) in items.take_while(|(seq, _)| *seq <= last) {
        unsent.entry(seq).and_modify(|entry| *entry = Some(item));
    }
    unsent
}

/// The number of references of shared subscriptions that wait in the session.
pub(super) fn unsent_shared_refs(scope: &SessionScope<'_>) -> usize {
    let items = unsent_entries(scope).into_values().flatten();
    items
        .filter(|item| matches!(item, QueueItem::Ref(event) if !event.kind.group.is_empty()))
        .count()
}

/// Withdraws the waiting messages that the log has taken out of the queue, for other members.
pub(super) fn withdraw_orphans(scope: &mut SessionScope<'_>) {
    let unsent = unsent_entries(scope);
    (scope.session).withdraw(|delivery| unsent.get(&delivery.handle) != Some(&None));
}

/// Has the shared subscriptions choose other members for messages that
/// [`SharedMessages::take_unsent`] has returned. The caller withdraws them from the session
/// afterwards, which removes them from the queue.
pub(super) async fn give_unsent_to_others(
    scope: &mut SessionScope<'_>,
    mut unsent: BTreeMap<u64, SharedDelivery>,
) {
    let loose = unsent.split_off(&LOOSE_HANDLES);
    give_to_others(&scope.broker.dispatch, loose.into_values()).await;
    return_queued(scope, unsent).await;
}

/// Has the shared subscriptions choose other members for entries of the client's queue. Returns
/// the entries that may now be removed from the queue.
///
/// The messages go into the log that has the queue. The commands of this node keep their order
/// there, so no crash can leave a message neither in the queue nor with the other members. If
/// the log takes no commands, the connection ends, and the next one returns the rest.
async fn return_queued(
    scope: &mut SessionScope<'_>,
    entries: impl IntoIterator<Item = (u64, SharedDelivery)>,
) -> Vec<u64> {
    let mut returned = Vec::new();
    let home = scope.broker.shards.get(scope.link.home);
    for (seq, shared_delivery) in entries {
        let proposal = Proposal {
            command: log::command::Body::Returned(shared_delivery.into_queued()),
            connection: None,
            waiter: Waiter::None,
        };
        if !home.submit_with(Box::new(proposal)).await {
            scope.disconnect_unavailable();
            break;
        }
        returned.push(seq);
    }
    returned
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
