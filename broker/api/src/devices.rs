//! The API for devices: their state, why their fixes were accepted or not, and their tracks.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use meridian_geo_engine::{DeviceView, device_name};
use meridian_proto::cluster::v1::{reply, request};
use meridian_proto::v1;
use meridian_shard::{device_key, log};
use meridian_sinks::json as event_json;
use serde_json::{Value, json};

use super::caller::Caller;
use super::request::{Name, Parameters};
use super::{Api, Shared, events};
use meridian_auth::Regions;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_core::shards::Shard;
use meridian_gateways::http::Problem;
use meridian_node::node::Node;

/// Default number of results in one answer.
const LIMIT: usize = 100;
/// Devices that are visited while the shard is locked.
const CHUNK: usize = 2000;
/// Fixes in one explanation.
const EXPLAINED_MAX: usize = 50;
/// Time limit for the answer of one node.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// Selects the devices of a list.
#[derive(Default)]
pub(super) struct Filter {
    text: String,
    region: Option<String>,
    fence: Option<String>,
    state: Option<String>,
    /// The regions that the caller sees.
    regions: Regions,
}

impl Filter {
    /// Reads `q`, `region`, `fence` and `state`. `regions`: those that the caller sees.
    pub(super) fn read(parameters: &Parameters, regions: &Regions) -> Result<Self, Problem> {
        let given = |name| parameters.get(name).map(str::to_owned);
        let states = ["online", "offline", "inactive", "moving", "parked"];
        if given("state").is_some_and(|state| !states.contains(&state.as_str())) {
            return Err(Problem::invalid(
                "state",
                format!("must be one of {}", states.join(", ")),
            ));
        }
        Ok(Filter {
            text: given("q").unwrap_or_default().to_lowercase(),
            region: given("region"),
            fence: given("fence"),
            state: given("state"),
            regions: regions.clone(),
        })
    }

    pub(super) fn has(&self, name: &str, device: &DeviceView) -> bool {
        let is_state =
            |wanted: &str| wanted == device.presence.as_str() || wanted == motion(device);
        name.to_lowercase().contains(&self.text)
            && self.regions.has(&device.region)
            && self
                .region
                .as_deref()
                .is_none_or(|region| region == device.region)
            && self.state.as_deref().is_none_or(is_state)
            && (self.fence.as_deref())
                .is_none_or(|fence| device.fences.iter().any(|known| **known == *fence))
    }
}

/// `q`: part of the name; `region`, `fence`, `state`; `limit`, `cursor`. Ordered by name.
pub(super) async fn list(
    State(api): Shared,
    caller: Caller,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let known = ["q", "region", "fence", "state", "limit", "cursor"];
    let parameters = Parameters::read(&uri, &known)?;
    find(&api, caller.regions(), &parameters).await.map(Json)
}

/// The answer of [`list`] for a caller with these regions.
pub(super) async fn find(
    api: &Api,
    regions: &Regions,
    parameters: &Parameters,
) -> Result<Value, Problem> {
    let limit = parameters.limit(LIMIT)?;
    let filter = Filter::read(parameters, regions)?;
    let after = parameters.get("cursor").unwrap_or_default();
    Ok(page(api, &filter, after, limit).await)
}

/// Up to `limit` devices of all shards after the key `after`, and the cursor of the next page.
pub(super) async fn page(api: &Api, filter: &Filter, after: &str, limit: usize) -> Value {
    let mut found: Vec<(String, DeviceView)> = Vec::new();
    for shard in api.node.shards.iter() {
        found.extend(matching(shard, filter, after, limit + 1).await);
    }
    found.sort_by(|a, b| a.0.cmp(&b.0));
    let more = found.len() > limit;
    found.truncate(limit);
    let cursor = found.last().filter(|_| more).map(|(key, _)| key.clone());
    let now_ms = wall_ms();
    let data: Vec<Value> = found
        .iter()
        .map(|(key, device)| shown(api, key, device, now_ms))
        .collect();
    json!({ "data": data, "meta": { "cursor": cursor } })
}

