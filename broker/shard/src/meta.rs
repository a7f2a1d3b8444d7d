//! The state of the meta group: the fences with their revisions, the nodes of the cluster, its
//! shards, and further facts about it.
//!
//! `HTTP, CLI ─► **meta log** ─► the log of each shard`. If a node dies between the two logs, a
//! shard misses a change; it then gets all fences of the current revision. The members of each
//! group follow from the nodes.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_proto::NodeId;
use prost::Message as _;

use crate::accounts::AccountsRevision;
use crate::facts::ClusterFacts;
use crate::fence_versions::FenceVersions;
use crate::fences::{FenceCatalog, FenceStore};
use crate::old_facts::{self, OldFacts, fact_in};
use crate::part::{covers, is_whole, left_of, region_of, upper_half, whole};
use crate::prepared_fences::PreparedFences;
use crate::store::{Reads, Writes};
use crate::vehicles::Vehicles;
use crate::{keys, log};

/// The name of the group with the members, the fences and the list of shards.
pub const META_GROUP: &str = "meta";

/// Limits of the recent fence changes that are kept, and of the fences in them.
const RECENT_MAX: usize = 1000;
const RECENT_FENCES_MAX: usize = 10_000;

/// The reply to an entry of the meta log.
#[derive(Debug, Clone, PartialEq)]
pub enum MetaReply {
    /// The fences have changed, and have this revision now.
    Fences(u64),
    /// Another change came first: it has made the revision of the fences that this one names, or
    /// has replaced the same record. Nothing has changed.
    Overtaken,
    /// The entry was applied.
    Done,
    /// The node was removed before. Its number cannot be used again.
    Removed,
    /// There is no shard map yet to which a region could be added, or the map has no such shard.
    NoMap,
}

/// Why the shard of a region cannot be removed, even if it is empty.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unremovable {
    /// There is no such shard.
    #[error("region {0} does not have its own shard: see `meridian region list`")]
    Unknown(String),
    /// It has only some devices of the region.
    #[error("{0} is a part of region {1}, and parts cannot be joined again")]
    Part(String, String),
    /// Others have some devices of the region.
    #[error("region {region} was split, and its parts cannot be joined again: {parts}")]
    Split {
        /// The region.
        region: String,
        /// The shards with the other devices.
        parts: String,
    },
    /// Some members do not use it yet.
    #[error(
        "not all nodes use the shard of region {0} yet: wait until `meridian region list` shows it as settled, which \
         needs all nodes of the cluster"
    )]
    Moving(String),
}

/// The meta group's state on one replica.
#[derive(Debug, Default)]
pub struct MetaState {
    fences: FenceStore,
    nodes: BTreeMap<NodeId, log::ClusterNode>,
    removed: BTreeSet<NodeId>,
    placements: BTreeMap<String, log::Placement>,
    map: Option<log::ShardMap>,
    facts: ClusterFacts,
    /// The facts as they are stored until they are moved.
    old_facts: OldFacts,
    facts_are_moved: bool,
    /// Kept from log format 6 on, which begins with the move of the facts.
    fence_versions: FenceVersions,
    vehicles: Vehicles,
    /// The revision of the users, tokens and access rules.
    pub accounts: AccountsRevision,
    /// The latest changes of the fences. A shard that misses only these need not get all fences.
    recent: VecDeque<Arc<log::PutFences>>,
}

impl MetaState {
    /// The state that `store` holds, with fences of `catalog`.
    #[must_use]
    pub fn restore(store: &dyn Reads, catalog: FenceCatalog) -> Self {
        let mut record = log::MetaRecord::default();
        store.scan(keys::META, &mut |_, value| {
            if let Ok(found) = log::MetaRecord::decode(value) {
                record = found;
            }
        });
        let mut placements = record.placements;
        let old_facts = OldFacts::restore(store, &mut placements);
        let mut facts = ClusterFacts::restore(store);
        old_facts.facts().for_each(|fact| facts.change(&fact));
        MetaState {
            fences: FenceStore::restore(store, record.fences_revision, catalog),
            nodes: record
                .nodes
                .into_iter()
                .map(|node| (NodeId(node.id), node))
                .collect(),
            removed: record.removed.into_iter().map(NodeId).collect(),
            placements: placements
                .into_iter()
                .map(|placement| (placement.group.clone(), placement))
                .collect(),
            map: record.map,
            facts,
            old_facts,
            facts_are_moved: record.facts_are_moved,
            fence_versions: FenceVersions::restore(store),
            vehicles: Vehicles::restore(store),
            accounts: AccountsRevision::restore(store),
            recent: VecDeque::new(),
        }
    }

