//! Finds the events that the clients of this node need from each shard without a replica.
//!
//! `registry ─► **survey** ─► feeds`. A new subscription adds its needs at once. A survey of all
//! sessions drops those that have ended, and finds those of a shard whose replica has gone, or to
//! which topics are moving. So a node that has all replicas counts nothing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_mqtt::topic::TopicFilter;
use parking_lot::RwLock;
use tokio::sync::Notify;

use crate::delivery::dispatch::Dispatch;
use crate::router::{MoveStage, ShardIndex, ShardMap};
use crate::session::{Registry, Route, SessionHandle};
use crate::shards::{EventSelection, Shard, Shards};

/// Events are followed for up to this long after their last subscription.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);
/// Other tasks have their turn after this many sessions.
const SESSIONS_AT_A_TIME: usize = 512;

/// The events that are needed from each shard without a replica.
type ShardNeeds = BTreeMap<ShardIndex, EventSelection>;

pub(super) struct SubscriptionSurvey {
    shards: Arc<Shards>,
    registry: Arc<Registry>,
    dispatch: Arc<Dispatch>,
    /// The shard map of the last survey, and those that it is changing into. They are copies,
    /// because a moving region waits until the map in force is no longer in use.
    maps: RwLock<Vec<ShardMap>>,
    requested: Notify,
}

impl SubscriptionSurvey {
    pub(super) fn new(
        shards: Arc<Shards>,
        registry: Arc<Registry>,
        dispatch: Arc<Dispatch>,
    ) -> Self {
        SubscriptionSurvey {
            shards,
            registry,
            dispatch,
            maps: RwLock::default(),
            requested: Notify::new(),
        }
    }

    pub(super) fn request(&self) {
        self.requested.notify_one();
    }

    pub(super) async fn run(self: Arc<Self>) {
        let mut map = self.shards.current_map.watch();
        loop {
            self.survey().await;
            tokio::select! {
                biased;
                () = self.requested.notified() => {}
                changed = map.changed() => if changed.is_err() { return },
                () = runtime::sleep(SURVEY_INTERVAL) => {}
            }
        }
    }

    fn absent(&self) -> impl Iterator<Item = &Shard> {
        self.shards.iter().filter(|shard| !shard.has_replica())
    }

    pub(super) fn report_absent_shards(&self) {
        let absent = self.absent().map(|shard| shard.index);
        self.dispatch.peers.set_absent_shards(absent);
    }

    /// A subscription that this misses was added later, and has seen the new maps.
    async fn survey(&self) {
        self.report_absent_shards();
        let maps = with_future_maps(&self.shards.map());
        let mapped = maps[0].names().len();
        *self.maps.write() = maps;
        let absent = self.absent().filter(|shard| shard.index.at() < mapped);
        let absent: Vec<&Shard> = absent.collect();
        if absent.is_empty() {
            return;
        }
        absent.iter().for_each(|shard| shard.feed.begin_survey());
        let mut found = ShardNeeds::new();
        let sessions = self.registry.all();
        for (at, sessions) in sessions.chunks(SESSIONS_AT_A_TIME).enumerate() {
            if at > 0 {
                tokio::task::yield_now().await;
            }
            let online = sessions.iter().filter(|session| session.is_online());
            online.for_each(|session| self.add_session(session, &mut found));
        }
        for shard in absent {
            shard.end_survey(found.remove(&shard.index).unwrap_or_default());
        }
    }

    pub(super) fn needs_of(&self, route: &Route) -> ShardNeeds {
        let mut needs = ShardNeeds::new();
        self.add_route(route, &mut needs);
        needs
    }

    pub(super) fn needs_of_session(&self, session: &Arc<SessionHandle>) -> ShardNeeds {
        let mut needs = ShardNeeds::new();
        self.add_session(session, &mut needs);
        needs
    }

    fn add_session(&self, session: &Arc<SessionHandle>, needs: &mut ShardNeeds) {
        let filters: Vec<TopicFilter> = session.filters.lock().iter().cloned().collect();
        let route = |filter: &TopicFilter| self.dispatch.subscriptions.get(session, filter);
        for route in filters.iter().filter_map(route) {
            self.add_route(&route, needs);
        }
    }

    fn add_route(&self, route: &Route, needs: &mut ShardNeeds) {
        let selection = EventSelection::of_route(route);
        if selection == EventSelection::NONE {
            return;
        }
        // The shards in which it was placed may still have older events of a region that has moved.
        let mut reached: Vec<ShardIndex> = route.placed().map(|(shard, _)| shard).collect();
        for map in self.maps.read().iter() {
            reached.extend(map.of_filter(&route.filter).shards());
        }
        for shard in reached.into_iter().map(|shard| self.shards.get(shard)) {
            if !shard.has_replica() && !shard.is_removed() {
                *needs.entry(shard.index).or_default() |= selection;
            }
        }
    }
}

/// Returns `map`, and the map after each move of a region that is in progress.
fn with_future_maps(map: &ShardMap) -> Vec<ShardMap> {
    let mut maps = vec![map.clone()];
    for name in map.names() {
        let (Some(shard), Some(stage)) = (map.named(name), map.stage(name)) else {
            continue;
        };
        let latest = &maps[maps.len() - 1];
        let next = match stage {
            MoveStage::Routed => continue,
            MoveStage::Opened | MoveStage::Held => latest.with_stage(shard, MoveStage::Routed),
            MoveStage::Closing => latest.without_region(shard),
        };
        maps.push(next);
    }
    maps
}
