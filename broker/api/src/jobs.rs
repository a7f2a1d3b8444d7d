//! The API for jobs: add, list, show and cancel.

use std::collections::BTreeSet;

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_auth::VisibleRegions;
use meridian_base::clock::wall_ms;
use meridian_cluster::table::largest_owner_first;
use meridian_fleet::commands::change;
use meridian_fleet::jobs::job::{JobCondition, JobRecord, JobState};
use meridian_fleet::jobs::progress::{self, JobDevice, JobDeviceState, JobTotals};
use meridian_fleet::jobs::roster::{self, DEVICES_MAX, ID_BYTES_MAX};
use meridian_fleet::jobs::runner::lagging_shards;
use meridian_fleet::jobs::target::{JobTarget, TargetSearch};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::catch_up::catch_up;
use meridian_node::node::Node;
use meridian_queries::device_keys::{DeviceKeyError, KeySearch};
use meridian_queries::device_states::DeviceStates;
use meridian_shard::{MetaState, facts};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::access::recording::AuditedObject;
use crate::commands::{NewCommand, check, new_id, user_of};
use crate::devices::without_internals;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::{Api, ApiState, fences};

const BODY_MAX: usize = 1 << 20;
const REGIONS_MAX: usize = 100;
/// Names of devices for which the shards are asked at a time.
const LOOKUPS_MAX: usize = 200;
/// Jobs of the provider that run at the same time.
const RUNNING_MAX: usize = 20;
/// The same for each tenant, and the devices of these jobs.
const RUNNING_OF_TENANT_MAX: usize = 5;
const DEVICES_OF_TENANT_MAX: usize = 10_000;
/// Jobs that are kept, and their devices: of the provider, and again of all tenants together. A new
/// job displaces the oldest ones that have ended.
const JOBS_MAX: usize = 100;
const ALL_DEVICES_MAX: usize = 50_000;

/// A job to add. It has either `devices` or `target`.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewJob {
    /// The last level of the topic, `cmd/REGION/DEVICE/NAME`: at most 64 bytes.
    name: String,
    /// At most 1,000 bytes.
    #[serde(default)]
    payload: String,
    /// After so many seconds, the job ends. The default is an hour, the limit 30 days.
    expires_in_s: Option<u32>,
    /// Ids of up to 10,000 devices.
    devices: Option<Vec<String>>,
    target: Option<JobTarget>,
    /// Only devices in these regions. The default is all regions that the caller sees.
    regions: Option<Vec<String>>,
    /// Devices that come into the target before the job ends count, too.
    #[serde(default)]
    include_later: bool,
    /// The command of a device waits until all of these hold.
    #[serde(default)]
    only_while: Vec<JobCondition>,
    /// The command of a device waits until the device is connected and has subscribed to it. The
    /// default is true; false is for devices behind a gateway.
    wait_for_connection: Option<bool>,
}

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

async fn shown(node: &Node, job: JobRecord) -> JobAnswer {
    let totals = progress::totals(node, &job).await;
    JobAnswer {
        state: job.state(wall_ms()),
        totals,
        job,
    }
}

