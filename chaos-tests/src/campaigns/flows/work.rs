//! The work of the clients in each round, and the checks of its results.

use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Packet, PubComp, PubRec, Unsubscribe};

use super::roaming_client::{Cut, FORGOTTEN, RoamingClient, WaitResult};
use super::{Stage, Worker};
use crate::client::{Client, Hello};
use crate::message::Message;
use crate::random::Random;

const LOST: &str = "QoS 2: lost";
const TWICE: &str = "QoS 2: received twice";
const OVERTAKEN: &str = "QoS 2: out of order";
const UNMARKED: &str = "QoS 2: resent without DUP";
const ALTERED: &str = "altered, or never published";
const MISSED: &str = "published after a SUBACK, and not received";
const WRONG: &str = "retained messages other than the last acknowledged one";
const DIFFERENT: &str = "retained messages that differ between nodes";
const NO_WILL: &str = "missing wills";
const EARLY_WILL: &str = "wills of clients that had disconnected normally or reconnected";
const WILL_TWICE: &str = "duplicate wills";

/// All violations that are reported.
pub(super) const FAULTS: [&str; 12] = [
    FORGOTTEN, LOST, TWICE, OVERTAKEN, UNMARKED, ALTERED, MISSED, WRONG, DIFFERENT, NO_WILL,
    EARLY_WILL, WILL_TWICE,
];

/// Time limit for every expected message, whichever node dies.
const DELIVERY_MAX: Duration = Duration::from_secs(20);
/// After the last publication, a subscriber that receives no message for so long has received all.
const QUIET: Duration = Duration::from_secs(5);

/// Publishes at QoS 2, and cuts the connection once in each handshake.
pub(super) struct Handshakes {
    client: RoamingClient,
    pub(super) number: usize,
    pub(super) sent: u64,
}

impl Handshakes {
    pub(super) fn new(stage: &Arc<Stage>, number: usize) -> Self {
        Handshakes {
            client: RoamingClient::new(stage, &format!("hands-{number}"), true),
            number,
            sent: 0,
        }
    }

    pub(super) fn topic(number: usize) -> String {
        format!("cmd/hel/hands-{number}/numbers")
    }
}

impl Worker for Handshakes {
    async fn round(mut self, count: u64, _victim: SocketAddr) -> Result<Self, String> {
        let topic = Self::topic(self.number);
        for _ in 0..count {
            let message = Message {
                publisher: self.number,
                number: self.sent,
            };
            let cuts = [Cut::Publish, Cut::Received, Cut::Release, Cut::Complete];
            let cut = self.client.random.choose(&cuts);
            let payload = message.encode(0);
            self.client
                .publish_exactly_once(&topic, &payload, cut)
                .await?;
            self.sent += 1;
        }
        Ok(self)
    }
}

/// Receives at QoS 2, and cuts its connection now and then after any packet.
pub(super) struct ReceivingClient {
    client: RoamingClient,
    pub(super) number: usize,
    cuts: bool,
    /// Packet identifiers of messages that were received and not yet released.
    held: HashSet<u16>,
    pub(super) received: Vec<Message>,
}

impl ReceivingClient {
    pub(super) async fn subscribe(
        stage: &Arc<Stage>,
        number: usize,
        filter: &str,
        cuts: bool,
    ) -> Result<Self, String> {
        let mut client = RoamingClient::new(stage, &format!("taker-{number}"), true);
        if !client.subscribe(filter, QoS::ExactlyOnce).await? {
            return Err("a connection was lost before a node was killed".to_owned());
        }
        Ok(ReceivingClient {
            client,
            number,
            cuts,
            held: HashSet::new(),
            received: Vec::new(),
        })
    }

    /// Receives until the campaign is over and no message comes any more.
    pub(super) async fn take(mut self) -> Result<Self, String> {
        loop {
            self.client.ensure_connected().await?;
            let packet = self.client.wait_for(QUIET, |packet| Some(packet.clone()));
            let answer = match packet.await {
                WaitResult::Nothing if self.client.stage.is_over.load(Ordering::Relaxed) => {
                    return Ok(self);
                }
                WaitResult::Answer(Packet::Publish(publish)) => {
                    if self.held.insert(publish.pkid) {
                        match Message::decode(&publish.payload) {
                            Some(message) => self.received.push(message),
                            None => self.client.stage.fault(ALTERED, || format!("{publish:?}")),
                        }
                    } else if !publish.dup {
                        self.client.stage.fault(UNMARKED, || format!("{publish:?}"));
                    }
                    Packet::PubRec(PubRec::new(publish.pkid, None))
                }
                WaitResult::Answer(Packet::PubRel(release)) => {
                    self.held.remove(&release.pkid);
                    Packet::PubComp(PubComp::new(release.pkid, None))
                }
                _ => continue,
            };
            // Out of eight packets, one stays unanswered before the cut, and one is answered before
            // it.
            let chance = if self.cuts {
                self.client.random.below(8)
            } else {
                7
            };
            if chance > 0 {
                self.client.send(&answer).await;
            }
            if chance < 2 {
                self.client.cut();
            }
        }
    }

