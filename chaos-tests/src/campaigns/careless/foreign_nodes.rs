//! Nodes that do not belong to the cluster: of a test installation, of another cluster, or removed.

use super::volumes::{EXPECTED, UNSURE};
use super::{ALL, AWAY, lists, refuses, replace, serves, with_values};
use crate::campaigns::members::is_gone;
use crate::cluster::Cluster;
use crate::report::Report;
use crate::scene::Scene;

/// Nodes of a test installation are started with the seeds of this cluster, and killed again.
pub(super) fn staging(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    let foreign = [cluster.add()?, cluster.add()?, cluster.add()?];
    cluster.wait_until("the new nodes are not ready", |cluster| {
        foreign.iter().all(|at| cluster.node(*at).is_ready())
    })?;
    std::thread::sleep(AWAY);
    cluster.kill(&foreign)?;
    serves(scene)?;
    evict(&scene.cluster, &foreign)
}

/// A cluster is begun anew with two of its three nodes.
pub(super) fn begun_anew(cluster: &mut Cluster, _report: &mut Report) -> Result<(), String> {
    let kept = [0, 1];
    cluster.kill(&ALL)?;
    kept.iter()
        .try_for_each(|at| cluster.node(*at).lose_data())?;
    cluster.restart(&kept)?;
    refuses(cluster, 0, UNSURE)?;
    cluster.node(0).decide("found")?;
    cluster.wait_for_all_replicas(&kept)
}

/// The third node of [`begun_anew`] returns with its data, and the others are restarted meanwhile.
pub(super) fn forgotten_node(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    let (kept, forgotten) = ([0, 1], 2);
    let cluster = &mut scene.cluster;
    cluster.restart(&[forgotten])?;
    refuses(cluster, forgotten, "was replaced by the cluster")?;
    for at in kept {
        cluster.kill(&[at])?;
        cluster.restart(&[at])?;
        cluster.wait_for_all_replicas(&kept)?;
    }
    serves(scene)?;
    let cluster = &mut scene.cluster;
    let is_ready = cluster.node(forgotten).is_ready();
    report.none("nodes that were wrongly ready", u64::from(is_ready));
    replace(cluster, forgotten)
}

/// The address of a stopped node is given to another cluster of the same name.
pub(super) fn reused_address(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    cluster.kill(&[1])?;
    let address = format!("\"{}\"", cluster.address(1));
    let alone = format!("[{address}]");
    let own = [
        ("id", "2"),
        ("bind", &*address),
        ("seeds", &*alone),
        ("bootstrap", &*alone),
    ];
    let stranger = cluster.add_with(|config| with_values(config, &own))?;
    // It could as well be the stopped node without its data, so an operator has to decide.
    refuses(cluster, stranger, EXPECTED)?;
    cluster.node(stranger).decide("found")?;
    cluster.wait_until("the other cluster is not ready", |cluster| {
        cluster.node(stranger).is_ready()
    })?;
    std::thread::sleep(AWAY);
    serves(scene)?;
    let cluster = &mut scene.cluster;
    lists(cluster, 0, "different clusters with the name")?;
    cluster.kill(&[stranger])?;
    cluster.restart(&[1])
}

/// A removed node is started again with its data.
pub(super) fn removed_node(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    let removed = 2;
    let cluster = &mut scene.cluster;
    cluster.kill(&[removed])?;
    evict(cluster, &[removed])?;
    cluster.restart(&[removed])?;
    refuses(cluster, removed, "removed from the cluster")?;
    serves(scene)?;
    replace(&mut scene.cluster, removed)
}

/// Removes dead nodes, which have the numbers of their places.
fn evict(cluster: &Cluster, places: &[usize]) -> Result<(), String> {
    cluster.wait_until("the dead nodes cannot be removed", |cluster| {
        let evict = |at: &usize| format!("nodes/{}/evict", at + 1);
        let mut statuses = places.iter().map(|at| cluster.node(0).post(&evict(at)));
        statuses.all(|status| matches!(status, Some(202 | 404)))
    })?;
    cluster.wait_until("the dead nodes are still members", |cluster| {
        places.iter().all(|at| is_gone(cluster, 0, at + 1))
    })
}
