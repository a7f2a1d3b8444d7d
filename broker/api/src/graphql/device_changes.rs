//! The devices for subscriptions: first the present ones, then each that changes.
//!
//! `device list, changed devices ─► **device changes** ─► subscription ─► WebSocket`.

use std::collections::VecDeque;
use std::sync::Arc;

use async_graphql::Result;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use meridian_base::clock::wall_ms;
use meridian_queries::changed_devices::ChangedDevices;
use meridian_queries::device_list::DeviceSelection;
use tokio::sync::SemaphorePermit;

use super::refused;
use crate::Api;
use crate::devices::{self, DeviceAnswer};

/// Number of present devices that are read at a time.
const PAGE: usize = 1000;

/// A subscription with the devices that its client has not taken yet.
struct DeviceSubscriber {
    api: Arc<Api>,
    filter: DeviceSelection,
    /// The key after which the next page of present devices begins; `None` after the last page.
    after: Option<String>,
    present: VecDeque<DeviceAnswer>,
    changed: ChangedDevices,
    /// Limits the subscriptions.
    _place: SemaphorePermit<'static>,
}

/// The present devices that `filter` selects, and then those that change.
pub(super) async fn follow(
    api: &Arc<Api>,
    place: SemaphorePermit<'static>,
    filter: DeviceSelection,
) -> Result<BoxStream<'static, Result<DeviceAnswer>>> {
    // Begins now, so that no change is between the present devices and the first event.
    let changed = ChangedDevices::follow(&api.node, filter.clone()).await;
    let changed = changed.map_err(|failure| refused(failure.into()))?;
    let subscriber = DeviceSubscriber {
        api: Arc::clone(api),
        filter,
        after: Some(String::new()),
        present: VecDeque::new(),
        changed,
        _place: place,
    };
    // After an error, the client would lack a device without knowing which.
    let next = |subscriber: Option<DeviceSubscriber>| async move {
        let mut subscriber = subscriber?;
        let device = subscriber.next().await;
        let goes_on = device.is_ok().then_some(subscriber);
        Some((device, goes_on))
    };
    Ok(stream::unfold(Some(subscriber), next).boxed())
}

impl DeviceSubscriber {
    async fn next(&mut self) -> Result<DeviceAnswer> {
        loop {
            if let Some(device) = self.present.pop_front() {
                return Ok(device);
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
            let changed = self.changed.next().await;
            let (key, state) = changed.map_err(|error| refused(error.into()))?;
            return Ok(devices::shown(&self.api, &key, &state, wall_ms()));
        }
    }
}
