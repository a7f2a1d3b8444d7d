//! `[node]`: the identity of a node, and the place of its data.

use std::path::{Path, PathBuf};

use meridian_proto::NodeId;
use meridian_settings::Reader;

use super::ClusterConfig;
use meridian_cluster::IdentityFile;

/// The systemd unit of the package creates the folder of this file.
const PACKAGE_IDENTITY: &str = "/var/lib/meridian-identity/node.json";
const PACKAGE_DATA: &str = "/var/lib/meridian";
const PACKAGE_CONFIGURATION: &str = "/etc/meridian";

/// `[node]`: the identity of this node.
#[derive(Debug, Clone)]
pub struct NodeConfig {
    /// `id`: a number from 1, which names the node for life. Default 1.
    pub id: NodeId,
    /// `data_dir`: the folder of all data. Default `./meridian-data`.
    pub data_dir: PathBuf,
    /// `identity_file`: a file on another volume than `data_dir` in which the node notes its
    /// cluster, or `off`. With it, an empty data directory begins no new cluster. Default
    /// `/var/lib/meridian-identity/node.json` for the service of the package; otherwise `data_dir`
    /// with `.identity` behind it for a node of a cluster, and `off` for a node without one.
    pub identity_file: Option<IdentityFile>,
    /// `zone`: free text, such as a data centre. Replicas are spread over the zones. Default none.
    pub zone: Option<String>,
    /// `standby`: this node belongs to the region that stands by: it has all data, but neither
    /// votes nor serves clients before `meridian cluster promote`. Default false.
    pub standby: bool,
    /// `witness`: this node has no data and serves no clients. It decides whether the region that
    /// stands by may take over, for the nodes that name it in `cluster.witness`. Default false.
    pub witness: bool,
}

pub(super) fn read(reader: &mut Reader, base: &Path, cluster: &ClusterConfig) -> NodeConfig {
    // Unlike other paths, it is relative to the working directory of the process.
    let data_dir = reader.path("node.data_dir", Path::new(""));
    let data_dir = data_dir.unwrap_or_else(|| PathBuf::from("./meridian-data"));
    let identity_file = match reader.path("node.identity_file", base) {
        Some(path) if path == base.join("off") => None,
        Some(path) => Some(IdentityFile {
            path,
            is_configured: true,
        }),
        None => default_identity_file(&data_dir, base, cluster.options.is_some()).map(|path| {
            IdentityFile {
                path,
                is_configured: false,
            }
        }),
    };
    let node = NodeConfig {
        id: NodeId(reader.number("node.id", 1, 1, u64::from(u32::MAX))),
        data_dir,
        identity_file,
        zone: reader.text("node.zone"),
        standby: reader.boolean("node.standby", false),
        witness: reader.boolean("node.witness", false),
    };
    check(reader, &node, cluster);
    node
}

/// A node without a cluster gets one only as a service: tests and trials delete their data to begin
/// anew.
fn default_identity_file(data_dir: &Path, base: &Path, is_in_cluster: bool) -> Option<PathBuf> {
    let is = |path: &Path, known: &str| {
        std::path::absolute(path.join(".")).is_ok_and(|path| path == Path::new(known))
    };
    let is_service = is(data_dir, PACKAGE_DATA) || is(base, PACKAGE_CONFIGURATION);
    if is_service
        && Path::new(PACKAGE_IDENTITY)
            .parent()
            .is_some_and(Path::is_dir)
    {
        return Some(PACKAGE_IDENTITY.into());
    }
    let mut name = data_dir.file_name().filter(|_| is_in_cluster)?.to_owned();
    name.push(".identity");
    Some(data_dir.with_file_name(name))
}

fn check(reader: &mut Reader, node: &NodeConfig, cluster: &ClusterConfig) {
    let absolute = |path: &Path| std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let file = node
        .identity_file
        .as_ref()
        .filter(|file| file.is_configured);
    if file.is_some_and(|file| absolute(&file.path).starts_with(absolute(&node.data_dir))) {
        let detail =
            "is in node.data_dir, and would be lost with it: name a file on another volume";
        reader.mistake("node.identity_file", detail.to_owned());
    }
    let witness = cluster
        .options
        .as_ref()
        .and_then(|cluster| Some((cluster, cluster.witness.as_ref()?)));
    let (key, detail) = match witness {
        _ if node.witness && node.standby => (
            "node.witness",
            "cannot be set with node.standby: a witness has no data",
        ),
        _ if node.witness && cluster.options.is_none() && !reader.has_mistake("cluster.bind") => (
            "node.witness",
            "needs cluster.bind, the address at which the nodes reach the witness",
        ),
        Some((cluster, witness)) if !node.witness && witness.address == cluster.advertise => (
            "cluster.witness",
            "is the address of this node: name a third machine, with node.witness = true",
        ),
        _ => return,
    };
    reader.mistake(key, detail.to_owned());
}
