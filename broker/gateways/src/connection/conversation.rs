//! The MQTT side of a connection: its session, and the parts that an accepted client has.
//!
//! Each part owns its state. It works with a [`SessionScope`], and gets other parts only as
//! arguments.

use std::sync::Arc;
use std::time::Instant;

use meridian_base::counters::SentPackets;
use meridian_core::broker::Broker;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{Session, WillAction};
use meridian_prefetch::prefetch;
use rustls::pki_types::CertificateDer;

use super::groups::SharedMessages;
use super::link::AcceptedClient;
use super::publish::ClientPublications;
use super::queue::QueueProgress;
use super::rights::ClientContext;
use super::scope::SessionScope;
use super::submission::ShardSubmission;
use super::subscribe::ClientSubscriptions;
use super::traced::ClientTracer;
use super::unsubscribe;

/// All of a connection that does not depend on its stream.
pub(super) struct Conversation {
    pub(super) broker: Arc<Broker>,
    pub(super) context: Box<ClientContext>,
    pub(super) session: Session,
    /// Set from the moment when the CONNECT is accepted.
    pub(super) accepted: Option<Box<(AcceptedClient, SessionParts)>>,
    pub(super) ended: Option<ConnectionEnd>,
}

/// The state of an accepted client.
#[derive(Default)]
pub(super) struct SessionParts {
    pub(super) publications: ClientPublications,
    pub(super) subscriptions: ClientSubscriptions,
    pub(super) queue: QueueProgress,
    pub(super) shared: SharedMessages,
}

/// How a connection ended.
pub(super) struct ConnectionEnd {
    pub(super) will: WillAction,
    pub(super) session_expiry_s: u32,
}

impl Conversation {
    /// The parts with their scope, if the client is accepted.
    pub(super) fn parts(&mut self) -> Option<(SessionScope<'_>, &mut SessionParts)> {
        let (link, parts) = self.accepted.as_deref_mut()?;
        let scope = SessionScope {
            broker: &self.broker,
            context: &self.context,
            link,
            session: &mut self.session,
        };
        Some((scope, parts))
    }

    pub(super) fn link(&self) -> Option<&AcceptedClient> {
        self.accepted.as_deref().map(|(link, _)| link)
    }

    /// Brings the parts that a publication needs into the processor's cache.
    pub(super) fn prefetch(&self) {
        prefetch(&*self.context);
        if let Some(accepted @ (link, parts)) = self.accepted.as_deref() {
            prefetch(accepted);
            prefetch(&*link.handle);
            prefetch(link.client_id.as_str());
            let devices = parts.publications.devices.as_deref();
            devices.into_iter().for_each(prefetch);
        }
    }

    pub(super) fn tracer(&self) -> ClientTracer<'_> {
        ClientTracer::new(&self.broker, &self.context, self.link())
    }

    /// Returns the client's last acknowledgements, for its home shard.
    pub(super) fn settle(&mut self) -> Option<ShardSubmission> {
        let (link, parts) = self.accepted.as_deref_mut()?;
        let is_crowded = || {
            let home = self.broker.shards.get(link.home);
            // Without a replica, each confirmed report would make the connection wait.
            home.has_backlog() && home.has_replica()
        };
        parts.queue.settlement.take(link, is_crowded)
    }

    /// The same at the end of the connection, when they cannot wait for further ones.
    pub(super) fn settle_last(&mut self) -> Option<ShardSubmission> {
        let (link, parts) = self.accepted.as_deref_mut()?;
        parts.queue.settlement.take(link, || false)
    }

    /// Counts packets to the client, also for its tenant.
    pub(super) fn count_sent(&self, sent: &SentPackets) {
        self.broker.counters.packets_sent(sent);
        if let Some(counted) = &self.context.counted {
            let (messages, bytes) = sent.messages_and_bytes();
            counted.meter().sent_batch(messages, bytes);
        }
    }

    /// Renews the client's rights if they have changed. Returns whether anything had changed.
    pub(super) fn renew_rights(&mut self, certificates: &[CertificateDer<'static>]) -> bool {
        let (Some((link, _)), None) = (self.accepted.as_deref(), &self.ended) else {
            return false;
        };
        let (broker, context, client) = (&self.broker, &mut self.context, &link.client_id);
        if !context.has_valid_certificate(certificates) {
            tracing::info!(%client, "The client's certificate is no longer trusted: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
            return true;
        }
        if !context.is_outdated(broker) {
            return false;
        }
        let former_tenant = context.tenant_name();
        context.renew(client, broker);
        if !broker.auth.holds(&context.identity) {
            tracing::info!(%client, "The client's credential was revoked: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
        } else if context.tenant_name() != former_tenant {
            // Its next connection counts for the new tenant, and has that tenant's names.
            tracing::info!(%client, "The client's user has another tenant now: disconnecting");
            self.session
                .disconnect(ReasonCode::AdministrativeAction, None);
        } else if !broker.may_connect(client, context.identity.user.as_deref()) {
            tracing::info!(%client, "The access rules give this client id to another user: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
        }
        true
    }

    /// Disconnects the client if its credential has expired. Returns whether it has.
    pub(super) fn end_if_expired(&mut self, now: Instant) -> bool {
        let expires = self.context.identity.expires();
        let has_expired = expires.is_some_and(|expires| expires <= now);
        if has_expired {
            tracing::info!(peer = %self.context.peer.address, "The client's credential has expired: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
        }
        has_expired
    }

    /// Applies new rights to the subscriptions of the client.
    pub(super) async fn take_back(&mut self) {
        self.context.take_back = false;
        if let Some((scope, parts)) = self.parts() {
            unsubscribe::take_back(
                scope,
                &mut parts.subscriptions,
                &mut parts.shared,
                &mut parts.queue,
            )
            .await;
        }
    }

    /// The network connection has ended without a DISCONNECT, so the will is published
    /// [MQTT-3.1.2-8].
    pub(super) fn lost(&mut self) {
        self.end(WillAction::Publish, self.session.session_expiry_s());
    }

    /// Records how the connection ends. The first cause counts.
    pub(super) fn end(&mut self, will: WillAction, session_expiry_s: u32) {
        self.ended.get_or_insert(ConnectionEnd {
            will,
            session_expiry_s,
        });
    }
}
