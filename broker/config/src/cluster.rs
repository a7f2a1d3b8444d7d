//! `[cluster]`: how nodes find each other.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use meridian_settings::{Reader, units};

use super::address::{host_port_mistake, read_bind};
use super::read_secret;
use meridian_cluster::{ClusterOptions, WitnessOptions};

/// Default interval at which replicas are compared. Each comparison reads all data of a node once.
const VERIFY_EVERY: Duration = Duration::from_secs(6 * 3600);
/// Default silence of the region that serves, after which the other one takes over.
const TAKEOVER_AFTER: Duration = Duration::from_secs(20);
/// An address of a node, as messages show it.
const ADDRESS_EXAMPLE: &str = "10.0.0.1:7883";

/// `[cluster]`
#[derive(Debug, Clone)]
pub struct ClusterConfig {
    /// How this node finds the others; `None` without `bind`: a cluster of one that no other node
    /// can join.
    pub options: Option<ClusterOptions>,
    /// `server_reference`: tell MQTT 5 clients the node that leads their shard, and at a shutdown
    /// the other nodes, if those advertise an address for the client's kind of listener. Default
    /// true.
    pub server_reference: bool,
    /// `replication`: replicas of each shard, 1…9. Default 3, and never more than there are nodes.
    pub replication: usize,
}

/// Reads `[cluster]`:
///
/// - `name`: nodes of a cluster with another name are refused. Default `meridian`.
/// - `bind`: the address on which this node listens for the other nodes. Without it, the node is a
///   cluster of its own, which no other node can join.
/// - `advertise`: the address at which other nodes reach this one, `host:port`. Default: `bind`.
/// - `seeds`: nodes to ask when joining, `host:port`. Default none.
/// - `bootstrap`: the first of these nodes founds the cluster, if all seeds are in none. Default
///   none.
/// - `join_token`: a secret; only nodes with the same one can join. Default none.
/// - `verify`: how often the replicas are compared, or `off`. Default 6h.
/// - `cert`, `key`, `ca`: PEM; the certificate of this node, its key, and the authority of all
///   nodes. Required unless all nodes are on loopback.
/// - `witness`: the node with `node.witness`, `host:port`; the same on all nodes of both regions.
///   With its consent, the region that stands by takes over by itself. Default none.
/// - `takeover_after`: the silence of the region that serves before such a takeover, 6s…1h. That
///   region stops after half of it if it reaches neither the witness nor the other one. Default
///   20s.
pub(super) fn read(reader: &mut Reader, base: &Path) -> ClusterConfig {
    let name = reader
        .text("cluster.name")
        .unwrap_or_else(|| "meridian".to_owned());
    let bind = reader.parsed("cluster.bind", read_bind);
    let advertise = reader.text("cluster.advertise");
    let mut seeds = read_addresses(reader, "cluster.seeds");
    let bootstrap = read_addresses(reader, "cluster.bootstrap");
    let server_reference = reader.boolean("cluster.server_reference", true);
    let replication = reader.number("cluster.replication", 3, 1, 9);
    let join_token = read_secret(reader, "cluster.join_token");
    let verify_every = reader.measured_or_off(
        "cluster.verify",
        &units::DURATION,
        Duration::from_secs(1)..=Duration::from_secs(30 * 86_400),
        Some(VERIFY_EVERY),
    );
    let tls = read_tls(reader, base);
    let witness = read_witness(reader);
    let Some(bind) = bind else {
        if !seeds.is_empty() || !bootstrap.is_empty() || advertise.is_some() || witness.is_some() {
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
    let advertise = advertise.unwrap_or_else(|| bind.to_string());
    if let Some(mistake) = advertise_mistake(&advertise) {
        reader.mistake("cluster.advertise", mistake);
    }
    // The founders of the cluster will be members soon.
    for founder in &bootstrap {
        if !seeds.contains(founder) {
            seeds.push(founder.clone());
        }
    }
    let others = seeds.iter().any(|seed| *seed != advertise);
    ClusterConfig {
        server_reference,
        replication: usize::try_from(replication).unwrap_or(3),
        options: Some(ClusterOptions {
            name,
            bind,
            // Only one node may found the cluster: the first one in `bootstrap`, or a node that
            // knows no other node.
            bootstrap: match bootstrap.first() {
                Some(first) => *first == advertise,
                None => !others,
            },
            advertise,
            seeds,
            verify_every,
            join_token,
            tls,
            witness,
        }),
    }
}

fn read_witness(reader: &mut Reader) -> Option<WitnessOptions> {
    let range = Duration::from_secs(6)..=Duration::from_secs(3600);
    let takeover_after = reader.measured("cluster.takeover_after", &units::DURATION, range);
    let address = reader.text("cluster.witness")?;
    if let Some(mistake) = host_port_mistake(&address, ADDRESS_EXAMPLE) {
        reader.mistake("cluster.witness", mistake);
    }
    Some(WitnessOptions {
        address,
        takeover_after: takeover_after.unwrap_or(TAKEOVER_AFTER),
    })
}

/// Reads a list of nodes, `host:port` each.
fn read_addresses(reader: &mut Reader, key: &str) -> Vec<String> {
    let addresses = reader.text_list(key, &[]);
    for (at, address) in addresses.iter().enumerate() {
        if let Some(mistake) = host_port_mistake(address, ADDRESS_EXAMPLE) {
            reader.mistake(&format!("{key}[{at}]"), mistake);
        }
    }
    addresses
}

/// Reads the paths of the certificate, the key and the authority.
fn read_tls(reader: &mut Reader, base: &Path) -> Option<(PathBuf, PathBuf, PathBuf)> {
    let names = ["cert", "key", "ca"];
    match names.map(|name| reader.path(&format!("cluster.{name}"), base)) {
        [Some(cert), Some(key), Some(ca)] => Some((cert, key, ca)),
        [None, None, None] => None,
        // A path that was refused counts as given.
        _ if names
            .into_iter()
            .any(|name| reader.has_mistake(&format!("cluster.{name}"))) =>
        {
            None
        }
        _ => {
            reader.mistake(
                "cluster.cert",
                "set all three of cluster.cert, cluster.key and cluster.ca, or none of them".into(),
            );
            None
        }
    }
}

/// The reason why other nodes cannot reach this node at `address`.
fn advertise_mistake(address: &str) -> Option<String> {
    let is_unspecified = address
        .parse::<SocketAddr>()
        .is_ok_and(|address| address.ip().is_unspecified());
    host_port_mistake(address, ADDRESS_EXAMPLE).or_else(|| {
        is_unspecified.then(|| {
            format!(
                "must be the address at which other nodes reach this node, such as {ADDRESS_EXAMPLE}, not {address}"
            )
        })
    })
}
