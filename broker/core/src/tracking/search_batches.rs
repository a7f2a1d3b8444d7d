//! Lets the searches for devices share their requests: each other node gets one at a time.
//!
//! `search ─► **batches** ─► the node that leads`.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use parking_lot::Mutex;
use tokio::sync::oneshot;

use crate::peers::Peers;
use crate::shards::SLOW_COMMAND_TIMEOUT;

/// Maximum number of devices in one request, and the size of their keys after which it is closed.
const BATCH_MAX: usize = 512;
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Maximum number of devices that wait for one node. Further ones get no answer.
const WAITING_MAX: usize = 1 << 18;
/// Maximum wait of a leader until it is sure to have all acknowledged commands.
pub(super) const CATCH_UP_TIMEOUT: Duration = SLOW_COMMAND_TIMEOUT;
/// Timeout of one request.
const ANSWER_TIMEOUT: Duration = CATCH_UP_TIMEOUT.saturating_add(Duration::from_millis(500));

/// The reply of a node, and the place of one device in the request.
pub(super) type SharedReply = (Arc<v1::SearchedDevices>, u32);

type WaitingDevice = (String, oneshot::Sender<SharedReply>);

/// The devices for the next requests, for each node with a request under way. Cheap to clone.
#[derive(Clone, Default)]
pub struct SearchBatches(Arc<Mutex<BTreeMap<NodeId, VecDeque<WaitingDevice>>>>);

impl SearchBatches {
    /// Asks `node` for a device, in a request that begins after this call. The channel closes if
    /// the node does not answer.
    pub(super) fn ask(
        &self,
        peers: &Peers,
        node: NodeId,
        device: &str,
    ) -> oneshot::Receiver<SharedReply> {
        let (sender, receiver) = oneshot::channel();
        let mut nodes = self.0.lock();
        let is_idle = !nodes.contains_key(&node);
        let waiting = nodes.entry(node).or_default();
        if waiting.len() < WAITING_MAX {
            waiting.push_back((device.to_owned(), sender));
        }
        drop(nodes);
        if is_idle {
            let _detached = runtime::spawn(self.clone().send_all(peers.clone(), node));
        }
        receiver
    }

    async fn send_all(self, peers: Peers, node: NodeId) {
        while let Some(batch) = self.next_batch(node) {
            let (devices, senders): (Vec<_>, Vec<_>) = batch.into_iter().unzip();
            let search = v1::SearchDevices { devices };
            metrics::counter!("meridian_shard_questions_total", "question" => "devices")
                .increment(1);
            let asked = peers.call_unless_silent(node, search, ANSWER_TIMEOUT);
            let Some(Ok(reply)) = asked.await else {
                // The other devices would wait as long again. Their searches ask the next leaders.
                self.0.lock().remove(&node);
                return;
            };
            let reply = Arc::new(reply);
            for (place, sender) in (0..).zip(senders) {
                // The search may have found the device on another node.
                let _gone = sender.send((Arc::clone(&reply), place));
            }
        }
    }

    /// `None` if no search waits for the node. The next one then starts a new task.
    fn next_batch(&self, node: NodeId) -> Option<Vec<WaitingDevice>> {
        let mut nodes = self.0.lock();
        let waiting = nodes.get_mut(&node)?;
        let (mut batch, mut bytes) = (Vec::new(), 0);
        while batch.len() < BATCH_MAX
            && bytes < BATCH_BYTES_MAX
            && let Some((device, sender)) = waiting.pop_front()
        {
            if !sender.is_closed() {
                bytes += device.len();
                batch.push((device, sender));
            }
        }
        if batch.is_empty() {
            nodes.remove(&node);
            return None;
        }
        Some(batch)
    }
}
