//! Keeps the audit log in the meta group, so that it survives restarts, lost nodes and restores.
//!
//! `waiting entries ─► **stored audit** ─► GET audit`. Each node stores the entries of the requests
//! that it has served, and then deletes the oldest entries of those lists.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join;
use meridian_auth::{RecordOwner, Scope};
use meridian_base::audit::{AuditList, Entry};
use meridian_base::runtime::{self, join_all};
use meridian_shard::facts;
use serde::{Deserialize, Serialize};

use crate::member::Member;
use crate::table::{Records, RoomLimit, Table, TableError, TableRecord, largest_owner_first};

const ALL_LISTS: [AuditList; 3] = [AuditList::Changes, AuditList::Refusals, AuditList::Messages];
/// Refusals and messages wait so long for further ones, because a caller can make very many.
const BATCH_DELAY: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(250);
/// Entries that a node adds to a list before it deletes old ones again. That reads the whole list.
const UNTRIMMED_MAX: usize = 50;

/// Entries of one list that were stored together.
#[derive(Serialize, Deserialize)]
pub struct AuditBatch(Vec<Entry>);

impl TableRecord for AuditBatch {
    const PREFIX: &'static str = facts::AUDIT;
    const NOUN: &'static str = "entry of the audit log";
    // `entries_max` limits each list.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

/// The number of entries that the list of `entry` keeps.
fn entries_max(entry: &Entry) -> usize {
    match (entry.list(), &entry.tenant) {
        (AuditList::Changes, None) => 10_000,
        (AuditList::Changes, Some(_)) => 1_000,
        (_, None) => 500,
        (_, Some(_)) => 200,
    }
}

/// The beginning of the ids in the list of `entry`.
fn list_id(entry: &Entry) -> String {
    let list = match entry.list() {
        AuditList::Changes => "changes",
        AuditList::Refusals => "refusals",
        AuditList::Messages => "messages",
    };
    format!("{}/{list}/", entry.tenant.as_deref().unwrap_or_default())
}

/// Stores the entries of this node until the node stops.
pub async fn run(node: Arc<Member>) {
    let changes = keep(&node, &[AuditList::Changes], Duration::ZERO);
    let others = keep(
        &node,
        &[AuditList::Refusals, AuditList::Messages],
        BATCH_DELAY,
    );
    join(changes, others).await;
}

/// Stores all waiting entries, before the node stops.
pub async fn store_last(node: &Member, timeout: Duration) {
    let batches = node.audit.waiting(&ALL_LISTS);
    let writes = join_all(batches.iter().map(|batch| store(node, batch)));
    let written = runtime::timeout(timeout, writes).await;
    if !written.is_ok_and(|all| all.iter().all(Result::is_ok)) {
        tracing::warn!("Could not store the last entries of the audit log: only this log has them");
    }
}

async fn keep(node: &Member, lists: &[AuditList], delay: Duration) {
    let mut untrimmed: BTreeMap<String, usize> = BTreeMap::new();
    loop {
        node.audit.until_any_waits(lists).await;
        runtime::sleep(delay).await;
        let batches = node.audit.waiting(lists);
        let written = join_all(batches.iter().map(|batch| store(node, batch))).await;
        let mut result: Result<(), TableError> = written.into_iter().collect();
        for batch in &batches {
            let count = untrimmed.entry(list_id(&batch[0])).or_insert(UNTRIMMED_MAX);
            *count += batch.len();
            if *count > UNTRIMMED_MAX && result.is_ok() {
                *count = 0;
                result = trim(node, &batch[0]).await;
            }
        }
        if let Err(error) = result {
            tracing::warn!(%error, "Could not store the audit log; trying again");
            runtime::sleep(RETRY_DELAY).await;
        }
    }
}

fn table(node: &Member) -> Table<'_, AuditBatch> {
    Table::new(&node.meta, node.agreed.accounts(), Scope::cluster())
}

