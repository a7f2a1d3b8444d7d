//! Changes of this release for a set-up of an earlier one, reported before its first start.
//!
//! `configuration, data directory ─► **upgrade** ─► config check, log`. The data directory shows
//! whether a later release has run already: then these changes are in force, and nothing is
//! reported. The page `docs/operating/upgrade.md` describes each change.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

use meridian_auth::peer::ListenerKind;
use meridian_core::agreed::LogVersion;
use meridian_raft::{StoredStates, is_of_release_0_1, stored_version};
use meridian_settings::{Mistake, SettingsReader, unusual_character};
use meridian_shard::log::command::Body;
use meridian_shard::log::{self};
use meridian_shard::{
    FenceCatalog, META_GROUP, MemoryStore, MetaState, Reads, for_each_stored_device, label_of,
};
use meridian_sinks::DeadLetters;
use prost::Message as _;

use crate::{Config, SinkKind};

/// Messages of one client each second above which a rate counts as raised.
const USUAL_RATE: u64 = 100;

/// Keys with a default that changes the behaviour of an earlier release, if they are not written.
#[derive(Debug, Clone, Copy)]
pub(super) struct Undecided {
    device_scope: bool,
    device_rate: bool,
    shared: bool,
}

impl Undecided {
    pub(super) fn new(reader: &SettingsReader) -> Self {
        let is_undecided = |key| !reader.is_given(key);
        Undecided {
            device_scope: is_undecided("geo.device_scope"),
            device_rate: is_undecided("limits.device_rate"),
            shared: is_undecided("subscriptions.shared"),
        }
    }
}

/// The changes that concern `config` and the data of its node, by key. Empty after the first start.
pub(super) fn changes(config: &Config) -> Vec<Mistake> {
    let mut changes = changes_since_release_0_1(config);
    changes.extend(identity_file(config));
    changes.extend(changes_since_release_0_3(config));
    changes
}

/// Scripts that begin a new cluster by emptying the data directories.
fn identity_file(config: &Config) -> Option<Mistake> {
    let file = config.node.identity_file.as_ref()?;
    let folder = std::path::absolute(file.path.with_file_name(".")).ok()?;
    let is_writable = rustix::fs::access(folder, rustix::fs::Access::WRITE_OK).is_ok();
    (is_writable && !file.is_configured && !file.path.exists() && has_data(config)).then(|| {
        let detail = format!(
            "is not set, so the node notes its cluster in {}: an empty data directory then begins no new cluster \
             without `meridian cluster found`; write identity_file = \"off\" for the behaviour of release 0.2",
            file.path.display()
        );
        Mistake::new("node.identity_file", detail)
    })
}

fn has_data(config: &Config) -> bool {
    // A new node that waits for its cluster has a store, but no groups.
    let groups = StoredStates::open(&config.node.data_dir).and_then(|states| states.groups());
    groups.is_ok_and(|groups| !groups.is_empty())
}

/// The defaults for subscribers. They are reported until all nodes are upgraded.
fn changes_since_release_0_3(config: &Config) -> Vec<Mistake> {
    let version = stored_version(&config.node.data_dir);
    if !(version.is_ok_and(|version| version < LogVersion::V7 as u32) && has_data(config)) {
        return Vec::new();
    }
    let changes = [
        (
            !config.limits.max_queued.is_given,
            "limits.max_queued",
            "an offline session keeps all messages of QoS 1, except those below cmd/",
            "max_queued = 1000",
        ),
        (
            !config.limits.max_inflight.is_given,
            "limits.max_inflight",
            "a fast client, or one that asks for it, gets up to 4096 messages at a time",
            "max_inflight = 32",
        ),
        (
            config.undecided.shared,
            "subscriptions.shared",
            "the members of a shared subscription to geo/ divide the devices among them",
            "shared = \"fair\"",
        ),
    ];
    let undecided = changes.into_iter().filter(|change| change.0);
    let describe = |(_, key, change, line)| {
        let advice = format!("write {line} for the behaviour of release 0.3");
        Mistake::new(key, format!("is not set, so {change}; {advice}"))
    };
    undecided.map(describe).collect()
}

