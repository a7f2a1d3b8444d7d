//! Keeps the list of members current, and finds nodes that are lost.

use std::collections::{BTreeMap, BTreeSet, btree_map};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::{ClusterId, SpaceLevel};
use meridian_shard::{ConnectionEpoch, MetaReply, NodeRun, label_of, log};
use serde_json::{Value, json};
use tokio::sync::watch;

use super::Member;
use super::accepted::accepted;
use super::admission::{described, entry_of};
use meridian_base::runtime;
use meridian_core::delivery::received_within;
use meridian_core::router::ShardIndex;
use meridian_core::shards::Refused;

/// A node that was silent for this long has lost its clients: their sessions count as disconnected.
const LOST: Duration = Duration::from_secs(6);
/// Key in a node's status: the nodes whose messages it received within [`LOST`].
const LIVE_PEERS: &str = "hears";
/// Key in a node's status: the nodes that it is connected to.
pub(super) const CONNECTED_PEERS: &str = "connected_to";
/// A node that was silent for this long does not count as connected, though its connection is open.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// How often lost nodes are looked for.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to wait for a shard that did not answer, before it is asked another time.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// How long to wait for other CONNECTs of a refused client that connects again and again.
const TURN_MAX: Duration = Duration::from_secs(1);
/// How long another node may take to record this node's entry.
const JOIN_MAX: Duration = Duration::from_secs(10);

impl Member {
    /// Whether this node is to lead no group, because it is to be stopped or to leave.
    #[must_use]
    pub fn is_draining(&self) -> bool {
        let meta = self.meta.lock();
        meta.nodes()
            .get(&self.id)
            .is_some_and(|member| member.draining || member.leaving)
    }

    /// Changes the cluster's entry for a member. Returns `None` if there is no such member.
    ///
    /// # Errors
    /// [`Refused`].
    pub async fn change_member(
        &self,
        id: NodeId,
        change: impl Fn(&mut log::ClusterNode),
    ) -> Result<Option<()>, Refused> {
        let changed = self.update(|meta| {
            let Some(mut member) = meta.nodes().get(&id).cloned() else {
                return Err(());
            };
            change(&mut member);
            Ok(entry_of(member))
        });
        let is_done = changed.await? == Ok(MetaReply::Done);
        Ok(is_done.then_some(()))
    }

    /// Whether `other` may be alive: a node that is only paused for some seconds is.
    pub async fn is_live(&self, other: NodeId) -> bool {
        self.live_peers().contains(&other) || self.connected_to(other).await.is_some()
    }

    /// Returns a node that is connected to `other`, if there is one: this node, or one of its live
    /// peers. The path from here to `other` may be cut while that node serves clients.
    pub async fn connected_to(&self, other: NodeId) -> Option<NodeId> {
        if other == self.id || self.connected_peers().contains(&other) {
            return Some(self.id);
        }
        let live = self.live_peers().into_iter().filter(|peer| *peer != other);
        let asked = live.map(|witness| async move {
            let connected = self.peers_of(witness, CONNECTED_PEERS).await;
            connected.contains(&other).then_some(witness)
        });
        join_all(asked).await.into_iter().flatten().next()
    }

