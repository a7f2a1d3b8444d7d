//! The devices of one shard: tells whether a fix would change anything, and applies it.
//!
//! `decode ─► **admit** ─► log ─► **observe** ─► reports and alerts`. [`GeoEngine::admit`] runs on
//! the leader, before the log; [`GeoEngine::observe`] runs on every replica, after it. Both are
//! deterministic: they use no clock, and do not depend on the order of a hash map. Both get the
//! fixes that were suppressed since the device's last entry, so that they use the same state.

mod absence;
mod admit;
mod check;
mod handover;
mod hold;
mod horizon;
mod observe;
mod past;
mod prefetch;
mod proximity;
mod quiet;
mod remark;
mod report;
mod review;
mod silence;
mod travel;
mod unsaved;
mod view;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ops::Bound;
use std::sync::Arc;

pub use absence::Absence;
use absence::{Noted, Runs, Silences};
pub use admit::Verdict;
use compact_str::CompactString;
use handover::Released;
pub use handover::{HandoverTarget, Residence};
pub use hold::{HOLD_GRACE_MS, HOLD_S_MAX};
use horizon::Horizon;
use meridian_prefetch::PrefetchMap;
pub use observe::Observation;
pub use past::DeviceRecord;
use proximity::Proximity;
pub use quiet::{QUIET_M_MAX, QuietZone};
pub use remark::Remark;
pub use report::{Class, ForwardedPosition};
pub use silence::Elapsed;
use silence::Steps;
pub use travel::Travel;
pub use unsaved::UnsavedChange;
pub use view::DeviceView;

use crate::coordinate::Coordinate;
use crate::device::{StateError, TrackedDevice};
use crate::distance::distance_m;
use crate::driving::DrivingRules;
use crate::fence_index::FenceIndex;
use crate::fix::Fix;
use crate::key_selection::KeySelection;
use crate::movement::{Settings, StopRules};
use crate::position_cache::PositionCache;
use crate::presence::PresenceRules;
use crate::remembered::{IdPage, PAGES_MAX};
use crate::suppressed::Suppressed;
use crate::visit::PendingFenceChange;

#[derive(Debug)]
struct Tracked {
    device: TrackedDevice,
    horizon: Option<Horizon>,
    /// The times at which the device is listed in the engine's `silences`.
    noted: Noted,
    /// The time at which the device is listed in the engine's `steps`.
    noted_step_ms: Option<i64>,
    /// Another engine has the device. Its state here no longer changes.
    is_aside: bool,
    /// Whether it has changed since it was stored. It is in the engine's `unsaved` then.
    is_unsaved: bool,
    #[cfg(debug_assertions)]
    saved: Vec<u8>,
}

impl Tracked {
    fn new(device: TrackedDevice) -> Box<Self> {
        Box::new(Tracked {
            device,
            horizon: None,
            noted: Noted::default(),
            noted_step_ms: None,
            is_aside: false,
            is_unsaved: false,
            #[cfg(debug_assertions)]
            saved: Vec::new(),
        })
    }

    /// Notes the region of a fix. Another region than before ends the state of being set aside.
    fn set_region(&mut self, device: &str, region: &str, proximity: Option<&mut Proximity>) {
        if *self.device.region == *region {
            return;
        }
        self.device.region = region.into();
        if std::mem::take(&mut self.is_aside)
            && let Some(proximity) = proximity
        {
            proximity.put(device, region, self.device.reported);
        }
    }
}

