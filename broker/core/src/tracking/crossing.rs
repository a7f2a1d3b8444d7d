//! Moves the state of a device that begins to publish to another region. The state arrives there
//! before the device's fixes.
//!
//! `publish ─► **crossing** ─► old shard: release ─► new shard: take ─► the publish goes on`.
//!
//! A device therefore has one state, wherever it publishes. Each step is a log command that can be
//! repeated. The shard states show how far the move has come, so any node can continue it after
//! another node has failed. [`run`] completes moves that were left unfinished, and returns devices
//! that were moved for a late fix.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_geo_engine::{Residence, device_name, key_prefix};
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_proto::v1 as events;
use meridian_shard::{Reply, log};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::Tracking;
use crate::router::ShardIndex;
use crate::shards::{CommandRefusal, Proposal, Shard, Waiter};

/// Maximum time for which a publish waits for the state of its device.
const DEVICE_MOVE_TIMEOUT: Duration = Duration::from_secs(4);
/// Timeout for one answer of a shard's leader.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// Maximum duration of an election.
const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two checks for unfinished moves.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Delay before a device returns from the region of a late fix. By then the fix is judged, and
/// further late ones may have followed it.
const RETURN_DELAY: Duration = Duration::from_secs(2);
/// A warning is logged after each such number of moves: several vehicles may share one name.
const MOVES_NOTED: u64 = 100;

/// Lets concurrent callers that need the newest state of all shards share the requests.
#[derive(Debug, Default)]
pub struct Freshness {
    asked: AtomicU64,
    /// The last request whose answers, and those of all earlier ones, have arrived.
    answered: tokio::sync::Mutex<u64>,
}

/// Devices that have changed their region lately, by their keys.
#[derive(Debug, Default)]
pub struct Crossed(Mutex<BTreeMap<String, LastFix>>);

/// The last fix of a device before it changed its region.
#[derive(Debug, Clone)]
struct LastFix {
    ts_ms: i64,
    region: String,
    shard: ShardIndex,
    /// When the device changed its region.
    since: Instant,
}

/// A device that a shard has released.
#[derive(Debug, Clone, PartialEq)]
struct Leaving {
    from: ShardIndex,
    /// The shard that the device goes to, and its region there.
    to: String,
    region: String,
    moves: u64,
    /// Same as in `ReleaseDevice` of the log.
    erasures: u64,
    state: Vec<u8>,
}

/// The location of a device's newest state.
#[derive(Debug, Clone, PartialEq)]
enum DeviceLocation {
    /// In this shard.
    Here {
        shard: ShardIndex,
        region: String,
        moves: u64,
        /// Time of its last fix in the log.
        last_ms: i64,
    },
    /// Released by one shard, and not yet taken by the other.
    InTransit(Leaving),
    /// Moving together with its region.
    RegionMoving,
    /// The device was deleted: shards had its state, and none has it now.
    Deleted,
}

impl DeviceLocation {
    /// Returns the location of a device according to `shard`, with the number of moves and a time.
    /// The location with the greater values is the newer one.
    fn of(shard: ShardIndex, residence: Residence<'_>) -> Option<(u64, i64, DeviceLocation)> {
        Some(match residence {
            Residence::Unknown => return None,
            // If the region has arrived in its new shard, that shard has the state with the same
            // number of moves.
            Residence::Aside { moves } => (moves, i64::MIN, DeviceLocation::RegionMoving),
            Residence::Here {
                moves,
                region,
                last_ms,
            } => {
                let region = region.to_owned();
                let here = DeviceLocation::Here {
                    shard,
                    region,
                    moves,
                    last_ms,
                };
                (moves, last_ms, here)
            }
            Residence::Released {
                moves,
                to,
                region,
                erasures,
                state: Some(state),
            } => {
                let leaving = Leaving {
                    from: shard,
                    to: to.to_owned(),
                    region: region.to_owned(),
                    moves,
                    erasures,
                    state: state.to_vec(),
                };
                (moves, i64::MAX, DeviceLocation::InTransit(leaving))
            }
            Residence::Released { moves, .. } => (moves, i64::MAX, DeviceLocation::Deleted),
        })
    }
}

