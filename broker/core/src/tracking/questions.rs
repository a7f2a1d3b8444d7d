//! The questions that moves of devices and of regions ask a shard without a replica on this node.

use meridian_proto::cluster::v1;

use super::repetitions::Repetition;
use super::traces::trace_in;
use crate::shards::{HeldIds, Question, RetainedUsage, Shard, Shards, WillIds};

/// The position that a shard retains for a device in a region.
pub(super) struct LeftPosition;

impl Question for LeftPosition {
    const NAME: &'static str = "left_position";
    type Query = v1::LeftPositionQuery;
    type Answer = v1::LeftPositionAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let state = shard.answering_replica()?;
        let position = state.retained_position(&query.region, &query.device);
        Ok(v1::LeftPositionAnswer {
            position: position.cloned(),
        })
    }
}

/// Those of some devices of which a replica has a trace.
pub(super) struct TracedDevices;

impl Question for TracedDevices {
    const NAME: &'static str = "traced_devices";
    type Query = v1::NameList;
    type Answer = v1::NameList;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        mut keys: Self::Query,
    ) -> Result<Self::Answer, String> {
        let state = shard.answering_replica()?;
        keys.names.retain(|key| trace_in(&state, key).is_some());
        Ok(keys)
    }
}

/// Whether a topic has left a shard.
pub(super) struct TopicSeal;

impl Question for TopicSeal {
    const NAME: &'static str = "topic_seal";
    type Query = v1::TopicSealQuery;
    type Answer = v1::TopicSealAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let is_sealed = shard.answering_replica()?.is_topic_sealed(&query.topic);
        Ok(v1::TopicSealAnswer { is_sealed })
    }
}

/// Answers the questions that publications on other nodes need, from now on.
pub fn register(shards: &Shards) {
    let questions = &shards.questions;
    questions.register(LeftPosition);
    questions.register(TracedDevices);
    questions.register(TopicSeal);
    questions.register(Repetition);
    questions.register(HeldIds);
    questions.register(WillIds);
    questions.register(RetainedUsage);
}
