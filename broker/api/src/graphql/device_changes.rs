//! The devices for subscriptions: first the present ones, then each that changes.
//!
//! `events ─► **device changes** ─► subscription ─► WebSocket`. An event tells which device has
//! changed, and the replica of this node has its state. The state is read when the client takes it,
//! so a slow client gets the newest one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_graphql::Result;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_core::areas::{LocalPositions, NextLocation, PositionLog as _};
use meridian_core::router::{position_topic, topic};
use meridian_geo_engine::{AlertKind, DeviceView, Residence};
use meridian_node::node::Node;
use meridian_shard::log::event::Body;
use meridian_shard::{ShardState, only_clears};
use parking_lot::Mutex;
use tokio::sync::SemaphorePermit;

use super::live;
use crate::devices::DeviceAnswer;
use crate::{Api, devices};

/// Number of present devices that are read at a time.
const PAGE: usize = 1000;
/// How long a subscription waits for a device that another shard is about to take over. Its other
/// changes wait, too.
const DEVICE_MOVE_TIMEOUT: Duration = Duration::from_secs(5);
/// The alerts that tell of another state.
const STATE_ALERTS: [AlertKind; 7] = [
    AlertKind::DeviceOnline,
    AlertKind::DeviceOffline,
    AlertKind::DeviceInactive,
    AlertKind::DeviceMoving,
    AlertKind::DeviceStopped,
    AlertKind::GeofenceEnter,
    AlertKind::GeofenceExit,
];

/// A subscription with the devices that its client has not taken yet.
struct DeviceSubscriber {
    api: Arc<Api>,
    filter: devices::DeviceSelection,
    /// The key after which the next page of present devices begins; `None` after the last page.
    after: Option<String>,
    present: VecDeque<DeviceAnswer>,
    /// Regions and names of the devices that have changed.
    changed: BoxStream<'static, Result<(String, String)>>,
    /// Key and state of the last changed device.
    last: Option<(String, DeviceView)>,
}

/// The present devices that `filter` selects, and then those that change.
pub(super) fn follow(
    api: &Arc<Api>,
    place: SemaphorePermit<'static>,
    filter: devices::DeviceSelection,
) -> BoxStream<'static, Result<DeviceAnswer>> {
    let subscriber = DeviceSubscriber {
        api: Arc::clone(api),
        filter,
        after: Some(String::new()),
        present: VecDeque::new(),
        // Begins now, so that no change is between the present devices and the first event.
        changed: live::follow(api, place, |event: &Body| changed_device(event).map(Ok)),
        last: None,
    };
    let next = |mut subscriber: DeviceSubscriber| async move {
        let device = subscriber.next().await.transpose()?;
        Some((device, subscriber))
    };
    stream::unfold(subscriber, next).boxed()
}

impl DeviceSubscriber {
    async fn next(&mut self) -> Result<Option<DeviceAnswer>> {
        loop {
            if let Some(device) = self.present.pop_front() {
                return Ok(Some(device));
            }
            if let Some(after) = self.after.take() {
                if after.is_empty() {
                    // While the replica of one shard lags behind, a device that has moved there
                    // from another one is missing here, and it arrives without an event. If a shard
                    // has no leader, the devices that this node knows must do.
                    self.api.node.broker.tracking.catch_up_all().await;
                }
                let page = devices::page(&self.api, &self.filter, &after, PAGE).await;
                self.present = page.data.into();
                self.after = page.meta.cursor;
                continue;
            }
            let Some(changed) = self.changed.next().await else {
                return Ok(None);
            };
            let (region, name) = changed?;
            if let Some(device) = self.state_of(&region, &name).await? {
                return Ok(Some(device));
            }
        }
    }

    /// The state of a device that has changed; `None` if the filter does not select it, or if the
    /// client has just got this state.
    async fn state_of(&mut self, region: &str, name: &str) -> Result<Option<DeviceAnswer>> {
        let node = &self.api.node;
        let keys = node.cluster.agreed.device_keys();
        let key = keys.key(region, name).into_owned();
        let mut state = devices::view(node, &key);
        if state.is_none() && is_known(node.shards.iter().map(|shard| &*shard.state), &key) {
            // Another shard may have taken over the device, and its replica here may lag behind.
            node.broker.tracking.catch_up_all().await;
            wait_for_move(node, region, name).await;
            state = devices::view(node, &key);
        }
        let Some(state) = state.filter(|state| self.filter.has(name, state)) else {
            return Ok(None);
        };
        let latest = (key, state);
        // One fix can cause several alerts.
        if self.last.as_ref() == Some(&latest) {
            return Ok(None);
        }
        let (key, state) = self.last.insert(latest);
        Ok(Some(devices::shown(&self.api, key, state, wall_ms())))
    }
}

/// Whether a shard has a device, or a record of its move to another one. Such a record stays until
/// the device is deleted, so a device that no shard knows is in none of them.
fn is_known<'a>(mut shards: impl Iterator<Item = &'a Mutex<ShardState>>, key: &str) -> bool {
    shards.any(|state| state.lock().residence(key) != Residence::Unknown)
}

