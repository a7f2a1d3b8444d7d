//! `GET audit`: the last changes that were made through the API, on all nodes.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use meridian_auth::Scope;
use meridian_base::audit::Entry;
use meridian_cluster::stored_audit;
use meridian_core::call::AuditCall;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::TenantAudit;
use serde::Serialize;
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
    data: Vec<Entry>,
    meta: AuditMeta,
}

#[derive(Serialize, ToSchema)]
struct AuditMeta {
    /// Always null: the list has one page.
    #[schema(required)]
    cursor: Option<String>,
    /// Nodes that did not answer. Their newest entries can be missing.
    #[schema(value_type = Vec<u64>)]
    missing: Vec<NodeId>,
}

/// The last changes that were made through this API, on all nodes, newest first.
///
/// The cluster keeps 10,000 changes of the provider and 1,000 of each tenant. Refused calls and
/// published messages do not count among these. A tenant gets the changes of its own users, and a
/// caller with regions those that concern no other region.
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
    let peers = &node.broker.dispatch.peers;
    let tenant = scope.tenant().map(|tenant| &*tenant.name);
    let asked_limit = u32::try_from(limit).unwrap_or(u32::MAX);
    // The other nodes have entries that wait to be stored, and those of release 0.3 store none.
    let answers = match tenant {
        Some(tenant) => {
            let call = TenantAudit {
                tenant: tenant.to_owned(),
                limit: asked_limit,
            };
            peers.call_all(call, ANSWER_TIMEOUT).await
        }
        None => peers.call_all(AuditCall(asked_limit), ANSWER_TIMEOUT).await,
    };
    let has_all_regions = scope.has_all_regions();
    let is_wanted = |entry: &Entry| {
        let are_covered = |regions: &[String]| regions.iter().all(|one| scope.has_region(one));
        entry.ts >= since_ms
            && (has_all_regions || entry.regions.as_deref().is_some_and(are_covered))
    };
    let mut entries = stored_audit::newest(&node.cluster, tenant, &is_wanted, limit);
    let mut missing = Vec::new();
    for (other, answer) in answers {
        match answer {
            Ok(theirs) => entries.extend(theirs.into_iter().filter(is_wanted)),
            Err(_) => missing.push(other),
        }
    }
    AuditAnswer {
        data: stored_audit::newest_among(entries.iter().collect(), limit),
        meta: AuditMeta {
            cursor: None,
            missing,
        },
    }
}
