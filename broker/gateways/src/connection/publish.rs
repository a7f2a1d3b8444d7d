//! PUBLISH of the client. [`decide`] says what becomes of a publication.

use std::sync::Arc;

use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_core::broker::{Broker, count_refused};
use meridian_core::decision::{
    Decision, PublicationFacts, PublicationRefusal, PublicationTarget, decide,
};
use meridian_core::geo::{asked_hold_s, quiet_property};
use meridian_core::router::{Owner, RoutedMessage, ShardIndex, ShardMap};
use meridian_core::shards::{
    CommandRefusal, FixesItem, FixesWaiter, Proposal, Reserved, Shard, Waiter,
};
use meridian_core::spans;
use meridian_core::tracking::{RetainedTopics, may_need_parts};
use meridian_geo_engine::QuietZone;
use meridian_mqtt::packet::{PacketId, Publish, QoS};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{Matched, Session};
use meridian_mqtt::topic::TopicName;
use meridian_shard::log;

use super::burst::PublishBurst;
use super::crossing::PublishedDevice;
use super::devices::{ConnectionDevices, carrier};
use super::link::AcceptedClient;
use super::lookups::{Lookup, ShardFacts};
use super::published::PendingShards;
use super::read_limits::ConnectionRates;
use super::releases::UnreleasedPublications;
use super::scope::SessionScope;
use super::submission::{ShardSubmission, submit};
use super::traced::describe_publication;
use crate::frequency::PublishFrequency;

/// All that a connection remembers of the publications of its client.
#[derive(Default)]
pub(super) struct ClientPublications {
    /// Shards whose logs may still lack something that the client has published.
    pub(super) published: PendingShards,
    /// All shards that have ever been in `published`. Other nodes may lack their events longer.
    logged: PendingShards,
    pub(super) unreleased: UnreleasedPublications,
    /// Devices whose fixes the client has published.
    pub(super) devices: Option<Box<ConnectionDevices>>,
    /// Messages to feeds of which either the message or the positions are not in the log yet.
    pub(super) awaited: Vec<PacketId>,
    retained: Option<Box<RetainedTopics>>,
    frequency: PublishFrequency,
    pub(super) burst: PublishBurst,
}

impl ClientPublications {
    /// Answers a publication that is in the log. A message to a feed is answered the second time:
    /// when the message and the positions in it are there.
    pub(super) fn committed(&mut self, session: &mut Session, id: PacketId) {
        let mut awaited = self.awaited.iter();
        match awaited.position(|awaited| *awaited == id) {
            Some(at) => {
                self.awaited.swap_remove(at);
            }
            None => session.published(id, Ok(Matched::Some)),
        }
    }

    /// Notes that a publication goes to `shard`. Returns the name of this connection in the log, if
    /// the publication must not be applied after commands of a newer one.
    fn note(
        &mut self,
        link: &AcceptedClient,
        shard: &Shard,
        publication: &Publication,
    ) -> Option<log::Connection> {
        let now = runtime::now();
        let is_seldom = self.frequency.published(now);
        link.handle.set_publishes_seldom(is_seldom);
        if is_seldom {
            shard.ticks.count_publish(now);
        }
        let shard = shard.index;
        self.published.add(shard);
        self.logged.add(shard);
        let has_name = publication.once.is_some();
        if let Some(id) = publication.id.filter(|_| has_name) {
            self.unreleased.insert(id, shard);
        }
        // A late copy of a QoS 2 or retained message would undo later ones. A late copy of any
        // other message is only one delivery more.
        if !has_name && !publication.message.retain {
            return None;
        }
        link.connection_in_log()
    }
}

/// A publication on its way to its shard.
struct Publication {
    message: RoutedMessage,
    /// Its packet identifier, if the client expects an answer.
    id: Option<PacketId>,
    /// The client has sent it before, and the outcome of that is unknown.
    resend: bool,
    /// Its exactly-once id, if it needs one.
    once: Option<log::Once>,
    /// Reserved room among the user's retained messages.
    reserved: Option<Box<Reserved>>,
}

/// A publication about which nothing is decided yet.
pub(super) struct ReceivedPublication {
    publication: Publication,
    is_authorized: bool,
    is_for_sinks: bool,
    /// A bridge repeats the message, so its positions are not judged.
    is_repetition: bool,
}

