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

/// The identity of the cluster, as two numbers.
pub const CLUSTER_ID: &str = "cluster-id";
/// The identity of the cluster and, on the next lines, the clusters that it has replaced, as text.
pub const LINEAGE: &str = "lineage";
/// The settings that all nodes share, as a `SharedSettings` of protobuf.
pub const SETTINGS: &str = "settings";
/// Exists for good from the first tenant on: see `Settings.devices_by_tenant`. Its value is the
/// number 1.
pub const DEVICES_BY_TENANT: &str = "devices-by-tenant";
/// From the first tenant on: the 32 bytes with which the cursors of tenants are encrypted.
pub const CURSOR_KEY: &str = "cursor-key";
/// The nodes that the quorum of a group may depend on, as numbers.
pub const ACCEPTED: &str = "accepted";
/// Exists while the second region serves. Its value is the number 1.
pub const PROMOTED: &str = "promoted";
/// The time of the data in the last complete backup, as a number of epoch seconds.
pub const BACKUP: &str = "backup";
/// The last scheduled backup, as JSON.
pub const SCHEDULED_BACKUP: &str = "backup-scheduled";
/// The clusters in the folder of the backups that a restored cluster has replaced, as JSON.
pub const BACKUP_ANCESTRY: &str = "backup-ancestry";
/// Prefix, by shard: the place to which the balance has moved it, as JSON.
pub const BALANCED: &str = "balanced-";
/// Prefix, by node: the topics whose messages its sinks get, as JSON.
pub const SINK_TOPICS: &str = "sink-topics-";
/// Prefix, by node: how far it has copied the logs to the backups, as JSON.
pub const COPIED_LOG: &str = "copied-log-";
/// Prefix, by node: the keys with which it signs sessions of the HTTP API, as numbers.
pub const SESSION_KEYS: &str = "session-keys-";
/// Prefix, by node: the sessions of the HTTP API that were ended on it, as numbers.
pub const ENDED_SESSIONS: &str = "ended-sessions-";
/// Prefix, by the key of a device, `/` and an id: a command and its fate, as JSON.
pub const COMMAND: &str = "command-";
/// Prefix, by the id of a job, `/` and the key of a device: the same for the command of a job. No
/// key of a device has a `#`.
pub const JOB_COMMAND: &str = "command-#";
/// Prefix, by id: a command to many devices, as JSON.
pub const JOB: &str = "job-";
/// Prefix, by the id of a job, `/` and a number: the keys of some of its devices, as JSON.
pub const JOB_DEVICES: &str = "devices-of-job-";
/// Prefix, by node: its clients for which commands of jobs are due, as JSON.
pub const JOB_LISTENERS: &str = "listeners-of-jobs-";
/// The number under which the leader of the meta group publishes the commands of jobs.
pub const JOB_TURN: &str = "turn-of-jobs";
/// Prefix, by browser: its subscription to alerts, as JSON.
pub const PUSH_SUBSCRIPTION: &str = "push-subscription-";
/// Prefix, by link: a link that shows one device to a customer, as JSON.
pub const CUSTOMER_LINK: &str = "customer-link-";
/// Prefix, by id: a rule that tells people of alerts, as JSON.
pub const ALERT_RULE: &str = "alert-rule-";
/// Prefix, by batch: alerts that rules have selected, as JSON.
pub const PENDING_ALERTS: &str = "pending-alerts-";
/// Prefix, by rule: the alerts that its recipients have not got yet, as JSON.
pub const RULE_BACKLOG: &str = "rule-backlog-";
/// Prefix, by rule: the same for its critical alerts.
pub const CRITICAL_BACKLOG: &str = "critical-backlog-";
/// Prefix, by rule: its last messages for the dashboard, as JSON.
pub const RULE_MESSAGES: &str = "rule-messages-";
/// Prefix, by id: the schedule of a report by mail, as JSON.
pub const REPORT_SCHEDULE: &str = "report-schedule-";
/// Prefix, by schedule: the last report that each recipient has got, as JSON.
pub const REPORTS_SENT: &str = "reports-sent-";
/// Prefix, by alert: its acknowledgement, as JSON.
pub const ACKNOWLEDGED: &str = "acknowledged-";
/// Prefix, by alert: a critical alert, as JSON.
pub const CRITICAL_ALERT: &str = "critical-alert-";
/// Prefix, by shard: how far its events were searched for critical alerts, as JSON.
pub const CRITICAL_SEARCH: &str = "critical-search-";
/// Prefix, by tenant: its severities of alerts, as JSON. The provider has the bare prefix.
pub const SEVERITIES: &str = "severities-";
/// Prefix, by tenant, `/`, list, `/` and time: entries of the audit log, as JSON.
pub const AUDIT: &str = "audit-";
/// Prefix, by day, `/` and node: the usage of all tenants, as rows of a name and numbers.
pub const TENANT_USAGE: &str = "tenant-usage-";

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
}
