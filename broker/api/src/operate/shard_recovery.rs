//! The API that continues a shard without a majority: first the possible loss, then the recovery.
//!
//! A backup may take hours to read, so the recovery runs in the background. The called node reports
//! it as a problem while it runs, and after it has failed.

use std::sync::Arc;
use std::time::Duration;

use axum::Json;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use meridian_backup::{ShardBackup, ShardRestoreError};
use meridian_base::problems::Remedy;
use meridian_base::runtime;
use meridian_cluster::{ShardRecovery, ShardRecoveryError, recovery_folder};
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_raft::{OpenError, Restoration};
use serde::{Deserialize, Serialize};
use tokio::sync::OwnedMutexGuard;
use utoipa::ToSchema;

use crate::http::request::Parameters;
use crate::{Api, ApiState};

/// Code of the problem that this node recovers a shard.
pub const RECOVERY_RUNS: &str = "shard_recovery_runs";
/// Code of the problem that its last recovery has failed.
pub const RECOVERY_FAILED: &str = "shard_recovery_failed";
/// The value of `source` for the newest backup.
const BACKUP: &str = "backup";
/// Interval between two checks whether a failed recovery still matters.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The data with which a shard would continue.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct ShardRecoveryPlan {
    /// The number of the node with the best replica, or `backup`.
    pub source: String,
    /// The name of the backup, if that is the source.
    #[schema(required)]
    pub backup: Option<String>,
    /// The source has the changes until this time, epoch milliseconds. Later ones may be lost.
    pub complete_until: i64,
    /// Events of which other nodes have heard, and which the replica has not applied.
    pub lacking_events: u64,
    /// Past days of the history that the replica has not copied yet.
    pub lacking_days: u64,
    /// Faults of the backups, in English.
    pub warnings: Vec<String>,
    /// The members that do not answer. Newer data on their disks are deleted when they return.
    #[schema(value_type = Vec<u64>)]
    pub absent_nodes: Vec<NodeId>,
}

