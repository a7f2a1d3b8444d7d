//! The shards of the regions on this node: opens them, adds new ones, and reports their progress.
//!
//! `meta group: shard map ─► **regions** ─► shards`. `region_routing` sends the topics there.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt as _, stream};
use meridian_base::runtime::{self, Tasks};
use meridian_core::peers::received_within;
use meridian_core::references::References;
use meridian_core::replicas::{IdleShard, Replicas};
use meridian_core::router::{MoveStage, SHARDS_MAX, ShardIndex, ShardMap, Sharding};
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::{OpenGroupError, PeerStatus};
use meridian_shard::{MetaReply, MetaState, is_whole, log, region_of};
use parking_lot::Mutex;

use super::copies::{Copies, copies_of, is_session_shard};
use super::groups::LocalGroups;
use super::members::GroupPlacer;
use super::placement_rule::voters;

/// Interval between two checks while a region is moving.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A voter of a new group founds it if the voters before it in the list have not. Each waits this
/// much longer than the one before it.
const BOOTSTRAP_DELAY: Duration = Duration::from_secs(3);
/// A node counts as present if a message of it arrived within this time.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(2);
/// How long one attempt to wait for commands on their way may take.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);
/// Shards that a start opens at the same time. Each one reads its state on a thread of its own.
const OPENING_MAX: usize = 8;

/// Whether all commands that this node had under way to a shard have an outcome by now. Waits for
/// that, but not for long.
pub(super) async fn is_drained(source: &Shard) -> bool {
    let drained = runtime::timeout(DRAIN_TIMEOUT, source.drained()).await;
    drained.is_ok_and(|drained| drained.is_ok())
}

/// Why a region or a part of one has got no shard.
#[derive(Debug, thiserror::Error)]
pub enum NewShardError {
    /// Without a leader, the shard would stop later moves, backups and the copy of the log.
    #[error(
        "the new shard would have no majority, because of its voters, the nodes {0} do not \
         answer: start them or remove them from the cluster, and try again"
    )]
    AbsentVoters(String),
    #[error(transparent)]
    Refused(#[from] CommandRefusal),
}

/// `sharding.regions` of this node.
#[derive(Debug)]
pub struct ConfiguredRegions {
    /// The regions that the configuration names now.
    pub names: Vec<String>,
    /// Those that were new at the start, and that this node has not added to the cluster yet.
    pub(super) unadded: Vec<String>,
}

/// The shards of the regions on this node.
pub struct RegionShards {
    pub(super) groups: Arc<LocalGroups>,
    /// Opens and deletes them.
    pub replicas: Replicas,
    pub(super) placer: Arc<GroupPlacer>,
    pub(super) references: Arc<References>,
    pub(super) tasks: Arc<Tasks>,
    /// Topics to shards, by this node's configuration at its start.
    pub sharding: Sharding,
    /// `node.copies`.
    pub(super) configured_copies: Copies,
    pub configured: Mutex<ConfiguredRegions>,
}

impl RegionShards {
    /// Opens the shards that the cluster has and this node does not have.
    ///
    /// # Errors
    /// [`OpenGroupError`]; it may be tried again.
    #[runtime::boxed_future]
    pub async fn open_shards(&self) -> Result<(), OpenGroupError> {
        let Some(map) = self.groups.meta.lock().map().cloned() else {
            return Ok(());
        };
        let is_first = self.groups.shards.iter().next().is_none();
        // At the start, no shard runs before all are open: it would find no sessions in the others.
        let mut opened = match is_first {
            true => self.open_initial_shards(&map).await?,
            false => Vec::new(),
        };
        for region in map
            .regions
            .iter()
            .filter(|region| !region.sources.is_empty())
        {
            let is_open = self.groups.shards.named(&region.name).is_some();
            if region.removed || !is_open && self.replicas.has_deleted(&region.name) {
                self.skip_removed(region).await;
                continue;
            }
            if !is_open {
                opened.extend(self.open_region(region).await?);
            }
            if !is_first {
                opened.drain(..).for_each(|shard| self.replicas.run(shard));
            }
            // Nothing is on its way yet, so no publication has to be waited for.
            if is_first && self.has_arrived(region) && self.unrouted().first() == Some(region) {
                let map = self.groups.shards.map();
                if let Some(shard) = map.named(&region.name) {
                    let routed = map.with_stage(shard, MoveStage::Routed);
                    self.groups.shards.current_map.replace(routed);
                }
            }
        }
        opened
            .into_iter()
            .for_each(|shard| self.replicas.run(shard));
        if is_first {
            self.log_differences(&map);
        }
        // Before any client publishes.
        self.placer
            .vitals
            .open_and_close(&self.groups, &self.references);
        Ok(())
    }

