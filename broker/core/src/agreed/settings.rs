//! The settings that all nodes must share: which topics carry positions, how these are judged, and
//! how many copies there are. They belong to the cluster, like its shard map; a file that differs
//! does not count.
//!
//! `configuration ─► meta group ─► **shared settings** ─► every node`. `cluster/settings.rs`
//! decides whose file counts.

use std::sync::Arc;

use meridian_auth::ClusterAccounts;
use meridian_geo_engine::{FieldMap, StopRules};
use meridian_proto::log::v1 as log;
use meridian_shard::history::DEFAULT_RULES;
use meridian_shard::{DeviceKeys, MetaState, facts};
use meridian_thread_safe::ThreadSafe;
use parking_lot::RwLock;
use prost::Message as _;
use tokio::sync::watch;

use crate::geo::{Encoding, InputPattern};
use crate::router::fnv1a;

/// The settings that all nodes share; see the module.
#[derive(Debug, Clone, PartialEq)]
pub struct SharedSettings {
    /// How shards judge positions, and how much they keep for clients that are away.
    pub shards: log::Settings,
    /// Topics that carry positions.
    pub inputs: Vec<InputPattern>,
    /// Copies of each shard.
    pub replication: usize,
}

impl SharedSettings {
    /// Returns the settings by which shards judge fixes. Their leaders have checked before, against
    /// the wall clock, whether a fix is in the future. The log's clock may lag behind that one
    /// after a wrong clock was corrected.
    #[must_use]
    pub fn in_log(&self) -> log::Settings {
        self.in_log_of_format(true)
    }

    /// The same for a log that may still lack format 7, and with it the rules of that format.
    #[must_use]
    pub fn in_log_of_format(&self, has_format_7: bool) -> log::Settings {
        log::Settings {
            max_future_ms: i64::MAX,
            infers_unseen: has_format_7,
            staggers_blocks: has_format_7,
            uses_long_ids: has_format_7,
            limits_expiries: has_format_7,
            ..self.shards
        }
    }

    /// The default rules of stops and of the history are left out, as in the fact that earlier
    /// releases store and compare. The keys of tenants are in no file, and have their own fact.
    fn to_message(&self) -> log::SharedSettings {
        let input = |pattern: &InputPattern| log::Input {
            pattern: pattern.to_string(),
            protobuf: pattern.encoding() == Encoding::Protobuf,
            fields: pattern
                .fields()
                .map(|fields| fields.texts().clone())
                .unwrap_or_default(),
        };
        let stops = self.shards.stops.filter(|stops| *stops != default_stops());
        log::SharedSettings {
            shards: Some(log::Settings {
                stops,
                history: self.shards.history.filter(|rules| *rules != DEFAULT_RULES),
                devices_by_tenant: false,
                ..self.shards
            }),
            inputs: self.inputs.iter().map(input).collect(),
            replication: u32::try_from(self.replication).unwrap_or(u32::MAX),
        }
    }

    /// Identifies these settings among others; never 0.
    #[must_use]
    pub fn fingerprint(&self) -> u64 {
        let bytes = self.to_message().encode_to_vec();
        let text: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
        fnv1a(&[&text]) | 1
    }

    /// The entry of the meta group that makes these the settings of the cluster.
    #[must_use]
    pub fn to_entry(&self) -> log::MetaEntry {
        facts::put(facts::SETTINGS, self.to_message().encode_to_vec())
    }

    /// The settings of the cluster, with the mistakes in them, which another release may have put
    /// there. `None` if there are no settings.
    pub fn of(meta: &MetaState) -> Option<(Self, Vec<String>)> {
        let value = meta.facts().get(facts::SETTINGS)?;
        Self::from_message(log::SharedSettings::decode(value).ok()?)
    }

    fn from_message(message: log::SharedSettings) -> Option<(Self, Vec<String>)> {
        let mut mistakes = Vec::new();
        let inputs = message.inputs.into_iter();
        let shards = message.shards?;
        let settings = SharedSettings {
            shards: log::Settings {
                stops: shards.stops.or_else(|| Some(default_stops())),
                history: shards.history.or(Some(DEFAULT_RULES)),
                ..shards
            },
            inputs: inputs
                .filter_map(|input| read_input(input, &mut mistakes))
                .collect(),
            replication: usize::try_from(message.replication).ok()?,
        };
        Some((settings, mistakes))
    }

