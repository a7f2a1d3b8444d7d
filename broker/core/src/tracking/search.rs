//! Searches the shards for a device. A node with all replicas looks into them. Any other node asks
//! the leaders, with one request for each node that leads a shard.
//!
//! `crossing ─► **search** ─► replicas here, or leaders ─► traces`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use meridian_base::runtime::{self, join_all};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;

use super::Tracking;
use super::questions::TracedDevices;
use super::search_batches::{CATCH_UP_TIMEOUT, SharedReply};
use super::traces::{DeviceLocation, DeviceSearch, Searched, trace_in};
use crate::router::ShardIndex;
use crate::shards::{CommandRefusal, Question as _, Respondent, Shard};

/// How long a search that has found the device waits for the other nodes. They matter only if two
/// nodes have created the device at the same moment, so a silent one must not hold the device up.
const OTHER_NODES_TIMEOUT: Duration = Duration::from_millis(50);
/// A leader that has not caught up after this time asks a majority.
const READ_INDEX_DELAY: Duration = Duration::from_millis(100);
/// Interval at which a leader that catches up checks whether it still leads.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A leader without answers from a majority for this long does not delay its node's reply.
const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait for the proof that a device is new. By then, a shard that has lost its majority
/// counts as down.
pub(super) const EXISTS_TIMEOUT: Duration = Duration::from_secs(9);
/// Delay between two such attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// Where a device is, compared with a shard to which its fixes have gone.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Whereabouts {
    /// The shard has the device, or no shard is known to have it.
    Unmoved,
    /// This shard has the device now.
    Moved(ShardIndex),
    /// The device is between two shards, or a leader has not answered. Has the shard to which the
    /// device was released last, if that is known.
    Uncertain(Option<ShardIndex>),
}

impl Tracking {
    /// Whether this node uses a replica of each shard.
    pub(super) fn has_all_replicas(&self) -> bool {
        self.shards.iter().all(Shard::has_replica)
    }

    /// Whether this node has opened the shard of each region. After a crash it may learn of a
    /// region from the log of the meta group, and open its shard while it serves.
    pub(super) fn has_all_shards(&self) -> bool {
        let meta = self.meta.lock();
        let mut regions = meta.regions();
        regions.all(|region| self.shards.named(&region.name).is_some())
    }

    /// Searches the replicas of this node.
    pub(super) fn search_replicas(&self, device: &str) -> DeviceSearch {
        search_replicas_of(self.shards.iter(), device)
    }

    /// Searches all shards.
    pub(super) async fn search(&self, device: &str) -> DeviceSearch {
        self.search_until(device, |search| search.shard().is_some())
            .await
    }

    /// The same, but a state that is found does not end the wait for other leaders.
    pub(super) async fn search_thoroughly(&self, device: &str) -> DeviceSearch {
        self.search_until(device, |_| false).await
    }

    async fn search_until(
        &self,
        device: &str,
        suffices: fn(&DeviceSearch) -> bool,
    ) -> DeviceSearch {
        let here = self.search_replicas(device);
        if here.searched == Searched::Replicas {
            return here;
        }
        Box::pin(self.search_leaders(device, suffices)).await
    }

    /// Searches one shard, in the same way as [`Tracking::search`]. `None` without an answer.
    #[runtime::boxed_future]
    pub(super) async fn search_in(&self, shard: &Shard, device: &str) -> Option<DeviceSearch> {
        if self.has_all_replicas() {
            let here = search_replicas_of(std::iter::once(shard), device);
            return Some(here).filter(|here| here.searched == Searched::Replicas);
        }
        let reply = self.ask_node(shard.leader.node()?, device).await?;
        let mut search = DeviceSearch::new(Searched::SomeShards);
        self.add_reply(&mut search, &reply, |index| index == shard.index);
        Some(search).filter(|search| !search.answered.is_empty())
    }

