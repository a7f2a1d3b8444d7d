//! Messages to the client: its receive maximum, packet identifiers, and repeated sending.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::num::NonZeroU16;
use std::time::Instant;

use bytes::BytesMut;

use super::delivery::is_kept;
use super::topic_alias::ToClient;
use super::window::SendWindow;
use super::{Delivery, Dropped, FLOWS_PER_WINDOW, Output, Resume, SessionLimits};
use crate::codec::{PACKET_BYTES_MAX, PublishHeader, encode_publish_header};
use crate::packet::{
    Ack, ConnectProperties, Packet, PacketId, Publish, PublishProperties, QoS, Version,
};
use crate::reason::ReasonCode;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum OutboundStage {
    /// PUBLISH was sent.
    Sent,
    /// PUBREC has arrived. PUBREL waits until the replicated queue has recorded the receipt. The
    /// client forgets the identifier at PUBREL, so it would take a message that the queue still had
    /// as unreceived for a new one [MQTT-4.3.3-8].
    Received,
    /// PUBREC has arrived and PUBREL was sent.
    Released,
    /// The client answers much later messages, and not this one. The replicated queue has moved the
    /// message behind them, or has removed it. The flow keeps its place in the client's receive
    /// maximum, and its identifier until another message needs that.
    Overtaken,
}

#[derive(Debug, Clone, Copy)]
struct Flow {
    qos: QoS,
    stage: OutboundStage,
    handle: u64,
}

#[derive(Debug)]
enum WaitingPublish {
    New(Delivery),
    Again(Delivery),
    Release { packet_id: PacketId, handle: u64 },
}

/// Maximum number of bytes that wait for the client's receive maximum and exist only in this
/// connection. Messages in a replicated queue are limited there.
const WAITING_BYTES_MAX: usize = 64 << 20;

/// Number of later messages of a replicated queue that the client answers before an unanswered
/// message counts as overtaken. Identifiers repeat after 65,535, and a queue sends nothing new
/// before its oldest message has left. The number is therefore much lower.
const OVERTAKEN_AFTER: u64 = 16_384;
/// Overtaken messages are looked for at each answer whose handle is a multiple of this.
const OVERTAKEN_LOOK: u64 = 1024;

#[derive(Debug)]
pub(super) struct Outbound {
    version: Version,
    /// Maximum number of open flows.
    flows_max: usize,
    /// Limits the flows whose PUBLISH has no answer.
    pub(super) window: SendWindow,
    unanswered: usize,
    waiting_max: usize,
    packet_bytes_max: u32,
    flows: BTreeMap<PacketId, Flow>,
    waiting: VecDeque<WaitingPublish>,
    /// Bytes of the messages in `waiting` that no replicated queue keeps.
    waiting_bytes: usize,
    /// Identifiers that entries of `waiting` already have.
    reserved: BTreeSet<PacketId>,
    last_id: u16,
    /// See [`super::Session::resume`].
    pub(super) is_resuming: bool,
    aliases: Option<Box<ToClient>>,
}

impl Outbound {
    /// Creates the state for a client with these properties in its CONNECT.
    pub(super) fn new(
        version: Version,
        properties: &ConnectProperties,
        limits: &SessionLimits,
    ) -> Self {
        Outbound {
            version,
            flows_max: limits.flows_max(properties.receive_maximum),
            window: SendWindow::new(limits, properties.receive_maximum),
            unanswered: 0,
            waiting_max: limits.outbox_messages_max,
            packet_bytes_max: properties.maximum_packet_size.unwrap_or(PACKET_BYTES_MAX),
            flows: BTreeMap::new(),
            waiting: VecDeque::new(),
            waiting_bytes: 0,
            reserved: BTreeSet::new(),
            last_id: 0,
            is_resuming: false,
            aliases: ToClient::new(properties.topic_alias_maximum.unwrap_or(0)),
        }
    }

    pub(super) fn resume(&mut self, resume: Vec<Resume>) {
        for item in resume {
            self.wait(match item {
                Resume::Publish(delivery) => WaitingPublish::Again(delivery),
                Resume::Released { packet_id, handle } => {
                    WaitingPublish::Release { packet_id, handle }
                }
            });
        }
    }

