//! The other nodes: calls to them, and messages without an answer.
//!
//! A message that is in no log goes only to the nodes that want it, as `interest` says.

mod interest;

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use meridian_base::runtime::{self, join_all};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, notice};
use meridian_raft::{PeerStatus, Transport};
use meridian_shard::log;
use meridian_thread_safe::ThreadSafe;
use parking_lot::RwLock;
use prost::Message as _;

use self::interest::{OtherInterests, OwnInterest};
use crate::call::{Call, CallError, DrainCall, call_node};
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::{Levels, SubscribedLevels};

/// Interval between two checks whether a node that does not answer is there at all, and the silence
/// after which it counts as away.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const SILENCE_TIMEOUT: Duration = Duration::from_millis(1500);
/// Longest wait for the other nodes to confirm new levels.
const INTEREST_TIMEOUT: Duration = Duration::from_secs(1);

/// Whether the last message of a peer arrived within the time `limit`.
#[must_use]
pub fn received_within(peer: &PeerStatus, limit: Duration) -> bool {
    peer.heard
        .is_some_and(|heard| runtime::since(heard) < limit)
}

/// The other nodes. Cheap to clone.
#[derive(Clone, ThreadSafe)]
pub struct Peers {
    transport: Transport,
    others: Arc<RwLock<Arc<[NodeId]>>>,
    own_interest: Arc<OwnInterest>,
    other_interests: Arc<OtherInterests>,
    relayed: metrics::Counter,
}

impl Peers {
    /// Creates an empty list of nodes, which `transport` reaches. `boot` is the number of this run.
    #[must_use]
    pub fn new(transport: Transport, boot: u64) -> Self {
        Peers {
            transport,
            others: Arc::new(RwLock::new(Arc::new([]))),
            own_interest: Arc::new(OwnInterest::new(boot)),
            other_interests: Arc::default(),
            relayed: metrics::counter!("meridian_messages_relayed_total"),
        }
    }

    /// Sets the other nodes.
    pub fn set(&self, others: Vec<NodeId>) {
        *self.others.write() = others.into();
    }

    /// Returns the other nodes.
    #[must_use]
    pub fn others(&self) -> Arc<[NodeId]> {
        Arc::clone(&self.others.read())
    }

    /// Sends a message that is in no log to the other nodes that may have subscribers for it, other
    /// than shared ones. All nodes with a replica of their shard get the fixes in `seen`.
    pub fn live(&self, message: &RoutedMessage, seen: Option<(ShardIndex, v1::Seen)>) {
        let others = self.others();
        if others.is_empty() {
            return;
        }
        let (level, now) = (Levels::of_topic(&message.topic), runtime::now());
        let (shard, seen) = seen.unzip();
        let has_fixes = seen.as_ref().is_some_and(|seen| !seen.fixes.is_empty());
        let stores = |node| shard.is_some_and(|of| self.other_interests.stores(node, of, now));
        let (mut whole, mut only_seen) = (None, None);
        for node in others.iter() {
            let is_wanted = self.other_interests.wants(*node, level, now);
            let notice = match is_wanted {
                true => &mut whole,
                false if has_fixes && stores(*node) => &mut only_seen,
                false => continue,
            };
            let notice = notice.get_or_insert_with(|| {
                encode(notice::Body::Live(v1::Live {
                    message: is_wanted.then(|| message.to_message()),
                    seen: seen.clone(),
                }))
            });
            self.relayed.increment(is_wanted.into());
            self.notify(*node, notice.clone());
        }
    }

    /// Records the levels below which `node` has subscriptions.
    pub fn record_interest(&self, node: NodeId, interest: Option<v1::Interest>) {
        self.other_interests.record(node, interest, runtime::now());
    }

    /// Tells the other nodes with each report that this node uses no replica of these shards.
    pub(crate) fn set_absent_shards(&self, shards: impl Iterator<Item = ShardIndex>) {
        self.own_interest.set_absent(shards);
    }

    /// Whether no message of `node` has arrived for some time.
    pub(crate) fn is_silent(&self, node: NodeId) -> bool {
        let peers = self.transport.peers();
        let mut peers = peers.iter();
        peers.any(|peer| peer.node == node && !received_within(peer, SILENCE_TIMEOUT))
    }

    /// Returns the levels that this node reports.
    pub(crate) fn own_interest(&self, subscribed: &SubscribedLevels) -> v1::Interest {
        self.own_interest.report(subscribed, runtime::now())
    }

