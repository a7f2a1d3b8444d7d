//! The parts of a node that one client's connection may use.
//!
//! `listener ─► connection ─► **broker** ─► shards, delivery, tracking`.

mod session_region;

use std::sync::Arc;
use std::time::Duration;

use meridian_access::{Access, ChangedTenants, OwnRules, RequestedTopic, Rights, RuleClient};
use meridian_auth::{Authenticator, Tenant};
use meridian_base::client_trace::ClientTraces;
use meridian_base::clock::wall_ms;
use meridian_base::counters::Counters;
use meridian_base::device_rates::DeviceRates;
use meridian_base::limit_log::LimitLog;
use meridian_base::log_pace::LogPace;
use meridian_base::memory::Memory;
use meridian_base::runtime;
use meridian_base::throttle::{SharedRates, try_take};
use meridian_geo_engine::QuietZone;
use meridian_mqtt::session::SessionLimits;
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use meridian_proto::NodeId;
use meridian_shard::Reply;
use meridian_thread_safe::ThreadSafe;

use crate::areas::Areas;
use crate::command_receipts::CommandReceipts;
use crate::decision::{Decision, PublicationFacts, PublicationRefusal, PublicationTarget, decide};
use crate::delivery::{Dispatch, Following};
use crate::goodbyes::Goodbyes;
use crate::limits::LimitsConfig;
use crate::references::References;
use crate::rights_rechecks::RightsRechecks;
use crate::router::{RoutedMessage, ShardIndex, text};
use crate::session::{ConnectionId, ConnectionIds, Registry};
use crate::shards::{CommandRefusal, FixesItem, RetainedQuota, Shards};
use crate::sys::SysTopics;
use crate::tenant_usage::TenantUsage;
use crate::tenants::{self, ClientTenant, TenantRates};
use crate::tick_poller::TickPoller;
use crate::tracking::{DeviceHome, ImportWatch, Tracking};

/// See the module.
#[derive(ThreadSafe)]
pub struct Broker {
    /// Number of the node.
    pub id: NodeId,
    /// Number of this run of the node.
    pub boot: u64,
    /// Whether the node is a cluster of one that no other node can join.
    pub is_alone: bool,
    /// The shards of the node.
    pub shards: Arc<Shards>,
    /// Live delivery.
    pub dispatch: Arc<Dispatch>,
    /// Serves subscribers from the shards without a replica.
    pub following: Arc<Following>,
    /// The sessions that the node knows.
    pub registry: Arc<Registry>,
    /// Geo-subscriptions.
    pub areas: Arc<Areas>,
    /// The fixes of devices.
    pub tracking: Arc<Tracking>,
    /// Reports of devices that have sent DISCONNECT.
    pub goodbyes: Goodbyes,
    /// Watches the sockets of devices while the node ticks.
    pub tick_poller: TickPoller,
    /// The nodes that clients may use instead of this one.
    pub references: Arc<References>,
    /// The keys of `[limits]`.
    pub limits: LimitsConfig,
    /// Those of them that the MQTT session applies.
    pub session_limits: Arc<SessionLimits>,
    /// Authentication of clients.
    pub auth: Authenticator,
    /// Topics to which clients may publish and subscribe.
    pub access: Arc<Access>,
    /// Wakes idle connections when their rights may have changed.
    pub rights_rechecks: RightsRechecks,
    /// `$SYS`.
    pub sys: Arc<SysTopics>,
    /// Counters of the message path.
    pub counters: Arc<Counters>,
    /// Publish rates of each client.
    pub client_rates: SharedRates,
    /// Publish rates of each user, over all its clients on this node.
    pub user_rates: SharedRates,
    /// Publish rates of each device, over all protocols and nodes.
    pub device_rates: Arc<DeviceRates>,
    /// Limits how often refused clients are logged.
    pub refusals: LogPace,
    /// The same for connections that end before their client has named itself. Scanners of ports
    /// cause many of them, which must not hide refused clients.
    pub failed_handshakes: LogPace,
    /// Reports refusals by limits.
    pub limit_log: LimitLog,
    /// Number of retained messages that each user may have.
    pub retained_quota: Arc<RetainedQuota>,
    /// Memory use of the process.
    pub memory: Arc<Memory>,
    /// Gives the connections their ids.
    pub connection_ids: ConnectionIds,
    /// Traces of clients, for operators.
    pub client_traces: Arc<ClientTraces>,
    /// Signs that commands have reached their devices.
    pub command_receipts: CommandReceipts,
    /// Publish rates of each tenant, over all its clients on this node.
    pub tenant_rates: TenantRates,
    /// Connections, messages and devices of each tenant.
    pub tenant_usage: TenantUsage,
}

