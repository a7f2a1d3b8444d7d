//! Keeps the right of this node to serve while another site could take over by itself.
//!
//! `witness, nodes that stand by ─► **lease** ─► leaders, restart`. Either of them can grant it, so
//! the site serves on when only the witness is lost, or only the other site. Without a lease,
//! the node starts again and waits for one: that ends its clients, requests and sinks at once.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use meridian_base::problems::Problems;
use meridian_base::runtime;
use meridian_base::startup::Startup;
use meridian_core::call::{Call, call_address};
use meridian_core::shards::ServingLease;
use meridian_proto::cluster::v1;
use meridian_raft::{OpenError, Successor};
use meridian_shard::META_GROUP;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::groups::LocalGroups;
use super::options::WitnessOptions;
use super::readiness::Readiness;
use super::standby::{Restart, Standby};

/// Interval between two checks of the lease, and between two requests while there is none.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A start reports that it waits for a lease after this time.
const LEASE_REPORT_DELAY: Duration = Duration::from_secs(2);

/// Asks for the lease of this node.
pub struct LeaseKeeper {
    pub(super) groups: Arc<LocalGroups>,
    pub(super) readiness: Arc<Readiness>,
    pub(super) standby: Arc<Standby>,
    pub(super) problems: Problems,
    /// Why the last request to the witness has failed.
    pub(super) witness_error: Mutex<Option<String>>,
}

impl LeaseKeeper {
    fn serving_lease(&self) -> &ServingLease {
        &self.readiness.regions.replicas.shared.lease
    }

    /// Whether this node may serve now. It needs no lease while no other site could take over.
    fn check_lease(&self) -> bool {
        let standbys = self.groups.meta.standbys();
        let lease = self.serving_lease();
        lease.require(!standbys.is_empty() && !standbys.contains(&self.groups.id));
        lease.permits()
    }

