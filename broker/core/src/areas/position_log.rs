//! The reported positions of all devices, and the events that change them.
//!
//! `shards ─► **position log** ─► follower, subscriptions`. Offsets are the same on all replicas.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, LazyLock};

use futures::future::BoxFuture;
use meridian_geo_engine::{Area, Coordinate};
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_proto::v1;
use meridian_shard::{DeviceKeys, Offset, log};
use tokio::sync::watch;

use super::filter::all_positions;
use crate::router::{ShardIndex, position_topic, topic};

/// Maximum number of topics for [`PositionLog::fetch`] and [`PositionLog::successors`].
pub(super) const FETCHED_MAX: usize = 500;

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

/// Only another node knows a position: see [`PositionLog::fetch`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct NotFetched;

/// Events of one shard, each with its offset.
pub type Events = Vec<(Offset, Arc<log::Event>)>;

/// Reads the last reported positions, and the events of each shard from an offset on.
pub trait PositionLog: Send + Sync {
    /// All shards.
    fn shards(&self) -> Vec<ShardIndex>;

    /// Gets the events of all shards from now on, also of those without a replica.
    fn follow(&self);

    /// Ends [`PositionLog::follow`].
    fn rest(&self);

    /// The offset that the next event of a shard will have. All earlier events are in the
    /// positions.
    fn head(&self, shard: ShardIndex) -> Offset;

    /// Returns some events of a shard from offset `from` on; none at the end of the log.
    fn events(&self, shard: ShardIndex, from: Offset) -> BoxFuture<'_, io::Result<Events>>;

    /// Returns when a shard has an event from its offset in `next` on, or a position is
    /// [`NotFetched`].
    fn wait<'a>(&'a self, next: &'a BTreeMap<ShardIndex, Offset>) -> BoxFuture<'a, ()>;

    /// Waits until everything that any node has acknowledged is in the positions. Gives up soon
    /// while a shard has no leader.
    fn catch_up(&self) -> BoxFuture<'_, ()>;

    /// Notified when topics have moved to other shards.
    fn placement(&self) -> watch::Receiver<()>;

    /// Returns devices of a shard whose last reported position is in `area`, with names after
    /// `after`; `None` if no replica of the shard answers.
    fn find<'a>(
        &'a self,
        shard: ShardIndex,
        area: Area<'a>,
        after: &'a str,
    ) -> BoxFuture<'a, Option<AreaDevices>>;

    /// The last reported position with this topic.
    ///
    /// # Errors
    /// [`NotFetched`].
    fn position(&self, topic: &TopicName) -> Result<Option<v1::EnrichedPosition>, NotFetched>;

    /// Asks other nodes for the positions with these topics. Returns for each one whether
    /// [`PositionLog::position`] knows it now.
    fn fetch<'a>(&'a self, topics: &'a [TopicName]) -> BoxFuture<'a, Vec<bool>>;

    /// Where the devices of these topics are, if their positions were deleted.
    fn successors<'a>(&'a self, topics: &'a [TopicName]) -> BoxFuture<'a, Vec<NextLocation>>;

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

/// The topic whose last position an event changes, and the new position, unless it was deleted.
pub(super) fn changed_position(
    event: &log::Event,
) -> Option<(TopicName, Option<&v1::EnrichedPosition>)> {
    static POSITIONS: LazyLock<TopicFilter> = LazyLock::new(all_positions);
    match event.body.as_ref()? {
        log::event::Body::Position(position) if !position.late => {
            let topic = topic(&position_topic(&position.region, &position.device))?;
            Some((topic, Some(position)))
        }
        // The position of a device that was forgotten, or is in another region now.
        log::event::Body::Message(message) if message.retain && message.payload.is_empty() => {
            let topic = topic(&message.topic)?;
            POSITIONS.matches(&topic).then_some((topic, None))
        }
        _ => None,
    }
}