/// Whether the positions in a message are judged.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Novelty {
    /// See [`Broker::publish`].
    New,
    /// See [`Broker::publish_again`].
    MaybeResent,
    /// See [`Broker::publish_repetition`].
    Repetition,
}

impl Broker {
    /// The rights of a client, and the generation of the rules that grant them.
    #[must_use]
    pub fn rights(
        &self,
        client_id: &str,
        user: Option<&str>,
        own: Option<&OwnRules>,
    ) -> (Arc<Rights>, u64) {
        self.access.rights(RuleClient {
            id: client_id,
            user,
            region: self.shards.map().client_region(client_id),
            own,
        })
    }

    /// The tenant of a proved user.
    #[must_use]
    pub fn tenant_of(&self, user: Option<&str>) -> Option<ClientTenant> {
        let tenant = self.auth.cluster().tenant_of_user(user?)?;
        Some(self.tenant_rates.join(tenant, &self.tenant_usage))
    }

    /// See [`tenants::session_id`].
    #[must_use]
    pub fn session_id(&self, tenant: &Tenant, user: &str, asked: &Text) -> Option<Text> {
        let owner_of = |client_id: &str| self.session_owner(client_id);
        tenants::session_id(self.auth.cluster(), (tenant, user), asked, owner_of)
    }

    /// The user of the session with this client id; empty if the session has none.
    #[must_use]
    pub fn session_owner(&self, client_id: &str) -> Option<String> {
        let known = self.registry.get(client_id);
        if let Some(owner) = known.as_ref().and_then(|session| session.owner.get()) {
            return Some(owner.to_string());
        }
        let home = self.shards.get(self.shards.home_of(client_id));
        home.session_heading(client_id).map(|session| session.owner)
    }

    /// See [`tenants::try_admit_device`].
    #[must_use]
    pub fn try_admit_device(&self, tenant: &Tenant, topic: &TopicName) -> Option<bool> {
        tenants::try_admit_device(&self.tracking, &self.tenant_usage, tenant, topic)
    }

    /// See [`tenants::admits_device`].
    pub async fn admits_device(
        &self,
        tenant: &Tenant,
        topic: &TopicName,
    ) -> Result<bool, CommandRefusal> {
        tenants::admits_device(&self.tracking, &self.tenant_usage, tenant, topic).await
    }

    /// See [`tenants::allowed_reports`].
    pub async fn reports(
        &self,
        message: &RoutedMessage,
    ) -> Result<Vec<RoutedMessage>, CommandRefusal> {
        let accounts = self.auth.cluster();
        tenants::allowed_reports(accounts, &self.tracking, &self.tenant_usage, message).await
    }

    /// Whether `user` may connect as `client_id`: the id is of no other tenant, and the access
    /// rules allow it.
    #[must_use]
    pub fn may_connect(&self, client_id: &str, user: Option<&str>) -> bool {
        let accounts = self.auth.cluster();
        let mut short_id = client_id;
        if let Some(owner) = accounts.tenant_of_id(client_id) {
            let tenant = user.and_then(|user| accounts.tenant_of_user(user));
            if tenant.is_none_or(|tenant| tenant.name != owner.name) {
                return false;
            }
            short_id = owner.short_id(client_id);
        }
        let client = RuleClient {
            id: client_id,
            user,
            region: None,
            own: None,
        };
        is_assigned_client_id(short_id) || self.access.may_connect(client)
    }

    /// Whether the client id has a session of another user than `user`. No other user may have that
    /// client id.
    #[must_use]
    pub fn belongs_to_another(&self, client_id: &str, user: Option<&str>) -> bool {
        let is_other = |owner: &str| !owner.is_empty() && Some(owner) != user;
        let known = self.registry.get(client_id);
        let owner = known.as_ref().and_then(|session| session.owner.get());
        if owner.is_some_and(|owner| is_other(owner)) {
            return true;
        }
        let home = self.shards.get(self.shards.home_of(client_id));
        home.session_heading(client_id)
            .is_some_and(|session| is_other(&session.owner))
    }

    /// Says why the client may not have `wanted`, with the access rule that decides.
    #[must_use]
    pub fn why_refused(
        &self,
        client_id: &str,
        user: Option<&str>,
        own: Option<&OwnRules>,
        wanted: RequestedTopic<'_>,
    ) -> String {
        let client = RuleClient {
            id: client_id,
            user,
            region: self.shards.map().client_region(client_id),
            own,
        };
        self.access.why_refused(client, wanted)
    }

    /// The topic below which a client may receive responses, with its `rights`.
    #[must_use]
    pub fn response_topic(
        &self,
        client_id: &str,
        user: Option<&str>,
        rights: &Rights,
    ) -> Option<TopicName> {
        let client = RuleClient {
            id: client_id,
            user,
            region: self.shards.map().client_region(client_id),
            own: None,
        };
        self.access.response_topic(client, rights)
    }

