//! Writes the receipts of this node's connections into the records of their commands.
//!
//! `connection ─► receipts ─► **fate** ─► meta group`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime::{self, join_all};
use meridian_cluster::table::TableError;
use meridian_core::command_receipts::{CommandDelivery, CommandReceipt};
use meridian_geo_engine::device_name;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::QueryFailure;

use super::record::{
    CommandRecipient, CommandRecord, CommandState, device_in_id, id_in_key, of_device,
};
use super::subscribers::has_other_client;

/// Devices whose receipts are written at the same time.
const DEVICES_MAX: usize = 32;
/// Pause while the meta group has no leader.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The clock of the node that took a command may be ahead by this, milliseconds.
const CLOCK_AHEAD_MAX_MS: i64 = 1000;

/// Why a receipt is not recorded yet.
#[derive(Debug, thiserror::Error)]
enum FateError {
    #[error(transparent)]
    Device(#[from] QueryFailure),
    #[error(transparent)]
    Table(#[from] TableError),
}

/// Records receipts until the node stops. Without a leader they wait. Those of one device keep
/// their order.
pub(crate) async fn record_receipts(node: Arc<Node>) {
    loop {
        let receipts = node.broker.command_receipts.take().await;
        // The command may have been sent through another node a moment ago.
        while !node.cluster.meta.catch_up().await {
            runtime::sleep(RETRY_DELAY).await;
        }
        // Each write waits for this node's copy, so a job's receipts must not wait for each other.
        let mut by_device: BTreeMap<&str, Vec<&CommandReceipt>> = BTreeMap::new();
        for receipt in &receipts {
            by_device
                .entry(device_of(receipt))
                .or_default()
                .push(receipt);
        }
        for part in Vec::from_iter(by_device.into_values()).chunks(DEVICES_MAX) {
            let mut writes = Vec::new();
            for of_device in part {
                writes.push(record_in_order(&node, of_device));
            }
            join_all(writes).await;
        }
    }
}

/// The name of the device whose command a receipt is about; empty if it names no command.
fn device_of(receipt: &CommandReceipt) -> &str {
    match receipt {
        CommandReceipt::Acknowledged { delivery, .. }
        | CommandReceipt::Withheld { delivery, .. } => id_in_key(&delivery.key)
            .and_then(device_in_id)
            .map_or("", device_name),
        CommandReceipt::Answered { device, .. } => device,
    }
}

async fn record_in_order(node: &Node, receipts: &[&CommandReceipt]) {
    for receipt in receipts {
        while let Err(error) = record(node, receipt).await {
            tracing::debug!(%error, "Could not record the fate of a command yet");
            runtime::sleep(RETRY_DELAY).await;
        }
    }
}

/// Records a receipt, if it is news about a known command.
async fn record(node: &Node, receipt: &CommandReceipt) -> Result<(), FateError> {
    let table = node.table::<CommandRecord>(Scope::cluster());
    match receipt {
        CommandReceipt::Acknowledged { delivery, at_ms } => {
            let delivered = |command: &CommandRecord| {
                let is_news =
                    command.delivered_ts.is_none() && is_to_device(node, command, delivery);
                is_news.then(|| CommandRecord {
                    delivered_ts: Some(*at_ms),
                    ..command.clone()
                })
            };
            if let Some(id) = id_in_key(&delivery.key) {
                table.update(id, delivered).await?;
            }
        }
        CommandReceipt::Withheld {
            delivery,
            checked_ms,
        } => {
            let is_unsent = |_: &str, command: &CommandRecord| {
                command
                    .check()
                    .is_some_and(|it| it.checked_ms == *checked_ms)
                    && command.state(wall_ms()) == CommandState::Queued
                    && is_to_device(node, command, delivery)
            };
            // Without the record, the device waits in its job again.
            if let Some(id) = id_in_key(&delivery.key)
                && let Some(command) = table.get(id).filter(|command| is_unsent(id, command))
                && !has_other_client(node, &command, id, &delivery.client_id).await
            {
                table.remove_among(&[id.to_owned()], &is_unsent).await?;
            }
        }
        CommandReceipt::Answered {
            region,
            device,
            command: named,
            payload,
            at_ms,
        } => {
            let key = node.cluster.agreed.device_keys().key(region, device);
            // A wait for a missing shard would hold up the receipts of all other devices.
            let keys = [key.to_string()];
            let view = DeviceStates::read_available(node, Scope::cluster(), &keys)
                .await?
                .view(&key);
            let is_in_region = view.is_some_and(|view| view.region == *region);
            let mut commands = node.records(Scope::cluster(), |all| of_device(all, &key));
            commands.retain(|one| one.withdrawn_ts.is_none());
            // The command may have been sent again while this receipt waited.
            commands.retain(|one| one.id == *named || one.sent_ts <= at_ms + CLOCK_AHEAD_MAX_MS);
            // A client may have the right to publish for all devices of only one region.
            commands.retain(|one| is_in_region || one.region == *region);
            let with_answer = |command: &CommandRecord| {
                command.answered_ts.is_none().then(|| CommandRecord {
                    answered_ts: Some(*at_ms),
                    answer: Some(String::from_utf8_lossy(payload).into_owned()),
                    ..command.clone()
                })
            };
            if let Some(command) = answered(commands, named) {
                table.update(&command.record_id(&key), with_answer).await?;
            }
        }
    }
    Ok(())
}

fn is_to_device(node: &Node, command: &CommandRecord, delivery: &CommandDelivery) -> bool {
    let recipient = CommandRecipient {
        client_id: &delivery.client_id,
        user: delivery.user.as_deref(),
        filters: &delivery.filters,
    };
    command.is_device(node.broker.auth.cluster(), recipient)
}

/// The command that an answer is for, unless it has one: the command with this id, or the newest
/// one with this name. A repeated answer therefore never counts for an older command.
fn answered(commands: Vec<Arc<CommandRecord>>, named: &str) -> Option<Arc<CommandRecord>> {
    let is_named = |command: &Arc<CommandRecord>| command.id == named || command.name == named;
    let found = commands.into_iter().rfind(is_named);
    found.filter(|command| command.answered_ts.is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_for_the_command_with_its_id_or_the_newest_with_its_name() {
        let command = |id: &str, name: &str, answered_ts| CommandRecord {
            id: id.to_owned(),
            name: name.to_owned(),
            answered_ts,
            ..CommandRecord::default()
        };
        let commands = [
            command("1", "lock", None),
            command("2", "lock", None),
            command("3", "ring", None),
            command("4", "ring", Some(5)),
        ]
        .map(Arc::new);
        for (named, expected) in [
            ("1", Some("1")),
            ("lock", Some("2")),
            ("ring", None),
            ("x", None),
        ] {
            let found = answered(commands.to_vec(), named).map(|command| command.id.clone());
            assert_eq!(found.as_deref(), expected, "{named}");
        }
    }
}
