//! The routes that delete devices with all their data, and scrub the files of the nodes.

use std::collections::HashSet;

use axum::Json;
use axum::extract::State;
use meridian_base::clock::wall_ms;
use meridian_fleet::removal::{self, ScrubStatus};
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::DeviceView;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::device_states::view;
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::devices::{key, unknown, without_internals};
use crate::http::request::{Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, RegionOfDevice};
use crate::{Api, ApiState};

#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedDevices {
    /// Number of deleted devices.
    devices: usize,
    /// Number of events whose content was deleted from the event logs.
    events: usize,
}

/// Delete a device.
///
/// This deletes its state, its vehicle, its commands and answers, its retained messages, its
/// history, its events, and their copies in the queues of sessions and in dead letters. All nodes
/// must answer. Data that sinks have written stay. A scrub follows within a day.
#[utoipa::path(
    delete, path = "/api/v1/devices/{device}", operation_id = "forgetDevice",
    params(DeviceInPath, RegionOfDevice),
    responses(
        (status = 200, body = DeletedDevices, description = "The device was deleted"),
        (status = 404), (status = 503),
    ),
)]
pub(crate) async fn forget(
    State(api): ApiState,
    caller: Caller,
    Name(device): Name,
    parameters: Parameters,
) -> Result<Json<DeletedDevices>, HttpProblem> {
    // Only an admin forgets devices, and sees all regions of the cluster or of its tenant.
    let key = key(&api, caller.scope(), &device, &parameters).await?;
    let accounts = api.node.broker.auth.cluster();
    if caller.scope().tenant().is_none()
        && parameters.get("region").is_none()
        && let Some(view) = view(&api.node, caller.scope(), &key).await?
        && accounts.tenant_of_region(&view.region).is_some()
    {
        // The request may repeat one for the provider's device of this name.
        let detail = format!(
            "is required for a tenant's device: {device} is in {}",
            view.region
        );
        return Err(HttpProblem::invalid("region", detail));
    }
    let deleted = Box::pin(forget_one(&api, &device, key)).await;
    deleted.map_err(|problem| without_internals(&caller, problem))
}

async fn forget_one(
    api: &Api,
    device: &str,
    key: String,
) -> Result<Json<DeletedDevices>, HttpProblem> {
    removal::catch_up(&api.node).await?;
    #[expect(
        clippy::disallowed_methods,
        reason = "the scope of the caller has yielded the key"
    )]
    let events = removal::erase_device(&api.node, key).await?;
    let events = events.ok_or_else(|| unknown(device))?;
    Ok(Json(DeletedDevices { devices: 1, events }))
}

/// Delete all devices that have sent nothing for a long time.
#[utoipa::path(
    delete, path = "/api/v1/devices", operation_id = "forgetSilentDevices",
    params(
        ("silent_for" = String, Query,
            description = "The time without a message, such as `90days`"),
    ),
    responses(
        (status = 200, body = DeletedDevices, description = "The devices were deleted"),
        (status = 503),
    ),
)]
pub(crate) async fn forget_silent(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<DeletedDevices>, HttpProblem> {
    let silent = parameters.get("silent_for").map(humantime::parse_duration);
    let Some(Ok(silent)) = silent else {
        return Err(HttpProblem::invalid(
            "silent_for",
            "must be a duration such as 90days",
        ));
    };
    removal::catch_up(&api.node).await?;
    let since_ms = wall_ms().saturating_sub(i64::try_from(silent.as_millis()).unwrap_or(i64::MAX));
    let if_silent = |key: String, device: DeviceView| {
        (device.heard_ms.unwrap_or(device.last.ts_ms) < since_ms).then_some(key)
    };
    let own = DeviceSelection::all(caller.scope());
    let keys = HashSet::from_iter(own.filter_map(&api.node, if_silent).await?);
    let devices = keys.len();
    #[expect(
        clippy::disallowed_methods,
        reason = "the scope of the caller has yielded the keys"
    )]
    let events = Box::pin(removal::erase_devices(&api.node, keys)).await;
    let events = events.map_err(|error| without_internals(&caller, error.into()))?;
    Ok(Json(DeletedDevices { devices, events }))
}

/// Whether the files of the nodes may still have bytes of deleted devices, users and tenants.
#[utoipa::path(
    get, path = "/api/v1/scrub", operation_id = "getScrub",
    responses((status = 200, body = ScrubStatus, description = "The progress")),
)]
pub(crate) async fn scrub_status(State(api): ApiState) -> Json<ScrubStatus> {
    Json(removal::scrub_status(&api.node))
}

/// Begin a scrub now: each node rewrites its files without the deleted data.
#[utoipa::path(
    post, path = "/api/v1/scrub", operation_id = "scrub",
    responses((status = 200, body = ScrubStatus, description = "The progress"), (status = 503)),
)]
pub(crate) async fn scrub(State(api): ApiState) -> Result<Json<ScrubStatus>, HttpProblem> {
    removal::request_scrub(&api.node).await?;
    Ok(Json(removal::scrub_status(&api.node)))
}