    /// Rules or users have changed: all connections check their rights again.
    pub fn rights_changed(&self) {
        self.access.changed();
        self.ask_again();
    }

    /// The same for the connections of some tenants. Waking all others would cost as much as a
    /// position of each, and one tenant can change its rules several times a second.
    pub fn rights_of_tenants_changed(&self, tenants: &ChangedTenants) {
        self.access.changed();
        self.rights_rechecks.request(tenants.clone());
    }

    /// Certificates may have become invalid: all connections check theirs again.
    pub fn ask_again(&self) {
        self.rights_rechecks.request([None].into());
    }

    /// Returns the id of a new connection.
    #[must_use]
    pub fn assign_connection_id(&self) -> ConnectionId {
        self.connection_ids.assign()
    }

    /// A new, unique identifier for a client that has sent none.
    #[must_use]
    pub fn assign_client_id(&self) -> Text {
        let moment = u128::from(self.assign_connection_id().get()) | (u128::from(self.id.0) << 112);
        let wall = u128::from(wall_ms().unsigned_abs());
        assigned_client_id(moment | (wall << 40))
    }

    /// Counts a publication of `bytes` bytes about `device`, which may also be the id of a client
    /// that sends about no device. This is the limit for all protocols whose clients can be told to
    /// send again later. If the device or its user publishes too fast, the publication is not
    /// counted, and must not be accepted.
    ///
    /// # Errors
    /// The time until the next publication may be accepted.
    pub fn take_rate(
        &self,
        device: &str,
        user: Option<&str>,
        bytes: usize,
    ) -> Result<(), Duration> {
        let now = runtime::now();
        let of_client = self.client_rates.share_of(device, now);
        let of_user = user.and_then(|user| self.user_rates.share_of(user, now));
        let shares: Vec<_> = of_client.into_iter().chain(of_user).collect();
        let of_device = self.device_rates.ready(device, now);
        let taken = of_device.map_or(Ok(()), Err);
        let taken = taken.and_then(|()| try_take(&shares, bytes as u64, now));
        match taken {
            Ok(()) => {
                self.device_rates.take(device, now);
                Ok(())
            }
            Err(ready) => {
                metrics::counter!("meridian_publish_refused_total").increment(1);
                Err(ready.saturating_duration_since(now))
            }
        }
    }

