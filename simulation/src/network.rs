//! The network between nodes: one connection per pair and direction, as in the transport of `raft`.
//!
//! `Transport ─► **network** ─► the other node's groups and Calls`. Messages on one connection
//! arrive in order, late or not at all; different connections are independent. While a link is cut,
//! its messages wait. After three seconds the connection is lost with all of its messages, and the
//! outcome of pending requests is unknown. When two nodes connect, they compare their clusters with
//! the code of the transport.

mod tampering;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use fastrand::Rng;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::runtime;
use meridian_cluster::Calls;
use meridian_proto::NodeId;
use meridian_proto::raft::v1::{self, frame, group_request, group_response};
use meridian_raft::stand_in::TransportStandIn;
use meridian_raft::{ClusterId, Handler as _, NamedCluster, PeerStatus, RequestError, Transport};
use parking_lot::Mutex;
use tampering::Tampering;
use tokio::sync::oneshot;

use crate::defect::Defect;
use crate::sim::{MS, Nanos, SECOND, Sim};

/// A connection is lost after this time without a message.
const DEAD: Nanos = 3 * SECOND;

type Arrive = Box<dyn FnOnce(&Arc<Sim>) + Send>;

struct Link {
    rng: Rng,
    is_open: bool,
    /// Number of the connection. Messages of an older one do not arrive.
    connection: u64,
    cut_since: Option<Nanos>,
    /// Number of cuts so far.
    cuts: u64,
    /// Start of the silence, while no messages arrive.
    quiet_since: Option<Nanos>,
    last_arrival: Nanos,
    delay_max: Nanos,
    held: Vec<Arrive>,
}

struct Peer {
    calls: Arc<Calls>,
    transport: Transport,
}

/// The simulated network.
pub struct Network {
    pub(crate) sim: Arc<Sim>,
    nodes: Vec<u64>,
    links: Mutex<BTreeMap<(u64, u64), Link>>,
    peers: Mutex<BTreeMap<u64, Peer>>,
    /// The cluster to which the data of each node belong, if that is known.
    cluster_ids: Mutex<BTreeMap<u64, ClusterId>>,
    /// A shard whose events come late to the nodes without a replica, and the delay.
    late_events: Mutex<Option<(String, Nanos)>>,
    /// A group, and a new member of it for which a defect feigns the answers.
    feigned_member: Mutex<Option<(String, u64)>>,
    defect: Option<Defect>,
    tampering: Option<Tampering>,
}

impl Network {
    /// Creates the links between all `nodes`. They connect once both nodes run.
    #[must_use]
    pub fn new(sim: &Arc<Sim>, nodes: &[u64], defect: Option<Defect>) -> Arc<Self> {
        let mut links = BTreeMap::new();
        for from in nodes {
            for to in nodes.iter().filter(|to| *to != from) {
                let link = Link {
                    rng: sim.rng(&format!("link {from} {to}")),
                    is_open: false,
                    connection: 0,
                    cut_since: None,
                    cuts: 0,
                    quiet_since: Some(0),
                    last_arrival: 0,
                    delay_max: 2 * MS,
                    held: Vec::new(),
                };
                links.insert((*from, *to), link);
            }
        }
        Arc::new(Network {
            sim: Arc::clone(sim),
            nodes: nodes.to_vec(),
            links: Mutex::new(links),
            peers: Mutex::default(),
            cluster_ids: Mutex::default(),
            late_events: Mutex::default(),
            feigned_member: Mutex::default(),
            defect,
            tampering: defect.map(Tampering::new),
        })
    }

    /// The cluster to which the data of `node` belong, if that is known.
    #[must_use]
    pub fn cluster_id(&self, node: u64) -> Option<ClusterId> {
        self.cluster_ids.lock().get(&node).copied()
    }

    /// Changes the cluster to which the data of `node` belong. Open connections stay.
    pub fn set_cluster_id(&self, node: u64, id: Option<ClusterId>) {
        let mut ids = self.cluster_ids.lock();
        match id {
            Some(id) => ids.insert(node, id),
            None => ids.remove(&node),
        };
    }

    /// Ends the connections of `node`, which then connects again, and compares the clusters.
    ///
    /// A real node without data refuses lasting connections. Here it has some, because the answers
    /// to its questions travel on them.
    pub fn repeat_handshakes(self: &Arc<Self>, node: u64) {
        self.hang_up(node);
        for (from, to) in self.directions(node) {
            self.dial(from, to);
        }
    }

