//! The records that say when the nodes scrub their files, and which of them have done so.
//!
//! Each deletion makes a numbered request. One scrub serves all requests before its beginning.

use meridian_auth::{RecordOwner, Scope};
use meridian_base::clock::wall_ms;
use meridian_cluster::table::{RoomLimit, TableError, TableRecord};
use meridian_node::node::Node;
use meridian_proto::NodeId;
use meridian_shard::facts;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A scrub rewrites all data of a node, so the deletions of one day share it.
const DELAY_MS: i64 = 24 * 3_600_000;

/// The only record of its kind. Its id is empty.
#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
pub(super) struct ScrubPlan {
    /// The number of the last request.
    pub(super) requested: u64,
    /// The last request of an operator, which does not wait.
    urgent: u64,
    /// The last request whose scrub has begun.
    pub(super) begun: u64,
    /// The time of the first request that waits, epoch milliseconds.
    since_ms: i64,
}

impl TableRecord for ScrubPlan {
    const PREFIX: &'static str = facts::SCRUB_PLAN;
    const NOUN: &'static str = "plan of the scrub";
    // The cluster has one.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

impl ScrubPlan {
    pub(super) fn read(node: &Node) -> Self {
        *node
            .table::<Self>(Scope::cluster())
            .get("")
            .unwrap_or_default()
    }

    pub(super) async fn change(
        node: &Node,
        change: impl Fn(Self) -> Self + Sync,
    ) -> Result<(), TableError> {
        let changed = |plan: Option<&Self>| change(plan.copied().unwrap_or_default());
        node.table(Scope::cluster())
            .put("", changed)
            .await
            .map(drop)
    }

    /// The time of the next scrub, if a request waits.
    pub(super) fn due_ms(self, now_ms: i64) -> Option<i64> {
        let due_ms = if self.urgent > self.begun {
            now_ms
        } else {
            self.since_ms + DELAY_MS
        };
        (self.requested > self.begun).then_some(due_ms)
    }

    fn with_request(mut self, is_urgent: bool, now_ms: i64) -> Self {
        if self.requested == self.begun {
            self.since_ms = now_ms;
        }
        self.requested += 1;
        if is_urgent {
            self.urgent = self.requested;
        }
        self
    }

    /// Begins the scrub for the requests up to `request`, which was the last one at `read_ms`.
    pub(super) fn with_begun(self, request: u64, read_ms: i64) -> Self {
        ScrubPlan {
            begun: self.begun.max(request),
            since_ms: read_ms,
            ..self
        }
    }
}

/// The last request that a node has served. The id of the record is that of the node.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct ScrubbedUpto(pub(super) u64);

impl TableRecord for ScrubbedUpto {
    const PREFIX: &'static str = facts::SCRUBBED;
    const NOUN: &'static str = "progress of the scrub";
    // Each node has at most one.
    const LIMITS: &'static [RoomLimit] = &[];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Cluster
    }
}

pub(super) fn scrubbed_upto(node: &Node, member: NodeId) -> u64 {
    let table = node.table::<ScrubbedUpto>(Scope::cluster());
    table.get(&member.0.to_string()).unwrap_or_default().0
}

/// The progress of the scrubs. Each deletion and each call of `scrub` is a numbered request.
#[derive(Serialize, ToSchema)]
pub struct ScrubStatus {
    /// The number of the last request.
    requested: u64,
    /// No node has bytes of the data that were deleted up to this request.
    completed: u64,
    /// Time of the next scrub, epoch milliseconds; null if no request waits.
    #[schema(required)]
    due_ts: Option<i64>,
    /// The nodes that have not finished the last scrub that has begun.
    unfinished_nodes: Vec<u64>,
}

pub fn scrub_status(node: &Node) -> ScrubStatus {
    let plan = ScrubPlan::read(node);
    let mut members = Vec::from_iter(node.cluster.meta.lock().nodes().keys().copied());
    // A node without a cluster is no member.
    members.extend(members.is_empty().then_some(node.id));
    let upto = |member: &NodeId| scrubbed_upto(node, *member);
    members.retain(|member| upto(member) < plan.begun);
    ScrubStatus {
        requested: plan.requested,
        completed: members.iter().map(upto).min().unwrap_or(plan.begun),
        due_ts: plan.due_ms(wall_ms()),
        unfinished_nodes: members.iter().map(|member| member.0).collect(),
    }
}

/// Makes sure that a scrub begins within [`DELAY_MS`].
pub(super) async fn schedule(node: &Node) -> Result<(), TableError> {
    ScrubPlan::change(node, |plan| plan.with_request(false, wall_ms())).await
}

/// Lets a scrub begin now.
pub async fn request_scrub(node: &Node) -> Result<(), TableError> {
    ScrubPlan::change(node, |plan| plan.with_request(true, wall_ms())).await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn later_deletions_do_not_put_a_scrub_off() {
        assert_eq!(ScrubPlan::default().due_ms(0), None);
        let plan = ScrubPlan::default()
            .with_request(false, 10)
            .with_request(false, 20);
        assert_eq!(plan.due_ms(30), Some(10 + DELAY_MS));
        assert_eq!(plan.with_begun(2, 30).due_ms(40), None);
    }

    #[test]
    fn a_request_during_the_beginning_of_a_scrub_gets_the_next_one() {
        let plan = ScrubPlan::default().with_request(true, 10);
        for (is_urgent, due_ms) in [(false, 20 + DELAY_MS), (true, 40)] {
            let plan = plan.with_request(is_urgent, 30).with_begun(1, 20);
            assert_eq!(plan.due_ms(40), Some(due_ms));
        }
    }
}
