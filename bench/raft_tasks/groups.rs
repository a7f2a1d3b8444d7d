//! A group with one voter, in two ways: its engine under the driver, and with the tasks of
//! openraft. Each way is a function that takes one more entry from its proposal to its answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use openraft::alias::{SnapshotOf, VoteOf};
use openraft::driver::Driver;
use openraft::errors::{RPCError, ReplicationClosed, StreamingError};
use openraft::network::RPCOption;
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, VoteRequest, VoteResponse,
};
use openraft::{
    BasicNode, Config, Raft, RaftNetworkFactory, RaftNetworkV2, SnapshotPolicy, StorageHelper,
};
use tokio::runtime::{Builder, Runtime};

use crate::memory::{Memory, Proposal, Types};

const NODE: u64 = 1;
const ELECTION_TIMEOUT: Duration = Duration::from_secs(5);

/// The timers are those of the broker's groups.
fn config() -> Config {
    Config {
        heartbeat_interval: 450,
        enable_heartbeat: false,
        election_timeout_min: 500,
        election_timeout_max: 900,
        snapshot_policy: SnapshotPolicy::Never,
        ..Config::default()
    }
}

fn runtime() -> Runtime {
    let runtime = Builder::new_current_thread().enable_time().build();
    runtime.expect("the runtime starts")
}

/// Numbers the proposals, and checks that each answer belongs to its proposal.
fn checked(mut write: impl FnMut(Proposal) -> u64) -> impl FnMut() {
    let mut number = 0;
    move || {
        number += 1;
        assert_eq!(write(Proposal::new(number)), number, "wrong answer");
    }
}

/// The engine alone.
pub fn without_tasks() -> impl FnMut() {
    let (mut log, mut machine) = (Memory::default(), Memory::default());
    let mut helper = StorageHelper::new(&mut log, &mut machine).with_id(NODE);
    let state = runtime().block_on(helper.get_initial_state());
    let state = state.expect("an empty store has a state");
    let mut driver = Driver::<Types, _>::found(NODE, &config(), state, Memory::default());
    checked(move |proposal| {
        let mut answer = driver.propose(proposal);
        driver.run_until_idle();
        answer.try_recv().expect("it is answered")
    })
}

/// The public interface. The runtime runs only during a write, so both ways sleep by the same call,
/// and the timers of this group are not counted for the other one.
pub fn with_tasks() -> impl FnMut() {
    let runtime = runtime();
    let raft = runtime.block_on(async {
        let store = Memory::default();
        let raft = Raft::new(NODE, Arc::new(config()), NoPeers, store.clone(), store).await;
        let raft = raft.expect("the group starts");
        let members = BTreeMap::from([(NODE, BasicNode::default())]);
        raft.initialize(members).await.expect("the store is empty");
        // The entry after the members is the first one of the leader.
        let wait = raft.wait(Some(ELECTION_TIMEOUT));
        let elected = wait.applied_index(Some(1), "election").await;
        elected.expect("the only voter wins its election");
        raft
    });
    checked(move |proposal| {
        let written = runtime.block_on(raft.client_write(proposal));
        written.expect("the leader accepts the entry").data
    })
}

/// The network of a group that has no other member.
struct NoPeers;

/// A type without values, since `NoPeers` never connects.
enum Peer {}

impl RaftNetworkFactory<Types> for NoPeers {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &BasicNode) -> Peer {
        panic!("the group has one member, but openraft connects to node {target}")
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = ();

    async fn append_entries(
        &mut self,
        _: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        match *self {}
    }

    async fn vote(
        &mut self,
        _: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        match *self {}
    }

    async fn full_snapshot(
        &mut self,
        _: VoteOf<Types>,
        _: SnapshotOf<Types, ()>,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        match *self {}
    }
}
