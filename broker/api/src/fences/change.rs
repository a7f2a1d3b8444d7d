//! Checks a change of the fences against the rights of its caller, its condition and the limits of
//! their number and size, and makes it.
//!
//! `reading ─► **change** ─► meta group`.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_fleet::fences::limits::{check_change_size, check_limits};
use meridian_fleet::fences::owners::{belongs_to, is_region_of};
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::Fence;
use meridian_queries::fences::VisibleFences;
use meridian_raft::{long_copy, long_work};
use meridian_shard::{FenceStore, log};
use prost::Message as _;

use super::scope::FenceScope;
use crate::Api;
use crate::http::body_budget::{charge, memory_of_fences};
use crate::http::condition::Condition;

/// How often a change with a condition is tried while other changes come first, and the pause
/// between the attempts, in which this node learns of them.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// The revisions after a change.
pub(super) struct ChangedFences {
    /// That of the fences which were put.
    pub(super) revision: u64,
    /// That of the caller's list.
    pub(super) list_revision: u64,
}

/// The fences of all scopes, for the checks of a change. No answer may show them.
#[expect(
    clippy::disallowed_methods,
    reason = "a change must not replace a hidden fence, and the limits count all"
)]
pub(super) fn all_fences(api: &Api) -> FenceStore {
    api.node.cluster.meta.lock().fences().clone()
}

/// Changes the fences if the caller may do so, and `condition` is met: by the fence `id`, or else
/// by all fences as one object.
pub(super) async fn change(
    api: &Api,
    scope: FenceScope<'_>,
    mut wanted: log::PutFences,
    condition: &Condition,
    id: Option<&str>,
) -> Result<ChangedFences, HttpProblem> {
    let bytes = wanted.encoded_len();
    let _room = charge(scope.caller, memory_of_fences(&wanted))?;
    // The checks must still be right when the change is made.
    let is_checked = condition.is_given() || !scope.has_all_regions();
    // No other change can overtake an unchecked one.
    let attempts = if is_checked { ATTEMPTS_MAX } else { 1 };
    for left in (0..attempts).rev() {
        let (attempt, of_tenant) = long_work(bytes, || {
            let fences = all_fences(api);
            let mut attempt = match left {
                0 => std::mem::take(&mut wanted),
                _ => wanted.clone(),
            };
            scope.narrow(&mut attempt, &fences);
            check(&fences, &attempt, scope, condition, id)?;
            if is_checked {
                // Without effect if the fences change before.
                attempt.revision = fences.revision + 1;
            }
            let seen = VisibleFences::among(&fences, scope.caller);
            let after = |_| scope.revision_after(&seen, &attempt, attempt.revision);
            let of_tenant = scope.tenant().map(after);
            Ok::<_, HttpProblem>((attempt, of_tenant))
        })?;
        let changed = api.node.cluster.groups.change_fences(attempt).await;
        let changed = changed.map_err(|error| {
            HttpProblem::unavailable(format!(
                "it is unknown whether the fences have changed: {error}; the change may still take effect, and can be \
                 repeated"
            ))
        })?;
        if let Some(revision) = changed {
            long_copy(bytes, || drop(wanted));
            return Ok(ChangedFences {
                revision,
                list_revision: of_tenant.unwrap_or(revision),
            });
        }
        runtime::sleep(RETRY_DELAY).await;
    }
    Err(HttpProblem::unavailable(
        "nothing was changed, because other changes of the fences came first each time: try again",
    ))
}

/// Checks a change of many fences as [`change`] does, and returns it as it would be made.
pub(super) fn checked(
    api: &Api,
    scope: FenceScope<'_>,
    mut wanted: log::PutFences,
    condition: &Condition,
) -> Result<log::PutFences, HttpProblem> {
    long_work(wanted.encoded_len(), || {
        let fences = all_fences(api);
        scope.narrow(&mut wanted, &fences);
        check(&fences, &wanted, scope, condition, None).map(|()| wanted)
    })
}

/// Refuses a change of `fences` that the caller may not make, that does not meet `condition`, or
/// that makes them too many or too large.
fn check(
    fences: &FenceStore,
    wanted: &log::PutFences,
    scope: FenceScope<'_>,
    condition: &Condition,
    id: Option<&str>,
) -> Result<(), HttpProblem> {
    check_regions(fences, wanted, scope)?;
    check_owners(wanted, scope)?;
    let (current, what) = match id {
        Some(id) => (
            fences.get(id).map(|(record, _)| record.rev),
            format!("fence {id}"),
        ),
        None => (
            Some(scope.revision(&VisibleFences::among(fences, scope.caller))),
            "the list of fences".to_owned(),
        ),
    };
    condition.check(current, &what)?;
    if let Some(tenant) = scope.tenant() {
        // The limits may have changed while the body came.
        let present = scope.accounts.tenant(&tenant.name);
        check_limits(fences, wanted, present.as_deref().unwrap_or(tenant))?;
    }
    Ok(check_change_size(fences, wanted, scope.accounts)?)
}

