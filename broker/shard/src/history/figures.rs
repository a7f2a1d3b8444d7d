//! Calculates the figures of a device from its track and its alerts.
//!
//! `closing ─► **figures** ─► log ─► events, rows of periods`. A period is calculated as a whole,
//! also when it is corrected, so its figures do not depend on the order of arrival.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use meridian_geo_engine::{AlertKind, DeviceRecord, device_name};
use meridian_proto::v1;

use super::boxes::part_extents;
use super::corrections::{cause_of, is_by_fence_change};
use super::driven::{Driven, overlap_ms};
use super::keys::DAY_MS;
use super::periods::{SHORTEST_PERIOD_MS, revised, seconds, voided};
use super::point::{PointRole, TrackPoint};
use super::reader::{ShardRows, TrackReader};
use super::track::{self, STEP_MS_MAX};
use crate::log;

/// A visit of a fence. Without an exit, it ends at the greatest time.
struct FenceVisit {
    fence: Arc<str>,
    times: Range<i64>,
}

/// A device with periods to close.
pub(super) struct OpenDevice<'a> {
    pub(super) record: DeviceRecord,
    /// See [`log::DeviceTrack::reopenings`].
    pub(super) reopenings: u64,
    /// The periods, which begin at a full hour.
    pub(super) times: Range<i64>,
    pub(super) past: TrackReader<'a>,
}

impl OpenDevice<'_> {
    /// Calculates the periods. The device is in the shard `own`.
    pub(super) fn close(
        &self,
        own: ShardRows<'_>,
        rules: &log::HistoryRules,
        now_ms: i64,
    ) -> Option<log::ClosedDevice> {
        let (record, times, past) = (&self.record, &self.times, &self.past);
        let (history, device) = (&past.history, past.device);
        let points = accepted_around(past, record, times);
        let alerts = past.alerts_since(times.start, i64::MAX);
        let visits = visits_of(&alerts, record);
        // A recording from long ago does not stand still until today.
        let is_over = |heard_ms: i64, at_ms: i64| match now_ms - heard_ms <= rules.keep_ms {
            true => false,
            false => at_ms - heard_ms > DAY_MS,
        };
        let mut periods = Vec::new();
        for starts_ms in times
            .clone()
            .step_by(usize::try_from(rules.period_ms).ok()?)
        {
            let period = starts_ms..starts_ms + rules.period_ms;
            let Some(mut row) = of_period(&points, &period) else {
                continue;
            };
            let figures = row.figures.get_or_insert_default();
            let heard_ms = figures.heard_until_ms.unwrap_or(starts_ms);
            if is_over(heard_ms, starts_ms) && figures.distance_m == Some(0.0) {
                continue;
            }
            figures.device = Some(device_name(device).to_owned());
            row.stays = stays_in(&period, &points, &visits, &alerts);
            row.moves = record.moves;
            let old = history.period_of(device, starts_ms);
            let old_ends_ms = old.as_ref().and_then(|old| old.figures.as_ref());
            if old_ends_ms.is_some_and(|old| old.ends_ms < period.end) {
                let inner = period.clone().step_by(SHORTEST_PERIOD_MS as usize).skip(1);
                let inner = inner.filter_map(|starts_ms| history.period_of(device, starts_ms));
                periods.extend(inner.filter_map(|old| voided((own, device), old, record.moves)));
            }
            periods.extend(revised((own, device), row, old));
        }
        let next = points.partition_point(|point| point.fix.ts_ms < times.end);
        let heard_ms = points[..next].last().map(|point| point.fix.ts_ms);
        let open_from_ms = match heard_ms.is_none_or(|heard_ms| is_over(heard_ms, times.end)) {
            true => points
                .get(next)
                .map(|next| times.end.max(next.fix.ts_ms - STEP_MS_MAX)),
            false => Some(times.end),
        };
        Some(log::ClosedDevice {
            device: device.to_owned(),
            reopenings: self.reopenings,
            periods,
            open_from_ms,
            last_ms: record.last.ts_ms,
        })
    }
}

/// The accepted points in a range of times, with the last one before it and the first one after it.
fn accepted_around(
    past: &TrackReader<'_>,
    record: &DeviceRecord,
    times: &Range<i64>,
) -> Vec<TrackPoint> {
    if record.last.ts_ms < times.start {
        return vec![TrackPoint::new(
            record.last.clone(),
            &record.region,
            PointRole::Jump,
            0,
        )];
    }
    // The rows of that hour are loaded, and it mostly has the point.
    let before = past.last_accepted_in_hour(times.start - 1);
    let mut points = Vec::from_iter(before.or_else(|| past.last_accepted(times.start - 1)));
    let mut is_complete = false;
    let mut take = |hour: Vec<TrackPoint>| {
        for point in hour.into_iter().filter(|point| point.role.is_accepted()) {
            if !is_complete {
                is_complete = point.fix.ts_ms >= times.end;
                points.push(point);
            }
        }
        !is_complete
    };
    past.whole_hours(times.start..=record.last.ts_ms, false, &mut take);
    points
}

