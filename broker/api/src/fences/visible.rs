//! Finds the fences that a request names, among those that its caller sees.

use std::sync::Arc;

use meridian_auth::Scope;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::Fence;
use meridian_node::node::Node;
use meridian_queries::fences::VisibleFences;
use meridian_shard::log;

use crate::http::request::Parameters;

/// One page of the fences, and the cursor of the next one: the last id.
pub(crate) fn page<'a>(
    fences: &'a VisibleFences,
    parameters: &Parameters,
) -> Result<(Vec<&'a log::FenceRecord>, Option<&'a str>), HttpProblem> {
    let limit = parameters.limit(usize::MAX)?;
    let after = parameters.get("cursor");
    let mut records = fences
        .iter()
        .map(|(record, _)| record)
        .filter(|record| after.is_none_or(|after| *record.id > *after));
    let page: Vec<&log::FenceRecord> = records.by_ref().take(limit).collect();
    let more = records.next().is_some();
    let last = page.last().copied().filter(|_| more);
    Ok((page, last.map(|last| last.id.as_str())))
}

/// The fence with this whole id.
pub(crate) fn find<'a>(
    fences: &'a VisibleFences,
    id: &str,
) -> Result<&'a log::FenceRecord, HttpProblem> {
    let (record, _) = fences.get(id).ok_or_else(|| unknown(id))?;
    Ok(record)
}

/// The fence that the parameter `fence` names, by its whole id.
pub(crate) fn in_parameter(
    node: &Node,
    scope: &Scope,
    id: &str,
) -> Result<Arc<Fence>, HttpProblem> {
    let fences = VisibleFences::read(node, scope);
    let (_, fence) = fences.get(id).ok_or_else(|| unknown(id).at("fence"))?;
    Ok(Arc::clone(fence))
}

/// Also for a fence of other regions: the answer must not tell that it exists.
fn unknown(id: &str) -> HttpProblem {
    HttpProblem::not_found(format!("there is no fence {id}"))
}
