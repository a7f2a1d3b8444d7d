//! Subscribers with persistent sessions: one that is mostly offline and reads its queue now and
//! then, and one that stays connected.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{
    Filter, Packet, PingReq, PubAck, Publish, Subscribe, SubscribeReasonCode,
};
use tokio::task::JoinHandle;

use crate::client::{Client, Hello, encode};
use crate::history::{Arrival, Received};
use crate::message::Message;

/// Pause between two attempts to connect, and between two checks of the end condition.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Interval between PINGREQs.
const PING: Duration = Duration::from_secs(10);
/// A subscriber that stayed connected stops waiting after so long without a wanted message.
const QUIET: Duration = Duration::from_secs(10);
/// Time limit for connecting.
const CONNECT_MAX: Duration = Duration::from_secs(60);

/// A subscriber with a persistent session that connects only to read.
pub struct Reader {
    hello: Hello,
    addresses: Vec<SocketAddr>,
    at: usize,
    /// The messages received so far.
    pub received: Received,
    known: BTreeSet<(usize, u64)>,
    /// The wanted messages that have not come, and when one of them last came.
    left: BTreeSet<(usize, u64)>,
    progress: Instant,
    /// Number of received messages, valid or not.
    message_count: Arc<AtomicU64>,
    connections: usize,
    /// The only connection of a reader without a persistent session, between two uses.
    open: Option<Client>,
}