/// The devices of one shard.
#[derive(Debug)]
pub struct GeoEngine {
    settings: Settings,
    fences: Arc<FenceIndex>,
    generation: u64,
    /// The boxes keep the table small, because the shard waits while it grows. Short keys lie in
    /// the table itself, which saves each fix a wait for memory.
    devices: PrefetchMap<CompactString, Box<Tracked>>,
    /// The devices to store, oldest change first. It may list devices that have left.
    unsaved: VecDeque<CompactString>,
    positions: PositionCache,
    presence_rules: PresenceRules,
    driving_rules: DrivingRules,
    /// See [`GeoEngine::count_every_message`].
    stop_rules: Option<StopRules>,
    /// Devices by the time of their last fix.
    silences: Silences,
    steps: Steps,
    /// Devices by the end of their hold. It may list devices that have left.
    holds: BTreeSet<(i64, Box<str>)>,
    /// Devices that have sent alarms and the like, but no position yet.
    unplaced: BTreeMap<Box<str>, TrackedDevice>,
    /// Devices that another shard has taken over or is about to take over.
    released: BTreeMap<Box<str>, Released>,
    /// The devices in `released` whose state is still here. The others stay there for ever.
    leaving: BTreeSet<Box<str>>,
    /// Number of the `devices` that have come from another shard.
    arrived: usize,
    /// The nodes in the devices' carriers.
    runs: Runs,
    proximity: Option<Proximity>,
    /// Set while devices are reviewed after a change of the fences.
    fence_change: Option<PendingFenceChange>,
    /// See [`GeoEngine::report_every_exit`].
    reports_every_exit: bool,
    /// See [`GeoEngine::infer_unseen`].
    infers_unseen: bool,
    /// See [`GeoEngine::use_long_ids`].
    uses_long_ids: bool,
    /// See [`GeoEngine::set_clock_lag`].
    clock_lag_ms: i64,
}

impl GeoEngine {
    /// An engine without devices and fences.
    #[must_use]
    pub fn new(settings: Settings) -> Self {
        GeoEngine {
            settings,
            fences: Arc::default(),
            generation: 0,
            devices: PrefetchMap::default(),
            unsaved: VecDeque::new(),
            positions: PositionCache::default(),
            presence_rules: PresenceRules::default(),
            driving_rules: DrivingRules::default(),
            stop_rules: None,
            silences: Silences::default(),
            steps: Steps::default(),
            holds: BTreeSet::new(),
            unplaced: BTreeMap::new(),
            released: BTreeMap::new(),
            leaving: BTreeSet::new(),
            arrived: 0,
            runs: Runs::default(),
            proximity: None,
            fence_change: None,
            reports_every_exit: false,
            infers_unseen: false,
            uses_long_ids: false,
            clock_lag_ms: 0,
        }
    }

    /// Changes the rules of movement.
    pub fn set_settings(&mut self, settings: Settings) {
        self.settings = settings;
        self.generation += 1;
        self.note_steps(|_| true);
    }

    /// Changes the rules about driving.
    pub fn set_driving_rules(&mut self, rules: DrivingRules) {
        self.driving_rules = rules;
        self.generation += 1;
    }

    /// Has every message count, and not only new positions: alarm, ignition and battery by
    /// themselves, and the time that passes between messages. The error of the receiver is part of
    /// each decision, unless [`Settings::max_speed_mps`] is off. `None`: the rules of release
    /// 0.2, which has no `stops` either.
    pub fn count_every_message(&mut self, stops: Option<StopRules>) {
        self.stop_rules = stops;
        self.generation += 1;
        self.note_steps(|_| true);
    }

    /// Whether places are doubted that are impossible, or within the error of the receiver.
    fn doubts_places(&self) -> bool {
        self.stop_rules.is_some() && self.settings.max_speed_mps.is_some()
    }

    /// Changes the fences. The visits of a device are updated at its next fix.
    pub fn set_fences(&mut self, fences: Arc<FenceIndex>) {
        let before = std::mem::replace(&mut self.fences, fences);
        self.generation += 1;
        self.note_steps_after_change_of(&before);
    }

    /// Whether the next fixes end each visit with an alert. Otherwise a visit ends without one if
    /// the fence does not apply in the new region of the device, as in release 0.1.
    pub fn report_every_exit(&mut self, every: bool) {
        self.reports_every_exit = every;
    }

    /// Sets the time by which the log's clock is behind the wall clocks. Devices have wall clocks,
    /// so their present fixes are that much later than the log's clock.
    pub fn set_clock_lag(&mut self, lag_ms: i64) {
        self.clock_lag_ms = lag_ms;
    }

    /// The current fences.
    #[must_use]
    pub fn fences(&self) -> &Arc<FenceIndex> {
        &self.fences
    }

    /// The last position of each device, for queries.
    #[must_use]
    pub fn positions(&self) -> &PositionCache {
        &self.positions
    }

    /// Like [`GeoEngine::positions`], to show a suppressed fix on the leader.
    pub fn positions_mut(&mut self) -> &mut PositionCache {
        &mut self.positions
    }