    /// Applies one entry of the meta log. Deterministic: every replica gives the same reply.
    pub fn apply(&mut self, entry: &log::MetaEntry, writes: &mut dyn Writes) -> MetaReply {
        self.apply_prepared(entry, None, writes)
    }

    /// Like [`MetaState::apply`]. `fences` is the change of the fences that was taken out of the
    /// entry, if there was one. The caller writes it afterwards, when the state is unlocked.
    pub fn apply_prepared(
        &mut self,
        entry: &log::MetaEntry,
        fences: Option<&mut PreparedFences>,
        writes: &mut dyn Writes,
    ) -> MetaReply {
        let reply = match entry {
            log::MetaEntry {
                put_node: Some(log::PutNode { node: Some(node) }),
                ..
            } => self.put_node(node),
            log::MetaEntry { remove_node, .. } if *remove_node != 0 => {
                self.nodes.remove(&NodeId(*remove_node));
                self.removed.insert(NodeId(*remove_node));
                MetaReply::Done
            }
            log::MetaEntry {
                fact: Some(fact), ..
            } => {
                self.move_facts(writes);
                self.facts.apply(fact, writes);
                return MetaReply::Done;
            }
            log::MetaEntry {
                move_facts: true, ..
            } => {
                self.move_facts(writes);
                return MetaReply::Done;
            }
            log::MetaEntry {
                change_vehicles: Some(changes),
                ..
            } => {
                self.vehicles.apply(changes, writes);
                return MetaReply::Done;
            }
            _ if let Some(change) = &entry.change_accounts => {
                return self.change_accounts(change, writes);
            }
            log::MetaEntry {
                place: Some(placement),
                ..
            } => self.place(placement, writes),
            log::MetaEntry {
                rebalance: true, ..
            } => self.remove_placements(writes),
            log::MetaEntry {
                found_map: Some(map),
                ..
            } => self.found_map(map),
            log::MetaEntry {
                add_region: Some(region),
                ..
            } => self.add_region(region),
            log::MetaEntry {
                split_shard: Some(split),
                ..
            } => self.split_shard(split),
            log::MetaEntry {
                remove_region: Some(step),
                ..
            } => self.remove_region(step),
            log::MetaEntry { settle_region, .. } if !settle_region.is_empty() => {
                self.settle_region(settle_region)
            }
            _ => self.put_fences(entry, fences, writes),
        };
        self.write_record(writes);
        reply
    }

    fn change_accounts(&mut self, change: &log::ChangeAccounts, to: &mut dyn Writes) -> MetaReply {
        match self.accounts.apply(change, to) {
            true => MetaReply::Done,
            false => MetaReply::Overtaken,
        }
    }

    /// Writes everything that has no record of its own.
    fn write_record(&self, writes: &mut dyn Writes) {
        let placements = self.old_facts.in_meta_record();
        let placements = placements.chain(self.placements.values());
        let record = log::MetaRecord {
            fences_revision: self.fences.revision,
            nodes: self.nodes.values().cloned().collect(),
            removed: self.removed.iter().map(|id| id.0).collect(),
            placements: placements.cloned().collect(),
            map: self.map.clone(),
            facts_are_moved: self.facts_are_moved,
        };
        writes.put(keys::META, &record.encode_to_vec());
    }

    fn place(&mut self, placement: &log::Placement, writes: &mut dyn Writes) -> MetaReply {
        match fact_in(placement) {
            // Its node had not seen the move yet.
            Some(fact) if self.facts_are_moved => self.facts.apply(&fact, writes),
            Some(fact) => {
                self.facts.change(&fact);
                self.old_facts.insert(placement, writes);
            }
            None => {
                let group = placement.group.clone();
                self.placements.insert(group, placement.clone());
            }
        }
        MetaReply::Done
    }

    fn remove_placements(&mut self, writes: &mut dyn Writes) -> MetaReply {
        self.placements.clear();
        if !self.facts_are_moved {
            self.facts = ClusterFacts::default();
            self.old_facts.clear(writes);
        }
        MetaReply::Done
    }

