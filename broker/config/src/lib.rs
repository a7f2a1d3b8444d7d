//! The configuration: one TOML file, `MERIDIAN__SECTION__KEY` in the environment over it, and all
//! mistakes reported together.
//!
//! Each key is one item of a `keys!` block, in the file of its section. `[limits]` and `[sharding]`
//! are in `meridian-core`, which uses them as they are. `[subscriptions]` and `[durability]`, with
//! few keys, are in this file.

mod address;
mod addresses;
mod auth;
mod auth_company;
mod auth_http;
mod auth_tokens;
mod backup;
mod bridges;
mod bucket;
mod check;
mod cluster;
mod dashboard;
mod from_file;
mod geo;
mod history;
mod listeners;
mod node;
mod node_options;
mod notifications;
mod push;
mod review;
mod secrets;
mod sinks;
mod spans;
mod upgrade;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use addresses::{AddressesConfig, Geocoder};
pub use auth::AuthConfig;
pub use auth_company::{
    CompanyConfig, GroupSource, LdapConfig, LdapServer, OidcConfig, comparable_dn,
};
pub use auth_tokens::TokenKeys;
pub use backup::read_backup_path;
pub use bridges::BridgeConfig;
pub use bucket::read_bucket_keys;
pub use cluster::ClusterConfig;
pub use dashboard::{DashboardConfig, is_plain_host, origin_of};
pub use from_file::FromFile;
pub use geo::{DeviceScope, GeoConfig};
pub use history::{FiguresConfig, HistoryConfig};
pub use listeners::{ListenerConfig, Listeners};
use meridian_auth::peer::ListenerKind;
use meridian_backup::ScheduleOptions;
use meridian_base::reload::{self, FileStates};
use meridian_core::geo::DeviceRegions;
use meridian_core::limits::LimitsConfig;
use meridian_core::router::Sharding;
use meridian_core::session::SharedStrategy;
use meridian_fleet::notifications::NotificationOptions;
use meridian_fleet::push::PushOptions;
use meridian_proto::NodeId;
use meridian_settings::{Key, SettingsReader, keys};
pub use meridian_settings::{Mistake, environment, region_mistake, units, unusual_character};
pub use node::NodeConfig;
pub use review::Review;
use serde_json::{Value, json};
use sinks::read_sinks;
pub use sinks::{SinkConfig, SinkKind};
pub use spans::TracingConfig;
use upgrade::Undecided;

/// The largest `limits.max_packet` in a cluster, bytes: half the size of a frame between nodes.
const CLUSTER_PACKET_MAX: u32 = 32 << 20;

/// A node's configuration, checked.
#[derive(Debug, Clone)]
pub struct Config {
    /// The file that it was read from, if there is one.
    pub file: Option<ConfigFile>,
    /// `[node]`
    pub node: NodeConfig,
    /// `[cluster]`
    pub cluster: ClusterConfig,
    /// `[sharding]`
    pub sharding: Sharding,
    /// `[subscriptions]`
    pub subscriptions: SubscriptionsConfig,
    /// `[listeners]`
    pub listeners: Listeners,
    /// `[dashboard]`
    pub dashboard: DashboardConfig,
    /// `[addresses]`, if it names a server.
    pub addresses: Option<AddressesConfig>,
    /// `[auth]`
    pub auth: AuthConfig,
    /// `[limits]`
    pub limits: LimitsConfig,
    /// `[durability]`
    pub durability: DurabilityConfig,
    /// `[geo]`
    pub geo: GeoConfig,
    /// `[history]`
    pub history: HistoryConfig,
    /// `[figures]`
    pub figures: FiguresConfig,
    /// `[tracing]`
    pub tracing: TracingConfig,
    /// `[backup]`
    pub backup: Option<ScheduleOptions>,
    /// `[push]`
    pub push: Option<Arc<PushOptions>>,
    /// `[notifications]`
    pub notifications: Option<Arc<NotificationOptions>>,
    /// Those `[bridges.NAME]` that bring messages in. The direction out is among the sinks.
    pub bridges: BTreeMap<String, BridgeConfig>,
    /// `[sinks.NAME]`
    pub sinks: BTreeMap<String, SinkConfig>,
    /// Unsafe settings, by key; found by [`Config::load_checked`].
    pub warnings: Vec<Mistake>,
    /// Changes by this release for data of an earlier one, by key; found by
    /// [`Config::load_checked`] before the first start.
    pub changes: Vec<Mistake>,
    /// The files and folders that it names, each with its key.
    paths: Vec<(String, PathBuf)>,
    undecided: Undecided,
    /// All keys with their values, without secrets.
    keys: Value,
}

