//! One client's view of an area.
//!
//! `follower ─► **subscription** ─► connection, HTTP stream`. The follower reports which devices
//! may have changed. The client's side takes the changes as fast as the client does.

use std::collections::BTreeMap;
use std::fmt;
use std::io::Write as _;
use std::str::FromStr;
use std::sync::Arc;

use meridian_auth::VisibleRegions;
use meridian_events::json::{POSITION_SCHEMA, write_position};
use meridian_geo_engine::{Coordinate, Fence};
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_proto::v1;
use meridian_shard::{DeviceKeys, Offset};
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;

use super::filter::{AreaFilter, GroupMember, SubscribedArea};
use super::members::{AreaChange, Location, Members};
use super::position_log::{FETCHED_MAX, LastPosition, PositionLog, device_of, place_of, time_of};
use super::remembered::AreaDeviceCount;
use crate::router::ShardIndex;
use crate::session::has_device;

/// Selects the devices that a client is told of first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// All devices in the area.
    Positions,
    /// Only changes from now on.
    Changes,
    /// The devices that have changed since an earlier subscription to the same area.
    After(AreaProgress),
}

/// How much of the events a client has seen: the same on every node.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AreaProgress {
    /// Revision of the fence; 0 for other areas. With another revision, other devices are inside.
    fence_rev: u64,
    /// The next offset of each shard, in the order of the shard map.
    next: Vec<u64>,
}

impl fmt::Display for AreaProgress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.fence_rev)?;
        self.next.iter().try_for_each(|next| write!(f, ".{next}"))
    }
}

impl FromStr for AreaProgress {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let mut numbers = text.split('.').map(str::parse::<u64>);
        let fence_rev = numbers.next().transpose()?.unwrap_or_default();
        let next = numbers.collect::<Result<_, _>>()?;
        Ok(AreaProgress { fence_rev, next })
    }
}

impl AreaProgress {
    /// Whether the client has seen the event of a position.
    fn includes(&self, shard: ShardIndex, position: &LastPosition) -> bool {
        let next = self.next.get(shard.at()).copied().unwrap_or(0);
        position.next > Offset(0) && position.next <= Offset(next)
    }
}

/// A device that a client must be told of.
#[derive(Debug, Clone, PartialEq)]
pub struct DeviceChange {
    /// Topic of the device's positions.
    pub topic: TopicName,
    /// The kind of the change.
    pub change: AreaChange,
    /// Its last reported position, which is outside the area if the device has left; `None` if it
    /// was deleted.
    position: Option<v1::EnrichedPosition>,
}

impl DeviceChange {
    /// The position as JSON, with the member `change`.
    #[must_use]
    pub fn payload(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(640);
        match &self.position {
            Some(position) => write_position(&mut out, position),
            None => {
                let (region, device) = device_of(&self.topic);
                let known =
                    json!({ "schema": POSITION_SCHEMA, "device": device, "region": region });
                out.extend_from_slice(known.to_string().as_bytes());
            }
        }
        // In place of the last brace.
        out.pop();
        let _infallible = write!(out, ",\"change\":\"{}\"}}", self.change.as_str());
        out
    }
}

/// A device whose position has changed.
#[derive(Debug, Clone)]
pub(super) struct News {
    pub(super) topic: TopicName,
    /// Its new position; `None` if that was deleted.
    pub(super) at: Option<Coordinate>,
    /// Both are parts of the topic. They are compared with each subscription.
    region: Box<str>,
    device: Box<str>,
}

impl News {
    pub(super) fn new(topic: TopicName, at: Option<Coordinate>) -> Self {
        let (region, device) = device_of(&topic);
        News {
            region: region.into(),
            device: device.into(),
            topic,
            at,
        }
    }
}

