//! A node that was removed from the cluster while it was away: the other nodes tell it.
//!
//! Its own copy of the log ends before its removal, and no leader sends it any more entries.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_core::call::CallError;
use meridian_core::peers::received_within;
use tokio::sync::watch;

use super::groups::LocalGroups;
use super::requests::MembershipCall;

/// Interval between two questions, once a node has answered.
const ASK_INTERVAL: Duration = Duration::from_secs(5);
/// Interval between two questions until then.
const FIRST_ASK_INTERVAL: Duration = Duration::from_millis(250);
/// How long a start waits for an answer.
const FIRST_ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long another node may take to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// Membership of this node, as the other nodes report it.
pub struct Membership {
    pub(super) groups: Arc<LocalGroups>,
    pub(super) started: Instant,
    pub(super) is_removed: Arc<AtomicBool>,
    /// Whether another node has answered since the start.
    pub(super) is_known: AtomicBool,
}

impl Membership {
    /// Whether this node was removed from the cluster. Its data are not used again.
    #[must_use]
    pub fn is_removed(&self) -> bool {
        self.is_removed.load(Ordering::Acquire)
    }

    /// Whether this node has just started, and another one may still say that it was removed.
    pub fn is_awaited(&self) -> bool {
        let answers = |peer: &meridian_raft::PeerStatus| peer.connected;
        runtime::since(self.started) < FIRST_ANSWER_TIMEOUT
            && self.groups.backend.storage().is_some()
            && !self.is_known.load(Ordering::Acquire)
            && self.groups.transport.peers().iter().any(answers)
    }

    /// Asks the nodes that are connected, one after the other, until one says whether this node was
    /// removed. `None` if none does.
    async fn ask_whether_removed(&self) -> Option<bool> {
        if self.groups.meta.lock().is_removed(self.groups.id) {
            return Some(true);
        }
        for peer in self.groups.transport.peers() {
            if !peer.connected || !received_within(&peer, ANSWER_TIMEOUT * 2) {
                continue;
            }
            let peers = &self.groups.peers;
            match peers.call(peer.node, MembershipCall, ANSWER_TIMEOUT).await {
                Ok(_) => return Some(false),
                Err(CallError::Refused(refusal)) if refusal.r#final => return Some(true),
                // A node that is starting refuses all requests.
                Err(CallError::Refused(_)) => {}
                Err(error) => tracing::debug!(peer = peer.node.0, %error, "No answer"),
            }
        }
        None
    }
}

/// Asks again and again, until `stop` is set or this node is known to be removed.
pub async fn run(membership: Arc<Membership>, mut stop: watch::Receiver<bool>) {
    while !*stop.borrow() {
        let answer = membership.ask_whether_removed().await;
        if let Some(is_removed) = answer {
            membership.is_removed.store(is_removed, Ordering::Release);
            membership.is_known.store(true, Ordering::Release);
        }
        let pause = match answer {
            Some(true) => return,
            Some(false) => ASK_INTERVAL,
            None => FIRST_ASK_INTERVAL,
        };
        tokio::select! {
            () = runtime::sleep(pause) => {}
            _ = stop.changed() => {}
        }
    }
}