    /// Compares the received messages with the `sent` ones of its publisher.
    pub(super) fn judge(&self, sent: u64) {
        let stage = &self.client.stage;
        let mut counts = vec![0_u32; usize::try_from(sent).unwrap_or(0)];
        let mut next = 0;
        for message in &self.received {
            let count = usize::try_from(message.number).ok();
            let Some(count) = count.and_then(|number| counts.get_mut(number)) else {
                stage.fault(ALTERED, || format!("{message:?}"));
                continue;
            };
            *count += 1;
            if *count > 1 {
                stage.fault(TWICE, || format!("{message:?}"));
            } else if message.number < next {
                stage.fault(OVERTAKEN, || format!("{message:?}"));
            }
            next = next.max(message.number + 1);
        }
        for (number, _) in counts.iter().enumerate().filter(|(_, count)| **count == 0) {
            stage.fault(LOST, || format!("{number} of publisher {}", self.number));
        }
    }
}

/// Publishes to each topic as soon as another client has received the SUBACK for it.
pub(super) struct Racer {
    reader: RoamingClient,
    pub(super) publisher: RoamingClient,
    number: usize,
    topics: u64,
    pub(super) raced: u64,
}

impl Racer {
    pub(super) fn new(stage: &Arc<Stage>, number: usize) -> Self {
        Racer {
            // Every second session ends with its connection, and receives messages only while it is
            // connected.
            reader: RoamingClient::new(
                stage,
                &format!("race-reader-{number}"),
                number.is_multiple_of(2),
            ),
            publisher: RoamingClient::new(stage, &format!("race-speaker-{number}"), true),
            number,
            topics: 0,
            raced: 0,
        }
    }

    /// Whether the message arrived; `None` if the session has ended with its connection.
    async fn gets(&mut self, topic: &str) -> Result<Option<bool>, String> {
        let started = Instant::now();
        while let Some(left) = DELIVERY_MAX.checked_sub(started.elapsed()) {
            let packet = self.reader.wait_for(left, |packet| match packet {
                Packet::Publish(publish) if publish.topic == topic.as_bytes() => Some(()),
                _ => None,
            });
            match packet.await {
                WaitResult::Answer(()) => return Ok(Some(true)),
                WaitResult::Nothing => break,
                WaitResult::Ended if !self.reader.persists() => return Ok(None),
                WaitResult::Ended => self.reader.ensure_connected().await?,
            }
        }
        Ok(Some(false))
    }
}

impl Worker for Racer {
    async fn round(mut self, count: u64, _victim: SocketAddr) -> Result<Self, String> {
        let until = self.raced + count;
        while self.raced < until {
            self.topics += 1;
            let topic = format!("cmd/hel/race-{}/{}", self.number, self.topics);
            if !self.reader.subscribe(&topic, QoS::AtLeastOnce).await? {
                continue;
            }
            self.publisher.publish(&topic, b"now", false).await?;
            match self.gets(&topic).await? {
                None => continue,
                Some(true) => {}
                Some(false) => self.reader.stage.fault(MISSED, || topic.clone()),
            }
            self.raced += 1;
            let mut unsubscribe = Unsubscribe::new(topic, None);
            unsubscribe.pkid = self.reader.next_identifier();
            self.reader.send(&Packet::Unsubscribe(unsubscribe)).await;
        }
        Ok(self)
    }
}

/// Two clients publish retained messages to the same topic at the same time. After both
/// acknowledgements, two other clients read the topic.
pub(super) struct RetainedWorker {
    writers: [RoamingClient; 2],
    readers: [RoamingClient; 2],
    number: usize,
    pub(super) kept: u64,
}

impl RetainedWorker {
    /// Number of topics of each `RetainedWorker`. They are used again.
    const TOPICS: u64 = 100;

    pub(super) fn new(stage: &Arc<Stage>, number: usize) -> Self {
        let client = |what: &str, persists| {
            let id = |of: u8| format!("keeper-{what}-{number}-{of}");
            [0, 1].map(|of| RoamingClient::new(stage, &id(of), persists))
        };
        RetainedWorker {
            writers: client("writer", true),
            readers: client("reader", false),
            number,
            kept: 0,
        }
    }
}

/// The retained message of `topic`, as sent by the node to which `reader` is connected.
async fn retained(reader: &mut RoamingClient, topic: &str) -> Result<Option<Vec<u8>>, String> {
    loop {
        if !reader.subscribe(topic, QoS::AtLeastOnce).await? {
            continue;
        }
        let packet = reader.wait_for(DELIVERY_MAX, |packet| match packet {
            Packet::Publish(publish) if publish.retain && publish.topic == topic.as_bytes() => {
                Some(publish.payload.to_vec())
            }
            _ => None,
        });
        match packet.await {
            WaitResult::Answer(payload) => return Ok(Some(payload)),
            WaitResult::Nothing => return Ok(None),
            WaitResult::Ended => {}
        }
    }
}

