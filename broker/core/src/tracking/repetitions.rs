//! Recognises retained positions that another broker sends again when its bridge connects.
//!
//! `retained message ─► **repetitions** ─► judge, or only the log`.
//! A repetition is retained and delivered like any message, but says nothing about its device.

use std::collections::HashMap;
use std::hash::BuildHasher as _;
use std::time::{Duration, Instant};

use meridian_auth::ClusterAccounts;
use meridian_base::runtime;
use meridian_geo_engine::{Fix, FixError, Residence};
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1;

use super::Tracking;
use crate::agreed::LogVersion;
use crate::router::{RoutedMessage, topic};
use crate::shards::{Question, Respondent, Shard, Shards};

/// Limit of [`RetainedTopics`]. Each message of a further topic counts as its first one.
const TOPICS_MAX: usize = 100_000;
/// A broker may repeat a topic several times for so long. mosquitto does it twice after a restart.
const REPETITION_WINDOW: Duration = Duration::from_secs(30);
/// The connection handles no other message while it waits for the answer of another node.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(300);

/// The topics of positions to which one connection has sent retained messages, as hashes. Each has
/// the time of its first such message, and the hash of the last payload.
#[derive(Debug, Default)]
pub struct RetainedTopics(HashMap<u64, (Instant, u64)>);

impl RetainedTopics {
    /// Notes a retained message. Returns whether a broker may be repeating it. Equal messages later
    /// in a connection come from a device that stands still.
    pub fn may_repeat(&mut self, topic: &TopicName, payload: &[u8]) -> bool {
        let hasher = self.0.hasher();
        let (topic, payload) = (hasher.hash_one(topic.as_str()), hasher.hash_one(payload));
        if let Some((first_at, last)) = self.0.get_mut(&topic) {
            return std::mem::replace(last, payload) == payload
                && runtime::since(*first_at) < REPETITION_WINDOW;
        }
        if self.0.len() < TOPICS_MAX {
            self.0.insert(topic, (runtime::now(), payload));
        }
        true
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

    /// Whether a message that [may repeat](RetainedTopics::may_repeat) equals the one that is
    /// retained here. `resend`: the message has the DUP flag.
    pub async fn is_repetition(
        &self,
        message: &RoutedMessage,
        resend: bool,
        accounts: &ClusterAccounts,
    ) -> bool {
        let may_repeat = match self.geo.input(&message.topic) {
            Some((_, device)) => !is_from_device(message, device, accounts),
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
        let Ok(answer) = runtime::timeout(ANSWER_TIMEOUT, asked).await else {
            tracing::debug!(%topic, "A retained position counts as new: its shard is silent");
            return v1::RepetitionAnswer::default();
        };
        answer.unwrap_or_else(|error| {
            tracing::debug!(%topic, %error, "A retained position counts as new");
            v1::RepetitionAnswer::default()
        })
    }
}

/// Whether the client id or the user of the publisher, without its tenant, is the device.
fn is_from_device(message: &RoutedMessage, device: &str, accounts: &ClusterAccounts) -> bool {
    let client_id = message.publisher.as_str();
    let Some(user) = &message.owner.user else {
        return client_id == device;
    };
    let user = user.as_str();
    [client_id, user].contains(&device)
        || accounts.tenant_of_user(user).is_some_and(|tenant| {
            [tenant.short_id(client_id), tenant.short_user(user)].contains(&device)
        })
}
