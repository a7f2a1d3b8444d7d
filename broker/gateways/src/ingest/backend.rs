//! All that the listener uses of the broker: authentication, access rules, rates, publishing.
//!
//! The other files of this module reach the rest of the broker through [`IngestBackend`] only.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_access::Rights;
use meridian_auth::peer::ListenerKind;
use meridian_auth::{Attempt, ClientIdentity, Credentials, LoginError};
use meridian_base::client_trace::TracedClient;
use meridian_base::limit_log::Limit;
use meridian_base::{memory, runtime};
use meridian_core::broker::{Broker, count_refused};
use meridian_core::decision::PublicationRefusal;
use meridian_core::geo::{FixOutcome, rejected};
use meridian_core::router::{Owner, RoutedMessage};
use meridian_core::shards::CommandRefusal;
use meridian_core::tenants::ClientTenant;
use meridian_geo_engine::{DecodeError, Fix, FixError, QuietZone};
use meridian_mqtt::packet::{MessageProperties, PublishProperties, QoS, Version};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use ring::hmac;
use ring::rand::SystemRandom;

use super::sender::DevicePublisher;
use crate::connection::{explained, log_refused};

/// Makes the tags of credentials.
pub(super) struct LoginKeys(pub(super) hmac::Key);

impl Default for LoginKeys {
    fn default() -> Self {
        let key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        LoginKeys(key.expect("the system gives random bytes"))
    }
}

/// See the module.
pub(super) struct IngestBackend {
    broker: Arc<Broker>,
    pub(super) login_keys: LoginKeys,
}

impl IngestBackend {
    pub(super) fn new(broker: Arc<Broker>) -> Self {
        IngestBackend {
            broker,
            login_keys: LoginKeys::default(),
        }
    }

    /// Time limit of a login.
    pub(super) fn connect_timeout(&self) -> Duration {
        self.broker.session_limits.connect_timeout
    }

    /// The longest keep alive of a client.
    pub(super) fn keep_alive_max(&self) -> Duration {
        Duration::from_secs(self.broker.session_limits.server_keep_alive_max_s.into())
    }

    /// Largest payload, bytes.
    pub(super) fn payload_bytes_max(&self) -> usize {
        self.broker.session_limits.max_packet as usize
    }

    /// Returns as soon as the process uses more memory than it may.
    pub(super) async fn memory_is_short(&self) {
        while !self.broker.memory.is_short() {
            tokio::time::sleep(memory::POLL_INTERVAL / 2).await;
        }
    }

    /// The wall clock, epoch milliseconds.
    pub(super) fn now_ms(&self) -> i64 {
        self.broker.dispatch.clocks.message_ms()
    }

    /// Rises with each change of users and access rules.
    pub(super) fn rules_generation(&self) -> u64 {
        self.broker.access.generation()
    }

    /// Proves the user of a client, as for a CONNECT.
    pub(super) async fn authenticate(
        &self,
        credentials: Credentials<'_>,
        client_id: &Text,
        (peer, listener): (SocketAddr, ListenerKind),
    ) -> Result<ClientIdentity, LoginError> {
        let attempt = Attempt {
            client_id,
            version: Version::V5,
            peer,
            listener: listener.name(),
            until: runtime::now() + self.connect_timeout(),
        };
        let identity = self.broker.auth.check(credentials, attempt).await?;
        // Users may have changed while the password was verified.
        if self.broker.auth.holds(&identity) {
            Ok(identity)
        } else {
            Err(LoginError::Changed)
        }
    }

    /// Logs refused credentials, with the client id and the user that the client has named.
    pub(super) fn log_refused(
        &self,
        (peer, listener): (SocketAddr, ListenerKind),
        (client_id, user): (&Text, Option<&Text>),
        error: &LoginError,
    ) {
        let names = (Some(client_id), user);
        let from = (peer, listener.name());
        let cause = explained(error.reason(), &error.to_string());
        log_refused(&self.broker, from, names, &cause);
    }

    /// The client id that a client gets if it asks for `asked`, which may be empty; `None` if its
    /// user may not have that one. The second id is the whole one, with the part of its tenant.
    pub(super) fn client_id(
        &self,
        asked: &Text,
        identity: &ClientIdentity,
    ) -> Option<(Text, Text)> {
        let asked = match self.broker.auth.client_id(asked, identity).ok()? {
            Some(bound) => bound,
            None if asked.is_empty() => self.broker.assign_client_id(),
            None => asked.clone(),
        };
        let client_id = match self.tenant_of(identity).zip(identity.user.as_deref()) {
            Some((own, user)) => self.broker.session_id(&own.tenant, user, &asked)?,
            None => asked.clone(),
        };
        let may_connect = self
            .broker
            .may_connect(&client_id, identity.user.as_deref());
        (may_connect && !self.belongs_to_another(&client_id, identity))
            .then_some((asked, client_id))
    }

    /// The tenant of a client.
    pub(super) fn tenant_of(&self, identity: &ClientIdentity) -> Option<ClientTenant> {
        self.broker.tenant_of(identity.user.as_deref())
    }

    /// Whether a message to `topic` keeps a tenant within its limit of devices.
    pub(super) async fn admits_device(
        &self,
        of_client: &ClientTenant,
        topic: &TopicName,
    ) -> Result<bool, CommandRefusal> {
        let is_admitted = self.broker.admits_device(&of_client.tenant, topic).await?;
        if !is_admitted {
            count_refused(PublicationRefusal::TooManyDevices);
        }
        Ok(is_admitted)
    }

