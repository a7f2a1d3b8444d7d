//! The shards to which a connection has published, and the wait for them before its next request.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::Either;
use meridian_base::runtime::{self, join_all};
use meridian_core::broker::Broker;
use meridian_core::router::{ShardIndex, ShardMap};
use meridian_mqtt::topic::TopicName;

/// How long a client waits for a shard whose leader was lost: longer than an election takes.
pub(super) const NEW_LEADER_TIMEOUT: Duration = Duration::from_secs(3);

/// The shards that have publications of a connection whose effect may still be to come. The
/// client's next request must find them in effect.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum PendingShards {
    #[default]
    Nowhere,
    To(ShardIndex),
    /// Only one shard is remembered, so that an idle connection holds no list.
    ToSeveral,
}

impl PendingShards {
    pub(super) fn add(&mut self, shard: ShardIndex) {
        *self = match *self {
            PendingShards::Nowhere => PendingShards::To(shard),
            PendingShards::To(before) if before == shard => PendingShards::To(shard),
            PendingShards::To(_) | PendingShards::ToSeveral => PendingShards::ToSeveral,
        };
    }

    /// Whether publications may still be on their way to `shard`.
    pub(super) fn may_include(self, shard: ShardIndex) -> bool {
        match self {
            PendingShards::Nowhere => false,
            PendingShards::To(one) => one == shard,
            PendingShards::ToSeveral => true,
        }
    }

    /// The shard of `topic`, if it may be one of these.
    pub(super) fn of_topic(self, map: &ShardMap, topic: &TopicName) -> Option<ShardIndex> {
        let shard = (self != PendingShards::Nowhere).then(|| map.of_topic(topic));
        shard.filter(|shard| self.may_include(*shard))
    }

    /// Waits until this node has delivered every acknowledged publication of `shards`, and all that
    /// this client has published before: packets of one connection take effect in their order.
    /// The retained messages are then the latest ones, and earlier publications are no new events.
    ///
    /// While a shard has no leader, older retained messages must do, and the subscription receives
    /// the entries that this replica lacks as events.
    ///
    /// `may_wait`: the client can wait for the batch tick.
    pub(super) async fn catch_up(
        &mut self,
        broker: &Broker,
        shards: &BTreeSet<ShardIndex>,
        may_wait: bool,
    ) {
        let published = *self;
        if let PendingShards::To(shard) = published
            && shards.contains(&shard)
        {
            *self = PendingShards::Nowhere;
        }
        let shards = shards.iter().map(|index| broker.shards.get(*index));
        let caught_up: Vec<_> = shards
            .map(|shard| async move {
                let begun = runtime::now();
                if published.may_include(shard.index) {
                    let drained = match may_wait {
                        true => Either::Left(shard.drained_at_tick()),
                        false => Either::Right(shard.drained()),
                    };
                    let drained = shard.timeout_without_progress(NEW_LEADER_TIMEOUT, drained);
                    let _no_leader = drained.await;
                } else if !broker.is_alone && shard.has_replica() {
                    shard.catch_up(NEW_LEADER_TIMEOUT).await;
                }
                if !shard.has_replica() {
                    let left = NEW_LEADER_TIMEOUT.saturating_sub(runtime::since(begun));
                    broker.shards.catch_up_events(shard, left).await;
                }
            })
            .collect();
        join_all(caught_up).await;
    }
}
