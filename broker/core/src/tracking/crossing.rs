//! Moves the state of a device that begins to publish to another region. The state arrives there
//! before the device's fixes.
//!
//! `publish ─► **crossing** ─► old shard: release ─► new shard: take ─► the publish goes on`.
//!
//! A device therefore has one state, wherever it publishes. Each of the `steps` is a log command
//! that can be repeated. The shard states show how far the move has come, so any node can continue
//! it after another node has failed. `upkeep` completes moves that were left unfinished, and
//! returns devices that were moved for a late fix. Only while a shard is down can a device get a
//! second state, which `twins` ends.

mod steps;
mod twins;
mod upkeep;

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_proto::cluster::v1::DeviceTrace;
use parking_lot::Mutex;
pub use upkeep::run;

use super::Tracking;
use super::import_watch::ImportWatch;
use super::search::EXISTS_TIMEOUT;
use super::traces::{DeviceLocation, DeviceSearch, Searched};
use crate::router::ShardIndex;
use crate::shards::{COMMAND_TIMEOUT, CommandRefusal, ENTRY_TIMEOUT};

/// Maximum time for which a publish waits while the state of its device comes no step nearer.
const MOVE_STEP_TIMEOUT: Duration = Duration::from_secs(4);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The same while the region of the device moves, unless the shard map changes earlier. Thousands
/// of publishes wait then.
const REGION_RETRY_DELAY: Duration = Duration::from_millis(250);
/// Number of devices whose moves are completed at the same time, if other nodes must be asked:
/// their searches then share the requests.
const SEARCHES_AT_ONCE: usize = 256;

/// The devices at which this node must look again, by their keys.
#[derive(Debug, Default)]
pub struct Crossed {
    /// Those that have changed their region lately.
    moved: Mutex<BTreeMap<String, LastFix>>,
    /// Those that it has taken for new while a shard was down, and when.
    presumed_new: Mutex<BTreeMap<String, Instant>>,
}

/// The last fix of a device before it changed its region.
#[derive(Debug, Clone)]
struct LastFix {
    ts_ms: i64,
    region: String,
    shard: ShardIndex,
    /// When the device changed its region.
    since: Instant,
}

impl LastFix {
    fn of(search: &DeviceSearch) -> Option<LastFix> {
        let DeviceLocation::Here(shard, trace) = search.location() else {
            return None;
        };
        trace.position_region.as_ref().map(|_| LastFix {
            ts_ms: trace.position_ms,
            region: trace.region.clone(),
            shard,
            since: runtime::now(),
        })
    }
}

/// The result of a step of a move: this shard has the newest trace now, with at least so many
/// moves, unless another node has come between.
type ExpectedTrace = (ShardIndex, u64);

/// The result of [`Tracking::bring_for_fixes`].
#[derive(Debug, Clone, Copy, Default)]
pub struct BroughtDevice {
    /// The value for [`crate::shards::FixesItem::presumes_home`].
    pub presumes_home: bool,
    /// The device has stayed where it was, because the region of its fixes is moving. The log will
    /// return these fixes, but would accept later ones for the device's present region.
    pub has_stayed: bool,
}

impl Tracking {
    /// Moves the state of a device into `region` and to its shard `to`, where the next fixes go. If
    /// all of them are late, the device returns. `device` is its key.
    ///
    /// # Errors
    /// [`CommandRefusal`] if the state is not there. The shard must then accept no data of the
    /// device.
    pub async fn bring(
        &self,
        device: &str,
        region: &str,
        to: ShardIndex,
    ) -> Result<(), CommandRefusal> {
        let search = self.search(device).await;
        let last = LastFix::of(&search);
        let moved = self.move_device(device, (to, region), search);
        // Any node can continue a move that is left unfinished.
        let moved = self.shards.get(to).unless_isolated(moved).await;
        let moved = moved.unwrap_or(Err(CommandRefusal::Unavailable));
        let exists = moved.inspect_err(|error| {
            tracing::debug!(device, region, %error, "Could not bring a device into a region");
        })?;
        match (self.has_all_replicas(), exists) {
            (true, _) => self.places.forget(device),
            (false, true) => self.places.found(device, (to, region)),
            (false, false) => self.places.expected(device, (to, region)),
        }
        if let Some(last) = last.filter(|last| last.region != region) {
            let mut crossed = self.crossed.moved.lock();
            let known = crossed.entry(device.to_owned());
            let known = known.or_insert_with(|| last.clone());
            // After a late fix, the device is still to return to its first region.
            if last.ts_ms > known.ts_ms {
                *known = last;
            }
        }
        Ok(())
    }