    /// Tells the operator if the credentials of a client are bound to another id than `asked`.
    pub(super) fn log_binding(
        &self,
        from: (SocketAddr, ListenerKind),
        asked: &Text,
        identity: &ClientIdentity,
    ) {
        if let Err(error) = self.broker.auth.client_id(asked, identity) {
            self.log_refused(from, (asked, identity.user.as_ref()), &error);
        }
    }

    /// Whether a client id has a session of another user.
    pub(super) fn belongs_to_another(&self, client_id: &Text, identity: &ClientIdentity) -> bool {
        let user = identity.user.as_deref();
        self.broker.belongs_to_another(client_id, user)
    }

    /// The rights of a client.
    pub(super) fn rights(&self, client_id: &str, identity: &ClientIdentity) -> Arc<Rights> {
        let (user, own) = (identity.user.as_deref(), identity.rules.as_deref());
        self.broker.rights(client_id, user, own).0
    }

    /// Counts a message in the rate of a tenant. If that uses up the rate, the next one is refused.
    pub(super) fn take_tenant_rate(&self, of_client: &ClientTenant, message: &RoutedMessage) {
        let _ready = of_client.take_rate(&self.broker.tracking, message);
    }

    /// Counts a publication of `bytes` bytes. If the device or its user publishes too fast, the
    /// publication is not counted, and the time until the next one is returned.
    pub(super) fn take_rate(&self, sender: &DevicePublisher, bytes: usize) -> Result<(), Duration> {
        let user = sender.user.as_deref();
        let taken = self.broker.take_rate(&sender.counted_as, user, bytes);
        if taken.is_err() {
            let (address, listener) = sender.from;
            let subject = TracedClient {
                address,
                client_id: &sender.client_id,
                user: user.unwrap_or_default(),
            };
            let limit_log = &self.broker.limit_log;
            limit_log.refused(Limit::PublishRate, subject, listener.name());
        }
        taken
    }

    /// The region that a device id names, by `sharding.client_region`.
    pub(super) fn region_in(&self, device: &str) -> Option<String> {
        let map = self.broker.shards.map();
        map.client_region(device).map(str::to_owned)
    }

    /// The region and the device, if `topic` is an input of positions.
    pub(super) fn input<'a>(&self, topic: &'a TopicName) -> Option<(&'a str, &'a str)> {
        self.broker.tracking.geo.input(topic)
    }

    /// Whether the positions on `topic` have other fields than those of apps.
    pub(super) fn has_other_fields(&self, topic: &TopicName) -> bool {
        self.broker.tracking.geo.has_other_fields(topic)
    }

    /// A message of QoS 1.
    pub(super) fn message(
        &self,
        sender: &DevicePublisher,
        topic: TopicName,
        payload: Bytes,
        content_type: Option<Text>,
    ) -> RoutedMessage {
        let properties = content_type.map(|content_type| {
            Box::new(MessageProperties {
                content_type: Some(content_type),
                ..Default::default()
            })
        });
        // Only sinks need to know the user.
        let is_for_sinks = self.broker.tracking.sink_topics.wants(&topic);
        RoutedMessage {
            topic,
            payload,
            qos: QoS::AtLeastOnce,
            retain: false,
            properties: PublishProperties(properties),
            publisher: sender.client_id.clone(),
            owner: Owner {
                user: sender.user.clone().filter(|_| is_for_sinks),
                has_rules: false,
            },
            received_ms: self.now_ms(),
        }
    }

    /// Reads the fixes of a message to an input of positions.
    pub(super) fn fixes(
        &self,
        message: &RoutedMessage,
    ) -> Result<Vec<Result<Fix, FixError>>, DecodeError> {
        self.broker.tracking.geo.decode(message)
    }

    /// Reports a message without a readable fix that is not published, as the broker reports those
    /// of MQTT clients.
    pub(super) fn report_unreadable(
        &self,
        message: &RoutedMessage,
        (reason, detail): (&str, Option<&str>),
    ) {
        let Some((region, device)) = self.broker.tracking.geo.input(&message.topic) else {
            return;
        };
        metrics::counter!("meridian_positions_total", "result" => "rejected").increment(1);
        let dispatch = &self.broker.dispatch;
        if let Some(report) = rejected(region, device, None, reason, detail) {
            dispatch.everywhere(&report, None);
        }
        let key = self.broker.tracking.device_key(region, device);
        let explained = detail.map(|detail| format!("{reason}: {detail}"));
        let outcome = FixOutcome::Unreadable(explained.as_deref().unwrap_or(reason).into());
        dispatch
            .fix_history
            .note((&key, region), None, outcome, message.received_ms);
    }

    /// Publishes a message. Returns when it is replicated. These clients do not say whether they
    /// send a message again, so each may be a repetition.
    pub(super) async fn publish(
        &self,
        message: RoutedMessage,
        is_seldom: bool,
    ) -> Result<QuietZone, CommandRefusal> {
        let receipts = &self.broker.command_receipts;
        receipts.note_publication(&message.topic, &message.payload, message.received_ms);
        self.broker.publish_again(message, is_seldom).await
    }
}
