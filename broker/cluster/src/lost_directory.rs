//! Decides how a node goes on if its data directory was deleted or replaced while it runs.
//!
//! `space, vitals ─► **lost directory** ─► end of the process`. Such a node serves no clients. If
//! the other nodes have all data, it ends, and joins them as a new node at its next start.
//! Otherwise its open files may be the last copy, so it keeps running for a backup.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_raft::GroupStatus;
use tokio::sync::watch;

use super::groups::LocalGroups;
use super::vitals::Vitals;

/// Interval between two checks of the other nodes.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// How long the other nodes must be well before this one ends. A command that deletes the
/// directories of all nodes reaches one after the other, and leaderships need time to move.
const EXIT_DELAY: Duration = Duration::from_secs(5);

/// Ends the process when its directory is lost and the cluster does not need its data. Runs until
/// `stop` is set.
pub async fn run(groups: Arc<LocalGroups>, vitals: Arc<Vitals>, mut stop: watch::Receiver<bool>) {
    let space = vitals.space();
    let mut changed = space.watch();
    while !space.is_lost() {
        tokio::select! {
            _ = changed.changed() => {}
            _ = stop.changed() => return,
        }
    }
    let mut needed_at = runtime::now();
    while !*stop.borrow() {
        let well = vitals.others_that_append();
        let can_go_on = |name: &String| {
            let status = groups.status(name);
            status.is_some_and(|status| has_majority(&status, &well))
        };
        if !groups.names().iter().all(can_go_on) {
            needed_at = runtime::now();
        } else if runtime::since(needed_at) >= EXIT_DELAY
            && let Some(storage) = groups.backend.storage()
        {
            tracing::warn!(
                "The other nodes have all data: ending this node, which joins them as a new one at its next start"
            );
            return storage.give_up_lost_directory();
        }
        runtime::sleep_interval(POLL_INTERVAL).await;
    }
}

/// Whether `nodes` are a majority of a group. Then one of them has each committed entry.
fn has_majority(group: &GroupStatus, nodes: &BTreeSet<NodeId>) -> bool {
    let voters = group.voters.keys();
    !group.joint && 2 * voters.filter(|id| nodes.contains(id)).count() > group.voters.len()
}