    /// Publishes a message of the broker itself or of the HTTP API. Returns when the message is
    /// durable, if it must be.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn publish(&self, message: RoutedMessage) -> Result<(), CommandRefusal> {
        (self
            .publish_with_reports(message, Novelty::New, false)
            .await)
            .map(drop)
    }

    /// Does the same as [`Broker::publish`] for a message that may have been published before, so
    /// fixes that their device has sent already are duplicates. Returns the answer for a device
    /// that asks to keep its positions. `may_wait`: the fixes may wait for the batch tick, as those
    /// of a client that publishes seldom do.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn publish_again(
        &self,
        message: RoutedMessage,
        may_wait: bool,
    ) -> Result<QuietZone, CommandRefusal> {
        self.publish_with_reports(message, Novelty::MaybeResent, may_wait)
            .await
    }

    async fn publish_with_reports(
        &self,
        message: RoutedMessage,
        novelty: Novelty,
        may_wait: bool,
    ) -> Result<QuietZone, CommandRefusal> {
        let reports = match self.tracking.geo.is_feed(&message.topic) {
            true => self.reports(&message).await?,
            false => Vec::new(),
        };
        let quiet = self.publish_one(message, novelty, may_wait).await?;
        // The waits of many reports would add up.
        let may_wait = may_wait && reports.len() == 1;
        for report in reports {
            self.publish_one(report, novelty, may_wait).await?;
        }
        self.confirm_stored().map(|()| quiet)
    }

    /// Publishes a retained message that another broker repeats. Its positions are not judged.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn publish_repetition(&self, message: RoutedMessage) -> Result<(), CommandRefusal> {
        self.publish_one(message, Novelty::Repetition, false)
            .await?;
        self.confirm_stored()
    }

    /// The flush of a message may have been the first one to a lost directory.
    fn confirm_stored(&self) -> Result<(), CommandRefusal> {
        if self.references.space.is_lost() {
            return Err(CommandRefusal::Unknown);
        }
        Ok(())
    }

    /// Carries out [`Decision::Deliver`]. `is_for_sinks`: the message is lost for sinks.
    /// `behind`: the shard of its topic, if that may have earlier messages of its publisher.
    pub fn deliver_without_log(
        &self,
        message: &RoutedMessage,
        is_for_sinks: bool,
        behind: Option<ShardIndex>,
    ) {
        if is_for_sinks {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "not_logged")
                .increment(1);
        }
        match behind.filter(|_| !self.is_alone) {
            Some(shard) => (self.tracking).send_behind_events(self.shards.get(shard), message),
            None => self.dispatch.everywhere(message, None),
        }
    }

    #[runtime::boxed_future]
    async fn publish_one(
        &self,
        message: RoutedMessage,
        novelty: Novelty,
        may_wait: bool,
    ) -> Result<QuietZone, CommandRefusal> {
        let resend = novelty != Novelty::New;
        let map = self.shards.map_without_hold(&message.topic).await;
        let facts = PublicationFacts {
            // The callers check the rights. Only operators retain messages, and without a quota.
            is_authorized: true,
            is_over_quota: false,
            input: self
                .tracking
                .geo
                .input(&message.topic)
                .filter(|_| novelty != Novelty::Repetition),
            qos: message.qos,
            retain: message.retain,
            is_for_sinks: self.tracking.sink_topics.wants(&message.topic),
            is_resent: resend,
        };
        let decision = decide(&facts, || {
            let shard = self.shards.get(map.of_topic(&message.topic));
            PublicationTarget::new(shard.index, &shard.gate, map.holds(&message.topic))
        });
        // The region may move on while the message is proposed: a message that comes too late for
        // one shard is sent to the next one, below.
        drop(map);
        match decision {
            Decision::Refuse(refusal) => {
                count_refused(refusal);
                Err(CommandRefusal::Unavailable)
            }
            Decision::SendAgain => Err(CommandRefusal::Unavailable),
            Decision::Deliver => {
                let shard = self.shards.map().of_topic(&message.topic);
                self.deliver_without_log(&message, facts.is_for_sinks, Some(shard));
                Ok(QuietZone::default())
            }
            Decision::AlreadyKnown { .. } => Ok(QuietZone::default()),
            Decision::Log(shard) => {
                let command = message.to_command(None);
                if let Reply::Moved(_) = self.shards.get(shard).propose(command).await? {
                    // The region is just moving to a shard of its own.
                    self.publish_to_next(&message).await?;
                }
                Ok(QuietZone::default())
            }
            Decision::Judge {
                shard,
                region,
                device,
            } => {
                let (device, presumes_home) = self.bring_device(shard, region, device).await?;
                let item = FixesItem {
                    message,
                    once: None,
                    resend,
                    connection: None,
                    carrier: None,
                    part: None,
                    presumes_home,
                    may_wait,
                };
                self.tracking.publish_fixes(shard, device, item).await
            }
        }
    }

    /// Moves the state of a device to `shard`, unless it is there. Returns the key of the device,
    /// and the value of [`FixesItem::presumes_home`].
    async fn bring_device(
        &self,
        shard: ShardIndex,
        region: &str,
        device: &str,
    ) -> Result<(String, bool), CommandRefusal> {
        let tracking = &self.tracking;
        let key = tracking.device_key(region, device);
        let home = tracking.home(self.shards.get(shard), region, device);
        let presumes_home = match home != DeviceHome::Unknown && tracking.is_newest_in(shard, &key)
        {
            true => home == DeviceHome::Presumed,
            false => (tracking.bring_for_fixes(&key, region, shard).await?).presumes_home,
        };
        Ok((key.into_owned(), presumes_home))
    }

    /// Proposes the message to the shard to which its region moves, and waits for that shard.
    async fn publish_to_next(&self, message: &RoutedMessage) -> Result<Reply, CommandRefusal> {
        let mut import = ImportWatch::begin(&self.shards);
        loop {
            let next = self.shards.map().next_of_topic(&message.topic);
            match self
                .shards
                .get(next)
                .propose(message.to_command(None))
                .await
            {
                Ok(Reply::Moved(_)) => {}
                done => return done,
            }
            if !import.until_next_map().await {
                return Err(CommandRefusal::Moved);
            }
        }
    }
}

/// Counts a publication that is refused.
pub fn count_refused(refusal: PublicationRefusal) {
    metrics::counter!("meridian_messages_dropped_total", "reason" => refusal.label()).increment(1);
}

/// An identifier for a client that brought none [MQTT-3.1.3-6].
fn assigned_client_id(number: u128) -> Text {
    text(&format!("auto-{number:032x}")).unwrap_or_else(|| Text::from_static("auto"))
}

/// Whether `client_id` is one that [`assigned_client_id`] makes: it names the client that it was
/// given to, and no device.
fn is_assigned_client_id(client_id: &str) -> bool {
    let number = client_id.strip_prefix("auto-");
    number.is_some_and(|number| {
        number.len() == 32 && number.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}
