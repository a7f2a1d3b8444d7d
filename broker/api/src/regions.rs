//! The regions that have a shard of their own.

use axum::Json;
use axum::extract::State;
use axum::http::{StatusCode, Uri};
use meridian_shard::{Unremovable, is_whole, label_of, log};
use serde_json::{Value, json};

use super::Shared;
use super::request::{self, Name, Parameters};
use meridian_cluster::NotRemoved;
use meridian_config::{region_mistake, unusual_character};
use meridian_core::router::Stage;
use meridian_gateways::http::Problem;
use meridian_node::node::Node;

/// `GET regions`: in the order in which they were added.
pub(super) async fn list(State(api): Shared, uri: Uri) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read_known(&uri, &["limit", "cursor"])?;
    let map = api.node.cluster.meta.lock().map().cloned();
    let regions = map.iter().flat_map(|map| &map.regions);
    // A removed region keeps its place.
    let present = regions.enumerate().filter(|(_, region)| !region.removed);
    let entries = present.map(|(place, region)| (place, describe(&api.node, region)));
    request::page(&parameters, entries.collect())
}

/// `PUT regions/{name}`: gives a region a shard of its own, online. The move continues in the
/// background; the region's state shows its progress.
pub(super) async fn add(
    State(api): Shared,
    Name(name): Name,
    uri: Uri,
) -> Result<(StatusCode, Json<Value>), Problem> {
    let node = &api.node;
    let any_name = Parameters::read_known(&uri, &["any_name"])?.boolean("any_name")?;
    if let Some(mistake) = region_mistake(&name) {
        return Err(Problem::invalid("name", mistake));
    }
    let known = node.cluster.meta.lock().region(&name).cloned();
    if known.as_ref().is_some_and(|known| known.removing) {
        return Err(Problem::conflict(format!(
            "region {name} is being removed: add it again when `meridian region list` no longer shows it"
        )));
    }
    if let Some(character) = unusual_character(&name)
        && !any_name.unwrap_or(false)
        && known.is_none()
    {
        let character = character.escape_debug();
        return Err(Problem::invalid(
            "name",
            format!(
                "`{name}` contains `{character}`, which may be a typing error; if the name is right, use any_name=true \
                 (`region add --any-name`)"
            ),
        ));
    }
    if !node.cluster.regions.has_room_for_shards() {
        return Err(Problem::conflict(
            "the cluster has reached its maximum number of shards",
        ));
    }
    let added = node.cluster.regions.add_region(&name).await;
    let added = added.map_err(|error| Problem::unavailable(error.to_string()))?;
    let region = node.cluster.meta.lock().region(&name).cloned();
    let described = match &region {
        Some(region) => describe(node, region),
        // This node's copy of the map is updated a moment later.
        None => json!({ "region": name, "state": "opening" }),
    };
    let status = if added {
        StatusCode::ACCEPTED
    } else {
        StatusCode::OK
    };
    Ok((status, Json(described)))
}

/// `DELETE regions/{name}`: removes the shard of a region that holds nothing, online. The topics
/// return to the shards that have them without it. This continues in the background, until the list
/// no longer has the region.
pub(super) async fn remove(
    State(api): Shared,
    Name(name): Name,
) -> Result<(StatusCode, Json<Value>), Problem> {
    let removed = meridian_cluster::remove_region(&api.node.cluster.regions, &name).await;
    removed.map_err(|error| {
        let detail = error.to_string();
        match error {
            NotRemoved::Unremovable(Unremovable::Unknown(_)) => Problem::not_found(detail),
            NotRemoved::Unconfirmed { .. } => Problem::unavailable(detail),
            _ => Problem::conflict(detail),
        }
    })?;
    let removing = json!({ "region": name, "state": "removing" });
    Ok((StatusCode::ACCEPTED, Json(removing)))
}

/// `POST shards/{name}/split`: moves half of the devices of a region's shard to a new one, online.
/// The split continues in the background; the state of the new shard among the regions shows its
/// progress.
pub(super) async fn split(
    State(api): Shared,
    Name(name): Name,
) -> Result<(StatusCode, Json<Value>), Problem> {
    let node = &api.node;
    if node.shards.named(&name).is_none() {
        return Err(Problem::not_found(format!("there is no shard {name}")));
    }
    if !node.cluster.regions.has_room_for_shards() {
        return Err(Problem::conflict(
            "the cluster has reached its maximum number of shards",
        ));
    }
    if !node
        .broker
        .tracking
        .geo
        .devices_share_regions(&node.cluster.regions.sharding.roots)
    {
        return Err(Problem::conflict(
            "the shard cannot be split by device: geo.input has a pattern whose third level is not {device}",
        ));
    }
    let split = node.cluster.regions.split_shard(&name).await;
    match split.map_err(|error| Problem::unavailable(error.to_string()))? {
        Some(part) => Ok((StatusCode::ACCEPTED, Json(describe(node, &part)))),
        None => Err(Problem::conflict(format!(
            "{name} is not the shard of a region: add shards for its regions with `meridian region add`"
        ))),
    }
}

/// A region as this node sees it.
fn describe(node: &Node, region: &log::Region) -> Value {
    let standing = node.cluster.regions.standing(&region.name);
    let state = match node.shards.map().stage(&region.name) {
        _ if region.removing => "removing",
        Some(Stage::Routed) => "active",
        Some(Stage::Held) => "moving",
        _ if standing.sealed => "moving",
        _ => "opening",
    };
    let hashes = |part: &log::Part| format!("{:08x}-{:08x}", part.first_hash, part.last_hash);
    json!({
        "region": label_of(region), "shard": region.name, "state": state, "settled": region.settled, "came_from": region.sources,
        "hashes": region.part.as_ref().filter(|_| !is_whole(region)).map(hashes),
    })
}
