//! `[node]`: the identity of a node, and the place of its data.

use std::path::{Path, PathBuf};

use meridian_cluster::IdentityFile;
use meridian_cluster::copies::Copies;
use meridian_core::router::Sharding;
use meridian_proto::NodeId;
use meridian_settings::{Key, SettingsReader, keys};

use crate::cluster::ClusterConfig;

/// The systemd unit of the package creates the folder of this file.
const PACKAGE_IDENTITY: &str = "/var/lib/meridian-identity/node.json";
const PACKAGE_DATA: &str = "/var/lib/meridian";
const PACKAGE_CONFIGURATION: &str = "/etc/meridian";

keys! {
    /// `[node]`. `folder` has the configuration file.
    #[derive(Debug, Clone)]
    pub struct NodeConfig(folder: &Path) {
        /// The number that names the node for life.
        id: NodeId = Key::count(1..=u32::MAX.into()).or(1).then(|_, _, id| NodeId(id)),
        /// The folder of all data. Unlike other paths, it is relative to the working directory.
        data_dir: PathBuf = Key::new("path", |reader, key| reader.path_from(key, Path::new("")))
            .or("./meridian-data"),
        /// A file on another volume than `data_dir` in which the node notes its cluster. With it,
        /// an empty data directory begins no new cluster.
        identity_file: Option<IdentityFile> = Key::new("path, or off", |reader, key| {
            read_identity_file(reader, key, &data_dir, folder)
        })
        .by_default(format!(
            "`{PACKAGE_IDENTITY}` for the service of the package; otherwise `data_dir` with \
             `.identity` behind it for a node of a cluster, and `off` for a node without one"
        )),
        /// Free text, such as a data centre. Replicas are spread over the zones.
        zone: Option<String> = Key::text(),
        /// The shards of regions that this node stores: all, its share of them, or none. It
        /// counts when the node founds or joins a cluster; later, use `meridian cluster copies`.
        copies: Copies = Key::parsed("`all`, `share` or `sessions`", str::parse::<Copies>).or("all"),
        /// This node belongs to the site that stands by: it has all data, but neither votes nor
        /// serves clients before `meridian cluster promote`.
        standby: bool = Key::boolean().or(false),
        /// This node has no data and serves no clients. It decides whether the site that stands
        /// by may take over, for the nodes that name it in `cluster.witness`.
        witness: bool = Key::boolean().or(false),
    }
}

fn read_identity_file(
    reader: &mut SettingsReader,
    key: &str,
    data_dir: &Path,
    folder: &Path,
) -> Option<IdentityFile> {
    let path = match reader.path(key) {
        Some(path) => Some(path).filter(|path| *path != folder.join("off")),
        None => default_identity_file(data_dir, folder, reader.is_given("cluster.bind")),
    };
    reader.show(key, path.as_ref().map(|path| path.display().to_string()));
    Some(IdentityFile {
        path: path?,
        is_configured: reader.is_given(key) && !reader.has_mistake(key),
    })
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

/// Checks that the node can have the role in `node.copies`.
pub(super) fn check_copies(reader: &mut SettingsReader, node: &NodeConfig, sharding: &Sharding) {
    let detail = if !node.copies.is_light() {
        return;
    } else if !reader.is_given("cluster.bind") {
        "must be all without cluster.bind: no other node could store the other shards".to_owned()
    } else if sharding.needs_full_nodes() {
        "must be all with sharding.client_region, unless sharding.sessions_by_region is set"
            .to_owned()
    } else {
        return;
    };
    reader.mistake("node.copies", detail);
}

pub(super) fn check(reader: &mut SettingsReader, node: &NodeConfig, cluster: &ClusterConfig) {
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
