//! Watches all replicas of a group for violations of Raft's guarantees.

use std::collections::BTreeMap;

use meridian_proto::raft::v1;

/// The observations of a group on all nodes.
#[derive(Default)]
pub(super) struct Observer {
    /// Applied entries by index, each with the first node that applied it.
    applied: BTreeMap<u64, (v1::Entry, u64)>,
    /// By index: the fingerprint of the state after that entry, and the first node that had it.
    fingerprints: BTreeMap<u64, (u64, u64)>,
    /// Number of fingerprints that matched another node's.
    pub(super) compared: u64,
    /// The violations.
    pub(super) faults: Vec<String>,
}

impl Observer {
    /// Notes that `node` has applied `entry`, which must be the entry of all nodes at its index
    /// (Raft §5.4.3). Returns whether no node has applied that index before.
    pub(super) fn applies(&mut self, node: u64, entry: &v1::Entry) -> bool {
        let index = entry.log_id.unwrap_or_default().index;
        let Some((known, first)) = self.applied.get(&index) else {
            self.applied.insert(index, (entry.clone(), node));
            return true;
        };
        if known != entry {
            self.faults.push(format!(
                "node {node} has applied {:?}, and node {first} another entry, {:?}",
                entry.log_id, known.log_id
            ));
        }
        false
    }

    /// The voters by the last change of the members that any node has applied.
    pub(super) fn voters(&self) -> Vec<u64> {
        let mut entries = self.applied.values().rev();
        let members = entries.find_map(|(entry, _)| match &entry.payload {
            Some(v1::entry::Payload::Membership(members)) => Some(&members.configs),
            _ => None,
        });
        let configs = members.into_iter().flatten();
        configs.flat_map(|voters| voters.nodes.clone()).collect()
    }

    /// Notes the fingerprint of the state of `node` after the entry `index`.
    pub(super) fn compare(&mut self, node: u64, index: u64, fingerprint: u64) {
        match self.fingerprints.get(&index).copied() {
            None => {
                self.fingerprints.insert(index, (fingerprint, node));
            }
            Some((known, _)) if known == fingerprint => self.compared += 1,
            Some((known, first)) => self.faults.push(format!(
                "node {node} has {fingerprint:x} at entry {index}, node {first} has {known:x}"
            )),
        }
    }
}
