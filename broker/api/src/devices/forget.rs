//! Deletes devices with all their data.
//!
//! `state, retained messages ─► events ─► queues ─► history`, each in all shards before the next:
//! the queues of sessions are filled from the events of any shard. Dead letters are deleted before
//! and after that. A device may cross to another shard meanwhile, so the states are deleted once
//! more at the end.

use std::collections::HashSet;

use axum::Json;
use axum::extract::State;
use meridian_base::clock::wall_ms;
use meridian_core::shards::Shard;
use meridian_fleet::{commands, critical_alerts, jobs, links, notifications, vehicles};
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::DeviceView;
use meridian_node::node::Node;
use meridian_queries::device_list::DeviceSelection;
use meridian_queries::device_states::view;
use meridian_queries::forget_search::{DEVICES_MAX, Forgotten};
use meridian_queries::located::moving_region;
use meridian_queries::questions::QueryFailure;
use meridian_shard::{QueueSearch, log};
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::devices::{key, unknown, without_internals};
use crate::http::request::{Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, RegionOfDevice};
use crate::{Api, ApiState};

/// Events, or rows of the history, that one command erases.
const EVENTS_MAX: usize = 10_000;
/// The topics below `$protobuf/`. Only queues have such messages.
const REPORTS_IN_PROTOBUF: [&str; 4] = [
    "$protobuf/geo/{region}/{device}/position",
    "$protobuf/geo/{region}/{device}/alert/#",
    "$protobuf/geo/{region}/{device}/correction/#",
    "$protobuf/geo/{region}/{device}/figures",
];

/// The devices with these keys, and the topics that they have in this cluster.
fn with_topics(node: &Node, keys: HashSet<String>) -> Forgotten {
    let settings = node.cluster.agreed.settings();
    let device_keys = node.cluster.agreed.device_keys();
    let (of_devices, feeds): (Vec<_>, Vec<_>) = settings
        .inputs
        .iter()
        .partition(|input| input.is_of_one_device());
    let mut inputs: Vec<String> = of_devices.iter().map(ToString::to_string).collect();
    inputs.extend(node.broker.tracking.sink_topics.device_patterns());
    inputs.extend(REPORTS_IN_PROTOBUF.map(String::from));
    let feeds: Vec<String> = feeds
        .iter()
        .filter_map(|feed| feed.for_log(device_keys.by_region))
        .collect();
    if !feeds.is_empty() {
        // The first pattern that matches counts, and that of a feed may match reports.
        let reports = REPORTS_IN_PROTOBUF.map(|report| report.replace("$protobuf/", ""));
        inputs.extend(reports.into_iter().chain(feeds));
    }
    #[expect(
        clippy::disallowed_methods,
        reason = "the scope of the caller has yielded the keys"
    )]
    Forgotten::new(node, keys, inputs)
}

/// Deletes the states and the retained messages of the devices in all shards or, with `only_moved`,
/// of those that have come from another shard.
async fn delete_states(
    node: &Node,
    forgotten: &Forgotten,
    only_moved: bool,
) -> Result<(), HttpProblem> {
    for shard in node.shards.iter() {
        let mut next = 0;
        loop {
            let devices = forgotten.next_states(node, shard, only_moved, &mut next);
            let devices = devices.await.map_err(unfinished)?;
            if devices.is_empty() {
                break;
            }
            let inputs = forgotten.inputs.clone();
            let forget = log::ForgetDevices { devices, inputs };
            propose(shard, log::command::Body::ForgetDevices(forget)).await?;
        }
    }
    Ok(())
}

fn unfinished(failure: QueryFailure) -> HttpProblem {
    HttpProblem::unavailable(format!("only some data were deleted, because {failure}"))
}

#[derive(Serialize, ToSchema)]
pub(crate) struct DeletedDevices {
    /// Number of deleted devices.
    devices: usize,
    /// Number of events whose content was deleted from the event logs.
    events: usize,
}