    async fn search_leaders(
        &self,
        device: &str,
        suffices: fn(&DeviceSearch) -> bool,
    ) -> DeviceSearch {
        let map = self.shards.current_map.watch();
        let (down, needed): (Vec<&Shard>, Vec<&Shard>) = self
            .possible_shards(device)
            .into_iter()
            .partition(|shard| shard.is_down());
        let has_needed = |search: &DeviceSearch| {
            (needed.iter()).all(|shard| search.answered.contains_key(&shard.index))
        };
        let live = self.shards.iter().filter(|shard| !shard.is_down());
        let leaders = live.filter_map(|shard| shard.leader.node());
        let leaders: BTreeSet<NodeId> = leaders.collect();
        let asked = leaders.into_iter().map(|node| self.ask_node(node, device));
        let mut asked: FuturesUnordered<_> = asked.collect();
        let mut search = DeviceSearch::new(Searched::SomeShards);
        let mut decided_at = None;
        loop {
            let next = match decided_at {
                None => asked.next().await,
                Some(at) => {
                    let left = OTHER_NODES_TIMEOUT.saturating_sub(runtime::since(at));
                    runtime::timeout(left, asked.next()).await.ok().flatten()
                }
            };
            let Some(reply) = next else { break };
            if let Some(reply) = reply {
                self.add_reply(&mut search, &reply, |_| true);
            }
            let is_decided = suffices(&search) || has_needed(&search);
            decided_at = is_decided.then(|| decided_at.unwrap_or_else(runtime::now));
        }
        // A region that has moved meanwhile may have taken the device past both answers.
        let is_same_map = matches!(map.has_changed(), Ok(false));
        if is_same_map && self.has_all_shards() && has_needed(&search) {
            search.searched = match down.is_empty() {
                true => Searched::AllLeaders,
                false => Searched::LiveLeaders,
            };
        }
        search
    }

    /// The shards that can have the device with this key.
    pub(super) fn possible_shards(&self, device: &str) -> Vec<&Shard> {
        let (map, keys) = (self.shards.map(), self.agreed.device_keys());
        let is_possible = |shard: &&Shard| map.may_have_device(shard.index, keys, device);
        self.shards.iter().filter(is_possible).collect()
    }

    /// Whether no replica that is left of the shards that are down has a trace of a device. `None`
    /// if one of them has not answered.
    #[runtime::boxed_future]
    pub(super) async fn is_unknown_to_survivors(&self, device: &str) -> Option<bool> {
        let query = v1::NameList {
            names: vec![device.to_owned()],
        };
        let (any_age, timeout) = ((Respondent::Replica, 0), TracedDevices::ATTEMPT_TIMEOUT);
        let mut is_unknown = !self.knows_device(device);
        for shard in self.possible_shards(device) {
            for node in shard.remote.survivors().unwrap_or_default() {
                let asked = shard.ask_within::<TracedDevices>(node, &query, any_age, timeout);
                is_unknown &= asked.await.ok()?.names.is_empty();
            }
        }
        Some(is_unknown)
    }

    #[runtime::boxed_future]
    async fn ask_node(&self, node: NodeId, device: &str) -> Option<SharedReply> {
        if node == self.id {
            let reply = self.search_as_leader(&[device.to_owned()]).await;
            return Some((Arc::new(reply), 0));
        }
        let asked = self.searches.ask(&self.dispatch.peers, node, device);
        asked.await.ok()
    }

    /// Adds the part of a reply that is about one device, and about the shards that `counts`.
    fn add_reply(
        &self,
        search: &mut DeviceSearch,
        (reply, place): &SharedReply,
        counts: impl Fn(ShardIndex) -> bool,
    ) {
        let index_of = |name: &str| {
            let index = self.shards.named(name).map(|shard| shard.index);
            index.filter(|index| counts(*index))
        };
        for shard in &reply.shards {
            let answered = index_of(&shard.name).map(|index| (index, shard.erasures));
            search.answered.extend(answered);
        }
        let first = reply.traces.partition_point(|trace| trace.device < *place);
        let traces = reply.traces[first..].iter();
        for trace in traces.take_while(|trace| trace.device == *place) {
            if let Some(index) = index_of(&trace.shard) {
                let trace = v1::DeviceTrace {
                    device: 0,
                    ..trace.clone()
                };
                search.add(index, trace);
            }
        }
    }

    /// Returns the traces of devices in the shards that this node certainly leads.
    pub async fn search_as_leader(&self, devices: &[String]) -> v1::SearchedDevices {
        let led: Vec<&Shard> = self.shards.iter().filter(|shard| may_lead(shard)).collect();
        let caught_up = join_all(led.iter().copied().map(catch_up_as_leader)).await;
        let mut reply = v1::SearchedDevices::default();
        for (shard, caught_up) in led.into_iter().zip(caught_up) {
            let Some(state) = shard.replica().filter(|_| caught_up) else {
                continue;
            };
            reply.shards.push(v1::SearchedShard {
                name: shard.name.clone(),
                erasures: state.erasures(),
            });
            for (device, key) in (0..).zip(devices) {
                let named = |trace| v1::DeviceTrace {
                    device,
                    shard: shard.name.clone(),
                    ..trace
                };
                reply.traces.extend(trace_in(&state, key).map(named));
            }
        }
        reply.traces.sort_by_key(|trace| trace.device);
        reply
    }