/// The devices in an area, for one client. The subscription ends when this is dropped.
pub struct AreaSubscription {
    place: SubscribedArea,
    topics: TopicFilter,
    regions: VisibleRegions,
    /// The client, if it shares the area with a group.
    member: Option<GroupMember>,
    start: Start,
    log: Arc<dyn PositionLog>,
    /// Shared by all subscriptions of the client.
    remembered: Arc<AreaDeviceCount>,
    /// Called when there is something to take.
    wake: Box<dyn Fn() + Send + Sync>,
    state: Mutex<AreaState>,
}

#[derive(Default)]
struct AreaState {
    members: Members<TopicName>,
    /// The part of `members` in the number of devices that the client has.
    counted: usize,
    /// Whether the client had too many devices, so that this subscription has ended.
    is_over: bool,
    /// The fence of the area, as of the last search.
    fence: Option<Arc<Fence>>,
    /// The first event of each shard that was not examined.
    next: BTreeMap<ShardIndex, Offset>,
    /// The members of the client's group among which the devices are divided.
    sharing: Vec<Box<str>>,
    /// Whether the client has taken over devices that were not searched for yet.
    has_taken_over: bool,
    /// Whether all devices in the area were searched for.
    is_complete: bool,
    /// The shards that have not answered the last search, and the start of that search.
    unsearched: Option<(Vec<ShardIndex>, Option<Start>)>,
    /// Whether the client's side knows that there is something to take.
    is_signalled: bool,
}

impl AreaSubscription {
    pub(super) fn new(
        filter: AreaFilter,
        start: Start,
        log: Arc<dyn PositionLog>,
        remembered: Arc<AreaDeviceCount>,
        wake: Box<dyn Fn() + Send + Sync>,
    ) -> Self {
        let members = match filter.member {
            Some(_) => Members::in_group(),
            None => Members::default(),
        };
        AreaSubscription {
            place: filter.place,
            topics: filter.topics,
            regions: filter.regions,
            member: filter.member,
            start,
            log,
            remembered,
            wake,
            state: Mutex::new(AreaState {
                members,
                ..AreaState::default()
            }),
        }
    }

    /// Whether the client wants to know of the device with this topic, wherever it is. `sharing`:
    /// see [`AreaState`].
    fn selects(&self, topic: &TopicName, sharing: &[Box<str>]) -> bool {
        let (region, device) = device_of(topic);
        self.topics.matches(topic) && self.regions.has(region) && self.has(device, sharing)
    }

    /// Whether a device is the client's, and not that of another member of its group.
    fn has(&self, device: &str, sharing: &[Box<str>]) -> bool {
        let member = self.member.as_ref();
        member.is_none_or(|member| has_device(&member.client_id, sharing, device))
    }

    /// The filter of the group with which the client shares the area.
    pub(super) fn group(&self) -> Option<&TopicFilter> {
        self.member.as_ref().map(|member| &member.group)
    }

    /// Divides the devices of the group among these members.
    pub(super) fn divide_among(&self, members: &[Box<str>]) {
        let mut state = self.state.lock();
        if state.is_over || state.sharing == members {
            return;
        }
        let mut former = state.sharing.iter();
        let has_lost_one = former.any(|member| !members.contains(member));
        state.has_taken_over |= has_lost_one;
        state.sharing = members.to_vec();
        // A new member may have some of the devices that the client was told of.
        state.members.review();
        self.signal(state);
    }

    /// Whether devices in the area may be unknown.
    pub(super) fn needs_search(&self) -> bool {
        let state = self.state.lock();
        !state.is_complete && state.unsearched.is_none() || state.has_taken_over
    }

    /// Whether the last search was made with this very fence, or also without one.
    pub(super) fn has_fence(&self, fence: Option<&Arc<Fence>>) -> bool {
        self.state.lock().fence.as_ref().map(Arc::as_ptr) == fence.map(Arc::as_ptr)
    }

    /// The place that the subscription is about.
    pub(super) fn place(&self) -> &SubscribedArea {
        &self.place
    }

    /// The shards that have not answered the search; `None` until all others were searched.
    #[must_use]
    pub fn unsearched_shards(&self) -> Option<Vec<ShardIndex>> {
        let state = self.state.lock();
        let silent = state.unsearched.as_ref().map(|(shards, _)| shards.clone());
        silent.or(state.is_complete.then(Vec::new))
    }

