//! Server side of the model: the replicated state, which survives every connection.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::*;

/// Maximum number of queued messages that the session has at a time.
const TAKEN_MAX: usize = 6;
/// Number of messages after which identifiers of the queue repeat. It is small, so that they meet
/// those that the session assigns.
const QUEUE_IDS: u64 = 24;

enum Proposal {
    Publish {
        id: Option<PacketId>,
        message: Message,
    },
    Release {
        id: PacketId,
    },
    /// The client has received a QoS 2 message.
    Received {
        id: PacketId,
        seq: u64,
    },
    /// The delivery of the message is complete.
    Settled {
        seq: u64,
    },
}

/// The part of the log that holds the session itself.
const HOME: &str = "home";

struct Queued {
    seq: u64,
    message: Message,
    is_released: bool,
}

/// Call that reports a committed entry to the session.
type Report = Box<dyn FnOnce(&mut Session)>;

pub(super) struct Log {
    version: Version,
    /// Committed publications of the client.
    pub(super) published: Vec<Message>,
    /// Identifiers of QoS 2 publications, and the topic whose part of the log holds each.
    names: BTreeMap<PacketId, &'static str>,
    /// Proposals, each with its connection. Each topic is a part of the log with an order of its
    /// own.
    proposals: BTreeMap<&'static str, VecDeque<(u32, Proposal)>>,
    queue: VecDeque<Queued>,
    /// All messages that were ever in the queue.
    pub(super) queued: Vec<Message>,
    /// Messages that were sent without the queue.
    pub(super) direct: Vec<Message>,
    /// Last message that any connection has taken. `taken_here` is the last one of this connection.
    taken_upto: u64,
    taken_here: u64,
    /// Messages that the session reported as received on this connection.
    received_here: BTreeSet<u64>,
    acknowledged_here: BTreeSet<u64>,
    next_number: u32,
    /// Whether QoS 1 messages are also sent without the queue, so that no log keeps them.
    has_direct: bool,
}

impl Log {
    pub(super) fn new(version: Version, has_direct: bool) -> Self {
        Log {
            version,
            published: Vec::new(),
            names: BTreeMap::new(),
            proposals: BTreeMap::new(),
            queue: VecDeque::new(),
            queued: Vec::new(),
            direct: Vec::new(),
            taken_upto: 0,
            taken_here: 0,
            received_here: BTreeSet::new(),
            acknowledged_here: BTreeSet::new(),
            next_number: 0,
            has_direct,
        }
    }

    pub(super) fn propose(&mut self, connection: u32, publish: &Publish) {
        let topic = publish.topic.as_ref().expect("the session resolved it");
        let message = Message::of(topic.as_str(), publish.qos, &publish.payload);
        let id = publish.packet_id;
        let part = self.proposals.entry(message.topic).or_default();
        part.push_back((connection, Proposal::Publish { id, message }));
    }

    /// Proposes to free an identifier. Returns `false` if no part of the log holds it.
    pub(super) fn propose_release(&mut self, connection: u32, id: PacketId) -> bool {
        let Some(topic) = self.names.get(&id) else {
            return false;
        };
        let part = self.proposals.entry(topic).or_default();
        part.push_back((connection, Proposal::Release { id }));
        true
    }

    /// Commits the next entry of a random part. Returns its connection, and the call that reports
    /// it.
    pub(super) fn commit_one(&mut self, random: &mut Random) -> Option<(u32, Report)> {
        let parts = self.proposals.values_mut();
        let mut parts: Vec<_> = parts.filter(|part| !part.is_empty()).collect();
        let chosen = random.below(parts.len().max(1));
        let (connection, proposal) = parts.get_mut(chosen)?.pop_front()?;
        let report: Report = match proposal {
            Proposal::Release { id } => {
                self.names.remove(&id);
                Box::new(move |session| session.released(id))
            }
            // A report of an earlier connection may be committed after a later one. It then changes
            // nothing.
            Proposal::Received { id, seq } => {
                if let Some(entry) = self.queue.iter_mut().find(|entry| entry.seq == seq) {
                    assert_eq!(entry.message.qos, QoS::ExactlyOnce);
                    entry.is_released = true;
                }
                Box::new(move |session| session.receipt_committed(id))
            }
            Proposal::Settled { seq } => {
                self.queue.retain(|entry| entry.seq != seq);
                Box::new(|_| ())
            }
            Proposal::Publish { id, message } => {
                let result = self.publish(id, message);
                match id {
                    Some(id) => Box::new(move |session| session.published(id, result)),
                    None => Box::new(|_| ()),
                }
            }
        };
        Some((connection, report))
    }

    fn publish(&mut self, id: Option<PacketId>, message: Message) -> Result<Matched, ReasonCode> {
        if message.is_refused(self.version) {
            return Err(ReasonCode::QuotaExceeded);
        }
        let name = id.filter(|_| message.qos == QoS::ExactlyOnce);
        let is_new = name.is_none_or(|name| self.names.insert(name, message.topic).is_none());
        if is_new {
            self.published.push(message);
        }
        Ok(Matched::Some)
    }