/// Up to `limit` devices of a shard after the key `after`. Lets other tasks run between the parts
/// of a large shard.
pub(super) async fn matching(
    shard: &Shard,
    filter: &Filter,
    after: &str,
    limit: usize,
) -> Vec<(String, DeviceView)> {
    let mut found = Vec::new();
    let mut behind: Arc<str> = after.into();
    loop {
        tokio::task::yield_now().await;
        let state = shard.state.lock();
        let names = state.positions().names_after(&behind, CHUNK);
        for key in &names {
            let device = state.device(key);
            if let Some(device) = device.filter(|device| filter.has(device_name(key), device)) {
                found.push((key.to_string(), device));
                if found.len() == limit {
                    return found;
                }
            }
        }
        match names.last() {
            Some(last) => behind = Arc::clone(last),
            None => return found,
        }
    }
}

pub(super) async fn get(
    State(api): Shared,
    caller: Caller,
    Name(device): Name,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read(&uri, &["region"])?;
    find_one(&api, caller.regions(), &device, &parameters).map(Json)
}

/// The answer of [`get`] for a caller with these regions.
pub(super) fn find_one(
    api: &Api,
    regions: &Regions,
    device: &str,
    parameters: &Parameters,
) -> Result<Value, Problem> {
    let key = key(api, regions, device, parameters)?;
    let view = view(&api.node, &key).filter(|view| regions.has(&view.region));
    let view = view.ok_or_else(|| unknown(device))?;
    Ok(shown(api, &key, &view, wall_ms()))
}

/// The state of the device with this key.
pub(super) fn view(node: &Node, key: &str) -> Option<DeviceView> {
    let views = node.shards.iter();
    let views = views.filter_map(|shard| shard.state.lock().device(key));
    // After an upgrade from an earlier release, several shards may have the device.
    views.max_by_key(|view| view.last.ts_ms)
}

/// Why the last fixes of a device were reported, or not: oldest first.
pub(super) async fn explain(
    State(api): Shared,
    caller: Caller,
    Name(device): Name,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read(&uri, &["region"])?;
    let key = key(&api, caller.regions(), &device, &parameters)?;
    // The region of a device without an accepted fix is not known.
    if caller.regions().names().is_some()
        && !view(&api.node, &key).is_some_and(|view| caller.regions().has(&view.region))
    {
        return Err(unknown(&device));
    }
    let mut fixes = api.node.broker.dispatch.fix_history.explain(&key);
    let others = api.node.broker.dispatch.peers.others();
    let asked = others.iter().map(|node| {
        let request = request::Body::Explain(key.clone());
        api.node
            .broker
            .dispatch
            .peers
            .ask(*node, request, ANSWER_MAX)
    });
    for answer in futures::future::join_all(asked).await {
        // An unreachable node, or one of an earlier release, contributes nothing.
        if let Ok(reply::Body::Explanation(text)) = answer
            && let Ok(Value::Array(theirs)) = serde_json::from_slice(&text)
        {
            fixes.extend(theirs);
        }
    }
    fixes.sort_by_key(|fix| fix["heard"].as_i64());
    let surplus = fixes.len().saturating_sub(EXPLAINED_MAX);
    fixes.drain(..surplus);
    if fixes.is_empty() && api.node.broker.tracking.shard_of_device(&key).is_none() {
        return Err(unknown(&device));
    }
    Ok(Json(json!({ "data": fixes, "meta": { "cursor": null } })))
}

/// The reported positions of a device between two times, as far back as the event logs reach.
pub(super) async fn track(
    State(api): Shared,
    caller: Caller,
    Name(device): Name,
    uri: Uri,
) -> Result<Json<Value>, Problem> {
    let known = ["region", "since", "until", "order", "limit", "cursor"];
    let parameters = Parameters::read(&uri, &known)?;
    let found = track_of(&api, caller.regions(), device, &parameters).await;
    found.map(Json)
}