    /// Whether the subscription has ended, because the areas of the client have too many devices.
    #[must_use]
    pub fn is_over(&self) -> bool {
        self.state.lock().is_over
    }

    /// The devices that were reported to the client as inside the area, by topic.
    #[must_use]
    pub fn reported(&self) -> Vec<TopicName> {
        self.state.lock().members.reported().cloned().collect()
    }

    /// How much the client has seen, if it was told everything.
    #[must_use]
    pub fn progress(&self) -> Option<AreaProgress> {
        let state = self.state.lock();
        let lacks_answers = state.unsearched.is_some() || state.members.parked().next().is_some();
        if !state.is_complete || lacks_answers || !state.members.is_settled() {
            return None;
        }
        let last = state.next.last_key_value();
        let places = last.map_or(0, |(last, _)| last.at() + 1);
        let mut next = vec![0; places];
        for (shard, offset) in &state.next {
            next[shard.at()] = offset.0;
        }
        let fence_rev = state.fence.as_ref().map_or(0, |fence| fence.rev());
        Some(AreaProgress { fence_rev, next })
    }

    /// Takes the next change that the client must be told. If there may be more after `None`, the
    /// client's side is woken again.
    #[must_use]
    pub fn take(&self) -> Option<DeviceChange> {
        let mut state = self.state.lock();
        let AreaState {
            members,
            fence,
            sharing,
            ..
        } = &mut *state;
        let area = self.place.area(fence.as_deref());
        let keys = self.keys_for(fence.as_deref());
        let taken = members.take(|topic| {
            let Ok(position) = self.log.position(topic) else {
                return Location::NotFetched;
            };
            let Some(position) = position else {
                return Location::Outside(None);
            };
            let (region, device) = device_of(topic);
            let key = keys.key(region, device);
            let is_inside = |at| area.is_some_and(|area| area.contains(region, &key, at));
            let is_here = place_of(&position).is_some_and(is_inside);
            if is_here && self.has(device, sharing) {
                let ts_ms = time_of(&position);
                Location::Inside { ts_ms, position }
            } else if is_here {
                Location::Reassigned(position)
            } else {
                Location::Outside(Some(position))
            }
        });
        let is_interrupted = taken.is_none() && !members.is_settled();
        state.is_signalled = taken.is_some() || is_interrupted;
        drop(state);
        if is_interrupted {
            (self.wake)();
        }
        taken.map(|(topic, change, position)| DeviceChange {
            topic,
            change,
            position,
        })
    }

    /// Only the groups of a fence tell equal names apart. Other areas take the name, which is free.
    fn keys_for(&self, fence: Option<&Fence>) -> DeviceKeys {
        match fence.and_then(Fence::group_members) {
            Some(_) => self.log.device_keys(),
            None => DeviceKeys::BY_NAME,
        }
    }

    /// Examines devices whose position has changed. `until` is the offset after their events.
    pub(super) fn observe(&self, news: &[News], until: Option<(ShardIndex, Offset)>) {
        let mut state = self.state.lock();
        if state.is_over {
            return;
        }
        let AreaState {
            members,
            fence,
            sharing,
            ..
        } = &mut *state;
        let area = self.place.area(fence.as_deref());
        let keys = self.keys_for(fence.as_deref());
        for of in news {
            let key = keys.key(&of.region, &of.device);
            let has = |at| area.is_some_and(|area| area.contains(&of.region, &key, at));
            let is_inside = of.at.is_some_and(has) && self.selects(&of.topic, sharing);
            members.observe(&of.topic, is_inside);
        }
        if let Some((shard, offset)) = until {
            let next = state.next.entry(shard).or_insert(offset);
            *next = offset.max(*next);
        }
        self.signal(state);
    }

