//! Removes the alerts of erased devices from all records of the rules.
//!
//! The erasure follows the order in which an alert passes the records, so that the alert cannot
//! move past it. The notifier may just be copying an alert that the erasure has found, so the
//! erasure waits for the writes to the later records of the same rules.

use std::collections::{BTreeSet, HashSet};
use std::convert::Infallible;
use std::sync::Arc;

use meridian_auth::Scope;
use meridian_cluster::table::{TableError, TableRecord, key_of};
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_shard::facts;

use super::backlog::{BundledBacklog, CriticalBacklog};
use super::page::PageMessages;
use super::pending::PendingBatch;
use super::summary::AlertSummary;
use super::words::one_line;

/// Erases the alerts of the devices with these keys. Call it while they still have their vehicles.
pub async fn erase(node: &Node, keys: &HashSet<String>) -> Result<(), TableError> {
    let device_keys = node.cluster.agreed.device_keys();
    let is_erased = |alert: &AlertSummary| {
        let has_key = |device: &str| keys.contains(&*device_keys.key(&alert.region, device));
        if !alert.device.is_empty() {
            return has_key(&alert.device);
        }
        // Release 0.3 has stored only the name.
        keys.iter().map(|key| device_name(key)).any(|device| {
            let vehicle = node
                .vehicles()
                .of(&alert.region, device)
                .unwrap_or_default();
            has_key(device) && alert.vehicle == one_line(vehicle.name.as_deref().unwrap_or(device))
        })
    };
    erase_alerts(node, &is_erased).await
}

/// Erases the alerts for which `is_erased` holds.
pub(super) async fn erase_alerts(
    node: &Node,
    is_erased: &(dyn Fn(&AlertSummary) -> bool + Sync),
) -> Result<(), TableError> {
    let mut rules = BTreeSet::new();
    let edit = |batch: &mut PendingBatch| batch.alerts.retain(|alert| !is_erased(&alert.summary));
    for (_, batch) in edit_all(node, edit).await? {
        for alert in (batch.alerts.iter()).filter(|alert| is_erased(&alert.summary)) {
            rules.extend(alert.rules.iter().chain(&alert.withdrawn_from).cloned());
        }
    }
    let edit = |backlog: &mut CriticalBacklog| backlog.erase(is_erased);
    edit_after_writes(node, &mut rules, edit).await?;
    let edit = |backlog: &mut BundledBacklog| backlog.erase(is_erased);
    edit_after_writes(node, &mut rules, edit).await?;
    let edit = |messages: &mut PageMessages| messages.erase(is_erased);
    edit_after_writes(node, &mut rules, edit).await
}

/// Edits the records of all rules, after the writes that are under way for `rules`. Adds the rules
/// whose records it changes.
async fn edit_after_writes<R: TableRecord + Clone + PartialEq>(
    node: &Node,
    rules: &mut BTreeSet<String>,
    edit: impl Fn(&mut R) + Sync,
) -> Result<(), TableError> {
    for rule in rules.iter() {
        wait_for_writes::<R>(node, rule).await?;
    }
    rules.extend(edit_all(node, edit).await?.into_iter().map(|(id, _)| id));
    Ok(())
}

/// Writes a record as it is. The leader makes the changes of one record in turn, and takes this
/// one only when this node has the earlier ones.
async fn wait_for_writes<R: TableRecord>(node: &Node, id: &str) -> Result<(), TableError> {
    let (key, noun) = (key_of::<R>(id), R::NOUN);
    let written = node.cluster.meta.update::<Infallible>(|meta| {
        Ok(match meta.facts().get(&key) {
            Some(value) => facts::put(&key, value.to_vec()),
            None => facts::delete(&key),
        })
    });
    (written.await.map(drop)).map_err(|source| TableError::Refused { noun, source })
}

/// Returns the records that `edit` changes, with their ids and as they were before.
async fn edit_all<R: TableRecord + Clone + PartialEq>(
    node: &Node,
    edit: impl Fn(&mut R) + Sync,
) -> Result<Vec<(String, Arc<R>)>, TableError> {
    let edited = |stored: &R| {
        let mut record = stored.clone();
        edit(&mut record);
        (record != *stored).then_some(record)
    };
    let mut found = node.records(Scope::cluster(), |records| {
        Vec::from_iter(
            records
                .below::<R>("")
                .map(|(id, record)| (id.to_owned(), record)),
        )
    });
    found.retain(|(_, record)| edited(record).is_some());
    for (id, _) in &found {
        node.table(Scope::cluster()).update(id, &edited).await?;
    }
    Ok(found)
}
