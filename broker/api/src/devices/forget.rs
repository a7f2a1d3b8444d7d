//! Deletes devices with all their data.
//!
//! `state, retained messages ─► events ─► queues ─► history`, each in all shards before the next:
//! the queues of sessions are filled from the events of any shard. Dead letters are deleted before
//! and after that. A device may cross to another shard meanwhile, so the states are deleted once
//! more at the end.

use std::collections::HashSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_core::shards::Shard;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::{DeviceView, Residence};
use meridian_node::node::Node;
use meridian_shard::{DeviceTopics, QueueSearch, log};
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::devices::{
    DeviceSelection, commands, forget_feeds, key, links, matching, unknown, vehicles, view,
    without_internals,
};
use crate::history::events;
use crate::http::request::{Name, Parameters};
use crate::http::shared_parameters::{DeviceInPath, RegionOfDevice};
use crate::located::moving_region;
use crate::{Api, ApiState};
use meridian_core::history;
use std::collections::BTreeSet;

/// Devices that one command forgets.
const DEVICES_MAX: usize = 500;
/// How long the search for their retained messages may take in total. The replicas search again
/// when they apply the command, and serve no client of the shard meanwhile.
const SEARCH_TIMEOUT: Duration = Duration::from_millis(10);
/// Events, or rows of the history, that one command erases.
const EVENTS_MAX: usize = 10_000;
/// Messages in queues that one command looks at, approximately.
const QUEUED_MAX: usize = 20_000;
/// The topics below `$protobuf/`. Only queues have such messages.
const REPORTS_IN_PROTOBUF: [&str; 4] = [
    "$protobuf/geo/{region}/{device}/position",
    "$protobuf/geo/{region}/{device}/alert/#",
    "$protobuf/geo/{region}/{device}/correction/#",
    "$protobuf/geo/{region}/{device}/figures",
];

/// The devices to delete.
struct Forgotten {
    keys: HashSet<String>,
    /// The patterns of `geo.input`, of the other settings for input topics, of the topics of sinks,
    /// and of reports in protobuf.
    inputs: Vec<String>,
    topics: DeviceTopics,
}

impl Forgotten {
    fn new(node: &Node, keys: HashSet<String>) -> Arc<Self> {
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
        let topics = DeviceTopics::new(&inputs, device_keys);
        Arc::new(Forgotten {
            keys,
            inputs,
            topics,
        })
    }

    /// The device that a message is about, if it is one of these.
    fn device_of(&self, message: &log::Message) -> Option<String> {
        let device = self.topics.device_of(message)?;
        self.keys.contains(&*device).then(|| device.into_owned())
    }

    /// Whether a shard knows a device, or has retained messages of it.
    fn is_known_in(&self, shard: &Shard, key: &str) -> bool {
        let state = shard.state.lock();
        state.residence(key) != Residence::Unknown
            || !state.retained_topics_of(key, &self.topics).is_empty()
    }

    /// Deletes the state and the retained messages of those devices in a shard that `is_meant`
    /// selects.
    async fn delete_states(
        &self,
        shard: &Shard,
        is_meant: fn(&Self, &Shard, &str) -> bool,
    ) -> Result<(), HttpProblem> {
        let mut keys = self.keys.iter();
        loop {
            let devices = self.next_in(shard, &mut keys, is_meant).await;
            if devices.is_empty() {
                return Ok(());
            }
            let inputs = self.inputs.clone();
            let forget = log::ForgetDevices { devices, inputs };
            propose(shard, log::command::Body::ForgetDevices(forget)).await?;
        }
    }

    /// Takes devices from `keys` until one command has enough of those that `is_meant` selects.
    /// Returns none if no such device is left.
    async fn next_in<'a>(
        &self,
        shard: &Shard,
        keys: &mut impl Iterator<Item = &'a String>,
        is_meant: fn(&Self, &Shard, &str) -> bool,
    ) -> Vec<String> {
        let mut meant = Vec::new();
        let mut searched = Duration::ZERO;
        while meant.len() < DEVICES_MAX
            && searched < SEARCH_TIMEOUT
            && let Some(key) = keys.next()
        {
            let begun = runtime::now();
            if is_meant(self, shard, key) {
                searched += runtime::since(begun);
                meant.push(key.clone());
            }
            tokio::task::yield_now().await;
        }
        meant
    }

    /// Searches the queues of the sessions after client id `after`.
    fn search_queues(&self, shard: &Shard, after: &str) -> Option<QueueSearch> {
        let state = shard.state.lock();
        state.search_queues(after, QUEUED_MAX, |message| self.device_of(message))
    }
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
    let key = key(&api, caller.regions(), &device, &parameters)?;
    let accounts = api.node.broker.auth.cluster();
    if caller.tenant.is_none()
        && parameters.get("region").is_none()
        && let Some(view) = view(&api.node, &key)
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
    let forgotten = Forgotten::new(&api.node, HashSet::from([key]));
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
    let (mut keys, own) = (
        HashSet::new(),
        DeviceSelection::of_regions(caller.regions()),
    );
    for shard in api.node.shards.iter() {
        let devices = matching(shard, &own, "", usize::MAX).await;
        let is_silent =
            |device: &DeviceView| device.heard_ms.unwrap_or(device.last.ts_ms) < since_ms;
        keys.extend(
            devices
                .into_iter()
                .filter(|(_, device)| is_silent(device))
                .map(|(key, _)| key),
        );
    }
    if keys.is_empty() {
        return Ok(Json(DeletedDevices {
            devices: 0,
            events: 0,
        }));
    }
    let deleted = forget_all(&api, &Forgotten::new(&api.node, keys)).await;
    deleted.map_err(|problem| without_internals(&caller, problem))
}