impl Worker for RetainedWorker {
    async fn round(mut self, count: u64, _victim: SocketAddr) -> Result<Self, String> {
        for _ in 0..count {
            self.kept += 1;
            let topic = format!("cmd/hel/kept-{}/{}", self.number, self.kept % Self::TOPICS);
            let written = [0, 1].map(|writer| format!("{writer} {}", self.kept).into_bytes());
            let [one, other] = &mut self.writers;
            tokio::try_join!(
                one.publish(&topic, &written[0], true),
                other.publish(&topic, &written[1], true)
            )?;
            let [one, other] = &mut self.readers;
            let read = tokio::try_join!(retained(one, &topic), retained(other, &topic))?;
            let stage = &self.writers[0].stage;
            if read.0 != read.1 {
                stage.fault(DIFFERENT, || format!("{topic}: {read:?}"));
            }
            if !read.0.is_some_and(|read| written.contains(&read)) {
                stage.fault(WRONG, || format!("{topic}: not {written:?}"));
            }
        }
        Ok(self)
    }
}

/// Clients with wills, whose connections end in all possible ways.
pub(super) struct WillWorker {
    stage: Arc<Stage>,
    number: usize,
    random: Random,
    /// Whether each will must be published; `None` if that is unknown.
    pub(super) wills: Vec<Option<bool>>,
}

impl WillWorker {
    pub(super) const FILTER: &str = "cmd/hel/+/gone";

    pub(super) fn new(stage: &Arc<Stage>, number: usize) -> Self {
        WillWorker {
            stage: Arc::clone(stage),
            number,
            random: Random::new(stage.seed ^ (number as u64) << 32),
            wills: Vec::new(),
        }
    }

    fn hello(&self, delay_s: u32) -> Hello {
        let message = Message {
            publisher: self.number,
            number: self.wills.len() as u64,
        };
        let id = format!("will-{}-{}", self.number, self.wills.len());
        Hello::persistent(&id).leaves(format!("cmd/hel/{id}/gone"), message.encode(0), delay_s)
    }

    /// Runs one client. Returns whether its will must be published.
    async fn live(&mut self, victim: SocketAddr) -> Option<bool> {
        let others = self.stage.addresses.iter().copied();
        let others: Vec<SocketAddr> = others.filter(|address| *address != victim).collect();
        let safe = self.random.choose(&others);
        match self.random.below(4) {
            // The connection is cut.
            0 => {
                let delay_s = self.random.choose(&[0, 1, 2]);
                let hello = self.hello(delay_s);
                let address = self.random.choose(&self.stage.addresses);
                drop(Client::connect(address, &hello).await.ok()?);
                Some(true)
            }
            // The client sends DISCONNECT.
            1 => {
                let (client, _) = Client::connect(safe, &self.hello(0)).await.ok()?;
                client.leave().await.ok()?;
                Some(false)
            }
            // The connection is cut, and the client reconnects before the will delay is over.
            2 => {
                let delay = Duration::from_secs(10);
                let hello = self.hello(10);
                drop(Client::connect(safe, &hello).await.ok()?);
                let cut = Instant::now();
                let again = Hello {
                    will: None,
                    ..hello
                };
                loop {
                    let came = Client::connect(self.random.choose(&others), &again).await;
                    if cut.elapsed() > delay / 2 {
                        return None;
                    }
                    if let Ok((client, _)) = came {
                        client.leave().await.ok()?;
                        return Some(false);
                    }
                }
            }
            // The client stays connected until its node dies.
            _ => {
                let (mut client, _) = Client::connect(victim, &self.hello(0)).await.ok()?;
                let ended = tokio::time::timeout(DELIVERY_MAX, client.receive()).await;
                ended.is_ok().then_some(true)
            }
        }
    }

    /// Compares the published wills with the expected ones. Returns the number of wills without a
    /// known outcome.
    pub(super) fn judge(&self, will_subscriber: &ReceivingClient) -> u64 {
        let mut counts: HashMap<u64, u32> = HashMap::new();
        let own = will_subscriber.received.iter();
        for message in own.filter(|message| message.publisher == self.number) {
            *counts.entry(message.number).or_default() += 1;
        }
        let which = |number: u64| move || format!("will-{}-{number}", self.number);
        let mut unsure = 0;
        for (number, must_come) in (0..).zip(&self.wills) {
            match (must_come, counts.get(&number).copied().unwrap_or(0)) {
                (_, 2..) => self.stage.fault(WILL_TWICE, which(number)),
                (Some(true), 0) => self.stage.fault(NO_WILL, which(number)),
                (Some(false), 1) => self.stage.fault(EARLY_WILL, which(number)),
                (None, _) => unsure += 1,
                _ => {}
            }
        }
        unsure
    }
}

impl Worker for WillWorker {
    async fn round(mut self, count: u64, victim: SocketAddr) -> Result<Self, String> {
        for _ in 0..count {
            let must_come = self.live(victim).await;
            self.wills.push(must_come);
        }
        Ok(self)
    }
}
