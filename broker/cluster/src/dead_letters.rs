//! Deletes the events of devices from dead letters. Each node has those of its own sinks.

use std::collections::HashSet;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::join_all;
use meridian_core::call::CallError;
use meridian_core::dead_letters::erase_dead_letters;
use meridian_core::tracking::Tracking;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;

/// Time limit for the answer of one node.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(30);
/// Devices in one request, so that it fits into a message however long their names are.
const DEVICES_MAX: usize = 500;

/// Deletes dead letters, on this node and on the others.
pub struct DeadLetterEraser {
    pub(super) data_dir: PathBuf,
    pub(super) tracking: Arc<Tracking>,
}

impl DeadLetterEraser {
    /// Deletes the events of the devices with these keys from the dead letters of all nodes.
    /// Returns their number.
    ///
    /// # Errors
    /// The nodes that still have such events, or may have them, each with the reason.
    pub async fn erase(self: &Arc<Self>, keys: &HashSet<String>) -> Result<u64, String> {
        let keys: Vec<String> = keys.iter().cloned().collect();
        let others = self.tracking.dispatch.peers.others();
        let mut erased = 0;
        for devices in keys.chunks(DEVICES_MAX) {
            let nodes = others.iter().copied().chain([self.tracking.id]);
            let asked = nodes.map(|node| self.erase_at(node, devices.to_vec()));
            let mut missed = Vec::new();
            for answer in join_all(asked).await {
                match answer {
                    Ok(count) => erased += count,
                    Err(reason) => missed.push(reason),
                }
            }
            if !missed.is_empty() {
                return Err(missed.join(", "));
            }
        }
        Ok(erased)
    }

    async fn erase_at(self: &Arc<Self>, node: NodeId, devices: Vec<String>) -> Result<u64, String> {
        if node == self.tracking.id {
            let erased = self.erase_own(devices).await;
            return erased.map_err(|error| format!("node {node}: {error}"));
        }
        let erase = v1::EraseDeadLetters { devices };
        let peers = &self.tracking.dispatch.peers;
        match peers.call(node, erase, ANSWER_TIMEOUT).await {
            Ok(erased) => Ok(erased),
            Err(CallError::Refused(refusal)) => Err(format!("node {node}: {}", refusal.reason)),
            Err(_) => Err(format!("node {node} does not answer")),
        }
    }

    /// This node does not apply the deletion in a shard without a replica. It may have the newest
    /// events of such a shard, and fixes that it has judged as a former leader.
    fn forget_unapplied(&self, devices: &[String]) {
        let shards = &self.tracking.shards;
        for shard in shards.iter().filter(|shard| !shard.has_replica()) {
            shard.tail.drop_below(shard.tail.head());
        }
        // No shard knows a device whose fixes were all refused.
        let judged = &self.tracking.dispatch.fix_history;
        devices.iter().for_each(|device| judged.forget(device));
    }

    /// Deletes the events of the devices with these keys from the dead letters of this node.
    pub(crate) async fn erase_own(self: &Arc<Self>, devices: Vec<String>) -> io::Result<u64> {
        self.forget_unapplied(&devices);
        let eraser = Arc::clone(self);
        let erase = move || {
            let devices: HashSet<String> = devices.into_iter().collect();
            erase_dead_letters(&eraser.data_dir, |region, device| {
                devices.contains(&*eraser.tracking.device_key(region, device))
            })
        };
        meridian_base::runtime::blocking(erase).await
    }
}
