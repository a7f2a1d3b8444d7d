//! Moves the state of a device that begins to publish to another region. The state arrives there
//! before the device's fixes.
//!
//! `publish ─► **crossing** ─► old shard: release ─► new shard: take ─► the publish goes on`.
//!
//! A device therefore has one state, wherever it publishes. Each step is a log command that can be
//! repeated. The shard states show how far the move has come, so any node can continue it after
//! another node has failed. [`run`] completes moves that were left unfinished, and returns devices
//! that were moved for a late fix. Only while a shard is down can a device get a second state,
//! which `twins` ends.

mod twins;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use meridian_base::runtime;
use meridian_geo_engine::device_name;
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1::{self, DeviceTrace};
use meridian_proto::v1 as events;
use meridian_shard::{Reply, log};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::Tracking;
use super::questions::LeftPosition;
use super::search::EXISTS_TIMEOUT;
use super::traces::{DeviceLocation, DeviceSearch, Searched, trace_in};
use crate::router::ShardIndex;
use crate::shards::{CommandRefusal, Proposal, Respondent, Shard, Waiter};

/// Maximum time for which a publish waits for the state of its device.
const DEVICE_MOVE_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for one answer of a shard's leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Interval between two checks for unfinished moves.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a device returns from the region of a late fix. By then the fix is judged, and
/// further late ones may have followed it.
const RETURN_DELAY: Duration = Duration::from_secs(2);
/// A warning is logged after each such number of moves: several vehicles may share one name.
const MOVES_NOTED: u64 = 100;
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
        let exists = Box::pin(self.move_device(device, (to, region), search)).await?;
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

    /// Does the same as [`Tracking::bring`] for a publish that is about to be sent to `to`. Returns
    /// the value of its [`crate::shards::FixesItem::presumes_home`].
    ///
    /// # Errors
    /// [`CommandRefusal`] if the publish must not be sent.
    pub async fn bring_for_fixes(
        &self,
        device: &str,
        region: &str,
        to: ShardIndex,
    ) -> Result<bool, CommandRefusal> {
        match self.bring(device, region, to).await {
            Ok(()) => Ok(false),
            // A region that moves now returns the fixes, and they follow it. An outline may show a
            // seal that is lifted already, so the leader must check.
            Err(CommandRefusal::Moved) => Ok(!self.shards.get(to).has_replica()),
            Err(refused) => Err(refused),
        }
    }

    /// Returns the devices that have changed their region for a late fix.
    async fn return_devices(&self) {
        let due = {
            let mut crossed = self.crossed.moved.lock();
            let all = std::mem::take(&mut *crossed).into_iter();
            let is_due = |(_, last): &(String, LastFix)| runtime::since(last.since) >= RETURN_DELAY;
            let (due, rest): (BTreeMap<_, _>, BTreeMap<_, _>) = all.partition(is_due);
            *crossed = rest;
            due
        };
        let mut due: Vec<(String, LastFix)> = due.into_iter().rev().collect();
        while !due.is_empty() {
            let batch = due.split_off(due.len().saturating_sub(self.devices_at_once()));
            let mut returns = Vec::with_capacity(batch.len());
            for (device, last) in &batch {
                returns.push(self.return_device(device, last));
            }
            if join_all(returns).await.contains(&false) {
                // The shards may be unavailable for a while.
                self.crossed.moved.lock().extend(due);
                return;
            }
        }
    }

    /// Number of devices that the upkeep of moves handles at the same time.
    fn devices_at_once(&self) -> usize {
        match self.has_all_replicas() {
            true => 1,
            false => SEARCHES_AT_ONCE,
        }
    }

    /// Moves a device back to the place of its `last` fix, unless it has a newer one. Returns false
    /// if that has failed.
    async fn return_device(&self, device: &str, last: &LastFix) -> bool {
        let search = self.search(device).await;
        let was_late = |now: LastFix| now.region != last.region && now.ts_ms <= last.ts_ms;
        if !LastFix::of(&search).is_some_and(was_late) {
            return true;
        }
        let place = (last.shard, last.region.as_str());
        let returned = self.move_device(device, place, search).await;
        if let Err(error) = returned {
            tracing::debug!(device, %error, "A device stays in the region of a late fix until its next fix");
        }
        returned.is_ok()
    }

    /// Moves a device to a shard and a region, beginning with the traces in `search`. Returns
    /// whether the device has a state.
    async fn move_device(
        &self,
        device: &str,
        (to, region): (ShardIndex, &str),
        mut search: DeviceSearch,
    ) -> Result<bool, CommandRefusal> {
        let begun = runtime::now();
        let (mut lagging, mut earlier) = (None, None);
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
                DeviceLocation::InTransit(from, trace) => {
                    let next = self.shards.named(&trace.to);
                    let expected = next.map(|next| (next.index, trace.moves + 1));
                    self.hand_over(device, from, trace).await.map(|()| expected)
                }
                DeviceLocation::RegionMoving => Err(CommandRefusal::Unavailable),
                DeviceLocation::Deleted => {
                    let forgotten = self.forget_traces(device, &search.released_in).await;
                    forgotten.map(|()| None)
                }
            };
            let timeout = match search.newest() {
                Some(_) => DEVICE_MOVE_TIMEOUT,
                None => EXISTS_TIMEOUT,
            };
            let is_late = runtime::since(begun) > timeout;
            match done {
                Err(CommandRefusal::Moved) => return Err(CommandRefusal::Moved),
                Err(_) if is_late => return Err(CommandRefusal::Unavailable),
                Err(_) => runtime::sleep(RETRY_DELAY).await,
                Ok(_) => {}
            }
            let next = self.search_after(device, done.ok().flatten()).await;
            earlier = Some(std::mem::replace(&mut search, next));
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

    /// Lets a device leave its region in the shard `from`, for another region there or in `to`.
    async fn leave(
        &self,
        device: &str,
        (from, trace): (ShardIndex, &DeviceTrace),
        (to, region): (ShardIndex, &str),
    ) -> Result<(), CommandRefusal> {
        if from == to {
            let set = log::SetRegion {
                device: device.to_owned(),
                region: region.to_owned(),
                last_ms: trace.last_ms,
            };
            return self.set_region(to, set).await;
        }
        let (from, to) = (self.shards.get(from), self.shards.get(to));
        if to.state.lock().is_sealed(region, device) {
            return Err(CommandRefusal::Moved);
        }
        note_restless(device, trace.moves);
        let release = v1::ReleaseDevice {
            shard: from.name.clone(),
            device: device.to_owned(),
            moves: trace.moves,
            to: to.name.clone(),
            region: region.to_owned(),
            again: false,
        };
        self.release(from, release).await
    }

    /// Clears the entries of a deleted device in shards that still record it as moved to another
    /// shard.
    async fn forget_traces(
        &self,
        device: &str,
        released_in: &[ShardIndex],
    ) -> Result<(), CommandRefusal> {
        for shard in released_in {
            // Another node may have created the device again since the search.
            let there = self.search_in(self.shards.get(*shard), device).await;
            let there = there.ok_or(CommandRefusal::Unavailable)?;
            if !there.released_in.is_empty() {
                let forget = log::ForgetDevices {
                    devices: vec![device.to_owned()],
                    inputs: Vec::new(),
                };
                let forget = log::command::Body::ForgetDevices(forget);
                self.step(*shard, forget).await?;
            }
        }
        Ok(())
    }

    async fn step(
        &self,
        shard: ShardIndex,
        command: log::command::Body,
    ) -> Result<Reply, CommandRefusal> {
        let proposed = self.shards.get(shard).propose(command);
        match runtime::timeout(ANSWER_TIMEOUT, proposed)
            .await
            .unwrap_or(Err(CommandRefusal::Unknown))?
        {
            Reply::Moved(_) => Err(CommandRefusal::Moved),
            reply => Ok(reply),
        }
    }

    async fn set_region(
        &self,
        shard: ShardIndex,
        set: log::SetRegion,
    ) -> Result<(), CommandRefusal> {
        match self.step(shard, log::command::Body::SetRegion(set)).await? {
            // Another publish has moved the device, or it has a newer fix. The next attempt finds
            // out.
            Reply::Duplicate => Err(CommandRefusal::Unavailable),
            _ => Ok(()),
        }
    }

    /// Asks the leader of a shard to release a device. Only the leader knows the fixes that are in
    /// no log.
    async fn release(
        &self,
        shard: &Shard,
        release: v1::ReleaseDevice,
    ) -> Result<(), CommandRefusal> {
        let index = match shard.leader.node() {
            Some(leader) if leader == self.id => self.release_here(release).await?,
            Some(leader) => {
                let peers = &self.dispatch.peers;
                peers.call(leader, release, ANSWER_TIMEOUT).await?
            }
            None => return Err(CommandRefusal::Unavailable),
        };
        match shard.has_applied(index, ANSWER_TIMEOUT).await || !shard.has_replica() {
            true => Ok(()),
            false => Err(CommandRefusal::Unknown),
        }
    }

    /// Releases a device as the leader of the shard. Returns the applied index of the log after
    /// that.
    pub async fn release_here(&self, release: v1::ReleaseDevice) -> Result<u64, CommandRefusal> {
        let shard = self
            .shards
            .named(&release.shard)
            .ok_or(CommandRefusal::Unavailable)?;
        if !shard.leading.leads() || !shard.gate.takes_commands() {
            return Err(CommandRefusal::Unavailable);
        }
        // An outline may show fewer erasures. The new shard then has the device released again.
        let new_shard = self.shards.named(&release.to);
        let erasures = new_shard.map_or(0, |to| to.state.lock().erasures());
        let pending = shard.admission.lock().release(&release.device);
        let (done, answer) = oneshot::channel();
        let proposal = Proposal {
            command: log::command::Body::ReleaseDevice(log::ReleaseDevice {
                device: release.device.clone(),
                moves: release.moves,
                to: release.to,
                pending,
                region: release.region,
                again: release.again,
                erasures,
            }),
            connection: None,
            waiter: Waiter::Fixes {
                device: release.device,
                publisher: None,
                done,
            },
        };
        shard.submit_with(Box::new(proposal)).await;
        match runtime::timeout(ANSWER_TIMEOUT, answer).await {
            Ok(Ok(reply)) => reply.map(|_| shard.group.status().applied_index),
            Ok(Err(_)) | Err(_) => Err(CommandRefusal::Unknown),
        }
    }

    /// Transfers a released device, with its retained position, to the shard that it was released
    /// to.
    async fn hand_over(
        &self,
        device: &str,
        from: ShardIndex,
        leaving: &DeviceTrace,
    ) -> Result<(), CommandRefusal> {
        let (moves, erasures) = (leaving.moves, leaving.erasures);
        let to = self.shards.named(&leaving.to).map(|to| to.index);
        if to.is_none() && !self.shards.map().has_removed(&leaving.to) {
            return Err(CommandRefusal::Unavailable);
        }
        let (Some(former), Some(state)) = (&leaving.position_region, &leaving.state) else {
            // The move was completed in the meantime.
            return Ok(());
        };
        let retained = self.retained_elsewhere(device, (from, former)).await?;
        let take = log::TakeDevice {
            device: device.to_owned(),
            moves: moves + 1,
            state: state.clone(),
            region: leaving.region.clone(),
            retained: retained.or_else(|| leaving.retained.clone()),
            erasures,
        };
        let taken = match to {
            Some(to) => self.step(to, log::command::Body::TakeDevice(take)).await,
            // The region was removed before the device arrived.
            None => Err(CommandRefusal::Moved),
        };
        match taken {
            Ok(Reply::Stale) => {
                let release = (from, moves);
                return self
                    .release_again(device, release, leaving.region.clone(), None)
                    .await;
            }
            Err(CommandRefusal::Moved) => {
                let (release, left) = ((from, moves), Some(leaving.to.as_str()));
                return self
                    .release_again(device, release, leaving.region.clone(), left)
                    .await;
            }
            Err(refused) => return Err(refused),
            Ok(_) => {}
        }
        // The old shard keeps the state, so that the position stays visible until the replicas of
        // the other nodes have it in the new shard. `run` removes it.
        let settle = log::SettleDevice {
            device: device.to_owned(),
            moves,
            region: former.clone(),
            keeps_state: true,
            erasures,
        };
        self.settle(from, settle).await;
        Ok(())
    }

    /// Releases a device again that the new shard did not take. Either the region has left the
    /// shard `left`, or devices were deleted since the release, perhaps this one.
    async fn release_again(
        &self,
        device: &str,
        (from, moves): (ShardIndex, u64),
        region: String,
        left: Option<&str>,
    ) -> Result<(), CommandRefusal> {
        let mut is_fresh = self.is_alone;
        if !is_fresh && self.has_all_replicas() {
            let (lagging, possible) = (self.lagging_shards().await, self.possible_shards(device));
            is_fresh = !possible.iter().any(|shard| lagging.contains(&shard.index));
        }
        let search = self.search(device).await;
        let is_complete = match search.searched {
            Searched::Replicas => is_fresh,
            Searched::AllLeaders => true,
            Searched::LiveLeaders | Searched::SomeShards => search.shard().is_some(),
        };
        if !is_complete {
            return Err(CommandRefusal::Unavailable);
        }
        let is_newest = matches!(
            search.location(),
            DeviceLocation::InTransit(shard, newest) if shard == from && newest.moves == moves
        );
        if !is_newest {
            // The device was deleted, or the new shard had it before and it has moved on.
            return Ok(());
        }
        let topic = position_topic(&region, device).ok_or(CommandRefusal::Unavailable)?;
        // The region's move may be waiting for this publish, so the next shard is used already.
        let to = self.shards.get(self.shards.map().next_of_topic(&topic));
        if left == Some(to.name.as_str()) {
            // This node does not know the new shard of the region yet.
            return Err(CommandRefusal::Unavailable);
        }
        let known = to.state.lock().erasures();
        let erasures = (search.answered.get(&to.index)).map_or(known, |told| known.max(*told));
        let release = log::ReleaseDevice {
            device: device.to_owned(),
            moves,
            to: to.name.clone(),
            pending: None,
            region,
            again: true,
            erasures,
        };
        let release = log::command::Body::ReleaseDevice(release);
        self.step(from, release).await.map(drop)
    }

    /// The retained position of a device in the region that it leaves, if another shard than `from`
    /// has it: a topic outside the regions may belong to another shard than the position of its
    /// region.
    async fn retained_elsewhere(
        &self,
        device: &str,
        (from, region): (ShardIndex, &str),
    ) -> Result<Option<events::EnrichedPosition>, CommandRefusal> {
        let owner = self.shard_of_position(region, device);
        let Some(owner) = owner.filter(|owner| *owner != from) else {
            return Ok(None);
        };
        let owner = self.shards.get(owner);
        if let Some(state) = owner.replica() {
            return Ok(state.retained_position(region, device).cloned());
        }
        let query = v1::LeftPositionQuery {
            region: region.to_owned(),
            device: device.to_owned(),
        };
        let asked = (self.shards).ask(owner, &LeftPosition, query, Respondent::Replica);
        let answer = asked.await.map_err(|_| CommandRefusal::Unavailable)?;
        Ok(answer.position)
    }

    /// The shard that retains the positions of a device in `region`.
    fn shard_of_position(&self, region: &str, device: &str) -> Option<ShardIndex> {
        Some(self.shards.map().of_topic(&position_topic(region, device)?))
    }

    /// Cleans up after another shard has taken the device from `from`. The device may have crossed
    /// again before these commands are applied: the number of its moves shows that.
    async fn settle(&self, from: ShardIndex, settle: log::SettleDevice) {
        let owner = self.shard_of_position(&settle.region, &settle.device);
        let shards: BTreeSet<ShardIndex> = owner.into_iter().chain([from]).collect();
        for shard in shards {
            let command = log::command::Body::SettleDevice(settle.clone());
            self.shards.get(shard).submit(command).await;
        }
    }

    /// Completes the move of a device that `from` has released, if it is unfinished: the publisher,
    /// or the node that began the move, may have failed.
    async fn finish(&self, from: &Shard, device: &str) {
        let leaving = from.replica().and_then(|state| trace_in(&state, device));
        let Some(leaving) = leaving.filter(|leaving| leaving.state.is_some()) else {
            return;
        };
        let moves = leaving.moves;
        let next = self.shards.named(&leaving.to);
        // The wait for it would hold up the moves to other shards.
        if next.is_some_and(Shard::is_down) {
            return;
        }
        let expected = next.map(|next| (next.index, moves + 1));
        let search = self.search_after(device, expected).await;
        let is_newest = matches!(search.location(), DeviceLocation::InTransit(_, newest) if newest.moves == moves);
        if !is_newest {
            // This is the only copy of the state until a newer trace is found. A search that lacks
            // shards may not even have this trace.
            let is_taken = search
                .newest()
                .is_some_and(|(_, newest)| newest.moves > moves);
            if let Some(region) = leaving.position_region
                && (is_taken || !search.lacks_shards())
            {
                let settle = log::SettleDevice {
                    device: device.to_owned(),
                    moves,
                    region,
                    keeps_state: false,
                    erasures: leaving.erasures,
                };
                self.settle(from.index, settle).await;
            }
            return;
        }
        if let Err(error) = self.hand_over(device, from.index, &leaving).await {
            tracing::debug!(device, %error, "A device is still moving to another shard");
        }
    }
}

