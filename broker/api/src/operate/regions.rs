//! The regions that have a shard of their own.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use meridian_auth::Scope;
use meridian_cluster::NotRemoved;
use meridian_config::{region_mistake, unusual_character};
use meridian_core::router::MoveStage;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::{Unremovable, is_whole, label_of, log};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Lenient, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// A region with its own shard, as this node sees it.
#[derive(Serialize, Deserialize, ToSchema)]
#[schema(as = Region)]
pub struct RegionAnswer {
    /// Name of the region, or of a part of one.
    pub region: String,
    pub state: RegionState,
    #[serde(flatten)]
    pub shard: Option<RegionShard>,
}

type RegionPage = Paged<RegionAnswer>;

/// `active`: this node routes the topics of the region to its shard.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum RegionState {
    Opening,
    Moving,
    Active,
    Removing,
}

#[derive(Serialize, Deserialize, ToSchema)]
pub struct RegionShard {
    /// Name of the shard. It differs from the name of the region if an earlier shard of the region
    /// was removed.
    pub shard: String,
    /// Whether all nodes route the topics to the shard, and no data are left in other shards.
    pub settled: bool,
    /// Shards that had the topics before; empty for a region of the first configuration.
    pub came_from: Vec<String>,
    /// For a part of a region: first and last hash of its devices.
    #[schema(required)]
    pub hashes: Option<String>,
}

/// The regions with their own shard, in the order in which they were added.
///
/// A user of a tenant gets the regions that it sees instead, by name and without their shards.
#[utoipa::path(
    get, path = "/api/v1/regions", operation_id = "listRegions",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = RegionPage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    Lenient(parameters): Lenient,
) -> Result<Json<RegionPage>, HttpProblem> {
    page_of_regions(&api.node, caller.scope(), &parameters).map(Json)
}

fn page_of_regions(
    node: &Node,
    scope: &Scope,
    parameters: &Parameters,
) -> Result<RegionPage, HttpProblem> {
    if scope.tenant().is_some() {
        let without_shard = |name: &String| RegionAnswer {
            region: name.clone(),
            state: RegionState::Active,
            shard: None,
        };
        let names = scope.regions().names().into_iter().flatten();
        let entries = names.map(|name| (name.clone(), without_shard(name)));
        return request::page(parameters, entries.collect());
    }
    let map = node.cluster.meta.lock().map().cloned();
    let regions = map.iter().flat_map(|map| &map.regions);
    // A removed region keeps its place.
    let present = regions.enumerate().filter(|(_, region)| !region.removed);
    let entries = present.map(|(place, region)| (place, describe(node, region)));
    request::page(parameters, entries.collect())
}

