//! A node that stands by grants leases, and takes over when the other site asks for none.
//!
//! `silence ─► nodes that stand by ─► witness ─► **takeover** ─► promotion`. The nodes first
//! promise to grant no more leases. The record of the witness then decides, so only one node takes
//! over. A promise holds until the witness says that no takeover has followed.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime::join_all;
use meridian_base::{runtime, small_file};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_raft::Successor;
use meridian_shard::standby;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::groups::LocalGroups;
use super::lease::LeaseKeeper;
use super::options::WitnessOptions;
use super::replacement::Replacement;
use super::silence::{LeaseSilence, verdict};

/// Interval between two questions to the witness.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The leases and the promise of a node that stands by.
struct Consent {
    silence: LeaseSilence,
    /// When the node has promised to grant no more leases.
    promised: Option<Instant>,
    /// Keeps the promise over a restart.
    marker: PathBuf,
}

impl Consent {
    fn new(data_dir: &Path) -> Self {
        let (now, marker) = (runtime::now(), data_dir.join("takeover-promised"));
        Consent {
            silence: LeaseSilence::since(now),
            promised: marker.exists().then_some(now),
            marker,
        }
    }

    fn promise(&mut self) -> Result<(), String> {
        small_file::write(&self.marker, "").map_err(|error| error.to_string())?;
        self.promised = Some(runtime::now());
        Ok(())
    }

    /// Takes back a promise that was given before `given_before`.
    fn release(&mut self, given_before: Instant) {
        if self.promised.is_some_and(|at| at < given_before) {
            match small_file::remove(&self.marker) {
                Ok(()) => self.promised = None,
                Err(error) => {
                    tracing::warn!(%error, "Could not take back the consent to a takeover")
                }
            }
        }
    }
}

/// The part of a node that stands by in a takeover.
pub struct TakeoverVoter {
    groups: Arc<LocalGroups>,
    keeper: Arc<LeaseKeeper>,
    consent: Mutex<Consent>,
}

impl TakeoverVoter {
    pub(super) fn new(keeper: &Arc<LeaseKeeper>) -> Self {
        TakeoverVoter {
            groups: Arc::clone(&keeper.groups),
            keeper: Arc::clone(keeper),
            consent: Mutex::new(Consent::new(&keeper.standby.data_dir)),
        }
    }

    /// Answers a node of the site that serves.
    pub(super) fn answer_lease(&self, lease: &v1::Lease) -> v1::Verdict {
        let mut consent = self.consent.lock();
        if consent.promised.is_some() {
            return verdict(Some("this node has agreed to a takeover".to_owned()));
        }
        consent.silence.end(lease, runtime::now());
        verdict(None)
    }

    /// Answers a node that stands by, which may be this one.
    pub(super) fn answer_takeover(&self, from: NodeId, takeover: &v1::Takeover) -> v1::Verdict {
        if !self.groups.meta.is_standby() {
            return verdict(Some(format!("node {} does not stand by", self.groups.id)));
        }
        let (lag, entries) = (self.keeper.standby.lag(), self.log_entries());
        // The node with the lower number takes over if two have the same data.
        if lag.is_some()
            && (entries, from) > (takeover.entries, self.groups.id)
            && from != self.groups.id
            && self.keeper.standby.lacking_history().is_none()
        {
            return v1::Verdict {
                has_more: true,
                ..verdict(Some(format!("node {} is to take over", self.groups.id)))
            };
        }
        let mut consent = self.consent.lock();
        match consent.silence.objection(takeover, runtime::now()) {
            None if !takeover.trial => verdict(consent.promise().err()),
            objection => verdict(objection),
        }
    }

    fn log_entries(&self) -> u64 {
        let groups = self.groups.iter();
        groups.map(|group| group.status().last_index).sum()
    }

    fn takeover_request(&self, witness: &WitnessOptions, trial: bool) -> v1::Takeover {
        let lag = self.keeper.standby.lag();
        v1::Takeover {
            cluster_id: self.groups.cluster_id(),
            takeover_after_ms: witness.takeover_after_ms(),
            lag_ms: lag.map(|lag| u64::try_from(lag.as_millis()).unwrap_or(u64::MAX)),
            entries: self.log_entries(),
            trial,
        }
    }

