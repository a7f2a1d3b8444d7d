//! Publications of the client: flows, the server's receive maximum, and the order of the answers.

use std::collections::{BTreeMap, VecDeque};
use std::num::NonZeroU16;

use super::topic_alias::FromClient;
use crate::packet::{Ack, PacketId, Publish, QoS, Version};
use crate::reason::ReasonCode;
use crate::text::Text;

/// Maximum number of open publications of a 3.1.1 client, which knows no receive maximum: the
/// number of its identifiers.
const V311_FLOWS_MAX: usize = u16::MAX as usize;

/// Stage of a QoS 2 flow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum InboundStage {
    /// PUBREC was not sent yet.
    Publishing,
    /// PUBREC was sent, PUBREL has not arrived.
    Received,
    /// PUBREL has arrived, PUBCOMP was not sent yet.
    Releasing,
    /// Like `Releasing`, for a publication of an earlier connection. Only the shell can find out
    /// whether it existed.
    ReleasingInherited,
}

impl InboundStage {
    /// Whether the flow takes a place in the receive maximum besides its answer. A flow of an
    /// earlier connection does not: a new connection starts with the whole quota (5.0 §4.9).
    fn is_held(self) -> bool {
        matches!(self, InboundStage::Received | InboundStage::Releasing)
    }
}

/// PUBACK or PUBREC that was not sent yet.
#[derive(Debug)]
struct PendingAck {
    id: PacketId,
    qos: QoS,
    /// Reason code, once the result is known.
    reason: Option<ReasonCode>,
    /// Another flow or request uses the identifier. The publication was not passed on, and this is
    /// not the answer of that flow.
    is_stray: bool,
    /// The publication was refused for now.
    is_refusal: bool,
    /// A user property for the client.
    property: Option<Box<(Text, Text)>>,
}

/// Result of a PUBLISH.
#[derive(Debug)]
pub(super) enum PublishReceipt {
    /// New publication, to be passed on. Its topic is set.
    Publish(Publish),
    /// Repetition of a QoS 2 publication that the server already has: PUBREC is sent again
    /// [MQTT-4.3.3-10].
    Repeated(PacketId),
    /// The answer is sent in its turn.
    Pending,
}

/// Result of a PUBREL.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Releasing {
    /// The identifier is to be freed.
    Release,
    /// The identifier is already being freed; PUBCOMP follows.
    Pending,
}

#[derive(Debug)]
pub(super) struct Inbound {
    version: Version,
    /// Maximum number of open publications.
    window: usize,
    /// QoS 2 flows.
    flows: BTreeMap<PacketId, InboundStage>,
    /// Flows in a stage that [`InboundStage::is_held`].
    held: usize,
    /// Answers in the order of the PUBLISH packets.
    answers: VecDeque<PendingAck>,
    /// Number of `answers` that refuse a publication for now.
    refusals: usize,
    aliases: FromClient,
}

impl Inbound {
    pub(super) fn new(version: Version, receive_maximum: NonZeroU16, aliases_max: u16) -> Self {
        Inbound {
            version,
            window: match version {
                Version::V5 => usize::from(receive_maximum.get()),
                Version::V311 => V311_FLOWS_MAX,
            },
            flows: BTreeMap::new(),
            held: 0,
            answers: VecDeque::new(),
            refusals: 0,
            aliases: FromClient::new(aliases_max),
        }
    }

    /// Handles a PUBLISH. An error closes the connection with its reason. `is_requested` tells
    /// whether a SUBSCRIBE or UNSUBSCRIBE without an answer uses an identifier.
    pub(super) fn take(
        &mut self,
        mut publish: Publish,
        is_requested: impl Fn(PacketId) -> bool,
    ) -> Result<PublishReceipt, ReasonCode> {
        self.aliases.resolve(&mut publish)?;
        let Some(id) = publish.packet_id else {
            return Ok(PublishReceipt::Publish(publish));
        };
        let stage = self.flows.get(&id).copied();
        if publish.qos == QoS::ExactlyOnce {
            match stage {
                Some(InboundStage::Publishing) => return Ok(PublishReceipt::Pending),
                Some(InboundStage::Received) => return Ok(PublishReceipt::Repeated(id)),
                Some(InboundStage::Releasing | InboundStage::ReleasingInherited) | None => {}
            }
        }
        if self.under_way() >= self.window {
            return Err(ReasonCode::ReceiveMaximumExceeded); // [MQTT-3.3.4-9]
        }
        // A QoS 1 publication that is repeated before its PUBACK is published again: at least once.
        let is_other_flow = match publish.qos {
            QoS::ExactlyOnce => stage.is_some() || self.answers.iter().any(|other| other.id == id),
            _ => stage.is_some(),
        };
        let is_stray = is_other_flow || is_requested(id);
        if is_stray && self.version == Version::V311 {
            return Err(ReasonCode::ProtocolError); // [MQTT-2.3.1-2, v3.1.1]
        }
        self.answers.push_back(PendingAck {
            id,
            qos: publish.qos,
            reason: is_stray.then_some(ReasonCode::PacketIdentifierInUse), // [MQTT-2.2.1-3]
            is_stray,
            is_refusal: false,
            property: None,
        });
        if is_stray {
            return Ok(PublishReceipt::Pending);
        }
        if publish.qos == QoS::ExactlyOnce {
            self.flows.insert(id, InboundStage::Publishing);
        }
        Ok(PublishReceipt::Publish(publish))
    }

