//! Reads the figures of a device or a fence: of closed periods, or between any moments.

use meridian_auth::Scope;
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_shard::history::{Driven, HOUR_MS, HistoryReader};
use meridian_shard::log;

use super::divided_period::DividedPeriod;
use super::{HistoryQueryError, stored};

/// Needs `device` or `fence`. With both, it asks for the stays of that device in that fence.
pub struct FiguresSearch {
    /// The name of a device.
    pub device: Option<String>,
    /// The whole id of a fence.
    pub fence: Option<String>,
    pub region: Option<String>,
    /// Only periods that end after this time.
    pub since_ms: i64,
    /// Only periods that begin before this time.
    pub until_ms: i64,
}

impl FiguresSearch {
    /// The figures of each period, oldest first. `end_of_sum` gives the end of the day, the week
    /// or the month of a time, and a period that reaches beyond that end comes in two parts.
    pub async fn read(
        self,
        node: &Node,
        scope: &Scope,
        end_of_sum: impl Fn(i64) -> Option<i64> + Send + 'static,
    ) -> Result<Vec<v1::Figures>, HistoryQueryError> {
        let keys = match &self.device {
            Some(device) => {
                Some(stored::keys_of(node, scope, device, self.region.as_deref()).await?)
            }
            None => None,
        };
        let scope = scope.clone();
        let find = move |history: &HistoryReader<'_>| {
            let is_wanted = &|its: &str| {
                scope.has_region(its) && self.region.as_deref().is_none_or(|region| region == its)
            };
            let keys = keys.as_deref();
            let mut periods = self.periods(history, keys);
            periods.retain(|figures| is_wanted(&figures.region));
            periods.sort_by_key(|figures| (figures.starts_ms, figures.ends_ms));
            let mut parts = Vec::new();
            for rows in
                periods.chunk_by(|a, b| (a.starts_ms, a.ends_ms) == (b.starts_ms, b.ends_ms))
            {
                let inside = end_of_sum(rows[0].starts_ms).filter(|ms| *ms < rows[0].ends_ms);
                let Some(at_ms) = inside else {
                    parts.extend_from_slice(rows);
                    continue;
                };
                let period = DividedPeriod {
                    rows,
                    at_ms,
                    is_wanted,
                };
                parts.extend(match &self.fence {
                    Some(fence) => period.of_fence(history, fence, keys),
                    None => period.of_devices(history, keys.unwrap_or_default()),
                });
            }
            parts.retain(|part| part.ends_ms > self.since_ms && part.starts_ms < self.until_ms);
            parts.sort_by_key(|part| part.starts_ms);
            parts
        };
        stored::read(node, find).await
    }

    /// The stored figures of the devices with these keys, or else of the fence.
    fn periods(&self, history: &HistoryReader<'_>, keys: Option<&[String]>) -> Vec<v1::Figures> {
        let (times, mut periods) = (
            self.since_ms.saturating_sub(HOUR_MS)..self.until_ms,
            Vec::new(),
        );
        let Some(keys) = keys else {
            history.fence_periods(
                self.fence.as_deref().unwrap_or_default(),
                &times,
                &mut |figures| {
                    periods.push(figures);
                    true
                },
            );
            return periods;
        };
        for key in keys {
            history.device_periods(key, &times, &mut |figures, stays| {
                let Some(fence) = &self.fence else {
                    periods.push(figures);
                    return true;
                };
                let stay = stays.into_iter().find(|stay| stay.fence == *fence);
                periods.extend(stay.map(|stay| with_stay(figures, &stay)));
                true
            });
        }
        periods
    }
}

/// The driving of the device with this key between each two neighbours of `bounds_ms`.
pub async fn driven(
    node: &Node,
    scope: &Scope,
    key: String,
    bounds_ms: Vec<i64>,
) -> Result<Vec<Driven>, HistoryQueryError> {
    let scope = scope.clone();
    let read = move |history: &HistoryReader<'_>| {
        history
            .of_device(&key)
            .driven(&bounds_ms, &|region| scope.has_region(region))
    };
    stored::read(node, read).await
}

/// The figures of a device's stay in one fence.
fn with_stay(figures: v1::Figures, stay: &log::Stay) -> v1::Figures {
    v1::Figures {
        region: stay.region.clone(),
        distance_m: None,
        entries: Some(stay.entries),
        exits: Some(stay.exits),
        stay_s: Some((stay.stay_ms + 500) / 1000),
        devices: Some(stay.devices),
        ..figures
    }
}
