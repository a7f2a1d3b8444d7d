//! One server-side connection of MQTT 3.1.1 or 5.0, without its socket.
//!
//! `packet ─► **session** ─► packets to send, actions`. Decides what the client may do, and what
//! and when it is answered. The shell around it owns the socket and asks the shards. State that
//! must survive a connection (subscriptions, the queue, identifiers of QoS 2 publications) is kept
//! elsewhere. The shell passes the necessary part in with [`Accepted`].
//!
//! - `handshake`: CONNECT to CONNACK.
//! - `inbound`: publications of the client: flows, the server's receive maximum, the order of the
//!   answers.
//! - `outbound`: messages to the client: its receive maximum, packet identifiers, repeated sending.
//! - `window`: how many of these messages may be without an answer.
//! - `codes`: reason codes that each packet may have. `topic_alias`: both directions.
//! - `delivery`, `output`: input from the shell, and actions for it.
//!
//! Acknowledgements have no user properties, and no reason strings unless the shell passes one to
//! [`Session::subscribed_with`]. So a client that asks for no problem information gets none
//! [MQTT-3.1.2-29].

mod codes;
mod delivery;
mod handshake;
mod inbound;
mod outbound;
mod output;
mod topic_alias;
mod window;

use std::collections::{BTreeSet, VecDeque};
use std::num::NonZeroU16;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub use delivery::{Delivery, Dropped, LOOSE_HANDLES, Resume};
pub use handshake::Accepted;
use inbound::{Inbound, PublishReceipt, Releasing};
use outbound::Outbound;
pub use output::{EndedBy, Output, WillAction};

use crate::packet::{
    Ack, ConnectProperties, Disconnect, Packet, PacketId, QoS, SubAck, UnsubAck, Version,
};
use crate::reason::ReasonCode;
use crate::text::Text;

/// A client may have more open flows than its window, so that the next messages are sent while
/// flows with a PUBREC wait until their receipts are committed.
const FLOWS_PER_WINDOW: usize = 4;

/// Limits of the server for one client.
#[derive(Debug, Clone)]
pub struct SessionLimits {
    /// Time in which the whole CONNECT must arrive.
    pub connect_timeout: Duration,
    /// Maximum number of unfinished QoS 1 and 2 publications of the client.
    pub receive_maximum: NonZeroU16,
    /// Number of messages without PUBACK or PUBREC that a client gets at first, unless it states a
    /// Receive Maximum. At least 1.
    pub max_inflight: u16,
    /// Maximum number of such messages for any client. At least `max_inflight`.
    pub window_max: u16,
    /// Maximum size of a packet, bytes.
    pub max_packet: u32,
    /// Maximum number of topic aliases that a client may set.
    pub topic_alias_maximum: u16,
    /// Longest keep alive, seconds. CONNACK tells it to a 5.0 client that asks for more
    /// [MQTT-3.2.2-21]. A client that asks for no keep alive has none.
    pub server_keep_alive_max_s: u16,
    /// Longest session expiry, seconds.
    pub session_expiry_max_s: u32,
    /// Maximum number of messages that wait for the client's receive maximum.
    pub outbox_messages_max: usize,
}

impl SessionLimits {
    /// Maximum number of open QoS 1 and 2 flows towards a client that asks for `receive_maximum`.
    #[must_use]
    pub fn flows_max(&self, receive_maximum: Option<NonZeroU16>) -> usize {
        let requested = receive_maximum.map_or(u16::MAX, NonZeroU16::get);
        usize::from(requested).min(FLOWS_PER_WINDOW * usize::from(self.window_max))
    }
}

/// Whether a published message has a subscriber [MQTT-3.4.2-1].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Matched {
    /// There may be a subscriber.
    Some,
    /// There is no subscriber.
    None,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum SessionPhase {
    AwaitConnect,
    Connecting,
    Connected,
    Closed,
}