    /// Asks all nodes that stand by. An error says why too few of them agree.
    async fn ask_standbys(&self, witness: &WitnessOptions, trial: bool) -> Result<(), String> {
        let has_all = self.keeper.standby.check_replicas();
        has_all.map_err(|error| error.to_string())?;
        if let Some(lacking) = self.keeper.standby.lacking_history() {
            return Err(lacking);
        }
        let takeover = self.takeover_request(witness, trial);
        let own = self.answer_takeover(self.groups.id, &takeover);
        if !own.granted {
            return Err(own.reason);
        }
        let standbys = self.groups.meta.standbys();
        let others = standbys.iter().filter(|node| **node != self.groups.id);
        let peers = &self.groups.peers;
        let asked = others.map(|node| peers.call(*node, takeover.clone(), witness.timeout()));
        let mut granted = 1;
        for verdict in join_all(asked).await.into_iter().flatten() {
            if verdict.has_more {
                return Err(verdict.reason);
            }
            granted += usize::from(verdict.granted);
        }
        let all = standbys.len();
        if 2 * granted <= all {
            return Err(format!(
                "only {granted} of the {all} nodes that stand by agree"
            ));
        }
        Ok(())
    }

    /// Fails if a node of the other site would serve on without a lease.
    fn check_same_witness(&self, witness: &WitnessOptions) -> Result<(), String> {
        let standbys = self.groups.meta.standbys();
        let meta = self.groups.meta.lock();
        let mut serving = meta
            .nodes()
            .iter()
            .filter(|(id, _)| !standbys.contains(*id));
        match serving.find(|(_, node)| standby::witness_of(node) != Some(witness.address.as_str()))
        {
            Some((id, _)) => Err(format!(
                "cluster.witness of node {id} is not {}",
                witness.address
            )),
            None => Ok(()),
        }
    }

    /// Returns whether the witness has recorded that this node takes over. An error says why the
    /// node does not take over although it may have to.
    async fn try_takeover(&self, witness: &WitnessOptions) -> Result<bool, String> {
        let asked = runtime::now();
        let question = |trial| self.takeover_request(witness, trial);
        let Some(trial) = self.keeper.ask_witness(witness, question(true)).await else {
            return Ok(false);
        };
        if let Ok(successor) = trial.successor.parse() {
            self.keeper.give_way_to(Successor::Cluster(successor));
            return Ok(false);
        }
        match NodeId(trial.taken_over_by) {
            NodeId(0) => {}
            node if node == self.groups.id => return Ok(true),
            _ => return Err(trial.reason),
        }
        let silent = {
            let mut consent = self.consent.lock();
            if let Some(given_before) = asked.checked_sub(witness.takeover_after) {
                consent.release(given_before);
            }
            consent.silence.length(asked)
        };
        self.check_same_witness(witness)?;
        match trial.granted {
            _ if silent < witness.takeover_after => return Ok(false),
            false => return Err(format!("the witness refuses: {}", trial.reason)),
            true => self.ask_standbys(witness, true).await?,
        }
        let promised = runtime::now();
        self.ask_standbys(witness, false).await?;
        // Later, a node may have taken back its promise.
        if runtime::since(promised) > witness.takeover_after / 2 {
            return Ok(false);
        }
        let decided = self.keeper.ask_witness(witness, question(false)).await;
        Ok(decided.is_some_and(|verdict| verdict.granted))
    }
}

/// Takes over when the other site is lost, unless `stop` is set before.
pub async fn run(voter: Arc<TakeoverVoter>, mut stop: watch::Receiver<bool>) {
    while !*stop.borrow() {
        let stands_by = voter.groups.meta.is_standby();
        let tried = match &voter.keeper.standby.witness {
            Some(witness) if stands_by => voter.try_takeover(witness).await,
            _ => Ok(false),
        };
        let promoted = tried.and_then(|takes_over| {
            if takes_over {
                tracing::warn!("The other site is lost, and the witness agrees: taking over");
                let begun = voter
                    .keeper
                    .standby
                    .start_again_alone(&Replacement::default());
                begun.map_err(|error| error.to_string())?;
            }
            Ok(takes_over)
        });
        match promoted {
            Ok(true) => return,
            Ok(false) => voter.keeper.problems.resolve("no_takeover", ""),
            Err(reason) => {
                let reason = format!("this node does not take over by itself: {reason}");
                let next_step = "if the other site is lost and no node takes over, run `meridian cluster promote`";
                voter
                    .keeper
                    .problems
                    .report("no_takeover", "", reason, next_step.to_owned());
            }
        }
        if !stands_by {
            let now = runtime::now();
            let mut consent = voter.consent.lock();
            consent.silence = LeaseSilence::since(now);
            // The node may only seem to serve because it has not read its log yet.
            if voter.keeper.readiness.waiting_for().is_empty() {
                consent.release(now);
            }
        }
        tokio::select! {
            () = runtime::sleep_interval(POLL_INTERVAL) => {}
            _ = stop.changed() => {}
        }
    }
}
