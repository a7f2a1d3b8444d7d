//! The role of a node without data: one founds the cluster, the others join it.
//!
//! No group is opened before that is clear. A node that has lost its data must not vote with what
//! is left of them, and a second cluster beside an existing one would take its clients. So a node
//! founds a cluster only when every other node has said that it is in none (`founding`), and no
//! member of a cluster has tried to connect to it, and its identity file names none; until then it
//! waits. Only an operator can overrule that.

use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_base::startup::{StartError, Startup};
use meridian_base::{runtime, small_file};
use meridian_core::call::{CallError, call_address};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::{ClusterId, DIALLED_ITSELF, GroupInit, OpenError, Storage, Transport};
use meridian_shard::{META_GROUP, log};

use super::founding::{Founding, SeedAnswer};
use super::node_status::NodeStatus;
use super::replacement::Replacement;
use super::requests::StatusCall;
use super::unreachable::{finds_no_node, step_for_refusal};
use super::{Calls, ClusterOptions};

/// How long a seed may take to admit a node.
const ADMISSION_TIMEOUT: Duration = Duration::from_secs(15);
/// Interval between two rounds of questions.
const ASK_INTERVAL: Duration = Duration::from_millis(500);
/// How long another node may take to say whether it is in a cluster.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a node waits for members that know its address, before it founds a cluster. A member
/// that has lost its connection to a node tries again at least once a second.
const DISCOVERY_TIMEOUT: Duration = Duration::from_millis(1250);

/// The next step if not all seeds are known to be in no cluster.
const ASK_OTHERS: &str = "start or repair these nodes, or correct cluster.seeds; only if no cluster ever existed, or its \
                          data are no longer needed: `meridian cluster found`";
/// The next step if all seeds are in no cluster, but a member of one expects this node.
const REJOIN: &str = "to rejoin that cluster, add one of its nodes to cluster.seeds of the waiting node, and restart it; \
                      only for a new, empty cluster beside it: `meridian cluster found`";

/// The next step if nodes have lost their data, and no other one has any.
const FIND_DATA: &str = "mount the volumes of the data directories and restart the nodes, or restore a backup; only for \
                         a new, empty cluster: `meridian cluster found`";

/// A node without data that looks for its cluster.
pub struct JoiningNode<'a> {
    pub storage: &'a Storage,
    pub data_dir: &'a Path,
    /// The evidence that the node had data, if it had.
    pub lost_data: Option<&'a str>,
    pub transport: &'a Transport,
    pub options: &'a ClusterOptions,
    pub member: &'a log::ClusterNode,
    pub startup: &'a Startup,
    pub calls: &'a Calls,
}

/// The file with which an operator says that there is no cluster yet.
#[must_use]
pub fn founding_marker(data_dir: &Path) -> PathBuf {
    data_dir.join("found-cluster")
}

/// The result of [`bootstrap_or_join`].
pub enum FirstStart {
    /// The node is a member, under the number with which it asked. Its groups start in this way.
    Member(GroupInit),
    /// The cluster has given it another number, under which it begins again.
    Renumbered,
}

/// Returns the role of a node that has data of its cluster.
pub fn role_on_disk(
    storage: &Storage,
    options: &ClusterOptions,
) -> Result<Option<GroupInit>, OpenError> {
    Ok(
        match (storage.group_init()?, storage.has_group(META_GROUP)?) {
            (Some(GroupInit::Bootstrap), _) => Some(GroupInit::Bootstrap),
            (Some(GroupInit::Join), true) => Some(GroupInit::Join),
            // Data of release 0.1, which did not record the role.
            (None, true) if options.bootstrap => Some(GroupInit::Bootstrap),
            (None, true) => Some(GroupInit::Join),
            // The node was admitted, and has no data of the cluster. The cluster may no longer know
            // it, so it asks again.
            (Some(GroupInit::Join), false) | (None, false) => None,
        },
    )
}

/// Looks for the cluster of a node without data. Returns when the node is a member, or has founded
/// one.
pub async fn bootstrap_or_join(newcomer: &JoiningNode<'_>) -> Result<FirstStart, StartError> {
    let JoiningNode {
        storage,
        options,
        calls,
        ..
    } = newcomer;
    let founds = storage.group_init()?.is_none() && options.bootstrap;
    calls.answer_only_with(NodeStatus::New {
        founds,
        lost_data: newcomer.lost_data.is_some(),
        waits: None,
    });
    let init = if founds && newcomer.may_found().await? {
        let id = ClusterId::draw();
        storage.set_cluster_id(id)?;
        tracing::info!(cluster = options.name, %id, "Creating the cluster");
        GroupInit::Bootstrap
    } else if let Some(number) = newcomer.join().await? {
        storage.set_given_number(number)?;
        return Ok(FirstStart::Renumbered);
    } else {
        GroupInit::Join
    };
    storage.set_group_init(init)?;
    newcomer.transport.become_member();
    calls.start_on_data();
    newcomer.startup.go_on();
    Ok(FirstStart::Member(init))
}