    /// Opens the shards that the cluster began with. Unlike later ones, none needs another one.
    async fn open_initial_shards(
        &self,
        map: &log::ShardMap,
    ) -> Result<Vec<IdleShard>, OpenGroupError> {
        let first = self.initial_map(map);
        self.groups.shards.current_map.replace(first.clone());
        let (mut openings, mut idle) = (Vec::new(), Vec::new());
        for (at, name) in first.names().iter().enumerate() {
            if first.has_removed(name) {
                self.forget_removed(name).await;
                continue;
            }
            let index = ShardIndex(u16::try_from(at).unwrap_or(u16::MAX));
            let init = self.groups.backend.group_init();
            let with_replica = self.begins_with_replica(name, false);
            let opening = self.replicas.open(index, name, &[], init, with_replica);
            openings.push(opening);
        }
        let mut in_order = stream::iter(openings).buffered(OPENING_MAX);
        while let Some(opened) = in_order.next().await {
            idle.push(self.replicas.add(opened?));
        }
        Ok(idle)
    }

    /// Whether a shard gets a replica at once if the node has none. Otherwise `replica_moves` gains
    /// one if it is wanted, while the node serves. `founds`: the group may need this node to begin.
    fn begins_with_replica(&self, shard: &str, founds: bool) -> bool {
        let (own, meta) = (self.groups.id, self.groups.meta.lock());
        // A node that has just joined may not have its own entry yet.
        let copies = match meta.nodes().contains_key(&own) {
            true => copies_of(&meta, own),
            false => self.configured_copies,
        };
        drop(meta);
        let is_wanted = founds || !copies.is_light();
        is_session_shard(shard) || is_wanted && !self.replicas.has_dropped(shard)
    }

    /// Returns the map of the shards that the cluster began with.
    fn initial_map(&self, map: &log::ShardMap) -> ShardMap {
        let regions = map.regions.iter();
        let first = regions.filter(|region| region.sources.is_empty());
        let names: Vec<String> = first.clone().map(|region| region.name.clone()).collect();
        let whole = ShardMap::new(
            map.roots.clone(),
            &names,
            u16::try_from(map.default_shards).unwrap_or(u16::MAX).max(1),
            self.sharding.client_region.clone(),
        )
        .with_sessions_by_region(self.sharding.sessions_by_region);
        let removed =
            first.filter(|region| region.removed || self.replicas.has_deleted(&region.name));
        let removed = removed.filter_map(|region| whole.named(&region.name));
        removed.fold(whole.clone(), |map, shard| map.without_region(shard))
    }

    /// Leaves the place of a removed shard empty that this node has not opened.
    async fn skip_removed(&self, region: &log::Region) {
        let map = self.groups.shards.map();
        if map.place_of(&region.name).is_some() {
            return;
        }
        let place = ShardIndex(u16::try_from(map.names().len()).unwrap_or(u16::MAX));
        let without = map.with_region(region).without_region(place);
        drop(map);
        self.groups.shards.current_map.replace(without);
        self.forget_removed(&region.name).await;
    }

    /// Deletes what this node still has of a removed shard that it has not opened.
    async fn forget_removed(&self, shard: &str) {
        if let Err(error) = self.replicas.delete_data(shard).await {
            tracing::error!(shard, %error, "Could not delete the data of a removed shard: the next start tries again");
        }
    }

