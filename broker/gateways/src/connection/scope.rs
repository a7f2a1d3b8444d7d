//! The surroundings in which each part of an accepted connection works.

use std::sync::Arc;
use std::time::Instant;

use meridian_base::counters::Counters;
use meridian_core::broker::Broker;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{Delivery, Dropped, Session};

use super::link::AcceptedClient;
use super::rights::ClientContext;
use super::traced::ClientTracer;

/// All that a part may use beside its own state. It may change only the session.
pub(super) struct SessionScope<'a> {
    pub(super) broker: &'a Arc<Broker>,
    pub(super) context: &'a ClientContext,
    pub(super) link: &'a AcceptedClient,
    pub(super) session: &'a mut Session,
}

impl<'a> SessionScope<'a> {
    pub(super) fn tracer(&self) -> ClientTracer<'a> {
        ClientTracer::new(self.broker, self.context, Some(self.link))
    }

    /// Hands a message to the session. It is lost if the session does not take it.
    pub(super) fn deliver(&mut self, delivery: Delivery, now: Instant) {
        if let Err(dropped) = self.session.deliver(delivery, now) {
            count_dropped(dropped, &self.broker.counters);
        }
    }

    /// Disconnects the client because a shard cannot take its request now.
    pub(super) fn disconnect_unavailable(&mut self) {
        self.session.disconnect(ReasonCode::ServerUnavailable, None);
    }

    /// Refuses a publication that may be accepted later. A client deletes its copy at any PUBACK,
    /// also one with an error [MQTT-4.4.0-2], so it gets none.
    pub(super) fn disconnect_for_resend(&mut self) {
        if self.broker.references.lacks_disk() {
            self.send_elsewhere();
        } else {
            self.disconnect_unavailable();
        }
    }

    /// Disconnects the client because this node stops serving. Names other servers, if it can.
    pub(super) fn send_elsewhere(&mut self) {
        let home = Some(self.link.home);
        let instead = self
            .broker
            .references
            .servers_instead(home, self.context.peer.listener);
        let reason = if instead.is_some() {
            ReasonCode::UseAnotherServer
        } else {
            ReasonCode::ServerShuttingDown
        };
        self.session.disconnect(reason, instead);
    }
}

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

/// Counts a message that is not sent because the client may no longer have it.
pub(super) fn count_withheld() {
    metrics::counter!("meridian_messages_dropped_total", "reason" => "not_authorized").increment(1);
}
