//! Adds the regions that are new in the configuration of a node when it starts.
//!
//! `data directory: regions of the last run ─► **new regions** ─► meta group`. The file of a node
//! that was away may be older than the removal of a region, and must not bring the region back. So
//! a start adds only names that the last run did not have and that the cluster never had. The names
//! that a reload brings are added by the running node (`server/watched.rs`).

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_raft::OpenError;
use meridian_shard::region_of;
use tokio::sync::watch;

use super::regions::{ConfiguredRegions, NewShardError, RegionShards};
use super::removal::Membership;

/// Pause between two attempts to add a region.
const RETRY_DELAY: Duration = Duration::from_millis(250);

/// Why a region that was new at the start was not added.
#[derive(Debug, thiserror::Error)]
enum NotAdded {
    #[error("the cluster has reached its maximum number of shards")]
    Full,
    #[error("this node has not received the current list of regions yet")]
    Behind,
    #[error(transparent)]
    Refused(#[from] NewShardError),
    #[error(transparent)]
    Storage(#[from] OpenError),
}

/// Compares the regions of the configuration with those of the last run of this node.
///
/// # Errors
/// [`OpenError`].
pub fn find_new_regions(local: &RegionShards) -> Result<(), OpenError> {
    // A simulated node has no configuration file.
    let Some(storage) = local.groups.backend.storage() else {
        return Ok(());
    };
    let before = storage.configured_regions()?;
    let mut configured = local.configured.lock();
    configured.unadded = new_since(before.as_deref(), &configured.names);
    save_regions(local, &configured)
}

/// Replaces the regions of the configuration by those of a reload, whose new ones were added to
/// the cluster.
///
/// # Errors
/// [`OpenError`].
pub fn set_configured_regions(local: &RegionShards, names: Vec<String>) -> Result<(), OpenError> {
    let mut configured = local.configured.lock();
    configured.unadded.retain(|region| names.contains(region));
    configured.names = names;
    save_regions(local, &configured)
}

/// Saves the regions for the next start, except those that this node has still to add.
fn save_regions(local: &RegionShards, configured: &ConfiguredRegions) -> Result<(), OpenError> {
    let Some(storage) = local.groups.backend.storage() else {
        return Ok(());
    };
    let names = configured.names.iter();
    let known = names.filter(|region| !configured.unadded.contains(region));
    let known: Vec<String> = known.cloned().collect();
    storage.set_configured_regions(&known)
}

/// Adds a region that was new at the start, unless the cluster has it or has removed it.
async fn add_new_region(
    local: &RegionShards,
    membership: &Membership,
    region: &str,
) -> Result<(), NotAdded> {
    if membership.is_awaited() || !local.groups.meta.catch_up().await {
        return Err(NotAdded::Behind);
    }
    let (is_present, was_present) = {
        let meta = local.groups.meta.lock();
        let mut all = meta.map().into_iter().flat_map(|map| &map.regions);
        let was_present = all.any(|known| region_of(known) == region);
        (meta.region(region).is_some(), was_present)
    };
    if was_present && !is_present {
        tracing::warn!(
            region,
            "A region of sharding.regions was removed from the cluster: add it again with `meridian region add`, \
             or remove its name from the file"
        );
    } else if !is_present {
        if !local.has_room_for_shards() {
            return Err(NotAdded::Full);
        }
        local.add_region(region).await?;
        tracing::info!(region, "Added a region that is new in sharding.regions");
    }
    let mut configured = local.configured.lock();
    configured.unadded.retain(|unadded| unadded != region);
    save_regions(local, &configured)?;
    Ok(())
}

/// Returns the regions of the configuration that the last run of the node did not have.
///
/// `before` is `None` at the first start, and on data of a release that did not save the list. Then
/// no region counts as new, because each of them may have been removed from the cluster.
fn new_since(before: Option<&[String]>, names: &[String]) -> Vec<String> {
    let Some(before) = before else {
        return Vec::new();
    };
    let new = names.iter().filter(|region| !before.contains(region));
    new.cloned().collect()
}

/// Adds the regions that were new at the start. Ends when that is done, or when only an operator
/// can do it.
pub async fn run(
    local: Arc<RegionShards>,
    membership: Arc<Membership>,
    mut stop: watch::Receiver<bool>,
) {
    let mut reported = String::new();
    while !*stop.borrow() && !membership.is_removed() {
        let next = local.configured.lock().unadded.first().cloned();
        let Some(region) = next else {
            return;
        };
        match add_new_region(&local, &membership, &region).await {
            Ok(()) => continue,
            Err(error @ NotAdded::Full) => {
                tracing::error!(region, %error, "Could not add a region of sharding.regions");
                return;
            }
            Err(error) => {
                let error = error.to_string();
                if error != reported {
                    tracing::info!(
                        region,
                        error,
                        "Could not add a region of sharding.regions yet: trying again"
                    );
                    reported = error;
                }
            }
        }
        tokio::select! {
            () = runtime::sleep(RETRY_DELAY) => {}
            _ = stop.changed() => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_regions_that_the_last_run_did_not_have_are_new() {
        let list = |names: &[&str]| -> Vec<String> {
            names.iter().map(|name| (*name).to_owned()).collect()
        };
        let now = list(&["hel", "oulu", "tku"]);
        for (before, new) in [
            (None, list(&[])),
            (Some(list(&[])), now.clone()),
            (Some(list(&["tku", "olu", "hel"])), list(&["oulu"])),
            (Some(now.clone()), list(&[])),
        ] {
            assert_eq!(new_since(before.as_deref(), &now), new, "{before:?}");
        }
    }
}
