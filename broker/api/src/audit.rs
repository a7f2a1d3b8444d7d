//! `GET audit`: the last changes that were made through the API, on all nodes.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::Uri;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{reply, request};
use serde_json::{Value, json};

use super::request::Parameters;
use super::{Shared, events};
use meridian_gateways::http::Problem;

/// Default number of changes in one answer.
const LIMIT: usize = 100;
/// Time limit for the answer of one node.
const ANSWER_MAX: Duration = Duration::from_secs(2);

/// `limit`, `since`. Newest first. `meta.missing` has the nodes that did not answer.
pub(super) async fn list(State(api): Shared, uri: Uri) -> Result<Json<Value>, Problem> {
    let parameters = Parameters::read(&uri, &["limit", "since"])?;
    let limit = parameters.limit(LIMIT)?;
    let since_ms = events::since(&parameters)?;
    let own = json!(api.node.cluster.audit.newest(limit));
    let mut changes: Vec<Value> = own.as_array().cloned().unwrap_or_default();
    let peers = &api.node.broker.dispatch.peers;
    let others = peers.others();
    let asked = others.iter().map(|node| async move {
        let request = request::Body::Audit(u32::try_from(limit).unwrap_or(u32::MAX));
        let answer = match peers.ask(*node, request, ANSWER_MAX).await {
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
    Ok(Json(
        json!({ "data": changes, "meta": { "cursor": null, "missing": missing } }),
    ))
}