    /// The configuration keys in which `other` differs.
    pub fn differences(&self, other: &Self) -> Vec<&'static str> {
        let (own, others) = (&self.shards, &other.shards);
        let of = |encoding| {
            let matching = move |pattern: &&InputPattern| pattern.encoding() == encoding;
            let own: Vec<_> = self.inputs.iter().filter(matching).collect();
            own != other.inputs.iter().filter(matching).collect::<Vec<_>>()
        };
        let [own_rules, rules] = [own, others].map(|shards| shards.driving.unwrap_or_default());
        let stops = |shards: &log::Settings| shards.stops.unwrap_or_else(default_stops);
        let keys = [
            ("geo.input", of(Encoding::Json)),
            ("geo.protobuf_input", of(Encoding::Protobuf)),
            (
                "geo.min_distance",
                own.min_distance_m != others.min_distance_m,
            ),
            (
                "geo.max_silence",
                own.max_silence_ms != others.max_silence_ms,
            ),
            ("geo.max_speed", own.max_speed_mps != others.max_speed_mps),
            ("geo.max_future", own.max_future_ms != others.max_future_ms),
            (
                "geo.offline_grace",
                own.offline_after_leaving_ms != others.offline_after_leaving_ms,
            ),
            (
                "geo.offline_after",
                own.offline_after_silence_ms != others.offline_after_silence_ms,
            ),
            (
                "geo.inactive_after",
                own.inactive_after_ms != others.inactive_after_ms,
            ),
            ("geo.proximity", own.proximity_m != others.proximity_m),
            (
                "geo.device_scope",
                own.devices_by_region != others.devices_by_region,
            ),
            (
                "geo.speed_limit",
                own_rules.speed_limit_mps != rules.speed_limit_mps,
            ),
            (
                "geo.speed_limit_after",
                own_rules.speeding_ms != rules.speeding_ms,
            ),
            (
                "geo.low_battery",
                own_rules.low_battery_pct != rules.low_battery_pct,
            ),
            ("geo.ignition_alerts", own_rules.ignition != rules.ignition),
            (
                "geo.stop_distance",
                stops(own).radius_m != stops(others).radius_m,
            ),
            (
                "geo.stop_after",
                stops(own).after_ms != stops(others).after_ms,
            ),
            (
                "limits.max_queued_bytes",
                own.queue_bytes_max != others.queue_bytes_max,
            ),
            ("cluster.replication", self.replication != other.replication),
        ];
        let keys = keys.into_iter().chain(history_differences(own, others));
        let differing = keys.filter(|(_, differs)| *differs);
        differing.map(|(key, _)| key).collect()
    }
}