fn position_topic(region: &str, device: &str) -> Option<TopicName> {
    crate::router::topic(&format!("geo/{region}/{}/position", device_name(device)))
}

/// Completes unfinished moves of devices, in the shards that this node leads, and returns devices
/// that this node has moved for a late fix.
pub async fn run(tracking: Arc<Tracking>, mut stop: watch::Receiver<bool>) {
    let mut seen: BTreeMap<ShardIndex, BTreeSet<String>> = BTreeMap::new();
    let mut twins = twins::TwinSearch::default();
    loop {
        tokio::select! {
            biased;
            () = runtime::sleep(POLL_INTERVAL) => {}
            _ = stop.changed() => return,
        }
        for shard in tracking.shards.iter() {
            let leaving = leaving_devices(shard);
            let before = seen
                .insert(shard.index, leaving.clone())
                .unwrap_or_default();
            let due: Vec<&String> = leaving.intersection(&before).collect();
            if due.is_empty() {
                continue;
            }
            for batch in due.chunks(tracking.devices_at_once()) {
                let mut finishes = Vec::with_capacity(batch.len());
                for device in batch {
                    finishes.push(tracking.finish(shard, device));
                }
                join_all(finishes).await;
            }
        }
        tracking.return_devices().await;
        twins.advance(&tracking).await;
    }
}

/// The devices that `shard` has released and whose states it still has, if this node leads it.
fn leaving_devices(shard: &Shard) -> BTreeSet<String> {
    let leads = shard.leading.leads() && !shard.is_down();
    match leads.then(|| shard.replica()).flatten() {
        Some(state) => state.leaving_devices().map(str::to_owned).collect(),
        None => BTreeSet::new(),
    }
}

fn note_restless(device: &str, moves: u64) {
    if moves > 0 && moves.is_multiple_of(MOVES_NOTED) {
        tracing::warn!(
            device,
            moves,
            "A device changes its region often: if several vehicles have the same name, set geo.device_scope = \"region\""
        );
    }
}
