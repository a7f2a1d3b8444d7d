//! The record of all that clients did and observed. The invariants are checked against it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use meridian_mqtt::packet::QoS;
use parking_lot::Mutex;

use crate::sim::Nanos;

/// One publication.
#[derive(Debug, Clone)]
pub struct Published {
    /// The client id of the publisher.
    pub publisher: String,
    /// The number of the message among those of its publisher.
    pub number: u64,
    /// The topic.
    pub topic: String,
    /// The quality of service.
    pub qos: QoS,
    /// Whether it is a retained message.
    pub retain: bool,
    /// The node of the first attempt.
    pub node: u64,
    /// Time of the first attempt.
    pub sent: Nanos,
    /// Time of the acknowledgement (PUBACK, PUBREC).
    pub acked: Option<Nanos>,
    /// Time of the refusal. A refused message is in no log, and never will be.
    pub refused: Option<Nanos>,
}

/// A message that arrived at a subscriber.
#[derive(Debug, Clone)]
pub struct Arrival {
    /// Time of the arrival.
    pub at: Nanos,
    /// The topic.
    pub topic: String,
    /// The payload.
    pub payload: String,
    /// The quality of service of the delivery.
    pub qos: QoS,
    /// The retain flag.
    pub retain: bool,
    /// The DUP flag.
    pub dup: bool,
}

/// The observations of a subscriber.
#[derive(Debug, Clone, Default)]
pub struct Subscriber {
    /// Its topic filters.
    pub filters: Vec<String>,
    /// The requested quality of service.
    pub qos: QoS,
    /// Whether its session outlives its connections. If not, `arrivals` has only those of the last
    /// connection.
    pub persistent: bool,
    /// Time of the SUBACK.
    pub subscribed: Option<Nanos>,
    /// Arrived messages in order. At QoS 2, without repetitions, which the packet identifier shows.
    pub arrivals: Vec<Arrival>,
    /// Arrivals of earlier sessions, which ended with their connections.
    pub earlier: Vec<Arrival>,
    /// Whether it is connected.
    pub connected: bool,
}

/// One connection of a [watcher](crate::clients::Watcher).
#[derive(Debug, Clone, Default)]
pub struct Watch {
    /// The node of the connection.
    pub node: u64,
    /// Time of the SUBSCRIBE.
    pub asked: Nanos,
    /// Time of the SUBACK.
    pub granted: Option<Nanos>,
    /// Arrived messages in order.
    pub arrivals: Vec<Arrival>,
    /// Time at which the client ended the connection, or noticed its end.
    pub ended: Option<Nanos>,
}

/// The end of a connection with a will, as its client observed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WillEnd {
    /// The connection is still open.
    Lives,
    /// The client sent DISCONNECT, and the node then closed the connection.
    Disconnected(Nanos),
    /// The client cut the connection.
    Cut(Nanos),
    /// The connection was lost, or the node closed it.
    Lost(Nanos),
    /// The client does not know whether the node received its DISCONNECT.
    Unknown,
}

/// A connection with a will. The payload identifies it.
#[derive(Debug, Clone)]
pub struct Will {
    /// The client id.
    pub client: String,
    /// The will delay, seconds.
    pub delay_s: u32,
    /// The node of the connection.
    pub node: u64,
    /// Time of the CONNACK.
    pub opened: Nanos,
    /// The end of the connection.
    pub end: WillEnd,
    /// Time of the client's next CONNACK.
    pub back: Option<Nanos>,
}

/// A connection with a client id that several clients share.
#[derive(Debug, Clone)]
pub struct Claim {
    /// The client id.
    pub client: String,
    /// The number of the client among those that share the id.
    pub claimant: usize,
    /// Time of the CONNACK.
    pub from: Nanos,
    /// Time at which the client noticed the end of the connection.
    pub until: Option<Nanos>,
}

/// The record of a run.
#[derive(Debug, Default)]
pub struct History {
    /// Publications, by payload.
    pub published: BTreeMap<String, Published>,
    /// Subscribers, by client id.
    pub subscribers: BTreeMap<String, Subscriber>,
    /// Connections of watchers, in order.
    pub watches: Vec<Watch>,
    /// Connections with a will, by the payload of the will.
    pub wills: BTreeMap<String, Will>,
    /// Connections with shared client ids, in order.
    pub claims: Vec<Claim>,
    /// The retained messages at the end of the run: node, topic, payload.
    pub retained: Vec<(u64, String, String)>,
    /// The nodes that returned their retained messages.
    pub read_retained: BTreeSet<u64>,
    /// Publishers and operators that have not finished.
    pub unfinished: BTreeSet<String>,
    /// Times at which a node was cut off, paused or crashed: node, start, end.
    pub disturbed: Vec<(u64, Nanos, Nanos)>,
    /// Faults that a client noticed during the run.
    pub faults: Vec<String>,
}

/// A history with several writers.
pub type Shared = Arc<Mutex<History>>;
