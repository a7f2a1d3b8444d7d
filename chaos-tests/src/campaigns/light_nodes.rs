//! No node stores all shards, and the clients use a node that stores no region. The voters of a
//! region are killed, paused or cut off, one of which is the source of that node, and its replicas
//! move.

use std::time::Duration;

use super::positions::PositionClients;
use super::{Options, finish_round, require_acknowledged};
use crate::cluster::{Cluster, LIGHT_NODES, Roles, SESSIONS_NODE};
use crate::history::judge;
use crate::links::Network;
use crate::random::Random;
use crate::reader::LiveReader;
use crate::report::Report;
use crate::scene::{FILTER, SHARD, Scene, Work, acknowledged, blocking};

/// The node of the clients, with `node.copies = "sessions"`. All others have `share`.
const CLIENTS: usize = SESSIONS_NODE;
/// Replicas of a region.
const REPLICAS: usize = 3;
/// How long a voter stays down, paused or cut off.
const AWAY: Duration = Duration::from_secs(4);

/// The faults on loopback, in the order of the rounds.
pub(super) const FAULTS: [Fault; 3] = [Fault::Kill, Fault::Move, Fault::Pause];
/// The faults that need network namespaces.
pub(super) const LINK_FAULTS: [Fault; 1] = [Fault::CutOff];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Fault {
    /// Each voter in turn.
    Kill,
    /// Each voter in turn.
    Pause,
    /// Each voter in turn, from all nodes.
    CutOff,
    /// The leader gives up its replicas, and gets its share again. Then the node of the clients
    /// stores all shards for a while.
    Move,
}

pub(super) async fn run(
    options: &Options,
    report: &mut Report,
    faults: &[Fault],
) -> Result<(), String> {
    let mut setup = options.setup(LIGHT_NODES, None);
    setup.roles = Roles::Changing;
    setup.network = faults
        .contains(&Fault::CutOff)
        .then(Network::new)
        .transpose()?;
    let cluster = blocking(|| Cluster::start(setup))?;
    for at in cluster.all() {
        let role = if at == CLIENTS { "sessions" } else { "share" };
        blocking(|| cluster.set_copies(at, role))?;
    }
    blocking(|| settled(&cluster, CLIENTS))?;
    let address = cluster.node(CLIENTS).mqtt;
    let follower = LiveReader::without_session("chaos-follower", address, FILTER).await?;
    let work = Work {
        publishers: vec![vec![CLIENTS]],
        rate: options.rate,
        bytes: 0,
        live: vec![CLIENTS],
        queue: vec![CLIENTS],
    };
    let mut scene = Scene::with(cluster, &work).await?;
    let mut random = Random::new(options.seed);
    let devices = PositionClients::start(&scene.cluster, options, &mut random).await?;
    for fault in faults.iter().cycle().take(options.rounds as usize) {
        blocking(|| inject(&mut scene.cluster, *fault))?;
        let missing = scene.missing().await?;
        report.none(
            "messages missing in the queue at the end of a round",
            missing,
        );
        finish_round(report, format!("{fault:?}: {missing} messages missing"));
    }
    let crossings_min = u64::from(options.rounds);
    (devices.finish(&scene.cluster, report, crossings_min)).await?;
    let (cluster, published) = scene.finish(report, LIGHT_NODES).await?;
    let followed = follower.finish(acknowledged(&published)).await?;
    report.verdict("without a session", &judge(&published, &followed));
    blocking(|| cluster.require_questions(report));
    require_acknowledged(report, options, &published);
    Ok(())
}

fn inject(cluster: &mut Cluster, fault: Fault) -> Result<(), String> {
    let (leader, voters) = cluster.settled_voters(SHARD)?;
    if fault == Fault::Move {
        cluster.set_copies(leader, "sessions")?;
        settled(cluster, leader)?;
        cluster.set_copies(leader, "share")?;
        cluster.set_copies(CLIENTS, "all")?;
        let has_replica = |cluster: &Cluster| cluster.members_of(SHARD, CLIENTS).contains(&CLIENTS);
        cluster.wait_until("a full node gets no replica", has_replica)?;
        std::thread::sleep(AWAY);
        cluster.set_copies(CLIENTS, "sessions")?;
        return settled(cluster, CLIENTS);
    }
    for voter in voters {
        harm(cluster, voter, fault, true)?;
        std::thread::sleep(AWAY);
        harm(cluster, voter, fault, false)?;
        cluster.wait_for_all_replicas(&cluster.all())?;
    }
    Ok(())
}

/// Begins a fault of node `at`, or ends it.
fn harm(cluster: &mut Cluster, at: usize, fault: Fault, begins: bool) -> Result<(), String> {
    match (fault, cluster.network()) {
        (Fault::CutOff, Some(network)) => network.isolate(at, &cluster.all(), begins),
        (Fault::Pause, _) => cluster.node(at).pause(begins),
        _ if begins => cluster.kill(&[at]),
        _ => cluster.restart(&[at]),
    }
}

/// Waits until the shard has only its voters, and node `without` is none of them.
fn settled(cluster: &Cluster, without: usize) -> Result<(), String> {
    cluster.wait_until("the replicas do not move", |cluster| {
        let members = cluster.members_of(SHARD, CLIENTS);
        members.len() == REPLICAS && !members.contains(&without)
    })?;
    cluster.wait_for_all_replicas(&cluster.all())
}
