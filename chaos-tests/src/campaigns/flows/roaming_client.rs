//! An MQTT client that continues at any node, whichever way its connections end.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{
    Filter, Packet, PubAck, PubAckReason, PubRecReason, PubRel, Publish, Subscribe,
    SubscribeReasonCode,
};

use super::Stage;
use crate::client::{Client, Hello};
use crate::random::Random;

pub(super) const FORGOTTEN: &str = "lost persistent sessions";
/// Pause between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// A connection on which an answer has been missing for so long is closed.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(15);
/// The campaign fails if a client is not served for so long.
const SERVED_MAX: Duration = Duration::from_secs(60);

/// A client that reconnects to random nodes and continues its session.
pub(super) struct RoamingClient {
    pub(super) stage: Arc<Stage>,
    pub(super) random: Random,
    hello: Hello,
    client: Option<Client>,
    had_session: bool,
    identifier: u16,
}

/// The result of waiting for a packet.
pub(super) enum WaitResult<T> {
    Answer(T),
    Nothing,
    /// The connection is over.
    Ended,
}

/// The packet of a QoS 2 handshake after which the client cuts the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Cut {
    Publish,
    Received,
    Release,
    Complete,
}

impl RoamingClient {
    pub(super) fn new(stage: &Arc<Stage>, id: &str, persists: bool) -> Self {
        let hello = if persists {
            Hello::persistent(id)
        } else {
            Hello {
                clean: true,
                expiry_s: 0,
                ..Hello::persistent(id)
            }
        };
        let own = id.bytes().fold(stage.seed, |sum, byte| {
            Random::new(sum ^ u64::from(byte)).number()
        });
        RoamingClient {
            stage: Arc::clone(stage),
            random: Random::new(own),
            hello,
            client: None,
            had_session: false,
            identifier: 0,
        }
    }

    pub(super) fn persists(&self) -> bool {
        !self.hello.clean
    }

    /// Connects to any node that accepts the client, unless it is connected.
    pub(super) async fn ensure_connected(&mut self) -> Result<(), String> {
        self.connect(None).await
    }

    /// Cuts the connection, and connects to the node at `address`.
    pub(super) async fn move_to(&mut self, address: SocketAddr) -> Result<(), String> {
        self.cut();
        self.connect(Some(address)).await
    }

