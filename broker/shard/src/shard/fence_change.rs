//! Fence changes, and the devices that are inside a new fence or were inside a deleted one.
//!
//! `meta group ─► **fences** ─► review, in parts ─► alerts`. See `engine/review.rs` of the
//! geo-engine.

use std::sync::Arc;

use meridian_geo_engine::{Fence, FenceName, PendingFenceChange};
use meridian_proto::v1;

use super::ShardState;
use crate::convert::alert_of;
use crate::effect::{Effect, Reply};
use crate::log;
use crate::prepared_fences::{FenceCommand, PreparedFences};
use crate::store::Writes;

/// Limit of deleted fences that keep their names for alerts. Beyond it, alerts carry only the id.
const GONE_MAX: usize = 1000;

pub(super) fn from_log(change: &log::FenceChange) -> PendingFenceChange {
    let name = |gone: &v1::FenceRef| {
        let id: Arc<str> = gone.id.as_str().into();
        let name = FenceName {
            id: Arc::clone(&id),
            name: gone.name.as_str().into(),
            rev: gone.rev,
        };
        (id, name)
    };
    PendingFenceChange {
        gone: change.gone.iter().map(name).collect(),
    }
}

impl ShardState {
    /// Whether a review of the devices is in progress because the fences have changed.
    #[must_use]
    pub fn is_reviewing(&self) -> bool {
        self.fence_change.is_some()
    }

    /// Whether the stored changes of the fences are mostly outdated. The next change should then
    /// replace all fences.
    #[must_use]
    pub fn has_long_fence_journal(&self) -> bool {
        self.fence_journal.is_too_long(self.fences.bytes())
    }

    /// Whether a review would change the set of fences that a device is inside of.
    #[must_use]
    pub fn needs_review(&self, device: &str) -> bool {
        self.engine.hold(device).is_none() && self.engine.needs_review(device)
    }

    /// See [`meridian_geo_engine::GeoEngine::review_work`].
    #[must_use]
    pub fn review_work(&self, device: &str) -> usize {
        self.engine.review_work(device)
    }

    /// Whether a device counts as inside one of these fences, although its last position may be
    /// outside.
    #[must_use]
    pub fn visits_any(&self, device: &str, fences: &[Arc<Fence>]) -> bool {
        self.engine.visits_any(device, fences)
    }

    pub(super) fn put_fences(&mut self, put: FenceCommand, writes: &mut dyn Writes) -> Reply {
        let mut prepared = PreparedFences::new(self.fences.clone(), put);
        let reply = self.make_fence_change(&mut prepared);
        prepared.write(writes);
        reply
    }

    pub(super) fn make_fence_change(&mut self, prepared: &mut PreparedFences) -> Reply {
        if !prepared.make(&mut self.fences) {
            return Reply::Done;
        }
        prepared.add_to(&mut self.fence_journal);
        if self.engine.first_hold().is_some() {
            // The time is compared with those of positions.
            let at_ms = self.now_ms.saturating_add(self.lag_ms.into());
            prepared.add_to_recent(&mut self.recent_fences, &self.fences, at_ms);
        }
        self.engine.set_fences(self.fences.index());
        if prepared.put.seed {
            let change = self.fence_change.get_or_insert_default();
            let gone = prepared.gone.iter().take(GONE_MAX);
            change.gone.extend(gone.cloned());
            change.gone.truncate(GONE_MAX);
            self.engine.set_fence_change(Some(from_log(change)));
        }
        Reply::Done
    }

    /// Reviews a device. No fix causes the alerts, so they get `ts_ms`.
    pub(super) fn review_device(
        &mut self,
        key: &str,
        ts_ms: i64,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let alerts = self.engine.review(key);
        let Some(device) = self.engine.view(key) else {
            return;
        };
        for facts in alerts {
            let alert = v1::Alert {
                ts_ms,
                ..alert_of(key, &device.region, &device.last, self.now_ms, facts)
            };
            self.append_alert(key, alert, writes, effects);
        }
    }

    pub(super) fn review_devices(
        &mut self,
        review: &log::ReviewDevices,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        for key in &review.devices {
            // A device with a hold is reviewed among its kept positions.
            if self.engine.hold(key).is_none() {
                self.review_device(key, self.now_ms, writes, effects);
                self.save_device(key, writes);
            }
        }
        if review.done {
            self.fence_change = None;
            self.engine.set_fence_change(None);
        }
        Reply::Done
    }
}