/// Delete a device.
///
/// This deletes its state, its vehicle, the fates of its commands, its retained messages, its
/// history, its events, and their copies in the queues of sessions and in dead letters. All nodes
/// must answer. Data that sinks have written stay.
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
    catch_up(api).await?;
    let forgotten = with_topics(&api.node, HashSet::from([key]));
    if has_data(api, &forgotten).await? {
        return forget_all(api, &forgotten).await;
    }
    let letters = erase_dead_letters(api, &forgotten).await?;
    match erase_in_meta_group(&api.node, &forgotten).await? || letters > 0 {
        false => Err(unknown(device)),
        true => Ok(Json(DeletedDevices {
            devices: 1,
            events: 0,
        })),
    }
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
    catch_up(&api).await?;
    let since_ms = wall_ms().saturating_sub(i64::try_from(silent.as_millis()).unwrap_or(i64::MAX));
    let mut keys = HashSet::new();
    let add_if_silent = |key: String, device: DeviceView| {
        if device.heard_ms.unwrap_or(device.last.ts_ms) < since_ms {
            keys.insert(key);
        }
    };
    let own = DeviceSelection::all(caller.scope());
    own.for_each(&api.node, add_if_silent).await?;
    if keys.is_empty() {
        return Ok(Json(DeletedDevices {
            devices: 0,
            events: 0,
        }));
    }
    let deleted = forget_all(&api, &with_topics(&api.node, keys)).await;
    deleted.map_err(|problem| without_internals(&caller, problem))
}

/// Data that this node's replicas and sources do not have yet would not be found.
async fn catch_up(api: &Api) -> Result<(), HttpProblem> {
    if api.node.broker.tracking.catch_up_all().await && api.node.cluster.meta.catch_up().await {
        return Ok(());
    }
    Err(HttpProblem::unavailable(
        "a shard has no leader, so nothing was deleted: try again when `meridian cluster status` reports no problem",
    ))
}

/// Whether there is anything of the devices. An earlier deletion may have ended after the state,
/// and before the messages.
async fn has_data(api: &Api, forgotten: &Forgotten) -> Result<bool, HttpProblem> {
    let node = &*api.node;
    for shard in node.shards.iter() {
        let mut next = 0;
        let known = forgotten.next_states(node, shard, false, &mut next);
        if !known.await?.is_empty() {
            return Ok(true);
        }
    }
    for shard in node.shards.iter() {
        let mut rows = forgotten.row_searches(shard);
        if !forgotten.events(node, shard).await?.is_empty()
            || !rows.next(node, shard).await?.is_empty()
        {
            return Ok(true);
        }
        let mut after = String::new();
        while let Some(search) = forgotten.search_queues(shard, &after) {
            if !search.devices.is_empty() {
                return Ok(true);
            }
            after = search.upto;
            tokio::task::yield_now().await;
        }
    }
    Ok(false)
}

/// Deletes the events of the devices from the dead letters of all nodes. Returns their number.
async fn erase_dead_letters(api: &Api, forgotten: &Forgotten) -> Result<u64, HttpProblem> {
    let erased = api.node.cluster.dead_letters.erase(&forgotten.keys).await;
    erased.map_err(|missed| {
        HttpProblem::unavailable(format!(
            "{missed}. The dead letters there may have events of the devices, so nothing else was \
             deleted: repeat the request when all nodes answer"
        ))
    })
}

/// Deletes the commands and the vehicles of the devices. Returns whether there was a vehicle.
async fn erase_in_meta_group(node: &Node, forgotten: &Forgotten) -> Result<bool, HttpProblem> {
    // First, because a job sends its command to each of its devices that has no record.
    jobs::roster::erase(node, &forgotten.keys).await?;
    commands::erase(node, &forgotten.keys).await?;
    critical_alerts::erase(node, &forgotten.keys).await?;
    notifications::erase(node, &forgotten.keys).await?;
    Ok(vehicles::store::erase(node, &forgotten.keys).await?)
}