    /// Called when the process of a node starts. `calls` answers the requests of other nodes, and
    /// `transport` the messages of their groups.
    pub fn up(self: &Arc<Self>, node: u64, calls: Arc<Calls>, transport: Transport) {
        self.peers.lock().insert(node, Peer { calls, transport });
        for (from, to) in self.directions(node) {
            self.dial(from, to);
        }
    }

    /// Called when the process of a node ends. Messages that it has sent may still arrive; messages
    /// to it are lost.
    pub fn down(&self, node: u64) {
        let ended = self.peers.lock().remove(&node);
        if let Some(ended) = ended {
            ended.transport.end_simulated();
        }
        self.hang_up(node);
    }

    /// Closes all connections of `node`. Messages that it has sent may still arrive.
    fn hang_up(&self, node: u64) {
        let now = self.sim.now();
        let mut lost = Vec::new();
        for direction in self.directions(node) {
            if let Some(link) = self.links.lock().get_mut(&direction) {
                link.is_open = false;
                link.quiet_since.get_or_insert(now);
                if direction.1 == node {
                    link.connection += 1;
                }
                lost.append(&mut link.held);
            }
        }
        // Dropping them tells the callers that no answer will come. This must happen without a
        // lock.
        drop(lost);
    }

    /// Blocks all messages from `from` to `to`.
    pub fn cut(self: &Arc<Self>, from: u64, to: u64) {
        let now = self.sim.now();
        let cut = {
            let mut links = self.links.lock();
            let Some(link) = links.get_mut(&(from, to)) else {
                return;
            };
            if link.cut_since.is_some() {
                return;
            }
            link.cut_since = Some(now);
            link.cuts += 1;
            link.quiet_since.get_or_insert(now);
            link.cuts
        };
        let network = Arc::clone(self);
        self.sim.after(DEAD, move |_| network.lose(from, to, cut));
    }

    /// Ends a connection that was silent for too long.
    fn lose(&self, from: u64, to: u64, cut: u64) {
        let lost = match self.links.lock().get_mut(&(from, to)) {
            Some(link) if link.cut_since.is_some() && link.cuts == cut => {
                link.is_open = false;
                link.connection += 1;
                std::mem::take(&mut link.held)
            }
            _ => return,
        };
        // Dropping them tells the callers that no answer will come. This must happen without a
        // lock.
        drop(lost);
    }

    /// Ends a cut.
    pub fn restore_link(self: &Arc<Self>, from: u64, to: u64) {
        let (held, is_open) = {
            let mut links = self.links.lock();
            let Some(link) = links.get_mut(&(from, to)) else {
                return;
            };
            if link.cut_since.take().is_none() {
                return;
            }
            if link.is_open {
                link.quiet_since = None;
            }
            (std::mem::take(&mut link.held), link.is_open)
        };
        for arrive in held {
            self.deliver(from, to, arrive);
        }
        if !is_open {
            self.dial(from, to);
        }
    }

    /// Ends all cuts and delays.
    pub fn restore_links(self: &Arc<Self>) {
        for from in &self.nodes {
            for to in &self.nodes {
                self.restore_link(*from, *to);
            }
        }
        for link in self.links.lock().values_mut() {
            link.delay_max = 2 * MS;
        }
        *self.late_events.lock() = None;
    }

    /// Lets each source of `shard` take `delay` longer for an answer with events.
    pub fn delay_events(&self, shard: &str, delay: Nanos) {
        let event = || format!("the events of {shard} come {} ms late", delay / MS);
        self.sim.record(event);
        *self.late_events.lock() = Some((shard.to_owned(), delay));
    }

    /// The additional time that the answer to `request` takes, if any.
    fn delay_of(&self, request: &Bytes) -> Option<Nanos> {
        let (shard, delay) = self.late_events.lock().clone()?;
        let ask = tampering::question(request)?;
        (ask.shard == shard && ask.question == tampering::FOLLOW).then_some(delay)
    }

    /// Lets the leaders of `group` believe that `node` has the entries that they send to it.
    pub(crate) fn feign_member(&self, group: &str, node: u64) {
        *self.feigned_member.lock() = Some((group.to_owned(), node));
    }

    /// Delays further messages by up to `delay_max`.
    pub fn slow(&self, from: u64, to: u64, delay_max: Nanos) {
        if let Some(link) = self.links.lock().get_mut(&(from, to)) {
            link.delay_max = delay_max;
        }
    }

