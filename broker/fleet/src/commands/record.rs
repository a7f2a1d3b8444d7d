//! A command as the meta group keeps it, and its fate.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_auth::{ClusterAccounts, RecordOwner};
use meridian_cluster::table::{LimitOf, Records, RoomLimit, TableRecord};
use meridian_core::condition_check::ConditionCheck;
use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::job_record::JobRecord;

/// Commands that are kept of one device, and of all devices. A new one displaces the oldest:
/// of its device, or of the tenant that has most.
pub(super) const OF_DEVICE_MAX: usize = 20;
const COMMANDS_MAX: usize = 10_000;
/// Begins the record ids of the commands of jobs.
const JOB_MARK: &str = facts::JOB_COMMAND.split_at(facts::COMMAND.len()).1;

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
    /// Time at which it was withdrawn.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub withdrawn_ts: Option<i64>,
    /// While it is being withdrawn: the last connection of each client that had it unsent.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schema(ignore)]
    pub unsent_after: BTreeMap<String, u64>,
    /// Arrival of the position that has confirmed the conditions of its job.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub confirmed_ts: Option<i64>,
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
    Withdrawn,
}

/// The id of a record is `DEVICE_KEY/ID` for a single command, and `#JOB/DEVICE_KEY` in a job.
impl TableRecord for CommandRecord {
    const PREFIX: &'static str = facts::COMMAND;
    const NOUN: &'static str = "command";
    const LIMITS: &'static [RoomLimit] = &[
        RoomLimit::displacing(LimitOf::EachDevice, OF_DEVICE_MAX),
        RoomLimit::displacing(LimitOf::Cluster, COMMANDS_MAX),
    ];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Region(&self.region)
    }

    fn device<'a>(&'a self, id: &'a str) -> Option<&'a str> {
        device_in_id(id)
    }

    fn time_ms(&self) -> i64 {
        self.sent_ts
    }

    /// A job would send a displaced command again.
    fn is_counted(id: &str) -> bool {
        !id.starts_with(JOB_MARK)
    }
}

/// A client that gets the message of a command.
pub(crate) struct CommandRecipient<'a> {
    pub(crate) client_id: &'a str,
    pub(crate) user: Option<&'a str>,
    pub(crate) filters: &'a [TopicFilter],
}

impl CommandRecord {
    pub fn state(&self, now_ms: i64) -> CommandState {
        match (self.answered_ts, self.delivered_ts) {
            (Some(_), _) => CommandState::Answered,
            (None, Some(_)) => CommandState::Delivered,
            (None, None) if self.withdrawn_ts.is_some() => CommandState::Withdrawn,
            (None, None) if now_ms >= self.expires_ts => CommandState::Expired,
            (None, None) => CommandState::Queued,
        }
    }

    /// The check of its conditions, if they depend on a position.
    pub(super) fn check(&self) -> Option<ConditionCheck> {
        Some(ConditionCheck {
            checked_ms: self.sent_ts,
            confirmed_ms: self.confirmed_ts?,
        })
    }

    /// The id of its record, if its device has this key.
    pub(super) fn record_id(&self, device_key: &str) -> String {
        match &self.job {
            Some(job) => id_in_job(job, device_key),
            None => format!("{device_key}/{}", self.id),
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
        recipient: CommandRecipient<'_>,
    ) -> bool {
        let CommandRecipient {
            client_id,
            user,
            filters,
        } = recipient;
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

/// The record id of the command of a job to the device with this key.
pub(crate) fn id_in_job(job: &str, device_key: &str) -> String {
    format!("{JOB_MARK}{job}/{device_key}")
}

/// The key of the device in the id of a record.
pub(crate) fn device_in_id(id: &str) -> Option<&str> {
    match id.strip_prefix(JOB_MARK) {
        Some(rest) => rest.split_once('/').map(|(_, device)| device),
        None => id.rsplit_once('/').map(|(device, _)| device),
    }
}

/// The record id in the key of a command's fact, which messages and exactly-once ids carry.
pub(crate) fn id_in_key(key: &str) -> Option<&str> {
    key.strip_prefix(CommandRecord::PREFIX)
}

/// The commands to the device with this key, also those of jobs, oldest first.
pub(super) fn of_device(records: Records<'_>, device_key: &str) -> Vec<Arc<CommandRecord>> {
    let single = records.below::<CommandRecord>(&format!("{device_key}/"));
    // A device of the provider may have the name that begins the keys of a tenant's devices.
    let own = single.filter(|(id, command)| command.device(id) == Some(device_key));
    let mut commands = Vec::from_iter(own.map(|(_, command)| command));
    for (job, _) in records.below::<JobRecord>("") {
        commands.extend(records.get::<CommandRecord>(&id_in_job(job, device_key)));
    }
    commands.sort_by_key(|command| command.sent_ts);
    commands
}

#[cfg(test)]
mod tests {
    use meridian_auth::Scope;
    use meridian_cluster::table::{key_of, put_entry};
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
            let recipient = CommandRecipient {
                client_id,
                user: None,
                filters: &filters,
            };
            let is_device = lock().is_device(&ClusterAccounts::default(), recipient);
            assert_eq!(is_device, expected, "{client_id} {filter}");
        }
    }

    #[test]
    fn the_key_of_a_command_names_its_device_and_only_single_commands_take_room() {
        for (job, key, is_counted) in [
            (None, "command-hel/van/7", true),
            (Some("7"), "command-#7/hel/van", false),
        ] {
            let command = CommandRecord {
                id: "7".to_owned(),
                job: job.map(str::to_owned),
                ..lock()
            };
            let id = command.record_id("hel/van");
            assert_eq!(key_of::<CommandRecord>(&id), key);
            assert_eq!(command.device(&id), Some("hel/van"));
            assert_eq!(CommandRecord::is_counted(&id), is_counted);
        }
    }

    #[test]
    fn a_device_with_the_name_of_a_tenant_has_only_its_own_commands() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        meta.apply(&put_entry("7", &JobRecord::default()), &mut store);
        for (sent_ts, id) in (1..).zip(["#7/acme", "#7/acme/van", "acme/8", "acme/van/9"]) {
            let command = CommandRecord { sent_ts, ..lock() };
            meta.apply(&put_entry(id, &command), &mut store);
        }
        let commands = of_device(Records::new(&meta, Scope::cluster()), "acme");
        let times = Vec::from_iter(commands.iter().map(|command| command.sent_ts));
        assert_eq!(times, [1, 3]);
    }
}
