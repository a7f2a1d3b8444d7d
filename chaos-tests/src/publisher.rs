//! A publisher that resends until it has an answer: after each close it reconnects and resends the
//! unanswered publications, in order and with DUP [MQTT-4.4.0-1].

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use bytes::{Bytes, BytesMut};
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{ConnAck, Packet, PingReq, PubAck, PubAckReason, Publish};
use tokio::task::JoinHandle;

use crate::client::{Client, Hello, encode};
use crate::fixes::Fix;
use crate::history::{Connection, End, Publication, Published};
use crate::message::Message;

/// Unanswered publications at a time, unless the server's Receive Maximum is lower.
const WINDOW: u16 = 1000;
/// Pause between two attempts to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The publisher closes a connection on which no packet has come for so long.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(20);
/// Interval between PINGREQs.
const PING: Duration = Duration::from_secs(5);
/// Longest wait for a packet before the publisher sends what is due.
const TICK: Duration = Duration::from_millis(2);

/// The work of a publisher.
#[derive(Debug, Clone)]
pub struct Task {
    /// Its number, which is part of its messages.
    pub number: usize,
    /// Addresses to which it connects in turn.
    pub addresses: Vec<SocketAddr>,
    /// The messages, all at QoS 1.
    pub content: Content,
    /// Publications a second. They follow the clock, and do not wait for answers.
    pub rate: u32,
}

/// The kind of messages.
#[derive(Debug, Clone)]
pub enum Content {
    /// Numbered messages with a checksum.
    Numbers {
        /// Topics, used in turn.
        topics: Vec<String>,
        /// Length of a payload.
        bytes: usize,
    },
    /// Fixes of several devices, which take turns.
    Fixes {
        /// Number of devices.
        devices: u64,
        /// Whether the devices cross from one region to another in the middle of the fence.
        has_border: bool,
    },
}

impl Content {
    /// Topic and payload of publication `number`.
    fn of(&self, publisher: usize, number: u64) -> (String, Vec<u8>) {
        match self {
            Content::Numbers { topics, bytes } => {
                let message = Message { publisher, number };
                let turn = usize::try_from(number).unwrap_or(0) % topics.len();
                (topics[turn].clone(), message.encode(*bytes))
            }
            Content::Fixes {
                devices,
                has_border,
            } => {
                let fix = Fix {
                    publisher,
                    number,
                    devices: *devices,
                };
                let topic = match has_border {
                    true => fix.topic_at_border(),
                    false => fix.topic(),
                };
                (topic, fix.payload().into_bytes())
            }
        }
    }
}

/// A running publisher. It is aborted when it is dropped.
pub struct Publisher {
    shared: Arc<Shared>,
    /// The task; `None` once `finish` has taken its result.
    run: Option<JoinHandle<Result<(), String>>>,
}

impl Drop for Publisher {
    fn drop(&mut self) {
        if let Some(run) = &self.run {
            run.abort();
        }
    }
}

struct Shared {
    published: Mutex<Published>,
    acknowledged: AtomicU64,
    last: Mutex<Option<Instant>>,
    stop: AtomicBool,
}

impl Shared {
    fn published(&self) -> MutexGuard<'_, Published> {
        self.published
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }
}

impl Publisher {
    /// Starts publishing.
    #[must_use]
    pub fn start(task: Task) -> Self {
        let shared = Arc::new(Shared {
            published: Mutex::default(),
            acknowledged: AtomicU64::new(0),
            last: Mutex::default(),
            stop: AtomicBool::new(false),
        });
        let work = Work {
            task,
            shared: Arc::clone(&shared),
            started: Instant::now(),
            next: 0,
            waiting: VecDeque::new(),
            under_way: BTreeMap::new(),
            identifier: 0,
        };
        Publisher {
            shared,
            run: Some(tokio::spawn(work.run())),
        }
    }

    /// The history so far.
    #[must_use]
    pub fn so_far(&self) -> Published {
        self.shared.published().clone()
    }

    /// The publications from number `from` on.
    #[must_use]
    pub fn since(&self, from: u64) -> Vec<Publication> {
        let published = self.shared.published();
        let from = usize::try_from(from).unwrap_or(usize::MAX);
        published
            .publications
            .get(from..)
            .unwrap_or_default()
            .to_vec()
    }

    /// Number of acknowledged publications so far.
    #[must_use]
    pub fn acknowledged(&self) -> u64 {
        self.shared.acknowledged.load(Ordering::Relaxed)
    }