    /// Searches for all devices in the area, and examines those that the client knows. `fence` is
    /// the current one, if the area is a fence.
    pub(super) async fn search(&self, fence: Option<Arc<Fence>>) {
        let start = {
            let mut state = self.state.lock();
            if state.is_over {
                return;
            }
            state.fence.clone_from(&fence);
            state.members.review();
            let has_taken_over = std::mem::take(&mut state.has_taken_over);
            match state.is_complete {
                false => Some(self.start.clone()),
                true => has_taken_over.then_some(Start::Positions),
            }
        };
        self.search_shards(self.log.shards(), fence, start).await;
    }

    /// Goes on with the search in the shards that have not answered.
    pub(super) async fn search_rest(&self) {
        let (unsearched, fence) = {
            let state = self.state.lock();
            let Some(unsearched) = state.unsearched.clone().filter(|_| !state.is_over) else {
                return;
            };
            (unsearched, state.fence.clone())
        };
        let ((mut shards, start), present) = (unsearched, self.log.shards());
        shards.retain(|shard| present.contains(shard));
        self.search_shards(shards, fence, start).await;
    }

    async fn search_shards(
        &self,
        shards: Vec<ShardIndex>,
        fence: Option<Arc<Fence>>,
        start: Option<Start>,
    ) {
        let area = self.place.area(fence.as_deref());
        let mut silent = Vec::new();
        for shard in shards {
            // Read first: later events are examined one by one.
            let head = self.log.head(shard);
            let mut after: Option<Arc<str>> = area.is_some().then(|| "".into());
            while let (Some(behind), Some(area)) = (after, area) {
                let Some(found) = self.log.find(shard, area, &behind).await else {
                    silent.push(shard);
                    break;
                };
                self.admit(shard, found.devices, start.as_ref());
                if self.is_over() {
                    return;
                }
                after = found.more_after;
                // Lets other tasks run between two parts of a large area.
                tokio::task::yield_now().await;
            }
            self.observe(&[], Some((shard, head)));
        }
        let mut state = self.state.lock();
        state.is_complete |= silent.is_empty();
        state.unsearched = (!silent.is_empty()).then_some((silent, start));
        drop(state);
        (self.wake)();
    }

    /// Gets some of the positions that the client waits for from other nodes. Returns whether it
    /// has got any.
    pub(super) async fn fetch_parked(&self) -> bool {
        let topics: Vec<TopicName> = {
            let state = self.state.lock();
            state.members.parked().take(FETCHED_MAX).cloned().collect()
        };
        if topics.is_empty() {
            return false;
        }
        let fetched = self.log.fetch(&topics).await;
        let mut state = self.state.lock();
        state.members.unpark(&fetched);
        self.signal(state);
        fetched.contains(&true)
    }

    /// Adds devices that were found in the area. `start`: selects those that the client is told of
    /// as present; `None` if they have entered since.
    fn admit(&self, shard: ShardIndex, found: Vec<LastPosition>, start: Option<&Start>) {
        let mut state = self.state.lock();
        let fence_rev = state.fence.as_ref().map_or(0, |fence| fence.rev());
        let is_known = |start: &Start, position: &LastPosition| match start {
            Start::Positions => false,
            Start::Changes => true,
            Start::After(seen) => seen.fence_rev == fence_rev && seen.includes(shard, position),
        };
        for position in found {
            if !self.selects(&position.topic, &state.sharing) {
                continue;
            }
            match start {
                None => state.members.observe(&position.topic, true),
                Some(start) if is_known(start, &position) => {
                    state.members.assume(position.topic, position.ts_ms);
                }
                Some(_) => state.members.found(&position.topic),
            }
        }
        self.signal(state);
    }

    /// Counts the devices that are remembered now. If the client has too many, forgets those of
    /// this subscription and ends it. Returns whether it did.
    fn count(&self, state: &mut AreaState) -> bool {
        let remembered = state.members.remembered();
        let has_room = self.remembered.replace(state.counted, remembered);
        state.counted = remembered;
        if has_room {
            return false;
        }
        state.members = Members::default();
        state.is_over = true;
        self.remembered.replace(remembered, 0);
        state.counted = 0;
        true
    }

