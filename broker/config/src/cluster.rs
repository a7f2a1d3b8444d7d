//! `[cluster]`: how nodes find each other.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use meridian_base::secret::Secret;
use meridian_cluster::{BalanceOptions, ClusterOptions, WitnessOptions};
use meridian_settings::units::{DAY, DURATION, RATE, SECOND};
use meridian_settings::{Key, SettingsReader, keys};

use crate::address::{host_port_mistake, read_bind};
use crate::secrets::secret_key;

/// An address of a node, as messages show it.
const ADDRESS_EXAMPLE: &str = "10.0.0.1:7883";

keys! {
    /// `[cluster]`, as it is written.
    struct ClusterKeys {
        /// Nodes of a cluster with another name are refused.
        name: String = Key::text().or("meridian"),
        /// The address on which this node listens for the other nodes. Without it, the node is a
        /// cluster of its own, which no other node can join.
        bind: Option<SocketAddr> = Key::parsed("`IP:port`", read_bind),
        /// The address at which other nodes reach this one.
        advertise: Option<String> = Key::new("`host:port`", SettingsReader::text).by_default("`bind`"),
        /// Nodes to ask when joining.
        seeds: Vec<String> = Key::list("`host:port`", &[]).checked(address_mistake),
        /// The first of these nodes creates the cluster, if all seeds are in none.
        bootstrap: Vec<String> = Key::list("`host:port`", &[]).checked(address_mistake),
        /// Only nodes with the same token can join.
        join_token: Option<Secret<String>> = secret_key(),
        /// Replicas of each shard; never more than there are nodes.
        replication: usize = Key::count(1..=9).or(3).narrow(),
        /// How long a light node keeps a replica that has moved to another node. If the replica
        /// returns in this time, it only has to catch up.
        replica_drop_delay: Duration = Key::measured(&DURATION, SECOND..=DAY).or("60s"),
        /// Tell MQTT 5 clients the node that leads their shard, and at a shutdown the other nodes,
        /// if those advertise an address for the client's kind of listener.
        server_reference: bool = Key::boolean().or(true),
        /// How often the replicas are compared. Each comparison reads the states of a node, the
        /// newest day of each history, and one in 28 of the other days.
        verify: Option<Duration> = Key::measured_or_off(&DURATION, SECOND..=30 * DAY).or("6h"),
        /// How often one replica or leadership may move from a busy node to an idle one, if some
        /// node has the role `share`. Give all nodes the same value.
        balance: Option<Duration> = Key::measured_or_off(&DURATION, SECOND..=DAY).or("1m"),
        /// The shard of a region is split when it gets more positions than this for two intervals
        /// of `balance`. A split cannot be undone. Give all nodes the same value.
        split_above: Option<u64> = Key::measured_or_off(&RATE, 10..=1_000_000).or("off"),
        /// PEM; the certificate of this node. Required, with `key` and `ca`, unless all nodes are
        /// on loopback.
        cert: Option<PathBuf> = Key::path(),
        /// PEM; the private key of this node.
        key: Option<PathBuf> = Key::path(),
        /// PEM; the authority of all nodes.
        ca: Option<PathBuf> = Key::path(),
        /// The node with `node.witness`; the same on all nodes of both sites. With its consent,
        /// the site that stands by takes over by itself.
        witness: Option<String> = Key::new("`host:port`", SettingsReader::text),
        /// The silence of the site that serves before such a takeover. That site stops after
        /// half of it if it reaches neither the witness nor the other one.
        takeover_after: Duration = Key::measured(&DURATION, 6 * SECOND..=3600 * SECOND).or("20s"),
    }
}

/// `[cluster]`, checked.
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// How this node finds the others; `None` without `bind`: a cluster of one that no other node
    /// can join.
    pub options: Option<ClusterOptions>,
    /// Whether clients are told the addresses of other nodes.
    pub server_reference: bool,
    /// Replicas of each shard.
    pub replication: usize,
}

pub(super) fn read(reader: &mut SettingsReader) -> ClusterConfig {
    let keys = ClusterKeys::read(reader, "cluster");
    let tls = tls_paths(reader, [keys.cert, keys.key, keys.ca]);
    if let Some(mistake) = keys.witness.as_deref().and_then(address_mistake) {
        reader.mistake("cluster.witness", mistake);
    }
    let mut seeds = keys.seeds;
    // The nodes that create the cluster will be members soon.
    for first in &keys.bootstrap {
        if !seeds.contains(first) {
            seeds.push(first.clone());
        }
    }
    let Some(bind) = keys.bind else {
        if !seeds.is_empty() || keys.advertise.is_some() || keys.witness.is_some() {
            reader.mistake(
                "cluster.bind",
                "is missing: write the address for connections between nodes, such as 0.0.0.0:7883"
                    .into(),
            );
        }
        return ClusterConfig {
            options: None,
            server_reference: false,
            replication: 1,
        };
    };
    let advertise = keys.advertise.unwrap_or_else(|| bind.to_string());
    reader.show("cluster.advertise", advertise.as_str());
    if let Some(mistake) = advertise_mistake(&advertise) {
        reader.mistake("cluster.advertise", mistake);
    }
    ClusterConfig {
        server_reference: keys.server_reference,
        replication: keys.replication,
        options: Some(ClusterOptions {
            name: keys.name,
            bind,
            // Only one node may create the cluster: the first one in `bootstrap`, or a node that
            // knows no other node.
            bootstrap: match keys.bootstrap.first() {
                Some(first) => *first == advertise,
                None => seeds.iter().all(|seed| *seed == advertise),
            },
            advertise,
            seeds,
            verify_every: keys.verify,
            balance: BalanceOptions {
                interval: keys.balance,
                split_above: keys.split_above,
            },
            replica_drop_delay: keys.replica_drop_delay,
            join_token: keys.join_token,
            tls,
            witness: keys.witness.map(|address| WitnessOptions {
                address,
                takeover_after: keys.takeover_after,
            }),
        }),
    }
}

/// The paths of the certificate, the key and the authority, if all three are given.
fn tls_paths(
    reader: &mut SettingsReader,
    paths: [Option<PathBuf>; 3],
) -> Option<(PathBuf, PathBuf, PathBuf)> {
    let keys = ["cluster.cert", "cluster.key", "cluster.ca"];
    match paths {
        [Some(cert), Some(key), Some(ca)] => Some((cert, key, ca)),
        [None, None, None] => None,
        // A path that was refused counts as given.
        _ if keys.iter().any(|key| reader.has_mistake(key)) => None,
        _ => {
            reader.mistake(
                "cluster.cert",
                "set all three of cluster.cert, cluster.key and cluster.ca, or none of them".into(),
            );
            None
        }
    }
}

fn address_mistake(address: &str) -> Option<String> {
    host_port_mistake(address, ADDRESS_EXAMPLE)
}

/// The reason why other nodes cannot reach this node at `address`.
fn advertise_mistake(address: &str) -> Option<String> {
    let is_unspecified = address
        .parse::<SocketAddr>()
        .is_ok_and(|address| address.ip().is_unspecified());
    address_mistake(address).or_else(|| {
        is_unspecified.then(|| {
            format!(
                "must be the address at which other nodes reach this node, such as {ADDRESS_EXAMPLE}, not {address}"
            )
        })
    })
}
