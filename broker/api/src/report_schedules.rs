//! Lists, saves, removes and tests the schedules of reports by mail.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use meridian_fleet::notifications::DeliveryFailure;
use meridian_fleet::reports::{ReportSchedule, save_schedule, schedule_failures, test_schedule};
use meridian_fleet::saved::{self, SavedSettings};
use meridian_gateways::http::{HttpProblem, read_body};
use serde::Serialize;
use utoipa::ToSchema;

use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::notifications::{SETTINGS_BYTES_MAX, TestMessages, admit_test, configured};
use crate::{Api, ApiState};

/// A schedule with its state.
#[derive(Serialize, ToSchema)]
pub(crate) struct SavedReportSchedule {
    id: String,
    settings: ReportSchedule,
    /// The user that saved it last, also after the removal of that user; null if it is unknown.
    #[schema(required)]
    by: Option<String>,
    /// The recipients whose last mails have failed.
    failures: Vec<DeliveryFailure>,
}

type ReportSchedulePage = Paged<SavedReportSchedule>;

fn answer(
    api: &Api,
    caller: &Caller,
    schedule: &SavedSettings<ReportSchedule>,
) -> SavedReportSchedule {
    SavedReportSchedule {
        id: schedule.id().to_owned(),
        settings: schedule.settings().clone(),
        by: schedule.by.clone(),
        failures: schedule_failures(&api.node, caller.scope(), schedule),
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
    let all = saved::list::<ReportSchedule>(&api.node, caller.scope()).into_iter();
    let entries = all.map(|schedule| (schedule.id().to_owned(), answer(&api, &caller, &schedule)));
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
    let settings = request::object(&read_body(body, SETTINGS_BYTES_MAX).await?)?;
    let schedule = save_schedule(&api.node, caller.scope(), options, &id, settings).await?;
    Ok(Json(answer(&api, &caller, &schedule)))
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
    saved::remove::<ReportSchedule>(&api.node, caller.scope(), &id).await?;
    Ok(StatusCode::NO_CONTENT)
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
    let schedule = saved::find::<ReportSchedule>(&api.node, caller.scope(), &id)?;
    let channels = configured(&api)?;
    admit_test(channels, &caller, schedule.settings().recipients.len())?;
    let data = test_schedule(&api.node, caller.scope(), channels, &schedule).await;
    Ok(Json(TestMessages { data }))
}
