//! Keeps this node's view of the sessions in a home shard equal to that shard's state.
//!
//! `apply ─► **routes** ─► registry, subscriptions`.
//!
//! Every replica does this. The leader of a source shard must know the recipients of a message, and
//! a shared subscription must have the same members on every node that chooses one.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_mqtt::topic::TopicFilter;
use meridian_proto::NodeId;
use meridian_shard::{
    ConnectionEpoch, NodeRun, Offset, SessionEpoch, ShardState, StoredSession, log,
};
use parking_lot::Mutex;

use super::dispatch::Dispatch;
use crate::router::{CurrentMap, Reach, ShardIndex, qos, text};
use crate::session::{Registry, Route, RouteOptions, SessionHandle, SessionHome};

/// Synchronises the sessions of one home shard with this node's registry and subscriptions.
pub struct SessionRoutes {
    /// The home shard.
    pub shard: ShardIndex,
    /// Its state on this replica.
    pub state: Arc<Mutex<ShardState>>,
    /// Maps topics to shards.
    pub current_map: Arc<CurrentMap>,
    /// This node's sessions.
    pub registry: Arc<Registry>,
    /// Live delivery.
    pub dispatch: Arc<Dispatch>,
    /// This run of this node.
    pub run: NodeRun,
}

/// The data of a session that decide about its routes, apart from its subscriptions.
struct SessionStatus {
    client_id: String,
    epoch: SessionEpoch,
    connection_epoch: ConnectionEpoch,
    connected: bool,
    /// The run of the node that has the current or last connection.
    run: NodeRun,
    /// All messages of QoS 1 and 2 go through its queue.
    queued: bool,
    owner: String,
    has_subscriptions: bool,
    is_away: bool,
    /// Same as in [`log::Session`].
    replayed_revision: Option<u64>,
}

impl SessionStatus {
    fn of(session: &StoredSession) -> Self {
        let record = &session.record;
        SessionStatus {
            client_id: record.client_id.clone(),
            epoch: SessionEpoch(record.epoch),
            connection_epoch: ConnectionEpoch(record.connection_epoch),
            connected: record.connected,
            run: NodeRun {
                node: NodeId(record.node),
                boot: record.boot,
            },
            queued: record.queued,
            owner: record.owner.clone(),
            has_subscriptions: session.subscription_count() > 0,
            is_away: record.away_revision.is_some(),
            replayed_revision: record.replayed_revision,
        }
    }
}

/// The subscriptions of a session that this node may not know yet.
struct Changes {
    newer: Vec<log::Subscription>,
    ended: Vec<TopicFilter>,
    /// Number of all subscriptions.
    count: usize,
}

impl SessionRoutes {
    /// Synchronises all sessions of the shard, after its state was restored or replaced.
    pub fn sync_all(&self) {
        let (statuses, latest) = {
            let state = self.state.lock();
            let statuses = state.sessions().map(SessionStatus::of);
            (statuses.collect::<Vec<_>>(), state.latest_epoch())
        };
        let known: HashMap<&str, &SessionStatus> = statuses
            .iter()
            .map(|status| (status.client_id.as_str(), status))
            .collect();
        // A snapshot may skip the end of a session, or of its connection.
        for session in self.registry.all() {
            // A session that began later may not be in the state yet.
            let is_due = |home: &SessionHome| home.shard == self.shard && home.epoch <= latest;
            let Some(home) = session.home.filter(is_due) else {
                continue;
            };
            let status = known.get(&*session.client_id);
            match status.filter(|status| status.epoch == home.epoch) {
                Some(status) => {
                    // The skipped part may have a connection on another node, even if the client
                    // has returned to this one since.
                    if !session.has_served_last(status.connection_epoch) {
                        session.served_elsewhere();
                    }
                    session.overtaken_by(status.connection_epoch);
                    if !status.connected {
                        session.closed_elsewhere(status.connection_epoch);
                    }
                }
                None => self.registry.ended(
                    &session.client_id,
                    home.epoch,
                    &self.dispatch.subscriptions,
                ),
            }
        }
        for status in &statuses {
            self.sync_session(status, &[]);
        }
    }