    /// Tells the client's side, once, that there is something to take.
    fn signal(&self, mut state: MutexGuard<'_, AreaState>) {
        // The client's side may just be taking the last change, and must look again.
        let has_ended = self.count(&mut state);
        let is_news = has_ended || !state.members.is_settled() && !state.is_signalled;
        state.is_signalled |= is_news;
        drop(state);
        if is_news {
            (self.wake)();
        }
    }
}

impl Drop for AreaSubscription {
    fn drop(&mut self) {
        let counted = self.state.get_mut().counted;
        self.remembered.replace(counted, 0);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::super::fake_positions::FakePositions;
    use super::super::filter::all_positions;
    use super::super::remembered::DEVICES_MAX;
    use super::*;

    #[test]
    fn a_subscription_ends_when_the_areas_of_its_client_have_too_many_devices() {
        let remembered = Arc::new(AreaDeviceCount::default());
        // Those of another area.
        assert!(remembered.replace(0, DEVICES_MAX - 1));
        let filter = AreaFilter {
            place: SubscribedArea::bounded([24.0, 59.0, 26.0, 61.0]).expect("a box"),
            topics: all_positions(),
            regions: VisibleRegions::default(),
            member: None,
        };
        let woken = Arc::new(AtomicUsize::new(0));
        let wake = {
            let woken = Arc::clone(&woken);
            move || _ = woken.fetch_add(1, Ordering::Relaxed)
        };
        let shared = Arc::clone(&remembered);
        let log = Arc::new(FakePositions::default());
        let subscription =
            AreaSubscription::new(filter, Start::Positions, log, shared, Box::new(wake));
        let enter = |topic| {
            let at = Coordinate::from_degrees(60.0, 25.0);
            subscription.observe(&[News::new(TopicName::from_static(topic), at)], None);
            (subscription.is_over(), woken.load(Ordering::Relaxed))
        };
        assert_eq!(enter("geo/hel/bus/position"), (false, 1));
        assert_eq!(enter("geo/hel/van/position"), (true, 2));
        assert_eq!(enter("geo/hel/car/position"), (true, 2));
        assert_eq!(subscription.take(), None);
        assert!(remembered.replace(0, 1), "its devices were forgotten");
    }

    #[test]
    fn progress_survives_its_text_and_covers_only_events_before_it() {
        let progress = AreaProgress {
            fence_rev: 3,
            next: vec![10, 0, 7],
        };
        assert_eq!(progress.to_string(), "3.10.0.7");
        assert_eq!("3.10.0.7".parse::<AreaProgress>(), Ok(progress.clone()));
        assert!("3.x".parse::<AreaProgress>().is_err());
        let position = |next| LastPosition {
            topic: TopicName::from_static("geo/r/d/position"),
            ts_ms: 1,
            next: Offset(next),
        };
        let includes = |shard, next| progress.includes(ShardIndex(shard), &position(next));
        assert!(includes(0, 10) && includes(2, 1));
        assert!(!includes(0, 11) && !includes(1, 1) && !includes(9, 1));
        assert!(!includes(0, 0), "it came from another shard");
    }

    #[test]
    fn a_change_is_a_member_of_the_position() {
        let topic = TopicName::from_static("geo/hel/bus/position");
        let position = v1::EnrichedPosition {
            device: "bus".to_owned(),
            region: "hel".to_owned(),
            ..Default::default()
        };
        for position in [Some(position), None] {
            let change = DeviceChange {
                topic: topic.clone(),
                change: AreaChange::Left,
                position,
            };
            let payload: serde_json::Value =
                serde_json::from_slice(&change.payload()).expect("it is JSON");
            let members = ["schema", "region", "device", "change"].map(|name| &payload[name]);
            assert_eq!(members, [POSITION_SCHEMA, "hel", "bus", "left"]);
        }
    }
}
