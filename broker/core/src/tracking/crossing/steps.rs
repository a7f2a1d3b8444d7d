//! The log commands by which the state of a device moves: release, take and settle.
//!
//! `crossing ─► **steps** ─► the logs of both shards`.

use std::collections::BTreeSet;

use meridian_base::runtime;
use meridian_geo_engine::device_name;
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1::{self, DeviceTrace};
use meridian_proto::v1 as events;
use meridian_shard::{Reply, log};
use tokio::sync::oneshot;

use crate::router::ShardIndex;
use crate::shards::{
    CommandRefusal, ENTRY_TIMEOUT, FixesWait, Proposal, Respondent, SLOW_COMMAND_TIMEOUT, Shard,
    Waiter,
};
use crate::tracking::Tracking;
use crate::tracking::questions::LeftPosition;
use crate::tracking::traces::{DeviceLocation, Searched};

/// A warning is logged after each such number of moves: several vehicles may share one name.
const MOVES_NOTED: u64 = 100;

impl Tracking {
    /// Lets a device leave its region in the shard `from`, for another region there or in `to`.
    pub(super) async fn leave(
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
    pub(super) async fn forget_traces(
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

    #[runtime::boxed_future]
    async fn step(
        &self,
        shard: ShardIndex,
        command: log::command::Body,
    ) -> Result<Reply, CommandRefusal> {
        let shard = self.shards.get(shard);
        let reply = shard.timeout_without_progress(SLOW_COMMAND_TIMEOUT, shard.propose(command));
        match reply.await.unwrap_or(Err(CommandRefusal::Unknown))? {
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
    #[runtime::boxed_future]
    pub(super) async fn release(
        &self,
        shard: &Shard,
        release: v1::ReleaseDevice,
    ) -> Result<(), CommandRefusal> {
        let index = match shard.leader.node() {
            Some(leader) if leader == self.id => self.release_here(release).await?,
            Some(leader) => {
                let peers = &self.dispatch.peers;
                tokio::select! {
                    biased;
                    index = peers.call(leader, release, SLOW_COMMAND_TIMEOUT) => index?,
                    () = shard.leader.changed() => return Err(CommandRefusal::Unknown),
                }
            }
            None => return Err(CommandRefusal::Unavailable),
        };
        match shard.has_applied(index, ENTRY_TIMEOUT).await || !shard.has_replica() {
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
                wait: FixesWait::Unknown,
                device: release.device,
                publisher: None,
                done,
            },
        };
        self.submit_admitted(shard.index, Box::new(proposal)).await;
        match runtime::timeout(SLOW_COMMAND_TIMEOUT, answer).await {
            Ok(Ok(reply)) => reply.map(|_| shard.group.applied_index()),
            Ok(Err(_)) | Err(_) => Err(CommandRefusal::Unknown),
        }
    }

    /// Transfers a released device, with its retained position, to the shard that it was released
    /// to.
    #[runtime::boxed_future]
    pub(super) async fn hand_over(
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

    /// Whether no shard can clear the retained position of a device in `region` at the moment,
    /// because that region is getting its own shard.
    pub(super) fn is_position_sealed(&self, region: &str, device: &str) -> bool {
        let owner = self.shard_of_position(region, device);
        owner.is_some_and(|owner| {
            self.shards
                .get(owner)
                .state
                .lock()
                .is_sealed(region, device)
        })
    }

    /// Cleans up after another shard has taken the device from `from`. The device may have crossed
    /// again before these commands are applied: the number of its moves shows that.
    pub(super) async fn settle(&self, from: ShardIndex, settle: log::SettleDevice) {
        let owner = self.shard_of_position(&settle.region, &settle.device);
        let shards: BTreeSet<ShardIndex> = owner.into_iter().chain([from]).collect();
        for shard in shards {
            let command = log::command::Body::SettleDevice(settle.clone());
            self.shards.get(shard).submit(command).await;
        }
    }
}

fn position_topic(region: &str, device: &str) -> Option<TopicName> {
    crate::router::topic(&format!("geo/{region}/{}/position", device_name(device)))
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