    /// Does the same as [`Tracking::bring`] for a publish that is about to be sent to `to`.
    ///
    /// # Errors
    /// [`CommandRefusal`] if the publish must not be sent.
    pub async fn bring_for_fixes(
        &self,
        device: &str,
        region: &str,
        to: ShardIndex,
    ) -> Result<BroughtDevice, CommandRefusal> {
        match self.bring(device, region, to).await {
            Ok(()) => Ok(BroughtDevice::default()),
            // A region that moves now returns the fixes, and they follow it. An outline may show a
            // seal that is lifted already, so the leader must check.
            Err(CommandRefusal::Moved) => Ok(BroughtDevice {
                presumes_home: !self.shards.get(to).has_replica(),
                has_stayed: true,
            }),
            Err(refused) => Err(refused),
        }
    }

    /// Moves a device to a shard and a region, beginning with the traces in `search`. Returns
    /// whether the device has a state.
    #[runtime::boxed_future]
    async fn move_device(
        &self,
        device: &str,
        (to, region): (ShardIndex, &str),
        mut search: DeviceSearch,
    ) -> Result<bool, CommandRefusal> {
        let begun = runtime::now();
        let (mut lagging, mut earlier, mut advanced_at) = (None, None, begun);
        let mut import = ImportWatch::begin(&self.shards);
        loop {
            // A device that was released to such a shard could publish nowhere until its return.
            if self.shards.get(to).is_down() {
                return Err(CommandRefusal::Unavailable);
            }
            let caught_up = lagging.take().or(self.is_alone.then(Vec::new));
            let is_reliable = search.has_state()
                || search.proves_absence(earlier.as_ref())
                || self
                    .may_be_new(device, &search, caught_up.as_deref())
                    .await?;
            let done = match search.location() {
                // Another node may have created the device a moment ago.
                _ if !is_reliable => {
                    if search.searched == Searched::Replicas && self.has_all_shards() {
                        lagging = Some(self.lagging_shards().await);
                    }
                    let is_first = lagging.is_some() && caught_up.is_none();
                    let asks_again = is_first || search.searched == Searched::AllLeaders;
                    (asks_again.then_some(None)).ok_or(CommandRefusal::Unavailable)
                }
                DeviceLocation::Nowhere => return Ok(false),
                DeviceLocation::Here(shard, trace) if shard == to && trace.region == region => {
                    return Ok(true);
                }
                // The move would overwrite the other state, which has the end of a track.
                DeviceLocation::Here(shard, _) if shard != to && search.has_state_in(to) => {
                    let united = self.unite(device, &search).await;
                    united.and(Err(CommandRefusal::Unavailable))
                }
                DeviceLocation::Here(shard, trace) => {
                    let left = self.leave(device, (shard, trace), (to, region)).await;
                    left.map(|()| Some((shard, trace.moves)))
                }
                DeviceLocation::InTransit(from, trace) => self.arrive(device, from, trace).await,
                DeviceLocation::RegionMoving => Err(CommandRefusal::Unavailable),
                DeviceLocation::Deleted => {
                    let forgotten = self.forget_traces(device, &search.released_in).await;
                    forgotten.map(|()| None)
                }
            };
            let is_moving = matches!(search.location(), DeviceLocation::RegionMoving);
            if self.has_advanced(&search, to, done) || is_moving && import.has_advanced() {
                advanced_at = runtime::now();
            }
            let is_late = runtime::since(advanced_at) > step_timeout(&search)
                || runtime::since(begun) > COMMAND_TIMEOUT;
            match done {
                Err(CommandRefusal::Moved) => return Err(CommandRefusal::Moved),
                Err(_) if is_late => return Err(CommandRefusal::Unavailable),
                Err(_) if is_moving => import.wait(REGION_RETRY_DELAY).await,
                Err(_) => runtime::sleep(RETRY_DELAY).await,
                Ok(_) => {}
            }
            let next = self.search_after(device, done.ok().flatten()).await;
            earlier = Some(std::mem::replace(&mut search, next));
        }
    }

