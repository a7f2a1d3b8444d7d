//! The proof that this node leads the meta group, for one term.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, try_join_all};
use meridian_core::shards::CommandRefusal;
use meridian_shard::{MetaReply, MetaState, log, replacing};

use crate::meta_log::MetaLog;

/// Time limit for a majority to confirm the lead.
const CONFIRM_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval of the checks of the term. The leader stays the same if this node is elected again.
const TERM_INTERVAL: Duration = Duration::from_secs(1);
/// How often a change is tried while other changes of its record come first.
const ATTEMPTS_MAX: u32 = 10;

/// A majority has confirmed that this node leads the meta group, and this node has applied all
/// work of earlier leaders.
#[derive(Clone)]
pub struct Lead {
    meta: Arc<MetaLog>,
    term: u64,
}

/// Why the leader has not made a change.
#[derive(Debug, thiserror::Error)]
pub enum LeadError {
    #[error("this node no longer leads the group meta")]
    Ended,
    #[error("other changes of the record came first each time")]
    Overtaken,
    /// The change may still be made.
    #[error("the group meta has not confirmed a change: {0}")]
    Refused(#[from] CommandRefusal),
}

impl Lead {
    /// `None` if this node does not lead, or reaches no majority.
    pub(super) async fn confirm(meta: &Arc<MetaLog>) -> Option<Lead> {
        let lead = Lead {
            meta: Arc::clone(meta),
            term: meta.group().status().term,
        };
        let confirmed = meta.group().linearize(CONFIRM_TIMEOUT).await;
        (confirmed.is_ok() && lead.is_current()).then_some(lead)
    }

    /// The Raft term of the meta group in which it holds.
    #[must_use]
    pub fn term(&self) -> u64 {
        self.term
    }

    /// Whether this node knows of no later term. A node that is cut off learns of one late.
    #[must_use]
    pub fn is_current(&self) -> bool {
        self.meta.leads_in(self.term)
    }

    /// Returns when it is no longer [current](Lead::is_current).
    pub async fn ended(&self) {
        let mut leader = self.meta.group().leader_watch();
        while self.is_current() && *leader.borrow_and_update() == Some(self.meta.id) {
            if let Ok(Err(_closed)) = runtime::timeout(TERM_INTERVAL, leader.changed()).await {
                return;
            }
        }
    }

    /// Makes the change that `plan` returns, and only in this term. `plan` is called again if
    /// another change of the same record came first. Returns whether there was a change to make.
    pub async fn change(
        &self,
        plan: &mut (dyn FnMut(&MetaState) -> Option<log::MetaEntry> + Send),
    ) -> Result<bool, LeadError> {
        for _ in 0..ATTEMPTS_MAX {
            let entry = {
                let state = self.meta.lock();
                plan(&state).map(|entry| replacing(&state, entry))
            };
            // After the plan, which must not follow from the records of a later leader.
            if !self.is_current() {
                return Err(LeadError::Ended);
            }
            let Some(entry) = entry else {
                return Ok(false);
            };
            let changed = self.meta.change_in_term(entry, Some(self.term));
            if changed.await? != MetaReply::Overtaken {
                return Ok(true);
            }
        }
        Err(LeadError::Overtaken)
    }

    /// Makes changes that follow from no stored record, and only in this term. They share flushes
    /// of the log, and have no order.
    pub async fn change_all(&self, entries: Vec<log::MetaEntry>) -> Result<(), LeadError> {
        let mut changes = Vec::new();
        for entry in entries {
            changes.push(self.meta.change_in_term(entry, Some(self.term)));
        }
        try_join_all(changes).await?;
        Ok(())
    }
}
