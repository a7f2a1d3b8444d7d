//! Follows the events of all shards while clients subscribe to areas.
//!
//! `position log ─► **follower** ─► subscriptions`. One task serves all clients of the node. It
//! compares each reported position with each area; without subscriptions it reads nothing. It runs
//! among the tasks of the shards, so it lets them run between the subscriptions.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_shard::{MetaState, Offset};
use meridian_thread_safe::ThreadSafe;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use tokio::task::coop::consume_budget;

use super::filter::{AreaError, AreaFilter, SubscribedArea};
use super::position_log::{
    Events, FETCHED_MAX, NextLocation, PositionLog, changed_position, place_of,
};
use super::remembered::AreaDeviceCount;
use super::subscription::{AreaSubscription, News, Start};
use crate::router::ShardIndex;

/// How often the fences, the shard map and the members of groups are checked without events.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a device is looked for that another shard takes over.
const DEVICE_MOVE_TIMEOUT: Duration = Duration::from_secs(60);

/// Maximum number of members of a group that have devices at a time. Each compares itself with the
/// others for each position in the area.
const SHARING_MAX: usize = 100;

/// Returns the client ids of the connected members of a group, in ascending order.
type ConnectedMembers = dyn Fn(&TopicFilter) -> Vec<Box<str>> + Send + Sync;

/// The geo-subscriptions of a node.
#[derive(ThreadSafe)]
pub struct Areas {
    log: Arc<dyn PositionLog>,
    connected_members: Box<ConnectedMembers>,
    /// The state that has the fences.
    meta: Arc<Mutex<MetaState>>,
    subscriptions: Mutex<Vec<Weak<AreaSubscription>>>,
    /// Notified of each new subscription.
    added: Notify,
    closed: watch::Sender<bool>,
}

impl Areas {
    /// Reads positions from `log`, and fences from `meta`. `connected_members` returns the client
    /// ids of the members of a group that are connected to any node, in ascending order.
    #[must_use]
    pub fn new(
        log: Arc<dyn PositionLog>,
        meta: Arc<Mutex<MetaState>>,
        connected_members: Box<ConnectedMembers>,
    ) -> Self {
        Areas {
            log,
            connected_members,
            meta,
            subscriptions: Mutex::default(),
            added: Notify::new(),
            closed: watch::channel(false).0,
        }
    }

    /// Checks whether a place exists.
    ///
    /// # Errors
    /// [`AreaError::NoFence`].
    pub fn check(&self, place: &SubscribedArea) -> Result<(), AreaError> {
        match place {
            SubscribedArea::Fence(id) if self.fence(place).is_none() => {
                Err(AreaError::NoFence(id.to_string()))
            }
            _ => Ok(()),
        }
    }

    /// Begins a subscription, which ends when the returned value is dropped. `remembered` is the
    /// same for all subscriptions of a client. `wake` is called when there is something to take,
    /// and must not block.
    #[must_use]
    pub fn subscribe(
        &self,
        filter: AreaFilter,
        start: Start,
        remembered: Arc<AreaDeviceCount>,
        wake: impl Fn() + Send + Sync + 'static,
    ) -> Arc<AreaSubscription> {
        let log = Arc::clone(&self.log);
        let subscription = AreaSubscription::new(filter, start, log, remembered, Box::new(wake));
        let subscription = Arc::new(subscription);
        let mut all = self.subscriptions.lock();
        all.push(Arc::downgrade(&subscription));
        drop(all);
        self.added.notify_one();
        subscription
    }

    /// Ends the streams of HTTP clients, because the node stops.
    pub fn close(&self) {
        self.closed.send_replace(true);
    }

    /// Watches whether the streams of HTTP clients must end.
    #[must_use]
    pub fn closed(&self) -> watch::Receiver<bool> {
        self.closed.subscribe()
    }

    /// The current fence of a place that is one.
    fn fence(&self, place: &SubscribedArea) -> Option<Arc<meridian_geo_engine::Fence>> {
        let SubscribedArea::Fence(id) = place else {
            return None;
        };
        let meta = self.meta.lock();
        meta.fences().get(id).map(|(_, fence)| Arc::clone(fence))
    }

    /// All subscriptions that have not ended.
    fn current(&self) -> Vec<Arc<AreaSubscription>> {
        let mut all = self.subscriptions.lock();
        all.retain(|subscription| subscription.strong_count() > 0);
        all.iter().filter_map(Weak::upgrade).collect()
    }
}