    /// Stores the facts as facts from now on.
    fn move_facts(&mut self, writes: &mut dyn Writes) {
        if self.facts_are_moved {
            return;
        }
        for fact in self.old_facts.facts() {
            self.facts.apply(&fact, writes);
        }
        self.old_facts.clear(writes);
        self.facts_are_moved = true;
        self.write_record(writes);
    }

    fn put_fences(
        &mut self,
        entry: &log::MetaEntry,
        prepared: Option<&mut PreparedFences>,
        writes: &mut dyn Writes,
    ) -> MetaReply {
        if let Some(prepared) = prepared {
            return self.make_fence_change(prepared, entry.proposed_at_ms);
        }
        let put = entry.put_fences.clone().unwrap_or_default();
        let mut prepared = PreparedFences::next_revision(self.fences.clone(), put);
        let reply = self.make_fence_change(&mut prepared, entry.proposed_at_ms);
        prepared.write(writes);
        reply
    }

    fn make_fence_change(&mut self, prepared: &mut PreparedFences, at_ms: i64) -> MetaReply {
        let revision = prepared.put.revision;
        // Another change has made the revision that this one names.
        if revision != self.fences.revision + 1 {
            return MetaReply::Overtaken;
        }
        prepared.make(&mut self.fences);
        if self.facts_are_moved {
            prepared.add_to_versions(&mut self.fence_versions, at_ms);
        }
        self.recent.push_back(Arc::clone(&prepared.put));
        let fences = |recent: &VecDeque<Arc<log::PutFences>>| -> usize {
            recent.iter().map(|put| put.upserts.len()).sum()
        };
        while self.recent.len() > RECENT_MAX
            || self.recent.len() > 1 && fences(&self.recent) > RECENT_FENCES_MAX
        {
            prepared.forgotten.extend(self.recent.pop_front());
        }
        MetaReply::Fences(revision)
    }

    fn put_node(&mut self, node: &log::ClusterNode) -> MetaReply {
        let id = NodeId(node.id);
        if self.removed.contains(&id) {
            return MetaReply::Removed;
        }
        self.nodes.insert(id, node.clone());
        MetaReply::Done
    }

    /// The first shard map is final: shards are never renamed, and a changed file moves no topics.
    fn found_map(&mut self, map: &log::ShardMap) -> MetaReply {
        self.map.get_or_insert_with(|| map.clone());
        MetaReply::Done
    }

    fn settle_region(&mut self, name: &str) -> MetaReply {
        let regions = self.map.iter_mut().flat_map(|map| &mut map.regions);
        for region in regions.filter(|region| region.name == name) {
            region.settled = true;
        }
        MetaReply::Done
    }

    fn add_region(&mut self, region: &log::Region) -> MetaReply {
        if self.region(&region.name).is_some() {
            return MetaReply::Done;
        }
        let name = self.next_shard_of(&region.name);
        let added = log::Region {
            part: (name != region.name).then(|| whole(&region.name)),
            name,
            sources: self.shards_without(&region.name),
            founders: region.founders.clone(),
            ..Default::default()
        };
        let Some(map) = &mut self.map else {
            return MetaReply::NoMap;
        };
        map.regions.push(added);
        MetaReply::Done
    }

    /// The shards that have the topics of `region` if it has no shard of its own: those of the
    /// region with the longest prefix of its name, or else the default shards.
    fn shards_without(&self, region: &str) -> Vec<String> {
        let staying = self.regions().filter(|known| !known.removing);
        let before = staying.clone().map(region_of);
        let before = before.filter(|known| covers(known, region));
        match before.max_by_key(|name| name.len()) {
            // The parts of that region are among them.
            Some(before) => {
                let parts = staying.filter(|known| region_of(known) == before);
                parts.map(|known| known.name.clone()).collect()
            }
            None => {
                let count = self.map.as_ref().map_or(0, |map| map.default_shards);
                (0..count)
                    .map(|number| format!("default-{number}"))
                    .collect()
            }
        }
    }

    /// Name of the next shard for the whole `region`. A shard never gets the name of a removed one,
    /// because the cursors of sinks and sessions and the identities of events contain the name.
    #[must_use]
    pub fn next_shard_of(&self, region: &str) -> String {
        let regions = self.map.iter().flat_map(|map| &map.regions);
        let removed = regions.filter(|known| known.removed && region_of(known) == region);
        match removed.count() {
            0 => region.to_owned(),
            // Names of parts end with hexadecimal digits.
            count => format!("{region}#r{}", count + 1),
        }
    }

