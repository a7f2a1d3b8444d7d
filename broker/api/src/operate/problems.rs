//! `GET problems`: the problems of the cluster, the worst first, each with its remedy.
//!
//! `nodes, shards, sinks, configuration ─► **problems** ─► dashboard, meridian cluster status`

mod answer;
mod find;
mod groups;
mod nodes;
mod sinks;
#[cfg(test)]
mod tests;

pub use answer::ClusterProblem;
use answer::ClusterProblems;
use axum::Json;
use axum::extract::State;
pub use find::find_problems;
pub use sinks::SinkCondition;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::operate::node_answer::statuses;
use crate::operate::{shard_answers, shown_config};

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
    let mut nodes = statuses(&api.node).await;
    nodes.sort_by_key(|node| node.id);
    let shards = shard_answers(&api).await;
    let shards = Vec::from_iter(shards.into_iter().map(|(_, shard)| shard));
    let (sinks, warnings) = if shown_config::sees_all(caller.scope(), caller.role) {
        let sinks = api.sinks.status().into_iter().map(SinkCondition::from);
        (sinks.collect(), shown_config::warnings(&api))
    } else {
        (Vec::new(), Vec::new())
    };
    let mut data = find_problems(&nodes, &shards, &sinks);
    // Notices come last, so the order stays right.
    data.extend(
        warnings
            .iter()
            .map(|warning| nodes::unsafe_setting(api.node.id, warning)),
    );
    Json(ClusterProblems { data })
}
