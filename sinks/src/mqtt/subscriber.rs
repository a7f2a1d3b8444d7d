//! A connection that subscribes at the remote broker, with a persistent session.
//!
//! `remote broker ─► PUBLISH ─► **subscriber** ─► caller ─► PUBACK`. The caller acknowledges a
//! message when it has stored it. Until then the remote broker keeps the message, and sends it
//! again to the next connection with this client id, which may come from another node.

use std::collections::BTreeMap;
use std::num::NonZeroU16;

use meridian_mqtt::packet::{
    Ack, Packet, PacketId, Publish, QoS, RetainHandling, SubAck, Subscription, Version,
};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicFilter;
use tokio::io::AsyncReadExt as _;
use tokio::time::{Instant, Interval, timeout_at};

use super::MqttOptions;
use super::bridge::VIA;
use super::connection::{
    BufferedSocket, READ_BYTES, connect_packet, flush, next_ping, ping_timer, unexpected,
};
use crate::sink::SinkError;

/// The remote broker, and the subscriptions there.
#[derive(Debug, Clone)]
pub struct SubscriberOptions {
    /// The remote broker and the login. The client id is the same on all nodes.
    pub remote: MqttOptions,
    /// The topic filters, as the remote broker knows them.
    pub filters: Vec<TopicFilter>,
    /// How long the remote broker keeps the session without a connection, seconds.
    pub session_expiry_s: u32,
}

impl SubscriberOptions {
    /// Whether only messages from the store of the remote broker have the retain flag
    /// [MQTT-3.3.1-9].
    #[must_use]
    pub fn flags_only_stored(&self) -> bool {
        self.remote.version == Version::V311
    }

    /// Whether a sink that [forwards as](MqttOptions::forwards_as) the same name has sent this
    /// message. No Local cannot tell that, because the sink has other connections.
    #[must_use]
    pub fn is_echo(&self, publish: &Publish) -> bool {
        let mut user = publish.properties.0.iter().flat_map(|of| &of.user);
        user.any(|(name, value)| name.as_str() == VIA && value.as_str() == self.remote.mark)
    }
}

/// News from the remote broker.
#[derive(Debug)]
pub enum SubscriberEvent {
    /// The remote broker has granted all subscriptions.
    Subscribed,
    /// A message with QoS 0 or 1. The session may have subscriptions of an earlier configuration.
    Message(Publish),
}

/// See the module.
pub struct MqttSubscriber {
    link: BufferedSocket,
    /// The subscriptions without a SUBACK, and the time at which it is overdue.
    requested: BTreeMap<PacketId, TopicFilter>,
    overdue_at: Instant,
    ping_timer: Option<Interval>,
    /// Whether nothing has arrived since the last PINGREQ.
    is_silent: bool,
    /// Whether the output, or the TLS layer below it, has bytes.
    has_unsent: bool,
    session_present: bool,
}

impl MqttSubscriber {
    /// Number of messages without a PUBACK that an MQTT 5.0 broker may send.
    pub const WINDOW: u16 = 1000;

    /// Connects, and requests the subscriptions.
    ///
    /// # Errors
    /// The remote broker is not reachable, or refuses the connection.
    pub async fn open(options: &SubscriberOptions) -> Result<Self, SinkError> {
        let remote = &options.remote;
        let mut connect = connect_packet(remote)?;
        connect.clean_start = false;
        if remote.version == Version::V5 {
            connect.properties.session_expiry_s = Some(options.session_expiry_s);
            connect.properties.receive_maximum = NonZeroU16::new(Self::WINDOW);
        }
        let opened = BufferedSocket::open(remote, connect);
        let opened = timeout_at(Instant::now() + remote.timeout, opened).await;
        let late = |_| SinkError::Retry("the broker did not answer the CONNECT in time".into());
        let (mut link, connack) = opened.map_err(late)??;
        let mut requested = BTreeMap::new();
        // One packet for each filter, because cloud services limit the filters of a packet.
        for filter in &options.filters {
            let subscription = subscription(filter, remote.version);
            let subscribe = link.session.subscribe(vec![subscription]);
            requested.insert(subscribe.packet_id, filter.clone());
            link.encode(&Packet::Subscribe(subscribe))?;
        }
        Ok(MqttSubscriber {
            ping_timer: link.session.ping_interval().map(ping_timer),
            link,
            requested,
            overdue_at: Instant::now() + remote.timeout,
            is_silent: false,
            has_unsent: false,
            session_present: connack.session_present,
        })
    }

