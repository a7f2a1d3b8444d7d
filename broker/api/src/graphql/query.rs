//! The queries.

use async_graphql::{Context, Object, Result};
use meridian_gateways::http::HttpProblem;
use meridian_queries::fences::VisibleFences;
use meridian_shard::log;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::types::{Order, VersionedFence};
use super::{
    DEVICE_COMPLEXITY, FENCE_COMPLEXITY, FENCES_COMPLEXITY, LIMIT, api, caller, list_complexity,
    log_complexity, parameters, refused, typed,
};
use crate::alerts::{self, AlertFilter, AlertPage};
use crate::devices::positions::{self, PositionFilter, PositionPage};
use crate::devices::{self, DeviceAnswer, DeviceFilter, DevicePage, TrackFilter, TrackPage};
use crate::fences::{self, FenceScope};
use crate::history::schemas::position_json;
use crate::http::answer::Paged;
use crate::vehicles::{self, VehicleAnswer, VehicleFilter, VehiclePage};

pub(super) struct Query;

#[Object(rename_fields = "snake_case", rename_args = "snake_case")]
impl Query {
    /// Last positions: the nearest ones, or those within a radius, a box or a fence
    #[graphql(
        complexity = "if filter.at.is_some() { log_complexity(limit, child_complexity) } \
        else { list_complexity(limit, child_complexity) }"
    )]
    async fn positions(
        &self,
        ctx: &Context<'_>,
        filter: PositionFilter,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<PositionPage>> {
        let parameters = parameters(&filter, &json!({ "limit": limit, "cursor": cursor }));
        let found = positions::find(api(ctx), caller(ctx).scope(), &parameters).await;
        found.map(Some).map_err(refused)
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
        let found = devices::find(api(ctx), caller(ctx).scope(), &parameters).await;
        found.map(Some).map_err(refused)
    }

    /// One device. Needs the region if devices of different regions have the same id
    #[graphql(complexity = "DEVICE_COMPLEXITY + child_complexity")]
    async fn device(
        &self,
        ctx: &Context<'_>,
        id: String,
        region: Option<String>,
    ) -> Result<Option<DeviceAnswer>> {
        let parameters = parameters(&Value::Null, &json!({ "region": region }));
        let scope = caller(ctx).scope();
        let found = devices::find_one(api(ctx), scope, &id, &parameters).await;
        found.map(Some).map_err(refused)
    }

    /// Descriptions of vehicles, by device
    #[graphql(complexity = "log_complexity(limit, child_complexity)")]
    async fn vehicles(
        &self,
        ctx: &Context<'_>,
        filter: Option<VehicleFilter>,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<VehiclePage>> {
        let parameters = parameters(&filter, &json!({ "limit": limit, "cursor": cursor }));
        let found = vehicles::find(api(ctx), caller(ctx).scope(), &parameters).await;
        found.map(Some).map_err(refused)
    }

    /// The description of one vehicle
    #[graphql(complexity = "DEVICE_COMPLEXITY + child_complexity")]
    async fn vehicle(
        &self,
        ctx: &Context<'_>,
        device: String,
        region: Option<String>,
    ) -> Result<Option<VehicleAnswer>> {
        let parameters = parameters(&Value::Null, &json!({ "region": region }));
        let found = vehicles::find_one(&api(ctx).node, caller(ctx).scope(), &device, &parameters);
        found.await.map(Some).map_err(refused)
    }

    /// Reported positions of a device between two times, as far back as the history reaches
    #[graphql(complexity = "log_complexity(limit, child_complexity)")]
    async fn track(
        &self,
        ctx: &Context<'_>,
        device: String,
        filter: Option<TrackFilter>,
        #[graphql(default_with = "Order::Oldest")] order: Order,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<TrackPage>> {
        let others = json!({ "order": order, "limit": limit, "cursor": cursor });
        let parameters = parameters(&filter, &others);
        let scope = caller(ctx).scope();
        events(devices::track_of(api(ctx), scope, device, &parameters, position_json).await)
    }

    /// Past alerts, as far back as the history reaches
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
        events(alerts::find(api(ctx), caller(ctx).scope(), &parameters, LIMIT).await)
    }

    /// Fences, by id
    #[graphql(complexity = "FENCES_COMPLEXITY + list_complexity(limit, child_complexity)")]
    async fn fences(
        &self,
        ctx: &Context<'_>,
        limit: Option<i32>,
        cursor: Option<String>,
    ) -> Result<Option<Paged<VersionedFence>>> {
        let limit = limit.map_or(json!(LIMIT), |limit| json!(limit));
        let parameters = parameters(&Value::Null, &json!({ "limit": limit, "cursor": cursor }));
        let fences = VisibleFences::read(&api(ctx).node, caller(ctx).scope());
        let page = fences::page(&fences, &parameters);
        let (records, cursor) = page.map_err(refused)?;
        let scope = FenceScope::new(&api(ctx).node, caller(ctx).scope());
        let data = records.iter().map(|record| fence(scope, &fences, record));
        let data: Result<Vec<VersionedFence>> = data.collect();
        Ok(Some(Paged::new(data?, cursor.map(str::to_owned))))
    }

    /// One fence
    #[graphql(complexity = "FENCE_COMPLEXITY + child_complexity")]
    async fn fence(&self, ctx: &Context<'_>, id: String) -> Result<Option<VersionedFence>> {
        let fences = VisibleFences::read(&api(ctx).node, caller(ctx).scope());
        let scope = FenceScope::new(&api(ctx).node, caller(ctx).scope());
        let found = fences::find(&fences, &scope.whole_id(&fences, &id));
        fence(scope, &fences, found.map_err(refused)?).map(Some)
    }
}

/// A fence with its revision.
pub(super) fn fence(
    scope: FenceScope<'_>,
    fences: &VisibleFences,
    record: &log::FenceRecord,
) -> Result<VersionedFence> {
    Ok(VersionedFence {
        id: record.id.clone(),
        rev: record.rev.into(),
        feature: serde_json::from_str(&scope.text(fences, record))?,
    })
}

/// Converts a page of events.
fn events<T: DeserializeOwned>(
    page: Result<Paged<Value>, HttpProblem>,
) -> Result<Option<Paged<T>>> {
    let Paged { data, meta } = page.map_err(refused)?;
    let data: Result<Vec<T>> = data.into_iter().map(|event| typed(Some(event))).collect();
    Ok(Some(Paged { data: data?, meta }))
}
