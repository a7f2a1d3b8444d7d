//! The messages of a batch that are in flight. This is pure code, so that tests can cover any order
//! of answers.

use bytes::{Bytes, BytesMut};
use meridian_mqtt::codec::{EncodeError, encode};
use meridian_mqtt::packet::{
    Ack, MessageProperties, Packet, PacketId, Publish, PublishProperties, QoS, Version,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicName;

use crate::sink::SinkError;

/// Bytes in the output buffer above which no more messages are encoded.
const OUT_BYTES_MAX: usize = 64 << 10;

/// The message for one event, or for one message of a client.
#[derive(Debug, Clone)]
pub(super) struct BridgeMessage {
    /// Index of the event in the batch.
    pub(super) index: usize,
    pub(super) topic: TopicName,
    pub(super) payload: Bytes,
    pub(super) retain: bool,
    /// MQTT 3.1.1 has no properties.
    pub(super) properties: MessageProperties,
}

/// The limits that the remote broker has set in its CONNACK.
#[derive(Debug, Clone, Copy)]
pub(super) struct RemoteLimits {
    pub(super) version: Version,
    /// Number of messages that may be without a PUBACK at a time.
    pub(super) window: u16,
    /// Size of a packet, bytes.
    pub(super) packet_bytes_max: u32,
}

/// Events of a batch that the remote broker rejects permanently, with the reason.
pub(super) type RejectedEvents = Vec<(usize, String)>;

/// The result of a batch.
#[derive(Debug)]
pub(super) struct Settled {
    /// Index of the first event that must be sent again, because the remote broker did not accept
    /// it. `None` if it has answered all events.
    pub(super) again: Option<usize>,
    /// Only events before `again`.
    pub(super) refused: RejectedEvents,
    /// Whether the connection has ended, without a sign that the remote broker limits the rate.
    pub(super) is_interrupted: bool,
}

/// The state of one batch; see the module documentation.
#[derive(Debug)]
pub(super) struct Flight {
    limits: RemoteLimits,
    /// Index of the first event.
    first: usize,
    /// The messages that were not sent yet.
    messages: std::vec::IntoIter<BridgeMessage>,
    /// The first message that the remote broker did not accept, and the reason. No further messages
    /// are sent then.
    failed: Option<(usize, SinkError)>,
    /// Whether no further messages are sent.
    stopped: bool,
    /// Packet identifiers that are not in use.
    free: Vec<PacketId>,
    /// Index and topic of each event in flight. The position is the packet identifier minus one.
    under_way: Vec<Option<(usize, TopicName)>>,
    refused: RejectedEvents,
}

impl Flight {
    pub(super) fn new(messages: Vec<BridgeMessage>, limits: RemoteLimits) -> Self {
        let window = limits.window.max(1);
        Flight {
            limits,
            first: messages.first().map_or(0, |message| message.index),
            messages: messages.into_iter(),
            failed: None,
            stopped: false,
            // The lowest identifier is last, so that `pop` returns it first.
            free: (1..=window).rev().filter_map(PacketId::new).collect(),
            under_way: vec![None; usize::from(window)],
            refused: Vec::new(),
        }
    }

    /// Encodes the next messages in order, up to the limits of the window and the output buffer.
    pub(super) fn fill(&mut self, out: &mut BytesMut) -> Result<(), SinkError> {
        while !self.stopped
            && out.len() < OUT_BYTES_MAX
            && let Some(id) = self.free.pop()
        {
            let Some(message) = self.messages.next() else {
                self.free.push(id);
                break;
            };
            let (index, topic) = (message.index, message.topic.clone());
            let packet = publish(message, id, self.limits.version);
            let (version, bytes_max) = (self.limits.version, self.limits.packet_bytes_max);
            match encode(&packet, version, bytes_max, out) {
                Ok(()) => self.under_way[slot(id)] = Some((index, topic)),
                Err(error @ EncodeError::TooLarge { .. }) => {
                    self.refused.push((index, error.to_string()));
                    self.free.push(id);
                }
                Err(error) => return Err(SinkError::Retry(error.to_string())),
            }
        }
        Ok(())
    }

    /// Processes a PUBACK.
    pub(super) fn acknowledged(&mut self, ack: &Ack) -> Result<(), SinkError> {
        let under_way = self.under_way.get_mut(slot(ack.packet_id));
        let Some((index, topic)) = under_way.and_then(Option::take) else {
            let id = ack.packet_id.get();
            let error = format!("the broker acknowledged message {id}, which was not sent");
            return Err(SinkError::Retry(error));
        };
        self.free.push(ack.packet_id);
        let reason = ack.reason;
        let detail = ack
            .reason_string
            .as_ref()
            .map(|detail| format!(", {detail}"));
        let text = format!("the broker answered {reason}{}", detail.unwrap_or_default());
        match reason {
            reason if !reason.is_error() => Ok(()),
            ReasonCode::TopicNameInvalid
            | ReasonCode::PayloadFormatInvalid
            | ReasonCode::PacketTooLarge => {
                self.refused.push((index, text));
                Ok(())
            }
            ReasonCode::NotAuthorized => {
                let topic = topic.as_str();
                self.fail(
                    index,
                    SinkError::Blocked(format!(
                        "{text} to {topic}: allow the user of this sink to publish there"
                    )),
                );
                Ok(())
            }
            // Also 0x97, by which a broker limits the rate of messages.
            _ => {
                let text = format!("{text} to {}", topic.as_str());
                self.fail(index, SinkError::Retry(text));
                Ok(())
            }
        }
    }

    fn fail(&mut self, index: usize, error: SinkError) {
        self.stopped = true;
        if self.failed.as_ref().is_none_or(|(first, _)| index < *first) {
            self.failed = Some((index, error));
        }
    }

    /// Sends no further messages, and waits only for the answers to those in flight.
    pub(super) fn stop(&mut self) {
        self.stopped = true;
    }

    /// Whether every message was answered that was sent, and no further one is sent.
    pub(super) fn is_done(&self) -> bool {
        (self.stopped || self.messages.len() == 0) && self.free.len() == self.under_way.len()
    }

    /// Index of the first event that the remote broker has not answered or accepted.
    fn first_open(&self) -> Option<usize> {
        let failed = self.failed.iter().map(|(index, _)| *index);
        let under_way = self.under_way.iter().flatten().map(|(index, _)| *index);
        let unsent = self.messages.as_slice().first();
        let unsent = unsent.map(|message| message.index);
        failed.chain(under_way).chain(unsent).min()
    }

    /// Whether the remote broker has answered at least the first message.
    pub(super) fn has_begun(&self) -> bool {
        self.first_open() != Some(self.first)
    }

    /// Whether the remote broker has refused a message in a way that concerns the whole batch.
    pub(super) fn has_failed(&self) -> bool {
        self.failed.is_some()
    }

    /// Returns the result.
    ///
    /// # Errors
    /// The reason why the remote broker did not accept the first event.
    pub(super) fn settle(mut self) -> Result<Settled, SinkError> {
        let again = self.first_open();
        if let Some((index, error)) = self.failed.take()
            && Some(index) == again
            && index == self.first
        {
            return Err(error);
        }
        let mut refused = self.refused;
        refused.retain(|(index, _)| again.is_none_or(|again| *index < again));
        Ok(Settled {
            again,
            refused,
            is_interrupted: false,
        })
    }
}

fn slot(id: PacketId) -> usize {
    usize::from(id.get()) - 1
}

fn publish(message: BridgeMessage, id: PacketId, version: Version) -> Packet {
    let properties = match version {
        Version::V311 => None,
        Version::V5 => Some(Box::new(message.properties)),
    };
    Packet::Publish(Publish {
        retain: message.retain,
        properties: PublishProperties(properties),
        ..Publish::new(message.topic, message.payload, QoS::AtLeastOnce, Some(id))
    })
}

#[cfg(test)]
mod tests {
    use meridian_mqtt::codec::{Decoder, PACKET_BYTES_MAX};

    use super::*;

    fn messages(count: usize) -> Vec<BridgeMessage> {
        let message = |index: usize| BridgeMessage {
            index,
            topic: TopicName::from_static("t"),
            payload: Bytes::from(index.to_string()),
            retain: false,
            properties: MessageProperties::default(),
        };
        (0..count).map(message).collect()
    }

    fn flight(count: usize, window: u16) -> Flight {
        let limits = RemoteLimits {
            version: Version::V5,
            window,
            packet_bytes_max: PACKET_BYTES_MAX,
        };
        Flight::new(messages(count), limits)
    }

    fn ack(id: u16, reason: ReasonCode) -> Ack {
        Ack::new(PacketId::new(id).unwrap(), reason)
    }

    /// Returns the payloads and identifiers that were encoded.
    fn sent(out: &mut BytesMut) -> Vec<(String, u16)> {
        let mut decoder = Decoder::client(Version::V5, PACKET_BYTES_MAX);
        let mut sent = Vec::new();
        while let Some(Packet::Publish(publish)) = decoder.decode(out).unwrap() {
            let payload = String::from_utf8(publish.payload.to_vec()).unwrap();
            sent.push((payload, publish.packet_id.unwrap().get()));
        }
        sent
    }

    #[test]
    fn no_more_than_the_window_is_under_way_and_no_identifier_twice() {
        let (mut flight, mut out) = (flight(5, 2), BytesMut::new());
        flight.fill(&mut out).unwrap();
        assert_eq!(sent(&mut out), [("0".into(), 1), ("1".into(), 2)]);
        // The answers come out of order: the first identifier is still in use.
        for (payload, _) in [("2", 0), ("3", 0), ("4", 0)] {
            flight.acknowledged(&ack(2, ReasonCode::Success)).unwrap();
            flight.fill(&mut out).unwrap();
            assert_eq!(sent(&mut out), [(payload.into(), 2)]);
        }
        let nobody_is_there = ReasonCode::NoMatchingSubscribers;
        flight.acknowledged(&ack(2, nobody_is_there)).unwrap();
        assert!(!flight.is_done());
        flight.acknowledged(&ack(1, ReasonCode::Success)).unwrap();
        assert!(flight.is_done());
        let settled = flight.settle().unwrap();
        assert!(settled.again.is_none() && settled.refused.is_empty());
    }

    #[test]
    fn a_reason_code_leads_to_a_dead_letter_an_operator_or_a_retry() {
        let answered = |reasons: [ReasonCode; 3]| {
            let (mut flight, mut out) = (flight(4, 3), BytesMut::new());
            flight.fill(&mut out).unwrap();
            for (id, reason) in [3, 2, 1].into_iter().zip(reasons) {
                flight.acknowledged(&ack(id, reason)).unwrap();
            }
            assert!(flight.acknowledged(&ack(3, ReasonCode::Success)).is_err());
            assert!(flight.acknowledged(&ack(999, ReasonCode::Success)).is_err());
            sent(&mut out);
            flight.fill(&mut out).unwrap();
            assert!(
                sent(&mut out).is_empty(),
                "nothing follows a failed message"
            );
            assert!(flight.is_done());
            flight.settle()
        };
        let (fine, full) = (ReasonCode::Success, ReasonCode::QuotaExceeded);
        let (invalid, forbidden) = (ReasonCode::TopicNameInvalid, ReasonCode::NotAuthorized);
        let rights = answered([fine, fine, forbidden]);
        assert!(
            matches!(&rights, Err(SinkError::Blocked(error)) if error.contains("not authorized") && error.contains(" to t:")),
            "{rights:?}"
        );
        assert!(matches!(
            answered([fine, invalid, full]),
            Err(SinkError::Retry(_))
        ));
        // Events that the broker has accepted before the first failure are not sent again.
        let some = answered([invalid, full, invalid]).unwrap();
        assert_eq!((some.again, some.refused.len()), (Some(1), 1));
        assert_eq!(some.refused[0].0, 0);
    }

    #[test]
    fn a_batch_without_all_answers_is_settled_up_to_the_first_missing_one() {
        let (mut flight, mut out) = (flight(9, 4), BytesMut::new());
        flight.fill(&mut out).unwrap();
        assert!(!flight.has_begun());
        for id in [1, 2, 4] {
            flight.acknowledged(&ack(id, ReasonCode::Success)).unwrap();
        }
        flight.stop();
        assert!(flight.has_begun() && !flight.is_done());
        assert_eq!(flight.settle().unwrap().again, Some(2));
    }

    #[test]
    fn a_message_above_the_packet_limit_of_the_remote_broker_is_not_sent() {
        let mut all = messages(3);
        all[1].payload = Bytes::from(vec![b'x'; 200]);
        let limits = RemoteLimits {
            version: Version::V5,
            window: 10,
            packet_bytes_max: 100,
        };
        let (mut flight, mut out) = (Flight::new(all, limits), BytesMut::new());
        flight.fill(&mut out).unwrap();
        assert_eq!(sent(&mut out), [("0".into(), 1), ("2".into(), 2)]);
        for id in [1, 2] {
            flight.acknowledged(&ack(id, ReasonCode::Success)).unwrap();
        }
        assert!(flight.is_done());
        assert_eq!(flight.settle().unwrap().refused[0].0, 1);
    }
}
