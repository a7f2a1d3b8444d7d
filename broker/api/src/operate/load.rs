//! `GET cluster/load`: the load of the nodes and the shards, and how the cluster could carry more.

use axum::Json;
use axum::extract::State;
use meridian_cluster::{ClusterLoad, cluster_load};
use meridian_gateways::http::HttpProblem;

use crate::ApiState;

/// The load of the nodes and the shards, and what one more node would bring.
#[utoipa::path(
    get, path = "/api/v1/cluster/load", operation_id = "getClusterLoad",
    responses(
        (status = 200, body = ClusterLoad, description = "The load of the last minute"),
        (status = 503),
    ),
)]
pub(crate) async fn show(State(api): ApiState) -> Result<Json<ClusterLoad>, HttpProblem> {
    let compute = cluster_load(&api.node.cluster).await;
    let computed = tokio::task::spawn_blocking(compute).await;
    computed.map(Json).map_err(|error| {
        HttpProblem::unavailable(format!("could not compute the load: {error}; try again"))
    })
}