    /// Hands a released device over to its next shard, as a step of a move.
    async fn arrive(
        &self,
        device: &str,
        from: ShardIndex,
        trace: &DeviceTrace,
    ) -> Result<Option<ExpectedTrace>, CommandRefusal> {
        let next = self.shards.named(&trace.to);
        let expected = next.map(|next| (next.index, trace.moves + 1));
        self.hand_over(device, from, trace).await.map(|()| expected)
    }

    /// Whether a step of a move to `to` has probably taken effect. Under overload, its answer may
    /// come too late.
    fn has_advanced(
        &self,
        search: &DeviceSearch,
        to: ShardIndex,
        done: Result<Option<ExpectedTrace>, CommandRefusal>,
    ) -> bool {
        let progresses = |shard| self.shards.get(shard).time_without_progress() < ENTRY_TIMEOUT;
        match (done, search.newest()) {
            (Err(CommandRefusal::Unknown), Some((from, _))) => progresses(from) && progresses(to),
            _ => matches!(done, Ok(Some(_))),
        }
    }

    /// Whether a device of which `search` has found no state may get a new one. `lagging` is the
    /// result of [`Tracking::lagging_shards`] just before the search, if there is one.
    ///
    /// # Errors
    /// [`CommandRefusal::Unavailable`] if a shard that is down has the device.
    async fn may_be_new(
        &self,
        device: &str,
        search: &DeviceSearch,
        lagging: Option<&[ShardIndex]>,
    ) -> Result<bool, CommandRefusal> {
        match (search.searched, lagging) {
            (Searched::Replicas, Some([])) => return Ok(true),
            (Searched::Replicas, Some(lagging)) => {
                let mut lacking = self.possible_shards(device);
                lacking.retain(|shard| lagging.contains(&shard.index));
                if lacking.is_empty() || !lacking.iter().all(|shard| shard.is_down()) {
                    return Ok(lacking.is_empty());
                }
            }
            (Searched::LiveLeaders, _) => {}
            _ => return Ok(false),
        }
        if search.newest().is_some() {
            return Ok(false);
        }
        match self.is_unknown_to_survivors(device).await {
            Some(true) => self.presume_new(device),
            Some(false) => return Err(CommandRefusal::Unavailable),
            None => return Ok(false),
        }
        Ok(true)
    }

    /// Searches for a device after a step of its move. If other nodes must be asked, the leader of
    /// one shard mostly suffices.
    async fn search_after(&self, device: &str, expected: Option<ExpectedTrace>) -> DeviceSearch {
        if let Some((shard, moves)) = expected.filter(|_| !self.has_all_replicas())
            && let Some(there) = self.search_in(self.shards.get(shard), device).await
            && there.searched != Searched::Replicas
            && let DeviceLocation::Here(_, trace) | DeviceLocation::InTransit(_, trace) =
                there.location()
            && trace.moves >= moves
        {
            return there;
        }
        self.search(device).await
    }
}

/// For how long the next step for the device of `search` may fail.
fn step_timeout(search: &DeviceSearch) -> Duration {
    match search.newest() {
        Some(_) => MOVE_STEP_TIMEOUT,
        None => EXISTS_TIMEOUT,
    }
}
