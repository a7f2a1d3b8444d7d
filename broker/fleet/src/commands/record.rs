//! A command as the meta group keeps it, and its fate.

use std::sync::Arc;

use meridian_auth::ClusterAccounts;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_shard::facts::{self, ClusterFacts};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use meridian_cluster::table::largest_owner_first;

/// Commands that are kept of one device, and of all devices. A new one displaces the oldest:
/// of its device, or of the tenant that has most.
pub const OF_DEVICE_MAX: usize = 20;
const COMMANDS_MAX: usize = 10_000;

/// A command. Times are epoch milliseconds.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct CommandRecord {
    /// Later single commands have higher ids. The command of a job has the id of the job.
    pub id: String,
    pub device: String,
    pub region: String,
    pub name: String,
    pub payload: String,
    /// The user that sent it; null if the API asked for no sign-in.
    #[schema(required)]
    pub by: Option<String>,
    pub sent_ts: i64,
    pub expires_ts: i64,
    /// Whether a persistent session subscribed to its topic when it was sent. Without one, only a
    /// device that was connected at that time gets it.
    pub has_session: bool,
    /// Time of the PUBACK of the device.
    #[schema(required)]
    pub delivered_ts: Option<i64>,
    #[schema(required)]
    pub answered_ts: Option<i64>,
    /// The first 1,000 bytes of the answer, as UTF-8.
    #[schema(required)]
    pub answer: Option<String>,
    /// Id of the job that sent it.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub job: Option<String>,
    /// Its job has not recorded the publication yet. If there was none, the job tries again.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sending: bool,
}

/// The fate of a command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CommandState {
    Queued,
    Delivered,
    Answered,
    Expired,
}

impl CommandRecord {
    pub fn state(&self, now_ms: i64) -> CommandState {
        match (self.answered_ts, self.delivered_ts) {
            (Some(_), _) => CommandState::Answered,
            (None, Some(_)) => CommandState::Delivered,
            (None, None) if now_ms >= self.expires_ts => CommandState::Expired,
            (None, None) => CommandState::Queued,
        }
    }

    /// The key of its fact, if its device has this key.
    pub fn key(&self, device_key: &str) -> String {
        match &self.job {
            Some(job) => job_key(job, device_key),
            None => format!("{}{}", prefix(device_key), self.id),
        }
    }

    pub fn topic(&self) -> String {
        format!("cmd/{}/{}/{}", self.region, self.device, self.name)
    }

    /// Whether a client is the device: it has its name, or has subscribed with its name. A program
    /// that watches `cmd/#` acknowledges commands, too.
    pub(crate) fn is_device(
        &self,
        accounts: &ClusterAccounts,
        (client_id, user): (&str, Option<&str>),
        filters: &[TopicFilter],
    ) -> bool {
        let tenant = user.and_then(|user| accounts.tenant_of_user(user));
        let names = match &tenant {
            // A client can send itself a message with the Correlation Data of any command.
            Some(tenant) if !tenant.has_region(&self.region) => return false,
            Some(tenant) => [
                Some(tenant.short_id(client_id)),
                user.map(|user| tenant.short_user(user)),
            ],
            None => [Some(client_id), user],
        };
        let topic: Option<TopicName> = meridian_core::router::topic(&self.topic());
        let names_device = |filter: &TopicFilter| {
            filter.levels().nth(2) == Some(self.device.as_str())
                && topic.as_ref().is_some_and(|topic| filter.matches(topic))
        };
        names.contains(&Some(self.device.as_str())) || filters.iter().any(names_device)
    }
}

/// The beginning of the keys of all single commands to the device with this key.
fn prefix(device_key: &str) -> String {
    format!("{}{device_key}/", facts::COMMAND)
}

/// The keys of the single commands to the device with this key.
fn single_keys(known: &ClusterFacts, device_key: &str) -> Vec<String> {
    // A device of the provider may have the name that begins the keys of a tenant's devices.
    let is_own = |key: &&str| split(key).is_some_and(|(device, _)| device == device_key);
    let prefix = prefix(device_key);
    let keys = known.entries_below(&prefix).map(|(key, _)| key);
    keys.filter(is_own).map(str::to_owned).collect()
}

/// The key of the command of a job to the device with this key.
pub(crate) fn job_key(job: &str, device_key: &str) -> String {
    format!("{}{job}/{device_key}", facts::JOB_COMMAND)
}

