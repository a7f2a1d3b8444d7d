//! The API for jobs: try, add, list, show and cancel.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_base::clock::wall_ms;
use meridian_fleet::commands::IdSuffix;
use meridian_fleet::jobs::progress::{self, JobDevice, JobDeviceState, JobTotals};
use meridian_fleet::jobs::{self, JobRecord, JobState, NewJob};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::node::Node;
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::{ApiState, fences};

const BODY_MAX: usize = 1 << 20;

/// A job with its state and its totals.
#[derive(Serialize, ToSchema)]
#[schema(as = Job)]
pub(crate) struct JobAnswer {
    state: JobState,
    totals: JobTotals,
    #[serde(flatten)]
    job: JobRecord,
}

type JobPage = Paged<JobAnswer>;
type JobDevicePage = Paged<JobDevice>;

async fn shown(node: &Node, job: Arc<JobRecord>) -> JobAnswer {
    let totals = progress::totals(node, &job).await;
    JobAnswer {
        state: job.state(wall_ms()),
        totals,
        job: Arc::unwrap_or_clone(job),
    }
}

/// The jobs with their totals, oldest first.
#[utoipa::path(
    get, path = "/api/v1/jobs", operation_id = "listJobs",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = JobPage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<JobPage>, HttpProblem> {
    let jobs = jobs::list(&api.node, caller.scope());
    let jobs = jobs.into_iter().map(|job| (job.id.clone(), job)).collect();
    let page: Paged<Arc<JobRecord>> = request::page(&parameters, jobs)?;
    let mut data = Vec::new();
    for job in page.data {
        data.push(shown(&api.node, job).await);
    }
    Ok(Json(Paged::new(data, page.meta.cursor)))
}

/// One job with its totals.
#[utoipa::path(
    get, path = "/api/v1/jobs/{id}", operation_id = "getJob",
    params(("id" = String, Path, description = "Id of the job")),
    responses((status = 200, body = JobAnswer, description = "The job"), (status = 404)),
)]
pub(crate) async fn get(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<Json<JobAnswer>, HttpProblem> {
    let job = jobs::get(&api.node, caller.scope(), &id)?;
    Ok(Json(shown(&api.node, job).await))
}

/// The devices of a job with their states and answers, by id.
#[utoipa::path(
    get, path = "/api/v1/jobs/{id}/devices", operation_id = "listJobDevices",
    params(
        ("id" = String, Path, description = "Id of the job"),
        ("state" = Option<JobDeviceState>, Query, description = "Only devices in this state"),
        Paging<LIMIT_MAX>,
    ),
    responses((status = 200, body = JobDevicePage, description = "One page"), (status = 404)),
)]
pub(crate) async fn list_devices(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
    parameters: Parameters,
) -> Result<Json<JobDevicePage>, HttpProblem> {
    let state: Option<JobDeviceState> = serde_json::from_value(parameters.get("state").into())
        .map_err(|error| HttpProblem::invalid("state", error.to_string()))?;
    let job = jobs::get(&api.node, caller.scope(), &id)?;
    let mut devices = progress::devices(&api.node, &job).await;
    devices.retain(|(_, device)| state.is_none_or(|state| state == device.state));
    let mut page: JobDevicePage = request::page(&parameters, devices)?;
    progress::add_details(&api.node, caller.scope(), &job, &mut page.data).await;
    Ok(Json(page))
}

/// Cancel a job. Commands that it has sent already are not called back.
#[utoipa::path(
    post, path = "/api/v1/jobs/{id}/cancel", operation_id = "cancelJob",
    params(("id" = String, Path, description = "Id of the job")),
    responses(
        (status = 200, body = JobAnswer, description = "The job is cancelled"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn cancel(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<Json<JobAnswer>, HttpProblem> {
    let job = jobs::cancel(&api.node, caller.scope(), &id).await?;
    Ok(Json(shown(&api.node, job).await))
}

/// Add a job: one command to a list of devices, to a group, or to the devices in an area.
#[utoipa::path(
    post, path = "/api/v1/jobs", operation_id = "addJob",
    request_body = NewJob,
    responses(
        (status = 201, body = JobAnswer, description = "The job is stored"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn add(
    State(api): ApiState,
    caller: Caller,
    // With `dry_run`, as other routes have it, the client expects no job.
    _refuses_all: Parameters,
    body: Body,
) -> Result<(StatusCode, Extension<AuditedObject>, Json<JobAnswer>), HttpProblem> {
    let node = &*api.node;
    let new = read_job(node, &caller, body).await?;
    let job = jobs::add(node, caller.scope(), new, IdSuffix::random()).await?;
    let object = Extension(AuditedObject(job.id.clone()));
    Ok((StatusCode::CREATED, object, Json(shown(node, job).await)))
}

/// The result of a job that was only tried.
#[derive(Serialize, ToSchema)]
pub(crate) struct JobTrial {
    /// The number of devices with which the job would begin now.
    devices: usize,
}

// It has a path of its own, because release 0.3 would ignore a parameter and add the job.
/// Check a job and count its devices, without adding it.
#[utoipa::path(
    post, path = "/api/v1/jobs/preview", operation_id = "previewJob",
    request_body = NewJob,
    responses(
        (status = 200, body = JobTrial, description = "The job could be added"),
        (status = 404), (status = 409), (status = 503),
    ),
)]
pub(crate) async fn preview(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<Json<JobTrial>, HttpProblem> {
    let new = read_job(&api.node, &caller, body).await?;
    let devices = jobs::count_devices(&api.node, caller.scope(), new).await?;
    Ok(Json(JobTrial { devices }))
}

async fn read_job(node: &Node, caller: &Caller, body: Body) -> Result<NewJob, HttpProblem> {
    let mut new: NewJob = request::object(&read_body(body, BODY_MAX).await?)?;
    if let Some(fence) = new.target.as_mut().and_then(|target| target.fence.as_mut()) {
        *fence = fences::whole_id(node, caller.scope(), fence);
    }
    Ok(new)
}