/// Serves the geo-subscriptions of a node until `stop` is set.
pub async fn run(areas: Arc<Areas>, mut stop: watch::Receiver<bool>) {
    let mut follower = AreaFollower::new(&areas);
    while !*stop.borrow() {
        let subscriptions = areas.current();
        if subscriptions.is_empty() {
            follower.next.clear();
            areas.log.rest();
            tokio::select! {
                biased;
                () = areas.added.notified() => {}
                _ = stop.changed() => return,
            }
            continue;
        }
        follower.search(&subscriptions).await;
        let mut has_read = follower.read(&subscriptions).await;
        follower.find_moved(&subscriptions).await;
        for subscription in &subscriptions {
            has_read |= subscription.fetch_parked().await;
        }
        // A subscription ends when its client drops it.
        drop(subscriptions);
        if !has_read {
            tokio::select! {
                biased;
                () = areas.added.notified() => {}
                _ = runtime::timeout(POLL_INTERVAL, areas.log.wait(&follower.next)) => {}
                _ = stop.changed() => return,
            }
        }
    }
}

/// A device whose position was deleted, and that may be on its way to another shard.
struct MovingDevice {
    /// The topic of that position.
    former: TopicName,
    since: Instant,
    /// When it is looked for next. That may take questions to other nodes.
    due: Instant,
}

struct AreaFollower<'a> {
    areas: &'a Areas,
    /// The first event of each shard that was not read.
    next: BTreeMap<ShardIndex, Offset>,
    placement: watch::Receiver<()>,
    /// Revision of the fences that the subscriptions use.
    fences: u64,
    /// Whether events were missed, so that all areas must be searched again.
    has_missed: bool,
    moving: Vec<MovingDevice>,
}

impl<'a> AreaFollower<'a> {
    fn new(areas: &'a Areas) -> Self {
        AreaFollower {
            areas,
            next: BTreeMap::new(),
            placement: areas.log.placement(),
            fences: 0,
            has_missed: false,
            moving: Vec::new(),
        }
    }

    /// Searches the areas of new subscriptions. After a change of the fences or of the shard map,
    /// and after missed events, searches again where other devices may be inside.
    async fn search(&mut self, subscriptions: &[Arc<AreaSubscription>]) {
        let log = &self.areas.log;
        let mut is_all = std::mem::take(&mut self.has_missed);
        if is_all || self.next.is_empty() {
            // This node may have just started, or got a snapshot. While the replica of one shard
            // lags behind, a device that has moved there from another one is missing here, and it
            // arrives without an event.
            log.catch_up().await;
        }
        log.follow();
        is_all |= self.placement.has_changed().unwrap_or(false);
        self.placement.mark_unchanged();
        let fences = self.areas.meta.lock().fences().revision;
        let has_new_fences = std::mem::replace(&mut self.fences, fences) != fences;
        // Set before the search, so that no event is between both.
        for shard in log.shards() {
            self.next.entry(shard).or_insert_with(|| log.head(shard));
        }
        self.divide(subscriptions);
        for subscription in subscriptions {
            let fence = || self.areas.fence(subscription.place());
            let is_changed = has_new_fences && !subscription.has_fence(fence().as_ref());
            if is_all || subscription.needs_search() || is_changed {
                subscription.search(fence()).await;
            } else {
                subscription.search_rest().await;
            }
            consume_budget().await;
        }
    }

    /// Divides the devices of shared subscriptions among the members that are connected now.
    fn divide(&self, subscriptions: &[Arc<AreaSubscription>]) {
        // Several members of a group may be on this node.
        let mut groups: BTreeMap<&TopicFilter, Vec<Box<str>>> = BTreeMap::new();
        for subscription in subscriptions {
            let Some(group) = subscription.group() else {
                continue;
            };
            let members = groups.entry(group).or_insert_with(|| {
                let mut members = (self.areas.connected_members)(group);
                members.truncate(SHARING_MAX);
                members
            });
            subscription.divide_among(members);
        }
    }