    /// Whether the remote broker had the session of an earlier connection.
    #[must_use]
    pub fn has_resumed(&self) -> bool {
        self.session_present
    }

    /// Queues a PUBACK, which [`MqttSubscriber::next_event`] sends. Messages must be acknowledged
    /// in the order of their arrival [MQTT-4.6.0-2].
    ///
    /// # Errors
    /// The packet cannot be encoded.
    pub fn acknowledge(&mut self, id: PacketId) -> Result<(), SinkError> {
        let ack = Ack::new(id, ReasonCode::Success);
        self.link.encode(&Packet::PubAck(ack))
    }

    /// Sends, reads and pings until there is news. Reads nothing unless the caller `has_room` for a
    /// message. Nothing is lost if the future is dropped.
    ///
    /// # Errors
    /// The connection has ended, or a subscription was refused.
    pub async fn next_event(&mut self, has_room: bool) -> Result<SubscriberEvent, SinkError> {
        loop {
            while has_room && let Some(packet) = self.link.decoded()? {
                if let Some(event) = self.handle(packet)? {
                    return Ok(event);
                }
            }
            if !has_room {
                // The answers of the remote broker wait behind messages that are not read.
                self.is_silent = false;
                self.overdue_at = Instant::now() + self.link.timeout;
            }
            let link = &mut self.link;
            self.has_unsent |= !link.session.output.is_empty();
            link.session.input.reserve(READ_BYTES);
            tokio::select! {
                read = link.reader.read_buf(&mut link.session.input), if has_room => {
                    link.arrived(read)?;
                    self.is_silent = false;
                }
                sent = flush(&mut link.writer, &mut link.session.output), if self.has_unsent => {
                    sent.map_err(|error| link.server.failed(&error))?;
                    self.has_unsent = false;
                }
                () = next_ping(&mut self.ping_timer) => self.ping()?,
            }
        }
    }

    fn handle(&mut self, packet: Packet) -> Result<Option<SubscriberEvent>, SinkError> {
        match packet {
            Packet::Publish(publish) if publish.qos <= QoS::AtLeastOnce => {
                Ok(Some(SubscriberEvent::Message(publish)))
            }
            Packet::SubAck(suback) => {
                let Some(filter) = self.requested.remove(&suback.packet_id) else {
                    return Err(unexpected(&Packet::SubAck(suback)));
                };
                check_granted(&filter, &suback)?;
                let is_last = self.requested.is_empty();
                Ok(is_last.then_some(SubscriberEvent::Subscribed))
            }
            Packet::PingResp => Ok(None),
            other => Err(unexpected(&other)),
        }
    }

    fn ping(&mut self) -> Result<(), SinkError> {
        let unanswered = if self.is_silent {
            "PINGREQ"
        } else if !self.requested.is_empty() && self.overdue_at <= Instant::now() {
            "SUBSCRIBE"
        } else {
            self.is_silent = true;
            return self.link.encode(&Packet::PingReq);
        };
        let message = format!("the broker does not answer {unanswered}");
        Err(SinkError::Retry(message))
    }
}

fn subscription(filter: &TopicFilter, version: Version) -> Subscription {
    let plain = Subscription::new(filter.clone(), QoS::AtLeastOnce);
    match version {
        Version::V311 => plain,
        Version::V5 => Subscription {
            retain_as_published: true,
            // Otherwise each connection would bring all retained messages again.
            retain_handling: RetainHandling::SendIfNew,
            ..plain
        },
    }
}

fn check_granted(filter: &TopicFilter, suback: &SubAck) -> Result<(), SinkError> {
    let problem = match suback.reasons[..] {
        [ReasonCode::GrantedQoS1] => return Ok(()),
        [ReasonCode::Success] => {
            tracing::warn!(
                %filter,
                "The other broker of a bridge grants only QoS 0: messages are lost while the \
                 bridge is not connected; allow QoS 1 there to keep them"
            );
            return Ok(());
        }
        [reason] if reason.is_error() => format!("refused the subscription to {filter}: {reason}"),
        _ => format!("granted neither QoS 0 nor QoS 1 for {filter}"),
    };
    Err(SinkError::Blocked(format!("the broker {problem}")))
}
