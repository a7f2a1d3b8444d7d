//! The audit log: changes through the HTTP API, which the command line uses, too, with their users.
//!
//! `request ─► guard of the API ─► **audit** ─► log, GET audit`. Each node keeps the last changes
//! that it has served in memory, and writes a log line with the target `audit` for each. An entry
//! never has a part of a request's body, and so no secret.

use std::collections::{BTreeMap, VecDeque};

use meridian_proto::NodeId;
use parking_lot::Mutex;
use serde::Serialize;
use utoipa::ToSchema;

/// Entries that are kept of each action, so that a frequent one does not displace the others.
const ENTRIES_MAX: usize = 500;
/// Entries that are kept of each tenant: so many messages, and so many other changes.
const TENANT_ENTRIES_MAX: usize = 200;
/// Characters that are kept of a name.
const NAME_CHARS_MAX: usize = 256;
/// The frequent action: its lines are logged at the level `debug`.
pub const PUBLISH: &str = "message.publish";

/// One change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
#[schema(as = Change)]
pub struct Entry {
    /// When the change was requested, epoch milliseconds.
    pub ts: i64,
    /// The node that served the request.
    #[schema(value_type = u64)]
    pub node: NodeId,
    /// The user; `api_token` for the API token; null if the API asks for no sign-in.
    #[schema(required)]
    pub user: Option<String>,
    /// The tenant of the user; absent for a user of the provider.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub tenant: Option<String>,
    /// Address of the client, or of the proxy in between; `file` if a file was changed.
    pub address: String,
    /// Name of the action, such as `fence.put`.
    pub action: &'static str,
    /// The object of the change, such as the id of a fence. Empty if there is none.
    pub object: String,
    /// Whether it was done. `unknown`: the request ended before the answer.
    pub result: Outcome,
}

/// Result of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = ChangeResult)]
pub enum Outcome {
    /// The change was made, or has begun.
    Done,
    /// The request was wrong, or the user may not do it. Nothing has changed.
    Refused,
    /// The node could not do it, or does not know whether it was done.
    Failed,
    /// The client or the time limit ended the request before there was an answer. The change may
    /// have been made.
    Unknown,
}

impl Outcome {
    fn as_str(self) -> &'static str {
        match self {
            Outcome::Done => "done",
            Outcome::Refused => "refused",
            Outcome::Failed => "failed",
            Outcome::Unknown => "unknown",
        }
    }
}

/// Entries that displace each other. No tenant displaces those of another, or of the provider.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum EntryKind {
    Action(&'static str),
    Tenant { name: String, is_message: bool },
}

/// The last changes that this node has served.
#[derive(Debug, Default)]
pub struct AuditLog(Mutex<BTreeMap<EntryKind, VecDeque<Entry>>>);

impl AuditLog {
    /// Logs and keeps a change.
    pub fn record(&self, mut entry: Entry) {
        entry.object = shortened(&entry.object);
        entry.user = entry.user.as_deref().map(shortened);
        log(&entry);
        let is_message = entry.action == PUBLISH;
        let (kind, entries_max) = match entry.tenant.clone() {
            Some(name) => (EntryKind::Tenant { name, is_message }, TENANT_ENTRIES_MAX),
            None => (EntryKind::Action(entry.action), ENTRIES_MAX),
        };
        let mut kinds = self.0.lock();
        let entries = kinds.entry(kind).or_default();
        if entries.len() >= entries_max {
            entries.pop_front();
        }
        entries.push_back(entry);
    }

    /// The last changes, newest first, at most `limit`.
    #[must_use]
    pub fn newest(&self, limit: usize) -> Vec<Entry> {
        newest_among(self.0.lock().values().flatten().collect(), limit)
    }

    /// The same of the users of one tenant.
    #[must_use]
    pub fn newest_of(&self, tenant: &str, limit: usize) -> Vec<Entry> {
        let kinds = self.0.lock();
        let own = [false, true].into_iter().filter_map(|is_message| {
            let name = tenant.to_owned();
            kinds.get(&EntryKind::Tenant { name, is_message })
        });
        newest_among(own.flatten().collect(), limit)
    }
}

fn newest_among(mut entries: Vec<&Entry>, limit: usize) -> Vec<Entry> {
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.ts));
    entries.into_iter().take(limit).cloned().collect()
}

fn log(entry: &Entry) {
    macro_rules! log_at {
        ($level:ident) => {
            tracing::$level!(
                target: "audit",
                user = entry.user.as_deref().unwrap_or("-"),
                tenant = entry.tenant.as_deref(),
                address = entry.address,
                action = entry.action,
                object = entry.object,
                result = entry.result.as_str(),
                "Change through the HTTP API"
            )
        };
    }
    if entry.action == PUBLISH {
        log_at!(debug);
    } else {
        log_at!(info);
    }
}

fn shortened(name: &str) -> String {
    name.chars().take(NAME_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(ts: i64, action: &'static str) -> Entry {
        Entry {
            ts,
            node: NodeId(1),
            user: Some("ann".to_owned()),
            tenant: None,
            address: "192.0.2.1:5".to_owned(),
            action,
            object: "x".repeat(2 * NAME_CHARS_MAX),
            result: Outcome::Done,
        }
    }

    #[test]
    fn many_messages_do_not_displace_other_changes() {
        let log = AuditLog::default();
        log.record(entry(0, "fence.put"));
        (1..10_000).for_each(|ts| log.record(entry(ts, PUBLISH)));
        let newest = log.newest(usize::MAX);
        assert_eq!(newest.len(), ENTRIES_MAX + 1);
        assert_eq!(
            (newest[0].ts, newest[ENTRIES_MAX].action),
            (9_999, "fence.put")
        );
        assert_eq!(newest[0].object.len(), NAME_CHARS_MAX);
        assert_eq!(log.newest(2).len(), 2);
    }
}
