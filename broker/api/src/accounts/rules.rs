//! The routes of access rules.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use axum::{Extension, Json};
use meridian_access::{ClusterRule, RuleEffect, RuleText};
use meridian_base::runtime;
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_node::node::Node;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use super::access::AccountAccess;
use super::fields::{AccountSearch, BODY_MAX, LIMIT};
use super::plan::{AccountPlan, PlannedRule};
use super::store;
use crate::access::recording::AuditedObject;
use crate::http::answer::Paged;
use crate::http::request::{self, Name, Parameters};
use crate::http::shared_parameters::Paging;

/// Largest rule as JSON, bytes.
const RULE_BYTES_MAX: usize = 16 << 10;
/// The client ids of a binding when each of its users is put in for `%u`, bytes.
const BOUND_BYTES_MAX: usize = 256 << 10;

/// `allow` and `deny` are about topics, and `deny` wins. `bind` gives client ids to users.
#[derive(Clone, Copy, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
enum AccessEffect {
    Allow,
    Deny,
    Bind,
}

/// An access rule, with the keys of a rule in the access file.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AccessRuleBody {
    /// Without it, `allow`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    effect: Option<AccessEffect>,
    /// Names of proved users, in which `*` stands for any characters. Without it, all clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    users: Option<Vec<String>>,
    /// Client ids, with `*` and `%u`. Without it, all.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    clients: Option<Vec<String>>,
    /// Topic filters for publishing, with `%u`, `%c` and `${region}`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    publish: Option<Vec<String>>,
    /// The same for subscribing.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    subscribe: Option<Vec<String>>,
    /// The tenant to whose clients it applies. Its id then begins with `TENANT:`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub(super) tenant: Option<String>,
}

impl AccessRuleBody {
    /// Checks the rule at the pointer `field`, as one of `tenant`.
    pub(super) fn checked(
        self,
        tenant: Option<&str>,
        field: &str,
    ) -> Result<Arc<PlannedRule>, HttpProblem> {
        let text = RuleText {
            effect: match self.effect {
                None | Some(AccessEffect::Allow) => RuleEffect::Allow,
                Some(AccessEffect::Deny) => RuleEffect::Deny,
                Some(AccessEffect::Bind) => RuleEffect::Bind,
            },
            tenant: tenant.map(Into::into),
            users: self.users,
            clients: self.clients,
            publish: self.publish.unwrap_or_default(),
            subscribe: self.subscribe.unwrap_or_default(),
        };
        if serde_json::to_vec(&text).is_ok_and(|json| json.len() > RULE_BYTES_MAX) {
            let detail = format!("the rule has more than {RULE_BYTES_MAX} bytes: split it");
            return Err(HttpProblem::invalid(field, detail));
        }
        if text.effect == RuleEffect::Bind && bound_bytes(&text) > BOUND_BYTES_MAX {
            let detail = format!(
                "the client ids of all its users have more than {BOUND_BYTES_MAX} bytes: split the rule"
            );
            return Err(HttpProblem::invalid(field, detail));
        }
        if let Some(idle) = text.idle_denial() {
            return Err(HttpProblem::invalid(field, idle));
        }
        let rule = ClusterRule::new(&text).map_err(|error| HttpProblem::invalid(field, error))?;
        Ok(Arc::new(PlannedRule::of(&rule)))
    }
}

/// See [`BOUND_BYTES_MAX`].
fn bound_bytes(rule: &RuleText) -> usize {
    let users = rule.users.as_deref().unwrap_or_default();
    let user_bytes: usize = users.iter().map(String::len).sum();
    let of_id = |id: &String| match id.matches("%u").chain(id.matches("${username}")).count() {
        0 => id.len(),
        places => places * user_bytes + users.len() * id.len(),
    };
    rule.clients.iter().flatten().map(of_id).sum()
}

/// An access rule of the cluster.
#[derive(Serialize, ToSchema)]
#[schema(as = AccessRule)]
pub(crate) struct AccessRuleAnswer {
    id: String,
    #[serde(flatten)]
    rule: AccessRuleBody,
}

type AccessRulePage = Paged<AccessRuleAnswer>;

#[derive(IntoParams)]
#[into_params(parameter_in = Path)]
#[expect(dead_code, reason = "it only describes the parameter")]
struct AccessRuleInPath {
    /// Id of the rule: letters, digits, `-`, `_` and `.`, after `TENANT:` for that of a tenant.
    id: String,
}

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[expect(dead_code, reason = "it only describes the parameter")]
pub(super) struct DenyOthers {
    /// Confirms the first rule about topics, from which on clients may use only the topics that a
    /// rule allows. Without it, the answer is then 409, unless the node has `auth.acl_file`.
    deny_others: Option<bool>,
}

