//! Moves the state of a device that now publishes to another region, on the side of the log.
//!
//! `old shard: **release** ─► new shard: **take** ─► old shard: **settle**`. Any node may propose
//! these commands, and may repeat them: the number of the device's moves shows which commands are
//! out of date. Within one shard, only the device's region changes. The retained position moves
//! with the device.

use meridian_geo_engine::{DeviceView, HandoverTarget, KeySelection, Residence};
use meridian_proto::v1;

use super::fixes::delete_pages;
use super::{ShardState, moved};
use crate::device_keys::DeviceKeys;
use crate::device_topics::position_topic;
use crate::effect::{Effect, Reply};
use crate::keys;
use crate::log::command::Body;
use crate::log::{self, retained};
use crate::store::Writes;

impl ShardState {
    /// The location of a device's state, as far as this shard knows it.
    #[must_use]
    pub fn residence(&self, device: &str) -> Residence<'_> {
        self.expect_replica();
        self.engine.residence(device)
    }

    /// The devices that were released here and not yet confirmed by their new shard.
    pub fn leaving_devices(&self) -> impl Iterator<Item = &str> {
        self.expect_replica();
        self.engine.leaving_devices()
    }

    /// See [`meridian_geo_engine::GeoEngine::released_among`].
    pub fn released_among(&self, keys: &KeySelection, after: &str) -> impl Iterator<Item = &str> {
        self.expect_replica();
        self.engine.released_among(keys, after)
    }

    /// See [`meridian_geo_engine::GeoEngine::last_view`].
    #[must_use]
    pub fn last_view(&self, device: &str) -> Option<DeviceView> {
        self.expect_replica();
        self.engine.last_view(device)
    }

    /// The key and the region of some device whose region passes `is_meant`. Looks at all devices.
    pub fn device_in(&self, is_meant: impl Fn(&str) -> bool) -> Option<(&str, &str)> {
        self.expect_replica();
        self.engine.devices().find(|(_, region)| is_meant(region))
    }

    /// The last reported position of a device that is retained for `region`.
    #[must_use]
    pub fn retained_position(&self, region: &str, device: &str) -> Option<&v1::EnrichedPosition> {
        self.expect_replica();
        self.retained.position(&position_topic(region, device))
    }

    /// The key of the device that published `fixes`. If `devices_by_region` has changed, the state
    /// of the device moves to its new key.
    pub(super) fn key_of(&mut self, fixes: &log::Fixes, writes: &mut dyn Writes) -> String {
        let keys = DeviceKeys::of(&self.settings);
        let key = keys.key(&fixes.region, &fixes.device).into_owned();
        if self.engine.residence(&key) != Residence::Unknown {
            return key;
        }
        let former_keys = DeviceKeys {
            by_region: !keys.by_region,
            ..keys
        };
        let former = former_keys.key(&fixes.region, &fixes.device);
        let is_it = matches!(self.engine.residence(&former), Residence::Here { region, .. } if *region == *fixes.region);
        if is_it && let Some(state) = self.engine.device_state(&former) {
            self.with_track(&former, writes, |writer| writer.flush());
            self.forget_device(&former, writes);
            // Always readable: this engine has just written it.
            let _readable = self.engine.restore_device(&key, &state);
            // The history so far stays under the former key.
            self.engine.clear_notes(&key);
            self.save_device(&key, writes);
        }
        key
    }

    pub(super) fn release_device(
        &mut self,
        release: &log::ReleaseDevice,
        writes: &mut dyn Writes,
    ) -> Reply {
        let log::ReleaseDevice { device, moves, .. } = release;
        let to = HandoverTarget {
            shard: &release.to,
            region: &release.region,
            erasures: release.erasures,
        };
        let mut pending = None;
        if !release.again
            && matches!(self.engine.residence(device), Residence::Here { moves: now, .. } if now == *moves)
        {
            pending = self.take_suppressed(device, release.pending.as_ref(), writes);
            // While the device is on its way, no reader finds its open blocks.
            self.with_track(device, writes, |writer| writer.flush());
        }
        let slots = self.engine.page_slots(device);
        let is_new = match release.again {
            false => self.engine.release(device, *moves, to, pending.as_ref()),
            true => self.engine.release_again(device, *moves, to),
        };
        if !is_new {
            return Reply::Duplicate;
        }
        self.work.forget(device);
        delete_pages(device, slots, writes);
        self.save_device(device, writes);
        Reply::Done
    }

    pub(super) fn take_device(
        &mut self,
        take: log::TakeDevice,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let log::TakeDevice { device, region, .. } = &take;
        if self.regions.is_sealed(region, device) {
            return moved(Body::TakeDevice(take));
        }
        let is_new = self.engine.residence(device).moves() < Some(take.moves);
        if is_new && take.erasures < self.erasures {
            // The device may be one of those that were deleted since its release.
            return Reply::Stale;
        }
        let former = self.engine.released_region(device);
        // No replica can read a state that this version cannot read. The device then stays in its
        // old shard.
        if !matches!(
            self.engine.take(device, region, take.moves, &take.state),
            Ok(true)
        ) {
            return Reply::Duplicate;
        }
        // The notes name this shard from now on, and its leader takes over their work.
        self.with_track(device, writes, |_| ());
        self.save_device(device, writes);
        if let Some(position) = &take.retained {
            self.retain_position(region, device, position.clone(), writes);
        }
        // The earlier crossing from here is not settled yet. If the node that moved the device has
        // failed, it never will be.
        if let Some(former) = former.filter(|former| **former != **region) {
            self.clear_position(&former, device, writes, effects);
        }
        Reply::Done
    }

    pub(super) fn settle_device(
        &mut self,
        settle: &log::SettleDevice,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let log::SettleDevice {
            device,
            moves,
            region,
            keeps_state,
            erasures,
        } = settle;
        if !keeps_state && self.engine.settle_released(device, *moves, *erasures) {
            self.save_device(device, writes);
        }
        let is_needed = match self.engine.residence(device) {
            Residence::Here { region: now, .. } => *now == **region,
            // The device has returned, or was created again, and leaves again. The next shard still
            // has to get the position.
            Residence::Released {
                moves: latest,
                erasures: now,
                ..
            } if (*moves, *erasures) != (latest, now) => {
                self.engine.released_region(device).as_deref() == Some(region.as_str())
            }
            _ => false,
        };
        if !is_needed {
            self.clear_position(region, device, writes, effects);
        }
        Reply::Done
    }

    pub(super) fn set_region(
        &mut self,
        set: log::SetRegion,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let log::SetRegion { device, region, .. } = &set;
        if self.regions.is_sealed(region, device) {
            return moved(Body::SetRegion(set));
        }
        let Residence::Here {
            region: former,
            last_ms,
            ..
        } = self.engine.residence(device)
        else {
            return Reply::Duplicate;
        };
        if *former == **region || last_ms > set.last_ms {
            return Reply::Duplicate;
        }
        let former = former.to_owned();
        self.engine.change_region(device, region);
        self.save_device(device, writes);
        if let Some(position) = self.retained_position(&former, device).cloned() {
            self.retain_position(region, device, position, writes);
        }
        self.clear_position(&former, device, writes, effects);
        Reply::Done
    }

    pub(super) fn forget_device(&mut self, device: &str, writes: &mut dyn Writes) {
        delete_pages(device, self.engine.page_slots(device), writes);
        self.engine.remove_device(device);
        self.work.forget(device);
        writes.delete(&keys::named(keys::DEVICE, device));
    }

    /// Retains a position that another shard or region reported before. Appends no event.
    fn retain_position(
        &mut self,
        region: &str,
        device: &str,
        position: v1::EnrichedPosition,
        writes: &mut dyn Writes,
    ) {
        let region = region.to_owned();
        let topic = position_topic(&region, device);
        let position = v1::EnrichedPosition { region, ..position };
        let retained = log::Retained {
            body: Some(retained::Body::Position(position)),
            next_offset: 0,
        };
        self.retained.take_over(&topic, retained, false, writes);
    }

    /// Clears the retained position of a device in a region that it has left.
    pub(super) fn clear_position(
        &mut self,
        region: &str,
        device: &str,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let topic = position_topic(region, device);
        if self.regions.is_topic_sealed(&topic) || self.retained.position(&topic).is_none() {
            return;
        }
        self.clear_topic(topic, writes, effects);
    }

    /// Clears a retained message by publishing an empty one, as a client would, so that subscribers
    /// are notified.
    pub(super) fn clear_topic(
        &mut self,
        topic: String,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        let nothing = log::Message {
            topic,
            qos: 1,
            retain: true,
            received_ms: self.now_ms,
            ..Default::default()
        };
        self.message(nothing, writes, effects);
    }
}