keys! {
    /// `[subscriptions]`. `roots` are those of `[sharding]`.
    #[derive(Debug, Clone)]
    pub struct SubscriptionsConfig(roots: &[String]) {
        /// How members of a shared subscription are chosen. The same on all nodes. `fair`: each
        /// member gets as many messages as the others. `sticky`: all messages of a device (the
        /// third level of topics under `sharding.roots`; elsewhere of a topic) go to one member as
        /// long as that is present. `devices`: the events below `geo/` are divided by device and
        /// stay in order when a member is lost; all other messages as with `fair`.
        shared: SharedStrategy =
            Key::parsed("`devices`, `fair`, `sticky`", |name| shared_strategy(name, roots))
                .or("devices"),
    }
}

keys! {
    /// `[durability]`
    #[derive(Debug, Clone)]
    pub struct DurabilityConfig {
        /// Flush to disk before acknowledging.
        fsync: bool = Key::boolean().or(true),
        /// Space to keep free on the volume of `node.data_dir`. With less, the node leads no shard
        /// that another node can lead, and refuses publications that need the log.
        min_free: Option<u64> = Key::measured(&units::BYTES, 1 << 20..=1 << 45).by_default(
            "a twentieth of the volume, at least 512MB and at most 4GB, and never more than a \
             quarter",
        ),
    }
}

/// The file of a configuration.
#[derive(Debug, Clone)]
pub struct ConfigFile {
    /// The file.
    pub path: PathBuf,
    /// State of the file before it was read.
    pub file_states: FileStates,
}

/// All mistakes of a configuration.
#[derive(Debug, thiserror::Error)]
#[error("{}", .0.iter().map(ToString::to_string).collect::<Vec<_>>().join("\n"))]
pub struct ConfigError(pub Vec<Mistake>);

impl Config {
    /// Reads `file`, if one is named, with `environment` over it, and checks that a node can start
    /// with it.
    ///
    /// # Errors
    /// All mistakes at once.
    pub fn load_checked(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let mut config = Self::load_with(file, environment, check::check)?;
        config.changes = upgrade::changes(&config);
        Ok(config)
    }

    /// Reads `file` as [`Config::load_checked`] does, without checking certificates and the
    /// combination of keys.
    ///
    /// # Errors
    /// All mistakes at once.
    pub fn load(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        Self::load_with(file, environment, |_, _| Vec::new())
    }

    fn load_with(
        file: Option<&Path>,
        environment: impl IntoIterator<Item = (String, String)>,
        check: impl FnOnce(&mut SettingsReader, &Config) -> Vec<Mistake>,
    ) -> Result<Self, ConfigError> {
        let read_from = file.map(|file| ConfigFile {
            path: file.to_owned(),
            file_states: reload::file_states(&[file.to_owned()]),
        });
        let text = match file {
            None => String::new(),
            Some(file) => std::fs::read_to_string(file).map_err(|error| {
                let hint = match error.kind() {
                    std::io::ErrorKind::InvalidData => "; save it as UTF-8, not UTF-16",
                    _ => "",
                };
                ConfigError(vec![Mistake::new(
                    file.display().to_string(),
                    format!("cannot be read: {error}{hint}"),
                )])
            })?,
        };
        let base = file.and_then(Path::parent).unwrap_or(Path::new(""));
        let config = Self::parse_with(&text, base, environment, check)?;
        Ok(Config {
            file: read_from,
            ..config
        })
    }

    /// Parses the text of a configuration file in the folder `base`, with `environment` over it.
    /// Files that it names are read, too.
    ///
    /// # Errors
    /// All mistakes at once.
    pub fn parse(
        text: &str,
        base: &Path,
        environment: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        Self::parse_with(text, base, environment, |_, _| Vec::new())
    }

    fn parse_with(
        text: &str,
        base: &Path,
        environment: impl IntoIterator<Item = (String, String)>,
        check: impl FnOnce(&mut SettingsReader, &Config) -> Vec<Mistake>,
    ) -> Result<Self, ConfigError> {
        let reader = SettingsReader::parse(text, environment);
        let mut reader = (reader.map_err(|mistake| ConfigError(vec![mistake]))?).in_folder(base);
        let mut config = read(&mut reader, base);
        config.paths = reader.paths().to_vec();
        config.warnings = check(&mut reader, &config);
        config.keys = reader.shown();
        let mistakes = reader.finish();
        if mistakes.is_empty() {
            Ok(config)
        } else {
            Err(ConfigError(mistakes))
        }
    }

