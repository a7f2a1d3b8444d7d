//! Runs the work on references in queues while this node leads a shard.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use meridian_base::problems::Problems;
use tokio::sync::watch;

use super::dispatch::Dispatch;
use super::lag_alarm::LagAlarm;
use super::{absent_members, orphans, ref_expiry};
use crate::router::ShardIndex;
use crate::shards::{EventLimits, Shards};

/// All that the work needs.
pub(crate) struct QueueUpkeep {
    pub(crate) shards: Arc<Shards>,
    pub(crate) dispatch: Arc<Dispatch>,
    pub(crate) limits: EventLimits,
    pub(crate) problems: Problems,
}

impl QueueUpkeep {
    /// Runs for shard `index` until `stop` is set. Each step follows from the states of the shards,
    /// so the next leader goes on wherever this one stops.
    pub(crate) async fn run(self, index: ShardIndex, mut stop: watch::Receiver<bool>) {
        let (shards, dispatch) = (&*self.shards, &*self.dispatch);
        let shard = shards.get(index);
        let mut leads = shard.leading.watch();
        while !*stop.borrow() {
            let is_leader = *leads.borrow_and_update();
            // A replay under another leader may refer to older events.
            shard.referred_from.store(0, Ordering::Release);
            shard.given_up.clear();
            let alarm = LagAlarm::new(self.problems.clone());
            let work = Box::pin(futures::future::join3(
                ref_expiry::run(shards, dispatch, shard, self.limits, alarm),
                orphans::run(shards, dispatch, shard),
                absent_members::run(&dispatch.subscriptions, shard),
            ));
            tokio::select! {
                biased;
                changed = leads.changed() => if changed.is_err() { return },
                _ = stop.changed() => return,
                _ = work, if is_leader => {}
            }
        }
    }
}