/// Each key of the history, with whether it differs.
fn history_differences(own: &log::Settings, other: &log::Settings) -> [(&'static str, bool); 4] {
    let [own, other] = [own, other].map(|shards| shards.history.unwrap_or(DEFAULT_RULES));
    [
        ("geo.max_late", own.max_late_ms != other.max_late_ms),
        ("history.keep", own.keep_ms != other.keep_ms),
        ("figures.every", own.period_ms != other.period_ms),
        (
            "figures.final_after",
            own.final_after_ms != other.final_after_ms,
        ),
    ]
}

fn default_stops() -> log::StopRules {
    let StopRules { radius_m, after_ms } = StopRules::default();
    log::StopRules { radius_m, after_ms }
}

/// Reads an input without the fields that are wrong or unknown, and adds these to `mistakes`.
/// Returns `None` if no position can be read without them.
fn read_input(input: log::Input, mistakes: &mut Vec<String>) -> Option<InputPattern> {
    let encoding = if input.protobuf {
        Encoding::Protobuf
    } else {
        Encoding::Json
    };
    let mut fields = input.fields;
    let read = if fields.is_empty() {
        InputPattern::new(&input.pattern, encoding)
    } else {
        let fields = loop {
            match FieldMap::new(fields.clone()) {
                Ok(fields) => break Arc::new(fields),
                Err((field, detail)) => {
                    mistakes.push(format!("{}: {field}: {detail}", input.pattern));
                    fields.remove(&field)?;
                }
            }
        };
        InputPattern::with_fields(&input.pattern, fields)
    };
    read.inspect_err(|error| mistakes.push(format!("{}: {error}", input.pattern)))
        .ok()
}

/// The settings of this node's file, and the settings in force.
#[derive(Debug, ThreadSafe)]
pub struct Agreed {
    own: SharedSettings,
    /// Fingerprint of `own`.
    fingerprint: u64,
    current: RwLock<Arc<SharedSettings>>,
    by_region: watch::Sender<bool>,
    /// Mistakes in the cluster's settings. The parts with them have no effect on this node.
    mistakes: RwLock<Vec<String>>,
    /// Has the tenants.
    accounts: Arc<ClusterAccounts>,
}

impl Agreed {
    pub fn new(own: SharedSettings, accounts: Arc<ClusterAccounts>) -> Self {
        let current = RwLock::new(Arc::new(own.clone()));
        Agreed {
            fingerprint: own.fingerprint(),
            by_region: watch::Sender::new(own.shards.devices_by_region),
            own,
            current,
            mistakes: RwLock::default(),
            accounts,
        }
    }

    /// Returns the settings in force.
    pub fn settings(&self) -> Arc<SharedSettings> {
        Arc::clone(&self.current.read())
    }

    /// Returns the rule in force for the keys of devices.
    pub fn device_keys(&self) -> DeviceKeys {
        let mut keys = DeviceKeys::of(&self.current.read().shards);
        // A tenant's clients may connect before this node has put the new settings in force.
        keys.by_tenant |= self.accounts.has_tenants();
        keys
    }

    /// Whether the devices whose keys have this prefix can change their region.
    pub(crate) fn spans_regions(&self, prefix: Option<&str>) -> bool {
        let is_tenant =
            |name: &str| self.accounts.has_tenants() && self.accounts.tenant(name).is_some();
        !self.current.read().shards.devices_by_region || prefix.is_some_and(is_tenant)
    }

    /// The accounts of the cluster, which have its tenants.
    pub fn accounts(&self) -> &ClusterAccounts {
        &self.accounts
    }

    /// Puts other settings in force.
    pub fn replace(&self, settings: SharedSettings) {
        self.by_region
            .send_replace(settings.shards.devices_by_region);
        *self.current.write() = Arc::new(settings);
    }

    /// Follows whether `geo.device_scope` is `region` in the settings in force.
    pub fn watch_device_scope(&self) -> watch::Receiver<bool> {
        self.by_region.subscribe()
    }

    /// The settings in this node's file.
    pub fn own(&self) -> &SharedSettings {
        &self.own
    }

    /// The fingerprint of the settings in this node's file.
    pub fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    /// Returns the keys in which this node's file differs from the settings in force.
    pub fn differences(&self) -> Vec<&'static str> {
        self.own.differences(&self.settings())
    }

    /// Returns the parts of the cluster's settings that this node cannot use, each with the reason.
    pub fn mistakes(&self) -> Vec<String> {
        self.mistakes.read().clone()
    }

    /// Records the parts of the cluster's settings that this node cannot use.
    pub fn set_mistakes(&self, mistakes: Vec<String>) {
        *self.mistakes.write() = mistakes;
    }
}

#[cfg(test)]
mod tests {
    use meridian_geo_engine::{Coordinate, Fix, RejectReason};
    use meridian_shard::log::command::Body;
    use meridian_shard::{Admission, FenceCatalog, FixVerdict, MemoryStore, NewFixes, ShardState};

    use super::*;

