//! The site that stands by: how far this node is behind, and how its site takes over.
//!
//! `leaders ─► lag ─► /readyz, metrics`; `operator ─► **promotion** ─► meta group`. If a majority
//! answers, the promotion is an entry in the meta group. The leaders then move the votes
//! (`members`), and nothing is lost. Otherwise the node starts again as the only member of a new
//! cluster, as after `meridian cluster recover`. With a witness, `takeover` does that by itself.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::{self, join_all};
use meridian_core::call::ReadIndexCall;
use meridian_core::peers::received_within;
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_proto::NodeId;
use meridian_shard::{MetaReply, standby};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::groups::LocalGroups;
use super::options::WitnessOptions;
use super::other_nodes::OtherNodes;
use super::replacement::Replacement;
use super::survey::{Beginning, Survey};

/// Interval between two measurements.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a leader may take to say where its log ends.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);
/// Limit for the wait until a shard has these entries. A longer lag is reported as too long.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(60);
/// Largest lag of a node whose site can take over without a loss.
const PROMOTION_LAG_MAX: Duration = Duration::from_secs(10);
/// A node of the other site does not answer if no message of it arrived for so long.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(3);

/// The state of this node in the site that stands by.
pub struct Standby {
    /// The last moment whose acknowledged messages are all on this node.
    complete: Mutex<Option<Instant>>,
    /// Whether this process has to start again.
    restarts: watch::Sender<Option<Restart>>,
    pub(super) witness: Option<WitnessOptions>,
    pub(super) groups: Arc<LocalGroups>,
    pub(super) others: Arc<OtherNodes>,
    pub(super) data_dir: PathBuf,
}

/// How a process has to start again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Restart {
    /// After it has stopped in order.
    InOrder,
    /// Without finishing any work, because another cluster may serve already.
    AtOnce,
}