    pub(super) fn deliver(
        &mut self,
        mut delivery: Delivery,
        now: Instant,
        outputs: &mut VecDeque<Output>,
    ) -> Result<(), Dropped> {
        if self.version == Version::V311 {
            strip(&mut delivery);
        }
        if delivery.is_over(now) {
            return Err(Dropped::Expired);
        }
        if !self.fits(&delivery) {
            return Err(Dropped::TooLarge);
        }
        if delivery.qos == QoS::AtMostOnce {
            // Order holds for each topic and QoS, so a QoS 0 message does not wait for others
            // [MQTT-4.6.0-6].
            let publish = self.packet(delivery, None, false, now);
            outputs.push_back(Output::Send(Packet::Publish(publish)));
            return Ok(());
        }
        let too_many_bytes =
            !is_kept(delivery.handle) && self.waiting_bytes + delivery.bytes() > WAITING_BYTES_MAX;
        if self.waiting.len() >= self.waiting_max || too_many_bytes {
            return Err(Dropped::Full);
        }
        self.wait(WaitingPublish::New(delivery));
        self.pump(now, outputs);
        Ok(())
    }

    /// Number of waiting messages, and bytes of those that exist only in this connection.
    pub(super) fn waiting(&self) -> (usize, usize) {
        (self.waiting.len(), self.waiting_bytes)
    }

    /// Handles of waiting messages that no connection has sent.
    pub(super) fn unsent(&self) -> impl Iterator<Item = u64> {
        self.waiting.iter().filter_map(|waiting| match waiting {
            WaitingPublish::New(delivery) => Some(delivery.handle),
            WaitingPublish::Again(_) | WaitingPublish::Release { .. } => None,
        })
    }

    /// Removes waiting messages that `keeps` rejects, and returns their number.
    ///
    /// A QoS 2 message that the client may have seen cannot just be left out. PUBREL, which has no
    /// content, ends its flow.
    pub(super) fn withdraw(
        &mut self,
        mut keeps: impl FnMut(&Delivery) -> bool,
        outputs: &mut VecDeque<Output>,
    ) -> usize {
        let mut withdrawn = 0;
        for waiting in std::mem::take(&mut self.waiting) {
            self.waiting_bytes -= waiting.own_bytes();
            if let Some(id) = waiting.packet_id() {
                self.reserved.remove(&id);
            }
            let (delivery, again) = match waiting {
                WaitingPublish::New(delivery) => (delivery, false),
                WaitingPublish::Again(delivery) => (delivery, true),
                release @ WaitingPublish::Release { .. } => {
                    self.wait(release);
                    continue;
                }
            };
            if keeps(&delivery) {
                self.wait(if again {
                    WaitingPublish::Again(delivery)
                } else {
                    WaitingPublish::New(delivery)
                });
                continue;
            }
            withdrawn += 1;
            let handle = delivery.handle;
            match delivery.packet_id {
                Some(packet_id) if again && delivery.qos == QoS::ExactlyOnce => {
                    self.wait(WaitingPublish::Release { packet_id, handle });
                }
                _ => outputs.push_back(Output::Acknowledged { handle }),
            }
        }
        withdrawn
    }

    fn wait(&mut self, waiting: WaitingPublish) {
        if let Some(id) = waiting.packet_id() {
            self.reserved.insert(id);
        }
        self.waiting_bytes += waiting.own_bytes();
        self.waiting.push_back(waiting);
    }