    fn remove_region(&mut self, step: &log::RemoveRegion) -> MetaReply {
        let is_removable = self.removable(&step.name).is_ok();
        let regions = self.map.iter_mut().flat_map(|map| &mut map.regions);
        let mut present = regions.filter(|region| !region.removed);
        let Some(region) = present.find(|region| region.name == step.name) else {
            return MetaReply::Done;
        };
        if step.done {
            region.removed = true;
            region.removing = false;
            region.founders.clear();
            self.placements.remove(&step.name);
        } else {
            region.removing = is_removable && !step.cancelled;
        }
        MetaReply::Done
    }

    /// Returns the region whose shard can be removed if it holds nothing. `name` is that of the
    /// region or of its shard.
    ///
    /// # Errors
    /// [`Unremovable`].
    pub fn removable(&self, name: &str) -> Result<&log::Region, Unremovable> {
        let mut regions = self.regions();
        let found = self
            .region(name)
            .or_else(|| regions.find(|region| region.name == name));
        let region = found.ok_or_else(|| Unremovable::Unknown(name.to_owned()))?;
        let of = region_of(region).to_owned();
        if !is_whole(region) {
            return Err(Unremovable::Part(region.name.clone(), of));
        }
        let parts = self
            .regions()
            .filter(|part| region_of(part) == of && part.name != region.name);
        let parts: Vec<&str> = parts.map(|part| part.name.as_str()).collect();
        if !parts.is_empty() {
            let parts = parts.join(", ");
            return Err(Unremovable::Split { region: of, parts });
        }
        match region.settled {
            true => Ok(region),
            false => Err(Unremovable::Moving(of)),
        }
    }

    /// The shards that take back what is left of a removed one: those that have its topics from
    /// then on, and those that had them before it.
    #[must_use]
    pub fn shards_after(&self, removed: &log::Region) -> Vec<String> {
        let mut shards = self.shards_without(region_of(removed));
        let regions = self.map.iter().flat_map(|map| &map.regions);
        let gone: BTreeSet<&str> = regions
            .filter(|region| region.removed)
            .map(|region| region.name.as_str())
            .collect();
        let sources = removed.sources.iter();
        shards.extend(
            sources
                .filter(|source| !gone.contains(source.as_str()))
                .cloned(),
        );
        shards.sort_unstable();
        shards.dedup();
        shards
    }

    fn split_shard(&mut self, split: &log::SplitShard) -> MetaReply {
        let part = self.next_part(&split.name);
        let (Some(part), Some(map)) = (part, &mut self.map) else {
            return MetaReply::NoMap;
        };
        // The split may already be under way.
        if map.regions.iter().all(|region| region.name != part.name) {
            map.regions.push(log::Region {
                founders: split.founders.clone(),
                ..part
            });
        }
        MetaReply::Done
    }

    /// The part that the region's shard `name` gives to a new shard in a split: half of the devices
    /// that it still has. Returns the same part until that split is complete. `None` if there is no
    /// such shard, or too little left to halve.
    #[must_use]
    pub fn next_part(&self, name: &str) -> Option<log::Region> {
        let mut regions = self.regions();
        let of = regions.find(|region| region.name == name && !region.removing)?;
        let is_given = |part: &&log::Region| !is_whole(part) && part.sources == [name];
        let given = self.regions().filter(is_given);
        if let Some(part) = given.clone().find(|part| !part.settled) {
            return Some(part.clone());
        }
        let part = upper_half(&left_of(of, given))?;
        // The name ends with the first hash of the part, which no other part of the region shares.
        // A topic name contains no `#` [MQTT-3.3.2-2], so no region has such a name.
        let begins = format!("{:08x}", part.first_hash);
        let name = format!("{}#{}", part.region, begins.trim_end_matches('0'));
        Some(log::Region {
            name,
            sources: vec![of.name.clone()],
            part: Some(part),
            ..Default::default()
        })
    }

    /// The shard map; `None` until the cluster's first node has set it.
    #[must_use]
    pub fn map(&self) -> Option<&log::ShardMap> {
        self.map.as_ref()
    }

    /// The regions and parts of regions with a shard, in the order in which they were added.
    pub fn regions(&self) -> impl Iterator<Item = &log::Region> + Clone {
        let regions = self.map.iter().flat_map(|map| &map.regions);
        regions.filter(|region| !region.removed)
    }

