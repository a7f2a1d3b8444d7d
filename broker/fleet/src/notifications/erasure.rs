//! Removes the alerts of erased devices from all records of the rules.

use std::collections::HashSet;

use meridian_auth::Scope;
use meridian_cluster::table::{TableError, TableRecord};
use meridian_geo_engine::device_name;
use meridian_node::node::Node;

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
    // In the order in which an alert passes the records, so that it cannot move past the erasure.
    edit_all(node, |batch: &mut PendingBatch| {
        batch.alerts.retain(|alert| !is_erased(&alert.summary))
    })
    .await?;
    edit_all(node, |backlog: &mut CriticalBacklog| {
        backlog.erase(&is_erased)
    })
    .await?;
    edit_all(node, |backlog: &mut BundledBacklog| {
        backlog.erase(&is_erased)
    })
    .await?;
    edit_all(node, |messages: &mut PageMessages| {
        messages.erase(&is_erased)
    })
    .await
}

async fn edit_all<R: TableRecord + Clone + PartialEq>(
    node: &Node,
    edit: impl Fn(&mut R) + Sync,
) -> Result<(), TableError> {
    let edited = |stored: &R| {
        let mut record = stored.clone();
        edit(&mut record);
        (record != *stored).then_some(record)
    };
    let all = node.records(Scope::cluster(), |records| {
        Vec::from_iter(
            records
                .below::<R>("")
                .map(|(id, record)| (id.to_owned(), record)),
        )
    });
    for (id, record) in all {
        if edited(&record).is_some() {
            node.table(Scope::cluster()).update(&id, &edited).await?;
        }
    }
    Ok(())
}
