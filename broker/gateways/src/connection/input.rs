//! Hands the packets that a client has sent to its session.
//!
//! `bytes ─► codec ─► **input** ─► session ─► output`.

use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_mqtt::codec::CodecError;
use meridian_mqtt::packet::Packet;
use meridian_mqtt::reason::ReasonCode;

use super::pace::PacketCounts;
use super::stream::ClientStream;
use super::{Connection, commands, refusals};

/// Limit for the reads of data that a client had sent before its connection failed.
const REST_READS_MAX: usize = 256;
/// Time for which a connection that must end still takes the packets that the client has sent.
const LAST_PACKETS_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of an incomplete packet, in bytes, above which its connection ends while memory is short.
const UNFINISHED_HIGH: usize = 256 << 10;
/// Maximum of acknowledgements whose output the session holds at a time.
const ACKNOWLEDGEMENTS_MAX: usize = 256;

impl<S: ClientStream> Connection<S> {
    /// Reads the rest after the connection has failed. It may contain a DISCONNECT [MQTT-3.14.4-3].
    pub(super) async fn drain_input(&mut self) {
        for _ in 0..REST_READS_MAX {
            self.packets.output.clear();
            let (packets, counters) = (&mut self.packets, &self.conversation.broker.counters);
            if !packets.read_received(counters).await {
                break;
            }
            self.decode().await;
            if self.conversation.ended.is_some() {
                break;
            }
        }
        self.packets.output.clear();
    }

    /// Hands the whole packets of the input to the session, and carries out its output for each.
    /// Acknowledgements in a row are handled together: they become one command for the log, and
    /// the messages that take their places are looked up at once.
    pub(super) async fn decode(&mut self) -> PacketCounts {
        let mut counts = PacketCounts::default();
        loop {
            let is_acknowledgement = self.packets.begins_with_acknowledgement();
            if !self.receive_next(&mut counts) {
                break;
            }
            if is_acknowledgement {
                self.receive_acknowledgements(&mut counts);
            }
            if !self.act().await {
                continue;
            }
            if let Poll::Ready(mail) = poll_fn(|it| Poll::Ready(self.poll_mail(it))).await {
                Box::pin(self.send_meanwhile(mail)).await;
            } else if self.must_end_unread() {
                self.wakeups.reads_no_more = true;
                break;
            }
        }
        if self.packets.input.is_empty() {
            self.packets.input = BytesMut::new();
        }
        let counters = &self.conversation.broker.counters;
        counters.packets_received(counts.packets());
        counts
    }

    /// Whether the connection has had an order to end for too long. It reads the packets of the
    /// client first, which may end with a DISCONNECT. Under overload, more of them always follow.
    fn must_end_unread(&mut self) -> bool {
        let link = self.conversation.link();
        if link.is_none_or(|link| link.handle.ends(link.connection).is_none()) {
            return false;
        }
        let since = self.wakeups.ordered_to_end.get_or_insert_with(runtime::now);
        runtime::since(*since) >= LAST_PACKETS_TIMEOUT
    }

    /// Hands the acknowledgements at the beginning of the input to the session.
    fn receive_acknowledgements(&mut self, counts: &mut PacketCounts) {
        for _ in 1..ACKNOWLEDGEMENTS_MAX {
            if !(self.packets.begins_with_acknowledgement() && self.receive_next(counts)) {
                return;
            }
        }
    }

    /// Hands the next packet to the session. Returns false if there is none, or it has to wait.
    fn receive_next(&mut self, counts: &mut PacketCounts) -> bool {
        let conversation = &mut self.conversation;
        if conversation.ended.is_some() || self.limits.is_held() {
            return false;
        }
        let (before, mut refused) = (self.packets.input.len(), None);
        let next = self.packets.next_packet(&mut refused);
        if let Some(refused) = &refused {
            conversation.context.is_refused = true;
            let peer = &conversation.context.peer;
            refusals::log_refused_version(&conversation.broker, peer, refused);
        }
        let input = &mut self.packets.input;
        match next {
            Ok(Some(packet)) => {
                counts.add(&packet);
                if let Some(key) = self.packets.commands.acknowledged_by(&packet)
                    && let Some((scope, _)) = conversation.parts()
                {
                    commands::report(&scope, &key);
                }
                let now = runtime::now();
                if matches!(packet, Packet::Publish(_)) {
                    let bytes = before - input.len();
                    self.limits.rates.throttle.published(bytes as u64, now);
                }
                conversation.session.receive(packet, now);
                return true;
            }
            // Thousands of clients may send a large packet at the same time.
            Ok(None) if input.len() > UNFINISHED_HIGH && conversation.broker.memory.is_short() => {
                conversation.tracer().refused_by(Limit::Memory);
                conversation
                    .session
                    .disconnect(ReasonCode::QuotaExceeded, None);
                input.clear();
            }
            // On a slow network, a large packet takes longer than the keep alive, and the client
            // can send no ping in the middle of it.
            Ok(None) if !input.is_empty() => conversation.session.listened(runtime::now()),
            Ok(None) => {}
            Err(error) => self.malformed(&error),
        }
        false
    }

    fn malformed(&mut self, error: &CodecError) {
        let conversation = &mut self.conversation;
        metrics::counter!("meridian_malformed_packets_total").increment(1);
        if error.reason == ReasonCode::PacketTooLarge {
            conversation.tracer().refused_by(Limit::Packet);
        }
        tracing::debug!(peer = %conversation.context.peer.address, rule = error.rule, "Invalid packet received");
        conversation.context.fault = Some(match refusals::is_proxy_header(&self.packets.input) {
            true if conversation.accepted.is_none() => refusals::UNEXPECTED_PROXY_HEADER.into(),
            _ => format!("invalid packet: {}", error.rule).into(),
        });
        if let (None, Some(version)) = (&conversation.accepted, error.version) {
            self.packets.version = version;
        }
        conversation.session.malformed(error);
        self.packets.input.clear();
    }
}
