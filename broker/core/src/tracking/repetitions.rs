//! Recognises retained positions that another broker sends again when its bridge connects.
//!
//! `retained message ─► **repetitions** ─► judge, or only the log`.
//! A repetition is retained and delivered like any message, but says nothing about its device.

use std::collections::HashSet;

use meridian_geo_engine::{Fix, FixError, Residence};
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1;

use super::Tracking;
use crate::agreed::LogVersion;
use crate::router::{RoutedMessage, fnv1a, topic};
use crate::shards::{Question, Respondent, Shard, Shards};

/// Limit of [`RetainedTopics`]. Each message of a further topic counts as its first one.
const TOPICS_MAX: usize = 100_000;

/// The topics of positions to which one connection has sent a retained message, as hashes. A broker
/// repeats a topic once for each connection, so an equal message after that comes from the device.
#[derive(Debug, Default)]
pub struct RetainedTopics(HashSet<u64>);

impl RetainedTopics {
    /// Notes a retained message. Returns whether it is the first one of its topic.
    pub fn is_first(&mut self, topic: &TopicName) -> bool {
        let hash = fnv1a(&[topic.as_str()]);
        match self.0.len() < TOPICS_MAX {
            true => self.0.insert(hash),
            false => !self.0.contains(&hash),
        }
    }
}

/// The retained payload of a topic, and the time of the last fix of a device.
pub(super) struct Repetition;

impl Question for Repetition {
    const NAME: &'static str = "repetition";
    type Query = v1::RepetitionQuery;
    type Answer = v1::RepetitionAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let state = shard.answering_replica()?;
        let retained = topic(&query.topic).and_then(|topic| state.retained_message(&topic));
        Ok(v1::RepetitionAnswer {
            retained: retained.map(|message| message.payload.clone()),
            last_ms: state
                .positions()
                .get(&query.device)
                .map(|last| last.fix.ts_ms),
            has_left: matches!(state.residence(&query.device), Residence::Released { .. }),
        })
    }
}

impl Tracking {
    /// Whether messages to `topic` have positions.
    pub fn reads(&self, topic: &TopicName) -> bool {
        self.geo.input(topic).is_some() || self.geo.is_feed(topic)
    }

    /// Whether the [first](RetainedTopics) retained message of a topic equals the one that is
    /// retained here. `resend`: the message has the DUP flag.
    pub async fn is_repetition(&self, message: &RoutedMessage, resend: bool) -> bool {
        let may_repeat = match self.geo.input(&message.topic) {
            Some((_, device)) => device != message.publisher.as_str(),
            // The first attempt may have logged the message of a feed without its positions.
            None => !resend,
        };
        may_repeat
            && self.known_of(&message.topic).await.retained.as_ref() == Some(&message.payload)
    }

    /// Whether a message that certainly comes from the store of another broker has nothing newer
    /// than the last fixes of its devices. A position without a time of its own is never newer.
    pub async fn is_outdated(&self, message: &RoutedMessage) -> bool {
        let reports = match self.geo.is_feed(&message.topic) {
            true => self.reports(message),
            false => vec![message.clone()],
        };
        let time_of = |fix: Result<Fix, FixError>| match fix {
            Ok(fix) => Some(fix.ts_ms),
            Err(error) => error.status?.ts_ms,
        };
        for report in reports {
            let known = self.known_of(&report.topic).await;
            let times = self
                .geo
                .decode(&report)
                .into_iter()
                .flatten()
                .filter_map(time_of);
            // The decoder gives the time of arrival to a position without a time.
            let newest_ms = times.filter(|ts_ms| *ts_ms != report.received_ms).max();
            if !known.has_left && (known.last_ms.is_none() || newest_ms > known.last_ms) {
                return false;
            }
        }
        true
    }

    /// Without an answer nothing is known: a repeated alarm is better than a missed one.
    async fn known_of(&self, topic: &TopicName) -> v1::RepetitionAnswer {
        let shard = self.shards.get(self.shards.map().of_topic(topic));
        // Release 0.3 does not answer the question.
        if !shard.has_replica() && !self.log_format.is_ready(LogVersion::V7) {
            return v1::RepetitionAnswer::default();
        }
        let key = self
            .geo
            .input(topic)
            .map(|(region, device)| self.device_key(region, device));
        let query = v1::RepetitionQuery {
            topic: topic.as_str().to_owned(),
            device: key.unwrap_or_default().into_owned(),
        };
        let asked = self
            .shards
            .ask(shard, &Repetition, query, Respondent::Replica);
        asked.await.unwrap_or_else(|error| {
            tracing::debug!(%topic, %error, "A retained position counts as new");
            v1::RepetitionAnswer::default()
        })
    }
}
