//! A node that starts without data, although it belongs to the cluster: its volume is not mounted.
//!
//! `faults ─► **newcomer** ─► a second cluster`. The node asks the seeds that its file names, and
//! decides with the code of the broker. If it is to join, it only waits: the members of the
//! simulated cluster do not change.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use meridian_base::runtime;
use meridian_cluster::{Founding, SeedAnswer, StatusCall};
use meridian_core::call::Call as _;
use meridian_proto::NodeId;
use meridian_raft::stand_in::TransportStandIn as _;

use crate::network::{Network, NodeTransport};
use crate::sim::Nanos;

/// Interval between two rounds of questions.
const ASK_AGAIN: Duration = Duration::from_millis(500);
/// Time that a seed has to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The reason why a node without data founds a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reason {
    /// An operator has said that there is no cluster yet.
    Operator,
    /// All seeds have answered that they are in none.
    Seeds,
}

/// Returns when `node` founds a cluster. Its file names the nodes `seeds`. An operator runs
/// `meridian cluster found` at `founds_at`, if that is given.
pub(crate) async fn wait_until_it_founds(
    node: u64,
    seeds: &[u64],
    founds_at: Option<Nanos>,
    network: &Arc<Network>,
) -> Reason {
    loop {
        if founds_at.is_some_and(|at| network.sim.now() >= at) {
            return Reason::Operator;
        }
        let answers = join_all(seeds.iter().map(|seed| ask(node, *seed, network))).await;
        let decided = Founding::decide(answers);
        network
            .sim
            .record(|| format!("node {node} has no data: {decided:?}"));
        match decided {
            Founding::Founds => return Reason::Seeds,
            Founding::Joins => std::future::pending().await,
            Founding::Waits(_) | Founding::LostData(_) => runtime::sleep(ASK_AGAIN).await,
        }
    }
}

async fn ask(node: u64, seed: u64, network: &Arc<Network>) -> (String, SeedAnswer) {
    let transport = NodeTransport {
        node,
        network: Arc::clone(network),
    };
    let asked = transport.request(NodeId(seed), StatusCall.encode_request(), ANSWER_TIMEOUT);
    let reply = StatusCall::decode_reply(asked.await);
    let address = format!("node-{seed}");
    let answer = SeedAnswer::read(&address, reply);
    (address, answer)
}