    /// All keys as operators may see them, with the warnings. `id` is the number of the node, which
    /// the cluster may have assigned.
    #[must_use]
    pub fn shown(&self, id: NodeId) -> Value {
        let mut shown = self.keys.clone();
        shown["node"]["id"] = json!(id);
        let users = self.auth.users_file.as_ref();
        shown["auth"]["users"] = json!(users.map(|users| users.content.len()));
        if self.backup.is_none() {
            shown["backup"] = Value::Null;
        }
        // Clients of the API expect a list of names at `sinks`.
        let sinks = std::mem::replace(&mut shown["sinks"], self.sinks.keys().cloned().collect());
        shown["sink_keys"] = if sinks.is_null() { json!({}) } else { sinks };
        let warning = |warning: &Mistake| json!({ "key": warning.key, "detail": warning.what });
        shown["warnings"] = self.warnings.iter().map(warning).collect();
        shown
    }

    /// The regions of devices that report to `listener` and name no region.
    #[must_use]
    pub fn regions_at<'a>(&'a self, listener: &'a ListenerConfig) -> &'a DeviceRegions {
        listener.regions.as_ref().unwrap_or(&self.geo.regions)
    }
}

/// Reads all sections, in the order of the reference.
fn read(reader: &mut SettingsReader, base: &Path) -> Config {
    let node = NodeConfig::read(reader, "node", base);
    let cluster = cluster::read(reader);
    node::check(reader, &node, &cluster);
    let sharding = Sharding::read(reader, "sharding");
    node::check_copies(reader, &node, &sharding);
    let listeners = Listeners::read(reader);
    let is_private = !listeners.for_clients().any(ListenerConfig::is_open);
    let mut sinks = read_sinks(reader, node.id);
    let mut config = Config {
        auth: AuthConfig::read(reader, "auth", is_private),
        limits: LimitsConfig::read(reader, "limits"),
        geo: GeoConfig::read(reader, "geo", &other_regions(&listeners, &sharding)),
        history: HistoryConfig::read(reader, "history"),
        figures: FiguresConfig::read(reader, "figures"),
        subscriptions: SubscriptionsConfig::read(reader, "subscriptions", &sharding.roots),
        durability: DurabilityConfig::read(reader, "durability"),
        backup: backup::read(reader),
        push: push::read(reader, &mut sinks),
        dashboard: dashboard::read(reader),
        addresses: addresses::read(reader),
        notifications: None,
        bridges: BTreeMap::new(),
        tracing: TracingConfig::read(reader, "tracing"),
        node,
        cluster,
        sharding,
        listeners,
        sinks,
        file: None,
        warnings: Vec::new(),
        changes: Vec::new(),
        paths: Vec::new(),
        undecided: Undecided::new(reader),
        keys: Value::Null,
    };
    config.notifications = notifications::read(reader, config.push.clone(), &mut config.sinks);
    config.bridges = bridges::read(reader, config.node.id, &mut config.sinks);
    config.auth.check(reader);
    config.history.check(reader);
    if let Some(backup) = &mut config.backup {
        backup.archive_after = config.history.archive_after;
    }
    if config.cluster.options.is_some() && config.limits.max_packet > CLUSTER_PACKET_MAX {
        reader.mistake(
            "limits.max_packet",
            "must be at most 32MB in a cluster, which is the limit of messages between nodes"
                .into(),
        );
    }
    config
}

/// The regions of devices whose topic names none, if `[geo]` does not have them.
fn other_regions(listeners: &Listeners, sharding: &Sharding) -> DeviceRegions {
    match (
        listeners.get(ListenerKind::HttpIngest),
        &sharding.regions[..],
    ) {
        // A device has one region, also if it reports over HTTP and over MQTT.
        (Some(ingest), _) => ingest.regions.clone().unwrap_or_default(),
        (None, [only]) => DeviceRegions::new(Vec::new(), only.clone()),
        (None, _) => DeviceRegions::default(),
    }
}

fn shared_strategy(name: &str, roots: &[String]) -> Result<SharedStrategy, String> {
    match name {
        "devices" => Ok(SharedStrategy::Devices),
        "fair" => Ok(SharedStrategy::Fair),
        "sticky" => Ok(SharedStrategy::Sticky {
            roots: roots.to_owned(),
        }),
        other => Err(format!(
            "unknown strategy `{other}`: write devices, fair or sticky"
        )),
    }
}

#[cfg(test)]
mod tests;
