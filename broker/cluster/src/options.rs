//! The section `[cluster]` of the configuration.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use meridian_base::secret::Secret;
use meridian_raft::TransportTls;

/// `[cluster]`: how this node finds the others.
#[derive(Debug, Clone)]
pub struct ClusterOptions {
    /// The cluster's name: nodes of another one are refused.
    pub name: String,
    /// The address on which this node listens for the others.
    pub bind: SocketAddr,
    /// The address at which other nodes reach this one, `host:port`.
    pub advertise: String,
    /// Nodes to ask when joining, `host:port`.
    pub seeds: Vec<String>,
    /// The token that nodes must send to be admitted, if one is set.
    pub join_token: Option<Secret<String>>,
    /// Whether this node founds the cluster, if its data directory is empty and no other node is in
    /// a cluster.
    pub bootstrap: bool,
    /// How often the copies of the groups are compared, if at all.
    pub verify_every: Option<Duration>,
    /// How long a light node keeps a replica that it no longer uses.
    pub replica_drop_delay: Duration,
    pub balance: BalanceOptions,
    /// Certificate, key and authority, PEM.
    pub tls: Option<(PathBuf, PathBuf, PathBuf)>,
    /// The witness with whose consent the site that stands by takes over, if there is one.
    pub witness: Option<WitnessOptions>,
}

impl ClusterOptions {
    /// The certificates for the connections between nodes.
    #[must_use]
    pub fn transport_tls(&self) -> Option<TransportTls> {
        let tls = self.tls.clone();
        tls.map(|(cert, key, ca)| TransportTls { cert, key, ca })
    }

    /// Returns the token that this node sends to be admitted; empty for none.
    pub(super) fn join_token_text(&self) -> String {
        let token = self.join_token.as_ref();
        token
            .map(|token| token.expose().clone())
            .unwrap_or_default()
    }

    /// The seeds without this node.
    pub fn others(&self) -> impl Iterator<Item = &str> {
        let seeds = self.seeds.iter().map(String::as_str);
        seeds.filter(|seed| *seed != self.advertise)
    }
}

/// `cluster.balance` and `cluster.split_above`. Those of the leader of the meta group count.
#[derive(Debug, Clone, Copy, Default)]
pub struct BalanceOptions {
    /// The time between two moves of a replica or a leadership, if there are any.
    pub interval: Option<Duration>,
    /// The fixes a second above which the shard of a region is split, if at all.
    pub split_above: Option<u64>,
}

/// `cluster.witness` and `cluster.takeover_after`
#[derive(Debug, Clone)]
pub struct WitnessOptions {
    /// The address of the witness, `host:port`.
    pub address: String,
    /// The silence of the site that serves after which the other one takes over.
    pub takeover_after: Duration,
}

impl WitnessOptions {
    /// The other half is left for clocks with different speeds, and for work under way.
    pub(super) fn lease(&self) -> Duration {
        self.takeover_after / 2
    }

    /// How long the witness or a node that stands by may take to answer.
    pub(super) fn timeout(&self) -> Duration {
        self.lease() / 2
    }

    pub(super) fn takeover_after_ms(&self) -> u64 {
        u64::try_from(self.takeover_after.as_millis()).unwrap_or(u64::MAX)
    }
}