    /// Synchronises one session after its home shard has opened `connection` for it.
    pub fn sync_opened(&self, client_id: &str, connection: ConnectionEpoch) {
        let status = self.state.lock().session(client_id).map(SessionStatus::of);
        if let Some(session) = self.registry.get(client_id) {
            session.overtaken_by(connection);
            // Many entries are applied before their effects. If the state already has a later
            // connection, nothing says on which node this one was.
            let is_past = |status: &SessionStatus| status.connection_epoch > connection;
            if status.as_ref().is_some_and(is_past) {
                session.served_elsewhere();
            }
        }
        if let Some(status) = status {
            self.sync_session(&status, &[]);
        }
    }

    /// Synchronises one session after a change. `ended` has the filters of subscriptions that may
    /// have ended. The cost depends on the change, and not on the number of subscriptions.
    pub fn sync(&self, client_id: &str, ended: &[String]) {
        let status = self.state.lock().session(client_id).map(SessionStatus::of);
        if let Some(status) = status {
            self.sync_session(&status, ended);
        }
    }

    fn sync_session(&self, status: &SessionStatus, ended: &[String]) {
        let is_here = status.connected && status.run == self.run;
        // The connection of a session without a queue manages the subscriptions itself.
        if !status.queued && is_here {
            return;
        }
        // The last shared subscription of a session may just have ended, and other nodes must not
        // choose it any more.
        if !status.queued && !status.has_subscriptions && !self.has_filters(status) {
            return;
        }
        let Some(handle) = self.handle(status) else {
            return;
        };
        if !status.owner.is_empty() {
            self.registry.own(&handle, &status.owner);
        }
        handle.set_away(status.is_away);
        let is_remote = status.connected && status.run.node != self.run.node;
        handle.set_remote_node(is_remote.then_some(status.run.node));
        // Also if that connection has already ended: a snapshot skips the changes in between.
        if status.run != self.run {
            handle.served_elsewhere();
        }
        // A connection of this node adds and removes its routes itself, before the home shard knows
        // of it.
        if is_here && handle.is_online() {
            if let Some(revision) = status.replayed_revision {
                self.place_replayed(&handle, revision);
            }
            return;
        }
        let synced = handle.synced.load(Ordering::Relaxed);
        let Some(changes) = self.changes_of(&status.client_id, synced, ended) else {
            return;
        };
        if self.apply(&handle, &changes) != changes.count && !self.remove_others(&handle) {
            // A connection of this node has removed subscriptions, but could not log that.
            if let Some(all) = self.changes_of(&status.client_id, 0, &[]) {
                self.apply(&handle, &all);
            }
        }
    }

    /// Puts the subscriptions in place whose replay has ended in `revision`. Their connection
    /// learns of that only after the handover, which would pass events without them.
    fn place_replayed(&self, handle: &Arc<SessionHandle>, revision: u64) {
        let replayed: Vec<log::Subscription> = {
            let state = self.state.lock();
            let session = state.session(&handle.client_id).into_iter();
            let found = session.flat_map(|it| it.subscriptions_of(revision..=revision));
            found.cloned().collect()
        };
        let (map, subscriptions) = (self.current_map.get(), &self.dispatch.subscriptions);
        for subscription in replayed {
            let filter = filter_of(&subscription.filter);
            let Some(route) = filter.and_then(|filter| subscriptions.get(handle, &filter)) else {
                continue;
            };
            for (shard, _) in route.placed().filter(|(_, since)| since.is_none()) {
                if let Some(since) = subscription.since.get(&map.names()[shard.at()]) {
                    route.place(shard, Offset(*since));
                }
            }
        }
    }

    /// The subscriptions of a session that are newer than revision `synced`, and those of `ended`
    /// that it has not made again since.
    fn changes_of(&self, client_id: &str, synced: u64, ended: &[String]) -> Option<Changes> {
        let state = self.state.lock();
        let session = state.session(client_id)?;
        let newer = session.subscriptions_of(synced + 1..=u64::MAX);
        let ended = ended
            .iter()
            .filter(|ended| !session.has_subscription(ended));
        Some(Changes {
            newer: newer.cloned().collect(),
            ended: ended.filter_map(|filter| filter_of(filter)).collect(),
            count: session.subscription_count(),
        })
    }