    /// Time of the last acknowledgement.
    #[must_use]
    pub fn last_acknowledged(&self) -> Option<Instant> {
        *self
            .shared
            .last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops new publications, and returns when all have an answer.
    ///
    /// # Errors
    /// If answers are missing after `timeout`, or the client itself failed.
    pub async fn finish(mut self, timeout: Duration) -> Result<Published, String> {
        self.shared.stop.store(true, Ordering::Relaxed);
        let run = self
            .run
            .as_mut()
            .ok_or("the publisher has already finished")?;
        match tokio::time::timeout(timeout, run).await {
            Ok(ended) => ended.map_err(|error| error.to_string())??,
            Err(_) => {
                let published = self.shared.published();
                let open = published
                    .publications
                    .iter()
                    .filter(|open| open.end.is_none());
                return Err(format!(
                    "{} publications have no answer within {timeout:?} after the last one",
                    open.count()
                ));
            }
        }
        Ok(self.shared.published().clone())
    }
}

struct Work {
    task: Task,
    shared: Arc<Shared>,
    started: Instant,
    /// The number of the next new message.
    next: u64,
    /// Packet identifiers and message numbers to be resent, in order.
    waiting: VecDeque<(u16, u64)>,
    /// Packet identifiers and message numbers without an answer on this connection.
    under_way: BTreeMap<u16, u64>,
    /// The last packet identifier used.
    identifier: u16,
}

impl Work {
    async fn run(mut self) -> Result<(), String> {
        // Client ids need a counter of their own, because two publishers with different topics may
        // have the same number.
        static STARTED: AtomicU64 = AtomicU64::new(0);
        let publisher_number = STARTED.fetch_add(1, Ordering::Relaxed);
        let hello = Hello::persistent(&format!("chaos-publisher-{publisher_number}"));
        for at in (0..self.task.addresses.len()).cycle() {
            let connected = Client::connect(self.task.addresses[at], &hello).await;
            if let Ok((client, ack)) = connected {
                self.shared.published().connections.push(Connection {
                    address: at,
                    opened: Instant::now(),
                    closed: None,
                });
                let Err(why) = self.serve(client, &ack).await else {
                    return Ok(());
                };
                if let Some(connection) = self.shared.published().connections.last_mut() {
                    connection.closed = Some((Instant::now(), why));
                }
                self.take_back();
            }
            if self.is_done() {
                return Ok(());
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        Err("a publisher needs an address".to_owned())
    }

    fn is_done(&self) -> bool {
        let open = !self.waiting.is_empty() || !self.under_way.is_empty();
        self.shared.stop.load(Ordering::Relaxed) && !open
    }

    /// Puts the unanswered publications of a closed connection first in line for the next one.
    fn take_back(&mut self) {
        let mut again: Vec<(u16, u64)> = std::mem::take(&mut self.under_way).into_iter().collect();
        again.extend(self.waiting.drain(..));
        again.sort_by_key(|(_, number)| *number);
        self.waiting = again.into();
    }

    /// Serves a connection until all is published and answered. Otherwise returns why the
    /// connection ended.
    async fn serve(&mut self, mut client: Client, ack: &ConnAck) -> Result<(), String> {
        let allowed = ack
            .properties
            .as_ref()
            .and_then(|properties| properties.receive_max);
        let window = usize::from(allowed.unwrap_or(u16::MAX).min(WINDOW));
        let mut pinged = Instant::now();
        let mut answered = Instant::now();
        loop {
            let mut output = BytesMut::new();
            while self.under_way.len() < window {
                let Some(packet) = self.due() else { break };
                encode(&packet, &mut output)?;
            }
            if pinged.elapsed() > PING {
                pinged = Instant::now();
                encode(&Packet::PingReq(PingReq), &mut output)?;
            }
            if !output.is_empty() {
                client.write(&output).await?;
            }
            if self.is_done() {
                return client.leave().await;
            }
            if let Ok(packet) = tokio::time::timeout(TICK, client.receive()).await {
                answered = Instant::now();
                self.take(packet?)?;
                while let Some(packet) = client.received()? {
                    self.take(packet)?;
                }
            }
            if answered.elapsed() > ANSWER_TIMEOUT {
                return Err(format!("no answer within {ANSWER_TIMEOUT:?}"));
            }
        }
    }

    /// The next packet to send, if one is due.
    fn due(&mut self) -> Option<Packet> {
        if let Some((identifier, number)) = self.waiting.pop_front() {
            self.shared.published().publications[usize::try_from(number).ok()?].attempts += 1;
            return Some(self.publish(identifier, number, true));
        }
        let due = self.started.elapsed().as_secs_f64() * f64::from(self.task.rate);
        if self.shared.stop.load(Ordering::Relaxed) || self.next as f64 >= due {
            return None;
        }
        let number = self.next;
        self.next += 1;
        let mut published = self.shared.published();
        let connection = published.connections.len() - 1;
        published.publications.push(Publication {
            sent: Instant::now(),
            connection,
            attempts: 1,
            end: None,
        });
        drop(published);
        loop {
            self.identifier = self.identifier.checked_add(1).unwrap_or(1);
            if !self.under_way.contains_key(&self.identifier) {
                return Some(self.publish(self.identifier, number, false));
            }
        }
    }

    fn publish(&mut self, identifier: u16, number: u64, again: bool) -> Packet {
        self.under_way.insert(identifier, number);
        let (topic, payload) = self.task.content.of(self.task.number, number);
        Packet::Publish(Publish {
            dup: again,
            qos: QoS::AtLeastOnce,
            retain: false,
            topic: Bytes::from(topic),
            pkid: identifier,
            payload: payload.into(),
            properties: None,
        })
    }

    fn take(&mut self, packet: Packet) -> Result<(), String> {
        let ack = match packet {
            Packet::PubAck(ack) => ack,
            Packet::PingResp(_) => return Ok(()),
            other => return Err(format!("a publisher received {other:?}")),
        };
        let number = self.under_way.remove(&ack.pkid);
        let number = number.ok_or_else(|| format!("{ack:?} does not belong to a publication"))?;
        let number = usize::try_from(number).map_err(|error| error.to_string())?;
        let (now, end) = (Instant::now(), end(&ack));
        if end == End::Acknowledged {
            self.shared.acknowledged.fetch_add(1, Ordering::Relaxed);
            *self
                .shared
                .last
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some(now);
        }
        self.shared.published().publications[number].end = Some((now, end));
        Ok(())
    }
}

fn end(ack: &PubAck) -> End {
    match ack.reason {
        PubAckReason::Success | PubAckReason::NoMatchingSubscribers => End::Acknowledged,
        other => End::Refused(format!("{other:?}")),
    }
}