/// Data that this node's replicas do not have yet would not be found.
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
async fn has_data(api: &Api, forgotten: &Arc<Forgotten>) -> Result<bool, HttpProblem> {
    let is_known = |shard: &Shard| {
        let mut keys = forgotten.keys.iter();
        keys.any(|key| forgotten.is_known_in(shard, key))
    };
    if api.node.shards.iter().any(is_known) {
        return Ok(true);
    }
    for shard in api.node.shards.iter() {
        if !events_of(api, shard, forgotten).await?.is_empty()
            || erase_history(shard, forgotten, false).await?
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
    commands::erase(node, &forgotten.keys).await?;
    vehicles::store::erase(node, &forgotten.keys).await
}

async fn forget_all(
    api: &Api,
    forgotten: &Arc<Forgotten>,
) -> Result<Json<DeletedDevices>, HttpProblem> {
    if let Some(region) = moving_region(&api.node) {
        return Err(HttpProblem::unavailable(format!(
            "the data of region {region} are moving to its own shard, so nothing was deleted: try again when \
             `meridian region list` shows the region as settled"
        )));
    }
    // Once their state is deleted, a repeated request for silent devices does not find them. So all
    // nodes must answer before.
    erase_dead_letters(api, forgotten).await?;
    links::remove_of_devices(&api.node, &forgotten.keys).await?;
    erase_in_meta_group(&api.node, forgotten).await?;
    for shard in api.node.shards.iter() {
        forgotten
            .delete_states(shard, Forgotten::is_known_in)
            .await?;
    }
    let cleared = forget_feeds::clear_retained(&api.node, &forgotten.keys).await;
    cleared.map_err(|error| {
        HttpProblem::unavailable(format!(
            "a retained message was not deleted: {error}; repeat the request to delete the remaining data"
        ))
    })?;
    let mut erased = 0;
    for shard in api.node.shards.iter() {
        let found = events_of(api, shard, forgotten).await?;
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
    for shard in api.node.shards.iter() {
        let has_come = |_: &Forgotten, shard: &Shard, key: &str| {
            shard.state.lock().residence(key).moves() > Some(0)
        };
        forgotten.delete_states(shard, has_come).await?;
    }
    for shard in api.node.shards.iter() {
        erase_history(shard, forgotten, true).await?;
    }
    // Sinks may have read the events before these were erased.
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

/// Returns whether the history of a shard has rows of the devices, and deletes them if `deletes`.
async fn erase_history(
    shard: &Shard,
    forgotten: &Arc<Forgotten>,
    deletes: bool,
) -> Result<bool, HttpProblem> {
    let days: Vec<i64> = {
        let state = shard.state.lock();
        state.history_days().sizes().map(|(day, _)| day).collect()
    };
    let keys: Arc<BTreeSet<String>> = Arc::new(forgotten.keys.iter().cloned().collect());
    let mut has_rows = false;
    for day in days {
        let keys = Arc::clone(&keys);
        let rows = history::read_stored(shard, move |own| own.erasure(&keys, day));
        let rows = rows.await.ok_or_else(|| {
            HttpProblem::unavailable("this node is replacing a shard: repeat the request")
        })?;
        has_rows |= !rows.is_empty();
        for rows in rows.chunks(EVENTS_MAX).filter(|_| deletes) {
            let change = log::ChangeHistory {
                rows: rows.to_vec(),
                ..Default::default()
            };
            propose(shard, log::command::Body::ChangeHistory(change)).await?;
        }
    }
    Ok(has_rows)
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

/// The events of the devices in one shard: positions, alerts, and messages about them.
async fn events_of(
    api: &Api,
    shard: &Shard,
    forgotten: &Arc<Forgotten>,
) -> Result<Vec<log::ErasedEvent>, HttpProblem> {
    let (node, index) = (Arc::clone(&api.node), shard.index);
    let forgotten = Arc::clone(forgotten);
    let read = move || find_events(&node, node.shards.get(index), &forgotten);
    events::from_disk(read).await
}

fn find_events(
    node: &Node,
    shard: &Shard,
    forgotten: &Forgotten,
) -> io::Result<Vec<log::ErasedEvent>> {
    let is_of = |region: &str, device: &str| {
        forgotten
            .keys
            .contains(&*node.broker.tracking.device_key(region, device))
    };
    let tracking = &node.broker.tracking;
    let is_about = |message: &log::Message| {
        forgotten.device_of(message).is_some()
            || forget_feeds::is_about(tracking, &forgotten.keys, message)
    };
    let mut found = Vec::new();
    events::for_each(shard, |offset, event| {
        let is_meant = match &event.body {
            Some(log::event::Body::Position(position)) => is_of(&position.region, &position.device),
            Some(log::event::Body::Alert(alert)) => is_of(&alert.region, &alert.device),
            Some(log::event::Body::Correction(one)) => is_of(&one.region, &one.device),
            Some(log::event::Body::Figures(figures)) => is_of(&figures.region, figures.device()),
            Some(log::event::Body::Message(message)) => is_about(message),
            Some(log::event::Body::Returned(queued)) => {
                queued.message.as_ref().is_some_and(is_about)
            }
            None => false,
        };
        if is_meant {
            let at_ms = event.at_ms;
            let offset = offset.0;
            found.push(log::ErasedEvent { offset, at_ms });
        }
    })?;
    Ok(found)
}
