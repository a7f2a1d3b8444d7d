//! Nodes that return with an empty volume, or with an old one.

use std::path::Path;

use super::{ALL, NODES, lists, refuses, replace, serves, waits, with_values};
use crate::cluster::Cluster;
use crate::destinations::free_port;
use crate::links::run;
use crate::report::Report;
use crate::scene::Scene;

/// The reason that a founder without data gives.
pub(super) const UNSURE: &str = "must first confirm that no cluster exists";
/// A part of the reason if members of a cluster know the address of the founder.
pub(super) const EXPECTED: &str = "at this address";
/// The node whose data are left, which is not the founder.
const SURVIVOR: usize = 2;
/// The node that keeps its volume when the others are set back.
const NEWEST: usize = 0;
const SET_BACK: [usize; 2] = [1, 2];

/// The founder starts with an empty volume while the others do not answer.
pub(super) fn empty_founder_alone(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    cluster.kill(&[0])?;
    cluster.node(0).lose_data()?;
    (1..NODES).try_for_each(|other| cluster.node(other).pause(true))?;
    cluster.restart(&[0])?;
    waits(cluster, 0, UNSURE, report)?;
    (1..NODES).try_for_each(|other| cluster.node(other).pause(false))
}

/// The founder starts with an empty volume, and its file names no other node.
pub(super) fn empty_founder_unaware(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    let own = format!("[\"{}\"]", cluster.address(0));
    cluster.kill(&[0])?;
    cluster.node(0).lose_data()?;
    let mut right = String::new();
    cluster.node(0).configure(|config| {
        config.clone_into(&mut right);
        with_values(config, &[("seeds", &*own)])
    })?;
    cluster.restart(&[0])?;
    waits(cluster, 0, EXPECTED, report)?;
    lists(cluster, 1, EXPECTED)?;
    cluster.kill(&[0])?;
    cluster.node(0).configure(|_| right)?;
    cluster.restart(&[0])
}

/// All nodes are stopped, and the first one to start is the founder, with an empty volume.
pub(super) fn empty_founder_first(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    cluster.kill(&ALL)?;
    cluster.node(0).lose_data()?;
    cluster.restart(&[0])?;
    waits(cluster, 0, UNSURE, report)?;
    cluster.restart(&[1, 2])
}

/// All nodes start before their volumes are mounted.
pub(super) fn not_mounted(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    let rename =
        |from: &Path, to: &Path| std::fs::rename(from, to).map_err(|error| error.to_string());
    cluster.kill(&ALL)?;
    for node in ALL.map(|at| cluster.node(at)) {
        rename(&node.data(), &node.folder().join("unmounted"))?;
    }
    cluster.restart(&ALL)?;
    waits(cluster, 0, "mount the volumes", report)?;
    cluster.kill(&ALL)?;
    for node in ALL.map(|at| cluster.node(at)) {
        node.lose_data()?;
        rename(&node.folder().join("unmounted"), &node.data())?;
    }
    cluster.restart(&ALL)
}

/// A node returns under its number with an empty volume.
pub(super) fn one_empty(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    replace(&mut scene.cluster, 1)
}

/// All nodes are stopped, and two of them start with an empty volume, the founder among them.
pub(super) fn two_of_three_empty(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    lose_others(cluster, SURVIVOR)?;
    cluster.kill(&[SURVIVOR])?;
    cluster.restart(&ALL)?;
    waits(cluster, 0, "majority", report)?;
    recover(cluster, SURVIVOR)
}

/// Two of three machines are lost for good, and others replace them.
pub(super) fn two_lost_for_good(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    let cluster = &mut scene.cluster;
    lose_others(cluster, SURVIVOR)?;
    refuses(cluster, SURVIVOR, "a majority is needed")?;
    cluster.change_addresses(&[0, 1])?;
    recover(cluster, SURVIVOR)?;
    for (at, number) in [(0, "11"), (1, "12")] {
        let node = cluster.node(at);
        node.configure(|config| with_values(config, &[("id", number)]))?;
    }
    cluster.restart(&[0, 1])
}