    /// The region `name`, if it has a shard.
    #[must_use]
    pub fn region(&self, name: &str) -> Option<&log::Region> {
        let mut regions = self.regions();
        regions.find(|region| is_whole(region) && region_of(region) == name)
    }

    /// All fences of the current revision.
    #[must_use]
    pub fn fences(&self) -> &FenceStore {
        &self.fences
    }

    /// The nodes of the cluster, by number.
    #[must_use]
    pub fn nodes(&self) -> &BTreeMap<NodeId, log::ClusterNode> {
        &self.nodes
    }

    /// The placement that an operator has set for a group. Without one, the placement follows from
    /// the rules.
    #[must_use]
    pub fn placement(&self, group: &str) -> Option<&log::Placement> {
        self.placements.get(group)
    }

    /// The stored placement that one with this name replaces. Like [`MetaState::placement`], but
    /// also for facts in their old form.
    pub(crate) fn stored_placement(&self, group: &str) -> Option<&log::Placement> {
        self.placement(group).or_else(|| self.old_facts.get(group))
    }

    /// The facts about the cluster.
    #[must_use]
    pub fn facts(&self) -> &ClusterFacts {
        &self.facts
    }

    /// The descriptions of the vehicles.
    #[must_use]
    pub fn vehicles(&self) -> &Vehicles {
        &self.vehicles
    }

    /// Takes the vehicles that [`Vehicles::apply`] has made of those of this state, so that the
    /// state is not locked during a large change.
    pub fn replace_vehicles(&mut self, vehicles: Vehicles) {
        self.vehicles = vehicles;
    }

    /// The former versions of the fences.
    #[must_use]
    pub fn fence_versions(&self) -> &FenceVersions {
        &self.fence_versions
    }

    /// Whether the entry `move_facts` was applied.
    #[must_use]
    pub fn facts_are_moved(&self) -> bool {
        self.facts_are_moved
    }

    /// Returns `entry` in a form that all members can apply.
    #[must_use]
    pub fn in_log_format(&self, entry: log::MetaEntry) -> log::MetaEntry {
        match self.facts_are_moved {
            true => entry,
            false => old_facts::translate(entry),
        }
    }

    /// The groups that an operator has placed.
    #[must_use]
    pub fn placed_groups(&self) -> Vec<String> {
        let placed = self.placements.values();
        let placed =
            placed.filter(|placement| placement.leader != 0 || !placement.voters.is_empty());
        placed.map(|placement| placement.group.clone()).collect()
    }

