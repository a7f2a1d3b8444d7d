//! Drives the engine of a group with one voter, in the thread of the caller.
//!
//! `bench/raft-tasks` compiles this file as a module of openraft, so `crate` is openraft here.
//! The driver has no replication, snapshots, timers or metrics: its cost is a lower bound.

use std::collections::{BTreeSet, VecDeque};

use crate::async_runtime::OneshotSender;
use crate::engine::{Command, Engine, EngineConfig};
use crate::entry::{RaftEntry, RaftPayload};
use crate::raft::VoteResponse;
use crate::raft_state::IOId;
use crate::storage::RaftStateMachine;
use crate::type_config::TypeConfigExt;
use crate::type_config::alias::{LogIdOf, OneshotReceiverOf, OneshotSenderOf, VoteOf};
use crate::vote::RaftVote;
use crate::{Config, LogIdOptionExt, Membership, RaftState, RaftTypeConfig};

/// The log and the state of a group. A write counts as flushed when its call returns.
pub trait Store<C: RaftTypeConfig> {
    /// Replaces the vote.
    fn write_vote(&self, vote: VoteOf<C>);
    /// Adds an entry at the end of the log.
    fn write_entry(&self, entry: C::Entry);
    /// The entry at `index`, which is in the log.
    fn read_entry(&self, index: u64) -> C::Entry;
    /// Applies the next entry, and returns the answer for its proposer.
    fn apply_entry(&self, entry: C::Entry) -> C::R;
}

/// The only voter of a group, and its leader.
pub struct Driver<C: RaftTypeConfig, S: Store<C> + RaftStateMachine<C>> {
    engine: Engine<C, S>,
    store: S,
    /// The last append whose flush is not yet reported to the engine.
    unreported: Option<IOId<C>>,
    /// The proposers that wait for an answer, with the indexes of their entries.
    proposers: VecDeque<(u64, OneshotSenderOf<C, C::R>)>,
}

impl<C: RaftTypeConfig, S: Store<C> + RaftStateMachine<C>> Driver<C, S> {
    /// Founds the group from the `state` of an empty store, and wins its election.
    pub fn found(id: C::NodeId, config: &Config, state: RaftState<C>, store: S) -> Self
    where
        C: RaftTypeConfig<
            Membership = Membership<<C as RaftTypeConfig>::NodeId, <C as RaftTypeConfig>::Node>,
        >,
        C::Node: Default,
    {
        let members = Membership::new_with_defaults(vec![BTreeSet::from([id.clone()])], []);
        let mut engine = Engine::new(state, EngineConfig::new(id, config));
        engine.startup();
        engine.initialize(members).expect("the store is empty");
        engine.elect();
        let mut driver = Self {
            engine,
            store,
            unreported: None,
            proposers: VecDeque::new(),
        };
        driver.run_until_idle();
        driver
    }

    /// Proposes an entry. The answer comes through a channel, as it would to a task of the broker.
    pub fn propose(&mut self, data: C::D) -> OneshotReceiverOf<C, C::R> {
        let mut leader = self.engine.try_leader_handler().expect("the voter leads");
        assert!(leader.is_lease_valid(), "the only voter lost its lease");
        let ids = leader.leader_append_entries([C::Payload::normal(data)]);
        let index = ids.expect("the entry has an id").last_ref().index();
        let (proposer, answer) = C::oneshot();
        self.proposers.push_back((index, proposer));
        answer
    }

    /// Appends, reports the flush, applies and answers, until the engine asks for nothing more.
    pub fn run_until_idle(&mut self) {
        loop {
            if let Some(command) = self.engine.output.pop_command() {
                self.run(command);
            } else if let Some(append) = self.unreported.take() {
                self.report_flush(append);
            } else if let Some(command) = self.engine.next_progress_driven_command() {
                self.run(command);
            } else {
                return;
            }
        }
    }

    fn run(&mut self, command: Command<C, S>) {
        match command {
            Command::AppendEntries {
                committed_vote,
                entries,
            } => {
                let mut last = None;
                for entry in entries {
                    last = Some(entry.log_id());
                    self.store.write_entry(entry);
                }
                let append = IOId::new_log_io(committed_vote, last);
                self.engine.state.log_progress_mut().submit(append.clone());
                self.unreported = Some(append);
            }
            Command::SaveCommittedAndApply {
                already_applied,
                upto,
            } => self.apply(already_applied.next_index(), upto),
            Command::SaveVote { vote } => self.save_vote(vote),
            // The group has no other member, and no reads.
            Command::ReplicateCommitted { .. }
            | Command::SendVote { .. }
            | Command::RebuildReplicationStreams { .. }
            | Command::FailPendingReads => {}
            other => panic!("the driver cannot run the command {other}; add it to driver.rs"),
        }
    }

    fn report_flush(&mut self, append: IOId<C>) {
        let last = append.last_log_id().cloned();
        self.engine.state.log_progress_mut().try_flush(append);
        // The leader never changes, so no flush belongs to an earlier leader.
        self.engine
            .replication_handler()
            .update_local_progress(last);
    }

    fn apply(&mut self, first: u64, last: LogIdOf<C>) {
        self.engine.state.apply_progress_mut().submit(last.clone());
        for index in first..=last.index() {
            let answer = self.store.apply_entry(self.store.read_entry(index));
            if let Some((_, proposer)) = self.proposers.pop_front_if(|(own, _)| *own == index) {
                let is_sent = proposer.send(answer).is_ok();
                assert!(is_sent, "the proposer of entry {index} no longer waits");
            }
        }
        self.engine.state.apply_progress_mut().try_flush(last);
    }

    fn save_vote(&mut self, vote: VoteOf<C>) {
        self.store.write_vote(vote.clone());
        let progress = self.engine.state.log_progress_mut();
        progress.submit(IOId::new(&vote));
        progress.try_flush(IOId::new(&vote));
        if !vote.is_committed() {
            let own_id = self.engine.config.id.clone();
            let granted = VoteResponse::new(vote, None, true);
            self.engine.handle_vote_resp(own_id, granted);
        }
    }
}