/// State of one connection, see the module.
#[derive(Debug)]
pub struct Session {
    limits: Arc<SessionLimits>,
    state: SessionPhase,
    version: Version,
    outputs: VecDeque<Output>,
    /// Longest silence of the client: one and a half keep alives [MQTT-3.1.2-22].
    keep_alive_timeout: Option<Duration>,
    /// Keep alive in the client's CONNECT.
    keep_alive_s: u16,
    last_received: Instant,
    session_expiry_s: u32,
    requested_expiry_s: u32,
    /// Whether acknowledgements may have user properties [MQTT-3.1.2-29].
    takes_properties: bool,
    inbound: Inbound,
    outbound: Outbound,
    /// SUBSCRIBE and UNSUBSCRIBE that have no answer yet.
    requests: BTreeSet<PacketId>,
    /// Packets that arrived before the client was accepted.
    early: Vec<Packet>,
    ended_by: Option<EndedBy>,
}

impl Session {
    /// Creates the session of a connection that has sent nothing yet.
    #[must_use]
    pub fn new(limits: Arc<SessionLimits>, now: Instant) -> Self {
        Session {
            state: SessionPhase::AwaitConnect,
            version: Version::V5,
            outputs: VecDeque::new(),
            keep_alive_timeout: None,
            keep_alive_s: 0,
            last_received: now,
            session_expiry_s: 0,
            requested_expiry_s: 0,
            takes_properties: false,
            inbound: Inbound::new(Version::V5, NonZeroU16::MIN, 0),
            outbound: Outbound::new(Version::V5, &ConnectProperties::default(), &limits),
            requests: BTreeSet::new(),
            early: Vec::new(),
            ended_by: None,
            limits,
        }
    }

    /// Returns the next action. The shell takes all of them after every call.
    pub fn poll_output(&mut self) -> Option<Output> {
        let output = self.outputs.pop_front();
        if output.is_none() && self.outputs.capacity() > 0 {
            // An idle connection keeps no memory from busy times.
            self.outputs = VecDeque::new();
        }
        output
    }

    /// Returns the next action if it is a packet to send. The shell calls this between the
    /// deliveries of a batch, so that their packets do not pile up here.
    pub fn poll_packet(&mut self) -> Option<Packet> {
        let is_packet = |next: &mut Output| matches!(next, Output::Send(_));
        let Some(Output::Send(packet)) = self.outputs.pop_front_if(is_packet) else {
            return None;
        };
        Some(packet)
    }

