//! A firewall keeps nodes from connecting to the leader, which can still connect to them (P5, P7).
//! In turn, it is closed for one other node and for both.

use std::time::{Duration, Instant};

use super::{Options, finish_round, require_acknowledged};
use crate::cluster::Cluster;
use crate::history::percentile;
use crate::links::Network;
use crate::report::Report;
use crate::scene::{Scene, Work, blocking};

const NODES: usize = 3;
/// Time limit from the closing of the port to acknowledgements at the nodes that can serve.
const GAP_MAX: Duration = Duration::from_secs(15);

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut setup = options.setup(NODES, None);
    setup.network = Some(Network::new()?);
    let mut scene = Scene::start(setup, &Work::on_each(NODES, options.rate)).await?;
    let all = scene.cluster.all();
    let mut gaps = Vec::new();
    for round in 0..options.rounds {
        let leader = scene.leader(0, |_| true).await?;
        let others: Vec<usize> = all.iter().copied().filter(|at| *at != leader).collect();
        let (kept_out, serving) = match round % 2 {
            0 => (&others[..1], &all),
            _ => (&others[..], &others),
        };
        let closed = Instant::now();
        blocking(|| close(&scene.cluster, kept_out, leader, true))?;
        blocking(|| is_named(&scene.cluster, leader))?;
        let named = Instant::now();
        for publisher in serving {
            scene.served_again(*publisher, named).await?;
        }
        let gap = closed.elapsed();
        gaps.push(gap);
        blocking(|| {
            let failure = "/readyz does not tell the nodes that serve from the others";
            scene.cluster.wait_until(failure, |cluster| {
                (all.iter()).all(|at| cluster.node(*at).is_ready() == serving.contains(at))
            })?;
            close(&scene.cluster, kept_out, leader, false)?;
            scene.cluster.wait_for_all_replicas(&all)?;
            scene
                .cluster
                .wait_until("`cluster status` still names the link", |cluster| {
                    let mut problems = all.iter().flat_map(|at| cluster.node(*at).problems());
                    !problems.any(|problem| problem.contains("cannot connect"))
                })
        })?;
        let missing = scene.missing().await?;
        report.none(
            "messages missing in the queue at the end of a round",
            missing,
        );
        let (node, count) = (leader + 1, kept_out.len());
        finish_round(
            report,
            format!(
                "node {node} closed for {count} of the others: served after {gap:.1?}; {missing} messages missing"
            ),
        );
    }
    let (_cluster, published) = scene.finish(report, NODES).await?;
    report.within(
        "longest time until clients are served",
        percentile(&gaps, 100),
        GAP_MAX,
    );
    require_acknowledged(report, options, &published);
    Ok(())
}

fn close(cluster: &Cluster, kept_out: &[usize], to: usize, closed: bool) -> Result<(), String> {
    let network = cluster.network();
    let network = network.ok_or("the cluster runs without its own network")?;
    (kept_out.iter()).try_for_each(|from| network.close_port(*from, cluster.address(to), closed))
}

/// Waits until `cluster status` of each node names the address that is closed.
fn is_named(cluster: &Cluster, to: usize) -> Result<(), String> {
    let link = format!(
        "cannot connect to node {} at {}",
        to + 1,
        cluster.address(to)
    );
    cluster.wait_until("`cluster status` does not name the link", |cluster| {
        let names = |at| cluster.node(at).problems().concat().contains(&link);
        (0..NODES).all(names)
    })
}
