//! `GET audit`: the last changes that were made through the API, on all nodes.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use meridian_base::audit::Entry;
use meridian_gateways::http::HttpProblem;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{TenantAudit, reply, request};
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
    let tenant = caller.tenant.as_ref().map(|tenant| &*tenant.name);
    let own = json!(match tenant {
        Some(tenant) => api.node.cluster.audit.newest_of(tenant, limit),
        None => api.node.cluster.audit.newest(limit),
    });
    let mut changes: Vec<Value> = own.as_array().cloned().unwrap_or_default();
    let peers = &api.node.broker.dispatch.peers;
    let others = peers.others();
    let asked = others.iter().map(|node| async move {
        let limit = u32::try_from(limit).unwrap_or(u32::MAX);
        let request = match tenant.map(str::to_owned) {
            Some(tenant) => request::Body::TenantAudit(TenantAudit { tenant, limit }),
            None => request::Body::Audit(limit),
        };
        let answer = match peers.ask(*node, request, ANSWER_TIMEOUT).await {
            Ok(reply::Body::Audit(text)) => serde_json::from_slice(&text).ok(),
            // An unreachable node, or one of an earlier release.
            _ => None,
        };
        answer.ok_or(*node)
    });
    let mut missing: Vec<NodeId> = Vec::new();
    for answer in futures::future::join_all(asked).await {
        match answer {
            Ok(Value::Array(theirs)) => changes.extend(theirs),
            Ok(_) => {}
            Err(node) => missing.push(node),
        }
    }
    changes.retain(|change| change["ts"].as_i64() >= Some(since_ms));
    changes.sort_by_key(|change| std::cmp::Reverse(change["ts"].as_i64()));
    changes.truncate(limit);
    let meta = AuditMeta {
        cursor: None,
        missing,
    };
    Ok(Json(AuditAnswer {
        data: changes,
        meta,
    }))
}