    /// Whether a replica of this node has a state of the device, or a trace of one.
    pub fn knows_device(&self, device: &str) -> bool {
        self.search_replicas(device).newest().is_some()
    }

    /// Whether a device exists, as far as the replicas of this node know. A deleted one does not.
    /// `None` if only other nodes can tell.
    pub(crate) fn has_device(&self, device: &str) -> Option<bool> {
        let search = self.search_replicas(device);
        let is_known = search.searched == Searched::Replicas || search.shard().is_some();
        is_known.then(|| search.has_state())
    }

    /// The same, with the help of other nodes.
    ///
    /// # Errors
    /// [`CommandRefusal::Unavailable`] if a shard that may have the device has no leader.
    #[runtime::boxed_future]
    pub(crate) async fn exists(&self, device: &str) -> Result<bool, CommandRefusal> {
        let (begun, mut earlier) = (runtime::now(), None);
        loop {
            let search = self.search(device).await;
            if search.has_state()
                || search.searched == Searched::Replicas
                || search.proves_absence(earlier.as_ref())
            {
                return Ok(search.has_state());
            }
            if search.searched == Searched::LiveLeaders
                && let Some(is_unknown) = self.is_unknown_to_survivors(device).await
            {
                return Ok(!is_unknown || search.newest().is_some());
            }
            if runtime::since(begun) > EXISTS_TIMEOUT {
                return Err(CommandRefusal::Unavailable);
            }
            earlier = Some(search);
            runtime::sleep(RETRY_DELAY).await;
        }
    }

    /// Tells where a device is whose fixes have gone to `shard`.
    pub async fn whereabouts(&self, shard: &Shard, device: &str) -> Whereabouts {
        // Only a shard without devices is removed, and it has no leader any more.
        if shard.is_removed() && !self.has_all_replicas() {
            let search = self.search(device).await;
            return search
                .shard()
                .map_or(Whereabouts::Unmoved, Whereabouts::Moved);
        }
        let Some(there) = self.search_in(shard, device).await else {
            return Whereabouts::Uncertain(None);
        };
        let is_released = !there.released_in.is_empty();
        // A device that has left with its region may have crossed to any shard since.
        let has_lost_region = || !self.shards.map().successor_shards(shard.index).is_empty();
        if !is_released && (there.shard().is_some() || !has_lost_region()) {
            return Whereabouts::Unmoved;
        }
        let search = self.search(device).await;
        match search.location() {
            DeviceLocation::Here(shard, _) => return Whereabouts::Moved(shard),
            DeviceLocation::Nowhere | DeviceLocation::Deleted if !is_released => {
                return Whereabouts::Unmoved;
            }
            _ => {}
        }
        let released = search.newest();
        let released = released.filter(|_| search.lacks_shards());
        let to = released.and_then(|(_, trace)| self.shards.named(&trace.to));
        Whereabouts::Uncertain(to.map(|to| to.index))
    }
}

/// Whether this node leads the shard, and has not lost its majority long ago.
fn may_lead(shard: &Shard) -> bool {
    let has_majority = |ago: Duration| ago < QUORUM_TIMEOUT;
    shard.leading.leads() && shard.group.quorum_acked().is_some_and(has_majority)
}

/// Waits until this leader has applied all acknowledged commands. Returns whether it has.
async fn catch_up_as_leader(shard: &Shard) -> bool {
    // With its lease, a leader needs no messages, but also waits for the entries that are not
    // committed yet. Under overload they take longer than a question to the majority.
    let by_majority = async {
        runtime::sleep(READ_INDEX_DELAY).await;
        shard.group.linearize(CATCH_UP_TIMEOUT).await
    };
    let deadline = runtime::now() + CATCH_UP_TIMEOUT;
    tokio::select! {
        biased;
        true = shard.leader.catch_up(&shard.leading) => true,
        Ok(()) = by_majority => true,
        true = shard.catch_up_by_entry() => true,
        _ = runtime::poll_until(deadline, POLL_INTERVAL, || !may_lead(shard)) => false,
    }
}

fn search_replicas_of<'a>(shards: impl Iterator<Item = &'a Shard>, device: &str) -> DeviceSearch {
    let mut search = DeviceSearch::new(Searched::Replicas);
    for shard in shards {
        match shard.replica().map(|state| trace_in(&state, device)) {
            Some(Some(trace)) => search.add(shard.index, trace),
            Some(None) => {}
            None => search.searched = Searched::SomeShards,
        }
    }
    search
}
