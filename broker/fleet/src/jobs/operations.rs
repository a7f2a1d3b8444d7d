//! Adds, lists and cancels the jobs of a scope.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::operation_error::{OperationError, OperationErrorKind};
use meridian_base::runtime;
use meridian_cluster::table::TableError;
use meridian_core::shards::CommandRefusal;
use meridian_node::catch_up::{NoMetaLeader, catch_up};
use meridian_node::node::Node;
use meridian_queries::questions::QueryFailure;

use super::first_devices::{self, JobDevicesError};
use super::request::{NewJob, NewJobError};
use super::room::{self, JobRoomError};
use super::roster;
use super::round::lagging_shards;
use crate::commands::IdSuffix;
use crate::job_record::JobRecord;

/// How long a new job waits for the meta group, and for a slow shard.
const META_TIMEOUT: Duration = Duration::from_secs(5);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(20);
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Why a job was not found, added or cancelled.
#[derive(Debug, thiserror::Error)]
pub enum JobError {
    #[error("there is no job {id}")]
    Unknown { id: String },
    #[error("job {id} has ended already")]
    Ended { id: String },
    #[error(transparent)]
    Request(#[from] NewJobError),
    #[error(transparent)]
    Devices(#[from] JobDevicesError),
    #[error(transparent)]
    Room(#[from] JobRoomError),
    #[error(transparent)]
    NoLeader(#[from] NoMetaLeader),
    #[error(transparent)]
    Table(#[from] TableError),
    #[error(
        "this node lacks the newest positions of shard {shard}, so no job was added: try again"
    )]
    Lagging { shard: String },
    #[error(
        "it is unknown whether job {id} was added ({source}): look for it before you repeat it"
    )]
    MayBeAdded { id: String, source: CommandRefusal },
    #[error("job {id} may still run ({source}): try again")]
    MayStillRun { id: String, source: CommandRefusal },
}

impl OperationError for JobError {
    fn kind(&self) -> OperationErrorKind {
        match self {
            Self::Unknown { .. } => OperationErrorKind::NotFound,
            Self::Ended { .. } | Self::Room(_) => OperationErrorKind::Conflict,
            Self::Request(error) => error.kind(),
            Self::Devices(error) => error.kind(),
            Self::Table(error) => error.kind(),
            Self::NoLeader(_)
            | Self::Lagging { .. }
            | Self::MayBeAdded { .. }
            | Self::MayStillRun { .. } => OperationErrorKind::Unavailable,
        }
    }

    fn field(&self) -> Option<&str> {
        match self {
            Self::Request(error) => error.field(),
            Self::Devices(error) => error.field(),
            _ => None,
        }
    }
}

/// The jobs, oldest first.
pub fn list(node: &Node, scope: &Scope) -> Vec<Arc<JobRecord>> {
    node.table(scope).list()
}

pub fn get(node: &Node, scope: &Scope, id: &str) -> Result<Arc<JobRecord>, JobError> {
    let job = node.table(scope).get(id);
    job.ok_or_else(|| JobError::Unknown { id: id.to_owned() })
}

/// A job that has passed all checks, and is not stored yet.
struct PlannedJob {
    job: JobRecord,
    /// The keys of its first devices.
    devices: Vec<String>,
    /// The ids of the ended jobs that must make room for it.
    displaced: Vec<String>,
}

async fn plan(
    node: &Node,
    scope: &Scope,
    new: NewJob,
    suffix: IdSuffix,
) -> Result<PlannedJob, JobError> {
    let now_ms = node.broker.dispatch.clocks.message_ms();
    let job = new.record(scope, node.broker.auth.cluster(), now_ms, suffix)?;
    runtime::retry_until(runtime::now() + META_TIMEOUT, RETRY_DELAY, || {
        catch_up(node)
    })
    .await?;
    for lagging in lagging_shards(node, |shard| job.concerns(node, shard), CATCH_UP_TIMEOUT).await {
        let shard = lagging.name.clone();
        if !lagging.is_down() {
            return Err(JobError::Lagging { shard });
        }
        if job.needs_at_start(node, lagging) {
            return Err(JobDevicesError::Query(QueryFailure::Missing { shard }).into());
        }
    }
    let devices = match &new.devices {
        Some(names) => first_devices::listed(node, &job, names).await?,
        None => first_devices::in_target(node, &job).await?,
    };
    let displaced = room::displaced(room::sizes(node), job.tenant.as_deref(), devices.len())?;
    Ok(PlannedJob {
        job,
        devices,
        displaced,
    })
}

/// The number of devices with which [`add`] would begin the job now. It has the same errors.
pub async fn count_devices(node: &Node, scope: &Scope, new: NewJob) -> Result<usize, JobError> {
    Ok(plan(node, scope, new, IdSuffix(0)).await?.devices.len())
}

/// Adds a job. A fence in its target has its whole id.
pub async fn add(
    node: &Node,
    scope: &Scope,
    new: NewJob,
    suffix: IdSuffix,
) -> Result<Arc<JobRecord>, JobError> {
    let PlannedJob {
        job,
        devices,
        displaced,
    } = plan(node, scope, new, suffix).await?;
    let all = node.table::<JobRecord>(Scope::cluster());
    for id in displaced {
        all.remove(&id).await?;
    }
    let id = job.id.clone();
    // The job comes last, so that it never runs with only some of its devices.
    roster::create(node, &id, &devices).await?;
    match node.table(scope).insert_new(&id, job).await {
        Err(TableError::Refused { source, .. }) => Err(JobError::MayBeAdded { id, source }),
        added => Ok(added?),
    }
}

/// Cancels a job. A repeated call succeeds, and keeps the time of the first one.
pub async fn cancel(node: &Node, scope: &Scope, id: &str) -> Result<Arc<JobRecord>, JobError> {
    catch_up(node).await?;
    let cancelled = |job: &JobRecord| {
        job.is_running().then(|| JobRecord {
            cancelled_ts: Some(wall_ms()),
            ..job.clone()
        })
    };
    let id = id.to_owned();
    match node.table(scope).update(&id, cancelled).await {
        Ok(Some(job)) if job.cancelled_ts.is_some() => Ok(job),
        Ok(Some(_)) => Err(JobError::Ended { id }),
        Ok(None) => Err(JobError::Unknown { id }),
        Err(TableError::Refused { source, .. }) => Err(JobError::MayStillRun { id, source }),
        Err(error) => Err(error.into()),
    }
}