    /// Reads the next events of each shard. Returns whether there were any.
    async fn read(&mut self, subscriptions: &[Arc<AreaSubscription>]) -> bool {
        let log = &self.areas.log;
        let mut has_read = false;
        let shards: Vec<ShardIndex> = self.next.keys().copied().collect();
        for shard in shards {
            let (head, from) = (log.head(shard), self.next[&shard]);
            if from >= head {
                continue;
            }
            has_read = true;
            let events = log.events(shard, from).await.unwrap_or_else(|error| {
                tracing::warn!(shard = shard.at(), %error, "Could not read events for geo-subscriptions: searching their areas again");
                Events::new()
            });
            // A snapshot may have replaced the log.
            let is_next = events.first().is_some_and(|(first, _)| *first == from);
            self.has_missed |= !is_next;
            let until = events.last().map_or(head, |(last, _)| last.next());
            let news: Vec<News> = events
                .iter()
                .filter_map(|(_, event)| changed_position(event))
                .map(|(topic, position)| News::new(topic, position.and_then(place_of)))
                .collect();
            // After missed events, a client has seen everything only when its area was searched.
            let seen = is_next.then_some((shard, until));
            for subscription in subscriptions {
                subscription.observe(&news, seen);
                consume_budget().await;
            }
            let deleted = news.into_iter().filter(|news| news.at.is_none());
            self.moving.extend(deleted.map(|news| MovingDevice {
                former: news.topic,
                since: runtime::now(),
                due: runtime::now(),
            }));
            self.next.insert(shard, until);
        }
        has_read
    }

    /// Finds devices that have changed their region: their last position moves there without an
    /// event. A device may also be back by now.
    async fn find_moved(&mut self, subscriptions: &[Arc<AreaSubscription>]) {
        let now = runtime::now();
        loop {
            let due = self.moving.extract_if(.., |device| device.due <= now);
            let due: Vec<MovingDevice> = due.take(FETCHED_MAX).collect();
            if due.is_empty() {
                return;
            }
            let found = self.locate(due, now).await;
            for subscription in subscriptions.iter().filter(|_| !found.is_empty()) {
                subscription.observe(&found, None);
                consume_budget().await;
            }
        }
    }

