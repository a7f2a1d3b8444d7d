//! `GET problems`: the problems of the cluster, the worst first, each with its remedy.
//!
//! `nodes, shards, sinks, configuration ─► **problems** ─► dashboard, meridian cluster status`

mod answer;
mod find;
mod groups;
mod nodes;
#[cfg(test)]
mod tests;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use meridian_auth::Role;
use meridian_gateways::http::Problem;
use serde_json::{Value, json};

use super::Shared;
use super::caller::Caller;
use super::operate;
pub use answer::ClusterProblem;
use answer::{ClusterProblems, items};
pub use find::find_problems;

/// The problems of the cluster, the worst first
///
/// Operators and admins also get the problems of the sinks and the unsafe settings of the called
/// node.
#[utoipa::path(
    get,
    path = "/api/v1/problems",
    operation_id = "listProblems",
    responses((status = 200, description = "All problems, the worst first.", body = ClusterProblems))
)]
pub(super) async fn list(
    State(api): Shared,
    caller: Caller,
) -> Result<Json<ClusterProblems>, Problem> {
    let entries = |page: Value| Vec::from_iter(items(&page["data"]).cloned());
    let nodes = entries(json!(
        operate::nodes(State(api.clone()), Uri::default()).await?.0
    ));
    let shards = entries(json!(
        operate::shards(State(api.clone()), Uri::default()).await?.0
    ));
    // Lower roles may read neither the sinks nor this part of the configuration.
    let (sinks, config) = if caller.grant.role >= Role::Operator {
        let sinks = api.sinks.status().into_iter().map(|sink| json!(sink));
        (sinks.collect(), &api.config)
    } else {
        (Vec::new(), &Value::Null)
    };
    let data = find_problems(&nodes, &shards, &sinks, config);
    Ok(Json(ClusterProblems { data }))
}
