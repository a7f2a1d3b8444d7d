//! PUBLISH and PUBREL of the client. [`decide`] says what becomes of a publication.

use std::sync::Arc;

use meridian_mqtt::packet::{PacketId, Publish, QoS};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Matched;
use meridian_mqtt::topic::TopicName;
use meridian_shard::log;

use super::crossing::{Crossing, PublishedDevice};
use super::devices::carrier;
use super::releases::{Search, holder};
use super::traced::describe_publication;
use super::{Connection, Link, Stream, submit};
use meridian_base::limit_log::Limit;
use meridian_core::bridge_state;
use meridian_core::broker::count_refused;
use meridian_core::decision::{
    Decision, PublicationFacts, PublicationRefusal, PublicationTarget, decide,
};
use meridian_core::router::{Outgoing, Owner, ShardIndex, ShardMap};
use meridian_core::shards::{
    FixesItem, FixesPublish, FixesWaiter, Proposal, Refused, Reserved, Waiter,
};
use meridian_core::spans;
use meridian_core::tracking::may_need_parts;

/// Something to be written to a shard's log.
pub(super) enum Submission {
    Command(ShardIndex, Box<Proposal>),
    /// Fixes for the shard's leader to judge.
    Fixes(ShardIndex, Box<FixesPublish>),
    /// Fixes that first wait for the device's state to arrive in the shard.
    Crossing(ShardIndex, Box<Crossing>),
}

impl Submission {
    /// Whether it may go to its shard in parts, which are routed one by one.
    pub(super) fn may_need_parts(&self) -> bool {
        match self {
            Submission::Command(..) => false,
            Submission::Fixes(_, fixes) => may_need_parts(&fixes.item.message),
            Submission::Crossing(_, crossing) => may_need_parts(&crossing.fixes.item.message),
        }
    }
}

/// The shards that have publications of a connection whose effect may still be to come. The
/// client's next request must find them in effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Published {
    #[default]
    Nowhere,
    To(ShardIndex),
    /// Only one shard is remembered, so that an idle connection holds no list.
    ToSeveral,
}

impl Published {
    pub(super) fn add(&mut self, shard: ShardIndex) {
        *self = match *self {
            Published::Nowhere => Published::To(shard),
            Published::To(before) if before == shard => Published::To(shard),
            Published::To(_) | Published::ToSeveral => Published::ToSeveral,
        };
    }

    /// Whether publications may still be on their way to `shard`.
    pub(super) fn may_include(self, shard: ShardIndex) -> bool {
        match self {
            Published::Nowhere => false,
            Published::To(one) => one == shard,
            Published::ToSeveral => true,
        }
    }
}

/// A publication on its way to its shard.
struct Publication {
    message: Outgoing,
    /// Its packet identifier, if the client expects an answer.
    id: Option<PacketId>,
    /// The client has sent it before, and the outcome of that is unknown.
    resend: bool,
    /// Its exactly-once id, if it needs one.
    once: Option<log::Once>,
    /// Reserved room among the user's retained messages.
    reserved: Option<Box<Reserved>>,
}

impl Link {
    /// Returns the exactly-once id of a QoS 2 publication of a persistent session. It contains the
    /// packet identifier, so that a resend is recognised. Other publications have none.
    fn once(&self, id: Option<PacketId>, qos: QoS) -> Option<log::Once> {
        if qos != QoS::ExactlyOnce || !self.handle.is_persistent() {
            return None;
        }
        let (id, logged) = (id?, self.logged?);
        Some(log::Once {
            client_id: self.client_id.as_str().to_owned(),
            epoch: logged.epoch.0,
            packet_id: u32::from(id.0.get()),
        })
    }

    /// Notes that a publication goes to `shard`. Returns the name of this connection in the log, if
    /// the publication must not be applied after commands of a newer one.
    fn note(&mut self, shard: ShardIndex, publication: &Publication) -> Option<log::Connection> {
        self.published.add(shard);
        let has_name = publication.once.is_some();
        if let Some(id) = publication.id.filter(|_| has_name) {
            self.publication_shards
                .get_or_insert_default()
                .insert(id, shard);
        }
        // A late copy of a QoS 2 or retained message would undo later ones. A late copy of any
        // other message is only one delivery more.
        if !has_name && !publication.message.retain {
            return None;
        }
        self.connection_in_log()
    }

    /// Returns the submission of fixes that the leader of `shard` is to judge.
    fn to_leader(
        &self,
        shard: ShardIndex,
        device: PublishedDevice,
        item: FixesItem,
        id: Option<PacketId>,
    ) -> Submission {
        let waiter = id.map_or(FixesWaiter::None, |id| FixesWaiter::Publisher {
            session: self.handle.clone(),
            connection: self.connection,
            id,
        });
        let fixes = Box::new(FixesPublish {
            device: device.key,
            item,
            is_redirected: false,
            waiter,
        });
        let Some((region, before)) = device.crossing else {
            return Submission::Fixes(shard, fixes);
        };
        let crossing = Crossing {
            region,
            before,
            fixes,
        };
        Submission::Crossing(shard, Box::new(crossing))
    }
}

