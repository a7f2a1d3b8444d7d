//! The replica of one shard, for the tests of this module.

use std::collections::BTreeMap;
use std::future::{pending, ready};
use std::io;

use futures::future::BoxFuture;
use meridian_geo_engine::Area;
use meridian_mqtt::topic::TopicName;
use meridian_proto::v1;
use meridian_shard::{DeviceKeys, Offset};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::position_log::{
    AreaDevices, Events, LastPosition, NextLocation, NotFetched, PositionLog, place_of, time_of,
};
use crate::router::{ShardIndex, position_topic, topic};

/// The only shard.
pub(super) const SHARD: ShardIndex = ShardIndex(0);

/// A replica that changes only when a test changes it.
#[derive(Default)]
pub(super) struct FakePositions(pub(super) Mutex<Replica>);

/// The content of the replica.
#[derive(Default)]
pub(super) struct Replica {
    /// The offset of the next event.
    pub(super) head: u64,
    /// The newest events.
    pub(super) events: Events,
    /// The last position of each device.
    pub(super) positions: Vec<v1::EnrichedPosition>,
    /// Positions that it will have when it has caught up.
    pub(super) behind: Vec<v1::EnrichedPosition>,
}

fn topic_of(position: &v1::EnrichedPosition) -> TopicName {
    let name = position_topic(&position.region, &position.device);
    topic(&name).expect("a topic")
}

impl PositionLog for FakePositions {
    fn device_keys(&self) -> DeviceKeys {
        DeviceKeys::BY_NAME
    }

    fn shards(&self) -> Vec<ShardIndex> {
        vec![SHARD]
    }

    fn follow(&self) {}

    fn rest(&self) {}

    fn head(&self, _: ShardIndex) -> Offset {
        Offset(self.0.lock().head)
    }

    fn events(&self, _: ShardIndex, from: Offset) -> BoxFuture<'_, io::Result<Events>> {
        let mut events = self.0.lock().events.clone();
        events.retain(|(offset, _)| *offset >= from);
        Box::pin(ready(Ok(events)))
    }

    fn wait<'a>(&'a self, _: &'a BTreeMap<ShardIndex, Offset>) -> BoxFuture<'a, ()> {
        Box::pin(pending())
    }

    fn catch_up(&self) -> BoxFuture<'_, ()> {
        let replica = &mut *self.0.lock();
        replica.positions.append(&mut replica.behind);
        Box::pin(ready(()))
    }

    fn placement(&self) -> watch::Receiver<()> {
        watch::channel(()).1
    }

    fn find<'a>(
        &'a self,
        _: ShardIndex,
        area: Area<'a>,
        _: &'a str,
    ) -> BoxFuture<'a, Option<AreaDevices>> {
        let replica = self.0.lock();
        let is_inside = |position: &&v1::EnrichedPosition| {
            let at = place_of(position);
            at.is_some_and(|at| area.contains(&position.region, &position.device, at))
        };
        let found = replica.positions.iter().filter(is_inside);
        let devices = found.map(|position| LastPosition {
            topic: topic_of(position),
            ts_ms: time_of(position),
            next: Offset(0),
        });
        let found = AreaDevices {
            devices: devices.collect(),
            more_after: None,
        };
        Box::pin(ready(Some(found)))
    }

    fn position(&self, topic: &TopicName) -> Result<Option<v1::EnrichedPosition>, NotFetched> {
        let replica = self.0.lock();
        let mut positions = replica.positions.iter();
        let found = positions.find(|position| topic_of(position) == *topic);
        Ok(found.cloned())
    }

    fn fetch<'a>(&'a self, topics: &'a [TopicName]) -> BoxFuture<'a, Vec<bool>> {
        Box::pin(ready(vec![true; topics.len()]))
    }

    fn successors<'a>(&'a self, topics: &'a [TopicName]) -> BoxFuture<'a, Vec<NextLocation>> {
        Box::pin(ready(vec![NextLocation::Nowhere; topics.len()]))
    }
}
