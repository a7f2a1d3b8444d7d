//! Checks a change of the fences against the rights of its caller, its condition and the limit of
//! their size, and makes it.
//!
//! `reading ─► **change** ─► meta group`.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::VisibleRegions;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::Fence;
use meridian_raft::{long_copy, long_work};
use meridian_shard::{FenceStore, log};
use prost::Message as _;

use crate::Api;
use crate::http::condition::Condition;

/// Largest size of all fences, bytes. A new shard gets them as one log entry, and nodes send each
/// other at most 64 MiB in one message. The difference is for changes at the same time.
const ALL_BYTES_MAX: usize = 60 << 20;
/// How often a change with a condition is tried while other changes come first, and the pause
/// between the attempts, in which this node learns of them.
const ATTEMPTS_MAX: u32 = 100;
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Whether a caller with these regions may change a fence: it applies to no other region.
fn is_own(fence: &Fence, regions: &VisibleRegions) -> bool {
    let own = fence.regions();
    regions.names().is_none() || !own.is_empty() && own.iter().all(|region| regions.has(region))
}

/// Changes the fences if a caller with these regions may do so, and `condition` is met: by the
/// fence `id`, or else by all fences as one object. Returns the new revision.
pub(super) async fn change(
    api: &Api,
    regions: &VisibleRegions,
    wanted: log::PutFences,
    condition: &Condition,
    id: Option<&str>,
) -> Result<u64, HttpProblem> {
    let bytes = wanted.encoded_len();
    // The checks must still be right when the change is made.
    let is_checked = condition.is_given() || regions.names().is_some();
    for _ in 0..ATTEMPTS_MAX {
        let attempt = long_work(bytes, || {
            let fences = api.node.cluster.meta.lock().fences().clone();
            check(&fences, &wanted, regions, condition, id)?;
            let mut attempt = wanted.clone();
            if is_checked {
                // Without effect if the fences change before.
                attempt.revision = fences.revision + 1;
            }
            Ok::<_, HttpProblem>(attempt)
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
            return Ok(revision);
        }
        tokio::time::sleep(RETRY_DELAY).await;
    }
    Err(HttpProblem::unavailable(
        "nothing was changed, because other changes of the fences came first each time: try again",
    ))
}

/// Refuses a change of `fences` that the caller may not make, that does not meet `condition`, or
/// that makes them too large.
fn check(
    fences: &FenceStore,
    wanted: &log::PutFences,
    regions: &VisibleRegions,
    condition: &Condition,
    id: Option<&str>,
) -> Result<(), HttpProblem> {
    check_regions(fences, wanted, regions)?;
    let (current, what) = match id {
        Some(id) => (
            fences.get(id).map(|(record, _)| record.rev),
            format!("fence {id}"),
        ),
        None => (Some(fences.revision), "the list of fences".to_owned()),
    };
    condition.check(current, &what)?;
    check_change_size(fences, wanted)
}

/// Refuses a change of fences that apply to regions which the caller does not see.
fn check_regions(
    fences: &FenceStore,
    change: &log::PutFences,
    regions: &VisibleRegions,
) -> Result<(), HttpProblem> {
    if regions.names().is_none() {
        return Ok(());
    }
    let put = change.upserts.iter();
    // They were validated before.
    let put = put.filter_map(|record| Fence::from_geojson(&record.feature_json, 0).ok());
    let ids = change.upserts.iter().map(|record| &record.id);
    let replaced = ids.chain(&change.removes);
    let replaced = replaced.filter_map(|id| Some(Arc::clone(fences.get(id)?.1)));
    let others = fences.iter().filter(|_| change.replace_all).cloned();
    let mut changed = put.map(Arc::new).chain(replaced).chain(others);
    match changed.find(|fence| !is_own(fence, regions)) {
        None => Ok(()),
        Some(fence) => Err(HttpProblem::forbidden(format!(
            "fence {} applies to other regions than yours: list only your regions in its property `regions`",
            fence.id()
        ))),
    }
}

/// Refuses a change that makes the fences too large. Fences can always be removed.
fn check_change_size(fences: &FenceStore, change: &log::PutFences) -> Result<(), HttpProblem> {
    match change.upserts.is_empty() {
        true => Ok(()),
        false => check_size(fences.bytes_after(change)),
    }
}

/// Refuses this size of all fences if it is too large.
pub(super) fn check_size(bytes: usize) -> Result<(), HttpProblem> {
    if bytes <= ALL_BYTES_MAX {
        return Ok(());
    }
    Err(HttpProblem::too_large(
        "/",
        format!(
            "all fences together would have {bytes} bytes, and the limit is {ALL_BYTES_MAX}: remove fences, or draw \
             them with fewer positions"
        ),
    ))
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;
    use axum::response::IntoResponse as _;
    use serde_json::{Value, json};

    use super::*;

    #[test]
    fn a_user_with_regions_changes_only_fences_of_these_regions() {
        let regions = VisibleRegions::only(["hel".to_owned()]);
        let check = |of_fence: Value, regions: &VisibleRegions| {
            let feature = json!({
                "type": "Feature", "id": "f", "properties": { "radius_m": 100, "regions": of_fence },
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
            check_regions(&FenceStore::default(), &change, regions).is_ok()
        };
        assert!(check(json!(["hel"]), &regions));
        assert!(!check(json!(["hel", "oulu"]), &regions));
        assert!(!check(json!([]), &regions));
        assert!(check(json!([]), &VisibleRegions::default()));
    }

    #[test]
    fn fences_that_no_node_could_send_together_are_refused() {
        let large = log::FenceRecord {
            feature_json: "x".repeat(ALL_BYTES_MAX),
            ..Default::default()
        };
        let change = log::PutFences {
            upserts: vec![large],
            ..Default::default()
        };
        let refused = check_change_size(&FenceStore::default(), &change).unwrap_err();
        assert_eq!(
            refused.into_response().status(),
            StatusCode::PAYLOAD_TOO_LARGE
        );
        assert!(check_change_size(&FenceStore::default(), &log::PutFences::default()).is_ok());
    }
}
