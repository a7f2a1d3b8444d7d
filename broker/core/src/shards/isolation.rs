//! A shard that this node cannot reach, because the node is *isolated*: it hears no other node.
//!
//! `readiness ─► **isolation** ─► the packets of clients`. The other nodes probably serve, so a
//! client must not wait here for the time limits that are meant for elections and slow logs.

use tokio::sync::watch;

use super::Shard;

/// Whether this node is isolated from one shard.
#[derive(Default)]
pub(super) struct Isolation(watch::Sender<bool>);

impl Isolation {
    pub(super) fn holds(&self) -> bool {
        *self.0.borrow()
    }
}

impl Shard {
    /// See the module.
    #[must_use]
    pub fn is_isolated(&self) -> bool {
        self.machine.unapplied.isolation.holds()
    }

    /// Records whether this node hears no other node, and is no majority of this shard by itself.
    /// That does not count just after an overload, when full processors may be the cause.
    /// Returns whether an isolation begins.
    pub fn note_silence(&self, is_silent: bool) -> bool {
        let unapplied = &self.machine.unapplied;
        let holds = is_silent && unapplied.is_stalled();
        let replace = |known: &mut bool| std::mem::replace(known, holds) != holds;
        unapplied.isolation.0.send_if_modified(replace) && holds
    }

    /// Waits until this node is isolated.
    pub async fn isolated(&self) {
        let mut holds = self.machine.unapplied.isolation.0.subscribe();
        // The sender is a part of `self`, so the channel cannot close.
        let _begun = holds.wait_for(|holds| *holds).await;
    }

    /// Runs `work` until this node is isolated. Returns `None` then.
    pub async fn unless_isolated<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        // The commands of all attempts would pile up, and be applied when the network is back.
        if self.is_isolated() {
            return None;
        }
        tokio::select! {
            biased;
            done = work => Some(done),
            () = self.isolated() => None,
        }
    }
}