impl JoiningNode<'_> {
    /// Waits until it is certain whether there is a cluster. Returns `false` if there is one to
    /// join.
    async fn may_found(&self) -> Result<bool, StartError> {
        let begun = runtime::now();
        loop {
            let marker = founding_marker(self.data_dir);
            if let Some(replacement) = Replacement::read_from(&marker)? {
                tracing::warn!("Creating the cluster on request of an operator (cluster found)");
                replacement.record(self.storage, self.data_dir, &self.options.name)?;
                small_file::remove(&marker)?;
                return Ok(true);
            }
            let others = self.options.others();
            let answers = join_all(others.map(|other| self.ask_about_cluster(other))).await;
            let expected = self.expected_by()?;
            let is_silent =
                |(_, answer): &(String, SeedAnswer)| matches!(answer, SeedAnswer::Silent(_));
            // A member that runs has connected again by now.
            let lacks_nodes = answers.iter().any(is_silent)
                || expected.is_some() && self.transport.expected_by().is_none();
            let (mut doubts, next_step) = match Founding::decide(answers) {
                Founding::Joins => return Ok(false),
                Founding::Waits(doubts) => (doubts, ASK_OTHERS),
                Founding::LostData(doubts) if expected.is_some() => (doubts, REJOIN),
                Founding::Founds if expected.is_some() => (Vec::new(), REJOIN),
                Founding::LostData(doubts) => (doubts, FIND_DATA),
                Founding::Founds if self.lost_data.is_some() => (Vec::new(), FIND_DATA),
                Founding::Founds if runtime::since(begun) >= DISCOVERY_TIMEOUT => return Ok(true),
                Founding::Founds => {
                    runtime::sleep(DISCOVERY_TIMEOUT.saturating_sub(runtime::since(begun))).await;
                    continue;
                }
            };
            doubts.extend(expected);
            doubts.extend(self.lost_data.map(str::to_owned));
            let doubts = doubts.join("; ");
            let reason =
                format!("a node without data must first confirm that no cluster exists: {doubts}");
            self.wait(reason, next_step, lacks_nodes).await;
        }
    }

    /// Describes a member of a cluster that expects this node, if there is one. It is noted on
    /// disk: at the next start of this node, the members may be down.
    fn expected_by(&self) -> Result<Option<String>, OpenError> {
        let name = &self.options.name;
        let noted = self.storage.expected_by(name)?;
        let Some(expected) = self.transport.expected_by().filter(|_| noted.is_none()) else {
            return Ok(noted);
        };
        let expected = expected.to_string();
        self.storage.set_expected_by(name, &expected)?;
        Ok(Some(expected))
    }

    /// Reports what this node waits for, and returns when the nodes are to be asked again.
    async fn wait(&self, reason: String, next_step: &'static str, lacks_nodes: bool) {
        let next_step = step_for_refusal(&reason).unwrap_or(next_step);
        self.calls.answer_with_wait(&reason, next_step);
        self.startup.wait(reason, next_step, lacks_nodes);
        runtime::sleep(ASK_INTERVAL).await;
    }

    async fn ask_about_cluster(&self, address: &str) -> (String, SeedAnswer) {
        let reply = call_address(self.transport, address, StatusCall, ANSWER_TIMEOUT).await;
        (address.to_owned(), SeedAnswer::read(address, reply))
    }

    /// Asks the other nodes to admit this one, until one of them does, or gives it another number.
    async fn join(&self) -> Result<Option<NodeId>, StartError> {
        loop {
            let (mut reasons, mut lacks_nodes) = (Vec::new(), false);
            for seed in self.options.others() {
                let join = self.join_request();
                match call_address(self.transport, seed, join, ADMISSION_TIMEOUT).await {
                    Ok(welcome) => {
                        self.enter(&welcome)?;
                        let nodes = welcome.nodes.len();
                        tracing::info!(seed, nodes, "Joined the cluster");
                        return Ok(None);
                    }
                    Err(CallError::Refused(refusal)) if refusal.r#final => {
                        return Err(StartError::NotAdmitted {
                            reason: refusal.reason,
                        });
                    }
                    Err(CallError::Refused(refusal)) if refusal.free_number != 0 => {
                        let (own, number) = (self.member.id, refusal.free_number);
                        tracing::warn!(
                            own,
                            number,
                            "The cluster assigned another number to this node"
                        );
                        return Ok(Some(NodeId(number)));
                    }
                    Err(error) if error.reason_at(seed).contains(DIALLED_ITSELF) => {}
                    Err(error) => {
                        lacks_nodes |= finds_no_node(&error, seed);
                        reasons.push(error.reason_at(seed));
                    }
                }
            }
            if reasons.is_empty() {
                reasons.push("cluster.seeds has no other node".to_owned());
            }
            reasons.extend(self.lost_data.map(str::to_owned));
            let reason = format!("joining the cluster failed: {}", reasons.join("; "));
            let next_step = match self.lost_data {
                None => {
                    "start the first node of cluster.bootstrap, or add a running member to cluster.seeds"
                }
                Some(_) => {
                    "mount the volume of the data directory and restart this node, or start the other nodes: a node \
                     without data joins the members in cluster.seeds"
                }
            };
            self.wait(reason, next_step, lacks_nodes).await;
        }
    }

    fn join_request(&self) -> v1::Join {
        v1::Join {
            node: Some(self.member.clone()),
            token: self.options.join_token_text(),
        }
    }

    /// Records the cluster's identity and its nodes, as the member reports them that has admitted
    /// this node.
    fn enter(&self, welcome: &v1::Welcome) -> Result<(), StartError> {
        if let Ok(id) = welcome.cluster_id.parse::<ClusterId>() {
            self.storage.set_cluster_id(id)?;
        }
        for node in &welcome.nodes {
            if node.id != self.member.id {
                self.transport.set_peer(NodeId(node.id), &node.address);
            }
        }
        Ok(())
    }
}