fn changes_since_release_0_1(config: &Config) -> Vec<Mistake> {
    if !is_of_release_0_1(&config.node.data_dir) {
        return Vec::new();
    }
    // While another user's data cannot be read, the configuration alone decides.
    let stored = StoredFacts::read(&config.node.data_dir).unwrap_or_else(|error| {
        let data_dir = config.node.data_dir.display();
        tracing::debug!(%data_dir, %error, "Could not look for changes by the upgrade");
        StoredFacts::default()
    });
    let changes = [
        device_scope(config, &stored),
        api_token(config),
        announce(&stored),
        device_rate(config),
        region_names(config, &stored),
    ];
    let changes = changes.into_iter().flatten();
    changes.chain(refusing_receivers(config)).collect()
}

/// Devices of the same name in several regions.
fn device_scope(config: &Config, stored: &StoredFacts) -> Option<Mistake> {
    if !config.undecided.device_scope {
        return None;
    }
    let found = match stored.shared.first_key_value() {
        Some((device, regions)) => {
            let regions: Vec<&str> = regions.iter().map(String::as_str).collect();
            let count = match stored.shared.len() {
                1 => String::new(),
                count => format!(", and {} other ids", count - 1),
            };
            format!(
                "device {device} is in the regions {}{count}",
                regions.join(" and ")
            )
        }
        None => {
            let configured = config.sharding.regions.iter();
            let regions: BTreeSet<&String> = configured.chain(&stored.regions).collect();
            if regions.len() < 2 {
                return None;
            }
            format!("there are {} regions", regions.len())
        }
    };
    let detail = format!(
        "is not set, and {found}: a device id means the same device in all regions, and two vehicles with one id lose \
         positions; write device_scope = \"region\" to keep them apart as in release 0.1, or \"cluster\" if each \
         id belongs to one vehicle; devices that were merged do not separate again"
    );
    Some(Mistake::new("geo.device_scope", detail))
}

/// Programs on this machine that send no token.
fn api_token(config: &Config) -> Option<Mistake> {
    let bind = config.listeners.get(ListenerKind::Api)?.bind;
    if config.auth.api_token.is_none() || !bind.ip().is_loopback() {
        return None;
    }
    let detail = format!(
        "is set, so programs on this machine need it on {bind}, too, and Prometheus for /metrics: send it \
         (`Authorization: Bearer TOKEN`), or remove api_token to serve this machine without one as in release 0.1"
    );
    Some(Mistake::new("auth.api_token", detail))
}

/// Receivers that refuse a kind of event for ever.
fn refusing_receivers(config: &Config) -> impl Iterator<Item = Mistake> {
    let concerned = config.sinks.iter().filter(|(_, sink)| {
        matches!(sink.kind, SinkKind::Webhook(_) | SinkKind::Grpc(_))
            && sink.filter.events.is_empty()
            && sink.filter.topics.is_empty()
            && sink.dead_letters_max <= DeadLetters::MAX
    });
    concerned.map(|(name, sink)| {
        let detail = format!(
            "is not set, so the receiver gets positions and alerts: if it refuses one of them, the sink stops after {} \
             refused events; write events = [\"alert\"] for a receiver of alerts, or dead_letters_max = 1000000000 to \
             continue as in release 0.1",
            sink.dead_letters_max
        );
        Mistake::new(format!("sinks.{name}.events"), detail)
    })
}

/// Programs that put fences around devices.
fn announce(stored: &StoredFacts) -> Option<Mistake> {
    let detail = "is a property of fences, and false by default: a device that is inside a fence when the fence is put \
                  gets no geofenceEnter; put the fences with \"announce\": true to get it as in release 0.1";
    (stored.fences > 0).then(|| Mistake::new("announce", detail))
}

