//! Finds exactly-once ids in the shards, whichever nodes have their replicas.
//!
//! `PUBREL, a resent PUBLISH, follow-ups ─► **held ids** ─► a replica of each shard`.

use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1;
use meridian_shard::{ShardState, log};

use super::{Question, Respondent, Shard, Shards, Unanswered};
use crate::command_receipts::JOB_ID_MARK;
use crate::router::ShardIndex;

/// Maximum number of ids in one answer about wills. The next question finds the others.
const WILL_IDS_MAX: usize = 1000;

/// Which QoS 2 publications of a session await their release in a shard.
pub(crate) struct HeldIds;

impl Question for HeldIds {
    const NAME: &'static str = "held_ids";
    type Query = v1::HeldIdsQuery;
    type Answer = v1::HeldIdsAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let packet_ids = held_in(&*shard.answering_replica()?, &query);
        Ok(v1::HeldIdsAnswer { packet_ids })
    }
}

/// The ids of wills that await their release in a shard.
pub(crate) struct WillIds;

impl Question for WillIds {
    const NAME: &'static str = "will_ids";
    /// Wills for the shard wait meanwhile, and the question is repeated anyway.
    const TIMEOUT: Duration = Duration::ZERO;
    type Query = v1::WillIdsQuery;
    type Answer = v1::WillIdsAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        _: Self::Query,
    ) -> Result<Self::Answer, String> {
        let is_will = |id: &log::Once| id.packet_id == 0 && !id.client_id.starts_with(JOB_ID_MARK);
        let state = shard.answering_replica()?;
        let ids = state.names().filter(is_will).take(WILL_IDS_MAX).collect();
        Ok(v1::WillIdsAnswer { ids })
    }
}

fn held_in(state: &ShardState, query: &v1::HeldIdsQuery) -> Vec<u32> {
    let is_held = |id: &u32| {
        u16::try_from(*id).is_ok_and(|id| state.holds_name(&query.client_id, query.epoch, id))
    };
    query.packet_ids.iter().copied().filter(is_held).collect()
}

impl Shards {
    /// Those publications in `query` that `shard` has, if any node has acknowledged them. `None` if
    /// the shard has had no leader for `timeout`.
    pub async fn held_ids(
        &self,
        shard: &Shard,
        query: &v1::HeldIdsQuery,
        timeout: Duration,
    ) -> Option<Vec<u32>> {
        let begun = runtime::now();
        loop {
            let held = if shard.catch_up(timeout).await {
                shard.replica().map(|state| held_in(&state, query))
            } else if shard.has_replica() {
                return None;
            } else {
                let asked = self.ask(shard, &HeldIds, query.clone(), Respondent::CurrentReplica);
                asked.await.ok().map(|held| held.packet_ids)
            };
            // Only a shard without such publications is removed.
            let held = held.or_else(|| shard.is_removed().then(Vec::new));
            if held.is_some() || shard.is_down() || runtime::since(begun) >= timeout {
                return held;
            }
        }
    }

    /// The shards that have the publication `once` to `topic` from an earlier attempt, as far as
    /// this node knows. `None` if it must [ask](Shards::ask_for_holders).
    #[must_use]
    pub fn holders(&self, once: &log::Once, topic: &TopicName) -> Option<Vec<ShardIndex>> {
        let (holders, unknown) = self.holders_here(once, topic);
        unknown.is_empty().then_some(holders)
    }

    /// The same, with the help of other nodes.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn ask_for_holders(
        &self,
        once: &log::Once,
        topic: &TopicName,
    ) -> Result<Vec<ShardIndex>, Unanswered> {
        let (mut holders, unknown) = self.holders_here(once, topic);
        let query = v1::HeldIdsQuery {
            client_id: once.client_id.clone(),
            epoch: once.epoch,
            packet_ids: vec![once.packet_id],
        };
        let mut asked = Vec::new();
        for shard in &unknown {
            asked.push(self.ask(shard, &HeldIds, query.clone(), Respondent::CurrentReplica));
        }
        for (shard, held) in unknown.iter().zip(join_all(asked).await) {
            if !held?.packet_ids.is_empty() {
                holders.push(shard.index);
            }
        }
        Ok(holders)
    }

    /// The holders among the replicas of this node, and the other shards that the topic may have
    /// left. The present shard of the topic recognises the publication by itself.
    fn holders_here(&self, once: &log::Once, topic: &TopicName) -> (Vec<ShardIndex>, Vec<&Shard>) {
        let (mut holders, mut unknown) = (Vec::new(), Vec::new());
        for shard in self.iter() {
            // Without an outline, the seals of the shard are not known.
            let may_be_sealed = !shard.is_known() && self.map().may_have_topic(shard.index, topic);
            let state = shard.state.lock();
            if !state.is_outline() {
                holders.extend(state.holds(once).then_some(shard.index));
            } else if may_be_sealed || state.is_topic_sealed(topic.as_str()) {
                unknown.push(shard);
            }
        }
        (holders, unknown)
    }
}