    /// Sends waiting messages in order, up to the client's receive maximum [MQTT-4.9.0-2].
    ///
    /// A message of a replicated queue has its identifier from there. If another message still uses
    /// that identifier, the new one waits.
    pub(super) fn pump(&mut self, now: Instant, outputs: &mut VecDeque<Output>) {
        self.window.adapt(self.unanswered + self.waiting.len(), now);
        let flows_max = self.flows_max.min(FLOWS_PER_WINDOW * self.window.size());
        while self.flows.len() < flows_max
            && let Some(next) = self.waiting.pop_front_if(|next| {
                let is_free = |id| {
                    let flow = self.flows.get(&id);
                    flow.is_none_or(|flow| flow.stage == OutboundStage::Overtaken)
                };
                let has_turn = matches!(next, WaitingPublish::Release { .. })
                    || self.unanswered < self.window.size();
                has_turn && next.packet_id().is_none_or(is_free)
            })
        {
            if let Some(id) = next.packet_id() {
                self.reserved.remove(&id);
            }
            self.waiting_bytes -= next.own_bytes();
            let (delivery, again) = match next {
                WaitingPublish::New(delivery) => (delivery, false),
                WaitingPublish::Again(mut delivery) => {
                    if self.version == Version::V311 {
                        strip(&mut delivery);
                    }
                    (delivery, true)
                }
                WaitingPublish::Release { packet_id, handle } => {
                    let flow = Flow {
                        qos: QoS::ExactlyOnce,
                        stage: OutboundStage::Released,
                        handle,
                    };
                    self.flows.insert(packet_id, flow);
                    outputs.push_back(pubrel(packet_id, ReasonCode::Success));
                    continue;
                }
            };
            // A message that the client may have seen is sent even if it has expired: its flow must
            // end. A message that is too large for the client counts as sent [MQTT-3.1.2-25].
            let expired = (!again && delivery.is_over(now)).then_some(Dropped::Expired);
            let too_large = || (!self.fits(&delivery)).then_some(Dropped::TooLarge);
            if let Some(dropped) = expired.or_else(too_large) {
                outputs.push_back(Output::Dropped(dropped));
                outputs.push_back(Output::Acknowledged {
                    handle: delivery.handle,
                });
                continue;
            }
            let id = delivery.packet_id.unwrap_or_else(|| self.free_id());
            let flow = Flow {
                qos: delivery.qos,
                stage: OutboundStage::Sent,
                handle: delivery.handle,
            };
            let previous = self.flows.insert(id, flow);
            self.unanswered += 1;
            assert!(
                previous.is_none_or(|previous| previous.stage == OutboundStage::Overtaken),
                "no two messages under way share an identifier [MQTT-2.2.1-4]"
            );
            let publish = self.packet(delivery, Some(id), again, now);
            outputs.push_back(Output::Send(Packet::Publish(publish)));
        }
        if self.waiting.is_empty() && self.waiting.capacity() > 0 {
            self.waiting = VecDeque::new();
        }
    }

