//! Delivers messages that are not in the client's replicated queue.

use std::collections::BTreeSet;
use std::time::Instant;

use meridian_mqtt::packet::QoS;
use meridian_mqtt::session::{Delivery, Dropped, LOOSE_HANDLES};

use super::groups::SharedMessages;
use super::{Connection, Link, Stream, rights};
use meridian_base::counters::Counters;
use meridian_core::session::SharedDelivery;

/// Counts a message that is not sent, by the reason why.
pub(super) fn count_dropped(dropped: Dropped, counters: &Counters) {
    let reason = match dropped {
        Dropped::Expired => "expired",
        Dropped::TooLarge => "too_large",
        Dropped::Full => {
            counters.dropped();
            "outbox"
        }
        Dropped::Closed => "closed",
    };
    metrics::counter!("meridian_messages_dropped_total", "reason" => reason).increment(1);
}

impl<S: Stream> Connection<S> {
    /// Hands a message to the session. A QoS 1 or 2 message of a shared subscription is kept until
    /// the client has acknowledged it.
    pub(super) fn deliver(
        &mut self,
        mut delivery: Delivery,
        shared_delivery: Option<Box<SharedDelivery>>,
        now: Instant,
    ) {
        let may_receive = self.may_receive(&delivery.topic);
        let Some(link) = self.link.as_mut() else {
            return;
        };
        let is_for_others = |shared_delivery: &SharedDelivery| {
            let is_withheld = !may_receive && shared_delivery.qos > QoS::AtMostOnce;
            is_withheld || link.has_left(&shared_delivery.groups)
        };
        match shared_delivery {
            Some(shared_delivery) if is_for_others(&shared_delivery) => {
                let shared = link.shared.get_or_insert_default();
                return shared.returned.push(*shared_delivery);
            }
            _ if !may_receive => return rights::count_withheld(),
            _ => {}
        }
        if let Some(shared_delivery) =
            shared_delivery.filter(|shared_delivery| shared_delivery.qos > QoS::AtMostOnce)
        {
            let all = &mut link.shared.get_or_insert_default().taken;
            let last = all.last_key_value();
            let handle = last.map_or(LOOSE_HANDLES, |(handle, _)| handle + 1);
            delivery.handle = handle;
            all.insert(handle, *shared_delivery);
        }
        let handle = delivery.handle;
        if let Err(dropped) = self.session.deliver(delivery, now) {
            let shared = link.shared.as_mut();
            let shared_delivery = shared.and_then(|shared| shared.taken.remove(&handle));
            if dropped == Dropped::Closed
                && let Some(shared_delivery) = shared_delivery
            {
                return link.handle.leave(shared_delivery);
            }
            if dropped == Dropped::Full {
                link.handle.backlog.dropped();
            }
            count_dropped(dropped, &self.broker.counters);
        }
    }

    /// Reports how much waits to be sent to the client.
    pub(super) fn note_backlog(&self) {
        if let Some(link) = &self.link {
            let (messages, bytes) = self.session.waiting();
            link.handle
                .backlog
                .note(messages, bytes + self.output.len());
            let is_stuck = self.output.len() >= super::OUTPUT_HIGH;
            link.handle.backlog.note_stuck(is_stuck);
            let is_throttled = self.held_until().is_some();
            link.handle.backlog.note_throttled(is_throttled);
        }
    }

    /// Returns the queue position from which on the client was certainly sent nothing.
    pub(super) fn unsent_from(&self, link: &Link) -> u64 {
        let unsent: BTreeSet<u64> = self.session.unsent().collect();
        // An earlier connection may have sent the entries before these.
        let mut taken = (link.resumed_upto + 1..=link.queue_high).rev();
        let last_sent = taken.find(|seq| !unsent.contains(seq));
        last_sent.unwrap_or(link.resumed_upto) + 1
    }

    /// Returns the messages of shared subscriptions that the client has not acknowledged, in their
    /// order. A QoS 2 message that was sent is not among them: it must not go to another member
    /// [MQTT-4.8.2-5].
    pub(super) fn unfinished(&self, link: &mut Link) -> Vec<SharedDelivery> {
        let unsent: BTreeSet<u64> = self.session.unsent().collect();
        // The queue still has what was withheld from it. The next connection returns it.
        let SharedMessages {
            taken, returned, ..
        } = *link.shared.take().unwrap_or_default();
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