    /// The devices in no particular order, each with the region of its last message.
    pub fn devices(&self) -> impl Iterator<Item = (&str, &str)> {
        let placed = self.devices.iter();
        let placed = placed.map(|(name, tracked)| (&**name, &*tracked.device.region));
        let unplaced = self.unplaced.iter();
        placed.chain(unplaced.map(|(name, device)| (&**name, &*device.region)))
    }

    /// Like [`GeoEngine::devices`], but sorted by key, and only those after the key `after`.
    pub fn devices_after<'a>(&'a self, after: &str) -> impl Iterator<Item = (&'a str, &'a str)> {
        let placed = self.positions.keys_among(&KeySelection::ALL, after);
        let placed = placed.filter_map(|key| Some((&**key, self.region_of(key)?)));
        let later = (Bound::Excluded(after), Bound::Unbounded);
        let unplaced = self.unplaced.range::<str, _>(later);
        let unplaced = unplaced.map(|(key, device)| (&**key, &*device.region));
        let (mut placed, mut unplaced) = (placed.peekable(), unplaced.peekable());
        std::iter::from_fn(move || {
            let is_first = |next: &(&str, &str)| placed.peek().is_none_or(|other| next < other);
            unplaced.next_if(is_first).or_else(|| placed.next())
        })
    }

    /// The region of a device's last message.
    #[must_use]
    pub fn region_of_message(&self, device: &str) -> Option<&str> {
        let unplaced = || Some(&*self.unplaced.get(device)?.region);
        self.region_of(device).or_else(unplaced)
    }

    /// The last accepted fix of a device.
    #[must_use]
    pub fn last_fix(&self, device: &str) -> Option<&Fix> {
        self.devices.get(device).map(|tracked| &tracked.device.last)
    }

    /// The fixes of a device since its last accepted one that are too far from it, but agree with
    /// each other.
    #[must_use]
    pub fn outliers(&self, device: &str) -> &[Fix] {
        let tracked = self.devices.get(device);
        tracked.map_or(&[], |tracked| &tracked.device.outliers)
    }

    /// Replaces the result of [`GeoEngine::outliers`]. The next accepted fix deletes them.
    pub fn set_outliers(&mut self, device: &str, mut outliers: Vec<Fix>) {
        if let Some(Tracked { device: state, .. }) = self.devices.get_mut(device).map(Box::as_mut) {
            outliers.retain(|fix| fix.ts_ms > state.last.ts_ms);
            state.outliers = outliers;
        }
    }

    /// Whether a device has sent this part of a large message before.
    #[must_use]
    pub fn has_received(&self, device: &str, part: u64) -> bool {
        let parts = self
            .devices
            .get(device)
            .and_then(|tracked| tracked.device.parts.as_ref());
        parts.is_some_and(|parts| parts.contains(part))
    }

    /// Number of the fixes that a device lacks up to the end of a slice of a large message; `None`
    /// if it has no slice of that part.
    #[must_use]
    pub fn missing_up_to(&self, device: &str, slice: u64) -> Option<usize> {
        let parts = self.devices.get(device)?.device.parts.as_ref()?;
        parts.missing_up_to(slice)
    }

    /// Records that the fixes of a slice were applied.
    pub fn receive_slice(&mut self, device: &str, slice: u64) {
        if let Some(tracked) = self.devices.get_mut(device) {
            tracked
                .device
                .parts
                .get_or_insert_default()
                .add_slice(slice);
        }
    }

    /// Records that the fixes of a message were applied. `part` identifies the message if it is a
    /// part of a large one.
    pub fn receive(&mut self, device: &str, part: Option<u64>) {
        if let Some(tracked) = self.devices.get_mut(device) {
            tracked.device.receive(part);
        }
    }

    /// Whether `fix` is too far from `at`, the position of the device at `ts_ms`, for the time
    /// between.
    #[must_use]
    pub fn is_outlier(&self, ts_ms: i64, at: Coordinate, fix: &Fix) -> bool {
        if self.settings.max_speed_mps.is_none() {
            return false;
        }
        let error_m = fix.accuracy_m.filter(|_| self.doubts_places());
        let step_m = distance_m(at, fix.at) - error_m.unwrap_or(0.0);
        self.settings.is_outlier(step_m, fix.ts_ms - ts_ms)
    }

    /// The region of a device's last fix.
    #[must_use]
    pub fn region_of(&self, device: &str) -> Option<&str> {
        let tracked = self.devices.get(device)?;
        Some(&tracked.device.region)
    }

    /// Deletes a device that has moved to another shard or was forgotten.
    pub fn remove_device(&mut self, device: &str) {
        self.set_aside(device);
        if let Some(tracked) = self.devices.remove(device) {
            self.unlist(device, &tracked);
        }
        self.remove_released(device);
        self.unplaced.remove(device);
        self.positions.remove(device);
    }

    /// Marks a device as taken over by another engine. Its state stays, but causes no more alerts
    /// here, unless a fix with another region brings the device back.
    pub fn set_aside(&mut self, device: &str) {
        if let Some(tracked) = self.devices.get_mut(device) {
            tracked.is_aside = true;
        }
        if let Some(proximity) = &mut self.proximity {
            proximity.remove(device);
        }
    }

    /// Sets aside each device for whose key and region `has_left` returns true.
    pub fn set_aside_where(&mut self, has_left: impl Fn(&str, &str) -> bool) {
        for (device, tracked) in &mut self.devices {
            if has_left(device, &tracked.device.region) {
                tracked.is_aside = true;
                if let Some(proximity) = &mut self.proximity {
                    proximity.remove(device);
                }
            }
        }
    }

    /// Number of devices.
    #[must_use]
    pub fn device_count(&self) -> usize {
        self.devices.len()
    }

    /// Distance that a device has travelled since its first fix, in metres.
    #[must_use]
    pub fn odometer_m(&self, device: &str) -> Option<f64> {
        self.devices
            .get(device)
            .map(|tracked| tracked.device.odometer_m)
    }

    /// The durable state of a device. Equal states give equal bytes.
    #[must_use]
    pub fn device_state(&self, device: &str) -> Option<Vec<u8>> {
        match self.devices.get(device) {
            Some(tracked) => Some(tracked.device.to_bytes()),
            None => match self.unplaced.get(device) {
                Some(unplaced) => Some(unplaced.to_unplaced_bytes()),
                None => self.released.get(device).map(Released::to_bytes),
            },
        }
    }

    /// Whether the engine remembers positions and alarms by [long ids](crate::SentId).
    pub fn use_long_ids(&mut self, uses: bool) {
        self.uses_long_ids = uses;
    }

    /// Takes the pages of remembered positions that are complete, to be stored.
    pub fn take_pages(&mut self, device: &str) -> Vec<IdPage> {
        let tracked = self.devices.get_mut(device);
        let state = tracked.map(|tracked| &mut tracked.device);
        let state = state.or_else(|| self.unplaced.get_mut(device));
        state.map_or_else(Vec::new, |state| std::mem::take(&mut state.recent.unstored))
    }

    /// Number of the slots in which pages of the device may be stored.
    #[must_use]
    pub fn page_slots(&self, device: &str) -> u32 {
        let tracked = self.devices.get(device).map(|tracked| &tracked.device);
        let state = tracked.or_else(|| self.unplaced.get(device));
        state.map_or(0, |state| state.recent.pages.min(PAGES_MAX))
    }

    /// Restores a device from the result of [`GeoEngine::device_state`].
    ///
    /// # Errors
    ///
    /// If the bytes are no valid state. Nothing changes then.
    pub fn restore_device(&mut self, device: &str, bytes: &[u8]) -> Result<(), StateError> {
        if Released::is_one(bytes) {
            return self.restore_released(device, bytes);
        }
        if let Some(bytes) = TrackedDevice::unplaced_bytes(bytes) {
            let unplaced = TrackedDevice::from_bytes(bytes)?;
            self.unplaced.insert(device.into(), unplaced);
            return Ok(());
        }
        let state = TrackedDevice::from_bytes(bytes)?;
        self.positions.put(device, &state.region, &state.last);
        self.runs.add(state.presence.carriers());
        self.arrived += usize::from(state.moves > 0);
        if let Some(proximity) = &mut self.proximity {
            proximity.put(device, &state.region, state.reported);
        }
        let mut tracked = Tracked::new(state);
        tracked.note_saved(bytes);
        if let Some(replaced) = self.devices.insert(device.into(), tracked) {
            self.unlist(device, &replaced);
        }
        self.remove_released(device);
        self.unplaced.remove(device);
        self.schedule(device);
        Ok(())
    }
}

#[cfg(test)]
mod message_tests;
#[cfg(test)]
mod tests;
