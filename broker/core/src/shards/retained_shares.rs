//! Limits the size of the retained messages of each tenant, so that none fills the memory of all.
//!
//! `publish ─► quota ─► **shares**`. While retained messages of tenants come, the shards count
//! once a second. Between two counts, this node adds the messages that it has accepted.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_auth::{ClusterAccounts, Tenant};
use meridian_base::runtime::{self, join_all};
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1;
use parking_lot::Mutex;

use super::{Question, Respondent, Shard, Shards};
use crate::router::{RoutedMessage, ShardIndex};

/// The memory of a retained message beside its content.
const MESSAGE_BYTES: u64 = 512;
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Up to this age, other messages use the last count while the shards count.
const COUNT_AGE_MAX: Duration = Duration::from_secs(3);
/// Users that are copied while a shard is locked.
const USERS_MAX: usize = 1000;

/// The size of the retained messages of each tenant in one shard.
#[derive(Debug, Clone)]
struct RetainedBytes(Arc<ClusterAccounts>);

impl Question for RetainedBytes {
    const NAME: &'static str = "retained_bytes";
    /// A publisher waits for the answers of all shards.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(900);
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Query = ();
    type Answer = v1::RetainedBytesAnswer;

    async fn answer(&self, _: &Shards, shard: &Shard, (): ()) -> Result<Self::Answer, String> {
        let (mut by_tenant, mut after) = (BTreeMap::new(), String::new());
        loop {
            let users = shard
                .answering_replica()?
                .retained_totals_after(&after, USERS_MAX);
            let is_last = users.len() < USERS_MAX;
            for (user, totals) in users {
                if let Some(tenant) = self.0.tenant_of_publisher(&user) {
                    *by_tenant.entry(tenant.name.to_string()).or_default() +=
                        totals.bytes + totals.messages * MESSAGE_BYTES;
                }
                after = user;
            }
            if is_last {
                return Ok(v1::RetainedBytesAnswer { by_tenant });
            }
            tokio::task::yield_now().await;
        }
    }
}

/// See the module.
#[derive(Debug)]
pub struct RetainedShares {
    bytes_max: u64,
    question: RetainedBytes,
    usage: Mutex<ShareUsage>,
    /// The last answer of each shard. Locked while the shards count.
    answers: tokio::sync::Mutex<BTreeMap<ShardIndex, v1::RetainedBytesAnswer>>,
}

/// Bytes by tenant.
#[derive(Debug, Default)]
struct ShareUsage {
    used: HashMap<Arc<str>, u64>,
    /// The part of `used` that has come since the newest count began.
    added: HashMap<Arc<str>, u64>,
    /// The topics that have added to `added`, each with its tenant and its largest message. A
    /// shard does not show such a message while it is under way.
    added_topics: TopicBytes,
    /// While the shards count, the same for the time before. `used` still has these messages.
    earlier_topics: TopicBytes,
    counted: Option<Instant>,
}

type TopicBytes = HashMap<TopicName, (Arc<str>, u64)>;

impl ShareUsage {
    fn begin_count(&mut self) {
        self.added.clear();
        self.earlier_topics = std::mem::take(&mut self.added_topics);
    }
}

impl RetainedShares {
    /// Gives each tenant `bytes_max`, and lets other nodes ask for the counts of this one.
    #[must_use]
    pub fn new(bytes_max: u64, accounts: &Arc<ClusterAccounts>, shards: &Shards) -> Self {
        let question = RetainedBytes(Arc::clone(accounts));
        shards.questions.register(question.clone());
        RetainedShares {
            bytes_max,
            question,
            usage: Mutex::default(),
            answers: tokio::sync::Mutex::default(),
        }
    }

    /// The tenant for which a message counts.
    pub(super) fn tenant_of(&self, message: &RoutedMessage) -> Option<Arc<Tenant>> {
        let is_kept = message.retain && !message.payload.is_empty();
        let user = message.owner.user.as_ref().filter(|_| is_kept)?;
        self.question.0.tenant_of_publisher(user)
    }

