//! Keeps the right of this node to serve while another region could take over by itself.
//!
//! `witness, nodes that stand by ─► **lease** ─► leaders, restart`. Either of them can grant it, so
//! the region serves on when only the witness is lost, or only the other region. Without a lease,
//! the node starts again and waits for one: that ends its clients, requests and sinks at once.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_raft::{OpenError, Successor};
use tokio::sync::watch;

use super::Member;
use super::standby::Restart;
use super::survey::ask;
use meridian_base::runtime;
use meridian_base::startup::Startup;
use meridian_core::shards::ServingLease;

/// Interval between two checks of the lease, and between two requests while there is none.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// A start reports that it waits for a lease after this time.
const LEASE_USUAL: Duration = Duration::from_secs(2);

/// `cluster.witness` and `cluster.takeover_after`
#[derive(Debug, Clone)]
pub struct WitnessOptions {
    /// The address of the witness, `host:port`.
    pub address: String,
    /// The silence of the region that serves after which the other one takes over.
    pub takeover_after: Duration,
}

impl WitnessOptions {
    /// The other half is left for clocks with different speeds, and for work under way.
    fn lease(&self) -> Duration {
        self.takeover_after / 2
    }

    /// How long the witness or a node that stands by may take to answer.
    pub(super) fn patience(&self) -> Duration {
        self.lease() / 2
    }

    pub(super) fn takeover_after_ms(&self) -> u64 {
        u64::try_from(self.takeover_after.as_millis()).unwrap_or(u64::MAX)
    }
}

impl Member {
    fn serving_lease(&self) -> &ServingLease {
        &self.replicas.shared.lease
    }

    /// Whether this node may serve now. It needs no lease while no other region could take over.
    fn check_lease(&self) -> bool {
        let standbys = self.standbys();
        let lease = self.serving_lease();
        lease.require(!standbys.is_empty() && !standbys.contains(&self.id));
        lease.permits()
    }

    /// Waits until this node may serve its first client.
    pub async fn wait_for_lease(&self, startup: &Startup) {
        let Some(witness) = &self.standby.witness else {
            return;
        };
        let begun = runtime::now();
        while !self.check_lease() {
            if runtime::since(begun) > LEASE_USUAL {
                let error = self.standby.witness_error.lock().clone();
                let reason = format!(
                    "the other region may have taken over: neither its nodes nor the witness answer ({})",
                    error.as_ref().unwrap_or(&witness.address)
                );
                let next_step = "start one of them, or repair the network; only if both are lost for good, remove \
                                 cluster.witness from the files of this region";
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
        request: request::Body,
    ) -> Option<v1::Verdict> {
        let address = &witness.address;
        let reason = match ask(&self.transport, address, request, witness.patience()).await {
            Ok(reply::Body::Verdict(verdict)) => {
                *self.standby.witness_error.lock() = None;
                self.problems.resolve("witness", "");
                return Some(verdict);
            }
            Ok(reply::Body::Refusal(refusal)) => format!("{address}: {}", refusal.reason),
            Ok(_) => format!("{address} sent an unexpected answer"),
            Err(reason) => reason,
        };
        *self.standby.witness_error.lock() = Some(reason.clone());
        let reason = format!("the witness does not answer ({reason})");
        let next_step = "start it, or repair the network; until then, no region takes over by itself, and the region \
                         that serves stops if it loses the other one";
        self.problems
            .report("witness", "", reason, next_step.to_owned());
        None
    }

    /// Records the successor of this node's cluster, which makes the node start again.
    pub(super) fn give_way_to(&self, successor: Successor) {
        let storage = self.backend.storage();
        if let Some(Err(error)) = storage.map(|storage| storage.set_successor(successor)) {
            tracing::error!(%error, "Could not record that the cluster was replaced");
        }
    }

    fn lease_request(&self, witness: &WitnessOptions) -> Result<request::Body, OpenError> {
        let lineage = self.backend.storage().map(|storage| storage.lineage());
        let lineage = lineage.transpose()?.unwrap_or_default();
        Ok(request::Body::Lease(v1::Lease {
            cluster_id: self.cluster_id(),
            takeover_after_ms: witness.takeover_after_ms(),
            replaces: lineage
                .replaced(self.transport.cluster_name())
                .iter()
                .map(ToString::to_string)
                .collect(),
            serves: !self.waiting_for().contains(&"meta"),
        }))
    }

    /// Asks the witness also while no node stands by: one that was evicted may not know that.
    async fn is_granted_by_witness(
        &self,
        witness: &WitnessOptions,
        request: request::Body,
    ) -> bool {
        let Some(verdict) = self.ask_witness(witness, request).await else {
            return false;
        };
        if verdict.taken_over_by != 0 {
            let successor = verdict.successor.parse().map(Successor::Cluster);
            self.give_way_to(successor.unwrap_or(Successor::SecondRegion));
        }
        verdict.granted
    }

    async fn is_granted_by_standbys(
        &self,
        witness: &WitnessOptions,
        request: request::Body,
    ) -> bool {
        let standbys = self.standbys();
        let peers = &self.dispatch.peers;
        let mut answers: FuturesUnordered<_> = (standbys.iter())
            .map(|node| peers.ask(*node, request.clone(), witness.patience()))
            .collect();
        let mut granted = 0;
        while let Some(answer) = answers.next().await {
            let is_granted = matches!(answer, Ok(reply::Body::Verdict(verdict)) if verdict.granted);
            granted += usize::from(is_granted);
            if 2 * granted >= standbys.len() {
                return true;
            }
        }
        false
    }

    /// Asks one of the two sources of a lease again and again.
    async fn renew_lease(&self, witness: &WitnessOptions, source: Source) {
        loop {
            let asked = runtime::now();
            let is_granted = match (self.lease_request(witness), source) {
                _ if self.is_standby() || self.is_removed() => false,
                (Ok(request), Source::Witness) => {
                    self.is_granted_by_witness(witness, request).await
                }
                (Ok(request), Source::Standbys) => {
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
            let standbys = self.standbys();
            if standbys.is_empty() || standbys.contains(&self.id) {
                last_unneeded = Some(runtime::now());
            }
            // A node whose region has just been promoted gets its first lease in a moment.
            let is_first = last_unneeded.is_some_and(|at| runtime::since(at) < witness.lease());
            if !self.check_lease() && !is_first && !self.is_removed() {
                return;
            }
            runtime::sleep(POLL_INTERVAL).await;
        }
    }
}

#[derive(Clone, Copy)]
enum Source {
    Witness,
    Standbys,
}

/// Renews the lease until `stop` is set.
pub async fn run(node: Arc<Member>, mut stop: watch::Receiver<bool>) {
    let Some(witness) = &node.standby.witness else {
        return;
    };
    tokio::select! {
        _ = stop.wait_for(|stop| *stop) => {}
        () = node.renew_lease(witness, Source::Witness) => {}
        () = node.renew_lease(witness, Source::Standbys) => {}
    }
}

/// Makes a node that has started start again when its lease ends.
pub async fn watch_lease(node: Arc<Member>) {
    let Some(witness) = &node.standby.witness else {
        return;
    };
    node.lease_ended(witness).await;
    tracing::warn!(
        "Neither the witness nor the other region answers, so that region may take over"
    );
    node.request_restart(Restart::AtOnce);
}
