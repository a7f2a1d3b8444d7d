//! The alerts that a fence would have given in a period before it was added.
//!
//! `fence, history ─► **new fence** ─► report of visits`.

use std::collections::BTreeSet;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_geo_engine::{Area, Fence, FenceIndex};
use meridian_node::node::Node;
use meridian_proto::v1::Alert;
use meridian_shard::history::{AlertsOf, DAY_MS, EventPlace, HistoryReader};

use crate::history::nearby::devices_near;
use crate::history::{HistoryQueryError, TimeRange, stored};

/// A fence that may be newer than the beginning of a period.
pub struct NewFence {
    index: Arc<FenceIndex>,
    period: TimeRange,
    /// The keys of the devices that were near it in the period.
    near: BTreeSet<String>,
}

impl NewFence {
    /// `None` if an alert shows that the fence is older than the period. A fence has no date.
    pub async fn find(
        node: &Node,
        scope: &Scope,
        fence: Arc<Fence>,
        period: TimeRange,
    ) -> Result<Option<Self>, HistoryQueryError> {
        let id = fence.id().to_owned();
        let is_older = move |history: &HistoryReader<'_>| {
            let [from, to] = [0, period.since_ms].map(EventPlace::before);
            let mut is_older = false;
            history.alerts(AlertsOf::Fence(&id), &from..&to, true, &mut |last| {
                // A new fence also judges old positions that arrive late.
                is_older = last.received_ts_ms < period.since_ms;
                false
            });
            is_older
        };
        if stored::read(node, is_older).await? {
            return Ok(None);
        }
        let envelopes = Area::Fence(&fence).envelopes();
        let near = devices_near(node, scope, period.since_ms..=period.until_ms, envelopes).await?;
        let index = Arc::new(FenceIndex::new(vec![fence]));
        Ok(Some(NewFence {
            index,
            period,
            near,
        }))
    }

    /// The alerts of the device with this key in the period, by its track. They have no ids.
    pub async fn alerts_of(
        &self,
        node: &Node,
        scope: &Scope,
        key: &str,
    ) -> Result<Vec<Alert>, HistoryQueryError> {
        let Some(key) = self.near.get(key).cloned() else {
            return Ok(Vec::new());
        };
        let (settings, index) = (
            node.cluster.agreed.settings().in_log(),
            Arc::clone(&self.index),
        );
        // The first visit may have begun on the day before.
        let (since_ms, now_ms) = (self.period.since_ms - DAY_MS, wall_ms());
        let judge = move |history: &HistoryReader<'_>| {
            history
                .of_device(&key)
                .rehearse((&settings, index), since_ms, now_ms)
        };
        let mut alerts = stored::read(node, judge).await?;
        alerts.retain(|alert| self.period.has(alert.ts_ms) && scope.has_region(&alert.region));
        Ok(alerts)
    }
}
