//! Commands and fixes of a connection on their way to a shard.

use meridian_core::broker::Broker;
use meridian_core::router::ShardIndex;
use meridian_core::shards::{FixesItem, FixesPublish, FixesWaiter, Proposal};
use meridian_core::tracking::may_need_parts;

use super::burst::PublishBurst;
use super::crossing::{Crossing, PublishedDevice};

/// Something to be written to a shard's log.
pub(super) enum ShardSubmission {
    Command(ShardIndex, Box<Proposal>),
    /// Fixes for the shard's leader to judge.
    Fixes(ShardIndex, Box<FixesPublish>),
    /// Fixes that first wait for the device's state to arrive in the shard.
    Crossing(ShardIndex, Box<Crossing>),
}

impl ShardSubmission {
    /// Fixes that the leader of `shard` is to judge.
    pub(super) fn of_fixes(
        shard: ShardIndex,
        device: PublishedDevice,
        item: FixesItem,
        waiter: FixesWaiter,
    ) -> Self {
        let fixes = Box::new(FixesPublish {
            device: device.key,
            item,
            round: None,
            credits: 1,
            waiter,
        });
        let Some((region, before)) = device.crossing else {
            return ShardSubmission::Fixes(shard, fixes);
        };
        let crossing = Crossing {
            region,
            before,
            fixes,
        };
        ShardSubmission::Crossing(shard, Box::new(crossing))
    }

    /// Whether it may go to its shard in parts, which are routed one by one.
    pub(super) fn may_need_parts(&self) -> bool {
        match self {
            ShardSubmission::Command(..) => false,
            ShardSubmission::Fixes(_, fixes) => may_need_parts(&fixes.item.message),
            ShardSubmission::Crossing(_, crossing) => may_need_parts(&crossing.fixes.item.message),
        }
    }

    /// Whether it needs nothing but room in a queue of its shard.
    pub(super) fn waits_only_for_room(&self) -> bool {
        !matches!(self, ShardSubmission::Crossing(..)) && !self.may_need_parts()
    }

    /// Lets fixes begin or continue a burst of their connection.
    pub(super) fn join(&mut self, burst: &mut PublishBurst) {
        if self.waits_only_for_room()
            && let ShardSubmission::Fixes(shard, fixes) = self
        {
            fixes.credits = burst.take_credits(*shard);
        }
    }

    /// Submits a command if its shard has room. Returns a submission that has to wait.
    pub(super) fn try_submit(self, broker: &Broker) -> Option<Self> {
        let ShardSubmission::Command(shard, proposal) = self else {
            return Some(self);
        };
        let proposal = broker.shards.get(shard).try_submit(proposal).err()?;
        Some(ShardSubmission::Command(shard, proposal))
    }
}

/// Submits, and waits if the shard has no room.
pub(super) async fn submit(broker: &Broker, submission: Option<ShardSubmission>) {
    match submission {
        Some(ShardSubmission::Command(shard, proposal)) => {
            broker.shards.get(shard).submit_with(proposal).await;
        }
        Some(ShardSubmission::Fixes(shard, fixes)) => {
            broker.tracking.send_fixes(shard, fixes).await;
        }
        Some(ShardSubmission::Crossing(shard, crossing)) => {
            Box::pin(crossing.submit(broker, shard)).await;
        }
        None => {}
    }
}
