//! The fences that a caller sees, by the regions of its role.

use meridian_auth::VisibleRegions;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_queries::fences::is_seen;
use meridian_shard::{FenceStore, log};

use crate::Api;
use crate::http::request::Parameters;

/// The whole id of the fence in a filter: a caller with regions of a tenant may leave out `NAME:`.
/// The id of no such fence is returned as it is.
pub(crate) fn whole_id(node: &Node, regions: &VisibleRegions, id: &str) -> String {
    let first = regions.names().and_then(|names| names.first());
    let tenant = first.and_then(|region| node.broker.auth.cluster().tenant_of_region(region));
    let Some(own) = tenant.map(|tenant| tenant.own_id(id)) else {
        return id.to_owned();
    };
    let fences = node.cluster.meta.lock().fences().clone();
    let is_listed = |id: &str| find(&fences, regions, id).is_ok();
    match !is_listed(id) && is_listed(&own) {
        true => own,
        false => id.to_owned(),
    }
}

/// One page of the fences that a caller with these regions sees, and the cursor of the next one:
/// the last id.
pub(crate) fn page<'a>(
    fences: &'a FenceStore,
    regions: &VisibleRegions,
    parameters: &Parameters,
) -> Result<(Vec<&'a log::FenceRecord>, Option<&'a str>), HttpProblem> {
    let limit = parameters.limit(usize::MAX)?;
    let after = parameters.get("cursor");
    let seen = fences.records().zip(fences.iter());
    let seen = seen.filter(|(_, fence)| is_seen(fence, regions));
    let mut records = seen
        .map(|(record, _)| record)
        .filter(|record| after.is_none_or(|after| *record.id > *after));
    let page: Vec<&log::FenceRecord> = records.by_ref().take(limit).collect();
    let more = records.next().is_some();
    let last = page.last().copied().filter(|_| more);
    Ok((page, last.map(|last| last.id.as_str())))
}

/// The fence `id`, if a caller with these regions sees it.
pub(crate) fn find<'a>(
    fences: &'a FenceStore,
    regions: &VisibleRegions,
    id: &str,
) -> Result<&'a log::FenceRecord, HttpProblem> {
    let found = fences.get(id);
    let found = found.filter(|(_, fence)| is_seen(fence, regions));
    let found = found.map(|(record, _)| record);
    found.ok_or_else(|| HttpProblem::not_found(format!("there is no fence {id}")))
}

/// Refuses the parameter `fence` of a caller with these regions if there is no such fence, and also
/// if it applies only to other regions: the answer must not tell that it exists.
pub(crate) fn check_parameter(
    api: &Api,
    regions: &VisibleRegions,
    id: &str,
) -> Result<(), HttpProblem> {
    let found = find(api.node.cluster.meta.lock().fences(), regions, id).map(|_| ());
    found.map_err(|problem| problem.at("fence"))
}
