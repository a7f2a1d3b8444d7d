//! `GET problems`: the problems of the cluster, the worst first, each with its remedy.
//!
//! `nodes, shards, sinks, configuration ─► **problems** ─► dashboard, meridian cluster status`

mod answer;
mod find;
mod groups;
mod nodes;
#[cfg(test)]
mod tests;

pub use answer::ClusterProblem;
use answer::ClusterProblems;
use axum::Json;
use axum::extract::State;
pub use find::find_problems;
use meridian_auth::Role;
use serde_json::{Value, json};

use crate::access::caller::Caller;
use crate::{ApiState, operate};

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
pub(crate) async fn list(State(api): ApiState, caller: Caller) -> Json<ClusterProblems> {
    let mut nodes = operate::statuses(&api.node).await;
    nodes.sort_by_key(|node| node.id);
    let nodes: Vec<Value> = nodes.iter().map(|node| json!(node)).collect();
    let shards = operate::shard_answers(&api).await;
    let shards: Vec<Value> = shards.iter().map(|(_, shard)| json!(shard)).collect();
    // Lower roles may read neither the sinks nor this part of the configuration.
    let (sinks, config) = if caller.grant.role >= Role::Operator {
        let sinks = api.sinks.status().into_iter().map(|sink| json!(sink));
        (sinks.collect(), operate::shown_config(&api))
    } else {
        (Vec::new(), Value::Null)
    };
    let data = find_problems(&nodes, &shards, &sinks, &config);
    Json(ClusterProblems { data })
}
