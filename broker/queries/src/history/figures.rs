//! Reads the figures of a device or a fence, for the periods that are closed.

use meridian_auth::Scope;
use meridian_node::node::Node;
use meridian_proto::v1;
use meridian_shard::history::{HOUR_MS, HistoryReader};
use meridian_shard::log;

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
    /// The figures of each period, oldest first.
    pub async fn read(
        self,
        node: &Node,
        scope: &Scope,
    ) -> Result<Vec<v1::Figures>, HistoryQueryError> {
        let keys = match &self.device {
            Some(device) => {
                Some(stored::keys_of(node, scope, device, self.region.as_deref()).await?)
            }
            None => None,
        };
        let scope = scope.clone();
        let find = move |history: &HistoryReader<'_>| {
            let (mut periods, region) = (self.periods(history, keys), self.region.as_ref());
            periods.retain(|figures| {
                scope.has_region(&figures.region)
                    && region.is_none_or(|region| *region == figures.region)
                    && figures.ends_ms > self.since_ms
            });
            periods.sort_by_key(|figures| figures.starts_ms);
            periods
        };
        stored::read(node, find).await
    }

    /// The stored figures of the devices with these keys, or else of the fence.
    fn periods(&self, history: &HistoryReader<'_>, keys: Option<Vec<String>>) -> Vec<v1::Figures> {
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
            history.device_periods(&key, &times, &mut |figures, stays| {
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
