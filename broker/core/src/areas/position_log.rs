//! The reported positions of all devices, and the events that change them.
//!
//! `shards ─► **position log** ─► follower, subscriptions`. Each node applies every shard, so
//! [`LocalPositions`] reads the replicas of this node. A node without replicas can serve its
//! clients with another [`PositionLog`], which asks the nodes that have them: offsets are the same
//! on all replicas.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all, select_all};
use meridian_geo_engine::{Area, Coordinate, Residence, device_name};
use meridian_mqtt::topic::TopicName;
use meridian_proto::v1;
use meridian_shard::{DeviceKeys, Offset, log};
use tokio::sync::watch;

use crate::router::{ShardIndex, position_topic, topic};
use crate::shards::{Shard, Shards};

/// Maximum number of events of one read.
const EVENTS_MAX: usize = 512;
/// Number of devices that are examined while a shard is locked.
const VISITS_MAX: usize = 1000;
/// Distance that a device may be from its last reported position besides `geo.min_distance`,
/// metres: that setting may have been larger when the position was reported.
const MARGIN_M: f64 = 1000.0;
/// How long the replicas of a node may take to catch up: longer than an election.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// A reported position that is the last one of its device.
#[derive(Debug, Clone, PartialEq)]
pub struct LastPosition {
    /// Its topic, which identifies the device.
    pub topic: TopicName,
    /// Time of the fix, epoch milliseconds.
    pub ts_ms: i64,
    /// The offset after that of its event; 0 if another shard or region reported it.
    pub next: Offset,
}

/// Some devices in an area.
#[derive(Debug, Default)]
pub struct AreaDevices {
    /// The devices.
    pub devices: Vec<LastPosition>,
    /// Name to continue after; `None` at the end.
    pub more_after: Option<Arc<str>>,
}

/// Where a device is whose position was deleted.
#[derive(Debug, Clone, Default, PartialEq)]
pub enum NextLocation {
    /// In the region of this topic, under which its position is.
    At(TopicName),
    /// Another shard is about to take over the device.
    Soon,
    /// Nowhere: the device was forgotten.
    #[default]
    Nowhere,
}

/// Events of one shard, each with its offset.
pub type Events = Vec<(Offset, Arc<log::Event>)>;

/// Reads the last reported positions, and the events of each shard from an offset on.
pub trait PositionLog: Send + Sync {
    /// All shards.
    fn shards(&self) -> Vec<ShardIndex>;

    /// The offset that the next event of a shard will have. All earlier events are in the
    /// positions.
    fn head(&self, shard: ShardIndex) -> Offset;

    /// Returns some events of a shard from offset `from` on; none at the end of the log.
    fn events(&self, shard: ShardIndex, from: Offset) -> BoxFuture<'_, io::Result<Events>>;

    /// Returns when a shard has an event from its offset in `next` on.
    fn wait<'a>(&'a self, next: &'a BTreeMap<ShardIndex, Offset>) -> BoxFuture<'a, ()>;

    /// Waits until everything that any node has acknowledged is in the positions. Gives up soon
    /// while a shard has no leader.
    fn catch_up(&self) -> BoxFuture<'_, ()>;

    /// Notified when topics have moved to other shards.
    fn placement(&self) -> watch::Receiver<()>;

    /// Returns devices of a shard whose last reported position is in `area`, with names after
    /// `after`.
    fn find<'a>(
        &'a self,
        shard: ShardIndex,
        area: Area<'a>,
        after: &'a str,
    ) -> BoxFuture<'a, AreaDevices>;

    /// The last reported position with this topic.
    fn position(&self, topic: &TopicName) -> Option<v1::EnrichedPosition>;

    /// Where the device of this topic is, if its position was deleted.
    fn successor(&self, topic: &TopicName) -> NextLocation;

    /// The rule for the keys of devices.
    fn device_keys(&self) -> DeviceKeys;
}

/// The region and the device in the topic of a position.
pub(super) fn device_of(topic: &TopicName) -> (&str, &str) {
    let mut levels = topic.levels().skip(1);
    let region = levels.next().unwrap_or_default();
    (region, levels.next().unwrap_or_default())
}

/// The place of a reported position.
pub(super) fn place_of(position: &v1::EnrichedPosition) -> Option<Coordinate> {
    let fix = position.position.as_ref()?;
    Coordinate::from_degrees(fix.lat_deg, fix.lon_deg)
}

/// Time of the fix of a reported position, epoch milliseconds.
pub(super) fn time_of(position: &v1::EnrichedPosition) -> i64 {
    let fix = position.position.as_ref();
    fix.map_or(0, |fix| fix.ts_ms)
}

/// Reads the replicas of this node.
pub struct LocalPositions {
    shards: Arc<Shards>,
}

impl LocalPositions {
    /// Reads these shards.
    #[must_use]
    pub fn new(shards: Arc<Shards>) -> Self {
        LocalPositions { shards }
    }

    fn find_now(&self, shard: &Shard, area: Area<'_>, after: &str) -> AreaDevices {
        let map = self.shards.map();
        let state = shard.state.lock();
        let margin_m = state.settings().min_distance_m + MARGIN_M;
        let positions = state.positions();
        let candidates = positions.candidates(area, margin_m, after, VISITS_MAX);
        let mut found = AreaDevices::default();
        for (name, region) in &candidates {
            let device = device_name(name);
            let Some(topic) = topic(&position_topic(region, device)) else {
                continue;
            };
            let Some((position, next)) = state.reported_position(&topic) else {
                continue;
            };
            let is_inside = place_of(position).is_some_and(|at| area.contains(region, name, at));
            if is_inside && !map.has_left(shard.index, region, device) {
                let ts_ms = time_of(position);
                found.devices.push(LastPosition { topic, ts_ms, next });
            }
        }
        if candidates.len() == VISITS_MAX {
            found.more_after = candidates.last().map(|(name, _)| Arc::clone(name));
        }
        found
    }
}