    /// Returns how many subscriptions this node knows of the session after the changes.
    fn apply(&self, handle: &Arc<SessionHandle>, changes: &Changes) -> usize {
        let mut filters = handle.filters.lock();
        for subscription in &changes.newer {
            if let Some(filter) = filter_of(&subscription.filter) {
                self.insert(handle, &filter, subscription);
                filters.insert(filter);
            }
            let revision = subscription.revision;
            handle.synced.fetch_max(revision, Ordering::Relaxed);
        }
        for filter in &changes.ended {
            if filters.remove(filter) {
                self.dispatch.subscriptions.remove(handle, filter);
            }
        }
        filters.len()
    }

    /// Removes the subscriptions that the session no longer has: this node may have missed how they
    /// ended. Returns whether this node knows all that are left.
    fn remove_others(&self, handle: &Arc<SessionHandle>) -> bool {
        let wanted: HashSet<TopicFilter> = {
            let state = self.state.lock();
            let session = state.session(&handle.client_id).into_iter();
            let subscriptions = session.flat_map(StoredSession::subscriptions);
            subscriptions
                .filter_map(|subscription| filter_of(&subscription.filter))
                .collect()
        };
        let mut filters = handle.filters.lock();
        filters.retain(|filter| {
            let stays = wanted.contains(filter);
            if !stays {
                self.dispatch.subscriptions.remove(handle, filter);
            }
            stays
        });
        filters.len() == wanted.len()
    }

    /// Returns this node's handle of the session, if it has one.
    fn known(&self, status: &SessionStatus) -> Option<Arc<SessionHandle>> {
        let known = self.registry.get(&status.client_id);
        known.filter(|handle| handle.home.is_some_and(|home| home.epoch == status.epoch))
    }

    /// Whether this node knows subscriptions of the session.
    fn has_filters(&self, status: &SessionStatus) -> bool {
        let known = self.known(status);
        known.is_some_and(|handle| !handle.filters.lock().is_empty())
    }

    /// `None` if the client has a later session in another shard, and this replica lags.
    fn handle(&self, status: &SessionStatus) -> Option<Arc<SessionHandle>> {
        self.known(status).or_else(|| {
            let home = SessionHome {
                shard: self.shard,
                epoch: status.epoch,
                has_queue: status.queued,
            };
            let handle = Arc::new(SessionHandle::new(&status.client_id, Some(home)));
            // An earlier run of this node may have served the client, or another node.
            handle.served_elsewhere();
            self.registry
                .replace(Arc::clone(&handle), &self.dispatch.subscriptions)
                .then_some(handle)
        })
    }

    fn insert(
        &self,
        handle: &Arc<SessionHandle>,
        filter: &TopicFilter,
        subscription: &log::Subscription,
    ) {
        let wanted = subscription.options.unwrap_or_default();
        let options = RouteOptions {
            qos: qos(wanted.qos),
            no_local: wanted.no_local,
            retain_as_published: wanted.retain_as_published,
            subscription_id: wanted.subscription_id,
        };
        let map = self.current_map.get();
        let mut shards = map.of_filter(filter).shards().to_vec();
        // A region that got its own shard in the meantime may still have events in flight in other
        // shards.
        let known = subscription.since.keys().filter_map(|name| map.named(name));
        shards.extend(known);
        shards.sort_unstable();
        shards.dedup();
        let reach = match shards[..] {
            [shard] => Reach::One(shard),
            _ => Reach::Many(shards),
        };
        let route = Route::new(Arc::clone(handle), filter.clone(), options, &reach).in_map(&map);
        let is_replayed = subscription.since.values().any(|since| *since == u64::MAX);
        for of in reach.shards() {
            // A shard that was created after the subscription is followed from its beginning, by
            // the replay if there is one.
            match subscription.since.get(&map.names()[of.at()]) {
                None if is_replayed && of.at() >= map.founding() => {}
                since => route.place(*of, Offset(since.copied().unwrap_or(0))),
            }
        }
        self.dispatch.subscriptions.insert(Arc::new(route));
    }
}

fn filter_of(filter: &str) -> Option<TopicFilter> {
    TopicFilter::new(text(filter)?).ok()
}