/// Devices that send quickly.
fn device_rate(config: &Config) -> Option<Mistake> {
    let limits = &config.limits;
    let rate = limits
        .device_rate
        .filter(|_| config.undecided.device_rate)?;
    let reason = match limits.publish_rate {
        None => "is not set",
        Some(client) if client > USUAL_RATE => "is not set, and follows limits.publish_rate",
        Some(_) => return None,
    };
    let detail = format!(
        "{reason}: one device may publish {rate} messages a second over all its connections; write device_rate = \"off\" \
         for no such limit, as in release 0.1"
    );
    Some(Mistake::new("limits.device_rate", detail))
}

/// Programs that add regions with names like the present ones.
fn region_names(config: &Config, stored: &StoredFacts) -> Option<Mistake> {
    let mut names = config.sharding.regions.iter().chain(&stored.regions);
    let unusual = names.find(|name| unusual_character(name).is_some())?;
    let detail = format!(
        "`{}` has characters that may be a typing error: requests that add regions with such names need the parameter \
         any_name=true (`region add --any-name`), which release 0.1 ignores",
        unusual.escape_debug()
    );
    Some(Mistake::new("sharding.regions", detail))
}

/// Facts that the data directory shows.
#[derive(Debug, Default)]
pub(super) struct StoredFacts {
    pub(super) fences: usize,
    /// The regions with a shard.
    pub(super) regions: BTreeSet<String>,
    /// The regions of each device id that is in several ones.
    pub(super) shared: BTreeMap<String, BTreeSet<String>>,
}

impl StoredFacts {
    pub(super) fn read(data_dir: &Path) -> io::Result<Self> {
        let states = StoredStates::open(data_dir)?;
        let mut stored = StoredFacts::default();
        let mut devices: BTreeMap<String, String> = BTreeMap::new();
        for name in states.groups()? {
            let group = StoredGroup::new(&states, &name);
            if name == META_GROUP {
                let mut meta = MetaState::restore(&group, FenceCatalog::default());
                states.commands(&name, &mut |command| {
                    if let Ok(entry) = log::MetaEntry::decode(command) {
                        meta.apply(&entry, &mut MemoryStore::default());
                    }
                })?;
                stored.fences = meta.fences().len();
                stored.regions = meta
                    .regions()
                    .map(|region| label_of(region).to_owned())
                    .collect();
            } else {
                let mut add = |device: &str, region: &str| stored.add(&mut devices, device, region);
                for_each_stored_device(&group, &mut add);
                states.commands(&name, &mut |command| {
                    let entry = log::Entry::decode(command).unwrap_or_default();
                    for command in entry.commands {
                        if let Some(Body::Fixes(fixes)) = command.body {
                            add(&fixes.device, &fixes.region);
                        }
                    }
                })?;
            }
            group.finish()?;
        }
        Ok(stored)
    }

    /// `devices`: the first region of each one so far.
    pub(super) fn add(
        &mut self,
        devices: &mut BTreeMap<String, String>,
        device: &str,
        region: &str,
    ) {
        match devices.get(device) {
            None => _ = devices.insert(device.to_owned(), region.to_owned()),
            Some(first) if first != region => {
                let regions = self.shared.entry(device.to_owned()).or_default();
                regions.extend([first.clone(), region.to_owned()]);
            }
            Some(_) => {}
        }
    }
}

/// The state of one group, which its state machine can read.
struct StoredGroup<'a> {
    states: &'a StoredStates,
    name: &'a str,
    failed: RefCell<io::Result<()>>,
}

impl<'a> StoredGroup<'a> {
    fn new(states: &'a StoredStates, name: &'a str) -> Self {
        StoredGroup {
            states,
            name,
            failed: RefCell::new(Ok(())),
        }
    }

    fn finish(self) -> io::Result<()> {
        self.failed.into_inner()
    }
}

impl Reads for StoredGroup<'_> {
    fn scan(&self, prefix: &[u8], visit: &mut dyn FnMut(&[u8], &[u8])) {
        let read = self.states.scan(self.name, prefix, visit);
        if read.is_err() {
            *self.failed.borrow_mut() = read;
        }
    }
}
