//! The log of one replica, in memory or as the disk has it.

use std::collections::BTreeMap;
use std::ops::Range;

use meridian_proto::raft::v1;
use meridian_raft::stand_in::{LogChange, LogMarks};

/// The log of a replica. The first entry of a group has index 0.
#[derive(Debug, Clone, Default)]
pub(super) struct Log {
    marks: LogMarks,
    entries: BTreeMap<u64, v1::Entry>,
}

impl Log {
    /// The log of a group that node 1 has led in term 1, for the changes to these `members`, each
    /// with its voters and its learners, and for `commands`. The next election has begun.
    pub(super) fn founded(members: &[(&[u64], &[u64])], commands: &[bytes::Bytes]) -> Self {
        let address = |node: &u64| (*node, format!("node-{node}"));
        let members = members.iter().map(|(voters, learners)| {
            // openraft passes them on as a set.
            let mut nodes = voters.to_vec();
            nodes.sort_unstable();
            v1::entry::Payload::Membership(v1::Membership {
                configs: vec![v1::Voters { nodes }],
                nodes: voters.iter().chain(*learners).map(address).collect(),
            })
        });
        let commands = commands.iter().cloned().map(v1::entry::Payload::Command);
        let mut log = Log::default();
        for (index, payload) in (0..).zip(members.chain(commands)) {
            let (term, node) = (u64::from(index > 0), 1);
            log.change(LogChange::Append(v1::Entry {
                log_id: Some(v1::LogId { term, node, index }),
                payload: Some(payload),
            }));
        }
        log.change(LogChange::Vote(v1::Vote {
            term: 2,
            node: 1,
            committed: false,
        }));
        log
    }

    pub(super) fn marks(&self) -> LogMarks {
        self.marks
    }

    pub(super) fn last_index(&self) -> Option<u64> {
        self.marks.last.map(|last| last.index)
    }

    pub(super) fn entries(&self, indexes: Range<u64>) -> Vec<v1::Entry> {
        let entries = self.entries.range(indexes);
        entries.map(|(_, entry)| entry.clone()).collect()
    }

    pub(super) fn change(&mut self, change: LogChange) {
        match change {
            LogChange::Append(entry) => {
                let id = entry.log_id.expect("openraft gives each entry an id");
                let next = self.last_index().map_or(0, |last| last + 1);
                assert!(id.index <= next, "entry {id:?} leaves a gap behind {next}");
                self.entries.insert(id.index, entry);
            }
            LogChange::Vote(vote) => self.marks.vote = Some(vote),
            LogChange::Commit(id) => self.marks.committed = Some(id),
            LogChange::Truncate(from) => drop(self.entries.split_off(&from)),
            LogChange::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto.index + 1));
                self.marks.purged = Some(upto);
            }
        }
        let last = self.entries.last_key_value();
        self.marks.last = last.map_or(self.marks.purged, |(_, entry)| entry.log_id);
    }
}