    fn free_id(&mut self) -> PacketId {
        assert!(
            self.flows.len() + self.reserved.len() < usize::from(u16::MAX),
            "the window leaves an identifier free"
        );
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if let Some(id) = PacketId::new(self.last_id)
                && !self.flows.contains_key(&id)
                && !self.reserved.contains(&id)
            {
                return id;
            }
        }
    }

    fn packet(
        &mut self,
        delivery: Delivery,
        packet_id: Option<PacketId>,
        dup: bool,
        now: Instant,
    ) -> Publish {
        let mut properties = delivery.properties;
        if let (Some(expires), Version::V5) = (delivery.expires, self.version) {
            // Remaining time [MQTT-3.3.2-6], rounded up: a message that has not expired is never
            // sent with 0.
            let message = properties.0.get_or_insert_default();
            let left_ms = expires.saturating_duration_since(now).as_millis();
            let left_s = u32::try_from(left_ms.div_ceil(1000)).unwrap_or(u32::MAX);
            let whole_s = message.message_expiry_s.unwrap_or(left_s);
            message.message_expiry_s = Some(left_s.min(whole_s));
        }
        let (topic, topic_alias) = match &mut self.aliases {
            Some(aliases) => aliases.assign(delivery.topic),
            None => (Some(delivery.topic), None),
        };
        Publish {
            dup,
            qos: delivery.qos,
            retain: delivery.retain,
            topic,
            packet_id,
            topic_alias,
            subscription_ids: delivery.subscription_ids,
            properties,
            payload: delivery.payload,
        }
    }

    /// Whether the client accepts a packet of this size [MQTT-3.1.2-24].
    fn fits(&self, delivery: &Delivery) -> bool {
        let rough = delivery.topic.as_str().len() + delivery.payload.len() + 1024;
        let bare = delivery.properties.0.is_none() && delivery.subscription_ids.len() < 64;
        if bare && rough < self.packet_bytes_max as usize {
            return true;
        }
        let header = PublishHeader {
            dup: false,
            qos: delivery.qos,
            retain: delivery.retain,
            topic: Some(&delivery.topic),
            packet_id: (delivery.qos > QoS::AtMostOnce).then_some(PacketId(NonZeroU16::MIN)),
            topic_alias: self.aliases.is_some().then_some(NonZeroU16::MAX),
            subscription_ids: &delivery.subscription_ids,
            message_expiry_s: delivery.expires.map(|_| u32::MAX),
            properties: &delivery.properties,
            payload_bytes: delivery.payload.len(),
        };
        encode_publish_header(
            &header,
            self.version,
            self.packet_bytes_max,
            &mut BytesMut::new(),
        )
        .is_ok()
    }

    pub(super) fn puback(&mut self, ack: &Ack, outputs: &mut VecDeque<Output>) {
        if self
            .flows
            .get(&ack.packet_id)
            .is_some_and(|flow| flow.qos == QoS::AtLeastOnce)
        {
            self.end(ack.packet_id, outputs);
        }
    }

    pub(super) fn pubrec(&mut self, ack: &Ack, outputs: &mut VecDeque<Output>) {
        let Some(flow) = self
            .flows
            .get_mut(&ack.packet_id)
            .filter(|flow| flow.qos == QoS::ExactlyOnce)
        else {
            // This may answer a PUBLISH of an earlier connection that is still to be sent again.
            // PUBREL would make the client forget the identifier, and take the repeated PUBLISH for
            // a new message.
            let may_be_resent = self.is_resuming || self.reserved.contains(&ack.packet_id);
            if !ack.reason.is_error() && !may_be_resent {
                outputs.push_back(pubrel(ack.packet_id, ReasonCode::PacketIdentifierNotFound));
            }
            return;
        };
        if ack.reason.is_error() {
            // The client refused the message. The flow ends, and its place in the receive maximum
            // is free.
            self.end(ack.packet_id, outputs);
            return;
        }
        self.unanswered -= usize::from(flow.stage == OutboundStage::Sent);
        match flow.stage {
            // No queue keeps the message, so there is no receipt to record.
            OutboundStage::Sent if !is_kept(flow.handle) => flow.stage = OutboundStage::Released,
            OutboundStage::Sent => {
                flow.stage = OutboundStage::Received;
                outputs.push_back(Output::Received {
                    handle: flow.handle,
                    packet_id: ack.packet_id,
                });
                return;
            }
            OutboundStage::Received => return,
            OutboundStage::Released | OutboundStage::Overtaken => {}
        }
        outputs.push_back(pubrel(ack.packet_id, ReasonCode::Success));
    }

    /// Sends PUBREL after the replicated queue has recorded the receipt of the message.
    pub(super) fn receipt_committed(&mut self, id: PacketId, outputs: &mut VecDeque<Output>) {
        if let Some(flow) = self.flows.get_mut(&id)
            && flow.stage == OutboundStage::Received
        {
            flow.stage = OutboundStage::Released;
            outputs.push_back(pubrel(id, ReasonCode::Success));
        }
    }

    pub(super) fn pubcomp(&mut self, ack: &Ack, outputs: &mut VecDeque<Output>) {
        if self.flows.get(&ack.packet_id).is_some_and(|flow| {
            let may_end = matches!(
                flow.stage,
                OutboundStage::Released | OutboundStage::Overtaken
            );
            flow.qos == QoS::ExactlyOnce && may_end
        }) {
            self.end(ack.packet_id, outputs);
        }
    }

    fn end(&mut self, id: PacketId, outputs: &mut VecDeque<Output>) {
        let Some(flow) = self.flows.remove(&id) else {
            return;
        };
        self.unanswered -= usize::from(flow.stage == OutboundStage::Sent);
        self.window.count_answer();
        if flow.stage == OutboundStage::Overtaken {
            return;
        }
        outputs.push_back(Output::Acknowledged {
            handle: flow.handle,
        });
        if is_kept(flow.handle) && flow.handle % OVERTAKEN_LOOK == 0 {
            self.overtake(flow.handle, outputs);
        }
    }

    /// Handles older flows without an answer when the client answers message `answered` of its
    /// queue. A connection keeps the order, so the client has received those messages. Their
    /// missing answers must not block the queue.
    fn overtake(&mut self, answered: u64, outputs: &mut VecDeque<Output>) {
        for (id, flow) in &mut self.flows {
            if !is_kept(flow.handle) || flow.handle + OVERTAKEN_AFTER > answered {
                continue;
            }
            let (handle, packet_id) = (flow.handle, *id);
            match (flow.qos, flow.stage) {
                (_, OutboundStage::Received | OutboundStage::Overtaken) => {}
                // The queue delivers the message again, like a new one.
                (QoS::AtMostOnce | QoS::AtLeastOnce, _) => {
                    self.unanswered -= 1;
                    flow.stage = OutboundStage::Overtaken;
                    outputs.push_back(Output::Overtaken { handle });
                }
                // Sent again, the message would arrive twice. The flow continues as if PUBREC had
                // arrived, and later PUBCOMP.
                (QoS::ExactlyOnce, OutboundStage::Sent) => {
                    self.unanswered -= 1;
                    flow.stage = OutboundStage::Received;
                    outputs.push_back(Output::Received { handle, packet_id });
                }
                (QoS::ExactlyOnce, OutboundStage::Released) => {
                    flow.stage = OutboundStage::Overtaken;
                    outputs.push_back(Output::Acknowledged { handle });
                }
            }
        }
    }

    /// Whether it holds no memory except for topic aliases.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.flows.is_empty() && self.reserved.is_empty() && self.waiting.capacity() == 0
    }

    pub(super) fn check(&self) {
        assert!(
            self.flows.len() <= self.flows_max,
            "the client's receive maximum holds"
        );
        assert!(
            self.unanswered <= self.window.size_max(),
            "no more is sent than may wait for an answer"
        );
        // A long queue is checked only at some lengths: otherwise slow tests would take quadratic
        // time.
        if self.waiting.len() > 64 && !self.waiting.len().is_power_of_two() {
            return;
        }
        let bytes = self.waiting.iter().map(WaitingPublish::own_bytes);
        assert_eq!(
            bytes.sum::<usize>(),
            self.waiting_bytes,
            "what waits is counted once"
        );
        let sent = self
            .flows
            .values()
            .filter(|flow| flow.stage == OutboundStage::Sent);
        assert_eq!(
            sent.count(),
            self.unanswered,
            "a flow without an answer is counted once"
        );
        let ids = self.waiting.iter().filter_map(WaitingPublish::packet_id);
        assert!(
            self.reserved.is_subset(&ids.collect()),
            "only what waits has an identifier reserved"
        );
    }
}

impl WaitingPublish {
    /// Identifier that the entry already has.
    fn packet_id(&self) -> Option<PacketId> {
        match self {
            WaitingPublish::New(delivery) | WaitingPublish::Again(delivery) => delivery.packet_id,
            WaitingPublish::Release { packet_id, .. } => Some(*packet_id),
        }
    }

    /// Bytes that exist only in this connection.
    fn own_bytes(&self) -> usize {
        match self {
            WaitingPublish::New(delivery) if !is_kept(delivery.handle) => delivery.bytes(),
            _ => 0,
        }
    }
}

/// Removes the fields that 3.1.1 does not have. Properties with Correlation Data stay, because the
/// shell recognises its own requests by it. The encoder writes no properties for 3.1.1.
fn strip(delivery: &mut Delivery) {
    let properties = delivery.properties.0.as_ref();
    if properties.is_some_and(|properties| properties.correlation_data.is_none()) {
        delivery.properties = PublishProperties::default();
    }
    delivery.subscription_ids = Vec::new();
}

fn pubrel(packet_id: PacketId, reason: ReasonCode) -> Output {
    Output::Send(Packet::PubRel(Ack::new(packet_id, reason)))
}