/// The row of a period, without its stays; `None` before the first position.
fn of_period(points: &[TrackPoint], period: &Range<i64>) -> Option<log::PeriodRow> {
    let first = points.partition_point(|point| point.fix.ts_ms < period.start);
    let next = points.partition_point(|point| point.fix.ts_ms < period.end);
    let known = &points[first.saturating_sub(1)..next];
    let heard = known.last()?;
    let mut driven = Driven::default();
    for at in first..points.len().min(next + 1) {
        driven.add(points[..at].last(), &points[at], period);
    }
    let mut extent = None;
    for point in known {
        track::cover(&mut extent, track::extent_of(point.place()));
    }
    let known_s = seconds(period.end - known[0].fix.ts_ms.max(period.start));
    let rounded = |value: f64| (value * 1_000.0).round() / 1_000.0;
    let figures = v1::Figures {
        region: heard.region.to_string(),
        starts_ms: period.start,
        ends_ms: period.end,
        distance_m: Some(rounded(driven.distance_m)),
        moving_s: Some(seconds(driven.moving_ms)),
        stopped_s: Some(known_s - seconds(driven.moving_ms)),
        speed_max_mps: Some(rounded(driven.speed_max_mps)),
        heard_until_ms: Some(heard.fix.ts_ms),
        ..Default::default()
    };
    Some(log::PeriodRow {
        extent,
        part_extents: part_extents(&points[..next], period, extent?).into(),
        figures: Some(figures),
        ..Default::default()
    })
}

/// The visits that `alerts` end, and those that last.
fn visits_of(alerts: &[v1::Alert], record: &DeviceRecord) -> Vec<FenceVisit> {
    let exits = alerts
        .iter()
        .filter(|alert| alert.r#type == AlertKind::GeofenceExit.as_str());
    let ended = exits.filter_map(|exit| {
        // After a change of the fences, the duration counts up to the last position.
        let counted_ms = if is_by_fence_change(exit) {
            cause_of(exit).0
        } else {
            exit.ts_ms
        };
        Some(FenceVisit {
            fence: exit.fence.as_ref()?.id.as_str().into(),
            times: counted_ms - exit.dwell_ms?..exit.ts_ms,
        })
    });
    let lasting = record.visits.iter().map(|(fence, entered_ms)| FenceVisit {
        fence: Arc::clone(fence),
        times: *entered_ms..i64::MAX,
    });
    ended.chain(lasting).collect()
}

fn stays_in(
    period: &Range<i64>,
    points: &[TrackPoint],
    visits: &[FenceVisit],
    alerts: &[v1::Alert],
) -> Vec<log::Stay> {
    // By fence, with the end of the last time inside.
    let mut stays: BTreeMap<&str, (log::Stay, i64)> = BTreeMap::new();
    for visit in visits
        .iter()
        .filter(|visit| overlap_ms(&visit.times, period) > 0)
    {
        let (stay, end_ms) = stays.entry(&visit.fence).or_default();
        stay.stay_ms += overlap_ms(&visit.times, period);
        *end_ms = visit.times.end.min(period.end).max(*end_ms);
    }
    for alert in alerts.iter().filter(|alert| period.contains(&alert.ts_ms)) {
        let is = |kind: AlertKind| i64::from(alert.r#type == kind.as_str());
        let (entries, exits) = (is(AlertKind::GeofenceEnter), is(AlertKind::GeofenceExit));
        if let Some(fence) = alert.fence.as_ref().filter(|_| entries + exits > 0) {
            let (stay, end_ms) = stays.entry(&fence.id).or_default();
            stay.entries += entries;
            stay.exits += exits;
            *end_ms = (alert.ts_ms + entries).max(*end_ms);
        }
    }
    let named = |(fence, (stay, end_ms)): (&str, (log::Stay, i64))| {
        let next = points.partition_point(|point| point.fix.ts_ms < end_ms);
        let inside = points.get(next.saturating_sub(1));
        log::Stay {
            fence: fence.to_owned(),
            region: inside.map_or_else(String::new, |point| point.region.to_string()),
            devices: 1,
            ..stay
        }
    };
    stays.into_iter().map(named).collect()
}
