//! Ends the second state of a device that was taken for new while its shard was down.
//!
//! `shard returns ─► **twins** ─► the older state is released to the shard of the newer one`. The
//! steps are those of a move, so any node completes them, and both parts of the track stay.

use std::collections::BTreeMap;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_geo_engine::key_prefix;
use meridian_proto::cluster::v1;

use super::SEARCHES_AT_ONCE;
use crate::router::ShardIndex;
use crate::shards::{CommandRefusal, Shard};
use crate::tracking::Tracking;
use crate::tracking::traces::{DeviceLocation, DeviceSearch, FoundState, Searched};

/// Devices that a node remembers as presumed new. The leader of the shard finds further ones.
const PRESUMED_MAX: usize = 100_000;
/// After this time, the first fix of such a device is in the log.
const CREATION_DELAY: Duration = Duration::from_secs(5);
/// Batches of [`SEARCHES_AT_ONCE`] devices in one call of [`TwinSearch::advance`].
const BATCHES_MAX: usize = 16;

/// How far this node has compared the devices of the shards that it leads with the other shards.
///
/// It does that once after each outage, and once after its start, because it may have missed an
/// outage. No record is needed: the next leader of a shard has the same duty.
#[derive(Default)]
pub(super) struct TwinSearch(BTreeMap<ShardIndex, ShardPass>);

struct ShardPass {
    outage_count: u64,
    /// The key after which the pass goes on; `None` at its end.
    after: Option<String>,
}

impl TwinSearch {
    /// Looks at the next devices.
    pub(super) async fn advance(&mut self, tracking: &Tracking) {
        let mut batches = 0..BATCHES_MAX;
        for shard in tracking.shards.iter() {
            if !shard.leading.leads() || shard.is_down() {
                continue;
            }
            let outage_count = shard.remote.outage_count();
            let begin = || ShardPass {
                outage_count,
                after: (outage_count > 0 || can_fail_alone(tracking, shard)).then(String::new),
            };
            let pass = self.0.entry(shard.index).or_insert_with(begin);
            if pass.outage_count != outage_count {
                *pass = begin();
            }
            while let Some(keys) = (pass.after.as_ref()).and_then(|key| keys_after(shard, key))
                && batches.next().is_some()
                && tracking.unite_all(&keys).await
            {
                pass.after = keys.get(SEARCHES_AT_ONCE - 1).cloned();
            }
        }
        tracking.check_presumed().await;
    }
}

/// Whether the cluster can keep a majority while `shard` has none.
fn can_fail_alone(tracking: &Tracking, shard: &Shard) -> bool {
    let voters = shard.group.status().voters.len();
    let is_region = tracking.shards.map().region_of_shard(shard.index).is_some();
    is_region && tracking.meta.lock().nodes().len() > voters
}

fn keys_after(shard: &Shard, key: &str) -> Option<Vec<String>> {
    let keys = shard
        .replica()?
        .positions()
        .names_after(key, SEARCHES_AT_ONCE);
    Some(keys.iter().map(ToString::to_string).collect())
}

impl Tracking {
    /// Notes that a device gets a state although a shard that is down may have one. The leader of
    /// that shard may have noticed no outage, if only this node was cut off from it.
    pub(super) fn presume_new(&self, device: &str) {
        let mut presumed = self.crossed.presumed_new.lock();
        if presumed.len() < PRESUMED_MAX {
            presumed.insert(device.to_owned(), runtime::now());
        }
    }

    async fn check_presumed(&self) {
        let presumed = &self.crossed.presumed_new;
        let keys: Vec<String> = (presumed.lock().iter())
            .filter(|(_, since)| runtime::since(**since) >= CREATION_DELAY)
            .take(SEARCHES_AT_ONCE)
            .map(|(key, _)| key.clone())
            .collect();
        let are_all_up = || !self.shards.iter().any(Shard::is_down);
        if !keys.is_empty() && are_all_up() && self.unite_all(&keys).await && are_all_up() {
            for key in &keys {
                presumed.lock().remove(key);
            }
        }
    }

    /// Takes a step for each of these devices that has two states. Returns true if none has, in
    /// the shards that are not down.
    async fn unite_all(&self, keys: &[String]) -> bool {
        if !keys.is_empty() && self.has_all_replicas() {
            let lagging = self.lagging_shards().await;
            if !lagging
                .iter()
                .all(|shard| self.shards.get(*shard).is_down())
            {
                return false;
            }
        }
        let mut steps = Vec::new();
        for key in keys {
            if self.agreed.spans_regions(key_prefix(key)) {
                steps.push(self.has_one_state(key));
            }
        }
        !join_all(steps).await.contains(&false)
    }

    async fn has_one_state(&self, device: &str) -> bool {
        let search = self.search_thoroughly(device).await;
        if search.searched == Searched::SomeShards {
            return false;
        }
        if let Err(error) = self.unite(device, &search).await {
            tracing::debug!(device, %error, "A device still has a state in two shards");
        }
        // A state that is on its way counts, too.
        search.states.len() <= usize::from(search.shard().is_some()) || !search.has_state()
    }

    /// Takes the next step after which only the state with the newest fix is left. A state that a
    /// lagging replica shows has moved on, and the log ignores a release of it.
    #[runtime::boxed_future]
    pub(super) async fn unite(
        &self,
        device: &str,
        search: &DeviceSearch,
    ) -> Result<(), CommandRefusal> {
        let ([older, .., newer], Some(_)) = (&search.states[..], search.shard()) else {
            return Ok(());
        };
        if newer.moves > older.moves {
            return self.release_to(device, older, newer).await;
        }
        // A shard takes a released state unless its own one has made more moves. So the newer
        // state first makes a move that ends where it began.
        self.release_to(device, newer, newer).await?;
        let there = self.search_in(self.shards.get(newer.shard), device).await;
        match there.as_ref().map(DeviceSearch::location) {
            Some(DeviceLocation::InTransit(from, trace)) => {
                self.hand_over(device, from, trace).await
            }
            _ => Ok(()),
        }
    }

    async fn release_to(
        &self,
        device: &str,
        state: &FoundState,
        to: &FoundState,
    ) -> Result<(), CommandRefusal> {
        let from = self.shards.get(state.shard);
        let release = v1::ReleaseDevice {
            shard: from.name.clone(),
            device: device.to_owned(),
            moves: state.moves,
            to: self.shards.get(to.shard).name.clone(),
            region: to.region.clone(),
            again: false,
        };
        self.release(from, release).await
    }
}