#[derive(Debug, thiserror::Error)]
enum RecoveryFailure {
    #[error(transparent)]
    Folder(#[from] OpenError),
    #[error(transparent)]
    Backup(#[from] ShardRestoreError),
    #[error(transparent)]
    Cluster(#[from] ShardRecoveryError),
}

/// The data with which a shard without a majority would continue. Changes nothing.
#[utoipa::path(
    get, path = "/api/v1/shards/{name}/recovery", operation_id = "planShardRecovery",
    params(
        ("name" = String, Path, description = "Name of the shard"),
        ("from_backup" = Option<bool>, Query,
            description = "Whether to take the backup although a replica is left. Default false"),
    ),
    responses(
        (status = 200, body = ShardRecoveryPlan, description = "The source and the possible loss"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn plan(
    State(api): ApiState,
    Path(name): Path<String>,
    parameters: Parameters,
) -> Result<Json<ShardRecoveryPlan>, HttpProblem> {
    let from_backup = parameters.boolean("from_backup")?.unwrap_or(false);
    Ok(Json(find_source(&api, &name, from_backup).await?.0))
}

/// Continue a shard without a majority. Acknowledged messages may be lost.
#[utoipa::path(
    post, path = "/api/v1/shards/{name}/recovery", operation_id = "recoverShard",
    params(
        ("name" = String, Path, description = "Name of the shard"),
        ("source" = String, Query, description = "`source` of the plan whose loss you accept"),
    ),
    responses(
        (status = 202, description = "The recovery has begun. The called node has the problem \
            `shard_recovery_runs` until it ends, and `shard_recovery_failed` after a failure"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn recover(
    State(api): ApiState,
    Path(name): Path<String>,
    parameters: Parameters,
) -> Result<StatusCode, HttpProblem> {
    let (node, accepted) = (&api.node, parameters.get("source"));
    let Ok(turn) = Arc::clone(&node.cluster.recovery_turn).try_lock_owned() else {
        return Err(HttpProblem::conflict(
            "this node is recovering a shard: wait until `meridian cluster status` no longer says so",
        ));
    };
    let (found, backup) = find_source(&api, &name, accepted == Some(BACKUP)).await?;
    if accepted != Some(found.source.as_str()) {
        return Err(HttpProblem::conflict(format!(
            "the plan for {name} has source={}; nothing was changed. Look at its possible loss, \
             and try again",
            found.source
        )));
    }
    let problems = &node.cluster.problems;
    problems.resolve(RECOVERY_FAILED, "");
    let (reason, next_step) = (format!("it is recovering {name}"), "keep it running");
    problems.report(RECOVERY_RUNS, "", reason, next_step.to_owned());
    node.spawn(run_and_report(Arc::clone(node), name, backup, turn));
    Ok(StatusCode::ACCEPTED)
}

fn recovery<'a>(node: &'a Node, shard: &'a str) -> ShardRecovery<'a> {
    ShardRecovery {
        regions: &node.cluster.regions,
        others: &node.cluster.others,
        shard,
    }
}

async fn find_source(
    api: &Api,
    shard: &str,
    from_backup: bool,
) -> Result<(ShardRecoveryPlan, Option<ShardBackup>), HttpProblem> {
    let survey = recovery(&api.node, shard).survey().await?;
    if let Some((node, replica)) = survey.best().filter(|_| !from_backup) {
        let found = ShardRecoveryPlan {
            source: node.to_string(),
            backup: None,
            complete_until: replica.changed_ms,
            lacking_events: survey.events_end().saturating_sub(replica.events_end),
            lacking_days: replica.lacking_days,
            warnings: Vec::new(),
            absent_nodes: survey.absent.clone(),
        };
        return Ok((found, None));
    }
    let Some(schedule) = &api.schedule else {
        return Err(HttpProblem::conflict(format!(
            "{shard} would continue from a backup, but this node has no [backup] section: start a \
             node with a replica of the shard, or name the folder of the backups there"
        )));
    };
    let backup = schedule.newest_state_of(&api.node, shard).await?;
    let found = ShardRecoveryPlan {
        source: BACKUP.to_owned(),
        backup: Some(backup.name.clone()),
        complete_until: backup.taken_ms,
        lacking_events: 0,
        lacking_days: 0,
        warnings: backup.warnings.clone(),
        absent_nodes: survey.absent,
    };
    Ok((found, Some(backup)))
}

async fn run_and_report(
    node: Arc<Node>,
    shard: String,
    backup: Option<ShardBackup>,
    turn: OwnedMutexGuard<()>,
) {
    let problems = &node.cluster.problems;
    let Err(error) = run(&node, &shard, backup).await else {
        return problems.resolve(RECOVERY_RUNS, "");
    };
    let reason = format!("it could not recover {shard}: {error}");
    let next_step = format!("remove the cause, and run `meridian shard recover {shard}` again");
    problems.report(RECOVERY_FAILED, "", reason, next_step);
    problems.resolve(RECOVERY_RUNS, "");
    drop(turn);
    // The lost nodes may return, or another node may recover the shard.
    let is_failure = |remedy: &Remedy| remedy.code == RECOVERY_FAILED;
    while problems.remedies().iter().any(is_failure) {
        runtime::sleep(POLL_INTERVAL).await;
        if let Err(ShardRecoveryError::HasMajority(_)) = recovery(&node, &shard).survey().await {
            problems.resolve(RECOVERY_FAILED, "");
        }
    }
}

async fn run(node: &Node, shard: &str, backup: Option<ShardBackup>) -> Result<(), RecoveryFailure> {
    let Some(backup) = backup else {
        return Ok(recovery(node, shard).run(None).await?);
    };
    let folder = recovery_folder(&node.cluster.data_dir);
    let read = runtime::blocking(move || {
        // For a moment, the shard is in this folder, in a snapshot, and in the store of the node.
        let restoration = Restoration::begin(&folder, 3 * backup.bytes)?;
        let reached_ms = backup.restore(&restoration)?;
        Ok::<_, RecoveryFailure>((restoration, reached_ms))
    });
    let (restoration, reached_ms) = read.await?;
    let until = meridian_backup::time_text(reached_ms);
    tracing::info!(shard, until, "Read a shard from the backup");
    let recovered = recovery(node, shard).run(Some(restoration.storage())).await;
    // This empties the folder.
    runtime::blocking(move || drop(restoration)).await;
    Ok(recovered?)
}