    /// Takes room for a message if the tenant has it. `there` has the user and the size of the
    /// message that it replaces.
    pub(super) fn take(
        &self,
        tenant: &Tenant,
        message: &RoutedMessage,
        there: Option<(String, u64)>,
    ) -> bool {
        let is_own = |user: &str| {
            self.question
                .0
                .tenant_of_publisher(user)
                .is_some_and(|its| its.name == tenant.name)
        };
        let whole_bytes = meridian_shard::message_bytes(&message.to_message()) + MESSAGE_BYTES;
        let stored_bytes = match there {
            Some((user, replaced)) if is_own(&user) => replaced + MESSAGE_BYTES,
            _ => 0,
        };
        let mut usage = self.usage.lock();
        let beyond = |topics: &TopicBytes| match topics.get(&message.topic) {
            Some((name, bytes)) if *name == tenant.name => whole_bytes.saturating_sub(*bytes),
            _ => whole_bytes,
        };
        let bytes = beyond(&usage.added_topics).min(whole_bytes.saturating_sub(stored_bytes));
        if bytes == 0 {
            return true;
        }
        let new_bytes = beyond(&usage.earlier_topics).min(bytes);
        let used = usage.used.entry(Arc::clone(&tenant.name)).or_default();
        let has_room = new_bytes == 0 || *used + new_bytes <= self.bytes_max;
        if has_room {
            *used += new_bytes;
            *usage.added.entry(Arc::clone(&tenant.name)).or_default() += bytes;
            let accepted = (Arc::clone(&tenant.name), whole_bytes);
            usage.added_topics.insert(message.topic.detach(), accepted);
        }
        has_room
    }

    fn is_newer_than(&self, age: Duration) -> bool {
        self.usage
            .lock()
            .counted
            .is_some_and(|counted| runtime::since(counted) < age)
    }

    /// Whether a message can be decided without another count.
    pub(super) fn is_current(&self) -> bool {
        self.is_newer_than(COUNT_INTERVAL)
            || self.answers.try_lock().is_err() && self.is_newer_than(COUNT_AGE_MAX)
    }

    /// Counts again if that is due. A shard that does not answer keeps its last count.
    #[runtime::boxed_future]
    pub(super) async fn update(&self, shards: &Shards) {
        if self.is_current() {
            return;
        }
        let mut answers = self.answers.lock().await;
        if self.is_newer_than(COUNT_INTERVAL) {
            return;
        }
        self.usage.lock().begin_count();
        let mut asked = Vec::new();
        for shard in shards.iter() {
            let answer = shards.ask(shard, &self.question, (), Respondent::Replica);
            asked.push(async move { Some((shard.index, answer.await.ok()?)) });
        }
        let new = join_all(asked).await;
        answers.extend(new.into_iter().flatten());
        answers.retain(|shard, _| !shards.get(*shard).is_removed());
        let mut usage = self.usage.lock();
        (usage.used, usage.counted) = (usage.added.clone(), Some(runtime::now()));
        usage.earlier_topics = HashMap::new();
        for (tenant, bytes) in answers.values().flat_map(|answer| &answer.by_tenant) {
            *usage.used.entry(tenant.as_str().into()).or_default() += bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_auth::{AccountChanges, TenantRecord};
    use meridian_shard::log;

    use super::*;

    #[test]
    fn messages_to_one_new_topic_take_the_room_of_the_largest_one() {
        let accounts = Arc::new(ClusterAccounts::default());
        accounts.replace(AccountChanges {
            tenants: vec![("acme".into(), TenantRecord::default())],
            ..Default::default()
        });
        let shares = RetainedShares {
            bytes_max: 3 * MESSAGE_BYTES,
            question: RetainedBytes(accounts),
            usage: Mutex::default(),
            answers: tokio::sync::Mutex::default(),
        };
        let take = |(topic, payload_bytes): (&str, usize)| {
            let message = log::Message {
                topic: topic.to_owned(),
                payload: vec![b'x'; payload_bytes].into(),
                retain: true,
                publisher_user: "ann@acme".to_owned(),
                ..Default::default()
            };
            let message = RoutedMessage::from_message(&message).unwrap();
            shares.take(&shares.tenant_of(&message).unwrap(), &message, None)
        };
        assert_eq!([("a", 500), ("a", 900), ("a", 1)].map(take), [true; 3]);
        assert_eq!([("a", 1100), ("b", 1)].map(take), [false; 2]);
        shares.usage.lock().begin_count();
        assert_eq!([("a", 900), ("a", 1100)].map(take), [true, false]);
    }
}