impl PositionLog for LocalPositions {
    fn device_keys(&self) -> DeviceKeys {
        let of_shard = |shard: &Shard| DeviceKeys::of(shard.state.lock().settings());
        let first = self.shards.iter().next();
        first.map(of_shard).unwrap_or_default()
    }

    fn shards(&self) -> Vec<ShardIndex> {
        self.shards.iter().map(|shard| shard.index).collect()
    }

    fn head(&self, shard: ShardIndex) -> Offset {
        self.shards.get(shard).tail.head()
    }

    fn events(&self, shard: ShardIndex, from: Offset) -> BoxFuture<'_, io::Result<Events>> {
        let events = self.shards.get(shard).events(from, EVENTS_MAX);
        Box::pin(std::future::ready(events))
    }

    fn wait<'a>(&'a self, next: &'a BTreeMap<ShardIndex, Offset>) -> BoxFuture<'a, ()> {
        let has_grown = |(shard, next): (&ShardIndex, &Offset)| -> BoxFuture<'a, ()> {
            let (mut head, next) = (self.shards.get(*shard).tail.watch(), *next);
            Box::pin(async move {
                // The sender lives as long as the shard, which is never dropped.
                let _is_closed = head.wait_for(|head| *head > next).await.is_err();
            })
        };
        let waits: Vec<BoxFuture<'a, ()>> = next.iter().map(has_grown).collect();
        Box::pin(async move {
            if waits.is_empty() {
                std::future::pending::<()>().await;
            }
            let _first = select_all(waits).await;
        })
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        let shards = self.shards.iter();
        let caught_up: Vec<_> = shards
            .map(|shard| shard.catch_up(CATCH_UP_TIMEOUT))
            .collect();
        Box::pin(async move {
            // While a shard has no leader, the positions of this replica must do.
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
    ) -> BoxFuture<'a, AreaDevices> {
        let found = self.find_now(self.shards.get(shard), area, after);
        Box::pin(std::future::ready(found))
    }

    fn position(&self, topic: &TopicName) -> Option<v1::EnrichedPosition> {
        let map = self.shards.map();
        let in_shard = |shard: &Shard| {
            let state = shard.state.lock();
            state.reported_position(topic).map(|(last, _)| last.clone())
        };
        let home = self.shards.get(map.of_topic(topic));
        in_shard(home).or_else(|| {
            // The position is in the shard of the device's input topic, which may be another one.
            let others = self.shards.iter().filter(|shard| {
                shard.index != home.index && !map.topic_has_left(shard.index, topic)
            });
            others.filter_map(in_shard).max_by_key(time_of)
        })
    }

    fn successor(&self, topic: &TopicName) -> NextLocation {
        let (region, device) = device_of(topic);
        let mut newest = NewestLocation::default();
        for shard in self.shards.iter() {
            let state = shard.state.lock();
            let key = DeviceKeys::of(state.settings()).key(region, device);
            newest.add(device, state.residence(&key));
        }
        newest.successor
    }
}

/// The newest of the places where a device is according to the replicas of this node. Some of them
/// may lag behind.
#[derive(Default)]
struct NewestLocation {
    /// Number of the device's changes of shard, and the time of its last fix there.
    known: Option<(u64, i64)>,
    successor: NextLocation,
}

impl NewestLocation {
    /// Adds what one shard knows.
    fn add(&mut self, device: &str, residence: Residence<'_>) {
        let (known, successor) = match residence {
            Residence::Here {
                moves,
                region,
                last_ms,
            } => {
                let topic = topic(&position_topic(region, device));
                let successor = topic.map_or(NextLocation::Nowhere, NextLocation::At);
                ((moves, last_ms), successor)
            }
            Residence::Released { moves, .. } => ((moves, i64::MAX), NextLocation::Soon),
            // All areas are searched after the move of a region.
            Residence::Aside { .. } | Residence::Unknown => return,
        };
        if self.known < Some(known) {
            *self = NewestLocation {
                known: Some(known),
                successor,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn here(region: &str, moves: u64) -> Residence<'_> {
        Residence::Here {
            moves,
            region,
            last_ms: 5,
        }
    }

    fn released(moves: u64) -> Residence<'static> {
        Residence::Released {
            moves,
            to: "west",
            region: "west",
            erasures: 0,
            state: None,
        }
    }

    #[test]
    fn a_device_is_where_it_has_moved_last_also_if_a_replica_lags_behind() {
        let at = |region| {
            let topic = topic(&position_topic(region, "bus"));
            NextLocation::At(topic.expect("a topic"))
        };
        for (known, expected) in [
            (vec![Residence::Unknown], NextLocation::Nowhere),
            (vec![released(0), here("west", 1)], at("west")),
            // It went to the west and back, and the replica in the west has only the first move.
            (vec![released(0), released(1)], NextLocation::Soon),
            (vec![here("east", 0), released(1)], NextLocation::Soon),
            (vec![here("east", 2), released(1)], at("east")),
        ] {
            let mut newest = NewestLocation::default();
            for residence in &known {
                newest.add("bus", *residence);
            }
            assert_eq!(newest.successor, expected, "{known:?}");
        }
    }
}