impl Reader {
    /// Subscribes to `filter` at QoS 1, and disconnects.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn subscribe(
        id: &str,
        addresses: &[SocketAddr],
        filter: &str,
    ) -> Result<Self, String> {
        let (reader, client) = Self::subscribed(Hello::persistent(id), addresses, filter).await?;
        client.leave().await?;
        Ok(reader)
    }

    async fn subscribed(
        hello: Hello,
        addresses: &[SocketAddr],
        filter: &str,
    ) -> Result<(Self, Client), String> {
        let mut reader = Reader {
            hello,
            addresses: addresses.to_vec(),
            at: 0,
            received: Received::default(),
            known: BTreeSet::new(),
            left: BTreeSet::new(),
            progress: Instant::now(),
            message_count: Arc::default(),
            connections: 0,
            open: None,
        };
        let mut client = reader.connect().await?;
        let filter = Filter::new(filter, QoS::AtLeastOnce);
        let mut subscribe = Subscribe::new_many([filter], None);
        subscribe.pkid = 1;
        client.send(&Packet::Subscribe(subscribe)).await?;
        match client.receive().await? {
            Packet::SubAck(ack)
                if ack.return_codes == [SubscribeReasonCode::Success(QoS::AtLeastOnce)] => {}
            other => return Err(format!("{other:?} instead of SUBACK")),
        }
        Ok((reader, client))
    }

    /// Makes `address` the next one to connect to, if it is in the reader's list.
    pub fn go_to(&mut self, address: SocketAddr) {
        if let Some(at) = self.addresses.iter().position(|known| *known == address) {
            self.at = at;
        }
    }

    /// Whether the message has arrived.
    #[must_use]
    pub fn has(&self, publisher: usize, number: u64) -> bool {
        self.known.contains(&(publisher, number))
    }

    async fn connect(&mut self) -> Result<Client, String> {
        if let Some(client) = self.open.take() {
            return Ok(client);
        }
        if self.hello.clean && self.connections > 0 {
            return Err(format!("{} has lost its connection", self.hello.id));
        }
        let deadline = Instant::now() + CONNECT_MAX;
        loop {
            let address = self.addresses[self.at % self.addresses.len()];
            match Client::connect(address, &self.hello).await {
                Ok((client, _)) => {
                    self.connections += 1;
                    return Ok(client);
                }
                Err(why) if Instant::now() > deadline => {
                    return Err(format!("{} cannot connect: {why}", self.hello.id));
                }
                Err(_) => self.at += 1,
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    /// Receives until all of `wanted` have arrived, or none of them has for `quiet`. Reconnects as
    /// often as needed. Returns how many of them had not arrived before the call.
    ///
    /// # Errors
    /// If it cannot connect.
    pub async fn read(&mut self, wanted: &[(usize, u64)], quiet: Duration) -> Result<u64, String> {
        let known = &self.known;
        self.left = wanted
            .iter()
            .filter(|message| !known.contains(message))
            .copied()
            .collect();
        let waited = self.left.len() as u64;
        self.progress = Instant::now();
        self.serve(|reader| reader.left.is_empty() || reader.progress.elapsed() > quiet)
            .await?;
        Ok(waited)
    }

    async fn serve(&mut self, is_over: impl Fn(&Self) -> bool) -> Result<(), String> {
        while !is_over(self) {
            let mut client = self.connect().await?;
            self.progress = Instant::now();
            let mut pinged = Instant::now();
            while !is_over(self) {
                match tokio::time::timeout(RETRY_PAUSE, client.receive()).await {
                    Ok(Ok(packet)) => {
                        if self.take(&mut client, packet).await.is_err() {
                            break;
                        }
                    }
                    Ok(Err(_)) => break,
                    Err(_) => {}
                }
                if pinged.elapsed() > PING {
                    pinged = Instant::now();
                    if client.send(&Packet::PingReq(PingReq)).await.is_err() {
                        break;
                    }
                }
            }
            if self.hello.clean && is_over(self) {
                self.open = Some(client);
                break;
            }
            // If the connection is lost here, the server redelivers with DUP.
            let _lost = client.leave().await;
        }
        Ok(())
    }

    /// Handles a packet and those already buffered, and sends all answers in one write.
    async fn take(&mut self, client: &mut Client, packet: Packet) -> Result<(), String> {
        let mut answers = BytesMut::new();
        let mut next = Some(packet);
        while let Some(packet) = next {
            if let Packet::Publish(publish) = packet {
                self.note(&publish);
                if publish.qos == QoS::AtLeastOnce {
                    let ack = PubAck::new(publish.pkid, None);
                    encode(&Packet::PubAck(ack), &mut answers)?;
                }
            }
            next = client.received()?;
        }
        client.write(&answers).await
    }

    fn note(&mut self, publish: &Publish) {
        self.message_count.fetch_add(1, Ordering::Relaxed);
        let Some(message) = Message::decode(&publish.payload) else {
            let text = String::from_utf8_lossy(&publish.payload).into_owned();
            self.received.wrong.push((Instant::now(), text));
            return;
        };
        let known = (message.publisher, message.number);
        self.known.insert(known);
        if self.left.remove(&known) {
            self.progress = Instant::now();
        }
        self.received.arrivals.push(Arrival {
            publisher: message.publisher,
            number: message.number,
            at: Instant::now(),
            again: publish.dup,
            connection: self.connections,
        });
    }
}

/// A subscriber that stays connected.
pub struct LiveReader {
    stop: Arc<AtomicBool>,
    /// Messages that it waits for at its end.
    wanted: Arc<Mutex<Vec<(usize, u64)>>>,
    message_count: Arc<AtomicU64>,
    run: JoinHandle<Result<Reader, String>>,
}

impl LiveReader {
    /// Subscribes, returns when the subscription is in place, and stays connected.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn start(id: &str, addresses: &[SocketAddr], filter: &str) -> Result<Self, String> {
        Ok(Self::of(Reader::subscribe(id, addresses, filter).await?))
    }

    /// The same without a persistent session, so that its node delivers the messages directly. The
    /// loss of its connection is a failure.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn without_session(
        id: &str,
        address: SocketAddr,
        filter: &str,
    ) -> Result<Self, String> {
        let hello = Hello {
            clean: true,
            expiry_s: 0,
            ..Hello::persistent(id)
        };
        let (mut reader, client) = Reader::subscribed(hello, &[address], filter).await?;
        reader.open = Some(client);
        Ok(Self::of(reader))
    }

    fn of(mut reader: Reader) -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let wanted: Arc<Mutex<Vec<(usize, u64)>>> = Arc::default();
        let (stopped, waited) = (Arc::clone(&stop), Arc::clone(&wanted));
        let message_count = Arc::clone(&reader.message_count);
        let run = tokio::spawn(async move {
            reader.serve(|_| stopped.load(Ordering::Relaxed)).await?;
            let wanted = waited
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .clone();
            reader.read(&wanted, QUIET).await?;
            Ok(reader)
        });
        LiveReader {
            stop,
            wanted,
            message_count,
            run,
        }
    }

    /// Waits until no message has come for a while, and ends. Returns the payloads that are not
    /// numbered messages, with their times.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn finish_quiet(self) -> Result<Vec<(Instant, String)>, String> {
        let message_count = || self.message_count.load(Ordering::Relaxed);
        let (mut count, mut since) = (message_count(), Instant::now());
        while since.elapsed() < QUIET {
            tokio::time::sleep(RETRY_PAUSE).await;
            if message_count() != count {
                (count, since) = (message_count(), Instant::now());
            }
        }
        Ok(self.finish(Vec::new()).await?.wrong)
    }

    /// Waits until all of `wanted` have come, or none has for a while, and ends.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn finish(self, wanted: Vec<(usize, u64)>) -> Result<Received, String> {
        *self.wanted.lock().unwrap_or_else(PoisonError::into_inner) = wanted;
        self.stop.store(true, Ordering::Relaxed);
        let reader = self.run.await.map_err(|error| error.to_string())??;
        Ok(reader.received)
    }
}