    async fn connect(&mut self, wanted: Option<SocketAddr>) -> Result<(), String> {
        let started = Instant::now();
        while self.client.is_none() {
            let address = wanted.unwrap_or_else(|| self.random.choose(&self.stage.addresses));
            match Client::connect(address, &self.hello).await {
                Ok((client, ack)) => {
                    if self.had_session && self.persists() && !ack.session_present {
                        self.stage.fault(FORGOTTEN, || self.hello.id.clone());
                    }
                    self.had_session = true;
                    self.client = Some(client);
                }
                Err(why) if started.elapsed() > SERVED_MAX => {
                    return Err(format!("{} could not connect: {why}", self.hello.id));
                }
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
        Ok(())
    }

    /// Closes the connection without a DISCONNECT.
    pub(super) fn cut(&mut self) {
        if self.client.take().is_some() {
            self.stage.cut.fetch_add(1, Ordering::Relaxed);
        }
    }

    fn ended(&mut self) {
        if self.client.take().is_some() {
            self.stage.lost.fetch_add(1, Ordering::Relaxed);
        }
    }

    pub(super) async fn send(&mut self, packet: &Packet) {
        if let Some(client) = &mut self.client
            && client.send(packet).await.is_err()
        {
            self.ended();
        }
    }

    /// Receives packets until `wanted` returns a value for one, or `timeout` is over. Acknowledges
    /// messages at QoS 1.
    pub(super) async fn wait_for<T>(
        &mut self,
        timeout: Duration,
        mut wanted: impl FnMut(&Packet) -> Option<T>,
    ) -> WaitResult<T> {
        let until = tokio::time::Instant::now() + timeout;
        while let Some(client) = &mut self.client {
            let packet = match tokio::time::timeout_at(until, client.receive()).await {
                Err(_) => return WaitResult::Nothing,
                Ok(Err(_)) => {
                    self.ended();
                    break;
                }
                Ok(Ok(packet)) => packet,
            };
            let found = wanted(&packet);
            if let Packet::Publish(publish) = &packet
                && publish.qos == QoS::AtLeastOnce
            {
                self.send(&Packet::PubAck(PubAck::new(publish.pkid, None)))
                    .await;
            }
            if let Some(found) = found {
                return WaitResult::Answer(found);
            }
        }
        WaitResult::Ended
    }

    /// Waits for the answer to the last packet. Without one, the next packet needs a new
    /// connection.
    async fn answer<T>(&mut self, wanted: impl FnMut(&Packet) -> Option<T>) -> Option<T> {
        match self.wait_for(ANSWER_TIMEOUT, wanted).await {
            WaitResult::Answer(answer) => return Some(answer),
            WaitResult::Nothing => self.ended(),
            WaitResult::Ended => {}
        }
        None
    }

    pub(super) fn next_identifier(&mut self) -> u16 {
        self.identifier = self.identifier.checked_add(1).unwrap_or(1);
        self.identifier
    }

    fn publication(&mut self, topic: &str, payload: &[u8], qos: QoS) -> Publish {
        Publish {
            dup: false,
            qos,
            retain: false,
            topic: Bytes::copy_from_slice(topic.as_bytes()),
            pkid: self.next_identifier(),
            payload: Bytes::copy_from_slice(payload),
            properties: None,
        }
    }

    /// Publishes at QoS 1, and repeats that until it is acknowledged.
    pub(super) async fn publish(
        &mut self,
        topic: &str,
        payload: &[u8],
        retain: bool,
    ) -> Result<(), String> {
        let mut publish = self.publication(topic, payload, QoS::AtLeastOnce);
        publish.retain = retain;
        let started = Instant::now();
        while started.elapsed() < SERVED_MAX {
            self.ensure_connected().await?;
            self.send(&Packet::Publish(publish.clone())).await;
            let id = publish.pkid;
            let acknowledged = self.answer(|packet| match packet {
                Packet::PubAck(ack) if ack.pkid == id => Some(matches!(
                    ack.reason,
                    PubAckReason::Success | PubAckReason::NoMatchingSubscribers
                )),
                _ => None,
            });
            match acknowledged.await {
                Some(true) => return Ok(()),
                // The server has refused the message, so the next attempt is a new publication.
                Some(false) => {
                    (publish.pkid, publish.dup) = (self.next_identifier(), false);
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                None => publish.dup = true,
            }
        }
        Err(format!("a publication to {topic} was not acknowledged"))
    }

    /// Completes a QoS 2 handshake. Cuts the connection once, after the packet `cut`.
    pub(super) async fn publish_exactly_once(
        &mut self,
        topic: &str,
        payload: &[u8],
        cut: Cut,
    ) -> Result<(), String> {
        let mut publish = self.publication(topic, payload, QoS::ExactlyOnce);
        let mut cut = Some(cut);
        let started = Instant::now();
        let mut is_received = false;
        while started.elapsed() < SERVED_MAX {
            self.ensure_connected().await?;
            let id = publish.pkid;
            if !is_received {
                self.send(&Packet::Publish(publish.clone())).await;
                publish.dup = true;
                if cut.take_if(|cut| *cut == Cut::Publish).is_some() {
                    self.cut();
                    continue;
                }
                let received = self.answer(|packet| match packet {
                    Packet::PubRec(ack) if ack.pkid == id => Some(matches!(
                        ack.reason,
                        PubRecReason::Success | PubRecReason::NoMatchingSubscribers
                    )),
                    _ => None,
                });
                match received.await {
                    Some(true) => is_received = true,
                    Some(false) => {
                        (publish.pkid, publish.dup) = (self.next_identifier(), false);
                        tokio::time::sleep(RETRY_PAUSE).await;
                        continue;
                    }
                    None => continue,
                }
                if cut.take_if(|cut| *cut == Cut::Received).is_some() {
                    self.cut();
                    continue;
                }
            }
            self.send(&Packet::PubRel(PubRel::new(id, None))).await;
            if cut.take_if(|cut| *cut == Cut::Release).is_some() {
                self.cut();
                continue;
            }
            let completed = self.answer(|packet| match packet {
                Packet::PubComp(complete) if complete.pkid == id => Some(()),
                _ => None,
            });
            if completed.await.is_some() {
                if cut.is_some() {
                    self.cut();
                }
                return Ok(());
            }
        }
        Err(format!("a QoS 2 handshake on {topic} did not finish"))
    }

    /// Subscribes. Returns false if the connection ended before the SUBACK.
    pub(super) async fn subscribe(&mut self, filter: &str, qos: QoS) -> Result<bool, String> {
        self.ensure_connected().await?;
        let mut subscribe = Subscribe::new_many([Filter::new(filter, qos)], None);
        subscribe.pkid = self.next_identifier();
        let id = subscribe.pkid;
        self.send(&Packet::Subscribe(subscribe)).await;
        let granted = self.answer(|packet| match packet {
            Packet::SubAck(ack) if ack.pkid == id => Some(ack.return_codes.clone()),
            _ => None,
        });
        match granted.await {
            Some(codes) if codes == [SubscribeReasonCode::Success(qos)] => Ok(true),
            Some(codes) => Err(format!("{filter}: SUBACK {codes:?}")),
            None => Ok(false),
        }
    }
}
