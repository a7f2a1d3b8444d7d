//! The audit log: changes through the HTTP API, which the command line uses, too, with their users.
//!
//! `request ─► guard of the API ─► **audit** ─► log, meta group`. A node writes a log line with the
//! target `audit` for each change that it serves, and keeps the entry here until the cluster has
//! stored it. An entry never has a part of a request's body, and so no secret.

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use meridian_proto::NodeId;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use utoipa::ToSchema;

use crate::random::random;
use crate::runtime;

/// Entries of one queue that wait to be stored. A further one displaces the oldest.
const WAITING_MAX: usize = 200;
/// Characters that are kept of a name.
const NAME_CHARS_MAX: usize = 256;
/// The frequent action: its lines are logged at the level `debug`.
pub const PUBLISH: &str = "message.publish";

/// One change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[schema(as = Change)]
pub struct Entry {
    /// Tells entries with equal content apart. Empty in an entry of a node of release 0.3.
    #[serde(default)]
    pub id: String,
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
    /// The regions that the change can concern; absent for all those of its tenant or cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub regions: Option<Vec<String>>,
    /// Address of the client, or of the proxy in between; `file` if a file was changed.
    pub address: String,
    /// Name of the action, such as `fence.put`.
    #[schema(value_type = String)]
    pub action: Cow<'static, str>,
    /// The object of the change, such as the id of a fence. Empty if there is none.
    pub object: String,
    /// Whether it was done. `unknown`: the request ended before the answer.
    pub result: Outcome,
}

/// Result of a change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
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

/// The lists of a tenant, or of the provider. No list displaces entries of another one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum AuditList {
    /// Changes that were made, or may have been made.
    Changes,
    /// Calls that have changed nothing.
    Refusals,
    /// Published messages.
    Messages,
}

impl Entry {
    /// A change of the provider that begins now.
    #[must_use]
    pub fn new(node: NodeId, address: String, action: &'static str, object: String) -> Self {
        Entry {
            id: format!("{:016x}", u64::from_be_bytes(random())),
            ts: crate::clock::wall_ms(),
            node,
            user: None,
            tenant: None,
            regions: None,
            address,
            action: action.into(),
            object,
            result: Outcome::Unknown,
        }
    }

    /// The list that keeps it.
    #[must_use]
    pub fn list(&self) -> AuditList {
        match self.result {
            Outcome::Refused => AuditList::Refusals,
            _ if self.action == PUBLISH => AuditList::Messages,
            _ => AuditList::Changes,
        }
    }

    fn queue(&self) -> AuditQueue {
        let list = self.list();
        let action = (list == AuditList::Changes).then(|| self.action.clone());
        (list, self.tenant.clone(), action)
    }
}

/// A list, its tenant, and for changes their action.
type AuditQueue = (AuditList, Option<String>, Option<Cow<'static, str>>);

/// The entries of this node that the cluster has not stored yet.
#[derive(Debug, Default)]
pub struct AuditLog(watch::Sender<BTreeMap<AuditQueue, VecDeque<Entry>>>);

impl AuditLog {
    /// Logs a change, and lets it wait to be stored.
    pub fn record(&self, mut entry: Entry) {
        entry.object = shortened(&entry.object);
        entry.user = entry.user.as_deref().map(shortened);
        log(&entry);
        self.0.send_modify(|queues| {
            let entries = queues.entry(entry.queue()).or_default();
            if entries.len() >= WAITING_MAX {
                entries.pop_front();
            }
            entries.push_back(entry);
        });
    }

    /// Records a change, and waits for at most `timeout` until it is stored.
    pub async fn record_and_wait(&self, entry: Entry, timeout: Duration) {
        let (queue, id) = (entry.queue(), entry.id.clone());
        self.record(entry);
        let is_stored = || {
            let queues = self.0.borrow();
            queues
                .get(&queue)
                .into_iter()
                .flatten()
                .all(|one| one.id != id)
        };
        runtime::wait_until(self.0.subscribe(), timeout, is_stored).await;
    }

    /// Waits until one of `lists` has waiting entries.
    pub async fn until_any_waits(&self, lists: &[AuditList]) {
        let mut changes = self.0.subscribe();
        let waits = changes.wait_for(|queues| queues.keys().any(|(list, ..)| lists.contains(list)));
        drop(waits.await.expect("`self` has the sender"));
    }

    /// The waiting entries of `lists`. Those of a batch have one list and one tenant, and changes
    /// also have one action. No batch is empty.
    #[must_use]
    pub fn waiting(&self, lists: &[AuditList]) -> Vec<Vec<Entry>> {
        let queues = self.0.borrow();
        let meant = queues.iter().filter(|((list, ..), _)| lists.contains(list));
        meant.map(|(_, entries)| entries.clone().into()).collect()
    }

    /// Ends the wait of the batch that ends with `last`.
    pub fn settle(&self, last: &Entry) {
        self.0.send_modify(|queues| {
            if let Some(entries) = queues.get_mut(&last.queue())
                && let Some(at) = entries.iter().position(|one| one.id == last.id)
            {
                entries.drain(..=at);
            }
            queues.retain(|_, entries| !entries.is_empty());
        });
    }
}

fn log(entry: &Entry) {
    macro_rules! log_at {
        ($level:ident) => {
            tracing::$level!(
                target: "audit",
                user = entry.user.as_deref().unwrap_or("-"),
                tenant = entry.tenant.as_deref(),
                address = entry.address,
                action = &*entry.action,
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

    fn entry(action: &'static str, result: Outcome) -> Entry {
        let object = "x".repeat(2 * NAME_CHARS_MAX);
        Entry {
            result,
            ..Entry::new(NodeId(1), "192.0.2.1:5".to_owned(), action, object)
        }
    }

    #[test]
    fn messages_refusals_and_other_actions_do_not_displace_a_waiting_change() {
        let log = AuditLog::default();
        log.record(entry("fence.put", Outcome::Done));
        for _ in 0..1000 {
            log.record(entry(PUBLISH, Outcome::Done));
            log.record(entry("fence.put", Outcome::Refused));
            log.record(entry("push.subscribe", Outcome::Done));
        }
        let batches = log.waiting(&[AuditList::Changes]);
        assert_eq!(
            Vec::from_iter(batches.iter().map(Vec::len)),
            [1, WAITING_MAX]
        );
        assert_eq!(batches[0][0].object.len(), NAME_CHARS_MAX);
    }

    #[test]
    fn an_entry_that_came_during_a_write_goes_on_waiting() {
        let log = AuditLog::default();
        let [first, second] = [(); 2].map(|()| entry("fence.put", Outcome::Done));
        log.record(first.clone());
        log.record(second.clone());
        log.settle(&first);
        assert_eq!(log.waiting(&[AuditList::Changes])[0][0].id, second.id);
        log.settle(&second);
        assert!(log.waiting(&[AuditList::Changes]).is_empty());
    }
}