    /// Returns the devices that have arrived. Those that may still arrive are due after `now`.
    async fn locate(&mut self, devices: Vec<MovingDevice>, now: Instant) -> Vec<News> {
        let log = &self.areas.log;
        let former: Vec<TopicName> = devices.iter().map(|device| device.former.clone()).collect();
        let (mut arrived, mut topics, mut late) = (Vec::new(), Vec::new(), Vec::new());
        for (device, location) in devices.into_iter().zip(log.successors(&former).await) {
            match location {
                NextLocation::At(topic) => {
                    arrived.push(device);
                    topics.push(topic);
                }
                NextLocation::Soon => late.push(device),
                NextLocation::Nowhere => {}
            }
        }
        let (fetched, mut found) = (log.fetch(&topics).await, Vec::new());
        for ((device, topic), is_fetched) in arrived.into_iter().zip(topics).zip(fetched) {
            match is_fetched.then(|| log.position(&topic)) {
                Some(Ok(last)) => found.push(News::new(topic, last.as_ref().and_then(place_of))),
                _ => late.push(device),
            }
        }
        for mut device in late {
            let waited = runtime::since(device.since);
            device.due = now + (waited / 4).clamp(Duration::from_nanos(1), POLL_INTERVAL);
            self.moving
                .extend((waited < DEVICE_MOVE_TIMEOUT).then_some(device));
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use meridian_auth::VisibleRegions;
    use meridian_proto::v1;

    use super::super::fake_positions::{FakePositions, SHARD};
    use super::super::filter::{GroupMember, all_positions};
    use super::super::members::AreaChange;
    use super::*;

    fn alone(log: Arc<FakePositions>) -> Areas {
        Areas::new(log, Arc::default(), Box::new(|_| Vec::new()))
    }

    fn follow(areas: &Areas, member: Option<GroupMember>) -> Arc<AreaSubscription> {
        let filter = AreaFilter {
            place: SubscribedArea::bounded([24.0, 59.0, 26.0, 61.0]).expect("a box"),
            topics: all_positions(),
            regions: VisibleRegions::default(),
            member,
        };
        areas.subscribe(filter, Start::Positions, Arc::default(), || {})
    }

    #[tokio::test]
    async fn a_client_has_seen_missed_events_only_when_its_area_was_searched() {
        let log = Arc::new(FakePositions::default());
        log.0.lock().head = 3;
        let areas = alone(Arc::clone(&log));
        let subscriptions = [follow(&areas, None)];
        let mut follower = AreaFollower::new(&areas);
        let seen = || subscriptions[0].progress().map(|seen| seen.to_string());
        assert_eq!(seen(), None);
        follower.search(&subscriptions).await;
        assert_eq!(seen().as_deref(), Some("0.3"));
        {
            // A snapshot has replaced the log, which begins later now.
            let mut replica = log.0.lock();
            replica.head = 9;
            replica.events = vec![(Offset(8), Arc::default())];
        }
        assert!(follower.read(&subscriptions).await);
        assert_eq!(seen().as_deref(), Some("0.3"));
        follower.search(&subscriptions).await;
        assert_eq!(seen().as_deref(), Some("0.9"));
        assert_eq!(follower.next[&SHARD], Offset(9));
    }

    #[tokio::test]
    async fn the_first_subscription_finds_a_device_that_this_node_did_not_have_yet() {
        let log = Arc::new(FakePositions::default());
        log.0.lock().behind.push(position("bus", 5));
        let areas = alone(log);
        let subscriptions = [follow(&areas, None)];
        AreaFollower::new(&areas).search(&subscriptions).await;
        let change = subscriptions[0].take().expect("the device");
        assert_eq!(change.topic.as_str(), "geo/hel/bus/position");
        assert_eq!(change.change, AreaChange::Present);
    }

    /// A position in the area.
    fn position(device: &str, ts_ms: i64) -> v1::EnrichedPosition {
        v1::EnrichedPosition {
            device: device.to_owned(),
            region: "hel".to_owned(),
            position: Some(v1::Position {
                ts_ms,
                lat_deg: 60.0,
                lon_deg: 25.0,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    /// The devices of all changes that a member gets now, each of which must be of this kind.
    fn taken(member: &AreaSubscription, kind: AreaChange) -> BTreeSet<TopicName> {
        let changes = std::iter::from_fn(|| member.take());
        let devices = changes.map(|change| {
            assert_eq!(change.change, kind, "{}", change.topic.as_str());
            change.topic
        });
        devices.collect()
    }

    #[tokio::test]
    async fn the_members_of_a_group_divide_the_devices_and_take_over_those_of_a_lost_member() {
        const DEVICES: usize = 30;
        let positions = |ts_ms| (0..DEVICES).map(move |at| position(&format!("d{at}"), ts_ms));
        let log = Arc::new(FakePositions::default());
        log.0.lock().positions = positions(1).collect();
        let connected = Arc::new(Mutex::new(vec![Box::<str>::from("a")]));
        let areas = {
            let connected = Arc::clone(&connected);
            let connected_members = Box::new(move |_: &TopicFilter| connected.lock().clone());
            Areas::new(
                Arc::clone(&log) as Arc<dyn PositionLog>,
                Arc::default(),
                connected_members,
            )
        };
        let join = |client_id: &str| {
            let member = GroupMember {
                group: TopicFilter::from_static("$share/g/$geo/bbox/24,59,26,61/#"),
                client_id: client_id.into(),
            };
            follow(&areas, Some(member))
        };
        let mut follower = AreaFollower::new(&areas);
        let a = join("a");
        follower.search(&[Arc::clone(&a)]).await;
        let all = taken(&a, AreaChange::Present);
        assert_eq!(all.len(), DEVICES);

        let b = join("b");
        connected.lock().push("b".into());
        let both = [Arc::clone(&a), Arc::clone(&b)];
        follower.search(&both).await;
        let of_b = taken(&b, AreaChange::Present);
        assert_eq!(taken(&a, AreaChange::Reassigned), of_b);
        assert!(!of_b.is_empty() && of_b.len() < DEVICES);

        log.0.lock().positions = positions(2).collect();
        let news = all.iter().map(|topic| {
            let position = log.position(topic).expect("it is here");
            News::new(topic.clone(), position.as_ref().and_then(place_of))
        });
        let news: Vec<News> = news.collect();
        both.iter().for_each(|member| member.observe(&news, None));
        assert_eq!(taken(&b, AreaChange::Moved), of_b);
        let of_a: BTreeSet<TopicName> = all.difference(&of_b).cloned().collect();
        assert_eq!(taken(&a, AreaChange::Moved), of_a);

        connected.lock().remove(0);
        follower.search(&[Arc::clone(&b)]).await;
        assert_eq!(taken(&b, AreaChange::Present), of_a);
    }
}