/// Returns the exactly-once id of a QoS 2 publication of a persistent session. It contains the
/// packet identifier, so that a resend is recognised. Other publications have none.
fn once(link: &AcceptedClient, id: Option<PacketId>, qos: QoS) -> Option<log::Once> {
    if qos != QoS::ExactlyOnce || !link.handle.is_persistent() {
        return None;
    }
    let (id, logged) = (id?, link.logged?);
    Some(log::Once {
        client_id: link.client_id.as_str().to_owned(),
        epoch: logged.epoch.0,
        packet_id: u32::from(id.0.get()),
    })
}

/// A publication that has to wait.
pub(super) enum Later {
    /// Its region is just getting a shard of its own.
    Held(Publish),
    /// The decision about it needs facts that only other nodes have.
    Undecided(Box<ReceivedPublication>),
    /// The shard has no room for it. The map by which it was routed is kept until it is on its way:
    /// see [`meridian_core::router::CurrentMap::replace`].
    Full(Arc<ShardMap>, ShardSubmission),
}

/// Takes the publications of one client.
pub(super) struct Publishing<'a> {
    pub(super) scope: SessionScope<'a>,
    pub(super) publications: &'a mut ClientPublications,
    pub(super) rates: &'a mut ConnectionRates,
}

impl Publishing<'_> {
    /// Whether a publication may be a retained position that a bridge repeats.
    pub(super) fn may_repeat(&mut self, publish: &Publish) -> bool {
        publish.topic.as_ref().is_some_and(|topic| {
            publish.retain
                && self.scope.broker.tracking.reads(topic)
                && self.scope.context.rights.may_publish(topic)
                && self
                    .publications
                    .retained
                    .get_or_insert_default()
                    .may_repeat(topic, &publish.payload)
        })
    }

    /// Handles a publication if it can go at once. Returns it otherwise.
    pub(super) fn try_publish(&mut self, publish: Publish) -> Option<Later> {
        let map = self.scope.broker.shards.map();
        let is_held = |topic: &TopicName| map.holds(topic);
        if publish.topic.as_ref().is_some_and(is_held) {
            return Some(Later::Held(publish));
        }
        let received = self.receive(publish, false)?;
        let Some(of_shards) = self.look_up(&received) else {
            return Some(Later::Undecided(Box::new(received)));
        };
        let submission = self.publish(received, of_shards, &map)?;
        Some(Later::Full(map, submission.try_submit(self.scope.broker)?))
    }

    /// Handles a delayed publication as soon as it can go.
    pub(super) async fn publish_later(mut self, later: Later) {
        match later {
            Later::Full(map, submission) => submit_by(self.scope.broker, map, submission).await,
            Later::Held(publish) => {
                self.publish_waiting(publish, false).await;
            }
            Later::Undecided(received) => {
                self.publish_with_questions(*received).await;
            }
        }
    }

    /// Handles a publication as soon as it can go. Returns false if the connection ends, because a
    /// shard has not answered.
    pub(super) async fn publish_waiting(&mut self, publish: Publish, is_repetition: bool) -> bool {
        let broker = self.scope.broker;
        let map = match &publish.topic {
            Some(topic) => broker.shards.map_without_hold(topic).await,
            None => return true,
        };
        let Some(received) = self.receive(publish, is_repetition) else {
            return true;
        };
        let Some(of_shards) = self.look_up(&received) else {
            drop(map);
            return Box::pin(self.publish_with_questions(received)).await;
        };
        if let Some(submission) = self.publish(received, of_shards, &map) {
            submit_by(broker, map, submission).await;
        }
        true
    }

    /// Does the same for a publication about which other nodes must be asked.
    async fn publish_with_questions(&mut self, received: ReceivedPublication) -> bool {
        let (broker, topic) = (self.scope.broker, &received.publication.message.topic);
        // The facts must belong to the map by which the publication is routed.
        let map = broker.shards.map_without_hold(topic).await;
        let lookup = lookup(&self.scope, &received.publication);
        let Ok(of_shards) = lookup.ask().await else {
            self.scope.disconnect_unavailable();
            return false;
        };
        if let Some(submission) = self.publish(received, of_shards, &map) {
            submit_by(broker, map, submission).await;
        }
        true
    }

    /// Counts and traces a publication, and checks the rights of its client.
    fn receive(
        &mut self,
        mut publish: Publish,
        is_repetition: bool,
    ) -> Option<ReceivedPublication> {
        let begun = spans::begin();
        let (broker, link) = (self.scope.broker, self.scope.link);
        let topic = publish.topic.take()?;
        broker.counters.received(publish.qos, publish.payload.len());
        let (context, content) = (self.scope.context, (&topic, &*publish.payload));
        let is_authorized = context.may_publish(&link.client_id, content, &publish.properties);
        let is_for_sinks = broker.tracking.sink_topics.wants(&topic);
        let (id, resend) = (publish.packet_id, publish.dup);
        let once = once(link, id, publish.qos);
        let message = self.outgoing(topic, publish, is_for_sinks);
        if let Some(id) = id
            && asked_hold_s(&message).is_some()
            && broker.tracking.reads(&message.topic)
        {
            // Without any answer, the device would take this for a broker that knows no holds.
            self.scope
                .session
                .annotate(id, quiet_property(QuietZone::default()));
        }
        let tracer = self.scope.tracer();
        tracer.trace("publish", || describe_publication(&message));
        spans::end(begun, spans::RECEIVE, &message);
        let publication = Publication {
            message,
            id,
            resend,
            once,
            reserved: None,
        };
        Some(ReceivedPublication {
            publication,
            is_authorized,
            is_for_sinks,
            is_repetition,
        })
    }

    /// The facts that the shards have about a publication; `None` if other nodes must be asked.
    fn look_up(&self, received: &ReceivedPublication) -> Option<ShardFacts> {
        match received.is_authorized {
            true => lookup(&self.scope, &received.publication).at_once(),
            false => Some(ShardFacts::unneeded()),
        }
    }

    /// Handles a publication. Returns the submission for its shard, if it needs one.
    fn publish(
        &mut self,
        received: ReceivedPublication,
        of_shards: ShardFacts,
        map: &ShardMap,
    ) -> Option<ShardSubmission> {
        let (broker, context) = (self.scope.broker, self.scope.context);
        let (mut publication, is_for_sinks) = (received.publication, received.is_for_sinks);
        let is_over_quota = of_shards.reservation.is_err();
        publication.reserved = of_shards.reservation.unwrap_or_default();
        let (message, id) = (&publication.message, publication.id);
        let facts = PublicationFacts {
            is_authorized: received.is_authorized,
            is_over_quota,
            input: broker
                .tracking
                .geo
                .input(&message.topic)
                .filter(|_| !received.is_repetition),
            qos: message.qos,
            retain: message.retain,
            is_for_sinks,
            is_resent: publication.resend && id.is_some(),
        };
        if let Err(refusal) = self.count(message, &facts, of_shards.admits_device) {
            self.refuse_publication(&publication, refusal);
            return None;
        }
        let holders = &of_shards.holders;
        let decision = decide(&facts, || self.destination(map, &message.topic, holders));
        if let Some(of_client) = &context.tenant
            && let Decision::Deliver | Decision::Log(_) | Decision::Judge { .. } = decision
        {
            of_client.meter.received(message.payload.len());
        }
        match decision {
            Decision::Refuse(refusal) => self.refuse_publication(&publication, refusal),
            Decision::SendAgain => self.scope.disconnect_unavailable(),
            Decision::Deliver => {
                let behind = self.publications.logged.of_topic(map, &message.topic);
                broker.deliver_without_log(message, is_for_sinks, behind);
            }
            Decision::AlreadyKnown { shard, holder } => self.already_known(id, shard, holder),
            Decision::Log(shard) => return self.submission(shard, publication, None),
            Decision::Judge {
                shard,
                region,
                device,
            } => {
                let device = self.locate(shard, region, device);
                return self.submission(shard, publication, Some(device));
            }
        }
        None
    }

    /// Counts a publication in the rates of its device and its tenant, and as the answer to a
    /// command. Refuses it if the tenant may have no further device.
    fn count(
        &mut self,
        message: &RoutedMessage,
        facts: &PublicationFacts<'_>,
        admits_device: bool,
    ) -> Result<(), PublicationRefusal> {
        let (broker, tenant) = (self.scope.broker, self.scope.context.tenant.as_ref());
        if let Some(of_client) = tenant {
            self.rates
                .throttle
                .wait_until(of_client.take_rate(&broker.tracking, message));
        }
        // A client that may not publish for a device must not use up the rate of that device.
        if !facts.is_authorized {
            return Ok(());
        }
        if !admits_device {
            return Err(PublicationRefusal::TooManyDevices);
        }
        if let Some((_, device)) = facts.input {
            self.rates.published_about(device, tenant, broker);
        }
        let receipts = &broker.command_receipts;
        receipts.note_publication(&message.topic, &message.payload, message.received_ms);
        Ok(())
    }

    /// Looks up where the state of a device is, and notes that fixes of the device go to `shard`.
    pub(super) fn locate(
        &mut self,
        shard: ShardIndex,
        region: &str,
        device: &str,
    ) -> PublishedDevice {
        let devices = self.publications.devices.get_or_insert_default();
        PublishedDevice::locate(devices, self.scope.broker, shard, region, device)
    }

    /// Answers a resent publication that the shard `holder` knows. Its topic belongs to `shard`.
    fn already_known(&mut self, id: Option<PacketId>, shard: ShardIndex, holder: ShardIndex) {
        self.publications.published.add(shard);
        if let Some(id) = id {
            self.publications.unreleased.insert(id, holder);
            self.publications.committed(self.scope.session, id);
        }
    }

    /// Returns the message as subscribers get it. `is_for_sinks`: sinks get it, too, and with its
    /// user.
    pub(super) fn outgoing(
        &self,
        topic: TopicName,
        publish: Publish,
        is_for_sinks: bool,
    ) -> RoutedMessage {
        RoutedMessage {
            topic,
            payload: publish.payload,
            qos: publish.qos,
            retain: publish.retain,
            properties: publish.properties,
            publisher: self.scope.link.client_id.clone(),
            owner: if publish.retain || is_for_sinks {
                self.scope.context.owner()
            } else {
                Owner::default()
            },
            received_ms: self.scope.broker.dispatch.clocks.message_ms(),
        }
    }

    /// Looks up the shard of a publication, and what may prevent the shard from taking it.
    /// `holders`: the shards that have it from an earlier attempt.
    fn destination(
        &self,
        map: &ShardMap,
        topic: &TopicName,
        holders: &[ShardIndex],
    ) -> PublicationTarget {
        let (shards, link) = (&self.scope.broker.shards, self.scope.link);
        let shard = map.of_topic(topic);
        let gate = &shards.get(shard).gate;
        // If the region has got a shard of its own since the first attempt, the earlier shard may
        // know a resent publication.
        let holder = holders.iter().copied().find(|holder| *holder != shard);
        PublicationTarget {
            follows_refused: link.handle.is_refused(link.connection),
            is_refusing: self.scope.session.is_refusing(),
            holder,
            ..PublicationTarget::new(shard, gate, map.holds(topic))
        }
    }

    /// Returns the submission of a publication for its shard. `device`: the device, if the
    /// publication has fixes. They are judged at once if this node leads the shard, and then may
    /// need no log.
    fn submission(
        &mut self,
        index: ShardIndex,
        publication: Publication,
        device: Option<PublishedDevice>,
    ) -> Option<ShardSubmission> {
        let link = self.scope.link;
        let shard = self.scope.broker.shards.get(index);
        let connection = self.publications.note(link, shard, &publication);
        let Publication {
            message,
            id,
            resend,
            once,
            reserved,
        } = publication;
        let (command, device) = if let Some(device) = device {
            let item = FixesItem {
                message,
                once,
                resend,
                connection: connection.clone(),
                carrier: carrier(self.scope.broker, link.connection),
                part: None,
                presumes_home: device.presumes_home,
                may_wait: false,
            };
            let is_direct = shard.judges_here(&device.key)
                && !may_need_parts(&item.message)
                && asked_hold_s(&item.message).is_none()
                && (self.scope.broker.is_alone || !shard.has_backlog());
            if device.crossing.is_some() || device.presumes_home || !is_direct {
                let waiter = fixes_waiter(link, id);
                let mut submission = ShardSubmission::of_fixes(index, device, item, waiter);
                submission.join(&mut self.publications.burst);
                return Some(submission);
            }
            let sender = id.map(|_| (&*link.handle, link.connection));
            let Some(to_log) = self.scope.broker.tracking.judge(index, item, sender) else {
                if let Some(id) = id {
                    self.scope.session.published(id, Ok(Matched::Some));
                }
                return None;
            };
            to_log
        } else {
            (message.to_command(once), None)
        };
        let waiter = Waiter::Publisher {
            session: link.handle.clone(),
            connection: link.connection,
            id,
            device,
            reserved,
            resend,
        };
        // For fixes, it is known only here that the log needs them.
        if !shard.gate.takes_publications() {
            count_refused(PublicationRefusal::DiskFull);
            waiter.answer(Err(CommandRefusal::Unavailable), &shard.admission);
            return None;
        }
        let proposal = Proposal {
            command,
            connection,
            waiter,
        };
        Some(ShardSubmission::Command(index, Box::new(proposal)))
    }

    /// Drops a publication, and tells the client if it expects an answer.
    fn refuse_publication(&mut self, publication: &Publication, refusal: PublicationRefusal) {
        let Publication { message, id, .. } = publication;
        let tracer = self.scope.tracer();
        tracer.trace_refusal(message, refusal);
        count_refused(refusal);
        let (client, topic) = (&message.publisher, &message.topic);
        let reason = match refusal {
            PublicationRefusal::NotAuthorized => {
                tracing::debug!(%client, %topic, "Publication refused: not authorized");
                ReasonCode::NotAuthorized
            }
            PublicationRefusal::OverQuota if self.scope.broker.memory.is_short() => {
                tracer.refused_by(Limit::Memory);
                return self.refuse_for_lack_of_room(publication);
            }
            PublicationRefusal::OverQuota => {
                tracer.refused_by(Limit::Retained);
                tracing::debug!(
                    %client,
                    %topic,
                    "Publication refused: the user has reached the limit of retained messages"
                );
                ReasonCode::QuotaExceeded
            }
            PublicationRefusal::TooManyDevices => {
                tracing::debug!(%client, %topic, "Publication refused: the tenant has reached its limit of devices");
                ReasonCode::QuotaExceeded
            }
            PublicationRefusal::DiskFull => return self.refuse_for_lack_of_room(publication),
            PublicationRefusal::DiskFullForResent => return self.scope.disconnect_for_resend(),
        };
        if let Some(id) = id {
            self.scope.session.published(*id, Err(reason));
        }
    }

    /// Refuses a publication while the disk or the memory is full. A device must keep its position.
    /// Other clients stay connected if no node has room, so that they still receive.
    fn refuse_for_lack_of_room(&mut self, publication: &Publication) {
        let (Some(id), broker) = (publication.id, self.scope.broker) else {
            return;
        };
        if broker.references.lacks_disk() || broker.tracking.reads(&publication.message.topic) {
            self.scope.disconnect_for_resend();
        } else {
            self.scope.session.unavailable(id);
        }
    }
}

fn lookup<'a>(scope: &SessionScope<'a>, publication: &'a Publication) -> Lookup<'a> {
    let context = scope.context;
    Lookup {
        broker: scope.broker,
        tenant: context.tenant.as_ref().map(|of_client| &*of_client.tenant),
        message: &publication.message,
        resent: publication.once.as_ref().filter(|_| publication.resend),
    }
}

/// Submits a publication that was routed by `map`. Parts of a large message are routed again.
pub(super) async fn submit_by(broker: &Broker, map: Arc<ShardMap>, submission: ShardSubmission) {
    let map = (!submission.may_need_parts()).then_some(map);
    submit(broker, Some(submission)).await;
    drop(map);
}

/// Returns the receiver of the outcome of fixes: the connection, if its client expects an answer.
fn fixes_waiter(link: &AcceptedClient, id: Option<PacketId>) -> FixesWaiter {
    id.map_or(FixesWaiter::None, |id| FixesWaiter::Publisher {
        session: link.handle.clone(),
        connection: link.connection,
        id,
    })
}