    /// Ends a drain that began before this start, when the node has caught up: until then, it may
    /// not know the cluster's entry for it.
    pub async fn end_drain(&self) {
        while !self.waiting_for().is_empty() {
            runtime::sleep(POLL_INTERVAL).await;
        }
        while self.is_draining() && !self.references.is_leaving() {
            let undrain = |member: &mut log::ClusterNode| member.draining = false;
            match self.change_member(self.id, undrain).await {
                Ok(_) => tracing::info!("This node is no longer drained"),
                Err(error) => {
                    tracing::debug!(%error, "Could not end the drain of this node yet");
                }
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }

    /// Tells the transport and the delivery about the other nodes.
    pub fn know_members(&self) {
        let nodes = self.meta.lock().nodes().clone();
        for (id, node) in nodes.iter().filter(|(id, _)| **id != self.id) {
            let previous = self
                .known_addresses
                .lock()
                .insert(*id, node.address.clone());
            // Each address is set only once: the node may have been found elsewhere since.
            if previous.as_ref() != Some(&node.address) {
                self.transport.set_peer(*id, &node.address);
            }
        }
        for peer in self.transport.peers() {
            if self.meta.lock().is_removed(peer.node) {
                self.transport.forget_peer(peer.node);
            }
        }
        self.dispatch
            .peers
            .set(nodes.into_keys().filter(|id| *id != self.id).collect());
    }

    /// The groups of this node: `meta`, and the shards.
    #[must_use]
    pub fn group_names(&self) -> Vec<String> {
        let shards = self.shards.iter().map(|shard| shard.name.clone());
        std::iter::once("meta".to_owned()).chain(shards).collect()
    }

    /// Returns the status of a group on this node.
    #[must_use]
    pub fn group_status(&self, group: &str) -> Option<meridian_raft::GroupStatus> {
        match self.shards.named(group) {
            Some(shard) => Some(shard.group.status()),
            None => (group == "meta").then(|| self.meta_group().status()),
        }
    }

    /// Transfers the leadership of a group to another node.
    pub async fn transfer(&self, group: &str, to: NodeId) -> Result<(), String> {
        // Nothing is written until that node takes over, or another election ends. It must
        // therefore be there.
        let answers = |peer: &meridian_raft::PeerStatus| {
            peer.node == to && peer.connected && received_within(peer, Duration::from_secs(2))
        };
        if to != self.id && !self.transport.peers().iter().any(answers) {
            return Err(format!("node {to} does not answer"));
        }
        let transferred = if group == "meta" {
            self.meta_group().transfer_leader(to).await
        } else {
            let shard = self.shards.named(group).ok_or("unknown group")?;
            shard.group.transfer_leader(to).await
        };
        transferred.map_err(|error| error.to_string())
    }

    /// Hands over all groups that this node leads, so that none has to wait for an election.
    /// Returns when that is done, when no other node can take over, or at `deadline`.
    pub async fn hand_over_leads(&self, deadline: Instant) {
        if self.member.is_none() {
            return;
        }
        let mut vitals = self.vitals.watch();
        while runtime::now() < deadline {
            vitals.mark_unchanged();
            let transfers: Vec<_> = (self.group_names().into_iter().enumerate())
                .filter_map(|(at, name)| {
                    let status = self.group_status(&name)?;
                    let successors = self.successors(&status);
                    if status.leader != Some(self.id) || successors.is_empty() {
                        return None;
                    }
                    let to = successors[at % successors.len()];
                    Some(async move {
                        if let Err(reason) = self.transfer(&name, to).await {
                            tracing::debug!(
                                group = name,
                                reason,
                                "Could not transfer the leadership"
                            );
                        }
                    })
                })
                .collect();
            if transfers.is_empty() {
                return;
            }
            // All transfers run at once. A successor may be told to stop meanwhile: its group looks
            // for another one.
            let left = deadline.saturating_duration_since(runtime::now());
            tokio::select! {
                _ = runtime::timeout(left, join_all(transfers)) => {}
                _ = vitals.changed() => {}
            }
            runtime::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Returns the other voters of a group that can lead it: they answer and are not about to stop.
    /// Those with a full or slow disk count only if there are no others.
    fn successors(&self, group: &meridian_raft::GroupStatus) -> Vec<NodeId> {
        let stopping = self.vitals.stopping();
        let unfit = self.unfit();
        let answers = |peer: &meridian_raft::PeerStatus| {
            peer.connected && received_within(peer, Duration::from_secs(2))
        };
        let peers = self.transport.peers();
        let peers = peers.iter().filter(|peer| answers(peer));
        let able = peers.map(|peer| peer.node);
        let able = able.filter(|id| group.voters.contains_key(id) && !stopping.contains(id));
        let able: Vec<NodeId> = able.collect();
        let fit: Vec<NodeId> = (able.iter().copied())
            .filter(|id| !unfit.contains(id))
            .collect();
        if fit.is_empty() { able } else { fit }
    }

    /// Returns the status of this node and its groups, as it sees them.
    #[must_use]
    pub fn own_status(&self) -> Value {
        let group = |name: &str, status: meridian_raft::GroupStatus| {
            json!({
                "group": name, "leader": status.leader, "term": status.term, "voters": status.voters,
                "learners": status.learners, "joint": status.joint, "last_index": status.last_index,
                "applied_index": status.applied_index,
            })
        };
        let mut groups = vec![group("meta", self.meta_group().status())];
        groups.extend(
            self.shards
                .iter()
                .map(|shard| group(&shard.name, shard.group.status())),
        );
        let space = self.vitals.space();
        let (missing, unknown) = self.region_differences();
        let unrouted: Vec<String> = self
            .unrouted()
            .into_iter()
            .map(|region| label_of(&region).to_owned())
            .collect();
        let now_s = runtime::wall_ms().div_euclid(1000);
        let standby_lag = self.standby_lag().filter(|_| self.is_standby());
        let certificates = self.certificates.get().map(|known| known.to_json(now_s));
        json!({
            "id": self.id, "disk": {
                "level": disk_level_name(space.level()), "free_bytes": space.free(), "min_free_bytes": space.min_free(),
                "slow": self.vitals.is_slow(),
                "flush_ms": self.vitals.flush_time().map(|flush| flush.as_secs_f64() * 1000.0),
            },
            "regions_unrouted": unrouted, "regions_not_configured": missing, "regions_only_configured": unknown,
            "settings_differ": self.agreed.differences(),
            "settings_unusable": self.agreed.mistakes(), "cluster_id": self.cluster_id(),
            "accepted": accepted(&self.meta.lock()).contains(&self.id),
            "version": env!("CARGO_PKG_VERSION"), "uptime_s": self.uptime().as_secs(),
            "connections": self.counters.connections(), "boot": self.boot,
            "messages_received": self.counters.received_by_qos().iter().sum::<u64>(),
            "messages_sent": self.counters.sent_by_qos().iter().sum::<u64>(),
            "waiting_for": self.waiting_for(), "not_ready": self.not_ready().map(|reason| reason.to_json()),
            "certificates": certificates, "groups": groups, LIVE_PEERS: self.live_peers(),
            CONNECTED_PEERS: self.connected_peers(), "problems": self.problems.to_json(),
            "configured_id": self.configured_id.get(),
            "one_way": self.one_way_links(),
            "standby_lag_s": standby_lag.map(|lag| lag.as_secs_f64()),
        })
    }

    /// Returns the nodes whose messages arrived lately.
    fn live_peers(&self) -> Vec<NodeId> {
        let peers = self.transport.peers();
        let live = peers.iter().filter(|peer| received_within(peer, LOST));
        live.map(|peer| peer.node).collect()
    }

    /// Returns the nodes that this node is connected to. A process that ends is missing at once.
    fn connected_peers(&self) -> Vec<NodeId> {
        let peers = self.transport.peers().into_iter();
        let connected = peers.filter(|peer| peer.connected && received_within(peer, SILENCE_MAX));
        connected.map(|peer| peer.node).collect()
    }

    /// Returns the list `key` in the status of `other`. It is empty if that node does not answer,
    /// or if its version has no such list.
    async fn peers_of(&self, other: NodeId, key: &str) -> Vec<NodeId> {
        let status = v1::request::Body::Status(v1::Status {});
        let Ok(v1::reply::Body::Status(status)) =
            self.dispatch.peers.ask(other, status, ANSWER_MAX).await
        else {
            return Vec::new();
        };
        let status: Value = serde_json::from_slice(&status).unwrap_or_default();
        let peers = status[key].as_array().into_iter().flatten();
        peers.filter_map(Value::as_u64).map(NodeId).collect()
    }
}

/// Returns the name of `level` in the API.
fn disk_level_name(level: SpaceLevel) -> &'static str {
    match level {
        SpaceLevel::Ample => "ample",
        SpaceLevel::Low => "low",
        SpaceLevel::Exhausted => "exhausted",
    }
}

/// Keeps the members and this node's own entry current. Closes the sessions of connections that
/// ended with their node.
pub async fn run_presence(node: Arc<Member>, mut stop: watch::Receiver<bool>) {
    let mut changed = node.meta_changed();
    let begun = runtime::now();
    let mut closed = BTreeSet::new();
    let mut caught_up = None;
    let drawn = ClusterId::draw();
    while !*stop.borrow() {
        changed.mark_unchanged();
        let leads = leads_meta(&node, &mut caught_up).await;
        node.know_members();
        node.report_own_entry(leads).await;
        node.move_facts().await;
        node.adopt_settings();
        node.agree_on_settings(leads).await;
        node.adopt_sink_topics();
        node.note_sink_topics().await;
        if leads {
            node.accept_nodes().await;
        }
        node.keep_cluster_id(leads.then_some(drawn)).await;
        close_own(&node, &mut closed).await;
        if runtime::since(begun) > LOST {
            close_lost(&node).await;
        }
        close_unanswered(&node).await;
        if node.references.sends_clients_away() {
            // The clients are told where to go while their packets still reach the cluster.
            for session in node.registry.all() {
                session.end(ReasonCode::ServerShuttingDown);
            }
        }
        tokio::select! {
            biased;
            () = runtime::sleep(POLL_INTERVAL) => {}
            _ = changed.changed() => {}
            _ = stop.changed() => {}
        }
    }
}

/// Whether this node leads the meta group of a cluster, and has applied all entries that were
/// committed before.
///
/// Until then, a leader would take a fact for missing that its log holds, and would note another
/// one: the settings of its own file, for example. `caught_up` is the last term in which this node
/// had applied them.
async fn leads_meta(node: &Member, caught_up: &mut Option<u64>) -> bool {
    let group = node.meta_group();
    if node.member.is_none() || !group.is_leader() {
        return false;
    }
    let term = Some(group.status().term);
    if *caught_up != term && group.linearize(ANSWER_MAX).await.is_ok() {
        *caught_up = term;
    }
    *caught_up == term
}

impl Member {
    /// Makes sure that the cluster's entry for this node matches its configuration. `leads`: as
    /// returned by [`leads_meta`].
    async fn report_own_entry(&self, leads: bool) {
        let Some(member) = &self.member else { return };
        let known = self.meta.lock().nodes().get(&self.id).cloned();
        let wanted = described(member, known.as_ref());
        // A node that was never admitted waits for that. The founder admits itself.
        let founds = known.is_none() && leads;
        if !founds && known.is_none_or(|known| known == wanted) {
            return;
        }
        let result = match self.meta_group().status().leader {
            // The leader may know more than this node does after a start, such as that this node is
            // no longer draining.
            Some(leader) if leader != self.id => {
                let join = v1::request::Body::Join(v1::Join {
                    node: Some(wanted),
                    ..Default::default()
                });
                self.dispatch
                    .peers
                    .ask(leader, join, JOIN_MAX)
                    .await
                    .map(|_| ())
            }
            Some(_) if !leads => return,
            _ => {
                let put = self.update(|meta| {
                    let own = described(member, meta.nodes().get(&self.id));
                    Ok::<_, Infallible>(entry_of(own))
                });
                put.await.map(|_| ())
            }
        };
        if let Err(error) = result {
            tracing::debug!(%error, "Could not report the address of this node to the cluster");
        }
    }
}

/// Closes the sessions of connections that ended with earlier runs of this node. `closed` has the
/// shards that are done. Shards are opened one after the other, which takes long if they have much
/// data, so each one counts for itself.
async fn close_own(node: &Member, closed: &mut BTreeSet<ShardIndex>) {
    for shard in node.shards.iter() {
        let index = shard.index;
        if closed.contains(&index) {
            continue;
        }
        // The entries that this replica still lacks may hold more of them.
        if !shard.leading.has_caught_up() || shard.group.status().leader.is_none() {
            continue;
        }
        let own =
            |run: NodeRun| run.node == NodeId(0) || run.node == node.id && run.boot != node.boot;
        if close(node, index, own).await + leave(node, index, own).await == 0 {
            closed.insert(index);
        }
    }
}

/// Closes sessions that their home shard opened too late, after their clients were refused because
/// it did not answer. No client is connected, and no other node would report that.
async fn close_unanswered(node: &Member) {
    let mut answers = BTreeMap::new();
    for (home, client_id) in node.registry.take_unanswered() {
        let shard = node.shards.get(home);
        if let btree_map::Entry::Vacant(unknown) = answers.entry(home) {
            // Commands that were on their way then are applied by now, or never will be.
            let drained = runtime::timeout(ANSWER_MAX, shard.drained()).await;
            unknown.insert(matches!(drained, Ok(Ok(()))));
        }
        if !answers[&home] {
            node.registry.unanswered(home, &client_id);
            continue;
        }
        // The client cannot connect meanwhile. One that tries to all the time does not delay the
        // others.
        let turn = runtime::timeout(TURN_MAX, node.registry.turn(&client_id)).await;
        let Ok(_turn) = turn else {
            node.registry.unanswered(home, &client_id);
            continue;
        };
        let record = {
            let state = shard.state.lock();
            state
                .session(&client_id)
                .map(|session| session.record.clone())
        };
        let is_served = |epoch| {
            let session = node.registry.get(&client_id);
            session.is_some_and(|session| session.serves(epoch))
        };
        let is_own = |record: &log::Session| {
            record.connected && record.node == node.id.0 && record.boot == node.boot
        };
        let Some(record) = record.filter(is_own) else {
            continue;
        };
        if !is_served(ConnectionEpoch(record.connection_epoch)) {
            let close = log::CloseSession {
                client_id: record.client_id,
                connection_epoch: record.connection_epoch,
                // The client was never connected [MQTT-3.1.2-8].
                publish_will: false,
                expiry_s: record.expiry_s,
                unsent_from: None,
            };
            shard.submit(log::command::Body::CloseSession(close)).await;
        }
    }
}

/// Closes the sessions of lost nodes, in the shards that this node leads.
async fn close_lost(node: &Member) {
    let led: Vec<ShardIndex> = (node.shards.iter())
        .filter(|shard| shard.leading.has_lease(&shard.group))
        .map(|shard| shard.index)
        .collect();
    let mut silent = BTreeSet::new();
    for index in &led {
        let state = node.shards.get(*index).state.lock();
        let runs = state.connected_runs().chain(state.carrying_runs());
        silent.extend(runs.map(|run| run.node));
    }
    let live_peers = node.live_peers();
    let members = node.meta.lock().nodes().clone();
    let is_there = |id: &NodeId, live: &[NodeId]| live.contains(id) && members.contains_key(id);
    silent.retain(|id| *id != NodeId(0) && *id != node.id && !is_there(id, &live_peers));
    // Perhaps only the path from that node to this one is cut, so the other nodes are asked.
    if silent.iter().any(|id| members.contains_key(id)) {
        let others = live_peers
            .iter()
            .map(|other| node.peers_of(*other, LIVE_PEERS));
        for live in join_all(others).await {
            silent.retain(|id| !is_there(id, &live));
        }
    }
    if silent.is_empty() {
        return;
    }
    for index in led {
        close(node, index, |run| silent.contains(&run.node)).await;
        leave(node, index, |run| silent.contains(&run.node)).await;
    }
}

/// Reports to the devices of a shard that the connections to a `dead` run of a node have ended.
/// Returns the number of such runs. Goes in parts: an entry for all devices would block the shard.
async fn leave(node: &Member, index: ShardIndex, dead: impl Fn(NodeRun) -> bool) -> usize {
    const DEVICES_MAX: usize = 1000;
    let shard = node.shards.get(index);
    let runs = {
        let state = shard.state.lock();
        let runs = state.carrying_runs();
        runs.filter(|run| dead(*run)).count()
    };
    let mut after = (runs > 0).then(String::new);
    while let Some(behind) = after {
        let (mut ended, last) = {
            let state = shard.state.lock();
            state.lost_connections((behind.as_str(), DEVICES_MAX), &dead)
        };
        after = last;
        let Some(awaited) = ended.pop() else {
            tokio::task::yield_now().await;
            continue;
        };
        for left in ended {
            shard.submit(log::command::Body::DevicesLeft(left)).await;
        }
        let awaited = log::command::Body::DevicesLeft(awaited);
        if let Err(error) = shard.propose(awaited).await {
            tracing::debug!(shard = shard.name, %error, "Could not report devices of lost connections yet");
            break;
        }
    }
    runs
}

/// The run of the node that serves the session, or served it last.
fn run_of(record: &log::Session) -> NodeRun {
    NodeRun {
        node: NodeId(record.node),
        boot: record.boot,
    }
}

/// Closes the sessions that count as connected to a `dead` run of a node. Returns their number.
async fn close(node: &Member, index: ShardIndex, dead: impl Fn(NodeRun) -> bool) -> usize {
    let shard = node.shards.get(index);
    let sessions: Vec<log::Session> = {
        let state = shard.state.lock();
        if !state.connected_runs().any(&dead) {
            return 0;
        }
        state
            .sessions()
            .map(|session| &session.record)
            .filter(|record| record.connected && dead(run_of(record)))
            .cloned()
            .collect()
    };
    let count = sessions.len();
    let mut last: Result<_, Refused> = Ok(meridian_shard::Reply::Done);
    for (at, session) in sessions.into_iter().enumerate() {
        let command = log::command::Body::CloseSession(log::CloseSession {
            client_id: session.client_id,
            connection_epoch: session.connection_epoch,
            publish_will: true,
            expiry_s: session.expiry_s,
            unsent_from: None,
        });
        if at + 1 == count {
            last = shard.propose(command).await;
        } else {
            shard.submit(command).await;
        }
    }
    if let Err(error) = last {
        tracing::debug!(shard = shard.name, %error, "Could not close lost connections yet");
    }
    count
}
