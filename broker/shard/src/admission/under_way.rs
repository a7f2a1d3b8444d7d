//! Follows the proposals of a device from the leader's decision until they are applied or refused.
//!
//! `admission ─► **under way** ─► log`. A device may repeat a message that is still under way. The
//! repetition stays in its command if `apply` can still recognise it, because the first message may
//! be refused. Otherwise the leader leaves it out, and its answer depends on the first message.

use meridian_geo_engine::{Fix, PAGE_IDS, SentId, alarm_id, position_id};

use super::Admission;
use super::messages::Heard;
use crate::doubts::{FixSequence, Front};

/// Limit of [`PendingProposals::ids`]: as many as messages may be in flight.
const IDS_MAX: usize = 1024;

/// Proposals of a device's fixes that are not yet applied.
#[derive(Debug, Default)]
pub(super) struct PendingProposals {
    count: u32,
    /// The last of these fixes.
    pub(super) front: Option<Front>,
    /// The device's outliers after these fixes, if they change them.
    pub(super) outliers: Option<Vec<Fix>>,
    /// Ids of the positions and alarms, oldest first.
    ids: Vec<SentId>,
    /// Whether these fixes are the first ones of a device that the shard does not know.
    pub(super) creates: bool,
    /// A proposal lacks positions or alarms because an earlier one has them.
    relies_on_earlier: bool,
    /// One of the proposals was not applied, or its outcome is unknown.
    has_failed: bool,
}

impl PendingProposals {
    fn add_ids(&mut self, ids: Vec<(i64, SentId)>) {
        // A repetition does not make an id younger in the state.
        let before = self.ids.len();
        for (_, id) in ids {
            if !id.is_among(&self.ids[..before]) {
                self.ids.push(id);
            }
        }
        let excess = self.ids.len().saturating_sub(IDS_MAX);
        self.ids.drain(..excess);
    }

    /// The ids that the state may have forgotten when the next proposal is applied.
    pub(super) fn older_ids(&self) -> &[SentId] {
        &self.ids[..self.ids.len().saturating_sub(PAGE_IDS)]
    }
}

/// The ids of the positions and alarms in a publish with their times, in the order of `apply`.
pub(super) fn ids_of(parts: &[FixSequence], heard: &[Heard]) -> Vec<(i64, SentId)> {
    let of_fix = |fix: &Fix| {
        let ts_ms = fix.ts_ms;
        let alarm = fix.alarm.as_deref().map(|alarm| alarm_id(ts_ms, alarm));
        (alarm.into_iter().chain([position_id(fix)])).map(move |id| (ts_ms, id))
    };
    let of_status = |heard: &Heard| Some((heard.status.ts_ms.unwrap_or(i64::MAX), heard.id?));
    let of_fixes = parts.iter().flat_map(|part| &part.fixes).flat_map(of_fix);
    let mut ids = Vec::from_iter(of_fixes.chain(heard.iter().filter_map(of_status)));
    ids.sort_by_key(|(ts_ms, _)| *ts_ms);
    ids
}

impl Admission {
    pub(super) fn set_out(
        &mut self,
        device: &str,
        front: Option<Front>,
        outliers: Option<Vec<Fix>>,
    ) -> &mut PendingProposals {
        let under_way = self.under_way.entry(device.to_owned()).or_default();
        under_way.count += 1;
        under_way.front = front.or(under_way.front);
        under_way.outliers = outliers.or(under_way.outliers.take());
        under_way
    }

    /// Notes the content of the device's newest proposal. `ids` is the result of [`ids_of`].
    pub(super) fn note_under_way(
        &mut self,
        device: &str,
        ids: Vec<(i64, SentId)>,
        relies_on_earlier: bool,
    ) {
        if let Some(under_way) = self.under_way.get_mut(device) {
            under_way.add_ids(ids);
            under_way.relies_on_earlier |= relies_on_earlier;
        }
    }

    /// Whether a proposal of fixes of `device` is not yet applied.
    pub fn is_under_way(&self, device: &str) -> bool {
        self.under_way.contains_key(device)
    }

    /// Whether that holds for any device.
    #[must_use]
    pub fn has_any_under_way(&self) -> bool {
        !self.under_way.is_empty()
    }

    /// Whether a proposal that is not yet applied has the first fixes of `device`.
    #[must_use]
    pub fn is_creating(&self, device: &str) -> bool {
        self.under_way.get(device).is_some_and(|sent| sent.creates)
    }

    /// Whether the proposals of `device` may lack positions or alarms of their publishes. The
    /// client must then send those publishes again, even if they are applied.
    #[must_use]
    pub fn is_incomplete(&self, device: &str) -> bool {
        let under_way = self.under_way.get(device);
        under_way.is_some_and(|sent| sent.relies_on_earlier && sent.has_failed)
    }

    /// Ends a proposal of [`Admission::admit`] that was applied.
    pub fn settled(&mut self, device: &str) {
        if let Some(under_way) = self.under_way.get_mut(device) {
            under_way.count -= 1;
            if under_way.count == 0 {
                self.under_way.remove(device);
            }
        }
    }

    /// Ends a proposal of [`Admission::admit`] that was not applied, or whose outcome is unknown.
    pub fn failed(&mut self, device: &str) {
        if let Some(under_way) = self.under_way.get_mut(device) {
            under_way.has_failed = true;
        }
        self.settled(device);
    }
}