/// A publication that has to wait.
pub(super) enum Later {
    /// Its region is just getting a shard of its own.
    Held(Publish),
    /// It is about devices that its topic does not name.
    Feed(Publish),
    /// The shard has no room for it. The map by which it was routed is kept until it is on its way:
    /// see [`meridian_core::router::CurrentMap::replace`].
    Full(Arc<ShardMap>, Submission),
}

impl<S: Stream> Connection<S> {
    /// Handles a publication if it can go at once. Returns it otherwise.
    pub(super) fn try_publish(&mut self, publish: Publish) -> Option<Box<Later>> {
        let is_feed = |topic: &TopicName| self.broker.tracking.geo.is_feed(topic);
        if publish.topic.as_ref().is_some_and(is_feed) {
            return Some(Box::new(Later::Feed(publish)));
        }
        let map = self.broker.shards.map();
        let is_held = |topic: &TopicName| map.holds(topic);
        if publish.topic.as_ref().is_some_and(is_held) {
            return Some(Box::new(Later::Held(publish)));
        }
        let submission = match self.publish(publish, &map)? {
            Submission::Command(index, proposal) => {
                let shard = self.broker.shards.get(index);
                Submission::Command(index, shard.try_submit(proposal).err()?)
            }
            fixes @ (Submission::Fixes(..) | Submission::Crossing(..)) => fixes,
        };
        Some(Box::new(Later::Full(map, submission)))
    }

    /// Handles a delayed publication as soon as it can go.
    pub(super) async fn publish_later(&mut self, later: Box<Later>) {
        let (map, submission) = match *later {
            Later::Feed(publish) => return Box::pin(self.publish_feed(publish)).await,
            Later::Full(map, submission) => (map, Some(submission)),
            Later::Held(publish) => {
                let shards = &self.broker.shards;
                let map = match &publish.topic {
                    Some(topic) => shards.map_without_hold(topic).await,
                    None => shards.map(),
                };
                let submission = self.publish(publish, &map);
                (map, submission)
            }
        };
        let is_routed_again = submission.as_ref().is_some_and(Submission::may_need_parts);
        let map = (!is_routed_again).then_some(map);
        submit(&self.broker, submission).await;
        drop(map);
    }

    /// Handles a publication. Returns the submission for its shard, if it needs one.
    pub(super) fn publish(&mut self, mut publish: Publish, map: &ShardMap) -> Option<Submission> {
        let begun = spans::begin();
        let link = self.link.as_ref()?;
        let topic = publish.topic.take()?;
        let counters = &self.broker.counters;
        counters.received(publish.qos, publish.payload.len());
        let rights = &self.context.rights;
        let is_authorized =
            bridge_state::may_publish(rights, &link.client_id, &topic, &publish.payload);
        let is_for_sinks = self.broker.tracking.sink_topics.wants(&topic);
        let (id, resend) = (publish.packet_id, publish.dup);
        let once = link.once(id, publish.qos);
        let message = self.outgoing(link, topic, publish, is_for_sinks);
        // No room is reserved for a message that the client may not publish.
        let reserved = if is_authorized {
            let quota = &self.broker.retained_quota;
            quota.reserve(&message, &self.broker.shards)
        } else {
            Ok(None)
        };
        let is_over_quota = reserved.is_err();
        let publication = Publication {
            message,
            id,
            resend,
            once,
            reserved: reserved.unwrap_or_default(),
        };
        let message = &publication.message;
        let facts = PublicationFacts {
            is_authorized,
            is_over_quota,
            input: self.broker.tracking.geo.input(&message.topic),
            qos: message.qos,
            retain: message.retain,
            is_for_sinks,
            is_resent: resend && id.is_some(),
        };
        self.trace("publish", || describe_publication(message));
        spans::end(begun, spans::RECEIVE, message);
        // A client that may not publish for a device must not use up the rate of that device.
        if let (true, Some((_, device))) = (is_authorized, facts.input) {
            self.context.published_about(device, &self.broker);
        }
        match decide(&facts, || self.destination(map, link, &publication)) {
            Decision::Refuse(refusal) => self.refuse_publication(&publication, refusal),
            Decision::SendAgain => self.session.disconnect(ReasonCode::ServerUnavailable, None),
            Decision::Deliver => self.broker.deliver_without_log(message, is_for_sinks),
            Decision::AlreadyKnown { shard, holder } => self.already_known(id, shard, holder),
            Decision::Log(shard) => return self.submission(shard, publication, None),
            Decision::Judge {
                shard,
                region,
                device,
            } => {
                let link = self.link.as_mut()?;
                let device = link.locate(&self.broker, shard, region, device);
                return self.submission(shard, publication, Some(device));
            }
        }
        None
    }

    /// Answers a resent publication that the shard `holder` knows. Its topic belongs to `shard`.
    fn already_known(&mut self, id: Option<PacketId>, shard: ShardIndex, holder: ShardIndex) {
        let Some(link) = &mut self.link else {
            return;
        };
        link.published.add(shard);
        if let Some(id) = id {
            link.publication_shards
                .get_or_insert_default()
                .insert(id, holder);
            self.committed(id);
        }
    }