/// The answer of [`track`] for a caller with these regions.
pub(super) async fn track_of(
    api: &Api,
    regions: &Regions,
    device: String,
    parameters: &Parameters,
) -> Result<Value, Problem> {
    let limit = parameters.limit(LIMIT)?;
    let region = parameters.get("region").map(str::to_owned);
    let regions = regions.clone();
    let pick = move |event: &log::Event| match &event.body {
        Some(log::event::Body::Position(position))
            if position.device == device
                && regions.has(&position.region)
                && region
                    .as_ref()
                    .is_none_or(|region| *region == position.region) =>
        {
            Some((position.position.as_ref()?.ts_ms, as_json(position)?))
        }
        _ => None,
    };
    events::page(api, parameters, limit, pick).await
}

/// The key of the device that a request names. `seen`: the regions that the caller sees.
pub(super) fn key(
    api: &Api,
    seen: &Regions,
    device: &str,
    parameters: &Parameters,
) -> Result<String, Problem> {
    let by_region = api.node.cluster.agreed.settings().shards.devices_by_region;
    match (by_region, parameters.get("region")) {
        (true, Some(region)) => Ok(device_key(region, device, true).into_owned()),
        (true, None) => {
            let has_it = |region: &String| {
                let key = device_key(region, device, true);
                seen.has(region)
                    && (api.node.shards.iter())
                        .any(|shard| shard.state.lock().device(&key).is_some())
            };
            let regions: Vec<String> = regions(&api.node).into_iter().filter(has_it).collect();
            match &regions[..] {
                [] => Err(unknown(device)),
                [region] => Ok(device_key(region, device, true).into_owned()),
                several => Err(Problem::invalid(
                    "region",
                    format!(
                        "is required: {device} exists in the regions {}",
                        several.join(", ")
                    ),
                )),
            }
        }
        (false, _) => Ok(device.to_owned()),
    }
}

/// The regions that have devices.
fn regions(node: &Node) -> BTreeSet<String> {
    let mut regions = BTreeSet::new();
    for shard in node.shards.iter() {
        let mut after = String::new();
        loop {
            let state = shard.state.lock();
            // Keys begin with the region, so one lookup finds the next region.
            let Some(key) = state.positions().names_after(&after, 1).pop() else {
                break;
            };
            let region = key.rsplit_once('/').map_or(&*key, |(region, _)| region);
            regions.insert(region.to_owned());
            after = format!("{region}/\u{10ffff}");
        }
    }
    regions
}

pub(super) fn unknown(device: &str) -> Problem {
    Problem::not_found(format!("no device \"{device}\""))
}

fn motion(device: &DeviceView) -> &'static str {
    if device.stopped { "parked" } else { "moving" }
}

/// A device as the answers show it.
pub(super) fn shown(api: &Api, key: &str, device: &DeviceView, now_ms: i64) -> Value {
    let heard_ms = device.heard_ms.unwrap_or(device.last.ts_ms);
    let rates = &api.node.broker.device_rates;
    let throttled = rates.ready(device_name(key), runtime::now()).is_some();
    json!({
        "device": device_name(key), "region": device.region, "state": device.presence.as_str(),
        "motion": motion(device), "since": device.since_ms,
        "heard": heard_ms, "age_s": now_ms.saturating_sub(heard_ms).max(0) / 1000,
        "fences": device.fences.iter().map(|fence| &**fence).collect::<Vec<_>>(),
        "odometer_m": device.odometer_m, "throttled": throttled,
        "position": super::positions::of_fix(&device.last),
    })
}

pub(super) fn as_json(position: &v1::EnrichedPosition) -> Option<Value> {
    let mut text = Vec::new();
    event_json::write_position(&mut text, position);
    // The text was just written as JSON.
    serde_json::from_slice(&text).ok()
}