    fn directions(&self, node: u64) -> Vec<(u64, u64)> {
        let links = self.links.lock();
        let touches = |direction: &&(u64, u64)| direction.0 == node || direction.1 == node;
        links.keys().filter(touches).copied().collect()
    }

    fn is_up(&self, node: u64) -> bool {
        self.peers.lock().contains_key(&node)
    }

    fn dial(self: &Arc<Self>, from: u64, to: u64) {
        let wait = match self.links.lock().get_mut(&(from, to)) {
            Some(link) => link.rng.u64(20 * MS..400 * MS),
            None => return,
        };
        let network = Arc::clone(self);
        self.sim.after(wait, move |_| network.connect(from, to));
    }

    /// The reason why `to` refuses `from`, if any.
    fn objection(&self, from: u64, to: u64) -> Option<String> {
        let id = |node| self.cluster_id(node).map(|id| id.to_string());
        let (from, to) = (id(from).unwrap_or_default(), id(to).unwrap_or_default());
        let named = |id| NamedCluster {
            name: "simulated",
            id,
        };
        let objection = named(&to).objection(&named(&from));
        objection.filter(|_| self.defect != Some(Defect::MixesClusters))
    }

    fn connect(self: &Arc<Self>, from: u64, to: u64) {
        if !self.is_up(from) || !self.is_up(to) {
            return;
        }
        if let Some(reason) = self.objection(from, to) {
            let event = || format!("node {to} refuses node {from}: {reason}");
            return self.sim.record(event);
        }
        if let Some(link) = self.links.lock().get_mut(&(from, to))
            && link.cut_since.is_none()
            && !link.is_open
        {
            link.is_open = true;
            link.quiet_since = None;
        }
    }

    /// Whether `from` has a connection to `to`, as far as `from` knows.
    #[must_use]
    pub fn is_connected(&self, from: u64, to: u64) -> bool {
        let links = self.links.lock();
        links.get(&(from, to)).is_some_and(|link| link.is_open)
    }

    /// Sends a message, which runs `arrive` on arrival. Returns false if there is no connection.
    pub fn send(
        self: &Arc<Self>,
        from: u64,
        to: u64,
        arrive: impl FnOnce(&Arc<Sim>) + Send + 'static,
    ) -> bool {
        self.deliver(from, to, Box::new(arrive))
    }

    fn deliver(self: &Arc<Self>, from: u64, to: u64, arrive: Arrive) -> bool {
        let (at, connection) = {
            let mut links = self.links.lock();
            let Some(link) = links.get_mut(&(from, to)).filter(|link| link.is_open) else {
                return false;
            };
            if link.cut_since.is_some() {
                link.held.push(arrive);
                return true;
            }
            let delay = link.rng.u64(MS / 20..link.delay_max);
            link.last_arrival = (link.last_arrival + 1).max(self.sim.now() + delay);
            (link.last_arrival, link.connection)
        };
        let network = Arc::clone(self);
        self.sim.at(at, move |sim| {
            let is_same = {
                let links = network.links.lock();
                links
                    .get(&(from, to))
                    .is_some_and(|link| link.connection == connection)
            };
            if is_same && network.is_up(to) {
                sim.on_node(to, arrive);
            }
        });
        true
    }

    fn calls(&self, node: u64) -> Option<Arc<Calls>> {
        self.peers
            .lock()
            .get(&node)
            .map(|peer| Arc::clone(&peer.calls))
    }

    /// Hands a message of a group on node `from` to the group on `node`, and sends its answer back.
    fn answer_group(
        self: Arc<Self>,
        (from, node): (u64, u64),
        request: frame::Body,
        answered: oneshot::Sender<frame::Body>,
    ) {
        let peers = self.peers.lock();
        let Some(transport) = peers.get(&node).map(|peer| peer.transport.clone()) else {
            return;
        };
        drop(peers);
        let sim = Arc::clone(&self.sim);
        let mut answering = Box::pin(async move {
            let answer = transport.answer_simulated(NodeId(from), request).await;
            // The caller may have stopped waiting.
            self.send(node, from, move |_| drop(answered.send(answer)));
        });
        // The first poll hands the message over, so that the group gets the messages in order.
        if answering.as_mut().now_or_never().is_none() {
            sim.spawn(node, answering);
        }
    }

