//! Lists, saves, removes and tests the rules for alerts, and shows their messages.

use std::sync::Arc;

use axum::Json;
use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use meridian_fleet::notifications::{
    AlertRule, Channel, Channels, DeliveryFailure, RuleMessage, RulePreview, preview_rule,
    rule_failures, rule_messages, save_rule, test_rule,
};
use meridian_fleet::saved::{self, SavedSettings};
use meridian_gateways::http::{HttpProblem, read_body};
use serde::Serialize;
use utoipa::ToSchema;

use super::{SETTINGS_BYTES_MAX, TestMessages, admit_test, configured};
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
    /// The user that saved it last, also after the removal of that user; null if it is unknown.
    #[schema(required)]
    by: Option<String>,
    /// The recipients whose last messages have failed.
    failures: Vec<DeliveryFailure>,
}

type AlertRulePage = Paged<SavedAlertRule>;

/// Messages of rules.
#[derive(Serialize, ToSchema)]
pub(crate) struct RuleMessages {
    data: Vec<RuleMessage>,
}

fn channels_for(api: &Api, rule: &AlertRule) -> Result<Arc<Channels>, HttpProblem> {
    match rule.channels().all(|channel| channel == Channel::Page) {
        true => Ok(Arc::default()),
        false => configured(api).cloned(),
    }
}

fn answer(api: &Api, caller: &Caller, rule: &SavedSettings<AlertRule>) -> SavedAlertRule {
    SavedAlertRule {
        id: rule.id().to_owned(),
        settings: rule.settings().clone(),
        by: rule.by.clone(),
        failures: rule_failures(&api.node, caller.scope(), rule),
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
    let rules = saved::list::<AlertRule>(&api.node, caller.scope()).into_iter();
    let entries = rules.map(|rule| (rule.id().to_owned(), answer(&api, &caller, &rule)));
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
    let settings = request::object(&read_body(body, SETTINGS_BYTES_MAX).await?)?;
    let options = &channels_for(&api, &settings)?.options;
    let rule = save_rule(&api.node, caller.scope(), options, &id, settings).await?;
    Ok(Json(answer(&api, &caller, &rule)))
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
    saved::remove::<AlertRule>(&api.node, caller.scope(), &id).await?;
    Ok(StatusCode::NO_CONTENT)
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
    let rule = saved::find::<AlertRule>(&api.node, caller.scope(), &id)?;
    let channels = channels_for(&api, rule.settings())?;
    admit_test(&channels, &caller, rule.settings().channels().count())?;
    let data = test_rule(&api.node, caller.scope(), &*channels, &rule).await;
    Ok(Json(TestMessages { data }))
}

/// Count the vehicles that a rule matches, and its alerts of the last seven days.
///
/// Nothing is saved or sent. The rule needs no name and no recipients.
#[utoipa::path(
    post, path = "/api/v1/rule-preview", operation_id = "previewAlertRule",
    request_body = AlertRule,
    responses((status = 200, body = RulePreview, description = "The numbers"), (status = 503)),
)]
pub(crate) async fn preview(
    State(api): ApiState,
    caller: Caller,
    body: Body,
) -> Result<Json<RulePreview>, HttpProblem> {
    let rule = request::object(&read_body(body, SETTINGS_BYTES_MAX).await?)?;
    Ok(Json(preview_rule(&api.node, caller.scope(), rule).await?))
}

/// The last 100 messages of rules to the channel `page`, newest first.
#[utoipa::path(
    get, path = "/api/v1/rule-messages", operation_id = "listRuleMessages",
    params(("rule" = Option<String>, Query, description = "Only those of the rule with this id")),
    responses((status = 200, body = RuleMessages, description = "The messages")),
)]
pub(crate) async fn messages(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Json<RuleMessages> {
    let data = rule_messages(&api.node, caller.scope(), parameters.get("rule"));
    Json(RuleMessages { data })
}