    /// Time at which [`Session::handle_timeout`] is to be called.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<Instant> {
        match self.state {
            SessionPhase::AwaitConnect => Some(self.last_received + self.limits.connect_timeout),
            SessionPhase::Connected => self
                .keep_alive_timeout
                .map(|keep_alive_timeout| self.last_received + keep_alive_timeout),
            SessionPhase::Connecting | SessionPhase::Closed => None,
        }
    }

    /// Ends the connection if its timeout has passed.
    pub fn handle_timeout(&mut self, now: Instant) {
        if self.poll_timeout().is_none_or(|deadline| now < deadline) {
            return;
        }
        match self.state {
            SessionPhase::Connected => self.fail(ReasonCode::KeepAliveTimeout),
            _ => self.close(WillAction::Discard),
        }
        self.check();
    }

    /// Restarts the keep alive, but not the time for the CONNECT. For the shell, when a part of a
    /// packet has come, and after a time in which it did not read from the client.
    pub fn listened(&mut self, now: Instant) {
        if self.state == SessionPhase::Connected {
            self.last_received = now;
        }
    }

    /// Longest time that the client may be silent; `None` without a keep alive.
    #[must_use]
    pub fn keep_alive_timeout(&self) -> Option<Duration> {
        self.keep_alive_timeout
    }

    /// Current session expiry, seconds.
    #[must_use]
    pub fn session_expiry_s(&self) -> u32 {
        self.session_expiry_s
    }

    /// The side that ended the connection, and its reason. `None` while the connection lasts, and
    /// if it ended without a reason of MQTT.
    #[must_use]
    pub fn ended_by(&self) -> Option<EndedBy> {
        self.ended_by
    }

    /// Handles a packet from the client.
    pub fn receive(&mut self, packet: Packet, now: Instant) {
        match (self.state, packet) {
            (SessionPhase::AwaitConnect, Packet::Connect(connect)) => self.connect(connect, now),
            // The first packet is CONNECT, or the connection is closed [MQTT-3.1.0-1].
            (SessionPhase::AwaitConnect, _) => self.close(WillAction::Discard),
            (SessionPhase::Closed, _) => {}
            (SessionPhase::Connecting, packet) => self.early(packet),
            (SessionPhase::Connected, packet) => {
                self.last_received = now;
                self.connected(packet, now);
            }
        }
        self.check();
    }

    fn connected(&mut self, packet: Packet, now: Instant) {
        match packet {
            // A second CONNECT is an error [MQTT-3.1.0-2]; AUTH comes only after a method was
            // agreed on.
            Packet::Connect(_) | Packet::Auth(_) => self.fail(ReasonCode::ProtocolError),
            Packet::Publish(publish) => {
                let requests = &self.requests;
                match self.inbound.take(publish, |id| requests.contains(&id)) {
                    Ok(PublishReceipt::Publish(publish)) => {
                        self.outputs.push_back(Output::Publish { publish });
                    }
                    Ok(PublishReceipt::Repeated(id)) => {
                        self.send_ack(Packet::PubRec, id, ReasonCode::Success);
                    }
                    Ok(PublishReceipt::Pending) => self.answer_publications(),
                    Err(reason) => self.fail(reason),
                }
            }
            Packet::PubRel(ack) => match self.inbound.release(ack.packet_id) {
                Ok(Releasing::Release) => self.outputs.push_back(Output::Release(ack.packet_id)),
                Ok(Releasing::Pending) => {}
                Err(reason) => self.fail(reason),
            },
            Packet::PubAck(ack) => self.outbound.puback(&ack, &mut self.outputs),
            Packet::PubRec(ack) => self.outbound.pubrec(&ack, &mut self.outputs),
            Packet::PubComp(ack) => self.outbound.pubcomp(&ack, &mut self.outputs),
            Packet::Subscribe(subscribe) => {
                let id = subscribe.packet_id;
                if self.claim(id) {
                    self.outputs.push_back(Output::Subscribe(subscribe));
                } else if self.version == Version::V311 {
                    self.fail(ReasonCode::ProtocolError); // [MQTT-2.3.1-2, v3.1.1]
                } else {
                    self.send_suback(id, in_use(subscribe.filters.len()), None);
                }
            }
            Packet::Unsubscribe(unsubscribe) => {
                let id = unsubscribe.packet_id;
                if self.claim(id) {
                    self.outputs.push_back(Output::Unsubscribe(unsubscribe));
                } else if self.version == Version::V311 {
                    self.fail(ReasonCode::ProtocolError); // [MQTT-2.3.1-2, v3.1.1]
                } else {
                    self.send_unsuback(id, in_use(unsubscribe.filters.len()));
                }
            }
            Packet::PingReq => self.send(Packet::PingResp), // [MQTT-3.12.4-1]
            Packet::Disconnect(disconnect) => self.client_leaves(&disconnect),
            // Only servers send these packets, and the codec has already refused them.
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                self.fail(ReasonCode::ProtocolError);
            }
        }
        if self.state == SessionPhase::Connected {
            // An acknowledgement may have made room.
            self.outbound.pump(now, &mut self.outputs);
        }
    }

    /// Reserves the identifier of a SUBSCRIBE or UNSUBSCRIBE. Returns `false` if it is in use
    /// [MQTT-2.2.1-3].
    fn claim(&mut self, id: PacketId) -> bool {
        !self.inbound.holds(id) && self.requests.insert(id)
    }

    fn client_leaves(&mut self, disconnect: &Disconnect) {
        if let Some(expiry_s) = disconnect.session_expiry_s {
            // A session that was to end with the connection cannot be prolonged [MQTT-3.14.2-2].
            if self.requested_expiry_s == 0 && expiry_s > 0 {
                self.fail(ReasonCode::ProtocolError);
                return;
            }
            self.session_expiry_s = expiry_s.min(self.limits.session_expiry_max_s);
        }
        self.ended_by
            .get_or_insert(EndedBy::Client(disconnect.reason));
        // Only a normal disconnection deletes the will [MQTT-3.1.2-10]. Any other reason keeps it.
        self.close(match disconnect.reason {
            ReasonCode::Success => WillAction::Discard,
            _ => WillAction::Publish,
        });
    }

    /// Reports the result of a publication. Its PUBACK or PUBREC is sent after those of earlier
    /// publications [MQTT-4.6.0-2] [MQTT-4.6.0-3].
    pub fn published(&mut self, id: PacketId, result: Result<Matched, ReasonCode>) {
        let reason = match (result, self.version) {
            (Ok(Matched::None), Version::V5) => ReasonCode::NoMatchingSubscribers,
            (Ok(_), _) => ReasonCode::Success,
            (Err(reason), Version::V5) => codes::in_puback(reason),
            // 3.1.1 can only acknowledge or close the connection [MQTT-3.3.5-2, v3.1.1].
            (Err(_), Version::V311) => ReasonCode::Success,
        };
        self.inbound.published(id, reason);
        self.answer_publications();
        self.check();
    }

    /// Sets the user property of the answer to a publication, before [`Session::published`].
    pub fn annotate(&mut self, id: PacketId, property: (Text, Text)) {
        if self.takes_properties {
            self.inbound.annotate(id, property);
        }
    }

    /// Reports that a publication was certainly not accepted, and may be accepted later. A 3.1.1
    /// client is disconnected: an acknowledgement would promise delivery, and later publications
    /// would overtake this one [MQTT-3.3.5-2, v3.1.1].
    pub fn unavailable(&mut self, id: PacketId) {
        match self.version {
            Version::V5 => {
                self.inbound.unavailable(id);
                self.answer_publications();
            }
            Version::V311 => self.leave(ReasonCode::QuotaExceeded, None),
        }
        self.check();
    }

    /// Whether an acknowledgement that refuses a publication ([`Session::unavailable`]) waits for
    /// earlier ones. If the connection is lost meanwhile, the client sends the publication again.
    /// Publications accepted before that would overtake it.
    #[must_use]
    pub fn is_refusing(&self) -> bool {
        self.inbound.is_refusing()
    }

    /// Sends the acknowledgements that wait for no earlier one.
    fn answer_publications(&mut self) {
        while let Some((qos, ack)) = self.inbound.next_answer() {
            let kind = match qos {
                QoS::ExactlyOnce => Packet::PubRec,
                _ => Packet::PubAck,
            };
            self.send(kind(ack));
        }
    }

    /// Reports that the identifier of a QoS 2 publication is free. Sends PUBCOMP.
    pub fn released(&mut self, id: PacketId) {
        if self.inbound.completed(id).is_some() {
            self.send_ack(Packet::PubComp, id, ReasonCode::Success);
        }
        self.check();
    }

    /// Reports that the shell found no such QoS 2 identifier. PUBCOMP still reports success if the
    /// publication came on this connection.
    pub fn not_found(&mut self, id: PacketId) {
        let reason = match (self.inbound.completed(id), self.version) {
            (None, _) => return,
            (Some(false), Version::V5) => ReasonCode::PacketIdentifierNotFound,
            (Some(_), _) => ReasonCode::Success,
        };
        self.send_ack(Packet::PubComp, id, reason);
        self.check();
    }

    /// Reports that the replicated queue has recorded the receipt of this flow's message. Sends
    /// PUBREL [MQTT-4.3.3-8].
    pub fn receipt_committed(&mut self, id: PacketId) {
        if self.state == SessionPhase::Connected {
            self.outbound.receipt_committed(id, &mut self.outputs);
        }
        self.check();
    }

    /// Sends SUBACK, with one code for each filter.
    pub fn subscribed(&mut self, packet_id: PacketId, reasons: Vec<ReasonCode>) {
        self.subscribed_with(packet_id, reasons, None);
    }

    /// Does the same as [`Session::subscribed`], and explains in words why filters were refused. No
    /// explanation may be given to a client that asks for no problem information [MQTT-3.1.2-29].
    pub fn subscribed_with(
        &mut self,
        packet_id: PacketId,
        mut reasons: Vec<ReasonCode>,
        explanation: Option<Text>,
    ) {
        if self.requests.remove(&packet_id) {
            for reason in &mut reasons {
                *reason = codes::in_suback(*reason);
            }
            self.send_suback(packet_id, reasons, explanation);
        }
    }

    /// Sends UNSUBACK, with one code for each filter.
    pub fn unsubscribed(&mut self, packet_id: PacketId, reasons: Vec<ReasonCode>) {
        if self.requests.remove(&packet_id) {
            let reasons = match self.version {
                Version::V5 => reasons.into_iter().map(codes::in_unsuback).collect(),
                Version::V311 => Vec::new(),
            };
            self.send_unsuback(packet_id, reasons);
        }
    }

    /// Accepts a message for the client.
    ///
    /// # Errors
    /// [`Dropped`], if the message will not be sent.
    pub fn deliver(&mut self, delivery: Delivery, now: Instant) -> Result<(), Dropped> {
        if self.state != SessionPhase::Connected {
            return Err(Dropped::Closed);
        }
        let delivered = self.outbound.deliver(delivery, now, &mut self.outputs);
        self.check();
        delivered
    }

    /// Number of messages that wait for the client's receive maximum, and bytes of those that are
    /// in no replicated queue.
    #[must_use]
    pub fn waiting(&self) -> (usize, usize) {
        self.outbound.waiting()
    }

    /// Adds flows of an earlier connection behind those of [`Accepted::resume`]. `has_more`:
    /// further ones follow, so a PUBREC with an unknown identifier may belong to one of them.
    pub fn resume(&mut self, flows: Vec<Resume>, has_more: bool, now: Instant) {
        self.outbound.is_resuming = has_more;
        if self.state == SessionPhase::Connected {
            self.outbound.resume(flows);
            self.outbound.pump(now, &mut self.outputs);
        }
        self.check();
    }

    /// Number of messages that the client may have now without answering them.
    #[must_use]
    pub fn window(&self) -> usize {
        self.outbound.window.size()
    }

    /// Handles of waiting messages that no connection has sent.
    pub fn unsent(&self) -> impl Iterator<Item = u64> {
        self.outbound.unsent()
    }

    /// Removes waiting messages that `keeps` rejects, and returns their number.
    pub fn withdraw(&mut self, keeps: impl FnMut(&Delivery) -> bool) -> usize {
        if self.state != SessionPhase::Connected {
            return 0;
        }
        let withdrawn = self.outbound.withdraw(keeps, &mut self.outputs);
        self.check();
        withdrawn
    }

    /// Ends the connection for the server.
    pub fn disconnect(&mut self, reason: ReasonCode, server_reference: Option<Text>) {
        match self.state {
            SessionPhase::Connecting => self.refuse(reason, server_reference),
            SessionPhase::AwaitConnect => self.close(WillAction::Discard),
            SessionPhase::Connected | SessionPhase::Closed => self.leave(reason, server_reference),
        }
        self.check();
    }

    /// Ends the connection for the server, and tells the client why in words. DISCONNECT may
    /// explain itself to each client [MQTT-3.1.2-29].
    pub fn disconnect_with(&mut self, reason: ReasonCode, mut explanation: Option<Text>) {
        let before = self.outputs.len();
        self.disconnect(reason, None);
        for output in self.outputs.iter_mut().skip(before) {
            if let Output::Send(Packet::Disconnect(disconnect)) = output {
                disconnect.reason_string = explanation.take();
            }
        }
    }

    /// Reports that `packet` was not sent: it is larger than the client accepts [MQTT-3.1.2-24]. A
    /// message counts as sent [MQTT-3.1.2-25]. For an answer the client would wait for ever, so the
    /// connection ends.
    pub fn unsendable(&mut self, packet: &Packet) {
        match packet {
            Packet::Publish(_) | Packet::Disconnect(_) => {}
            Packet::ConnAck(connack) if connack.reason == ReasonCode::Success => {
                // DISCONNECT may follow only a CONNACK that accepts the client [MQTT-3.14.0-1].
                let is_end = |output: &Output| matches!(output, Output::Close { .. });
                self.outputs.retain(is_end);
                self.outputs
                    .push_front(handshake::refusal(ReasonCode::PacketTooLarge));
                self.close(WillAction::Discard);
            }
            Packet::ConnAck(_) => {}
            _ => self.leave(ReasonCode::PacketTooLarge, None),
        }
        self.check();
    }

    /// Ends the connection after a mistake of the client. The client is told the reason if its
    /// version has a code for it [MQTT-4.13.1-1].
    fn fail(&mut self, reason: ReasonCode) {
        self.leave(reason, None);
    }

    /// Ends the connection. A client that is to come back to this server gets no DISCONNECT, as if
    /// the network had failed: programs with libmosquitto, such as `mosquitto_sub`, connect again
    /// only if the last packet was another one.
    fn leave(&mut self, reason: ReasonCode, server_reference: Option<Text>) {
        self.ended_by.get_or_insert(EndedBy::Server(reason));
        let is_to_come_back = server_reference.is_none() && codes::is_passing_fault(reason);
        if self.state == SessionPhase::Connected && self.version == Version::V5 && !is_to_come_back
        {
            self.outputs
                .push_back(Output::Send(Packet::Disconnect(Disconnect {
                    reason: codes::in_disconnect(reason),
                    session_expiry_s: None,
                    reason_string: None,
                    user: Vec::new(),
                    server_reference,
                })));
        }
        self.close(WillAction::Publish);
    }

    fn close(&mut self, will: WillAction) {
        if self.state != SessionPhase::Closed {
            self.state = SessionPhase::Closed;
            self.early = Vec::new();
            self.outputs.push_back(Output::Close {
                will,
                session_expiry_s: self.session_expiry_s,
            });
        }
    }

    fn send(&mut self, packet: Packet) {
        if self.state == SessionPhase::Connected {
            self.outputs.push_back(Output::Send(packet));
        }
    }

    fn send_suback(
        &mut self,
        packet_id: PacketId,
        reasons: Vec<ReasonCode>,
        explanation: Option<Text>,
    ) {
        self.send(Packet::SubAck(SubAck {
            packet_id,
            reason_string: explanation,
            user: Vec::new(),
            reasons,
        }));
    }

    fn send_unsuback(&mut self, packet_id: PacketId, reasons: Vec<ReasonCode>) {
        self.send(Packet::UnsubAck(UnsubAck {
            packet_id,
            reason_string: None,
            user: Vec::new(),
            reasons,
        }));
    }

    fn send_ack(&mut self, kind: impl Fn(Ack) -> Packet, packet_id: PacketId, reason: ReasonCode) {
        self.send(kind(Ack::new(packet_id, reason)));
    }

    fn check(&self) {
        if cfg!(debug_assertions) {
            self.inbound.check();
            self.outbound.check();
            let last = self.outputs.back();
            assert!(
                self.state != SessionPhase::Closed
                    || last.is_none_or(|last| matches!(last, Output::Close { .. })),
                "nothing follows the end"
            );
            assert!(
                self.early.is_empty() || self.state == SessionPhase::Connecting,
                "what came early waits for the decision only"
            );
        }
    }
}

/// One code for each filter of a request whose identifier is in use.
fn in_use(filters: usize) -> Vec<ReasonCode> {
    vec![ReasonCode::PacketIdentifierInUse; filters]
}

#[cfg(test)]
mod tests;