    /// The node started with a wrong clock, which was corrected since.
    #[test]
    fn fixes_are_compared_with_the_wall_clock_though_the_log_is_an_hour_behind() {
        const HOUR_MS: i64 = 3_600_000;
        let now_ms = 1_800_000_000_000;
        let settings = SharedSettings {
            shards: log::Settings {
                max_future_ms: 120_000,
                ..Default::default()
            },
            inputs: Vec::new(),
            replication: 1,
        };
        let mut store = MemoryStore::default();
        let mut state = ShardState::restore("s", FenceCatalog::default(), &store);
        let mut apply = |state: &mut ShardState, body: Body| {
            let entry = log::Entry {
                proposed_at_ms: now_ms - HOUR_MS,
                commands: vec![log::Command {
                    connection: None,
                    body: Some(body),
                }],
                ..Default::default()
            };
            state.apply(entry, &mut store, &mut Vec::new());
        };
        apply(&mut state, Body::Settings(settings.in_log()));
        let at = Coordinate::from_degrees(60.0, 25.0).expect("a place");
        let arrival = NewFixes {
            device: "truck",
            region: "hel",
            fixes: vec![Fix::new(now_ms, at), Fix::new(now_ms + HOUR_MS, at)],
            statuses: Vec::new(),
            known: Vec::new(),
            resend: false,
            is_exactly_once: false,
            must_log: false,
            has_new_carrier: false,
            now_ms,
            max_future_ms: settings.shards.max_future_ms,
        };
        let admitted = Admission::default().admit(&mut state, arrival);
        let judged = admitted.judged.iter();
        let judged: Vec<(i64, FixVerdict)> = judged
            .map(|judged| (judged.ts_ms, judged.verdict))
            .collect();
        let future = FixVerdict::Rejected(RejectReason::Future);
        assert_eq!(judged, [(now_ms + HOUR_MS, future)]);
        for fixes in admitted.commands {
            apply(&mut state, Body::Fixes(Box::new(fixes)));
        }
        let last = state.last_fix("truck").map(|fix| fix.ts_ms);
        assert_eq!(last, Some(now_ms));
    }

    #[test]
    fn settings_survive_the_meta_group_and_name_the_keys_that_differ() {
        let input = |text, encoding| InputPattern::new(text, encoding).unwrap();
        let own = SharedSettings {
            shards: log::Settings {
                min_distance_m: 50.0,
                stops: Some(default_stops()),
                history: Some(DEFAULT_RULES),
                ..Default::default()
            },
            inputs: vec![
                input("gps/{region}/{device}/position", Encoding::Json),
                input("gps/{region}/{device}/pb", Encoding::Protobuf),
            ],
            replication: 3,
        };
        assert_eq!(
            SharedSettings::from_message(own.to_message()),
            Some((own.clone(), Vec::new()))
        );
        let mut other = own.clone();
        other.inputs[0] = input("gps/{region}/{device}/positon", Encoding::Json);
        other.replication = 1;
        assert_eq!(
            own.differences(&other),
            ["geo.input", "cluster.replication"]
        );
        assert_ne!(own.fingerprint(), other.fingerprint());
        assert!(own.differences(&own).is_empty());
    }

    #[test]
    fn unknown_fields_of_an_input_are_named_and_cost_nothing_else() {
        let input = |pattern: &str, fields: &[(&str, &str)]| log::Input {
            pattern: pattern.to_owned(),
            protobuf: false,
            fields: fields
                .iter()
                .map(|(field, place)| ((*field).to_owned(), (*place).to_owned()))
                .collect(),
        };
        let needed = [("ts", "/t"), ("lat", "/y"), ("lon", "/x")];
        let message = log::SharedSettings {
            shards: Some(log::Settings::default()),
            inputs: vec![
                input("gps/{region}/{device}", &[]),
                input(
                    "acme/{region}/{device}",
                    &[&needed[..], &[("tilt", "/a")]].concat(),
                ),
                input("old/{region}/{device}", &needed[..2]),
                input("{imei}", &[]),
            ],
            replication: 3,
        };
        let (settings, mistakes) = SharedSettings::from_message(message).expect("settings");
        assert_eq!(settings.replication, 3);
        let inputs: Vec<String> = settings.inputs.iter().map(ToString::to_string).collect();
        assert_eq!(inputs, ["gps/{region}/{device}", "acme/{region}/{device}"]);
        let fields = settings.inputs[1].fields().expect("fields").texts().keys();
        assert_eq!(fields.collect::<Vec<_>>(), ["lat", "lon", "ts"]);
        let expected = [
            "acme/{region}/{device}: tilt: unknown field",
            "old/{region}/{device}: lon: is missing",
            "{imei}: contains the level `{imei}`",
        ];
        assert_eq!(mistakes.len(), expected.len(), "{mistakes:?}");
        for (mistake, expected) in mistakes.iter().zip(expected) {
            assert!(mistake.starts_with(expected), "{mistake}");
        }
    }
}