async fn forget_all(api: &Api, forgotten: &Forgotten) -> Result<Json<DeletedDevices>, HttpProblem> {
    #[expect(
        clippy::disallowed_methods,
        reason = "`without_internals` hides the name from a tenant"
    )]
    let moving = moving_region(&api.node);
    if let Some(region) = moving {
        return Err(HttpProblem::unavailable(format!(
            "the data of region {region} are moving to its own shard, so nothing was deleted: try again when \
             `meridian region list` shows the region as settled"
        )));
    }
    // Once their state is deleted, a repeated request for silent devices does not find them. So all
    // nodes must answer before.
    erase_dead_letters(api, forgotten).await?;
    links::stored::remove_of_devices(&api.node, &forgotten.keys).await?;
    erase_in_meta_group(&api.node, forgotten).await?;
    delete_states(&api.node, forgotten, false).await?;
    let cleared = forgotten.clear_feeds(&api.node).await;
    cleared.map_err(|error| {
        HttpProblem::unavailable(format!(
            "a retained message was not deleted: {error}; repeat the request to delete the remaining data"
        ))
    })?;
    let mut erased = 0;
    for shard in api.node.shards.iter() {
        let found = forgotten.events(&api.node, shard).await;
        let found = found.map_err(unfinished)?;
        erased += found.len();
        for events in found.chunks(EVENTS_MAX) {
            let events = events.to_vec();
            let erase = log::command::Body::EraseEvents(log::EraseEvents { events });
            propose(shard, erase).await?;
        }
    }
    for shard in api.node.shards.iter() {
        erase_queued(shard, forgotten).await?;
    }
    // From now on, no shard takes a device that another one released before the deletion. Some may
    // have done so after the first search.
    delete_states(&api.node, forgotten, true).await?;
    for shard in api.node.shards.iter() {
        erase_history(&api.node, shard, forgotten).await?;
    }
    // Sinks and the search for critical alerts may have read the events before these were erased.
    critical_alerts::erase(&api.node, &forgotten.keys).await?;
    notifications::erase(&api.node, &forgotten.keys).await?;
    let erased_letters = api.node.cluster.dead_letters.erase(&forgotten.keys).await;
    erased_letters.map_err(|missed| {
        HttpProblem::unavailable(format!(
            "the devices were deleted, but {missed}. The dead letters there may have their last \
             events: delete these there, or repeat the request with the name of each device"
        ))
    })?;
    let devices = forgotten.keys.len();
    Ok(Json(DeletedDevices {
        devices,
        events: erased,
    }))
}

/// Deletes the rows of the devices from the history of a shard.
async fn erase_history(
    node: &Node,
    shard: &Shard,
    forgotten: &Forgotten,
) -> Result<(), HttpProblem> {
    let mut searches = forgotten.row_searches(shard);
    loop {
        let rows = searches.next(node, shard).await.map_err(unfinished)?;
        if rows.is_empty() {
            return Ok(());
        }
        for rows in rows.chunks(EVENTS_MAX) {
            let change = log::ChangeHistory {
                rows: rows.to_vec(),
                ..Default::default()
            };
            propose(shard, log::command::Body::ChangeHistory(change)).await?;
        }
    }
}

/// Erases messages from the queues of the sessions with this home shard.
async fn erase_queued(shard: &Shard, forgotten: &Forgotten) -> Result<(), HttpProblem> {
    // This command is for no session. After it, no message arrives that was read from the events
    // before they were erased.
    let refuse = log::EraseQueued {
        refuse_earlier: true,
        ..Default::default()
    };
    propose(shard, log::command::Body::EraseQueued(refuse)).await?;
    let mut after = String::new();
    while let Some(QueueSearch { upto, devices }) = forgotten.search_queues(shard, &after) {
        let devices: Vec<String> = devices.into_iter().collect();
        for devices in devices.chunks(DEVICES_MAX) {
            let erase = log::EraseQueued {
                devices: devices.to_vec(),
                inputs: forgotten.inputs.clone(),
                after: after.clone(),
                upto: upto.clone(),
                refuse_earlier: false,
            };
            propose(shard, log::command::Body::EraseQueued(erase)).await?;
        }
        after = upto;
        tokio::task::yield_now().await;
    }
    Ok(())
}

async fn propose(shard: &Shard, command: log::command::Body) -> Result<(), HttpProblem> {
    let done = shard.propose(command).await;
    done.map(drop).map_err(|error| {
        let shard = &shard.name;
        HttpProblem::unavailable(format!(
            "{shard}: {error}; repeat the request to delete the remaining data"
        ))
    })
}