    /// Waits until this node may serve its first client.
    pub async fn wait_for_lease(&self, startup: &Startup) {
        let Some(witness) = &self.standby.witness else {
            return;
        };
        let begun = runtime::now();
        while !self.check_lease() {
            if runtime::since(begun) > LEASE_REPORT_DELAY {
                let error = self.witness_error.lock().clone();
                let reason = format!(
                    "the other site may have taken over: neither its nodes nor the witness answer ({})",
                    error.as_ref().unwrap_or(&witness.address)
                );
                let next_step = "start one of them, or repair the network; only if both are lost for good, remove \
                                 cluster.witness from the files of this site";
                startup.wait(reason, next_step, true);
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
        startup.go_on();
    }

    /// Sends a request to the witness, and reports a problem if it does not answer.
    pub(super) async fn ask_witness(
        &self,
        witness: &WitnessOptions,
        request: impl Call<Reply = v1::Verdict>,
    ) -> Option<v1::Verdict> {
        let address = &witness.address;
        let asked = call_address(&self.groups.transport, address, request, witness.timeout());
        let reason = match asked.await {
            Ok(verdict) => {
                *self.witness_error.lock() = None;
                self.problems.resolve("witness", "");
                return Some(verdict);
            }
            Err(error) => error.reason_at(address),
        };
        *self.witness_error.lock() = Some(reason.clone());
        let reason = format!("the witness does not answer ({reason})");
        let next_step = "start it, or repair the network; until then, no site takes over by itself, and the site \
                         that serves stops if it loses the other one";
        self.problems
            .report("witness", "", reason, next_step.to_owned());
        None
    }

    /// Records the successor of this node's cluster, which makes the node start again.
    pub(super) fn give_way_to(&self, successor: Successor) {
        let storage = self.groups.backend.storage();
        if let Some(Err(error)) = storage.map(|storage| storage.set_successor(successor)) {
            tracing::error!(%error, "Could not record that the cluster was replaced");
        }
    }

    fn lease_request(&self, witness: &WitnessOptions) -> Result<v1::Lease, OpenError> {
        let lineage = self
            .groups
            .backend
            .storage()
            .map(|storage| storage.lineage());
        let lineage = lineage.transpose()?.unwrap_or_default();
        Ok(v1::Lease {
            cluster_id: self.groups.cluster_id(),
            takeover_after_ms: witness.takeover_after_ms(),
            replaces: lineage
                .replaced(self.groups.transport.cluster_name())
                .iter()
                .map(ToString::to_string)
                .collect(),
            serves: !self.readiness.waiting_for().contains(&META_GROUP),
        })
    }

    /// Asks the witness also while no node stands by: one that was evicted may not know that.
    async fn is_granted_by_witness(&self, witness: &WitnessOptions, request: v1::Lease) -> bool {
        let Some(verdict) = self.ask_witness(witness, request).await else {
            return false;
        };
        if verdict.taken_over_by != 0 {
            let successor = verdict.successor.parse().map(Successor::Cluster);
            self.give_way_to(successor.unwrap_or(Successor::SecondRegion));
        }
        verdict.granted
    }

    async fn is_granted_by_standbys(&self, witness: &WitnessOptions, request: v1::Lease) -> bool {
        let standbys = self.groups.meta.standbys();
        let peers = &self.groups.peers;
        let mut answers: FuturesUnordered<_> = (standbys.iter())
            .map(|node| peers.call(*node, request.clone(), witness.timeout()))
            .collect();
        let mut granted = 0;
        while let Some(answer) = answers.next().await {
            let is_granted = answer.is_ok_and(|verdict| verdict.granted);
            granted += usize::from(is_granted);
            if 2 * granted >= standbys.len() {
                return true;
            }
        }
        false
    }

    /// Asks one of the two sources of a lease again and again.
    async fn renew_lease(&self, witness: &WitnessOptions, source: LeaseSource) {
        loop {
            let asked = runtime::now();
            let is_granted = match (self.lease_request(witness), source) {
                _ if self.groups.meta.is_standby() || self.readiness.membership.is_removed() => {
                    false
                }
                (Ok(request), LeaseSource::Witness) => {
                    self.is_granted_by_witness(witness, request).await
                }
                (Ok(request), LeaseSource::Standbys) => {
                    self.is_granted_by_standbys(witness, request).await
                }
                (Err(error), _) => {
                    tracing::error!(%error, "Could not ask for a lease");
                    false
                }
            };
            if is_granted {
                self.serving_lease().extend(asked + witness.lease());
            }
            runtime::sleep(POLL_INTERVAL).await;
            while self.check_lease() && runtime::since(asked) < witness.lease() / 5 {
                runtime::sleep(POLL_INTERVAL).await;
            }
        }
    }

    /// Returns when a node that serves has no lease any more.
    async fn lease_ended(&self, witness: &WitnessOptions) {
        let mut last_unneeded = None;
        loop {
            let standbys = self.groups.meta.standbys();
            if standbys.is_empty() || standbys.contains(&self.groups.id) {
                last_unneeded = Some(runtime::now());
            }
            // A node whose site has just been promoted gets its first lease in a moment.
            let is_first = last_unneeded.is_some_and(|at| runtime::since(at) < witness.lease());
            if !self.check_lease() && !is_first && !self.readiness.membership.is_removed() {
                return;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }
}

#[derive(Clone, Copy)]
enum LeaseSource {
    Witness,
    Standbys,
}

/// Renews the lease until `stop` is set.
pub async fn run(keeper: Arc<LeaseKeeper>, mut stop: watch::Receiver<bool>) {
    let Some(witness) = &keeper.standby.witness else {
        return;
    };
    tokio::select! {
        _ = stop.wait_for(|stop| *stop) => {}
        () = keeper.renew_lease(witness, LeaseSource::Witness) => {}
        () = keeper.renew_lease(witness, LeaseSource::Standbys) => {}
    }
}

/// Makes a node that has started start again when its lease ends.
pub async fn watch_lease(keeper: Arc<LeaseKeeper>) {
    let Some(witness) = &keeper.standby.witness else {
        return;
    };
    keeper.lease_ended(witness).await;
    tracing::warn!("Neither the witness nor the other site answers, so that site may take over");
    keeper.standby.request_restart(Restart::AtOnce);
}