/// The fence of a record, as the shards will read it.
fn parse(record: &log::FenceRecord) -> Result<Fence, HttpProblem> {
    let fence = Fence::from_record(&record.feature_json, 0, record.extended);
    fence.map_err(|error| HttpProblem::invalid("/", format!("fence {}: {error}", record.id)))
}

/// Refuses a change of fences that apply to regions which the caller does not see, or that are not
/// those of its tenant.
fn check_regions(
    fences: &FenceStore,
    change: &log::PutFences,
    scope: FenceScope<'_>,
) -> Result<(), HttpProblem> {
    if scope.has_all_regions() {
        return Ok(());
    }
    let seen = VisibleFences::among(fences, scope.caller);
    let ids = change.upserts.iter().map(|record| &record.id);
    let replaced: Vec<&Arc<Fence>> = (ids.chain(&change.removes))
        .filter_map(|id| Some(fences.get(id)?.1))
        .collect();
    if let Some(tenant) = scope.tenant()
        && let Some(fence) = (replaced.iter())
            .find(|fence| seen.get(fence.id()).is_some() && !belongs_to(fence, tenant))
    {
        return Err(HttpProblem::forbidden(format!(
            "fence {} is the provider's, and you can only read it: for a fence of your own, use \
             another id, such as {}",
            fence.id(),
            tenant.own_id(fence.id())
        )));
    }
    let check = |fence: &Fence| match scope.may_change(fence) {
        true => Ok(()),
        false => Err(HttpProblem::forbidden(format!(
            "fence {} applies to other regions than yours: list only your regions in its property `regions`",
            fence.id()
        ))),
    };
    for record in &change.upserts {
        let fence = parse(record)?;
        if let Some(tenant) = scope.tenant()
            && scope.whole_id(&seen, fence.id()) != fence.id()
        {
            // The body has a form in which its Features could not be given their prefix.
            let whole = tenant.own_id(fence.id());
            let detail = format!("fence {} needs the id {whole}", fence.id());
            return Err(HttpProblem::forbidden(detail));
        }
        if let Some(tenant) = scope.tenant()
            && fence.regions().iter().all(|one| tenant.owns_id(one))
            && !tenant.owns_id(fence.id())
        {
            return Err(HttpProblem::forbidden(format!(
                "fence {} needs one of your regions without a colon, because its id has no prefix: \
                 remove it, and put it as {}",
                fence.id(),
                tenant.own_id(fence.id())
            )));
        }
        check(&fence)?;
    }
    let others = fences.iter().filter(|_| change.replace_all);
    let mut former = replaced.into_iter().chain(others);
    former.try_for_each(|fence| check(fence))
}

/// Refuses a fence of the provider that has the id of a tenant and other regions. The alerts there
/// would show the name of that tenant.
fn check_owners(change: &log::PutFences, scope: FenceScope<'_>) -> Result<(), HttpProblem> {
    if scope.tenant().is_some() {
        return Ok(());
    }
    for record in &change.upserts {
        if let Some(tenant) = scope.accounts.tenant_of_id(&record.id)
            && !(parse(record)?.regions().iter()).all(|region| is_region_of(&tenant, region))
        {
            return Err(HttpProblem::forbidden(format!(
                "fence {} has an id of the tenant {}: list only regions of that tenant in its \
                 property `regions`, or use another id",
                record.id, tenant.name
            )));
        }
    }
    Ok(())
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "a test has no guard")]
mod tests {

    use meridian_auth::{ClusterAccounts, Scope, VisibleRegions};
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_user_with_regions_changes_only_fences_of_these_regions() {
        let regions = VisibleRegions::only(["hel".to_owned()]);
        let check = |of_fence: Value, regions: &VisibleRegions| {
            let feature = json!({
                "type": "Feature", "id": "f", "properties": { "radius_m": 100, "regions": of_fence, "schedule": "never" },
                "geometry": { "type": "Point", "coordinates": [24.9, 60.2] },
            });
            let record = log::FenceRecord {
                id: "f".to_owned(),
                feature_json: feature.to_string(),
                ..Default::default()
            };
            let change = log::PutFences {
                upserts: vec![record],
                ..Default::default()
            };
            let scope = FenceScope {
                accounts: &ClusterAccounts::default(),
                caller: &Scope::of_caller(None, None, regions),
            };
            check_regions(&FenceStore::default(), &change, scope).is_ok()
        };
        assert!(check(json!(["hel"]), &regions));
        assert!(!check(json!(["hel", "oulu"]), &regions));
        assert!(!check(json!([]), &regions));
        assert!(check(json!([]), &VisibleRegions::default()));
    }
}
