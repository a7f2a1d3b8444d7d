//! The configuration: one TOML file, `MERIDIAN__SECTION__KEY` in the environment over it, and all
//! mistakes reported together.
//!
//! `meridian-settings` parses the values, and reports unknown keys. Each section has a file here,
//! which defines the valid values of its keys. `[subscriptions]` and `[durability]`, with few keys,
//! are in this file.

mod address;
mod auth;
mod auth_http;
mod backup;
mod check;
mod cluster;
mod coap;
mod dashboard;
mod from_file;
mod geo;
mod http_ingest;
mod limits;
mod listeners;
mod node;
mod push;
mod review;
mod sharding;
mod sinks;
mod spans;
mod upgrade;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

pub use auth::{AuthConfig, TokenKeys};
pub use backup::read_bucket_keys;
pub use cluster::ClusterConfig;
pub use coap::{CoapListeners, PlainCoap, SecuredCoap};
pub use dashboard::{DashboardConfig, is_plain_host, origin_of};
pub use from_file::FromFile;
pub use geo::{GeoConfig, MAX_FUTURE_MAX};
pub use http_ingest::{HttpIngest, IngestSocket};
pub use limits::LimitsConfig;
pub use listeners::API;
pub use listeners::{Listeners, PlainListener, TlsListener};
use meridian_base::reload::{self, FileStates};
use meridian_base::request_headers::{self, RequestHeader};
use meridian_base::secret::Secret;
use meridian_core::router::Sharding;
use meridian_core::session::SharedStrategy;
use meridian_node::backup::ScheduleOptions;
use meridian_node::push::PushOptions;
use meridian_settings::Reader;
pub use meridian_settings::{Mistake, environment, region_mistake, units, unusual_character};
pub use node::NodeConfig;
pub use review::Review;
use sinks::read_sinks;
pub use sinks::{SinkConfig, SinkKind};
pub use spans::TracingConfig;
use upgrade::Undecided;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(86_400);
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
    /// `[subscriptions] shared`: how members of a shared subscription are chosen. The same on all
    /// nodes. Default fair.
    ///
    /// `fair`: each member gets as many messages as the others. `sticky`: all messages of a device
    /// (the third level of topics under `sharding.roots`; elsewhere of a topic) go to one member as
    /// long as that is present.
    pub shared: SharedStrategy,
    /// `[listeners]`
    pub listeners: Listeners,
    /// `[dashboard]`
    pub dashboard: DashboardConfig,
    /// `[auth]`
    pub auth: AuthConfig,
    /// `[limits]`
    pub limits: LimitsConfig,
    /// `[durability] fsync`: flush to disk before acknowledging. Default true.
    pub fsync: bool,
    /// `[durability] min_free`: bytes to keep free on the volume of `node.data_dir`, at least 1MB.
    /// With less, the node leads no shard that another node can lead, and refuses publications that
    /// need the log.
    ///
    /// Default by the size of the volume: a twentieth, at least 512MB and at most 4GB, and never
    /// more than a quarter.
    pub min_free: Option<u64>,
    /// `[geo]`
    pub geo: GeoConfig,
    /// `[tracing]`
    pub tracing: TracingConfig,
    /// `[backup]`
    pub backup: Option<ScheduleOptions>,
    /// `[push]`
    pub push: Option<Arc<PushOptions>>,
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
        check: impl FnOnce(&mut Reader, &Config) -> Vec<Mistake>,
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
        check: impl FnOnce(&mut Reader, &Config) -> Vec<Mistake>,
    ) -> Result<Self, ConfigError> {
        let mut reader =
            Reader::parse(text, environment).map_err(|mistake| ConfigError(vec![mistake]))?;
        let mut config = read(&mut reader, base);
        config.paths = reader.paths().to_vec();
        config.warnings = check(&mut reader, &config);
        let mistakes = reader.finish();
        if mistakes.is_empty() {
            Ok(config)
        } else {
            Err(ConfigError(mistakes))
        }
    }
}

fn read(reader: &mut Reader, base: &Path) -> Config {
    let undecided = Undecided::new(reader);
    let regions = geo::read_device_regions(reader, "geo");
    let listeners = listeners::read(reader, base, regions.as_ref());
    let cluster = cluster::read(reader, base);
    let node = node::read(reader, base, &cluster);
    let sharding = sharding::read(reader);
    let regions = regions.unwrap_or_else(|| geo::default_regions(&listeners, &sharding));
    let mut sinks = read_sinks(reader, base, node.id);
    let config = Config {
        file: None,
        warnings: Vec::new(),
        changes: Vec::new(),
        paths: Vec::new(),
        undecided,
        shared: read_shared(reader, &sharding.roots),
        cluster,
        push: push::read(reader, base, &mut sinks),
        sinks,
        node,
        sharding,
        auth: auth::read(reader, base, listeners.are_private()),
        listeners,
        dashboard: dashboard::read(reader),
        limits: limits::read(reader),
        fsync: reader.boolean("durability.fsync", true),
        min_free: reader.measured("durability.min_free", &units::BYTES, 1 << 20..=1 << 45),
        geo: geo::read(reader, regions),
        tracing: spans::read(reader, base),
        backup: backup::read(reader, base),
    };
    if config.cluster.options.is_some() && config.limits.max_packet > CLUSTER_PACKET_MAX {
        reader.mistake(
            "limits.max_packet",
            "must be at most 32MB in a cluster, which is the limit of messages between nodes"
                .into(),
        );
    }
    config
}

fn read_shared(reader: &mut Reader, roots: &[String]) -> SharedStrategy {
    let sticky = reader.parsed("subscriptions.shared", |text| match text {
        "fair" => Ok(false),
        "sticky" => Ok(true),
        other => Err(format!("unknown strategy `{other}`: write fair or sticky")),
    });
    if sticky == Some(true) {
        SharedStrategy::Sticky {
            roots: roots.to_owned(),
        }
    } else {
        SharedStrategy::Fair
    }
}

/// Reads a secret, which must not be empty: an empty one protects nothing, and mostly comes from an
/// unset variable.
fn read_secret(reader: &mut Reader, key: &str) -> Option<Secret<String>> {
    let text = reader.text(key)?;
    if text.trim().is_empty() {
        let detail = "is empty; is an environment variable unset? Create a secret with `openssl rand -hex 32`";
        reader.mistake(key, detail.to_owned());
        return None;
    }
    Some(Secret::new(text))
}

/// Reads the section with the headers of requests to a service.
fn read_headers(reader: &mut Reader, section: &str) -> Vec<RequestHeader> {
    let mut headers = Vec::new();
    for (name, value) in reader.texts_below(section) {
        match request_headers::parse(&name, &value) {
            Ok(header) => headers.push(header),
            Err(detail) => reader.mistake(&format!("{section}.{name}"), detail.to_owned()),
        }
    }
    headers
}

/// Whether `address` can be reached from this machine only.
#[must_use]
pub fn is_loopback(address: IpAddr) -> bool {
    address.is_loopback()
}

#[cfg(test)]
mod tests;