    async fn open_region(&self, region: &log::Region) -> Result<Option<IdleShard>, OpenGroupError> {
        // Another region may get its routing while the shard opens, so the map is read again.
        let next = || self.groups.shards.map().with_region(region);
        let Some(index) = next().named(&region.name) else {
            return Ok(None);
        };
        let is_founder = (region.founders.iter()).any(|node| node.id == self.groups.id.0);
        let with_replica = self.begins_with_replica(&region.name, is_founder && !region.settled);
        let opened = self
            .replicas
            .open(
                index,
                &region.name,
                &region.sources,
                meridian_raft::GroupInit::Join,
                with_replica,
            )
            .await?;
        let opened = self.replicas.add(opened);
        self.groups.shards.current_map.replace(next());
        let founders: BTreeMap<NodeId, String> = region
            .founders
            .iter()
            .map(|node| (NodeId(node.id), node.address.clone()))
            .collect();
        let rank = founders.keys().position(|id| *id == self.groups.id);
        if let Some(rank) = rank.filter(|_| with_replica) {
            let shards = Arc::clone(&self.groups.shards);
            let rank = u32::try_from(rank).unwrap_or(u32::MAX);
            self.tasks.spawn(async move {
                runtime::sleep(BOOTSTRAP_DELAY.saturating_mul(rank)).await;
                found(shards.get(index), &founders).await;
            });
        }
        Ok(Some(opened))
    }

    /// Logs the differences between the cluster's map, which is in force, and this node's
    /// configuration.
    fn log_differences(&self, map: &log::ShardMap) {
        let (missing, mut unknown) = self.region_differences();
        // This node adds these itself.
        let unadded = self.configured.lock().unadded.clone();
        unknown.retain(|region| !unadded.contains(region));
        if !missing.is_empty() {
            tracing::warn!(
                regions = missing.join(", "),
                "sharding.regions of this node lacks regions of the cluster; they are served anyway"
            );
        }
        if !unknown.is_empty() {
            tracing::warn!(
                regions = unknown.join(", "),
                "sharding.regions has regions that the cluster lacks: add them with `meridian region add`"
            );
        }
        if map.roots != self.sharding.roots
            || map.default_shards != u32::from(self.sharding.default_shards)
        {
            tracing::warn!(
                roots = map.roots.join(", "),
                default_shards = map.default_shards,
                "sharding.roots or default_shards of this node differ from the cluster, whose values apply"
            );
        }
    }

    /// Returns the regions of the cluster that this node's configuration does not name, and those
    /// that only the configuration names.
    #[must_use]
    pub fn region_differences(&self) -> (Vec<String>, Vec<String>) {
        let configured = self.configured.lock().names.clone();
        let meta = self.groups.meta.lock();
        let known = meta.regions().filter(|region| is_whole(region));
        let known: Vec<String> = known.map(|region| region_of(region).to_owned()).collect();
        drop(meta);
        let missing = known.iter().filter(|name| !configured.contains(name));
        let unknown = configured.iter().filter(|name| !known.contains(name));
        (missing.cloned().collect(), unknown.cloned().collect())
    }

    /// The regions whose topics this node does not send to their shards yet.
    pub(crate) fn unrouted(&self) -> Vec<log::Region> {
        let map = self.groups.shards.map();
        let is_routed = |region: &&log::Region| map.stage(&region.name) == Some(MoveStage::Routed);
        let regions: Vec<log::Region> = {
            let meta = self.groups.meta.lock();
            let unrouted = meta.regions().filter(|region| !is_routed(region));
            let unrouted = unrouted.filter(|region| !map.has_removed(&region.name));
            unrouted.cloned().collect()
        };
        let stays = |region: &log::Region| !region.removing || !self.is_leaving_region(region);
        regions.into_iter().filter(stays).collect()
    }

    /// Whether this node's copies show that the region's shard serves it, and no other shard does.
    pub(super) fn has_arrived(&self, region: &log::Region) -> bool {
        let is_open = |shard: &Shard| is_past_move(region, shard) || shard.outline().is_open();
        self.groups.shards.named(&region.name).is_some_and(is_open) && self.has_left(region)
    }

    /// Whether this node's copies of the shards that a region comes from take nothing more of it.
    fn has_left(&self, region: &log::Region) -> bool {
        let map = self.groups.shards.map();
        let mut sources = region
            .sources
            .iter()
            .filter(|source| !map.has_removed(source));
        sources.all(|source| {
            let source = self.groups.shards.named(source);
            source.is_some_and(|source| {
                is_past_move(region, source) || source.outline().sealed_at(&region.name).is_some()
            })
        })
    }

    fn is_sealed_anywhere(&self, region: &log::Region) -> bool {
        let sources = region.sources.iter();
        let mut sources = sources.filter_map(|source| self.groups.shards.named(source));
        sources.any(|source| source.outline().sealed_at(&region.name).is_some())
    }

