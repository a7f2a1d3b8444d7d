//! The devices of a selection whose states change.
//!
//! `live events ─► **changed devices** ─► subscription`. An event tells which device has changed,
//! and a replica has its state. That is read when the client takes it, so it is the newest one.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::runtime;
use meridian_core::shards::EventSelection;
use meridian_geo_engine::{AlertKind, DeviceView};
use meridian_node::node::Node;
use meridian_shard::log::event::Body;
use meridian_shard::only_clears;

use crate::device_list::DeviceSelection;
use crate::device_states::DeviceStates;
use crate::live_events::{BATCH_DELAY, EventCursor, LiveEventError};
use crate::questions::QueryFailure;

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

/// See the module.
pub struct ChangedDevices {
    node: Arc<Node>,
    selection: DeviceSelection,
    events: EventCursor,
    /// Regions and names of the devices that have changed.
    waiting: VecDeque<(String, String)>,
    /// The last result.
    last: Option<(String, DeviceView)>,
}

impl ChangedDevices {
    /// Begins with the next change.
    pub async fn follow(
        node: &Arc<Node>,
        selection: DeviceSelection,
    ) -> Result<Self, QueryFailure> {
        let kinds = EventSelection::POSITIONS
            | EventSelection::ALERTS
            | EventSelection::messages_below("geo");
        // A device that enters the scope has its event in the region that it has left. So all
        // events are read, and the selection applies its scope to the state.
        let events = EventCursor::new(node, Scope::cluster(), kinds).await?;
        Ok(ChangedDevices {
            node: Arc::clone(node),
            selection,
            events,
            waiting: VecDeque::new(),
            last: None,
        })
    }

    /// Waits for a change, and returns the key and the state of its device.
    pub async fn next(&mut self) -> Result<(String, DeviceView), LiveEventError> {
        loop {
            let Some((region, name)) = self.waiting.pop_front() else {
                self.waiting = self.events.read(&changed_device).await?.into();
                continue;
            };
            let node = &*self.node;
            let keys = node.cluster.agreed.device_keys();
            let key = keys.key(&region, &name).into_owned();
            let state = settled_state(node, &key).await?;
            let state = state.filter(|state| self.selection.has(node.vehicles(), &name, state));
            let latest = state.map(|state| (key, state));
            // One fix can cause several alerts.
            if let Some(latest) = latest.filter(|latest| self.last.as_ref() != Some(latest)) {
                self.last = Some(latest.clone());
                return Ok(latest);
            }
        }
    }
}

/// The state of a device. Waits while it is between two shards: the event comes when the former
/// shard releases it, and there is none when the other one takes it over.
async fn settled_state(node: &Node, key: &str) -> Result<Option<DeviceView>, QueryFailure> {
    let keys = [key.to_owned()];
    let states = DeviceStates::read_available(node, Scope::cluster(), &keys).await?;
    let state = states.view(key).filter(|_| !states.is_between_shards(key));
    if state.is_some() || !states.is_known(key) || states.require(key).is_err() {
        return Ok(state);
    }
    // Another shard may have taken over the device, and its replica may lag behind.
    node.broker.tracking.catch_up_all().await;
    let began = runtime::now();
    loop {
        let states = DeviceStates::read_available(node, Scope::cluster(), &keys).await?;
        if !states.is_between_shards(key) || runtime::since(began) >= DEVICE_MOVE_TIMEOUT {
            return Ok(states.view(key));
        }
        runtime::sleep(BATCH_DELAY).await;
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
            Body::Alert(Box::new(v1::Alert {
                region: "hel".to_owned(),
                device: "bus".to_owned(),
                r#type: kind.as_str().to_owned(),
                ..Default::default()
            }))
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
