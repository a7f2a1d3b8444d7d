//! Identity and rights of a client while it is connected. They are checked again when the rules,
//! the users or the trusted certificates change.

use std::sync::Arc;

use meridian_access::Rights;
use meridian_auth::ClientIdentity;
use meridian_auth::peer::ClientOrigin;
use meridian_core::bridge_state;
use meridian_core::broker::Broker;
use meridian_core::router::Owner;
use meridian_core::tenant_usage::TenantConnection;
use meridian_core::tenants::ClientTenant;
use meridian_mqtt::packet::PublishProperties;
use meridian_mqtt::topic::TopicName;
use rustls::pki_types::CertificateDer;

/// Origin, identity and rights of one client.
pub(super) struct ClientContext {
    pub(super) peer: ClientOrigin,
    pub(super) identity: ClientIdentity,
    pub(super) rights: Arc<Rights>,
    /// `None` for a client of the provider.
    pub(super) tenant: Option<ClientTenant>,
    /// Its place among the connections of its tenant.
    pub(super) counted: Option<TenantConnection>,
    /// The generation of the rules that gave `rights`.
    generation: u64,
    /// Whether the rights are new, and subscriptions that they do not allow are still to be
    /// removed.
    pub(super) take_back: bool,
    /// Whether answers may explain themselves in words [MQTT-3.1.2-29].
    pub(super) wants_explanations: bool,
    /// Whether the client was refused, and the cause is recorded.
    pub(super) is_refused: bool,
    /// The fault of the network or of the client's packets that ended the connection.
    pub(super) fault: Option<Box<str>>,
}

impl ClientContext {
    /// Returns the state of a client that has sent nothing yet.
    pub(super) fn new(peer: ClientOrigin, broker: &Broker) -> Self {
        let (rights, generation) = broker.rights("", None, None);
        ClientContext {
            peer,
            identity: ClientIdentity::default(),
            rights,
            tenant: None,
            counted: None,
            generation,
            take_back: false,
            wants_explanations: true,
            is_refused: false,
            fault: None,
        }
    }

    /// Records the identity of the client, and gets the rights that belong to it.
    pub(super) fn identify(&mut self, client_id: &str, identity: ClientIdentity, broker: &Broker) {
        self.identity = identity;
        self.renew(client_id, broker);
    }

    /// Returns the owner of the messages that the client publishes.
    pub(super) fn owner(&self) -> Owner {
        Owner {
            user: self.identity.user.clone(),
            has_rules: self.identity.rules.is_some(),
        }
    }

    /// Gets the rights that the present rules grant.
    pub(super) fn renew(&mut self, client_id: &str, broker: &Broker) {
        let user = self.identity.user.as_deref();
        let own = self.identity.rules.as_deref();
        (self.rights, self.generation) = broker.rights(client_id, user, own);
        self.tenant = broker.tenant_of(user);
        self.take_back = true;
    }

    /// The name of the client's tenant.
    pub(super) fn tenant_name(&self) -> Option<Arc<str>> {
        let of_client = self.tenant.as_ref()?;
        Some(Arc::clone(&of_client.tenant.name))
    }

    /// Whether the client may publish a message, or leave it as its will.
    pub(super) fn may_publish(
        &self,
        client_id: &str,
        (topic, payload): (&TopicName, &[u8]),
        properties: &PublishProperties,
    ) -> bool {
        bridge_state::may_publish(&self.rights, client_id, topic, payload)
            && self.may_ask_for_response(properties)
    }

    /// Whether a Response Topic lies inside the client's tenant. A program of the provider would
    /// otherwise publish for the client wherever that wants.
    pub(super) fn may_ask_for_response(&self, properties: &PublishProperties) -> bool {
        let properties = properties.0.as_ref();
        let topic = properties.and_then(|properties| properties.response_topic.as_ref());
        topic.is_none_or(|topic| self.rights.is_inside_tenant(topic))
    }

    /// Whether the client's certificate, if it needed one, would still be accepted.
    pub(super) fn has_valid_certificate(&mut self, shown: &[CertificateDer<'static>]) -> bool {
        let check = self.peer.certificate_check.as_mut();
        check.is_none_or(|check| check.holds(shown))
    }

    /// Whether the rules or the users have changed since the client got its rights.
    pub(super) fn is_outdated(&self, broker: &Broker) -> bool {
        self.generation != broker.access.generation()
    }
}
