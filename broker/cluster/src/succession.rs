//! Keeps a running node informed about other clusters of its name, and notes its own one on disk.
//!
//! `**succession** ─► handshakes ─► store ─► restart as a replaced node`. A handshake shows both
//! nodes whether one cluster has replaced the other. The transport repeats it with members; this
//! task adds the seeds and the nodes of replaced clusters. A start waits for the first round, so a
//! replaced node that reaches its successor serves no client.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::problems::Problems;
use meridian_base::runtime::join_all;
use meridian_base::{runtime, small_file};
use meridian_core::call::{CallError, call_address};
use tokio::sync::{oneshot, watch};

use super::groups::LocalGroups;
use super::identity_file::{IdentityFile, IdentityRecord};
use super::member::Member;
use super::other_nodes::OtherNodes;
use super::removal::Membership;
use super::replaced::{folders_aside, standby_marker};
use super::replacement::former_nodes;
use super::requests::StatusCall;
use super::survey::SurveyAnswer;
use super::unreachable::{UnreachableCause, is_unreachable};

/// Interval between two rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// How long another node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The parts of a node that the task uses.
struct SuccessionSite {
    groups: Arc<LocalGroups>,
    others: Arc<OtherNodes>,
    membership: Arc<Membership>,
    problems: Problems,
    data_dir: PathBuf,
}

/// The task, with the state that it has written last.
pub struct Succession {
    site: Arc<SuccessionSite>,
    identity_file: Option<IdentityFile>,
    remembered: Option<IdentityRecord>,
    stands_by: Option<bool>,
    aside: Vec<PathBuf>,
}

impl Succession {
    pub fn new(node: &Member, identity_file: Option<IdentityFile>) -> io::Result<Self> {
        Ok(Succession {
            aside: folders_aside(&node.data_dir)?,
            site: Arc::new(SuccessionSite {
                groups: Arc::clone(&node.groups),
                others: Arc::clone(&node.others),
                membership: Arc::clone(&node.membership),
                problems: node.problems.clone(),
                data_dir: node.data_dir.clone(),
            }),
            identity_file,
            remembered: None,
            stands_by: None,
        })
    }

    /// Runs until `stop` is set. Reports the end of the first round to `asked`.
    pub async fn run(mut self, asked: oneshot::Sender<()>, mut stop: watch::Receiver<bool>) {
        let site = Arc::clone(&self.site);
        let mut changed = site.groups.meta.changed();
        let noting = async {
            loop {
                changed.mark_unchanged();
                self.note_on_disk();
                let _timed_out = runtime::timeout(POLL_INTERVAL, changed.changed()).await;
            }
        };
        let asking = async {
            let mut met = BTreeSet::new();
            meet(&site, &site.others.member_addresses(), &mut met).await;
            // The start may have been cancelled.
            let _gone = asked.send(());
            loop {
                runtime::sleep(POLL_INTERVAL).await;
                meet(&site, &BTreeSet::new(), &mut met).await;
            }
        };
        tokio::select! {
            biased;
            _ = stop.wait_for(|stop| *stop) => {}
            () = noting => {}
            () = asking => {}
        }
    }

    fn note_on_disk(&mut self) {
        self.note_identity();
        let site = &self.site;
        let stands_by = site.groups.meta.is_standby();
        if self.stands_by != Some(stands_by) {
            let marker = standby_marker(&site.data_dir);
            let noted = match stands_by {
                true => small_file::write(&marker, ""),
                false => small_file::remove(&marker),
            };
            match noted {
                Ok(()) => self.stands_by = Some(stands_by),
                Err(error) => tracing::warn!(%error, "Could not note whether this node stands by"),
            }
        }
        self.aside.retain(|folder| {
            let (path, exists) = (folder.display().to_string(), folder.exists());
            if exists {
                let reason = format!("{path} has the data of a cluster that was replaced");
                let next_step = "delete this folder to free its space".to_owned();
                site.problems
                    .report("replaced_data", &path, reason, next_step);
            } else {
                site.problems.resolve("replaced_data", &path);
            }
            exists
        });
    }

    fn note_identity(&mut self) {
        let (Some(file), site) = (&self.identity_file, &self.site) else {
            return;
        };
        // The machine of a removed node is free for another cluster.
        let cluster = (!site.membership.is_removed()).then(|| IdentityRecord {
            name: (!site.groups.is_alone).then(|| site.groups.transport.cluster_name().to_owned()),
            id: site.groups.cluster_id().parse().ok(),
            nodes: site.others.member_addresses().into_iter().collect(),
        });
        if cluster == self.remembered {
            return;
        }
        let noted = match &cluster {
            Some(cluster) => file.write(cluster),
            None => small_file::remove(&file.path),
        };
        let next_step = "set node.identity_file to a file that the node can write, on another volume than its data";
        match noted {
            Ok(()) => {
                self.remembered = cluster;
                site.problems.resolve("identity_file", "");
            }
            Err(error) if file.is_configured => {
                let reason = format!("could not note the cluster of this node: {error}");
                site.problems
                    .report("identity_file", "", reason, next_step.to_owned());
            }
            Err(error) => {
                tracing::info!(%error, next_step, "The cluster of this node is noted only in its data directory");
                self.identity_file = None;
            }
        }
    }
}

/// Has a handshake at `addresses`, and at each known address that no member has. `met` are the
/// addresses at which another cluster has answered in the last round.
async fn meet(site: &SuccessionSite, addresses: &BTreeSet<String>, met: &mut BTreeSet<String>) {
    if site.groups.is_alone {
        return;
    }
    let mut others = former_nodes(&site.data_dir).unwrap_or_else(|error| {
        tracing::warn!(%error, "Could not read the addresses of the replaced cluster");
        BTreeSet::new()
    });
    others.extend(site.others.seeds.iter().cloned());
    others.remove(site.groups.transport.advertise());
    let others = &others - &site.others.member_addresses();
    let all: Vec<&String> = others.union(addresses).collect();
    let answers = join_all(all.iter().map(|address| other_cluster_at(site, address))).await;
    let before = std::mem::take(met);
    for (address, found) in all.into_iter().zip(answers) {
        // The status of a member shows another cluster at its address.
        let Some((reason, next_step)) = found.filter(|_| others.contains(address)) else {
            continue;
        };
        site.problems
            .report("other_cluster", address, reason, next_step.to_owned());
        met.insert(address.clone());
    }
    for address in before.difference(met) {
        site.problems.resolve("other_cluster", address);
    }
}

/// Describes the node at `address`, with the next step, if it belongs to another cluster with
/// the name of this one.
async fn other_cluster_at(site: &SuccessionSite, address: &str) -> Option<(String, &'static str)> {
    let answer = call_address(&site.groups.transport, address, StatusCall, ANSWER_TIMEOUT).await;
    // A node of another cluster refuses the connection itself.
    let error = answer.err()?;
    if !matches!(error, CallError::Transport(_)) || is_unreachable(&error.reason_at(address)) {
        return None;
    }
    match SurveyAnswer::at(&site.groups.transport.as_stranger(), address).await {
        SurveyAnswer::Member {
            node,
            cluster: Some(id),
            serves: true,
        } if id.to_string() != site.groups.cluster_id() => {
            let reason = format!(
                "node {node} at {address} serves another cluster of the same name, with the identity {id}"
            );
            Some((reason, UnreachableCause::OtherCluster.next_step()))
        }
        SurveyAnswer::Replaced { .. } => Some((
            format!(
                "the node at {address} belongs to a cluster that was replaced, and serves no clients"
            ),
            "stop it; to let it join, start it with an empty data directory",
        )),
        _ => None,
    }
}
