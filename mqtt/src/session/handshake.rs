//! CONNECT to CONNACK: accepting and refusing clients.

use std::time::{Duration, Instant};

use super::inbound::Inbound;
use super::outbound::Outbound;
use super::{EndedBy, Output, Resume, Session, SessionPhase, WillAction, codes};
use crate::codec::CodecError;
use crate::packet::{ConnAck, ConnAckProperties, Connect, Packet, Version};
use crate::reason::ReasonCode;
use crate::text::Text;

/// Packets that are kept for a client that does not wait for its CONNACK, which it need not (5.0
/// §3.1.4).
const EARLY_PACKETS_MAX: usize = 64;

/// Data of an accepted client.
#[derive(Debug)]
pub struct Accepted {
    /// The session existed before.
    pub session_present: bool,
    /// Identifier that the client sent, or that the server assigned.
    pub client_id: Text,
    /// The server assigned the identifier.
    pub assigned: bool,
    /// Session expiry that the server grants, seconds; 0 ends the session with the connection.
    pub session_expiry_s: u32,
    /// Server that would suit the client better (5.0 §3.2.2.3.16). Only a hint.
    pub server_reference: Option<Text>,
    /// Topic below which a client that asked for it may have responses sent (5.0 §3.2.2.3.15).
    pub response_information: Option<Text>,
    /// Messages that the client may have received on an earlier connection, in the order of
    /// sending.
    pub resume: Vec<Resume>,
}

/// CONNACK that refuses a client, with the reason only.
pub(super) fn refusal(reason: ReasonCode) -> Output {
    Output::Send(Packet::ConnAck(Box::new(ConnAck {
        session_present: false, // [MQTT-3.2.2-6]
        reason,
        properties: ConnAckProperties::default(),
    })))
}

impl Session {
    pub(super) fn connect(&mut self, connect: Box<Connect>, now: Instant) {
        self.state = SessionPhase::Connecting;
        self.version = connect.version;
        self.last_received = now;
        self.keep_alive_s = connect.keep_alive_s;
        self.takes_properties = connect.properties.request_problem_information != Some(false);
        self.requested_expiry_s = match connect.version {
            Version::V5 => connect.properties.session_expiry_s.unwrap_or(0),
            Version::V311 => 0,
        };
        let limits = &self.limits;
        // Needed even if the client is refused: the session may already be resumed, and must remain
        // for the next connection.
        self.session_expiry_s = connect.expiry_s().min(limits.session_expiry_max_s);
        self.inbound = Inbound::new(
            connect.version,
            limits.receive_maximum,
            limits.topic_alias_maximum,
        );
        self.outbound = Outbound::new(connect.version, &connect.properties, limits);
        // Enhanced authentication: no method is offered [MQTT-4.12.0-1].
        if connect.properties.authentication_method.is_some() {
            self.refuse(ReasonCode::BadAuthenticationMethod, None);
            return;
        }
        self.outputs.push_back(Output::Connect(connect));
    }

    /// Keeps packets that arrive before the client is accepted. If it is refused, they are not
    /// processed [MQTT-3.1.4-6].
    pub(super) fn early(&mut self, packet: Packet) {
        match packet {
            // A second CONNECT is an error, even if the first one would be refused [MQTT-3.1.0-2].
            Packet::Connect(_) => self.refuse(ReasonCode::ProtocolError, None),
            _ if self.early.len() >= EARLY_PACKETS_MAX => {
                self.refuse(ReasonCode::QuotaExceeded, None);
            }
            packet => self.early.push(packet),
        }
    }

    /// Accepts the client. Ignored unless [`Output::Connect`] waits for the decision.
    pub fn accept(&mut self, accepted: Accepted, now: Instant) {
        if self.state != SessionPhase::Connecting {
            return;
        }
        self.state = SessionPhase::Connected;
        // The time that the decision took does not count as silence of the client.
        self.last_received = now;
        self.session_expiry_s = accepted.session_expiry_s;
        let granted = match self.version {
            // 3.1.1 cannot tell the client another keep alive.
            Version::V311 => self.keep_alive_s,
            // 0 stays 0, no keep alive at all: many clients that ask for it never send PINGREQ,
            // even if CONNACK demands it. TCP probes detect a dead peer.
            Version::V5 => self.keep_alive_s.min(self.limits.server_keep_alive_max_s),
        };
        self.keep_alive_timeout =
            (granted > 0).then(|| Duration::from_millis(1500 * u64::from(granted)));
        let mut properties = ConnAckProperties::default();
        if self.version == Version::V5 {
            properties.receive_maximum = Some(self.limits.receive_maximum);
            properties.maximum_packet_size = Some(self.limits.max_packet);
            properties.topic_alias_maximum = Some(self.limits.topic_alias_maximum);
            properties.assigned_client_id = accepted.assigned.then(|| accepted.client_id.clone());
            properties.server_keep_alive_s = (granted != self.keep_alive_s).then_some(granted);
            properties.server_reference = accepted.server_reference;
            properties.response_information = accepted.response_information;
            properties.session_expiry_s = (accepted.session_expiry_s != self.requested_expiry_s)
                .then_some(accepted.session_expiry_s);
        }
        self.outputs
            .push_back(Output::Send(Packet::ConnAck(Box::new(ConnAck {
                session_present: accepted.session_present,
                reason: ReasonCode::Success,
                properties,
            }))));
        self.outbound.resume(accepted.resume);
        self.outbound.pump(now, &mut self.outputs);
        for packet in std::mem::take(&mut self.early) {
            self.receive(packet, now);
        }
        self.check();
    }

    /// Refuses the client. Ignored unless [`Output::Connect`] waits for the decision.
    pub fn refuse(&mut self, reason: ReasonCode, server_reference: Option<Text>) {
        if self.state != SessionPhase::Connecting {
            return;
        }
        self.ended_by.get_or_insert(EndedBy::Server(reason));
        let reason = codes::in_connack(reason);
        // 3.1.1 has no return code for some reasons. The connection is then closed without an
        // answer.
        if self.version == Version::V5 || reason.connack_v311().is_some() {
            let mut properties = ConnAckProperties::default();
            if self.version == Version::V5 {
                properties.server_reference = server_reference;
            }
            self.outputs
                .push_back(Output::Send(Packet::ConnAck(Box::new(ConnAck {
                    session_present: false, // [MQTT-3.2.2-6]
                    reason,
                    properties,
                }))));
        }
        self.close(WillAction::Discard);
    }

    /// Ends the connection after an error of the codec. The client is told the reason if its
    /// version has a code for it [MQTT-4.13.1-1].
    pub fn malformed(&mut self, error: &CodecError) {
        match (self.state, error.version) {
            (SessionPhase::AwaitConnect, Some(version)) => {
                self.version = version;
                self.state = SessionPhase::Connecting;
                self.refuse(error.reason, None);
            }
            (SessionPhase::AwaitConnect, None) => self.close(WillAction::Discard),
            (SessionPhase::Connecting, _) => self.refuse(error.reason, None),
            (SessionPhase::Connected, _) => self.fail(error.reason),
            (SessionPhase::Closed, _) => {}
        }
        self.check();
    }
}
