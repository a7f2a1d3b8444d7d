//! The state of the meta group: the fences with their revisions, the nodes of the cluster, its
//! shards, and further facts about it.
//!
//! `HTTP, CLI ─► **meta log** ─► the log of each shard`. If a node dies between the two logs, a
//! shard misses a change; it then gets all fences of the current revision. The members of each
//! group follow from the nodes.

mod shard_map;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use meridian_proto::NodeId;
use prost::Message as _;
pub use shard_map::Unremovable;

use crate::accounts::AccountsRevision;
use crate::facts::ClusterFacts;
use crate::fence_versions::FenceVersions;
use crate::fences::{FenceCatalog, FenceStore};
use crate::old_facts::{OldFacts, fact_in};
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
        let mut vehicles = Vehicles::restore(store);
        vehicles.by_tenant = facts.has_devices_by_tenant();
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
            vehicles,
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
            } => return self.change_fact(fact, writes),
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
            _ if let Some(erase) = &entry.erase_former_fences => {
                self.fence_versions.erase(erase, writes);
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

    fn change_fact(&mut self, fact: &log::Fact, writes: &mut dyn Writes) -> MetaReply {
        self.move_facts(writes);
        self.facts.apply(fact, writes);
        self.vehicles.by_tenant = self.facts.has_devices_by_tenant();
        MetaReply::Done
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
}