    fn next_message(&mut self, qos: QoS, topics: &[&'static str], random: &mut Random) -> Message {
        self.next_number += 1;
        Message {
            number: self.next_number,
            topic: topics[random.below(topics.len())],
            qos,
        }
    }

    /// Publishes a message into the queue of the session.
    pub(super) fn enqueue(&mut self, random: &mut Random) {
        let qos = random.qos();
        if qos == QoS::AtMostOnce || self.queue.len() >= QUEUE_IDS as usize {
            return;
        }
        // An identifier is not used again while its message is in the queue.
        let seq = self.queued.len() as u64 + 1;
        if self
            .queue
            .front()
            .is_some_and(|first| seq - first.seq >= QUEUE_IDS)
        {
            return;
        }
        let message = self.next_message(qos, &DOWN[..3], random);
        self.queued.push(message);
        self.queue.push_back(Queued {
            seq,
            message,
            is_released: false,
        });
    }

    /// Publishes a message that no queue keeps.
    pub(super) fn deliver_direct(
        &mut self,
        session: &mut Session,
        now: Instant,
        random: &mut Random,
    ) {
        let qos = random.qos().min(QoS::AtLeastOnce);
        if qos > QoS::AtMostOnce && !self.has_direct {
            return;
        }
        // These messages have a topic of their own, on which numbers ascend.
        let message = self.next_message(qos, &DOWN[3..], random);
        match session.deliver(delivery_of(message, None), now) {
            Ok(()) => self.direct.push(message),
            Err(Dropped::TooLarge) => assert!(message.is_too_large()),
            Err(Dropped::Full) => assert_eq!(qos, QoS::AtLeastOnce),
            Err(other) => panic!("{other:?}"),
        }
    }

    /// Passes the next queued message to the session. Returns `false` if there is none, or no room.
    pub(super) fn hand_over(&mut self, session: &mut Session, now: Instant) -> bool {
        let here = self.taken_here;
        let taken = self.queue.iter().filter(|entry| entry.seq <= here).count();
        let next = self.queue.iter().find(|entry| entry.seq > here);
        let Some(next) = next.filter(|_| taken < TAKEN_MAX) else {
            return false;
        };
        let (seq, message) = (next.seq, next.message);
        match session.deliver(delivery_of(message, Some(seq)), now) {
            Ok(()) => {}
            // The message stays in the queue.
            Err(Dropped::Full) => return false,
            Err(Dropped::TooLarge) => {
                assert!(message.is_too_large() && self.version == Version::V5);
                self.queue.retain(|entry| entry.seq != seq);
            }
            Err(other) => panic!("{other:?}"),
        }
        self.taken_here = seq;
        self.taken_upto = self.taken_upto.max(seq);
        true
    }

    /// Returns the messages that an earlier connection has taken.
    pub(super) fn resume(&mut self) -> Vec<Resume> {
        self.taken_here = self.taken_upto;
        self.received_here.clear();
        self.acknowledged_here.clear();
        let taken = self.queue.iter();
        let taken = taken.filter(|entry| entry.seq <= self.taken_upto);
        taken
            .map(|entry| match entry.is_released {
                true => Resume::Released {
                    packet_id: queue_id(entry.seq),
                    handle: entry.seq,
                },
                false => Resume::Publish(delivery_of(entry.message, Some(entry.seq))),
            })
            .collect()
    }

    pub(super) fn acknowledged(&mut self, connection: u32, seq: u64) {
        if seq == 0 {
            return;
        }
        let first = self.acknowledged_here.insert(seq);
        assert!(first, "each message is acknowledged once");
        self.propose_at_home(connection, Proposal::Settled { seq });
    }

    pub(super) fn received(&mut self, connection: u32, seq: u64, id: PacketId) {
        assert!(seq > 0, "what nothing keeps is noted nowhere");
        assert!(
            !self.acknowledged_here.contains(&seq),
            "what is received is still owed"
        );
        assert!(self.received_here.insert(seq), "it is received once");
        self.propose_at_home(connection, Proposal::Received { id, seq });
    }

    fn propose_at_home(&mut self, connection: u32, proposal: Proposal) {
        let part = self.proposals.entry(HOME).or_default();
        part.push_back((connection, proposal));
    }

    /// Simulates a crash of the server.
    pub(super) fn lose_what_is_not_committed(&mut self) {
        self.proposals.clear();
    }

    /// Checks that the queue is empty, and that each message of the client was published as often
    /// as its QoS allows.
    pub(super) fn check_at_rest(&self, sent: &[Message]) {
        assert!(self.queue.is_empty(), "the client has all that was queued");
        assert!(self.names.is_empty(), "all names are let go");
        check_order(&self.published, "published");
        let all: BTreeSet<_> = sent.iter().collect();
        assert!(self.published.iter().all(|message| all.contains(message)));
        for message in sent {
            let times = times(&self.published, *message);
            let right = match message.qos {
                _ if message.is_refused(self.version) => times == 0,
                QoS::AtMostOnce => times <= 1,
                QoS::AtLeastOnce => times >= 1,
                QoS::ExactlyOnce => times == 1,
            };
            assert!(right, "{message:?} was published {times} times");
        }
    }
}

fn queue_id(seq: u64) -> PacketId {
    id((seq % QUEUE_IDS) as u16 + 1)
}

fn delivery_of(message: Message, seq: Option<u64>) -> Delivery {
    Delivery {
        topic: TopicName::from_static(message.topic),
        payload: message.payload(),
        packet_id: seq.map(queue_id),
        ..delivery(message.qos, seq.unwrap_or(0))
    }
}
