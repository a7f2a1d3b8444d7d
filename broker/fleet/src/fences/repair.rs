//! The duty that gives outdated fences the present members of their groups, and the present
//! regions of their tenants.
//!
//! A node may fail between a change of the vehicles and that of the fences, and two requests may
//! overtake each other.

use std::sync::Arc;
use std::time::Duration;

use meridian_cluster::duty::{Duty, Lead, LeadError};
use meridian_node::node::Node;
use meridian_raft::long_work;
use meridian_shard::log;

use super::limits::FenceLimitError;
use super::{groups, owners};

pub(super) struct FenceRepair {
    node: Arc<Node>,
    /// The revision of the vehicles at the last look for work.
    vehicles_seen: Option<u64>,
    /// The revisions whose members the next round checks.
    due: Option<MemberRevisions>,
    /// The last revisions at which all fences had their members.
    checked: Option<MemberRevisions>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct MemberRevisions {
    fences: u64,
    vehicles: u64,
}

#[derive(Debug, thiserror::Error)]
pub(super) enum FenceRepairError {
    #[error("the fences have no room for the members of their groups: {0}")]
    Limit(#[from] FenceLimitError),
    #[error(transparent)]
    Lead(#[from] LeadError),
}

impl FenceRepair {
    pub(super) fn new(node: Arc<Node>) -> Self {
        FenceRepair {
            node,
            vehicles_seen: None,
            due: None,
            checked: None,
        }
    }

    fn change_of_regions(&self) -> Option<log::PutFences> {
        let accounts = self.node.broker.auth.cluster();
        if !accounts.has_tenants() || !accounts.is_current() {
            return None;
        }
        let fences = self.node.cluster.meta.lock().fences().clone();
        long_work(fences.bytes(), || owners::outdated(accounts, &fences))
    }
}

impl Duty for FenceRepair {
    const NAME: &'static str = "fences";
    const INTERVAL: Duration = Duration::from_secs(5);
    type Error = FenceRepairError;

    fn has_work(&mut self) -> bool {
        let (fences, vehicles) = {
            let meta = self.node.cluster.meta.lock();
            (meta.fences().clone(), meta.vehicles().revision())
        };
        let present = Some(MemberRevisions {
            fences: fences.revision,
            vehicles,
        });
        if self.checked != present && fences.iter().all(|fence| fence.group_members().is_none()) {
            self.checked = present;
        }
        // The request that has just changed the vehicles updates the fences itself.
        let is_settled = self
            .vehicles_seen
            .replace(vehicles)
            .is_none_or(|seen| seen == vehicles);
        self.due = present.filter(|_| is_settled && self.checked != present);
        self.due.is_some() || self.change_of_regions().is_some()
    }

    async fn round(&mut self, lead: &Lead) -> Result<(), FenceRepairError> {
        if let Some(change) = self.change_of_regions() {
            put(lead, change).await?;
        }
        if self.due.is_some() {
            match groups::pending_change(&self.node, None).await? {
                Some(change) => put(lead, change).await?,
                None => self.checked = self.due,
            }
        }
        Ok(())
    }

    fn stand_by(&mut self) {
        self.vehicles_seen = None;
    }
}

/// A change names its revision, so it has no effect if another one comes first. The next round
/// then finds the same fences.
async fn put(lead: &Lead, change: log::PutFences) -> Result<(), LeadError> {
    let entry = log::MetaEntry {
        put_fences: Some(log::PutFences {
            seed: true,
            ..change
        }),
        ..Default::default()
    };
    lead.change_all(vec![entry]).await
}