    /// Whether the number named a node that was removed.
    #[must_use]
    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.contains(&node)
    }

    /// The highest number that names or named a node.
    #[must_use]
    pub fn highest_number(&self) -> u64 {
        let last = self.nodes.keys().chain(&self.removed).max();
        last.map_or(0, |id| id.0)
    }

    /// The changes of the fences that a shard at `revision` misses, in order. `None` if they are
    /// not kept any more. The shard then gets all fences.
    #[must_use]
    pub fn since(&self, revision: u64) -> Option<Vec<Arc<log::PutFences>>> {
        let missed = self.recent.iter().filter(|put| put.revision > revision);
        let missed: Vec<Arc<log::PutFences>> = missed.cloned().collect();
        let first = missed.first()?.revision;
        (first == revision + 1).then_some(missed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::MemoryStore;

    fn found(regions: &[&str]) -> log::MetaEntry {
        let region = |name: &&str| log::Region {
            name: (*name).to_owned(),
            settled: true,
            ..Default::default()
        };
        log::MetaEntry {
            found_map: Some(log::ShardMap {
                roots: vec!["gps".to_owned()],
                default_shards: 2,
                regions: regions.iter().map(region).collect(),
            }),
            ..Default::default()
        }
    }

    fn add(name: &str) -> log::MetaEntry {
        log::MetaEntry {
            add_region: Some(log::Region {
                name: name.to_owned(),
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn a_region_comes_from_its_longest_prefix_or_from_the_default_shards_and_is_added_once() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        assert_eq!(meta.apply(&add("hel"), &mut store), MetaReply::NoMap);
        meta.apply(&found(&["us"]), &mut store);
        meta.apply(&found(&["another"]), &mut store);
        for name in ["us-east", "us-east-nyc", "hel", "usa", "hel"] {
            assert_eq!(meta.apply(&add(name), &mut store), MetaReply::Done);
        }
        let settle = log::MetaEntry {
            settle_region: "hel".to_owned(),
            ..Default::default()
        };
        meta.apply(&settle, &mut store);
        let read_back = MetaState::restore(&store, FenceCatalog::default());
        assert_eq!(read_back.map(), meta.map());
        let defaults = ["default-0", "default-1"].as_slice();
        let expected: [(&str, &[&str], bool); 5] = [
            ("us", &[], true),
            ("us-east", &["us"], false),
            ("us-east-nyc", &["us-east"], false),
            ("hel", defaults, true),
            ("usa", defaults, false),
        ];
        let map = meta.map().unwrap();
        for (region, (name, sources, settled)) in map.regions.iter().zip(expected) {
            assert_eq!(
                (&*region.name, region.settled),
                (name, settled),
                "the order is that of the adding"
            );
            assert_eq!(region.sources, sources);
        }
        assert_eq!(map.regions.len(), 5);
    }

    #[test]
    fn of_two_changes_for_the_same_revision_of_the_fences_only_the_first_applies() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let mut remove = |id: &str, revision| {
            let put = log::PutFences {
                removes: vec![id.to_owned()],
                revision,
                ..Default::default()
            };
            let entry = log::MetaEntry {
                put_fences: Some(put),
                ..Default::default()
            };
            let reply = meta.apply(&entry, &mut store);
            (reply, meta.fences().revision)
        };
        assert!(matches!(remove("a", 1), (MetaReply::Fences(_), 1)));
        assert_eq!(remove("b", 1), (MetaReply::Overtaken, 1));
        assert!(matches!(remove("b", 2), (MetaReply::Fences(_), 2)));
        assert!(matches!(remove("c", 0), (MetaReply::Fences(_), 3)));
    }

    #[test]
    fn a_change_of_the_fences_that_is_prepared_before_makes_the_same_revision() {
        let (mut one, mut two) = (MetaState::default(), MetaState::default());
        let mut stores = [MemoryStore::default(), MemoryStore::default()];
        for (revision, expected) in [(0, 1), (1, 1), (2, 2)] {
            let mut entry = log::MetaEntry {
                put_fences: Some(log::PutFences {
                    revision,
                    upserts: vec![log::FenceRecord::default()],
                    ..Default::default()
                }),
                ..Default::default()
            };
            let reply = one.apply(&entry, &mut stores[0]);
            let put = entry.put_fences.take().unwrap();
            let mut fences = PreparedFences::next_revision(two.fences().clone(), put);
            assert_eq!(
                two.apply_prepared(&entry, Some(&mut fences), &mut stores[1]),
                reply
            );
            fences.write(&mut stores[1]);
            assert_eq!(stores[0], stores[1]);
            assert_eq!(two.fences().revision, expected);
        }
        let missed = two.since(0).unwrap();
        let revisions: Vec<u64> = missed.iter().map(|put| put.upserts[0].rev).collect();
        assert_eq!(revisions, [1, 2]);
    }

    #[test]
    fn a_shard_is_split_in_half_once_however_often_the_command_repeats() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["us"]), &mut store);
        let mut split = |name: &str, settles: bool| {
            let split = log::MetaEntry {
                split_shard: Some(log::SplitShard {
                    name: name.to_owned(),
                    founders: Vec::new(),
                }),
                ..Default::default()
            };
            let reply = meta.apply(&split, &mut store);
            let last = meta.map().unwrap().regions.last().unwrap().clone();
            if settles {
                let settle = log::MetaEntry {
                    settle_region: last.name.clone(),
                    ..Default::default()
                };
                meta.apply(&settle, &mut store);
            }
            (reply, last)
        };
        for nothing in ["default-0", "eu"] {
            assert_eq!(split(nothing, false).0, MetaReply::NoMap);
        }
        let given = |region: &log::Region| {
            let part = region.part.as_ref().unwrap();
            let source = region.sources.join(", ");
            let hashes = (part.first_hash, part.last_hash);
            (region.name.clone(), source, hashes)
        };
        let expected = |name: &str, source: &str, first, last| {
            (name.to_owned(), source.to_owned(), (first, last))
        };
        let (_, first) = split("us", false);
        assert_eq!(given(&first), expected("us#8", "us", 1 << 31, u32::MAX));
        assert_eq!(split("us", true).1, first, "it is under way");
        let (_, second) = split("us", true);
        let lower = expected("us#4", "us", 1 << 30, (1 << 31) - 1);
        assert_eq!(given(&second), lower);
        let (_, third) = split("us#8", true);
        assert_eq!(given(&third), expected("us#c", "us#8", 3 << 30, u32::MAX));
        // A region that is added later comes from all parts.
        meta.apply(&add("us-east"), &mut store);
        let east = meta.map().unwrap().regions.last().unwrap();
        assert_eq!(east.sources, ["us", "us#8", "us#4", "us#c"]);
    }

    fn settle(name: &str) -> log::MetaEntry {
        log::MetaEntry {
            settle_region: name.to_owned(),
            ..Default::default()
        }
    }

    fn remove(name: &str, cancelled: bool, done: bool) -> log::MetaEntry {
        log::MetaEntry {
            remove_region: Some(log::RemoveRegion {
                name: name.to_owned(),
                cancelled,
                done,
            }),
            ..Default::default()
        }
    }

    #[test]
    fn a_removed_region_keeps_its_place_and_gets_a_shard_with_another_name() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["us"]), &mut store);
        for name in ["us-east", "oulu"] {
            meta.apply(&add(name), &mut store);
            meta.apply(&settle(name), &mut store);
        }
        meta.apply(&remove("us-east", false, false), &mut store);
        let leaving = meta.region("us-east").unwrap().clone();
        assert!(leaving.removing);
        assert_eq!(meta.shards_after(&leaving), ["us"]);
        meta.apply(&remove("us-east", true, false), &mut store);
        assert!(
            !meta.region("us-east").unwrap().removing,
            "it was not empty"
        );
        meta.apply(&remove("us-east", false, false), &mut store);
        meta.apply(&remove("us-east", false, true), &mut store);
        assert_eq!(meta.region("us-east"), None);
        for _ in 0..2 {
            meta.apply(&add("us-east"), &mut store);
        }
        let again = meta.region("us-east").unwrap().clone();
        assert_eq!((&*again.name, region_of(&again)), ("us-east#r2", "us-east"));
        assert_eq!(again.sources, ["us"]);
        let all = &meta.map().unwrap().regions;
        let names: Vec<&str> = all.iter().map(|region| region.name.as_str()).collect();
        assert_eq!(names, ["us", "us-east", "oulu", "us-east#r2"]);
        assert_eq!(
            MetaState::restore(&store, FenceCatalog::default()).map(),
            meta.map()
        );
        // The region that has the same single source is no part of it.
        let part = meta.next_part("us").unwrap();
        assert_eq!(part.name, "us#8");
    }

    #[test]
    fn a_region_whose_topics_moved_to_a_shorter_name_returns_there_and_to_its_old_shards() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["hel"]), &mut store);
        for name in ["us-east", "us"] {
            meta.apply(&add(name), &mut store);
            meta.apply(&settle(name), &mut store);
        }
        let mut after = |name: &str| {
            meta.apply(&remove(name, false, false), &mut store);
            let after = meta.shards_after(meta.region(name).unwrap());
            meta.apply(&remove(name, true, false), &mut store);
            after.join(" ")
        };
        assert_eq!(after("hel"), "default-0 default-1", "it had no other shard");
        assert_eq!(after("us"), "default-0 default-1");
        assert_eq!(after("us-east"), "default-0 default-1 us");
    }

    #[test]
    fn a_shard_that_other_shards_depend_on_is_not_removed() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&found(&["us", "hel"]), &mut store);
        meta.apply(&add("oulu"), &mut store);
        let split = log::MetaEntry {
            split_shard: Some(log::SplitShard {
                name: "us".to_owned(),
                founders: Vec::new(),
            }),
            ..Default::default()
        };
        meta.apply(&split, &mut store);
        let refused = |name: &str| meta.removable(name).unwrap_err();
        assert_eq!(refused("tku"), Unremovable::Unknown("tku".to_owned()));
        assert_eq!(refused("oulu"), Unremovable::Moving("oulu".to_owned()));
        assert!(matches!(refused("us#8"), Unremovable::Part(..)));
        assert!(matches!(refused("us"), Unremovable::Split { .. }));
        assert_eq!(meta.removable("hel").unwrap().name, "hel");
        for name in ["us", "oulu", "tku"] {
            meta.apply(&remove(name, false, false), &mut store);
        }
        assert!(meta.regions().all(|region| !region.removing));
    }
}