/// The commands to the device with this key, also those of jobs, oldest first.
pub fn of_device(known: &ClusterFacts, device_key: &str) -> Vec<CommandRecord> {
    let single = single_keys(known, device_key).into_iter();
    let mut commands: Vec<CommandRecord> = single.filter_map(|key| known.json(&key)).collect();
    for (key, _) in known.entries_below(facts::JOB) {
        let job = &key[facts::JOB.len()..];
        commands.extend(known.json::<CommandRecord>(&job_key(job, device_key)));
    }
    commands.sort_by_key(|command| command.sent_ts);
    commands
}

/// The key of the device in the key of any command.
pub(super) fn device_of(key: &str) -> Option<&str> {
    match key.strip_prefix(facts::JOB_COMMAND) {
        Some(rest) => rest.split_once('/').map(|(_, device)| device),
        None => split(key).map(|(device, _)| device),
    }
}

/// The key of the device, and the id, in the key of a single command.
fn split(key: &str) -> Option<(&str, &str)> {
    key.strip_prefix(facts::COMMAND)?.rsplit_once('/')
}

/// The keys of the commands that a new one to this device displaces. Those of jobs stay.
pub fn displaced(
    known: &ClusterFacts,
    accounts: &ClusterAccounts,
    device_key: &str,
) -> Vec<String> {
    let own = single_keys(known, device_key);
    let all = known.entries_below(facts::COMMAND).map(|(key, _)| key);
    let single = all.filter(|key| !key.starts_with(facts::JOB_COMMAND));
    let (mut keys, max): (Vec<&str>, usize) = match own.len() >= OF_DEVICE_MAX {
        true => (own.iter().map(String::as_str).collect(), OF_DEVICE_MAX),
        false => (single.collect(), COMMANDS_MAX),
    };
    // Nodes that add some at the same time can exceed a limit.
    let excess = (keys.len() + 1).saturating_sub(max);
    if excess > 0 && accounts.has_tenants() {
        keys.sort_by_cached_key(|&key| split(key).map(|(_, id)| id));
        keys = largest_owner_first(keys, |key| {
            let (prefix, _) = split(key)?.0.split_once('/')?;
            let tenant = accounts.tenant(prefix);
            let tenant = tenant.or_else(|| accounts.tenant_of_region(prefix))?;
            Some(Arc::clone(&tenant.name))
        });
    } else if excess > 0 {
        keys.select_nth_unstable_by_key(excess - 1, |key| split(key).map(|(_, id)| id));
    }
    keys[..excess].iter().map(|key| (*key).to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use meridian_shard::{MemoryStore, MetaState};

    use super::*;

    fn lock() -> CommandRecord {
        CommandRecord {
            device: "van".to_owned(),
            region: "hel".to_owned(),
            name: "lock".to_owned(),
            expires_ts: 10,
            ..CommandRecord::default()
        }
    }

    #[test]
    fn a_command_expires_only_without_a_sign_of_the_device() {
        for (delivered_ts, answered_ts, now_ms, expected) in [
            (None, None, 9, CommandState::Queued),
            (None, None, 10, CommandState::Expired),
            (Some(11), None, 20, CommandState::Delivered),
            (None, Some(11), 20, CommandState::Answered),
        ] {
            let command = CommandRecord {
                delivered_ts,
                answered_ts,
                ..lock()
            };
            assert_eq!(command.state(now_ms), expected);
        }
    }

    #[test]
    fn a_client_that_watches_all_commands_is_not_the_device() {
        for (client_id, filter, expected) in [
            ("van", "cmd/#", true),
            ("modem-1", "cmd/+/van/#", true),
            ("office", "cmd/#", false),
            ("office", "gps/hel/van/#", false),
        ] {
            let filters = [filter.parse().unwrap()];
            let is_device =
                lock().is_device(&ClusterAccounts::default(), (client_id, None), &filters);
            assert_eq!(is_device, expected, "{client_id} {filter}");
        }
    }

    #[test]
    fn a_new_command_displaces_the_oldest_of_its_device_or_of_all() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let accounts = ClusterAccounts::default();
        for number in 0..COMMANDS_MAX {
            let device = 499 - number / OF_DEVICE_MAX;
            let key = format!("{}{number:05}", prefix(&format!("van-{device}")));
            assert!(number > 30 || displaced(meta.facts(), &accounts, "new").is_empty());
            meta.apply(&facts::put(&key, Vec::new()), &mut store);
        }
        assert_eq!(
            displaced(meta.facts(), &accounts, "van-498"),
            ["command-van-498/00020"]
        );
        assert_eq!(
            displaced(meta.facts(), &accounts, "new"),
            ["command-van-499/00000"]
        );
    }
}