impl Tracking {
    /// Whether the state of a device is in the shard that its fixes go to. If that shard does not
    /// know the device, another shard may have the state.
    pub fn is_at_home(&self, shard: &Shard, region: &str, device: &str) -> bool {
        let keys = self.agreed.device_keys();
        if !self.agreed.spans_regions(keys.prefix(region)) {
            return true;
        }
        let key = keys.key(region, device);
        if self.redirects.has(&key) {
            return false;
        }
        let state = shard.state.lock();
        matches!(state.residence(&key), Residence::Here { region: known, .. } if known == region)
    }

    /// Whether no other shard has a newer state of a device: releases before this one kept a state
    /// in each shard that the device published to.
    pub fn is_newest_in(&self, shard: ShardIndex, key: &str) -> bool {
        !self.agreed.spans_regions(key_prefix(key)) || self.shard_of_device(key) == Some(shard)
    }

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
        let last = self.last_fix(device);
        self.move_device(device, region, to).await?;
        if let Some(last) = last.filter(|last| last.region != region) {
            let mut crossed = self.crossed.0.lock();
            let known = crossed.entry(device.to_owned());
            let known = known.or_insert_with(|| last.clone());
            // After a late fix, the device is still to return to its first region.
            if last.ts_ms > known.ts_ms {
                *known = last;
            }
        }
        Ok(())
    }

    /// The last fix of a device, as far as this node knows.
    fn last_fix(&self, device: &str) -> Option<LastFix> {
        let Some(DeviceLocation::Here { shard, region, .. }) = self.find_device(device) else {
            return None;
        };
        let last = self.shards.get(shard).state.lock().positions().get(device);
        Some(LastFix {
            ts_ms: last?.fix.ts_ms,
            region,
            shard,
            since: runtime::now(),
        })
    }

    /// Returns the devices that have changed their region for a late fix.
    async fn return_devices(&self) {
        let due = {
            let mut crossed = self.crossed.0.lock();
            let all = std::mem::take(&mut *crossed).into_iter();
            let is_due = |(_, last): &(String, LastFix)| runtime::since(last.since) >= RETURN_DELAY;
            let (due, rest): (BTreeMap<_, _>, BTreeMap<_, _>) = all.partition(is_due);
            *crossed = rest;
            due
        };
        let mut due = due.into_iter();
        while let Some((device, last)) = due.next() {
            let was_late = |now: LastFix| now.region != last.region && now.ts_ms <= last.ts_ms;
            if !self.last_fix(&device).is_some_and(was_late) {
                continue;
            }
            let returned = self.move_device(&device, &last.region, last.shard).await;
            if let Err(error) = returned {
                tracing::debug!(device, %error, "A device stays in the region of a late fix until its next fix");
                // The shards may be unavailable for a while.
                self.crossed.0.lock().extend(due);
                return;
            }
        }
    }

    async fn move_device(
        &self,
        device: &str,
        region: &str,
        to: ShardIndex,
    ) -> Result<(), CommandRefusal> {
        let begun = runtime::now();
        let mut is_fresh = false;
        loop {
            let place = self.find_device(device);
            if matches!(place, None | Some(DeviceLocation::Deleted)) && !is_fresh && !self.is_alone
            {
                // Another node may have created the device a moment ago.
                is_fresh = self.has_all_shards() && self.catch_up_all().await;
                if !is_fresh {
                    if runtime::since(begun) > DEVICE_MOVE_TIMEOUT {
                        return Err(CommandRefusal::Unavailable);
                    }
                    runtime::sleep(RETRY_DELAY).await;
                }
                continue;
            }
            is_fresh = false;
            let done = match place {
                None => return Ok(()),
                Some(DeviceLocation::Here {
                    shard,
                    region: known,
                    ..
                }) if shard == to && known == region => {
                    return Ok(());
                }
                Some(DeviceLocation::Here { shard, last_ms, .. }) if shard == to => {
                    let set = log::SetRegion {
                        device: device.to_owned(),
                        region: region.to_owned(),
                        last_ms,
                    };
                    self.set_region(to, set).await
                }
                Some(DeviceLocation::Here { .. }) if self.refuses(to, region, device) => {
                    return Err(CommandRefusal::Moved);
                }
                Some(DeviceLocation::Here { shard, moves, .. }) => {
                    note_restless(device, moves);
                    let release = v1::ReleaseDevice {
                        shard: self.shards.get(shard).name.clone(),
                        device: device.to_owned(),
                        moves,
                        to: self.shards.get(to).name.clone(),
                        region: region.to_owned(),
                        again: false,
                    };
                    self.release(self.shards.get(shard), release).await
                }
                Some(DeviceLocation::InTransit(leaving)) => self.hand_over(device, leaving).await,
                Some(DeviceLocation::RegionMoving) => Err(CommandRefusal::Unavailable),
                Some(DeviceLocation::Deleted) => self.forget_traces(device).await,
            };
            match done {
                Ok(()) => {}
                Err(CommandRefusal::Moved) => return Err(CommandRefusal::Moved),
                Err(_) if runtime::since(begun) > DEVICE_MOVE_TIMEOUT => {
                    return Err(CommandRefusal::Unavailable);
                }
                Err(_) => runtime::sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Returns the location of the device's newest state according to this node's replicas; `None`
    /// if no shard knows the device.
    fn find_device(&self, device: &str) -> Option<DeviceLocation> {
        let mut found: Option<(u64, i64, DeviceLocation)> = None;
        for shard in self.shards.iter() {
            let state = shard.state.lock();
            let Some(place) = DeviceLocation::of(shard.index, state.residence(device)) else {
                continue;
            };
            let is_newer =
                |known: &(u64, i64, DeviceLocation)| (known.0, known.1) < (place.0, place.1);
            if found.as_ref().is_none_or(is_newer) {
                found = Some(place);
            }
        }
        found.map(|(.., place)| place)
    }

    /// Whether this node has opened the shard of each region. After a crash it may learn of a
    /// region from the log of the meta group, and open its shard while it serves.
    fn has_all_shards(&self) -> bool {
        let meta = self.meta.lock();
        let mut regions = meta.regions();
        regions.all(|region| self.shards.named(&region.name).is_some())
    }

    /// Whether a shard no longer accepts data of a device in a region.
    fn refuses(&self, shard: ShardIndex, region: &str, device: &str) -> bool {
        let state = self.shards.get(shard).state.lock();
        state.is_sealed(region, device)
    }

    /// Whether a replica of this node has a state of the device, or a trace of one.
    pub fn knows_device(&self, device: &str) -> bool {
        self.find_device(device).is_some()
    }

    /// Whether a device exists, as far as this node knows. A deleted one does not.
    pub fn has_device(&self, device: &str) -> bool {
        let place = self.find_device(device);
        place.is_some_and(|place| place != DeviceLocation::Deleted)
    }

    /// The shard that has the state of a device, as far as this node knows.
    pub fn shard_of_device(&self, device: &str) -> Option<ShardIndex> {
        match self.find_device(device)? {
            DeviceLocation::Here { shard, .. } => Some(shard),
            DeviceLocation::InTransit(_)
            | DeviceLocation::RegionMoving
            | DeviceLocation::Deleted => None,
        }
    }

    /// Clears the entries of a deleted device in shards that still record it as moved to another
    /// shard.
    async fn forget_traces(&self, device: &str) -> Result<(), CommandRefusal> {
        for shard in self.shards.iter() {
            if matches!(
                shard.state.lock().residence(device),
                Residence::Released { .. }
            ) {
                let devices = vec![device.to_owned()];
                let forget = log::ForgetDevices {
                    devices,
                    inputs: Vec::new(),
                };
                let forget = log::command::Body::ForgetDevices(forget);
                self.step(shard.index, forget).await?;
            }
        }
        Ok(())
    }

    /// Waits until all replicas of this node have applied everything that was acknowledged on any
    /// node. Returns whether they have.
    pub async fn catch_up_all(&self) -> bool {
        let wanted = self.freshness.asked.fetch_add(1, Ordering::AcqRel) + 1;
        let mut answered = self.freshness.answered.lock().await;
        if *answered >= wanted {
            return true;
        }
        let covers = self.freshness.asked.load(Ordering::Acquire);
        let shards = self.shards.iter();
        let caught_up = shards.map(|shard| shard.catch_up(NEW_LEADER_TIMEOUT));
        let caught_up = futures::future::join_all(caught_up).await;
        let have_all = caught_up.into_iter().all(|has_caught_up| has_caught_up);
        if have_all {
            *answered = covers;
        }
        have_all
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
        let index = match shard.group.status().leader {
            Some(leader) if leader == self.id => self.release_here(release).await?,
            Some(leader) => {
                let request = request::Body::ReleaseDevice(release);
                match self
                    .dispatch
                    .peers
                    .ask(leader, request, ANSWER_TIMEOUT)
                    .await?
                {
                    reply::Body::Index(index) => index,
                    _ => return Err(CommandRefusal::Unavailable),
                }
            }
            None => return Err(CommandRefusal::Unavailable),
        };
        match shard.has_applied(index, ANSWER_TIMEOUT).await {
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
    async fn hand_over(&self, device: &str, leaving: Leaving) -> Result<(), CommandRefusal> {
        let Leaving {
            from,
            moves,
            erasures,
            ..
        } = leaving;
        let to = self.shards.named(&leaving.to).map(|to| to.index);
        if to.is_none() && !self.shards.map().has_removed(&leaving.to) {
            return Err(CommandRefusal::Unavailable);
        }
        let Some((former, retained)) = self.left_behind(from, device) else {
            // The move was completed in the meantime.
            return Ok(());
        };
        let take = log::TakeDevice {
            device: device.to_owned(),
            moves: moves + 1,
            state: leaving.state.into(),
            region: leaving.region.clone(),
            retained,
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
                    .release_again(device, release, leaving.region, None)
                    .await;
            }
            Err(CommandRefusal::Moved) => {
                let (release, left) = ((from, moves), Some(leaving.to.as_str()));
                return self
                    .release_again(device, release, leaving.region, left)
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
            region: former,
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
        if !self.is_alone && !self.catch_up_all().await {
            return Err(CommandRefusal::Unavailable);
        }
        let is_newest = matches!(
            self.find_device(device),
            Some(DeviceLocation::InTransit(newest)) if newest.from == from && newest.moves == moves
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
        let release = log::ReleaseDevice {
            device: device.to_owned(),
            moves,
            to: to.name.clone(),
            pending: None,
            region,
            again: true,
            erasures: to.state.lock().erasures(),
        };
        let release = log::command::Body::ReleaseDevice(release);
        self.step(from, release).await.map(drop)
    }

    /// Returns the region in which a shard has released a device, and the device's retained
    /// position there.
    fn left_behind(
        &self,
        from: ShardIndex,
        device: &str,
    ) -> Option<(String, Option<events::EnrichedPosition>)> {
        let region = {
            let state = self.shards.get(from).state.lock();
            state.positions().get(device)?.region
        };
        // A topic outside the regions may belong to another shard than the position of its region.
        let owner = self.shard_of_position(&region, device).unwrap_or(from);
        let retained = [owner, from].into_iter().find_map(|shard| {
            let state = self.shards.get(shard).state.lock();
            state.retained_position(&region, device).cloned()
        });
        Some((region, retained))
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
        let place = DeviceLocation::of(from.index, from.state.lock().residence(device));
        let Some((moves, _, DeviceLocation::InTransit(leaving))) = place else {
            return;
        };
        let newest = self.find_device(device);
        let is_taken =
            !matches!(newest, Some(DeviceLocation::InTransit(newest)) if newest.moves == moves);
        if is_taken {
            if let Some((region, _)) = self.left_behind(from.index, device) {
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
        if let Err(error) = self.hand_over(device, leaving).await {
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
    loop {
        tokio::select! {
            biased;
            () = runtime::sleep(POLL_INTERVAL) => {}
            _ = stop.changed() => return,
        }
        for shard in tracking.shards.iter() {
            let leaving: BTreeSet<String> = match shard.leading.leads() {
                true => shard
                    .state
                    .lock()
                    .leaving_devices()
                    .map(str::to_owned)
                    .collect(),
                false => BTreeSet::new(),
            };
            let before = seen
                .insert(shard.index, leaving.clone())
                .unwrap_or_default();
            for device in leaving.intersection(&before) {
                tracking.finish(shard, device).await;
            }
        }
        tracking.return_devices().await;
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
