//! The devices for subscriptions: first the present ones, then each that changes.
//!
//! `events ─► **device changes** ─► subscription ─► WebSocket`. An event tells which device has
//! changed, and a replica has its state. The state is read when the client takes it, so a slow
//! client gets the newest one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use async_graphql::Result;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_core::shards::EventSelection;
use meridian_geo_engine::{AlertKind, DeviceView};
use meridian_node::node::Node;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::QueryFailure;
use meridian_shard::log::event::Body;
use meridian_shard::only_clears;
use tokio::sync::SemaphorePermit;

use super::{live, refused};
use crate::Api;
use crate::devices::{self, DeviceAnswer};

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
    filter: DeviceSelection,
    /// The key after which the next page of present devices begins; `None` after the last page.
    after: Option<String>,
    present: VecDeque<DeviceAnswer>,
    /// Regions and names of the devices that have changed.
    changed: BoxStream<'static, Result<(String, String)>>,
    /// Key and state of the last changed device.
    last: Option<(String, DeviceView)>,
}

/// The present devices that `filter` selects, and then those that change.
pub(super) async fn follow(
    api: &Arc<Api>,
    place: SemaphorePermit<'static>,
    filter: DeviceSelection,
) -> Result<BoxStream<'static, Result<DeviceAnswer>>> {
    let events =
        EventSelection::POSITIONS | EventSelection::ALERTS | EventSelection::messages_below("geo");
    let pick = |event: &Body| changed_device(event).map(Ok);
    // Begins now, so that no change is between the present devices and the first event.
    let changed = live::follow(api, place, (events, pick)).await?;
    let subscriber = DeviceSubscriber {
        api: Arc::clone(api),
        filter,
        after: Some(String::new()),
        present: VecDeque::new(),
        changed,
        last: None,
    };
    // After an error, the client would lack a device without knowing which.
    let next = |subscriber: Option<DeviceSubscriber>| async move {
        let mut subscriber = subscriber?;
        let device = subscriber.next().await.transpose()?;
        let goes_on = device.is_ok().then_some(subscriber);
        Some((device, goes_on))
    };
    Ok(stream::unfold(Some(subscriber), next).boxed())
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
                let page = page.map_err(refused)?;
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
        let state = settled_state(node, &key).await;
        let state = state.map_err(|failure| refused(failure.into()))?;
        let Some(state) = state.filter(|state| self.filter.has(node.vehicles(), name, state))
        else {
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

/// The state of a device. Waits while it is between two shards: the event comes when the former
/// shard releases it, and there is none when the other one takes it over.
async fn settled_state(node: &Node, key: &str) -> Result<Option<DeviceView>, QueryFailure> {
    let states = DeviceStates::of_one(node, key).await?;
    let state = states.view(key);
    if state.is_some() || !states.is_known(key) {
        return Ok(state);
    }
    // Another shard may have taken over the device, and its replica may lag behind.
    node.broker.tracking.catch_up_all().await;
    let began = runtime::now();
    loop {
        let states = DeviceStates::of_one(node, key).await?;
        if !states.is_between_shards(key) || runtime::since(began) >= DEVICE_MOVE_TIMEOUT {
            return Ok(states.view(key));
        }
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
    use meridian_shard::log;

    use super::*;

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
