//! Facts about the cluster that every member keeps: values by key, in the meta group.
//!
//! `put, delete ─► meta log ─► **facts** ─► any node`. Each fact is a record of its own in the
//! store. A value is JSON, a list of big-endian 64-bit numbers, or as its key says.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use crate::fact_value::FactValue;
use crate::store::{Reads, Writes};
use crate::{keys, log};

/// Declares the key or the prefix of each kind of fact together with its [`FactKind`].
macro_rules! kinds {
    ($($(#[$doc:meta])+ $kind:ident: $name:ident = $key:literal;)+) => {
        $($(#[$doc])+ pub const $name: &str = $key;)+

        /// A kind of fact. Each one must have an owner in `broker/fleet/src/removal/records.rs`.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum FactKind {
            $($(#[$doc])+ $kind,)+
        }

        impl FactKind {
            /// All kinds, in the order of their declaration.
            pub const ALL: &[FactKind] = &[$(FactKind::$kind),+];

            /// The key of the fact, or the prefix of the keys.
            #[must_use]
            pub const fn key(self) -> &'static str {
                match self {
                    $(FactKind::$kind => $name,)+
                }
            }
        }
    };
}

// A removal follows this order, so a kind comes before those that are made from it. For example, a
// job sends its command again to each of its devices that has no record of the command.
kinds! {
    /// The identity of the cluster, as two numbers.
    ClusterId: CLUSTER_ID = "cluster-id";
    /// The identity of the cluster and, on the next lines, the clusters that it has replaced, as
    /// text.
    Lineage: LINEAGE = "lineage";
    /// The settings that all nodes share, as a `SharedSettings` of protobuf.
    Settings: SETTINGS = "settings";
    /// Exists for good from the first tenant on: see `Settings.devices_by_tenant`. Its value is the
    /// number 1.
    DevicesByTenant: DEVICES_BY_TENANT = "devices-by-tenant";
    /// From the first tenant on: the 32 bytes with which the cursors of tenants are encrypted.
    CursorKey: CURSOR_KEY = "cursor-key";
    /// The nodes that the quorum of a group may depend on, as numbers.
    Accepted: ACCEPTED = "accepted";
    /// Exists while the second region serves. Its value is the number 1.
    Promoted: PROMOTED = "promoted";
    /// The time of the data in the last complete backup, as a number of epoch seconds.
    Backup: BACKUP = "backup";
    /// The last scheduled backup, as JSON.
    ScheduledBackup: SCHEDULED_BACKUP = "backup-scheduled";
    /// The clusters in the folder of the backups that a restored cluster has replaced, as JSON.
    BackupAncestry: BACKUP_ANCESTRY = "backup-ancestry";
    /// Prefix, by shard: the place to which the balance has moved it, as JSON.
    Balanced: BALANCED = "balanced-";
    /// Prefix, by shard: its last recovery, as JSON.
    Recovered: RECOVERED = "recovered-";
    /// Prefix, by shard: the nodes that have no room for a replica of it, as numbers.
    NoRoom: NO_ROOM = "no-room-";
    /// The leaving nodes whose data an operator has given up, as numbers.
    Evicted: EVICTED = "evicted";
    /// Prefix, by node: the topics whose messages its sinks get, as JSON.
    SinkTopics: SINK_TOPICS = "sink-topics-";
    /// Prefix, by node: how far it has copied the logs to the backups, as JSON.
    CopiedLog: COPIED_LOG = "copied-log-";
    /// Prefix, by node: the keys with which it signs sessions of the HTTP API, as numbers.
    SessionKeys: SESSION_KEYS = "session-keys-";
    /// Prefix, by node: the sessions of the HTTP API that were ended on it, as numbers.
    EndedSessions: ENDED_SESSIONS = "ended-sessions-";
    /// Prefix, by id: a command to many devices, as JSON.
    Job: JOB = "job-";
    /// Prefix, by the id of a job, `/` and a number: the keys of some of its devices, as JSON.
    JobDevices: JOB_DEVICES = "devices-of-job-";
    /// Prefix, by the key of a device, `/` and an id: a command and its fate, as JSON.
    Command: COMMAND = "command-";
    /// Prefix, by node: its clients for which commands of jobs are due, as JSON.
    JobListeners: JOB_LISTENERS = "listeners-of-jobs-";
    /// The number under which the leader of the meta group publishes the commands of jobs.
    JobTurn: JOB_TURN = "turn-of-jobs";
    /// Prefix, by browser: its subscription to alerts, as JSON.
    PushSubscription: PUSH_SUBSCRIPTION = "push-subscription-";
    /// Prefix, by link: a link that shows one device to a customer, as JSON.
    CustomerLink: CUSTOMER_LINK = "customer-link-";
    /// Prefix, by id: a rule that tells people of alerts, as JSON.
    AlertRule: ALERT_RULE = "alert-rule-";
    /// Prefix, by batch: alerts that rules have selected, as JSON.
    PendingAlerts: PENDING_ALERTS = "pending-alerts-";
    /// Prefix, by rule: the alerts that its recipients have not got yet, as JSON.
    RuleBacklog: RULE_BACKLOG = "rule-backlog-";
    /// Prefix, by rule: the same for its critical alerts.
    CriticalBacklog: CRITICAL_BACKLOG = "critical-backlog-";
    /// Prefix, by rule: its last messages for the dashboard, as JSON.
    RuleMessages: RULE_MESSAGES = "rule-messages-";
    /// Prefix, by id: the schedule of a report by mail, as JSON.
    ReportSchedule: REPORT_SCHEDULE = "report-schedule-";
    /// Prefix, by schedule: the last report that each recipient has got, as JSON.
    ReportsSent: REPORTS_SENT = "reports-sent-";
    /// Prefix, by alert: its acknowledgement, as JSON.
    Acknowledged: ACKNOWLEDGED = "acknowledged-";
    /// Prefix, by alert: a critical alert, as JSON.
    CriticalAlert: CRITICAL_ALERT = "critical-alert-";
    /// Prefix, by shard: how far its events were searched for critical alerts, as JSON.
    CriticalSearch: CRITICAL_SEARCH = "critical-search-";
    /// Prefix, by tenant: its severities of alerts, as JSON. The provider has the bare prefix.
    Severities: SEVERITIES = "severities-";
    /// Prefix, by tenant, `/`, list, `/` and time: entries of the audit log, as JSON.
    Audit: AUDIT = "audit-";
    /// Prefix, by day, `/` and node: the usage of all tenants, as rows of a name and numbers.
    TenantUsage: TENANT_USAGE = "tenant-usage-";
    /// When the nodes rewrite their files without deleted data, as JSON.
    ScrubPlan: SCRUB_PLAN = "scrub-plan";
    /// Prefix, by node: how far it has done so, as JSON.
    Scrubbed: SCRUBBED = "scrubbed-";
}

/// Prefix, by the id of a job, `/` and the key of a device: the [`COMMAND`] of a job. No key of a
/// device has a `#`.
pub const JOB_COMMAND: &str = "command-#";

/// Whether `prefix` is that of a [`FactKind`].
#[must_use]
pub const fn is_declared(prefix: &str) -> bool {
    let mut kinds = FactKind::ALL;
    while let [kind, rest @ ..] = kinds {
        // `==` is not available in constants.
        if kind.key().eq_ignore_ascii_case(prefix) {
            return true;
        }
        kinds = rest;
    }
    false
}

/// The key of one of the facts that begin with `prefix`.
#[must_use]
pub fn key(prefix: &str, number: u64) -> String {
    format!("{prefix}{number}")
}

/// The entry that sets a fact.
#[must_use]
pub fn put(key: &str, value: Vec<u8>) -> log::MetaEntry {
    entry(key, Some(value))
}

/// The entry that sets a fact to a list of numbers.
#[must_use]
pub fn put_numbers(key: &str, numbers: &[u64]) -> log::MetaEntry {
    put(key, from_numbers(numbers))
}

/// The entry that sets a fact to `value` as JSON.
///
/// # Panics
/// If `value` has a map whose keys are neither text nor numbers.
#[must_use]
pub fn put_json(key: &str, value: &impl Serialize) -> log::MetaEntry {
    let json = serde_json::to_vec(value).expect("a fact can be written as JSON");
    put(key, json)
}

/// The entry that deletes a fact.
#[must_use]
pub fn delete(key: &str) -> log::MetaEntry {
    entry(key, None)
}

fn entry(key: &str, value: Option<Vec<u8>>) -> log::MetaEntry {
    log::MetaEntry {
        fact: Some(log::Fact {
            key: key.to_owned(),
            value: value.map(Into::into),
        }),
        ..Default::default()
    }
}

pub(crate) fn from_numbers(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().copied().flat_map(u64::to_be_bytes).collect()
}

/// The numbers in a value.
#[must_use]
pub fn to_numbers(value: &[u8]) -> Vec<u64> {
    let (numbers, _) = value.as_chunks();
    numbers.iter().copied().map(u64::from_be_bytes).collect()
}

/// The facts on one replica.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ClusterFacts(BTreeMap<String, FactValue>);

impl ClusterFacts {
    /// Whether the fact [`DEVICES_BY_TENANT`] exists.
    #[must_use]
    pub fn has_devices_by_tenant(&self) -> bool {
        self.get(DEVICES_BY_TENANT).is_some()
    }

    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut values = BTreeMap::new();
        store.scan(keys::FACT, &mut |key, value| {
            if let Some(key) = keys::name(keys::FACT, key) {
                values.insert(key.to_owned(), FactValue::new(value));
            }
        });
        ClusterFacts(values)
    }

    /// Sets or deletes a fact in memory.
    pub(crate) fn change(&mut self, fact: &log::Fact) {
        match &fact.value {
            Some(value) => self.0.insert(fact.key.clone(), FactValue::new(value)),
            None => self.0.remove(&fact.key),
        };
    }

    /// Sets or deletes a fact in memory and in the store.
    pub(crate) fn apply(&mut self, fact: &log::Fact, writes: &mut dyn Writes) {
        self.change(fact);
        let key = keys::named(keys::FACT, &fact.key);
        match &fact.value {
            Some(value) => writes.put(&key, value),
            None => writes.delete(&key),
        }
    }

    /// The value of a fact.
    #[must_use]
    pub fn get(&self, key: &str) -> Option<&[u8]> {
        self.value(key).map(FactValue::bytes)
    }

    /// The same, for a reader that parses it often.
    #[must_use]
    pub fn value(&self, key: &str) -> Option<&FactValue> {
        self.0.get(key)
    }

    /// The numbers of a fact; empty if it is missing.
    #[must_use]
    pub fn numbers(&self, key: &str) -> Vec<u64> {
        self.get(key).map(to_numbers).unwrap_or_default()
    }

    /// The JSON of a fact. One that this release cannot read counts as missing.
    #[must_use]
    pub fn json<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        serde_json::from_slice(self.get(key)?).ok()
    }

    /// The values of all facts whose keys begin with `prefix`.
    pub fn below<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a [u8]> {
        self.entries_below(prefix).map(|(_, value)| value)
    }

    /// The same with their keys, by key.
    pub fn entries_below<'a>(
        &'a self,
        prefix: &'a str,
    ) -> impl Iterator<Item = (&'a str, &'a [u8])> {
        self.values_below(prefix.to_owned())
            .map(|(key, value)| (key, value.bytes()))
    }

    /// The same, for a reader that parses them often.
    pub fn values_below(&self, prefix: String) -> impl Iterator<Item = (&str, &FactValue)> {
        let facts = self
            .0
            .range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
        let facts = facts.take_while(move |(key, _)| key.starts_with(&prefix));
        facts.map(|(key, value)| (key.as_str(), value))
    }

    /// The facts from the key `first` on, in the order of their keys.
    pub fn values_from<'a>(
        &'a self,
        first: &str,
    ) -> impl Iterator<Item = (&'a str, &'a FactValue)> + use<'a> {
        let keys = (Bound::Included(first), Bound::Unbounded);
        let facts = self.0.range::<str, _>(keys);
        facts.map(|(key, value)| (key.as_str(), value))
    }
}