fn find(meta: &MetaState, caller: &Caller, id: &str) -> Result<JobRecord, HttpProblem> {
    let job = JobRecord::get(meta.facts(), id)
        .filter(|job| job.is_seen_by(caller.tenant.as_deref(), caller.regions()));
    job.ok_or_else(|| HttpProblem::not_found(format!("there is no job {id}")))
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
    let mut jobs = JobRecord::all(&api.node);
    jobs.retain(|job| job.is_seen_by(caller.tenant.as_deref(), caller.regions()));
    let jobs = jobs.into_iter().map(|job| (job.id.clone(), job)).collect();
    let page: Paged<JobRecord> = request::page(&parameters, jobs)?;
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
    let job = find(&api.node.cluster.meta.lock(), &caller, &id)?;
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
    let job = find(&api.node.cluster.meta.lock(), &caller, &id)?;
    let mut devices = progress::devices(&api.node, &job).await;
    devices.retain(|(_, device)| state.is_none_or(|state| state == device.state));
    request::page(&parameters, devices).map(Json)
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
    let (node, now_ms) = (&*api.node, wall_ms());
    catch_up(node).await?;
    let cancelled = |meta: &MetaState| {
        let mut job = find(meta, &caller, &id)?;
        if !job.is_running() && job.cancelled_ts.is_none() {
            return Err(HttpProblem::conflict(format!("job {id} has ended already")));
        }
        job.cancelled_ts.get_or_insert(now_ms);
        Ok(job)
    };
    let key = JobRecord::key(&id);
    let plan = |meta: &MetaState| cancelled(meta).map(|job| facts::put_json(&key, &job));
    node.cluster.meta.update(plan).await.map_err(|error| {
        HttpProblem::unavailable(format!("job {id} may still run ({error}): try again"))
    })??;
    // This node's copy may lack the change for a moment.
    let job = cancelled(&node.cluster.meta.lock())?;
    Ok(Json(shown(node, job).await))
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
    body: Body,
) -> Result<(StatusCode, Extension<AuditedObject>, Json<JobAnswer>), HttpProblem> {
    let node = &*api.node;
    let mut new: NewJob = request::object(&read_body(body, BODY_MAX).await?)?;
    check_choices(&new)?;
    if let Some(fence) = new.target.as_mut().and_then(|target| target.fence.as_mut()) {
        *fence = fences::whole_id(node, caller.regions(), fence);
    }
    let listed = new.devices.take().unwrap_or_default();
    let job = record(node, &caller, new)?;
    catch_up(node).await?;
    if let Some(shard) = lagging_shards(node).await.first() {
        let problem = HttpProblem::unavailable(format!(
            "this node lacks the newest positions of shard {}, so no job was added: try again",
            shard.name
        ));
        return Err(without_internals(&caller, problem));
    }
    let devices = first_devices(&api, &job, &listed).await?;
    for id in displaced(node, job.tenant.as_deref(), devices.len())? {
        change(node, facts::delete(&JobRecord::key(&id))).await?;
    }
    // The job comes last, so that it never runs with only some of its devices.
    for (number, part) in devices.chunks(roster::PART_MAX).enumerate() {
        change(node, roster::put(&job.id, number, part)).await?;
    }
    let entry = facts::put_json(&JobRecord::key(&job.id), &job);
    node.cluster.meta.change_fact(entry).await.map_err(|error| {
        HttpProblem::unavailable(format!(
            "it is unknown whether job {} was added ({error}): look for it before you repeat it",
            job.id
        ))
    })?;
    let object = Extension(AuditedObject(job.id.clone()));
    Ok((StatusCode::CREATED, object, Json(shown(node, job).await)))
}

/// Checks that the members of a request fit together.
fn check_choices(new: &NewJob) -> Result<(), HttpProblem> {
    let has = |condition: JobCondition| new.only_while.contains(&condition);
    let (field, detail) = match (&new.devices, &new.target) {
        _ if new.only_while.len() > 2 || has(JobCondition::Parked) && has(JobCondition::Moving) => {
            (
                "/only_while",
                "may have inside, and one of parked and moving",
            )
        }
        (None, Some(target)) => return Ok(target.check()?),
        (Some(_), Some(_)) | (None, None) => ("/target", "use either devices or target"),
        (Some(devices), None) if devices.is_empty() => ("/devices", "is empty"),
        (Some(_), None) if new.include_later => ("/include_later", "requires target"),
        (Some(_), None) if has(JobCondition::Inside) => ("/only_while", "inside requires target"),
        (Some(_), None) => return Ok(()),
    };
    Err(HttpProblem::invalid(field, detail))
}

fn record(node: &Node, caller: &Caller, new: NewJob) -> Result<JobRecord, HttpProblem> {
    let command = NewCommand {
        name: new.name,
        payload: new.payload,
        expires_in_s: new.expires_in_s,
    };
    let expiry_s = check(&command)?;
    let is_name = |region: &String| (1..=ID_BYTES_MAX).contains(&region.len());
    let regions = match new.regions {
        None => caller.regions().clone(),
        Some(names) if (1..=REGIONS_MAX).contains(&names.len()) && names.iter().all(is_name) => {
            VisibleRegions::only(names)
        }
        Some(_) => {
            let detail = format!("must have 1 to {REGIONS_MAX} names of regions");
            return Err(HttpProblem::invalid("/regions", detail));
        }
    };
    let created_ts = node.broker.dispatch.clocks.message_ms();
    let job = JobRecord {
        id: new_id(created_ts)?,
        name: command.name,
        payload: command.payload,
        by: user_of(caller),
        tenant: caller.tenant.as_ref().map(|tenant| tenant.name.to_string()),
        regions,
        target: new.target,
        include_later: new.include_later,
        only_while: new.only_while,
        wait_for_connection: new.wait_for_connection.unwrap_or(true),
        created_ts,
        expires_ts: created_ts + 1000 * i64::from(expiry_s),
        completed_ts: None,
        cancelled_ts: None,
    };
    if !job.is_seen_by(caller.tenant.as_deref(), caller.regions()) {
        return Err(HttpProblem::forbidden("may have only regions that you see").at("/regions"));
    }
    Ok(job)
}