/// Waits while a device is between two shards. The event comes when the former shard releases it,
/// and there is none when the other one takes it over.
async fn wait_for_move(node: &Node, region: &str, name: &str) {
    let Some(topic) = topic(&position_topic(region, name)) else {
        return;
    };
    let positions = LocalPositions::new(Arc::clone(&node.shards));
    let began = runtime::now();
    while positions.successor(&topic) == NextLocation::Soon
        && runtime::since(began) < DEVICE_MOVE_TIMEOUT
    {
        tokio::time::sleep(live::BATCH_DELAY).await;
    }
}

/// Region and name of the device whose state an event has changed, if there is one.
fn changed_device(event: &Body) -> Option<(String, String)> {
    let (region, name) = match event {
        Body::Alert(alert)
            if STATE_ALERTS
                .iter()
                .any(|kind| kind.as_str() == alert.r#type) =>
        {
            (alert.region.as_str(), alert.device.as_str())
        }
        // A new device: all others have a distance from their last position.
        Body::Position(position) if position.distance_m.is_none() && !position.late => {
            (position.region.as_str(), position.device.as_str())
        }
        // The device has left this region, or was deleted.
        Body::Message(message) if only_clears(message) => {
            let device = message.topic.strip_prefix("geo/")?;
            device.strip_suffix("/position")?.split_once('/')?
        }
        _ => return None,
    };
    Some((region.to_owned(), name.to_owned()))
}

#[cfg(test)]
mod tests {
    use meridian_proto::v1;
    use meridian_shard::log::command::Body as Command;
    use meridian_shard::{FenceCatalog, MemoryStore, Reply, log};

    use super::*;

    /// Applies a command to a shard.
    fn apply(shard: &Mutex<ShardState>, command: Command) {
        let command = log::Command {
            body: Some(command),
            ..Default::default()
        };
        let entry = log::Entry {
            proposed_at_ms: 1_000_000,
            commands: vec![command],
            ..Default::default()
        };
        let (mut store, mut effects) = (MemoryStore::default(), Vec::new());
        let applied = shard.lock().apply(entry, &mut store, &mut effects);
        assert_eq!(applied.replies, [Reply::Done]);
    }

    #[test]
    fn a_subscription_waits_for_a_device_that_has_moved_and_not_for_a_deleted_one() {
        let state = ShardState::restore("hel", FenceCatalog::default(), &MemoryStore::default());
        let shard = Mutex::new(state);
        let waits = || {
            let is_here = shard.lock().device("bus").is_some();
            !is_here && is_known([&shard].into_iter(), "bus")
        };
        let fixes = log::Fixes {
            device: "bus".to_owned(),
            region: "hel".to_owned(),
            fixes: vec![log::Fix {
                ts_ms: 1000,
                ..Default::default()
            }],
            ..Default::default()
        };
        apply(&shard, Command::Fixes(fixes));
        assert!(!waits(), "it is here");
        let release = log::ReleaseDevice {
            device: "bus".to_owned(),
            to: "oulu".to_owned(),
            region: "oulu".to_owned(),
            ..Default::default()
        };
        apply(&shard, Command::ReleaseDevice(release));
        assert!(waits(), "the other shard has not taken it over");
        let settle = log::SettleDevice {
            device: "bus".to_owned(),
            region: "hel".to_owned(),
            ..Default::default()
        };
        apply(&shard, Command::SettleDevice(settle));
        assert!(waits(), "the replica of the other shard may lag behind");
        let forget = log::ForgetDevices {
            devices: vec!["bus".to_owned()],
            inputs: Vec::new(),
        };
        apply(&shard, Command::ForgetDevices(forget));
        assert!(!waits(), "it was deleted");
    }

    #[test]
    fn a_device_changes_with_its_first_position_some_alerts_and_another_region() {
        let alert = |kind: AlertKind| {
            Body::Alert(v1::Alert {
                region: "hel".to_owned(),
                device: "bus".to_owned(),
                r#type: kind.as_str().to_owned(),
                ..Default::default()
            })
        };
        let position = |distance_m, late| {
            Body::Position(v1::EnrichedPosition {
                region: "hel".to_owned(),
                device: "bus".to_owned(),
                distance_m,
                late,
                ..Default::default()
            })
        };
        let clearing = |topic: &str| {
            Body::Message(log::Message {
                topic: topic.to_owned(),
                retain: true,
                ..Default::default()
            })
        };
        for (event, is_change) in [
            (alert(AlertKind::DeviceOffline), true),
            (alert(AlertKind::DeviceOverspeed), false),
            (position(None, false), true),
            (position(None, true), false),
            (position(Some(70.0), false), false),
            (clearing("geo/hel/bus/position"), true),
            (clearing("gps/hel/bus/position"), false),
        ] {
            let expected = is_change.then(|| ("hel".to_owned(), "bus".to_owned()));
            assert_eq!(changed_device(&event), expected, "{event:?}");
        }
    }
}