    /// Whether an open publication uses this identifier.
    pub(super) fn holds(&self, id: PacketId) -> bool {
        self.flows.contains_key(&id) || self.answers.iter().any(|answer| answer.id == id)
    }

    /// Number of QoS 1 publications without PUBACK, and of QoS 2 publications without PUBCOMP or a
    /// refusing PUBREC (5.0 §4.9).
    fn under_way(&self) -> usize {
        self.answers.len() + self.held
    }

    /// Records the result of a publication.
    pub(super) fn published(&mut self, id: PacketId, reason: ReasonCode) {
        let mut answers = self.answers.iter_mut();
        if let Some(answer) = answers.find(|answer| answer.id == id && answer.reason.is_none()) {
            answer.reason = Some(reason);
        }
    }

    /// Sets the user property of an answer whose result is not known yet.
    pub(super) fn annotate(&mut self, id: PacketId, property: (Text, Text)) {
        let mut answers = self.answers.iter_mut();
        if let Some(answer) = answers.find(|answer| answer.id == id && answer.reason.is_none()) {
            answer.property = Some(Box::new(property));
        }
    }

    /// Records that a publication is refused for now.
    pub(super) fn unavailable(&mut self, id: PacketId) {
        let mut answers = self.answers.iter_mut();
        if let Some(answer) = answers.find(|answer| answer.id == id && answer.reason.is_none()) {
            answer.reason = Some(ReasonCode::QuotaExceeded);
            answer.is_refusal = true;
            self.refusals += 1;
        }
    }

    /// Whether a publication was refused for now and the client does not know it yet.
    pub(super) fn is_refusing(&self) -> bool {
        self.refusals > 0
    }

    /// Removes and returns the next answer, once its result is known.
    pub(super) fn next_answer(&mut self) -> Option<(QoS, Ack)> {
        let PendingAck {
            id,
            qos,
            reason,
            is_stray,
            is_refusal,
            ..
        } = *self.answers.front()?;
        let reason = reason?;
        let property = self.answers.pop_front()?.property;
        self.refusals -= usize::from(is_refusal);
        if self.answers.is_empty() {
            self.answers = VecDeque::new();
        }
        if qos == QoS::ExactlyOnce && !is_stray {
            if reason.is_error() {
                // A refusing PUBREC ends the flow [MQTT-4.3.3-9].
                self.flows.remove(&id);
            } else {
                self.flows.insert(id, InboundStage::Received);
                self.held += 1;
            }
        }
        let mut ack = Ack::new(id, reason);
        ack.user.extend(property.map(|property| *property));
        Some((qos, ack))
    }

    /// Handles a PUBREL. An error closes the connection with its reason.
    pub(super) fn release(&mut self, id: PacketId) -> Result<Releasing, ReasonCode> {
        match self.flows.get_mut(&id) {
            // PUBREL answers a PUBREC [MQTT-4.3.3-4], which was not sent yet.
            Some(InboundStage::Publishing) => Err(ReasonCode::ProtocolError),
            Some(InboundStage::Releasing | InboundStage::ReleasingInherited) => {
                Ok(Releasing::Pending)
            }
            Some(stage @ InboundStage::Received) => {
                *stage = InboundStage::Releasing;
                Ok(Releasing::Release)
            }
            None => {
                self.flows.insert(id, InboundStage::ReleasingInherited);
                Ok(Releasing::Release)
            }
        }
    }

    /// Ends the flow when PUBCOMP is sent. Returns whether the publication came on this connection,
    /// or `None` if the identifier is not being freed.
    pub(super) fn completed(&mut self, id: PacketId) -> Option<bool> {
        match self.flows.get(&id)? {
            InboundStage::Publishing | InboundStage::Received => None,
            InboundStage::ReleasingInherited => {
                self.flows.remove(&id);
                Some(false)
            }
            InboundStage::Releasing => {
                self.flows.remove(&id);
                self.held -= 1;
                Some(true)
            }
        }
    }

    /// Whether it holds no memory except for topic aliases.
    #[cfg(test)]
    pub(super) fn is_idle(&self) -> bool {
        self.flows.is_empty() && self.answers.capacity() == 0
    }

    pub(super) fn check(&self) {
        assert!(
            self.under_way() <= self.window,
            "a client is held to the server's receive maximum"
        );
        let held = self.flows.values().filter(|stage| stage.is_held());
        assert_eq!(held.count(), self.held, "each flow is counted once");
        let publishing = self.flows.values();
        let publishing = publishing.filter(|stage| **stage == InboundStage::Publishing);
        let answers = self.answers.iter();
        let answers = answers.filter(|answer| answer.qos == QoS::ExactlyOnce && !answer.is_stray);
        assert_eq!(
            publishing.count(),
            answers.count(),
            "each QoS 2 publication under way has one answer to come"
        );
        assert!(
            self.answers
                .front()
                .is_none_or(|answer| answer.reason.is_none()),
            "an answer whose turn it is has gone"
        );
    }
}
