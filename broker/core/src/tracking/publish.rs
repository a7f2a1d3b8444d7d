//! Publishes fixes for a caller that waits for the outcome: a device over HTTP or CoAP, or a client
//! of the HTTP API.
//!
//! `request ─► **publish** ─► judge ─► log`, if this node leads the shard. Otherwise `fixes` sends
//! them to the leader.

use std::sync::Arc;

use meridian_base::runtime;
use meridian_geo_engine::QuietZone;
use tokio::sync::oneshot;

use super::fixes::{outcome, waiter};
use super::{Tracking, may_need_parts};
use crate::router::ShardIndex;
use crate::shards::{
    CommandRefusal, FixesItem, FixesPublish, FixesWait, FixesWaiter, Proposal, Redirected,
};

impl Tracking {
    /// Publishes fixes to the shard `index`. `device` is the key of their device. Returns when they
    /// are in the log, unless they need none.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub(crate) async fn publish_fixes(
        &self,
        index: ShardIndex,
        device: String,
        item: FixesItem,
    ) -> Result<QuietZone, CommandRefusal> {
        let shard = self.shards.get(index);
        if item.may_wait {
            shard.ticks.count_publish(runtime::now());
        }
        let is_direct = shard.judges_here(&device)
            && !item.presumes_home
            && !self.redirects.has(&device)
            && !may_need_parts(&item.message);
        if is_direct {
            let outcome = self.judge_at_once(index, item.clone()).await;
            if outcome != Err(CommandRefusal::Moved) {
                return outcome;
            }
        }
        let (sender, receiver) = oneshot::channel();
        let fixes = Box::new(FixesPublish {
            device,
            item,
            round: None,
            credits: 1,
            waiter: FixesWaiter::Reply(sender),
        });
        if is_direct {
            // The region has left the shard meanwhile, and the fixes follow it.
            let redirected = Redirected::Fixes(fixes);
            self.redirects.give(redirected, &shard.admission);
        } else {
            self.send_fixes(index, fixes).await;
        }
        receiver.await.unwrap_or(Err(CommandRefusal::Unavailable))
    }

    /// Judges fixes as the leader of their shard, and waits until they are in the log.
    async fn judge_at_once(
        &self,
        index: ShardIndex,
        item: FixesItem,
    ) -> Result<QuietZone, CommandRefusal> {
        let (connection, may_wait) = (item.connection.clone(), item.may_wait);
        let Some((command, device)) = self.judge(index, item, None) else {
            return Ok(QuietZone::default());
        };
        let shard = self.shards.get(index);
        let (done, answer) = oneshot::channel();
        let waiter = waiter(device, None, FixesWait::of(may_wait, None), done);
        if !shard.gate.takes_publications() {
            waiter.answer(Err(CommandRefusal::Unavailable), &shard.admission);
            return Err(CommandRefusal::Unavailable);
        }
        let proposal = Box::new(Proposal {
            command,
            connection,
            waiter,
        });
        self.submit_admitted(index, proposal).await;
        outcome(shard, answer).await
    }

    /// Submits a proposal that the admission counts as under way, for a caller that may stop
    /// waiting at any time, for example when its client disconnects. The admission must learn the
    /// outcome all the same.
    pub(super) async fn submit_admitted(&self, index: ShardIndex, proposal: Box<Proposal>) {
        let Err(proposal) = self.shards.get(index).try_submit(proposal) else {
            return;
        };
        let shards = Arc::clone(&self.shards);
        let (submitted, has_ended) = oneshot::channel();
        runtime::spawn(async move {
            let has_room = shards.get(index).submit_with(proposal).await;
            // The caller may have stopped waiting.
            let _gone = submitted.send(has_room);
        });
        // Otherwise the outcome of a command that is refused for lack of room could count as
        // unknown, because both waits have the same limit.
        let _has_room = has_ended.await;
    }
}
