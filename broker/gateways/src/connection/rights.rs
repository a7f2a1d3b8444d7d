//! Identity and rights of a client while it is connected. When the rules change, the broker takes
//! back what they no longer allow.

use std::sync::Arc;
use std::time::Instant;

use meridian_mqtt::packet::PacketId;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::areas::{FollowedAreas, may_subscribe};
use super::pace::Pace;
use super::stuck::Stuck;
use super::{Connection, Stream};
use meridian_access::Rights;
use meridian_auth::Identity;
use meridian_auth::peer::Peer;
use meridian_base::counters::SentPackets;
use meridian_base::device_rates::Uncounted;
use meridian_base::runtime;
use meridian_base::throttle::Throttle;
use meridian_core::broker::Broker;
use meridian_core::router::Owner;

/// Identity, rights and pace of one client: all that the broker keeps of it beside its session.
pub(super) struct ClientContext {
    pub(super) peer: Peer,
    pub(super) identity: Identity,
    pub(super) rights: Arc<Rights>,
    /// The generation of the rules that gave `rights`.
    generation: u64,
    /// Whether the rights are new, and subscriptions that they do not allow are still to be
    /// removed.
    pub(super) take_back: bool,
    /// Whether the client gets positions and alerts in protobuf.
    pub(super) wants_protobuf: bool,
    pub(super) throttle: Throttle,
    /// The last publications about a device.
    uncounted: Uncounted,
    /// The last packets to the client.
    pub(super) sent: SentPackets,
    pub(super) pace: Pace,
    /// Set while the client does not take the data that it is sent.
    pub(super) stuck: Option<Stuck>,
    /// Whether answers may explain themselves in words [MQTT-3.1.2-29].
    pub(super) wants_explanations: bool,
    /// The client's geo-subscriptions. Most clients have none.
    pub(super) areas: Option<Box<FollowedAreas>>,
    /// Messages to feeds of which either the message or the positions are not in the log yet.
    pub(super) awaited: Vec<PacketId>,
    /// Whether the client was refused, and the cause is recorded.
    pub(super) is_refused: bool,
    /// The fault of the network or of the client's packets that ended the connection.
    pub(super) fault: Option<Box<str>>,
}

impl ClientContext {
    /// Returns the state of a client that has sent nothing yet.
    pub(super) fn new(peer: Peer, broker: &Broker, now: Instant) -> Self {
        let (rights, generation) = broker.rights("", None, None);
        ClientContext {
            peer,
            identity: Identity::default(),
            rights,
            generation,
            take_back: false,
            wants_protobuf: false,
            throttle: Throttle::default(),
            uncounted: Uncounted::default(),
            sent: SentPackets::default(),
            pace: Pace::new(now),
            stuck: None,
            wants_explanations: true,
            areas: None,
            awaited: Vec::new(),
            is_refused: false,
            fault: None,
        }
    }

    /// Records the identity of the client, and gets the rates and rights that belong to it.
    pub(super) fn identify(&mut self, client_id: &str, identity: Identity, broker: &Broker) {
        self.identity = identity;
        let user = self.identity.user.as_deref();
        let now = runtime::now();
        let of_client = broker.client_rates.share_of(client_id, now);
        let of_user = user.and_then(|user| broker.user_rates.share_of(user, now));
        self.throttle.join(of_client, of_user, now);
        self.renew(client_id, broker);
    }

    /// Counts a publication about `device`, over all its connections and nodes.
    pub(super) fn published_about(&mut self, device: &str, broker: &Broker) {
        // Without a limit, a publication needs no look at the clock.
        if broker.device_rates.are_limited() {
            let ready = self.uncounted.add(device, &broker.device_rates);
            self.throttle.wait_for_device(ready);
        }
    }

    /// Counts the last publications of a connection that ends.
    pub(super) fn count_published(&mut self, broker: &Broker) {
        self.uncounted.count(&broker.device_rates);
    }

    /// Returns the owner of the messages that the client publishes.
    pub(super) fn owner(&self) -> Owner {
        Owner {
            user: self.identity.user.clone(),
            has_rules: self.identity.rules.is_some(),
        }
    }

    fn renew(&mut self, client_id: &str, broker: &Broker) {
        let user = self.identity.user.as_deref();
        let own = self.identity.rules.as_deref();
        (self.rights, self.generation) = broker.rights(client_id, user, own);
        self.take_back = true;
    }
}

impl<S: Stream> Connection<S> {
    /// Whether the client's certificate, if it needed one, would still be accepted.
    pub(super) fn has_valid_certificate(&mut self) -> bool {
        let certificates = self.stream.certificates();
        let check = self.context.peer.certificate_check.as_mut();
        check.is_none_or(|check| check.holds(certificates))
    }

    /// Renews the client's rights if they have changed. Returns whether anything had changed.
    pub(super) fn renew_rights(&mut self) -> bool {
        if self.link.is_none() || self.ended.is_some() {
            return false;
        }
        let has_valid_certificate = self.has_valid_certificate();
        let Some(link) = &self.link else { return false };
        if !has_valid_certificate {
            tracing::info!(client = %link.client_id, "The client's certificate is no longer trusted: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
            return true;
        }
        if self.context.generation == self.broker.access.generation() {
            return false;
        }
        self.context.renew(&link.client_id, &self.broker);
        let user = self.context.identity.user.as_deref();
        if !self.broker.auth.holds(&self.context.identity) {
            tracing::info!(client = %link.client_id, "The client's credential was revoked: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
        } else if !self.broker.may_connect(&link.client_id, user) {
            tracing::info!(client = %link.client_id, "The access rules give this client id to another user: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
        }
        true
    }

    /// Removes the subscriptions that the client may no longer have, and their waiting messages.
    pub(super) async fn take_back(&mut self) {
        self.context.take_back = false;
        let Some(link) = &self.link else { return };
        let rights = Arc::clone(&self.context.rights);
        let gone: Vec<TopicFilter> = {
            let filters = link.handle.filters.lock();
            let refused = filters
                .iter()
                .filter(|filter| !may_subscribe(&rights, filter));
            refused.cloned().collect()
        };
        let returned =
            self.take_unsent(|shared_delivery| !rights.may_receive(&shared_delivery.message.topic));
        let returned_count = returned.len();
        let Some(link) = &self.link else { return };
        for filter in &gone {
            self.broker
                .dispatch
                .subscriptions
                .remove(&link.handle, filter);
        }
        // Only now, because the client is no longer a member.
        self.give_unsent_to_others(returned).await;
        let withdrawn = self
            .session
            .withdraw(|delivery| rights.may_receive(&delivery.topic));
        (returned_count..withdrawn).for_each(|_| count_withheld());
        let Some(link) = self.link.as_ref().filter(|_| !gone.is_empty()) else {
            return;
        };
        tracing::info!(client = %link.client_id, filters = gone.len(), "Subscriptions removed: no longer authorized");
        // If that fails, the connection ends, and the next one begins with the same check.
        let _refused = self.forget(&gone).await;
    }

    pub(super) fn may_receive(&self, topic: &TopicName) -> bool {
        self.context.rights.may_receive(topic)
    }
}

/// Counts a message that is not sent because the client may no longer have it.
pub(super) fn count_withheld() {
    metrics::counter!("meridian_messages_dropped_total", "reason" => "not_authorized").increment(1);
}