/// The reason why a site does not take over.
#[derive(Debug, thiserror::Error)]
pub enum NotPromoted {
    /// The site serves clients already.
    #[error("this node does not stand by: run this command on a node of the other site")]
    Serves,
    /// Other nodes answer, for which these objections name a way without a loss.
    #[error(
        "only one cluster of a name may serve, and {}; `--force` makes that cluster stop, and loses its newer data",
        .0.join("; ")
    )]
    Answers(Vec<String>),
    /// A new cluster of this node would lack the history that the text names.
    #[error("{0}; with `--force`, these days are lost")]
    LacksHistory(String),
    /// This node lacks data.
    #[error(
        "the site that serves clients does not answer, or this node is too far behind it to take over without a loss"
    )]
    Behind,
    /// The node was light before its site began to stand by.
    #[error(
        "this node has no replica of {} yet, so a new cluster would lack these shards: promote a node that has all",
        .0.join(", ")
    )]
    LacksShards(Vec<String>),
    /// The votes could not move, and the site would have no majority without the other one.
    #[error(
        "node {0} of this site does not answer: start it, or remove it with `meridian cluster evict {0}`"
    )]
    Silent(NodeId),
    /// The change was not recorded.
    #[error("could not record the promotion: {0}; try again")]
    Change(#[from] CommandRefusal),
    /// The data directory cannot be written.
    #[error(transparent)]
    Marker(#[from] std::io::Error),
}

/// The file that makes a node begin a new cluster with its data at its next start.
#[must_use]
pub fn promotion_marker(data_dir: &Path) -> PathBuf {
    data_dir.join("promote-node")
}

impl Standby {
    pub(super) fn new(
        others: &Arc<OtherNodes>,
        data_dir: &Path,
        witness: Option<WitnessOptions>,
    ) -> Self {
        Standby {
            complete: Mutex::default(),
            restarts: watch::Sender::new(None),
            witness,
            groups: Arc::clone(&others.groups),
            others: Arc::clone(others),
            data_dir: data_dir.to_owned(),
        }
    }

    /// How long ago the last moment was whose acknowledged messages are all on this node. `None`
    /// if the node has not caught up since its start.
    #[must_use]
    pub fn lag(&self) -> Option<Duration> {
        let complete = *self.complete.lock();
        complete.map(runtime::since)
    }

    /// Lets the site of this node serve clients, and the other one stand by. The leaders change
    /// afterwards.
    ///
    /// # Errors
    /// [`NotPromoted`]; nothing has changed then, or will unless the change was under way.
    pub async fn promote(&self) -> Result<(), NotPromoted> {
        if !self.groups.meta.is_standby() {
            return Err(NotPromoted::Serves);
        }
        let lag = self.lag();
        if lag.is_none_or(|lag| lag > PROMOTION_LAG_MAX) {
            return Err(NotPromoted::Behind);
        }
        if let Some(node) = self.silent_standby() {
            return Err(NotPromoted::Silent(node));
        }
        let entry = standby::promotion(!standby::is_promoted(&self.groups.meta.lock()));
        match self.groups.meta.change(entry).await? {
            MetaReply::Done => Ok(()),
            _ => Err(NotPromoted::Change(CommandRefusal::Unknown)),
        }
    }

    /// Another node of this site that does not answer, and is not being removed.
    fn silent_standby(&self) -> Option<NodeId> {
        let (connected, standbys) = (self.others.connected_peers(), self.groups.meta.standbys());
        let meta = self.groups.meta.lock();
        let staying = meta.nodes().iter().filter(|(_, node)| !node.leaving);
        let mut site = staying
            .map(|(id, _)| *id)
            .filter(|id| standbys.contains(id));
        site.find(|id| *id != self.groups.id && !connected.contains(id))
    }

    /// Says which history a new cluster of this node would lack. The lag counts only log entries.
    pub(super) fn lacking_history(&self) -> Option<String> {
        let mut shards = self.groups.shards.iter();
        let shard = shards.find(|shard| !shard.lacking_days().is_empty())?;
        let name = &shard.name;
        Some(format!(
            "this node lacks days of the history of {name}: promote a node that has them, if there is one"
        ))
    }

    /// Makes this process start again, as the only member of a new cluster with the data of this
    /// node. Asks all known nodes first; `replaces_running` overrules their answers.
    ///
    /// # Errors
    /// [`NotPromoted`]; nothing has changed then.
    pub async fn promote_alone(&self, replaces_running: bool) -> Result<(), NotPromoted> {
        if !self.groups.meta.is_standby() {
            return Err(NotPromoted::Serves);
        }
        self.check_replicas()?;
        let mut addresses = self.others.member_addresses();
        addresses.extend(self.others.seeds.iter().cloned());
        addresses.extend(self.witness.iter().map(|witness| witness.address.clone()));
        let survey = Survey::of(&self.groups.transport.as_stranger(), &addresses).await;
        let standbys = &self.groups.meta.standbys();
        let cluster = self.groups.cluster_id().parse().ok();
        let mut objections = survey.objections(Beginning::Promotion { cluster, standbys });
        // The network may be broken in one direction only.
        let mut peers = self.groups.transport.peers().into_iter();
        let heard = peers
            .find(|peer| !standbys.contains(&peer.node) && received_within(peer, SILENCE_TIMEOUT));
        if let Some(heard) = heard.filter(|_| objections.is_empty()) {
            let node = heard.node;
            objections.push(format!(
                "node {node} of the site that serves clients still reaches this one: repair the network to it"
            ));
        }
        let lacking = self.lacking_history().filter(|_| !replaces_running);
        if !objections.is_empty() && !replaces_running {
            objections.extend(lacking);
            return Err(NotPromoted::Answers(objections));
        }
        if let Some(lacking) = lacking {
            return Err(NotPromoted::LacksHistory(lacking));
        }
        Ok(self.start_again_alone(&survey.replacement())?)
    }

    /// Fails if this node could not begin a new cluster with all shards.
    pub(super) fn check_replicas(&self) -> Result<(), NotPromoted> {
        let lacking = self
            .groups
            .shards
            .iter()
            .filter(|shard| !shard.has_replica());
        let names: Vec<String> = lacking.map(|shard| shard.name.clone()).collect();
        match names.is_empty() {
            true => Ok(()),
            false => Err(NotPromoted::LacksShards(names)),
        }
    }

    pub(super) fn start_again_alone(&self, replacement: &Replacement) -> std::io::Result<()> {
        replacement.write_to(&promotion_marker(&self.data_dir))?;
        tracing::warn!("Starting again as the only member of a new cluster");
        self.request_restart(Restart::InOrder);
        Ok(())
    }

    pub(super) fn request_restart(&self, restart: Restart) {
        self.restarts.send_replace(Some(restart));
    }

    /// Returns when this process has to start again: it was promoted, its cluster was replaced, or
    /// its lease has ended.
    pub async fn restart_requested(&self) -> Restart {
        let mut restarts = self.restarts.subscribe();
        let requested = async {
            // The sender is a part of this node.
            let restart = restarts.wait_for(Option::is_some).await;
            restart.ok().and_then(|restart| *restart)
        };
        let replaced = async { Some(self.groups.backend.storage()?.replaced().await) };
        tokio::select! {
            Some(_) = replaced => Restart::AtOnce,
            restart = requested => restart.unwrap_or(Restart::InOrder),
        }
    }

    /// Finds out whether this node has everything that was acknowledged until now.
    async fn measure_lag(&self) {
        let asked = runtime::now();
        let shards = self
            .groups
            .shards
            .iter()
            .map(|shard| self.reaches_leader(shard));
        let shards: Vec<_> = shards.collect();
        let are_complete = join_all(shards).await;
        if are_complete.into_iter().all(|is_complete| is_complete) {
            *self.complete.lock() = Some(asked);
        }
    }

    /// Waits until this replica has the present log of the shard's leader.
    async fn reaches_leader(&self, shard: &Shard) -> bool {
        let Some(leader) = (shard.group.status().leader).filter(|_| shard.has_replica()) else {
            return false;
        };
        let call = ReadIndexCall(shard.name.clone());
        let Ok(index) = self.groups.peers.call(leader, call, ANSWER_TIMEOUT).await else {
            return false;
        };
        shard.group.has_applied(index, CATCH_UP_TIMEOUT).await
    }
}

/// Measures the lag of this node while it stands by, until `stop` is set.
pub async fn run(standby: Arc<Standby>, mut stop: watch::Receiver<bool>) {
    while !*stop.borrow() {
        let measured = async {
            if standby.groups.meta.is_standby() {
                standby.measure_lag().await;
            } else {
                *standby.complete.lock() = None;
            }
            runtime::sleep_interval(POLL_INTERVAL).await;
        };
        tokio::select! {
            () = measured => {}
            _ = stop.changed() => {}
        }
    }
}