fn shown(id: &str, json: &str) -> AccessRuleAnswer {
    AccessRuleAnswer {
        id: id.to_owned(),
        rule: serde_json::from_str(json).expect("both types have the same members"),
    }
}

fn find(node: &Node, id: &str) -> Result<Arc<ClusterRule>, HttpProblem> {
    let rule = node.broker.access.cluster().get(id);
    rule.ok_or_else(|| HttpProblem::not_found(format!("the cluster has no access rule {id}")))
}

/// The access rules of the cluster, by id.
///
/// Those of `auth.acl_file` also count, and are not listed.
#[utoipa::path(
    get, path = "/api/v1/access-rules", operation_id = "listAccessRules",
    params(
        ("q" = Option<String>, Query, description = "Only rules that contain this text"),
        ("tenant" = Option<String>, Query, description = "Only those of this tenant"),
        Paging<LIMIT>,
    ),
    responses((status = 200, body = AccessRulePage, description = "One page")),
)]
pub(crate) async fn list(
    access: AccountAccess,
    parameters: Parameters,
) -> Result<Json<AccessRulePage>, HttpProblem> {
    let search = AccountSearch::read(&parameters)?;
    let (tenant, api) = (access.listed(&parameters)?, access.api);
    let page = runtime::blocking(move || {
        let wanted = |id: &str, rule: &ClusterRule| {
            tenant.as_ref().is_none_or(|tenant| tenant.owns_id(id))
                && (search.finds(id) || search.finds(rule.json()))
        };
        let rules = api.node.broker.access.cluster();
        let found = rules.find(&search.after, search.wanted_count(), wanted);
        let found = found.iter().map(|(id, rule)| shown(id, rule.json()));
        search.page(found.collect(), |rule: &AccessRuleAnswer| &rule.id)
    });
    Ok(Json(page.await))
}

/// One access rule of the cluster.
#[utoipa::path(
    get, path = "/api/v1/access-rules/{id}", operation_id = "getAccessRule",
    params(AccessRuleInPath),
    responses((status = 200, body = AccessRuleAnswer, description = "The rule"), (status = 404)),
)]
pub(crate) async fn get(
    access: AccountAccess,
    Name(id): Name,
) -> Result<Json<AccessRuleAnswer>, HttpProblem> {
    let id = access.id(&id);
    let rule = find(&access.api.node, &id)?;
    Ok(Json(shown(&id, rule.json())))
}

/// Add or replace an access rule.
///
/// It also applies to connected clients.
#[utoipa::path(
    put, path = "/api/v1/access-rules/{id}", operation_id = "putAccessRule",
    params(AccessRuleInPath, DenyOthers),
    request_body = AccessRuleBody,
    responses(
        (status = 200, body = AccessRuleAnswer, description = "The rule"),
        (status = 409), (status = 503),
    ),
)]
pub(crate) async fn put(
    access: AccountAccess,
    Name(id): Name,
    parameters: Parameters,
    body: Body,
) -> Result<(Extension<AuditedObject>, Json<AccessRuleAnswer>), HttpProblem> {
    let given: AccessRuleBody = request::object(&read_body(body, BODY_MAX).await?)?;
    let denies_others = parameters.boolean("deny_others")? == Some(true);
    let answer = store::change(&access, move |access| {
        let (id, tenant) = access.new_id((&id, "id"), given.tenant.as_deref())?;
        let tenant = tenant.as_ref().map(|tenant| &*tenant.name);
        let rule = given.clone().checked(tenant, "/")?;
        let object = AuditedObject(format!("{id} {}", rule.json()));
        let plan = AccountPlan {
            rules: vec![(id.clone(), Some(Arc::clone(&rule)))],
            denies_others,
            ..AccountPlan::default()
        };
        Ok((plan, (Extension(object), Json(shown(&id, rule.json())))))
    });
    answer.await
}

/// Remove an access rule.
///
/// The removal of the last one opens no topic.
#[utoipa::path(
    delete, path = "/api/v1/access-rules/{id}", operation_id = "removeAccessRule",
    params(AccessRuleInPath),
    responses((status = 204, description = "The rule was removed"), (status = 404), (status = 503)),
)]
pub(crate) async fn remove(
    access: AccountAccess,
    Name(id): Name,
) -> Result<StatusCode, HttpProblem> {
    let removed = store::change(&access, move |access| {
        let id = access.id(&id);
        find(&access.api.node, &id)?;
        let plan = AccountPlan {
            rules: vec![(id, None)],
            ..AccountPlan::default()
        };
        Ok((plan, StatusCode::NO_CONTENT))
    });
    removed.await
}