    /// Whether this node will keep the leadership of a shard. A transfer would make publishers send
    /// again.
    fn stays_leader(&self, shard: &Shard) -> bool {
        let nodes = self.groups.meta.lock().nodes().clone();
        let at = shard.index.at() + 1;
        let wanted = self.placer.wanted(&nodes, at, &shard.name).leader;
        let stays = self.groups.is_alone || !self.groups.backend.changes_members();
        stays || wanted.is_none_or(|wanted| wanted == self.groups.id || !self.answers(wanted))
    }

    /// Whether `id` is this node, or another one that it has heard lately.
    pub(super) fn answers(&self, id: NodeId) -> bool {
        let is_heard = |peer: &PeerStatus| peer.connected && received_within(peer, SILENCE_TIMEOUT);
        let peers = self.groups.transport.peers();
        id == self.groups.id || peers.iter().any(|peer| peer.node == id && is_heard(peer))
    }

    /// Whether the log of `shard` has the settings of the cluster.
    pub(super) fn has_settings(&self, shard: &Shard) -> bool {
        let logged = *shard.outline().settings();
        let agreed = self.placer.agreed.settings();
        // The format of the log is in no configuration.
        logged == agreed.in_log_of_format(logged.infers_unseen)
    }

    /// Whether the region's own shard takes nothing more of it, as far as this node's copies show.
    fn is_leaving_region(&self, region: &log::Region) -> bool {
        let shard = self.groups.shards.named(&region.name);
        shard.is_some_and(|shard| shard.outline().is_closed()) || self.has_returned(region)
    }

    /// Whether the other shards accept the region's topics again, as far as this node's copies
    /// show.
    pub(super) fn has_returned(&self, region: &log::Region) -> bool {
        let to = self.groups.meta.lock().shards_after(region);
        to.iter().all(|name| {
            let shard = self.groups.shards.named(name);
            shard.is_some_and(|shard| shard.outline().taken_back().contains(&region.name))
        })
    }

    /// Returns this node's progress with a region.
    pub fn standing(&self, name: &str) -> v1::RegionStanding {
        let region = {
            let meta = self.groups.meta.lock();
            let mut regions = meta.regions();
            regions.find(|region| region.name == name).cloned()
        };
        let (Some(region), Some(shard)) = (region, self.groups.shards.named(name)) else {
            return v1::RegionStanding::default();
        };
        let open = match shard.leader.node() {
            Some(leader) if leader == self.groups.id => {
                let revision = self.groups.meta.lock().fences().revision;
                let has_all =
                    self.has_settings(shard) && shard.outline().fences_revision() >= revision;
                // During a review, a fix inside a fence is no entry if the one before was there.
                // Behind the seal, the review waits for the import.
                let is_reviewing = shard.outline().is_reviewing();
                let may_import = !is_reviewing || self.is_sealed_anywhere(&region);
                shard.leading.leads() && has_all && may_import && self.stays_leader(shard)
            }
            leader => leader.is_some(),
        };
        let stage = self.groups.shards.map().stage(name);
        let configured = self.configured.lock();
        v1::RegionStanding {
            open,
            sealed: self.has_left(&region),
            routed: stage == Some(MoveStage::Routed),
            closed: matches!(stage, Some(MoveStage::Closing) | None) && shard.outline().is_closed(),
            returned: stage.is_none(),
            written: shard
                .written
                .here
                .load()
                .map_or(u64::MAX, |written| written.0),
            written_shared: shard.written.shared.load().map(|written| written.0),
            configured: (configured.names.iter()).any(|name| name == region_of(&region)),
        }
    }

    /// Gives a region a shard of its own. The move then goes on by itself. Returns whether the
    /// region is new. The call may be repeated.
    ///
    /// # Errors
    /// [`NewShardError`].
    pub async fn add_region(&self, name: &str) -> Result<bool, NewShardError> {
        let founders = {
            let meta = self.groups.meta.lock();
            if meta.region(name).is_some() {
                return Ok(false);
            }
            self.founders(&meta, &meta.next_shard_of(name))
        };
        self.check_majority(&founders)?;
        let entry = log::MetaEntry {
            add_region: Some(log::Region {
                name: name.to_owned(),
                founders,
                ..Default::default()
            }),
            ..Default::default()
        };
        match self.groups.meta.change(entry).await? {
            MetaReply::Done => Ok(true),
            _ => Err(CommandRefusal::Unavailable.into()),
        }
    }

