//! The [`PositionLog`] of a node: its replicas, and other nodes for the remaining shards.
//!
//! `shards, position questions ─► **shard positions** ─► follower, subscriptions`.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, select_all};
use meridian_base::runtime::join_all;
use meridian_geo_engine::Area;
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1::{TopicSighting, topic_sighting::Residence};
use meridian_proto::v1;
use meridian_shard::{DeviceKeys, Offset};
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use tokio::sync::{Notify, watch};

use super::position_cache::PositionMemory;
use super::position_log::{
    AreaDevices, Events, LastPosition, NextLocation, NotFetched, PositionLog, changed_position,
    device_of, place_of, time_of,
};
use super::position_questions::{PositionAsker, TopicAnswers, sighting, visit_area};
use crate::router::{ShardIndex, position_topic, topic};
use crate::shards::{EventSelection, EventWatch, Shard, Shards};

/// Maximum number of events of one read.
const EVENTS_MAX: usize = 512;
/// How long the replicas of a node may take to catch up: longer than an election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the shards of this node.
pub struct ShardPositions {
    shards: Arc<Shards>,
    asker: PositionAsker,
    /// Also of the shards with a replica, which may go.
    watches: Mutex<BTreeMap<ShardIndex, Arc<EventWatch>>>,
    cache: Mutex<PlacedCache>,
    /// Notified when a position is not in the cache.
    missed: Notify,
}

/// The cache, and the placement for which it is right.
struct PlacedCache {
    positions: PositionMemory,
    /// The shards without a replica.
    absent: Vec<ShardIndex>,
    placement: watch::Receiver<()>,
}

impl ShardPositions {
    /// Reads these shards, and lets this node answer others that read them.
    #[must_use]
    pub fn new(shards: Arc<Shards>) -> Self {
        let cache = PlacedCache {
            positions: PositionMemory::default(),
            absent: Vec::new(),
            placement: shards.current_map.watch(),
        };
        ShardPositions {
            asker: PositionAsker::new(Arc::clone(&shards)),
            shards,
            watches: Mutex::default(),
            cache: Mutex::new(cache),
            missed: Notify::new(),
        }
    }

    /// The cache; `None` while this node has all replicas. It is emptied when a replica has come
    /// or gone, or topics have moved.
    fn cache(&self) -> Option<MappedMutexGuard<'_, PositionMemory>> {
        let mut cache = self.cache.lock();
        let absent = self.shards.iter().filter(|shard| !shard.has_replica());
        let absent: Vec<ShardIndex> = absent.map(|shard| shard.index).collect();
        if cache.absent != absent || cache.placement.has_changed().unwrap_or(false) {
            cache.placement.mark_unchanged();
            cache.positions.clear();
            cache.absent = absent;
        }
        (!cache.absent.is_empty()).then(|| MutexGuard::map(cache, |cache| &mut cache.positions))
    }

    /// Keeps the cache right after a read of `shard` from offset `from`.
    fn remember(&self, shard: &Shard, from: Offset, events: &Events) {
        if shard.has_replica() && self.cache.lock().absent.is_empty() {
            return;
        }
        let Some(mut cache) = self.cache().filter(|_| !shard.has_replica()) else {
            return;
        };
        if events.first().is_none_or(|(first, _)| *first != from) {
            cache.clear();
        }
        let map = self.shards.map();
        for (offset, event) in events {
            match changed_position(event) {
                // Another shard may still have a position with this topic.
                Some((topic, None)) if map.of_topic(&topic) != shard.index => cache.remove(&topic),
                Some((topic, position)) => cache.happened(topic, (shard.index, *offset), position),
                None => {}
            }
        }
    }

    /// Searches the replica of this node, if there is one.
    fn find_here(&self, shard: &Shard, area: Area<'_>, after: &str) -> Option<AreaDevices> {
        let (map, mut devices) = (self.shards.map(), Vec::new());
        let state = shard.replica()?;
        let more_after = visit_area(&state, area, after, |topic, position, next| {
            let (region, device) = device_of(&topic);
            if !map.has_left(shard.index, region, device) {
                let ts_ms = time_of(position);
                devices.push(LastPosition { topic, ts_ms, next });
            }
        });
        Some(AreaDevices {
            devices,
            more_after,
        })
    }

    async fn find_elsewhere(
        &self,
        shard: &Shard,
        area: Area<'_>,
        after: &str,
    ) -> Option<AreaDevices> {
        let answer = self.asker.search(shard, area, after).await?;
        let (map, keys, mut devices) = (self.shards.map(), self.device_keys(), Vec::new());
        let mut cache = self.cache().filter(|_| !shard.has_replica());
        for found in answer.devices {
            let (Some(topic), Some(position)) = (topic(&found.topic), found.position) else {
                continue;
            };
            let (region, device) = device_of(&topic);
            let is_inside = |at| area.contains(region, &keys.key(region, device), at);
            if !place_of(&position).is_some_and(is_inside)
                || map.has_left(shard.index, region, device)
            {
                continue;
            }
            let (ts_ms, next) = (time_of(&position), Offset(found.next_offset));
            if let Some(cache) = &mut cache {
                let shown = (shard.index, Offset(answer.end));
                cache.answered(topic.clone(), shown, Some(position));
            }
            devices.push(LastPosition { topic, ts_ms, next });
        }
        Some(AreaDevices {
            devices,
            more_after: answer.more_after.map(Arc::from),
        })
    }

    /// Records the newest position that shards without a replica have for `topic`.
    fn keep_fetched(&self, topic: &TopicName, answers: TopicAnswers) {
        let map = self.shards.map();
        let home = map.of_topic(topic);
        let home_end = answers.sightings.get(&home).map(|(end, _)| *end);
        let found = answers
            .sightings
            .into_iter()
            .filter_map(|(shard, (end, sighting))| {
                let counts = shard == home || !map.topic_has_left(shard, topic);
                let is_absent = !self.shards.get(shard).has_replica();
                Some((
                    (shard, end),
                    sighting.position.filter(|_| counts && is_absent)?,
                ))
            });
        let (shown, position) = found.max_by_key(|(_, position)| time_of(position)).unzip();
        let shown = shown.unwrap_or((home, home_end.unwrap_or(Offset(0))));
        if let Some(mut cache) = self.cache() {
            cache.answered(topic.clone(), shown, position);
        }
    }

    /// The shards that may know more of a device than those that have answered.
    fn shards_ahead(&self, known: &TopicAnswers) -> Vec<ShardIndex> {
        match newest(known.sightings.values().map(|(_, sighting)| sighting)) {
            Some(Residence::Region(_)) => Vec::new(),
            Some(Residence::ReleasedTo(to)) => match self.shards.named(to) {
                Some(shard) => vec![shard.index],
                None => self.shards(),
            },
            None => self.shards(),
        }
    }
}

