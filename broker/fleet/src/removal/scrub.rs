//! A scrub: each node rewrites its files, so that no bytes of deleted data stay in them.
//!
//! `deletion ─► plan ─► the leader begins ─► **each node** ─► logs, tables`. A node that is down
//! finds the plan when it returns.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime::{self, try_join_all};
use meridian_cluster::duty::{Duty, Lead};
use meridian_cluster::table::TableError;
use meridian_node::node::Node;
use meridian_raft::ScrubError;

use super::error::RemovalError;
use super::scrub_plan::{ScrubPlan, ScrubbedUpto, scrubbed_upto};
use super::{devices, notices};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a scrub waits for removals that are under way. Each of them asks for another scrub.
const REMOVALS_TIMEOUT: Duration = Duration::from_secs(60);
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);
/// The pause after a failure doubles from the first to the second value.
const RETRY_DELAYS: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(3600));
/// The code of the problem of a node whose scrub has failed more than once.
const SCRUB_FAILED: &str = "scrub_failed";

/// The duty to begin a scrub when it is due.
pub(super) struct ScrubStart(pub(super) Arc<Node>);

impl Duty for ScrubStart {
    const NAME: &'static str = "the scrub of deleted data";
    const INTERVAL: Duration = POLL_INTERVAL;
    type Error = RemovalError;

    fn has_work(&mut self) -> bool {
        let now_ms = wall_ms();
        ScrubPlan::read(&self.0)
            .due_ms(now_ms)
            .is_some_and(|due_ms| due_ms <= now_ms)
    }

    async fn round(&mut self, _: &Lead) -> Result<(), RemovalError> {
        let node = &*self.0;
        let are_complete = || node.broker.auth.cluster().removal_marks().is_empty();
        runtime::poll_until(
            runtime::now() + REMOVALS_TIMEOUT,
            POLL_INTERVAL,
            are_complete,
        )
        .await;
        let (read_ms, request) = (wall_ms(), ScrubPlan::read(node).requested);
        devices::catch_up(node).await?;
        notices::erase(node).await?;
        Ok(ScrubPlan::change(node, |plan| plan.with_begun(request, read_ms)).await?)
    }
}

#[derive(Debug, thiserror::Error)]
enum NodeScrubError {
    #[error("its replica of {shard} has not caught up with the others")]
    Behind { shard: String },
    #[error(transparent)]
    Store(#[from] ScrubError),
    #[error(transparent)]
    Table(#[from] TableError),
}

/// Takes part in each scrub that has begun, for ever.
pub(super) async fn follow(node: Arc<Node>) {
    let (problems, mut delay) = (&node.cluster.problems, RETRY_DELAYS.0);
    loop {
        runtime::sleep_interval(POLL_INTERVAL).await;
        let request = ScrubPlan::read(&node).begun;
        let Err(error) = scrub_upto(&node, request).await else {
            problems.resolve(SCRUB_FAILED, "");
            delay = RETRY_DELAYS.0;
            continue;
        };
        tracing::info!(%error, "The scrub of this node continues later");
        if delay > RETRY_DELAYS.0 {
            let reason = format!("the files of this node may still have deleted data: {error}");
            let next_step = "remove the cause, and run `meridian device scrub`; the node also \
                             tries again by itself";
            problems.report(SCRUB_FAILED, "", reason, next_step.to_owned());
        }
        let has_next = || ScrubPlan::read(&node).begun > request;
        runtime::poll_until(runtime::now() + delay, POLL_INTERVAL, has_next).await;
        delay = (2 * delay).min(RETRY_DELAYS.1);
    }
}

async fn scrub_upto(node: &Node, request: u64) -> Result<(), NodeScrubError> {
    if scrubbed_upto(node, node.id) >= request {
        return Ok(());
    }
    let mut purges = vec![node.cluster.meta.group().purge_applied()];
    for shard in node.shards.iter() {
        // A replica keeps the keys of the rows that were deleted from a day that it still copies.
        if shard.has_replica()
            && !(shard.catch_up(CATCH_UP_TIMEOUT).await && shard.lacking_days().is_empty())
        {
            let shard = shard.name.clone();
            return Err(NodeScrubError::Behind { shard });
        }
        purges.push(shard.group.purge_applied());
    }
    try_join_all(purges).await?;
    if let Some(storage) = node.cluster.groups.backend.storage() {
        storage.rewrite_files().await?;
    }
    let table = node.table(Scope::cluster());
    table
        .put(&node.id.0.to_string(), |_| ScrubbedUpto(request))
        .await?;
    tracing::info!(
        request,
        "Rewrote the files of this node without deleted data"
    );
    Ok(())
}