    /// Has the shard of a region, or of a part of one, give half of its devices to a new shard. The
    /// move then goes on by itself. Returns the new part, or `None` if there is nothing to give.
    /// The call may be repeated while the move is under way, as far as this node knows.
    ///
    /// # Errors
    /// [`NewShardError`].
    pub async fn split_shard(&self, name: &str) -> Result<Option<log::Region>, NewShardError> {
        let Some(part) = self.groups.meta.lock().next_part(name) else {
            return Ok(None);
        };
        let founders = self.founders(&self.groups.meta.lock(), &part.name);
        // A part that is recorded has its founders.
        if part.founders.is_empty() {
            self.check_majority(&founders)?;
        }
        let split = self.groups.meta.update(|meta| {
            let next = meta.next_part(name);
            if next.is_none_or(|next| next.name != part.name) {
                return Err(());
            }
            Ok(log::MetaEntry {
                split_shard: Some(log::SplitShard {
                    name: name.to_owned(),
                    founders: self.founders(meta, &part.name),
                }),
                ..Default::default()
            })
        });
        match split.await? {
            Ok(MetaReply::Done) => Ok(Some(part)),
            Ok(_) => Err(CommandRefusal::Unavailable.into()),
            // The part has its shard by now. The next one would be a second split.
            Err(()) => {
                let meta = self.groups.meta.lock();
                let mut regions = meta.regions();
                Ok(regions.find(|region| region.name == part.name).cloned())
            }
        }
    }

    fn check_majority(&self, founders: &[log::ClusterNode]) -> Result<(), NewShardError> {
        let absent = (founders.iter()).filter(|node| !self.answers(NodeId(node.id)));
        let absent = Vec::from_iter(absent.map(|node| node.id.to_string()));
        match absent.is_empty() || 2 * absent.len() < founders.len() {
            true => Ok(()),
            false => Err(NewShardError::AbsentVoters(absent.join(", "))),
        }
    }

    /// Returns the first voters in the group of shard `name`.
    fn founders(&self, meta: &MetaState, name: &str) -> Vec<log::ClusterNode> {
        if self.groups.is_alone {
            let address = self.groups.transport.advertise().to_owned();
            vec![log::ClusterNode {
                id: self.groups.id.0,
                address,
                ..Default::default()
            }]
        } else {
            let members = meta.nodes();
            let voting = voters(name, members, &self.placer.voting(meta));
            let mut voting: Vec<log::ClusterNode> =
                voting.iter().map(|id| members[id].clone()).collect();
            voting.sort_by_key(|node| node.id);
            voting
        }
    }

    /// Whether the map has room for one shard more.
    #[must_use]
    pub fn has_room_for_shards(&self) -> bool {
        self.groups.shards.map().names().len() < SHARDS_MAX
    }

    /// Records the shard map, as the first leader of a meta group that has none. Its shards are
    /// those of this configuration, which hold the data of an older version.
    pub async fn found_map(&self) -> Result<(), CommandRefusal> {
        let region = |name: &String| log::Region {
            name: name.clone(),
            settled: true,
            ..Default::default()
        };
        let entry = log::MetaEntry {
            found_map: Some(log::ShardMap {
                roots: self.sharding.roots.clone(),
                default_shards: u32::from(self.sharding.default_shards),
                regions: self.sharding.regions.iter().map(region).collect(),
            }),
            ..Default::default()
        };
        self.groups.meta.change_here(entry).await.map(|_| ())
    }
}

/// Whether this node need not see the move of `region` in `shard`. Without a replica, a node reads
/// only new events, so it need not wait for the report of a leader once the move is over.
fn is_past_move(region: &log::Region, shard: &Shard) -> bool {
    region.settled && !shard.has_replica()
}

/// Founds the group, unless another node has.
async fn found(shard: &Shard, voters: &BTreeMap<NodeId, String>) {
    loop {
        let status = shard.group.status();
        if status.leader.is_some() || !status.voters.is_empty() || !shard.has_replica() {
            return;
        }
        match shard.group.initialize(voters).await {
            Ok(()) | Err(meridian_raft::ProposeError::Stopped) => return,
            Err(error) => {
                tracing::warn!(shard = shard.name, %error, "Could not create the Raft group of a shard yet");
                runtime::sleep(BOOTSTRAP_DELAY).await;
            }
        }
    }
}