    /// Returns when the other nodes send the messages for all `subscribed` levels.
    pub(crate) async fn tell_interest(&self, subscribed: &SubscribedLevels) {
        let own = &*self.own_interest;
        if own.is_confirmed(subscribed) {
            return;
        }
        let told = async {
            let _turn = own.telling.lock().await;
            if own.is_confirmed(subscribed) {
                return;
            }
            let (interest, others) = (self.own_interest(subscribed), self.others());
            let peers = self.transport.peers();
            let is_away = |node: NodeId| {
                let mut peers = peers.iter();
                peers.any(|peer| peer.node == node && !received_within(peer, SILENCE_TIMEOUT))
            };
            let asked = others.iter().filter(|node| !is_away(**node));
            // A node that does not answer gets the levels with the next report. If that is late,
            // too, the node sends all messages.
            join_all(asked.map(|node| self.call(*node, interest.clone(), INTEREST_TIMEOUT))).await;
            own.confirm(&interest);
        };
        Box::pin(told).await;
    }

    /// Sends a message for one session that is connected to `node`.
    pub fn deliver(&self, node: NodeId, client_id: &str, queued: log::QueuedMessage) {
        let notice = encode(notice::Body::Deliver(v1::Deliver {
            client_id: client_id.to_owned(),
            queued: Some(queued),
        }));
        self.notify(node, notice);
    }

    /// Sends a report on this node's state.
    pub fn vitals(&self, vitals: v1::Vitals) {
        let notice = encode(notice::Body::Vitals(vitals));
        for node in self.others().iter() {
            // A node that is away gets the next report when it is back.
            let _unsent = self.transport.notify(*node, notice.clone());
        }
    }

    /// Tells how many messages busy devices have published through this node.
    pub fn busy_devices(&self, busy: Vec<(String, u32)>) {
        let others = self.others();
        if busy.is_empty() || others.is_empty() {
            return;
        }
        let device = |(device, messages)| v1::BusyDevice { device, messages };
        let notice = encode(notice::Body::BusyDevices(v1::BusyDevices {
            devices: busy.into_iter().map(device).collect(),
        }));
        for node in others.iter() {
            // A node that is away has no connections that these devices could use.
            let _unsent = self.transport.notify(*node, notice.clone());
        }
    }

    /// Has a client disconnected, on whichever node it is.
    pub fn kick(&self, client_id: &str) {
        let notice = encode(notice::Body::Kick(v1::Kick {
            client_id: client_id.to_owned(),
        }));
        for node in self.others().iter() {
            self.notify(*node, notice.clone());
        }
    }

    /// Has `node` read all that a client has sent to it. Returns when that is done, or cannot be.
    #[runtime::boxed_future]
    pub async fn drain_connection(&self, node: NodeId, client_id: &str, timeout: Duration) {
        let drain = DrainCall(client_id.to_owned());
        if let Some(Err(error)) = self.call_unless_silent(node, drain, timeout).await {
            tracing::debug!(node = node.0, %error, "Could not read the last packets of a client's earlier connection");
        }
    }

    /// Like [`Peers::call`], for an answer that may take long. `None` as soon as `node` is silent.
    pub(crate) async fn call_unless_silent<C: Call>(
        &self,
        node: NodeId,
        call: C,
        timeout: Duration,
    ) -> Option<Result<C::Reply, CallError>> {
        let mut asked = pin!(self.call(node, call, timeout));
        loop {
            if let Ok(answer) = runtime::timeout(POLL_INTERVAL, &mut asked).await {
                return Some(answer);
            }
            let peers = self.transport.peers();
            let peer = peers.iter().find(|peer| peer.node == node);
            if !peer.is_some_and(|peer| received_within(peer, SILENCE_TIMEOUT)) {
                return None;
            }
        }
    }

    /// Calls another node.
    ///
    /// # Errors
    /// [`CallError`].
    pub async fn call<C: Call>(
        &self,
        node: NodeId,
        call: C,
        timeout: Duration,
    ) -> Result<C::Reply, CallError> {
        call_node(&self.transport, node, call, timeout).await
    }

    /// Calls all other nodes at the same time, and returns the result of each.
    pub async fn call_all<C: Call + Clone>(
        &self,
        call: C,
        timeout: Duration,
    ) -> Vec<(NodeId, Result<C::Reply, CallError>)> {
        let others = self.others();
        let calls = others
            .iter()
            .map(|node| self.call(*node, call.clone(), timeout));
        let results = join_all(calls).await;
        others.iter().copied().zip(results).collect()
    }

    fn notify(&self, node: NodeId, notice: Bytes) {
        if !self.transport.notify(node, notice) {
            metrics::counter!("meridian_messages_dropped_total", "reason" => "peer_away")
                .increment(1);
        }
    }
}

fn encode(body: notice::Body) -> Bytes {
    v1::Notice { body: Some(body) }.encode_to_vec().into()
}