    /// Returns the message as subscribers get it. `is_for_sinks`: sinks get it, too, and with its
    /// user.
    pub(super) fn outgoing(
        &self,
        link: &Link,
        topic: TopicName,
        publish: Publish,
        is_for_sinks: bool,
    ) -> Outgoing {
        Outgoing {
            topic,
            payload: publish.payload,
            qos: publish.qos,
            retain: publish.retain,
            properties: publish.properties,
            publisher: link.client_id.clone(),
            owner: if publish.retain || is_for_sinks {
                self.context.owner()
            } else {
                Owner::default()
            },
            received_ms: self.broker.dispatch.clocks.message_ms(),
        }
    }

    /// Looks up the shard of a publication, and what may prevent the shard from taking it.
    fn destination(
        &self,
        map: &ShardMap,
        link: &Link,
        publication: &Publication,
    ) -> PublicationTarget {
        let topic = &publication.message.topic;
        let shard = map.of_topic(topic);
        let gate = &self.broker.shards.get(shard).gate;
        // If the region has got a shard of its own since the first attempt, the earlier shard may
        // know a resent publication.
        let resent = publication.once.as_ref().filter(|_| publication.resend);
        let holder = resent.and_then(|once| {
            let mut others = self
                .broker
                .shards
                .iter()
                .filter(|other| other.index != shard);
            let holder = others.find(|other| other.state.lock().holds(once));
            holder.map(|holder| holder.index)
        });
        PublicationTarget {
            follows_refused: link.handle.is_refused(link.connection),
            is_refusing: self.session.is_refusing(),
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
    ) -> Option<Submission> {
        let link = self.link.as_mut()?;
        let shard = self.broker.shards.get(index);
        let connection = link.note(index, &publication);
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
                carrier: carrier(&self.broker, link.connection),
                part: None,
            };
            let is_direct = shard.judges_here(&device.key) && !may_need_parts(&item.message);
            if device.crossing.is_some() || !is_direct {
                return Some(link.to_leader(index, device, item, id));
            }
            let sender = id.map(|_| (&*link.handle, link.connection));
            let Some(to_log) = self.broker.tracking.judge(index, item, sender) else {
                if let Some(id) = id {
                    self.session.published(id, Ok(Matched::Some));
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
            waiter.answer(Err(Refused::Unavailable), &shard.admission);
            return None;
        }
        let proposal = Proposal {
            command,
            connection,
            waiter,
        };
        Some(Submission::Command(index, Box::new(proposal)))
    }

    /// Drops a publication, and tells the client if it expects an answer.
    fn refuse_publication(&mut self, publication: &Publication, refusal: PublicationRefusal) {
        let Publication { message, id, .. } = publication;
        self.trace_refusal(message, refusal);
        count_refused(refusal);
        let (client, topic) = (&message.publisher, &message.topic);
        let reason = match refusal {
            PublicationRefusal::NotAuthorized => {
                tracing::debug!(%client, %topic, "Publication refused: not authorized");
                ReasonCode::NotAuthorized
            }
            PublicationRefusal::OverQuota => {
                self.refused_by(match self.broker.memory.is_short() {
                    true => Limit::Memory,
                    false => Limit::Retained,
                });
                tracing::debug!(
                    %client,
                    %topic,
                    "Publication refused: the user has reached the limit of retained messages"
                );
                ReasonCode::QuotaExceeded
            }
            PublicationRefusal::DiskFull => {
                if let Some(id) = id {
                    self.refuse_for_now(*id);
                }
                return;
            }
            PublicationRefusal::DiskFullForResent => {
                if self.broker.references.lacks_disk() {
                    self.send_elsewhere();
                } else {
                    self.session.disconnect(ReasonCode::ServerUnavailable, None);
                }
                return;
            }
        };
        if let Some(id) = id {
            self.session.published(*id, Err(reason));
        }
    }

    /// Handles PUBREL: the packet identifier may be used again as soon as the log has released it
    /// [MQTT-4.3.3-12].
    pub(super) fn release(&mut self, id: PacketId) -> Option<Submission> {
        let link = self.link.as_mut()?;
        let (Some(in_log), true) = (link.connection_in_log(), link.handle.is_persistent()) else {
            self.session.not_found(id);
            return None;
        };
        let known = link
            .publication_shards
            .as_mut()
            .and_then(|shards| shards.remove(&id));
        let search = || Search {
            broker: self.broker.clone(),
            session: link.handle.clone(),
            connection: link.connection,
            in_log: in_log.clone(),
        };
        if let Some(shard) = known.or_else(|| holder(&self.broker, &in_log, id)) {
            return Some(search().release(shard, id));
        }
        if self.broker.is_alone {
            self.session.not_found(id);
        } else {
            link.releases.get_or_insert_default().look_for(id, search);
        }
        None
    }
}
