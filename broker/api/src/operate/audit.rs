//! `GET audit`: the last changes that were made through the API, on all nodes.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use meridian_auth::Scope;
use meridian_base::audit::Entry;
use meridian_core::call::AuditCall;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::TenantAudit;
use serde::Serialize;
use serde_json::{Value, json};
use utoipa::ToSchema;

use crate::ApiState;
use crate::access::caller::Caller;
use crate::http::request::Parameters;
use crate::http::shared_parameters::LimitParameter;

/// Default number of changes in one answer.
const LIMIT: usize = 100;
/// Time limit for the answer of one node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Serialize, ToSchema)]
pub(crate) struct AuditAnswer {
    // The entries stay as the nodes have sent them.
    #[schema(value_type = Vec<Entry>)]
    data: Vec<Value>,
    meta: AuditMeta,
}

#[derive(Serialize, ToSchema)]
struct AuditMeta {
    /// Always null: the list has one page.
    #[schema(required)]
    cursor: Option<String>,
    /// Nodes that did not answer.
    #[schema(value_type = Vec<u64>)]
    missing: Vec<NodeId>,
}

/// The last changes that were made through this API, on all nodes, newest first.
///
/// Each node keeps the last 500 changes of each kind in memory, until it stops. The log has them
/// all, with the target `audit`. A tenant gets the changes of its own users, of which each node
/// keeps 200, and as many messages.
#[utoipa::path(
    get, path = "/api/v1/audit", operation_id = "listChanges",
    params(
        LimitParameter<LIMIT>,
        ("since" = Option<String>, Query,
            description = "Only changes of this time or later: epoch milliseconds or seconds, or \
            RFC 3339"),
    ),
    responses((status = 200, body = AuditAnswer, description = "The changes")),
)]
pub(crate) async fn list(
    State(api): ApiState,
    caller: Caller,
    parameters: Parameters,
) -> Result<Json<AuditAnswer>, HttpProblem> {
    let limit = parameters.limit(LIMIT)?;
    let since_ms = parameters.since()?;
    Ok(Json(
        newest_changes(&api.node, caller.scope(), since_ms, limit).await,
    ))
}

/// Collects the changes that `scope` covers from all nodes.
async fn newest_changes(node: &Node, scope: &Scope, since_ms: i64, limit: usize) -> AuditAnswer {
    let (audit, peers) = (&node.cluster.audit, &node.broker.dispatch.peers);
    let asked_limit = u32::try_from(limit).unwrap_or(u32::MAX);
    let (own, answers) = match scope.tenant() {
        Some(tenant) => {
            let call = TenantAudit {
                tenant: tenant.name.to_string(),
                limit: asked_limit,
            };
            (
                audit.newest_of(&tenant.name, limit),
                peers.call_all(call, ANSWER_TIMEOUT).await,
            )
        }
        None => (
            audit.newest(limit),
            peers.call_all(AuditCall(asked_limit), ANSWER_TIMEOUT).await,
        ),
    };
    let mut changes: Vec<Value> = own.iter().map(|entry| json!(entry)).collect();
    let mut missing = Vec::new();
    for (other, answer) in answers {
        match answer {
            Ok(theirs) => changes.extend(theirs),
            Err(_) => missing.push(other),
        }
    }
    let time_ms = |change: &Value| change["ts"].as_i64();
    changes.retain(|change| time_ms(change) >= Some(since_ms));
    changes.sort_by_key(|change| std::cmp::Reverse(time_ms(change)));
    changes.truncate(limit);
    let meta = AuditMeta {
        cursor: None,
        missing,
    };
    AuditAnswer {
        data: changes,
        meta,
    }
}
