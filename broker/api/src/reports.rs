//! Lists, saves, removes and tests the schedules of reports by mail.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use meridian_base::clock::wall_ms;
use meridian_fleet::notifications::{DeliveryFailure, RuleRecipient};
use meridian_fleet::reports::schedule::ReportSchedule;
use meridian_fleet::reports::sender::{SentReports, compose, send};
use meridian_fleet::saved::SavedSettings;
use meridian_gateways::http::HttpProblem;
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::notifications::{TestMessages, configured, saved, shown_failures};
use crate::{Api, ApiState};

/// A schedule with its state.
#[derive(Serialize, ToSchema)]
pub(crate) struct SavedReportSchedule {
    id: String,
    settings: ReportSchedule,
    /// The recipients whose last mails have failed.
    failures: Vec<DeliveryFailure>,
}

type ReportSchedulePage = Paged<SavedReportSchedule>;

fn answer(
    api: &Api,
    caller: &Caller,
    schedule: SavedSettings<ReportSchedule>,
) -> SavedReportSchedule {
    let failures = SentReports::of(&api.node.cluster.meta.lock(), &schedule).failures();
    SavedReportSchedule {
        failures: shown_failures(caller, failures),
        id: schedule.id,
        settings: schedule.settings,
    }
}

/// The schedules of reports by mail, by id.
#[utoipa::path(
    get, path = "/api/v1/report-schedules", operation_id = "listReportSchedules",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = ReportSchedulePage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<ReportSchedulePage>, HttpProblem> {
    let all = saved::all::<ReportSchedule>(&api, &caller).into_iter();
    let entries = all.map(|schedule| (schedule.id.clone(), answer(&api, &caller, schedule)));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Add or replace the schedule of a report. Its first mail is the next one that becomes due.
#[utoipa::path(
    put, path = "/api/v1/report-schedules/{id}", operation_id = "putReportSchedule",
    params(("id" = String, Path, description = "Id of the schedule: letters, digits, - and _")),
    request_body = ReportSchedule,
    responses(
        (status = 200, body = SavedReportSchedule, description = "The schedule"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn put(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
    body: Body,
) -> Result<Json<SavedReportSchedule>, HttpProblem> {
    let options = &configured(&api)?.options;
    let mut wanted = saved::read::<ReportSchedule>(&api, &caller, &id, body).await?;
    wanted.settings.check(options).map_err(saved::invalid)?;
    if let Some(tenant) = &wanted.tenant
        && !wanted.settings.fence.is_empty()
    {
        wanted.settings.fence = saved::fence_id(&api, tenant, &wanted.settings.fence);
    }
    let schedule = saved::put(&api, &caller, wanted).await?;
    Ok(Json(answer(&api, &caller, schedule)))
}

/// Remove the schedule of a report.
#[utoipa::path(
    delete, path = "/api/v1/report-schedules/{id}", operation_id = "removeReportSchedule",
    params(("id" = String, Path, description = "Id of the schedule")),
    responses(
        (status = 204, description = "The schedule is removed"), (status = 404), (status = 503),
    ),
)]
pub(crate) async fn remove(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<StatusCode, HttpProblem> {
    saved::remove::<ReportSchedule>(&api, &caller, &id).await
}

/// Send the report of the last whole day or week now. The scheduled mails stay as they are.
#[utoipa::path(
    post, path = "/api/v1/report-schedules/{id}/test", operation_id = "testReportSchedule",
    params(("id" = String, Path, description = "Id of the schedule")),
    responses(
        (status = 200, body = TestMessages, description = "The result for each recipient"),
        (status = 404), (status = 409),
    ),
)]
pub(crate) async fn test(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<Json<TestMessages>, HttpProblem> {
    let schedule = saved::find::<ReportSchedule>(&api, &caller, &id)?.settings;
    let channels = configured(&api)?;
    let mail = match schedule.period(wall_ms(), 0) {
        Some(period) => compose(&api.node, &schedule, period).await,
        None => Err("the clock of the node shows no valid date".to_owned()),
    };
    let addresses = schedule.recipients.iter();
    let sends = addresses.clone().map(|to| send(channels, &mail, to));
    let results = futures::future::join_all(sends).await;
    let recipients = addresses.map(|to| RuleRecipient::by_mail(to));
    Ok(Json(TestMessages::of(&caller, recipients.zip(results))))
}