impl PositionLog for ShardPositions {
    fn device_keys(&self) -> DeviceKeys {
        let of_shard = |shard: &Shard| Some(DeviceKeys::of(shard.replica()?.settings()));
        self.shards.iter().find_map(of_shard).unwrap_or_default()
    }

    fn shards(&self) -> Vec<ShardIndex> {
        self.shards.iter().map(|shard| shard.index).collect()
    }

    fn follow(&self) {
        let selection = EventSelection::POSITIONS | EventSelection::messages_below("geo");
        let mut watches = self.watches.lock();
        for shard in self.shards.iter() {
            let watch = || Arc::new(shard.watch_from_head(selection));
            watches.entry(shard.index).or_insert_with(watch);
        }
    }

    fn rest(&self) {
        self.watches.lock().clear();
        self.cache.lock().positions.clear();
    }

    fn head(&self, shard: ShardIndex) -> Offset {
        self.shards.get(shard).tail.head()
    }

    fn events(&self, shard: ShardIndex, from: Offset) -> BoxFuture<'_, io::Result<Events>> {
        let watch = self.watches.lock().get(&shard).cloned();
        Box::pin(async move {
            let shard = self.shards.get(shard);
            let events = match watch {
                Some(watch) => watch.read(&self.shards, from, EVENTS_MAX).await,
                None => self.shards.read_events(shard, from, EVENTS_MAX).await,
            };
            self.remember(shard, from, events.as_ref().unwrap_or(&Events::new()));
            events.map_err(io::Error::other)
        })
    }

    fn wait<'a>(&'a self, next: &'a BTreeMap<ShardIndex, Offset>) -> BoxFuture<'a, ()> {
        let has_grown = |(shard, next): (&ShardIndex, &Offset)| -> BoxFuture<'a, ()> {
            let (mut head, next) = (self.shards.get(*shard).tail.watch(), *next);
            Box::pin(async move {
                // The sender lives as long as the shard, which is never dropped.
                let _is_closed = head.wait_for(|head| *head > next).await.is_err();
            })
        };
        let mut waits: Vec<BoxFuture<'a, ()>> = next.iter().map(has_grown).collect();
        waits.push(Box::pin(self.missed.notified()));
        Box::pin(async move {
            let _first = select_all(waits).await;
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        let mut caught_up = Vec::new();
        for shard in self.shards.iter() {
            caught_up.push(async move {
                if shard.has_replica() {
                    shard.catch_up(CATCH_UP_TIMEOUT).await;
                }
                self.shards.catch_up_events(shard, CATCH_UP_TIMEOUT).await;
            });
        }
        Box::pin(async move {
            // While a shard has no leader, the positions of any replica must do.
            join_all(caught_up).await;
        })
    }

    fn placement(&self) -> watch::Receiver<()> {
        self.shards.current_map.watch()
    }

    fn find<'a>(
        &'a self,
        shard: ShardIndex,
        area: Area<'a>,
        after: &'a str,
    ) -> BoxFuture<'a, Option<AreaDevices>> {
        let shard = self.shards.get(shard);
        if shard.is_missing() {
            return Box::pin(std::future::ready(None));
        }
        match self.find_here(shard, area, after) {
            Some(found) => Box::pin(std::future::ready(Some(found))),
            None => Box::pin(self.find_elsewhere(shard, area, after)),
        }
    }

    fn position(&self, topic: &TopicName) -> Result<Option<v1::EnrichedPosition>, NotFetched> {
        let map = self.shards.map();
        let in_replica = |shard: &Shard| {
            let state = shard.replica()?;
            Some(state.reported_position(topic).map(|(last, _)| last.clone()))
        };
        let home = self.shards.get(map.of_topic(topic));
        let at_home = in_replica(home);
        if let Some(Some(position)) = at_home {
            return Ok(Some(position));
        }
        let cached = match self.cache() {
            Some(cache) => cache.get(topic).map(|position| position.cloned()),
            None => at_home.is_some().then_some(None),
        };
        if let Some(Some(position)) = cached {
            return Ok(Some(position));
        }
        // The position is in the shard of the device's input topic, which may be another one.
        let others = self
            .shards
            .iter()
            .filter(|shard| shard.index != home.index && !map.topic_has_left(shard.index, topic));
        let elsewhere = others.filter_map(in_replica).flatten().max_by_key(time_of);
        if cached.is_some() || at_home.is_some() && elsewhere.is_some() {
            return Ok(elsewhere);
        }
        self.missed.notify_one();
        Err(NotFetched)
    }

    fn fetch<'a>(&'a self, topics: &'a [TopicName]) -> BoxFuture<'a, Vec<bool>> {
        Box::pin(async move {
            if self.shards.iter().all(Shard::has_replica) {
                return vec![true; topics.len()];
            }
            let next = |known: &TopicAnswers| {
                let mut sightings = known.sightings.values();
                match sightings.any(|(_, sighting)| sighting.position.is_some()) {
                    true => Vec::new(),
                    false => self.shards(),
                }
            };
            let mut fetched = Vec::new();
            for (topic, answers) in topics.iter().zip(self.asker.gather(topics, next).await) {
                fetched.push(!answers.has_failed);
                if !answers.has_failed {
                    self.keep_fetched(topic, answers);
                }
            }
            fetched
        })
    }

    fn successors<'a>(&'a self, topics: &'a [TopicName]) -> BoxFuture<'a, Vec<NextLocation>> {
        Box::pin(async move {
            let here = |topic: &TopicName| {
                let of_shard = |shard: &Shard| Some(sighting(&*shard.replica()?, topic));
                let all: Option<Vec<_>> = self.shards.iter().map(of_shard).collect();
                Some(next_location(topic, newest(all?.iter())))
            };
            let located: Option<Vec<NextLocation>> = topics.iter().map(here).collect();
            if let Some(located) = located {
                return located;
            }
            let next = |known: &TopicAnswers| self.shards_ahead(known);
            let answers = self.asker.gather(topics, next).await;
            let locate = |(topic, known): (&TopicName, TopicAnswers)| {
                let sightings = known.sightings.values().map(|(_, sighting)| sighting);
                match known.has_failed {
                    true => NextLocation::Soon,
                    false => next_location(topic, newest(sightings)),
                }
            };
            topics.iter().zip(answers).map(locate).collect()
        })
    }
}