/// Give a region its own shard, online.
///
/// Can be repeated. Positions, fence states and retained messages of the region move to its shard;
/// existing sessions stay in their shard until they end.
#[utoipa::path(
    put, path = "/api/v1/regions/{name}", operation_id = "addRegion",
    params(
        ("name" = String, Path,
            description = "Name of the region: a topic level other than `meta`, not beginning with \
            `$` or `default-`"),
        ("any_name" = Option<bool>, Query,
            description = "Whether the name may contain characters other than letters, digits, \
            `-`, `_` and `.`. By default they are refused as a probable typing error"),
    ),
    responses(
        (status = 200, body = RegionAnswer, description = "The region already has its own shard"),
        (status = 202, body = RegionAnswer,
            description = "The region was added; its state shows the progress"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn add(
    State(api): ApiState,
    Name(name): Name,
    Lenient(parameters): Lenient,
) -> Result<(StatusCode, Json<RegionAnswer>), HttpProblem> {
    let node = &api.node;
    let any_name = parameters.boolean("any_name")?;
    if let Some(mistake) = region_mistake(&name) {
        return Err(HttpProblem::invalid("name", mistake));
    }
    let known = node.cluster.meta.lock().region(&name).cloned();
    if known.as_ref().is_some_and(|known| known.removing) {
        return Err(HttpProblem::conflict(format!(
            "region {name} is being removed: add it again when `meridian region list` no longer shows it"
        )));
    }
    let tenant = node.cluster.agreed.accounts().tenant_of_region(&name);
    let is_of_tenant = tenant.is_some_and(|tenant| tenant.has_region(&name));
    if let Some(character) = unusual_character(&name)
        && !any_name.unwrap_or(false)
        && known.is_none()
        && !is_of_tenant
    {
        let character = character.escape_debug();
        return Err(HttpProblem::invalid(
            "name",
            format!(
                "`{name}` contains `{character}`, which may be a typing error; if the name is right, use any_name=true \
                 (`region add --any-name`)"
            ),
        ));
    }
    if !node.cluster.regions.has_room_for_shards() {
        return Err(HttpProblem::conflict(
            "the cluster has reached its maximum number of shards",
        ));
    }
    let added = node.cluster.regions.add_region(&name).await;
    let added = added.map_err(|error| HttpProblem::unavailable(error.to_string()))?;
    let region = node.cluster.meta.lock().region(&name).cloned();
    let described = match &region {
        Some(region) => describe(node, region),
        // This node's copy of the map is updated a moment later.
        None => RegionAnswer {
            region: name,
            state: RegionState::Opening,
            shard: None,
        },
    };
    let status = if added {
        StatusCode::ACCEPTED
    } else {
        StatusCode::OK
    };
    Ok((status, Json(described)))
}

/// Remove the shard of an empty region, online.
///
/// Its topics return to the shards that had them before. The request is refused while the region
/// has devices, sessions, retained messages, or positions and alerts that a sink has not written;
/// the answer lists them.
#[utoipa::path(
    delete, path = "/api/v1/regions/{name}", operation_id = "removeRegion",
    params(("name" = String, Path, description = "Name of the region")),
    responses(
        (status = 202, body = RegionAnswer,
            description = "The shard is empty and accepts no more data. It is removed when the \
            list of regions no longer has it"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn remove(
    State(api): ApiState,
    Name(name): Name,
) -> Result<(StatusCode, Json<RegionAnswer>), HttpProblem> {
    let removed = meridian_cluster::remove_region(&api.node.cluster.regions, &name).await;
    removed.map_err(|error| {
        let detail = error.to_string();
        match error {
            NotRemoved::Unremovable(Unremovable::Unknown(_)) => HttpProblem::not_found(detail),
            NotRemoved::Unconfirmed { .. }
            | NotRemoved::Unanswered(_)
            | NotRemoved::ShardDown { .. } => HttpProblem::unavailable(detail),
            _ => HttpProblem::conflict(detail),
        }
    })?;
    let removing = RegionAnswer {
        region: name,
        state: RegionState::Removing,
        shard: None,
    };
    Ok((StatusCode::ACCEPTED, Json(removing)))
}

/// Move half of the devices of a region's shard to a new shard, online.
///
/// A repetition has no effect while the split is running. After that, it splits the remaining half.
#[utoipa::path(
    post, path = "/api/v1/shards/{name}/split", operation_id = "splitShard",
    params(("name" = String, Path, description = "Name of the shard: a region, or a part of one")),
    responses(
        (status = 202, body = RegionAnswer,
            description = "The split has begun; the state of the new part among the regions shows \
            its progress"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn split(
    State(api): ApiState,
    Name(name): Name,
) -> Result<(StatusCode, Json<RegionAnswer>), HttpProblem> {
    let node = &api.node;
    if node.shards.named(&name).is_none() {
        return Err(HttpProblem::not_found(format!("there is no shard {name}")));
    }
    if !node.cluster.regions.has_room_for_shards() {
        return Err(HttpProblem::conflict(
            "the cluster has reached its maximum number of shards",
        ));
    }
    if !node
        .broker
        .tracking
        .geo
        .devices_share_regions(&node.cluster.regions.sharding.roots)
    {
        return Err(HttpProblem::conflict(
            "the shard cannot be split by device: geo.input has a pattern whose third level is not {device}",
        ));
    }
    let split = node.cluster.regions.split_shard(&name).await;
    match split.map_err(|error| HttpProblem::unavailable(error.to_string()))? {
        Some(part) => Ok((StatusCode::ACCEPTED, Json(describe(node, &part)))),
        None => Err(HttpProblem::conflict(format!(
            "{name} is not the shard of a region: add shards for its regions with `meridian region add`"
        ))),
    }
}

/// A region as this node sees it.
fn describe(node: &Node, region: &log::Region) -> RegionAnswer {
    let standing = node.cluster.regions.standing(&region.name);
    let state = match node.shards.map().stage(&region.name) {
        _ if region.removing => RegionState::Removing,
        Some(MoveStage::Routed) => RegionState::Active,
        Some(MoveStage::Held) => RegionState::Moving,
        _ if standing.sealed => RegionState::Moving,
        _ => RegionState::Opening,
    };
    let hashes = |part: &log::Part| format!("{:08x}-{:08x}", part.first_hash, part.last_hash);
    RegionAnswer {
        region: label_of(region).to_owned(),
        state,
        shard: Some(RegionShard {
            shard: region.name.clone(),
            settled: region.settled,
            came_from: region.sources.clone(),
            hashes: region
                .part
                .as_ref()
                .filter(|_| !is_whole(region))
                .map(hashes),
        }),
    }
}