/// A repetition begins with the same entry, and so replaces a record whose write seemed to fail.
async fn store(node: &Member, batch: &[Entry]) -> Result<(), TableError> {
    let (first, last) = (&batch[0], &batch[batch.len() - 1]);
    let exists = |tenant: &str| {
        node.agreed
            .accounts()
            .tenant(tenant)
            .is_some_and(|it| !it.removed)
    };
    if first.tenant.as_deref().is_none_or(exists) {
        let id = format!("{}{:013}-{}", list_id(first), first.ts, first.id);
        table(node).put(&id, |_| AuditBatch(batch.to_vec())).await?;
    }
    node.audit.settle(last);
    Ok(())
}

/// Deletes the entries beyond the limit from the list of `entry`.
async fn trim(node: &Member, entry: &Entry) -> Result<(), TableError> {
    let ids = surplus(&batches_below(node, &list_id(entry)), entries_max(entry));
    table(node).remove_among(&ids, &|_, _| true).await
}

fn batches_below(node: &Member, beginning: &str) -> Vec<(String, Arc<AuditBatch>)> {
    let meta = node.meta.lock();
    let batches = Records::new(&meta, Scope::cluster()).below(beginning);
    batches.map(|(id, batch)| (id.to_owned(), batch)).collect()
}

/// The ids of the batches that have none of the `max` entries that stay. Among changes, the most
/// frequent action loses its oldest entries first, so that it does not displace rare actions.
fn surplus(batches: &[(String, Arc<AuditBatch>)], max: usize) -> Vec<String> {
    let entries = batches.iter().enumerate();
    let entries = entries.flat_map(|(at, (_, batch))| batch.0.iter().map(move |entry| (at, entry)));
    let ordered = largest_owner_first(entries.collect(), |&(_, entry): &(usize, &Entry)| {
        (entry.list() == AuditList::Changes).then(|| entry.action.clone())
    });
    let mut ids = Vec::from_iter(batches.iter().map(|(id, _)| Some(id)));
    for (at, _) in ordered.into_iter().rev().take(max) {
        ids[at] = None;
    }
    ids.into_iter().flatten().cloned().collect()
}

/// The newest entries that are stored, or wait on this node: those of `tenant`, or else all.
pub fn newest(
    node: &Member,
    tenant: Option<&str>,
    is_wanted: &dyn Fn(&Entry) -> bool,
    limit: usize,
) -> Vec<Entry> {
    // In this order, an entry that is stored meanwhile is found twice, instead of not at all.
    let waiting = node.audit.waiting(&ALL_LISTS);
    let stored = batches_below(
        node,
        &tenant.map(|name| format!("{name}/")).unwrap_or_default(),
    );
    let all = stored
        .iter()
        .map(|(_, batch)| &batch.0)
        .chain(&waiting)
        .flatten();
    let own = all.filter(|entry| tenant.is_none() || entry.tenant.as_deref() == tenant);
    newest_among(own.filter(|entry| is_wanted(entry)).collect(), limit)
}

/// At most `limit` of these entries, each once, newest first.
#[must_use]
pub fn newest_among(mut entries: Vec<&Entry>, limit: usize) -> Vec<Entry> {
    entries.sort_by_key(|entry| (Reverse(entry.ts), &entry.id));
    entries.dedup_by(|one, other| !one.id.is_empty() && one.id == other.id);
    entries.into_iter().take(limit).cloned().collect()
}

#[cfg(test)]
mod tests {
    use meridian_proto::NodeId;

    use super::*;

    #[test]
    fn a_frequent_action_displaces_only_its_own_oldest_entries() {
        let batch = |(id, action, count): (&str, &'static str, usize)| {
            let entry = Entry::new(NodeId(1), String::new(), action, String::new());
            (id.to_owned(), Arc::new(AuditBatch(vec![entry; count])))
        };
        let batches = [
            ("1", "user.put", 1),
            ("2", "job.add", 3),
            ("3", "job.add", 3),
        ]
        .map(batch);
        assert!(surplus(&batches, 7).is_empty());
        assert!(surplus(&batches, 5).is_empty());
        assert_eq!(surplus(&batches, 4), ["2"]);
        assert_eq!(surplus(&batches, 2), ["2"]);
    }
}