/// The newest of the places where a device is according to some replicas, which may lag behind.
fn newest<'a>(sightings: impl Iterator<Item = &'a TopicSighting>) -> Option<&'a Residence> {
    let known = sightings.filter(|sighting| sighting.residence.is_some());
    let newest = known.max_by_key(|sighting| (sighting.moves, sighting.last_ms))?;
    newest.residence.as_ref()
}

fn next_location(former: &TopicName, residence: Option<&Residence>) -> NextLocation {
    match residence {
        Some(Residence::Region(region)) => {
            let topic = topic(&position_topic(region, device_of(former).1));
            topic.map_or(NextLocation::Nowhere, NextLocation::At)
        }
        Some(Residence::ReleasedTo(_)) => NextLocation::Soon,
        None => NextLocation::Nowhere,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn here(region: &str, moves: u64) -> TopicSighting {
        TopicSighting {
            position: None,
            residence: Some(Residence::Region(region.to_owned())),
            moves,
            last_ms: 5,
        }
    }

    fn released(moves: u64) -> TopicSighting {
        TopicSighting {
            position: None,
            residence: Some(Residence::ReleasedTo("west".to_owned())),
            moves,
            last_ms: i64::MAX,
        }
    }

    #[test]
    fn a_device_is_where_it_has_moved_last_also_if_a_replica_lags_behind() {
        let former = TopicName::from_static("geo/north/bus/position");
        let at = |region| {
            let topic = topic(&position_topic(region, "bus"));
            NextLocation::At(topic.expect("a topic"))
        };
        for (known, expected) in [
            (vec![TopicSighting::default()], NextLocation::Nowhere),
            (vec![released(0), here("west", 1)], at("west")),
            // It went to the west and back, and the replica in the west has only the first move.
            (vec![released(0), released(1)], NextLocation::Soon),
            (vec![here("east", 0), released(1)], NextLocation::Soon),
            (vec![here("east", 2), released(1)], at("east")),
        ] {
            let found = next_location(&former, newest(known.iter()));
            assert_eq!(found, expected, "{known:?}");
        }
    }
}