/// Two nodes are set back to an older state of their volumes, and all start at the same time.
pub(super) fn two_set_back(scene: &mut Scene, _report: &mut Report) -> Result<(), String> {
    set_back(scene)?;
    scene.cluster.restart(&ALL)
}

/// Two nodes are set back to an older state of their volumes. They serve before the third one
/// starts, which has everything that was acknowledged before.
pub(super) fn two_set_back_alone(scene: &mut Scene, report: &mut Report) -> Result<(), String> {
    set_back(scene)?;
    let cluster = &mut scene.cluster;
    // An acknowledgement could not be kept in two histories, so there are no clients meanwhile.
    let files = keep_clients_out(cluster)?;
    cluster.restart(&SET_BACK)?;
    cluster.wait_until("the nodes that were set back do not serve", |cluster| {
        SET_BACK.iter().all(|at| cluster.node(*at).is_ready())
    })?;
    cluster.restart(&[NEWEST])?;
    refuses(cluster, NEWEST, "entries only on this node")?;
    cluster.wait_until("the nodes that were set back no longer serve", |cluster| {
        SET_BACK.iter().all(|at| cluster.node(*at).is_ready())
    })?;
    lists(cluster, SET_BACK[0], "keep its data directory")?;
    let problems = ALL.map(|at| cluster.node(at).problems()).concat();
    let gives_up = |problem: &&String| ["evict", "empty"].iter().any(|word| problem.contains(word));
    let advice = problems.iter().filter(gives_up).count();
    report.none("advice to give up the newest data", advice as u64);
    cluster.kill(&ALL)?;
    for (at, file) in ALL.into_iter().zip(files) {
        cluster.node(at).configure(|_| file)?;
    }
    for at in SET_BACK {
        cluster.node(at).lose_data()?;
    }
    cluster.node(NEWEST).decide("recover")?;
    cluster.restart(&ALL)
}

/// Stops all nodes, and sets all volumes but that of the newest one back.
fn set_back(scene: &mut Scene) -> Result<(), String> {
    for at in SET_BACK {
        let node = scene.cluster.node(at);
        node.pause(true)?;
        copy(&node.data(), &node.folder().join("older"))?;
        node.pause(false)?;
    }
    serves(scene)?;
    let cluster = &mut scene.cluster;
    lose_others(cluster, NEWEST)?;
    cluster.kill(&[NEWEST])?;
    SET_BACK.into_iter().try_for_each(|at| {
        let node = cluster.node(at);
        copy(&node.folder().join("older"), &node.data())
    })
}

/// Gives all nodes other ports for clients from their next start on. Returns the files before.
fn keep_clients_out(cluster: &Cluster) -> Result<Vec<String>, String> {
    let mut files = Vec::new();
    for at in ALL {
        let (from, to) = (cluster.node(at).mqtt.port(), free_port());
        cluster.node(at).configure(|config| {
            files.push(config.to_owned());
            config.replace(&format!(":{from}\""), &format!(":{to}\""))
        })?;
    }
    Ok(files)
}

/// Kills all nodes but one and deletes their data. The `survivor` has all that was acknowledged.
fn lose_others(cluster: &mut Cluster, survivor: usize) -> Result<(), String> {
    let others: Vec<usize> = ALL.into_iter().filter(|at| *at != survivor).collect();
    cluster.kill(&others[..1])?;
    // From here on, an acknowledgement needs both nodes that are left.
    cluster.wait_until_has_all(survivor)?;
    cluster.kill(&others[1..])?;
    others
        .iter()
        .try_for_each(|at| cluster.node(*at).lose_data())
}

/// Makes a running node a cluster of its own.
fn recover(cluster: &mut Cluster, at: usize) -> Result<(), String> {
    cluster.kill(&[at])?;
    cluster.node(at).decide("recover")?;
    cluster.restart(&[at])
}

fn copy(from: &Path, to: &Path) -> Result<(), String> {
    run(
        "cp",
        &["-a", &from.to_string_lossy(), &to.to_string_lossy()],
    )
}