/// The keys of the listed devices, or of those that are in the target now.
async fn first_devices(
    api: &Api,
    job: &JobRecord,
    listed: &[String],
) -> Result<Vec<String>, HttpProblem> {
    let too_many = |field: &str| {
        let detail = format!("has more than {DEVICES_MAX} devices: divide it among several jobs");
        HttpProblem::invalid(field, detail)
    };
    if let Some(target) = &job.target {
        if let Some(id) = &target.fence {
            let checked = fences::check_parameter(api, &job.regions, id);
            checked.map_err(|problem| problem.at("/target/fence"))?;
        }
        let search = TargetSearch::new(&api.node, target, &job.regions)
            .ok_or_else(|| HttpProblem::not_found("the fence was removed").at("/target/fence"))?;
        let has_short_id = |key: &str| key.len() <= ID_BYTES_MAX;
        let is_any = |_: &str, _: &DeviceStates| true;
        let found = search.find(DEVICES_MAX + 1, has_short_id, is_any).await?;
        return match found.len() {
            0..=DEVICES_MAX => Ok(found),
            _ => Err(too_many("/target")),
        };
    }
    if listed.len() > DEVICES_MAX {
        return Err(too_many("/devices"));
    }
    listed_keys(&api.node, &job.regions, listed).await
}

/// The keys of the devices with these names in `regions`, sorted.
async fn listed_keys(
    node: &Node,
    regions: &VisibleRegions,
    listed: &[String],
) -> Result<Vec<String>, HttpProblem> {
    let search = KeySearch::new(node, regions, None).await?;
    let (mut keys, mut states) = (BTreeSet::new(), DeviceStates::default());
    for (at, device) in listed.iter().enumerate() {
        if at.is_multiple_of(LOOKUPS_MAX) {
            let mut possible = Vec::new();
            for name in listed[at..].iter().take(LOOKUPS_MAX) {
                possible.extend(search.possible(name));
            }
            states = DeviceStates::read(node, &possible).await?;
        }
        let field = || format!("/devices/{at}");
        let found = search.key(device, &states).and_then(|key| {
            let view = states.view(&key).filter(|view| regions.has(&view.region));
            view.map(|_| key)
                .ok_or_else(|| DeviceKeyError::Unknown(device.clone()))
        });
        let key = found.map_err(|error| match error {
            DeviceKeyError::Unknown(_) => HttpProblem::from(error).at(field()),
            DeviceKeyError::InSeveralRegions { .. } => {
                HttpProblem::invalid(field(), "exists in several regions: name one in regions")
            }
        })?;
        if key.len() > ID_BYTES_MAX {
            let detail = format!("has more than {ID_BYTES_MAX} bytes: send it a single command");
            return Err(HttpProblem::invalid(field(), detail));
        }
        keys.insert(key);
        tokio::task::coop::consume_budget().await;
    }
    Ok(keys.into_iter().collect())
}

/// The ids of the jobs that a new one of this tenant with so many devices displaces. Nodes that add
/// jobs at the same time can exceed a limit.
fn displaced(
    node: &Node,
    tenant: Option<&str>,
    new_devices: usize,
) -> Result<Vec<String>, HttpProblem> {
    let with_count = |job: JobRecord| (roster::devices(node, &job.id).len(), job);
    let mut jobs = JobRecord::all(node);
    jobs.retain(|job| job.tenant.is_some() == tenant.is_some());
    let jobs: Vec<(usize, JobRecord)> = jobs.into_iter().map(with_count).collect();
    let jobs = largest_owner_first(jobs, |(_, job)| job.tenant.clone());
    let all_devices: usize = jobs.iter().map(|(count, _)| count).sum();
    let (mut ids, mut devices) = (Vec::new(), new_devices + all_devices);
    let (mut own_jobs, mut own_devices) = (0, new_devices);
    for (count, job) in &jobs {
        let is_full = jobs.len() - ids.len() >= JOBS_MAX || devices > ALL_DEVICES_MAX;
        if job.is_running() {
            if job.tenant.as_deref() == tenant {
                (own_jobs, own_devices) = (own_jobs + 1, own_devices + count);
            }
        } else if is_full {
            ids.push(job.id.clone());
            devices -= count;
        }
    }
    let (jobs_max, devices_max) = match tenant {
        Some(_) => (RUNNING_OF_TENANT_MAX, DEVICES_OF_TENANT_MAX),
        None => (RUNNING_MAX, ALL_DEVICES_MAX),
    };
    if own_jobs >= jobs_max || own_devices > devices_max {
        return Err(HttpProblem::conflict(format!(
            "at most {jobs_max} jobs with {devices_max} devices may run at once: cancel a job, or \
             wait for its end"
        )));
    }
    if jobs.len() - ids.len() >= JOBS_MAX || devices > ALL_DEVICES_MAX {
        let detail = "the cluster has no room for another running job: try again later";
        return Err(HttpProblem::conflict(detail));
    }
    Ok(ids)
}
