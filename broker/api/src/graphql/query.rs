//! The queries.

use async_graphql::{Context, Object, Result};
use serde_json::{Value, json};

use super::types::{
    AlertFilter, AlertPage, Device, DeviceFilter, DevicePage, Fence, FencePage, Long, Meta, Order,
    PositionFilter, PositionPage, Track, TrackFilter,
};
use super::{
    DEVICE_COMPLEXITY, FENCE_COMPLEXITY, FENCES_COMPLEXITY, LIMIT, api, caller, list_complexity,
    log_complexity, parameters, refused, typed,
};
use crate::own_properties::as_given;
use crate::{alerts, devices, fences, positions};

pub(super) struct Query;

#[Object(rename_fields = "snake_case", rename_args = "snake_case")]
impl Query {
    /// Last positions: the nearest ones, or those within a radius, a box or a fence
    #[graphql(complexity = "list_complexity(limit, child_complexity)")]
    async fn positions(
        &self,
        ctx: &Context<'_>,
        filter: PositionFilter,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<PositionPage>> {
        let parameters = parameters(&filter, &json!({ "limit": limit, "cursor": cursor }));
        typed(positions::find(api(ctx), caller(ctx).regions(), &parameters).await)
    }

    /// Devices with their states, by id
    #[graphql(complexity = "list_complexity(limit, child_complexity)")]
    async fn devices(
        &self,
        ctx: &Context<'_>,
        filter: Option<DeviceFilter>,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<DevicePage>> {
        let parameters = parameters(&filter, &json!({ "limit": limit, "cursor": cursor }));
        typed(devices::find(api(ctx), caller(ctx).regions(), &parameters).await)
    }

    /// One device. Needs the region if devices of different regions have the same id
    #[graphql(complexity = "DEVICE_COMPLEXITY + child_complexity")]
    async fn device(
        &self,
        ctx: &Context<'_>,
        id: String,
        region: Option<String>,
    ) -> Result<Option<Device>> {
        let parameters = parameters(&Value::Null, &json!({ "region": region }));
        let regions = caller(ctx).regions();
        typed(devices::find_one(api(ctx), regions, &id, &parameters))
    }

    /// Reported positions of a device between two times, as far back as the event logs reach
    #[graphql(complexity = "log_complexity(limit, child_complexity)")]
    async fn track(
        &self,
        ctx: &Context<'_>,
        device: String,
        filter: Option<TrackFilter>,
        #[graphql(default_with = "Order::Oldest")] order: Order,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<Track>> {
        let others = json!({ "order": order, "limit": limit, "cursor": cursor });
        let parameters = parameters(&filter, &others);
        let regions = caller(ctx).regions();
        typed(devices::track_of(api(ctx), regions, device, &parameters).await)
    }

    /// Past alerts, as far back as the event logs reach
    #[graphql(complexity = "log_complexity(limit, child_complexity)")]
    async fn alerts(
        &self,
        ctx: &Context<'_>,
        filter: Option<AlertFilter>,
        #[graphql(default_with = "Order::Newest")] order: Order,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<AlertPage>> {
        let others = json!({ "order": order, "limit": limit, "cursor": cursor });
        let parameters = parameters(&filter, &others);
        let regions = caller(ctx).regions();
        typed(alerts::find(api(ctx), regions, &parameters, LIMIT).await)
    }

    /// Fences, by id
    #[graphql(complexity = "FENCES_COMPLEXITY + list_complexity(limit, child_complexity)")]
    async fn fences(
        &self,
        ctx: &Context<'_>,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<FencePage>> {
        let limit = limit.map_or(json!(LIMIT), |limit| json!(limit));
        let parameters = parameters(&Value::Null, &json!({ "limit": limit, "cursor": cursor }));
        let fences = api(ctx).node.cluster.meta.lock().fences().clone();
        let page = fences::page(&fences, caller(ctx).regions(), &parameters);
        let (records, cursor) = page.map_err(refused)?;
        let data: Result<Vec<Fence>> = records.into_iter().map(fence).collect();
        let meta = Meta {
            cursor: cursor.map(str::to_owned),
            next: None,
            log_since: None,
            hint: None,
        };
        Ok(Some(FencePage { data: data?, meta }))
    }

    /// One fence
    #[graphql(complexity = "FENCE_COMPLEXITY + child_complexity")]
    async fn fence(&self, ctx: &Context<'_>, id: String) -> Result<Option<Fence>> {
        let fences = api(ctx).node.cluster.meta.lock().fences().clone();
        let found = fences::find(&fences, caller(ctx).regions(), &id);
        fence(found.map_err(refused)?).map(Some)
    }
}

/// A fence with its revision.
pub(super) fn fence(record: &meridian_shard::log::FenceRecord) -> Result<Fence> {
    Ok(Fence {
        id: record.id.clone(),
        rev: long(record.rev),
        feature: serde_json::from_str(&as_given(&record.feature_json))?,
    })
}

/// Revisions and numbers of entries never reach the limit.
pub(super) fn long(number: u64) -> Long {
    Long(i64::try_from(number).unwrap_or(i64::MAX))
}
