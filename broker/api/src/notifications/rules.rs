//! Lists, saves, removes and tests the rules for alerts.

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use meridian_fleet::notifications::{AlertRule, Channel, DeliveryFailure, failures_of};
use meridian_fleet::saved::SavedSettings;
use meridian_gateways::http::HttpProblem;
use serde::Serialize;
use utoipa::ToSchema;

use super::{TestMessages, configured, saved, shown_failures};
use crate::access::caller::Caller;
use crate::http::answer::Paged;
use crate::http::request::{self, LIMIT_MAX, Name, Parameters};
use crate::http::shared_parameters::Paging;
use crate::{Api, ApiState};

/// A rule with its state.
#[derive(Serialize, ToSchema)]
pub(crate) struct SavedAlertRule {
    id: String,
    settings: AlertRule,
    /// The recipients whose last messages have failed.
    failures: Vec<DeliveryFailure>,
}

type AlertRulePage = Paged<SavedAlertRule>;

fn answer(api: &Api, caller: &Caller, rule: SavedSettings<AlertRule>) -> SavedAlertRule {
    let failures = failures_of(&api.node.cluster.meta.lock(), &rule);
    SavedAlertRule {
        failures: shown_failures(caller, failures),
        id: rule.id,
        settings: rule.settings,
    }
}

/// The rules that tell people of alerts, by id.
#[utoipa::path(
    get, path = "/api/v1/alert-rules", operation_id = "listAlertRules",
    params(Paging<LIMIT_MAX>),
    responses((status = 200, body = AlertRulePage, description = "One page")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<AlertRulePage>, HttpProblem> {
    let rules = saved::all::<AlertRule>(&api, &caller).into_iter();
    let entries = rules.map(|rule| (rule.id.clone(), answer(&api, &caller, rule)));
    request::page(&parameters, entries.collect()).map(Json)
}

/// Add or replace a rule. It applies to the alerts from now on.
#[utoipa::path(
    put, path = "/api/v1/alert-rules/{id}", operation_id = "putAlertRule",
    params(("id" = String, Path, description = "Id of the rule: letters, digits, - and _")),
    request_body = AlertRule,
    responses(
        (status = 200, body = SavedAlertRule, description = "The rule"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn put(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
    body: Body,
) -> Result<Json<SavedAlertRule>, HttpProblem> {
    let options = &configured(&api)?.options;
    let mut wanted = saved::read::<AlertRule>(&api, &caller, &id, body).await?;
    if let Some(tenant) = &wanted.tenant {
        // First, because the other checks would tell which services exist.
        refuse_services(&wanted.settings)?;
        for fence in &mut wanted.settings.fences {
            *fence = saved::fence_id(&api, tenant, fence);
        }
    }
    wanted.settings.check(options).map_err(saved::invalid)?;
    let rule = saved::put(&api, &caller, wanted).await?;
    Ok(Json(answer(&api, &caller, rule)))
}

/// A service writes to the chats of the provider, or at its cost.
fn refuse_services(rule: &AlertRule) -> Result<(), HttpProblem> {
    for (field, recipients) in [
        ("/recipients", rule.recipients.as_slice()),
        ("/escalation/recipients", rule.further_recipients()),
    ] {
        let mut channels = recipients.iter().map(|recipient| recipient.channel);
        if let Some(at) = channels.position(|channel| channel == Channel::Service) {
            let detail = "a rule of a tenant may use only the channels mail and browser";
            return Err(HttpProblem::invalid(format!("{field}/{at}"), detail));
        }
    }
    Ok(())
}

/// Remove a rule, with the alerts that wait for its next message.
#[utoipa::path(
    delete, path = "/api/v1/alert-rules/{id}", operation_id = "removeAlertRule",
    params(("id" = String, Path, description = "Id of the rule")),
    responses((status = 204, description = "The rule is removed"), (status = 404), (status = 503)),
)]
pub(crate) async fn remove(
    State(api): ApiState,
    caller: Caller,
    Name(id): Name,
) -> Result<StatusCode, HttpProblem> {
    saved::remove::<AlertRule>(&api, &caller, &id).await
}

/// Send a test message to each recipient of a rule and of its escalation, also in quiet hours.
#[utoipa::path(
    post, path = "/api/v1/alert-rules/{id}/test", operation_id = "testAlertRule",
    params(("id" = String, Path, description = "Id of the rule")),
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
    let rule = saved::find::<AlertRule>(&api, &caller, &id)?;
    let channels = configured(&api)?;
    let mut recipients = rule.settings.recipients.clone();
    for further in rule.settings.further_recipients() {
        if !recipients.contains(further) {
            recipients.push(further.clone());
        }
    }
    let sends = recipients.iter();
    let sends = sends.map(|recipient| channels.test(&api.node, &rule, recipient));
    let results = futures::future::join_all(sends).await;
    Ok(Json(TestMessages::of(
        &caller,
        recipients.into_iter().zip(results),
    )))
}