    /// Whether a defect acknowledges `request` in place of a follower that does not get it.
    fn feigns_answer(&self, direction: (u64, u64), request: &frame::Body) -> bool {
        let frame::Body::GroupRequest(request) = request else {
            return false;
        };
        let is_cut = |link: &Link| link.cut_since.is_some();
        let is_feigned =
            |(group, node): &(String, u64)| *group == request.group && *node == direction.1;
        matches!(request.body, Some(group_request::Body::Append(_)))
            && (self.defect == Some(Defect::CommitsAlone)
                && self.links.lock().get(&direction).is_some_and(is_cut)
                || self.feigned_member.lock().as_ref().is_some_and(is_feigned))
    }
}

/// The network as one node uses it.
pub struct NodeTransport {
    /// The node.
    pub node: u64,
    /// The network.
    pub network: Arc<Network>,
}

impl TransportStandIn for NodeTransport {
    fn request(
        &self,
        NodeId(node): NodeId,
        body: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, RequestError>> {
        let (own, network) = (self.node, Arc::clone(&self.network));
        async move {
            let unknown = |reason: &str| RequestError::Unknown {
                reason: reason.to_owned(),
            };
            let (answered, answer) = oneshot::channel();
            let (back, request) = (Arc::clone(&network), body.clone());
            let sent = network.send(own, node, move |sim| {
                let Some(calls) = back.calls(node) else {
                    return;
                };
                let reply = calls.request(NodeId(own), body.clone());
                let answering = async move {
                    let reply = reply.await;
                    if let Some(delay) = back.delay_of(&body) {
                        back.sim.sleep(delay).await;
                    }
                    back.send(node, own, move |_| {
                        // The caller may have stopped waiting.
                        let _gone = answered.send(reply);
                    });
                };
                sim.spawn(node, answering.boxed());
            });
            if !sent {
                return Err(RequestError::Unsent {
                    reason: "it is not connected".to_owned(),
                });
            }
            match runtime::timeout(timeout, answer).await {
                Ok(Ok(reply)) => {
                    let tampering = network.tampering.as_ref();
                    let changed = tampering.and_then(|it| it.reply((own, node), &request, &reply));
                    Ok(changed.unwrap_or(reply))
                }
                Ok(Err(_)) => Err(unknown("the connection was lost")),
                Err(_) => Err(unknown("it has not answered in time")),
            }
        }
        .boxed()
    }

    fn notify(&self, NodeId(node): NodeId, body: Bytes) -> bool {
        let (own, network) = (self.node, Arc::clone(&self.network));
        let at = Arc::clone(&network);
        let changed = network.tampering.as_ref().and_then(|it| it.notice(&body));
        let body = changed.unwrap_or(body);
        network.send(own, node, move |_| {
            if let Some(calls) = at.calls(node) {
                calls.notify(NodeId(own), body);
            }
        })
    }

    fn send_to_group(
        &self,
        NodeId(node): NodeId,
        request: frame::Body,
        answered: oneshot::Sender<frame::Body>,
    ) -> bool {
        let (direction, network) = ((self.node, node), Arc::clone(&self.network));
        if network.feigns_answer(direction, &request) {
            let body = Some(group_response::Body::Appended(true));
            let answer = frame::Body::GroupResponse(v1::GroupResponse { body });
            network.sim.after(MS, move |_| drop(answered.send(answer)));
            return true;
        }
        let arrive = move |_: &Arc<Sim>| network.answer_group(direction, request, answered);
        self.network.send(self.node, node, arrive)
    }

    fn peers(&self) -> Vec<PeerStatus> {
        let sim = &self.network.sim;
        let links = self.network.links.lock();
        let others = self.network.nodes.iter().filter(|node| **node != self.node);
        let status = |node: &u64| {
            let incoming = links.get(&(*node, self.node));
            let quiet = incoming.and_then(|link| link.quiet_since);
            let last_message_at = quiet
                .into_iter()
                .chain(sim.stopped_since(*node))
                .min()
                .unwrap_or_else(|| sim.now());
            PeerStatus {
                node: NodeId(*node),
                addr: format!("node-{node}"),
                connected: links
                    .get(&(self.node, *node))
                    .is_some_and(|link| link.is_open),
                calls: incoming.is_some_and(|link| link.is_open),
                failure: None,
                heard: Some(sim.instant(self.node, last_message_at)),
            }
        };
        others.map(status).collect()
    }
}
