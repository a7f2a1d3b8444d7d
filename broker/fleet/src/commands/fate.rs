//! Writes the receipts of this node's connections into the records of their commands.
//!
//! `connection ─► receipts ─► **fate** ─► meta group`.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::ClusterAccounts;
use meridian_base::runtime;
use meridian_core::command_receipts::CommandReceipt;
use meridian_core::shards::CommandRefusal;
use meridian_node::node::Node;
use meridian_queries::device_states::view;
use meridian_shard::facts::{self, ClusterFacts};
use meridian_shard::{DeviceKeys, MetaState, log};

use super::record::{CommandRecord, of_device};

/// Pause while the meta group has no leader.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// The clock of the node that took a command may be ahead by this, milliseconds.
const CLOCK_AHEAD_MAX_MS: i64 = 1000;

/// Records receipts until the node stops. Without a leader they wait, in their order.
pub(crate) async fn record_receipts(node: Arc<Node>) {
    loop {
        let receipts = node.broker.command_receipts.take().await;
        // The command may have been sent through another node a moment ago.
        while !node.cluster.meta.catch_up().await {
            runtime::sleep(RETRY_DELAY).await;
        }
        for receipt in &receipts {
            while let Err(error) = record(&node, receipt).await {
                tracing::debug!(%error, "Could not record the fate of a command yet");
                runtime::sleep(RETRY_DELAY).await;
            }
        }
    }
}

async fn record(node: &Node, receipt: &CommandReceipt) -> Result<(), CommandRefusal> {
    let keys = node.cluster.agreed.device_keys();
    let is_in_region = match receipt {
        CommandReceipt::Answered { region, device, .. } => {
            let view = view(node, &keys.key(region, device)).await;
            let view = view.map_err(|_| CommandRefusal::Unavailable)?;
            view.is_some_and(|view| view.region == *region)
        }
        CommandReceipt::Acknowledged { .. } => false,
    };
    let accounts = node.broker.auth.cluster();
    let plan =
        |meta: &MetaState| change(meta.facts(), accounts, receipt, keys, is_in_region).ok_or(());
    // The inner error says that the receipt changes nothing.
    node.cluster.meta.update(plan).await.map(drop)
}

/// The entry that records a receipt; `None` if it is no news about a known command.
/// `is_in_region`: the device is now in the region that the topic of its answer names.
fn change(
    known: &ClusterFacts,
    accounts: &ClusterAccounts,
    receipt: &CommandReceipt,
    keys: DeviceKeys,
    is_in_region: bool,
) -> Option<log::MetaEntry> {
    match receipt {
        CommandReceipt::Acknowledged {
            key,
            client_id,
            user,
            filters,
            at_ms,
        } => {
            let mut command: CommandRecord = known.json(key)?;
            let client = (client_id.as_str(), user.as_deref());
            if command.delivered_ts.is_some() || !command.is_device(accounts, client, filters) {
                return None;
            }
            command.delivered_ts = Some(*at_ms);
            Some(facts::put_json(key, &command))
        }
        CommandReceipt::Answered {
            region,
            device,
            command: named,
            payload,
            at_ms,
        } => {
            let device = keys.key(region, device);
            let mut commands = of_device(known, &device);
            // The command may have been sent again while this receipt waited.
            commands.retain(|one| one.id == *named || one.sent_ts <= at_ms + CLOCK_AHEAD_MAX_MS);
            // A client may have the right to publish for all devices of only one region.
            commands.retain(|one| is_in_region || one.region == *region);
            let mut command = answered(commands, named)?;
            command.answered_ts = Some(*at_ms);
            command.answer = Some(String::from_utf8_lossy(payload).into_owned());
            Some(facts::put_json(&command.key(&device), &command))
        }
    }
}

/// The command that an answer is for, unless it has one: the command with this id, or the newest
/// one with this name. A repeated answer therefore never counts for an older command.
fn answered(commands: Vec<CommandRecord>, named: &str) -> Option<CommandRecord> {
    let is_named = |command: &CommandRecord| command.id == named || command.name == named;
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
        let commands = vec![
            command("1", "lock", None),
            command("2", "lock", None),
            command("3", "ring", None),
            command("4", "ring", Some(5)),
        ];
        for (named, expected) in [
            ("1", Some("1")),
            ("lock", Some("2")),
            ("ring", None),
            ("x", None),
        ] {
            let found = answered(commands.clone(), named).map(|command| command.id);
            assert_eq!(found.as_deref(), expected, "{named}");
        }
    }
}
