//! Limits the number of retained messages for each user, and for all unauthenticated clients
//! together. Accepts no additional data while memory is short.
//!
//! `publish ─► **quota** ─► log`.
//!
//! Messages are counted over all shards: those that this node has applied, and those that it has in
//! flight. For a moment, a message counts as both. A client that does not wait for its answers may
//! therefore be refused slightly early, but never exceeds the limit through this node. Messages in
//! flight from other nodes are not known here.
//!
//! The messages that one user has in flight to one topic count as one.
//!
//! For shards without a replica here, upper bounds count that are about a second old. They suffice
//! to accept a message. Before one is refused, the shards are asked for their exact numbers.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::memory::Memory;
use meridian_base::runtime::{self, join_all};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicName;
use meridian_proto::cluster::v1;
use meridian_shard::message_bytes;
use parking_lot::Mutex;

use super::retained_counts::{LARGEST_USERS, RemoteCounts, RetainedUsage};
use super::retained_places::RetainedPlaces;
use super::{Respondent, RetainedShares, Shard, Shards, Unanswered};
use crate::router::{RoutedMessage, ShardIndex};
use crate::session::PerUser;

/// Age of the bounds at which the next message lets the shards count again.
const COUNT_INTERVAL: Duration = Duration::from_secs(1);
/// Up to this age, other messages use the bounds while the shards count.
const COUNT_AGE_MAX: Duration = Duration::from_secs(3);

/// Limits the retained messages of each user.
#[derive(Debug)]
pub struct RetainedQuota {
    per_user_max: PerUser,
    shares: RetainedShares,
    memory: Arc<Memory>,
    usage: Arc<Mutex<QuotaUsage>>,
    /// Held while the shards count.
    counting: tokio::sync::Mutex<()>,
}

/// The messages that the replicas of this node do not show.
#[derive(Debug, Default)]
struct QuotaUsage {
    under_way: RetainedPlaces,
    remote: RemoteCounts,
}

/// The user or its tenant has reached a limit, or memory is short.
#[derive(Debug, PartialEq, Eq)]
pub struct OverQuota;

/// The room for a message, if it needs any and the user has it.
pub type Reservation = Result<Option<Box<Reserved>>, OverQuota>;

/// Reserved room for one message, until the message is applied or certainly never will be.
#[derive(Debug)]
pub struct Reserved {
    user: Text,
    topic: TopicName,
    usage: Arc<Mutex<QuotaUsage>>,
}

impl RetainedQuota {
    /// Creates the quota. `per_user_max` has the limits of the users.
    #[must_use]
    pub fn new(per_user_max: PerUser, shares: RetainedShares, memory: Arc<Memory>) -> Self {
        RetainedQuota {
            per_user_max,
            shares,
            memory,
            usage: Arc::default(),
            counting: tokio::sync::Mutex::new(()),
        }
    }

    /// Reserves room for `message`, if it needs any. It needs none if it is not retained, if it
    /// clears the topic, or if it replaces a message of the same user. `None` if other nodes must
    /// be asked: see [`RetainedQuota::reserve`].
    pub fn try_reserve(&self, message: &RoutedMessage, shards: &Shards) -> Option<Reservation> {
        let Some(tenant) = self.shares.tenant_of(message) else {
            return self.try_for_user(message, shards);
        };
        if !self.shares.is_current() {
            return None;
        }
        let Ok(room) = self.try_for_user(message, shards)? else {
            return Some(Err(OverQuota));
        };
        let there = home_of(message, shards).replica().map(|state| {
            let there = state.retained_message(&message.topic)?;
            Some((there.publisher_user.clone(), message_bytes(there)))
        });
        let is_certain = there.is_some();
        match self.shares.take(&tenant, message, there.flatten()) {
            true => Some(Ok(room)),
            false => is_certain.then_some(Err(OverQuota)),
        }
    }

    fn try_for_user(&self, message: &RoutedMessage, shards: &Shards) -> Option<Reservation> {
        if !message.retain || message.payload.is_empty() {
            return Some(Ok(None));
        }
        let (is_short, max) = (self.memory.is_short(), self.max_of(message));
        if !is_short && max.is_none() {
            return Some(Ok(None));
        }
        let by_topic = || {
            home_of(message, shards).replica().map(|state| {
                let there = state.retained_message(&message.topic);
                let there = there.map(|there| (&*there.publisher_user, there.payload.len() as u64));
                decide_by_topic(message, there, is_short)
            })
        };
        match by_topic() {
            Some(Some(decided)) => return Some(decided),
            None if is_short => return None,
            Some(None) | None => {}
        }
        let Some(max) = max else {
            return Some(Ok(None));
        };
        let reservation = self.reserve_by_bounds(message, max, shards)?;
        // The count may include a message to this topic that was applied meanwhile.
        Some(reservation.or_else(|over| by_topic().flatten().unwrap_or(Err(over))))
    }

    fn reserve_by_bounds(
        &self,
        message: &RoutedMessage,
        max: u64,
        shards: &Shards,
    ) -> Option<Reservation> {
        let (user, topic) = (user_of(message), &message.topic);
        // Locked while the messages are counted, so that two concurrent callers do not both get the
        // last place.
        let mut usage = self.usage.lock();
        if usage.under_way.is_granted(&user, topic) {
            return Some(Ok(Some(self.take_room(&mut usage, message, false))));
        }
        let mut count = usage.under_way.others(&user, topic);
        let mut is_remote = false;
        for shard in shards.iter() {
            count += match shard.replica() {
                Some(state) => state.retained_count_of(&user) as u64,
                None => {
                    is_remote = true;
                    usage.remote.at_most(shard.index, &user)?
                }
            };
        }
        if is_remote {
            let age_max = match self.counting.try_lock() {
                Ok(_idle) => COUNT_INTERVAL,
                Err(_) => COUNT_AGE_MAX,
            };
            if !usage.remote.are_newer_than(age_max) || count + usage.remote.added_by(&user) >= max
            {
                return None;
            }
        } else if count >= max {
            return Some(Err(OverQuota));
        }
        let room = self.take_room(&mut usage, message, is_remote);
        usage.under_way.grant(&user, topic);
        Some(Ok(Some(room)))
    }

    /// Does the same as [`RetainedQuota::try_reserve`], and asks other nodes if it must.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn reserve(
        &self,
        message: &RoutedMessage,
        shards: &Shards,
    ) -> Result<Reservation, Unanswered> {
        match self.try_reserve(message, shards) {
            Some(reservation) => Ok(reservation),
            None => self.reserve_by_questions(message, shards).await,
        }
    }

    #[runtime::boxed_future]
    async fn reserve_by_questions(
        &self,
        message: &RoutedMessage,
        shards: &Shards,
    ) -> Result<Reservation, Unanswered> {
        let reservation = self.ask_for_user(message, shards).await?;
        let Some(tenant) = self
            .shares
            .tenant_of(message)
            .filter(|_| reservation.is_ok())
        else {
            return Ok(reservation);
        };
        self.shares.update(shards).await;
        let there = ask_for_topic(message, shards).await?;
        let there = there.topic_user.zip(Some(there.topic_message_bytes));
        Ok(if self.shares.take(&tenant, message, there) {
            reservation
        } else {
            Err(OverQuota)
        })
    }

    async fn ask_for_user(
        &self,
        message: &RoutedMessage,
        shards: &Shards,
    ) -> Result<Reservation, Unanswered> {
        let (user, max) = (user_of(message), self.max_of(message));
        if max.is_some() {
            self.count_again(shards).await;
            if let Some(reservation) = self.try_for_user(message, shards) {
                return Ok(reservation);
            }
        }
        if let Some(decided) = self.decide_by_question(message, shards).await? {
            return Ok(decided);
        }
        let Some(max) = max else {
            return Ok(Ok(None));
        };
        // Taken first: of two concurrent callers, the later one counts the earlier one.
        let (mut count, room) = {
            let mut usage = self.usage.lock();
            let under_way = usage.under_way.others(&user, &message.topic);
            (under_way, self.take_room(&mut usage, message, true))
        };
        let query = v1::RetainedUsageQuery {
            user: user.as_str().to_owned(),
            ..Default::default()
        };
        for (shard, answer) in ask_each(shards, shards.iter().collect(), query).await {
            let last_bound = || self.usage.lock().remote.at_most(shard, &user);
            let of_user = answer.map(|answer| answer.of_user);
            // A limit that is too wide for a while is better than no retained message at all.
            let last_bound = || last_bound().or(shards.get(shard).is_down().then_some(0));
            count += of_user.or_else(|unanswered| last_bound().ok_or(unanswered))?;
        }
        // Another message may have got the place meanwhile, and the count may include its topic.
        let topic = &message.topic;
        if count >= max && !self.usage.lock().under_way.is_granted(&user, topic) {
            drop(room);
            let decided = self.decide_by_question(message, shards).await?;
            return Ok(decided.unwrap_or(Err(OverQuota)));
        }
        self.usage.lock().under_way.grant(&user, topic);
        Ok(Ok(Some(room)))
    }

    /// Asks the shard of the topic for its message: see [`decide_by_topic`].
    async fn decide_by_question(
        &self,
        message: &RoutedMessage,
        shards: &Shards,
    ) -> Result<Option<Reservation>, Unanswered> {
        let there = ask_for_topic(message, shards).await?;
        let there = (there.topic_user.as_deref()).map(|user| (user, there.topic_bytes));
        Ok(decide_by_topic(message, there, self.memory.is_short()))
    }

    /// Renews the bounds, unless another caller has just done so.
    async fn count_again(&self, shards: &Shards) {
        if self.usage.lock().remote.are_newer_than(COUNT_INTERVAL) {
            return;
        }
        let _turn = self.counting.lock().await;
        if self.usage.lock().remote.are_newer_than(COUNT_INTERVAL) {
            return;
        }
        self.usage.lock().remote.begin_count();
        let query = v1::RetainedUsageQuery {
            largest: LARGEST_USERS,
            ..Default::default()
        };
        let remote = shards.iter().filter(|shard| !shard.has_replica()).collect();
        let answers = ask_each(shards, remote, query).await.into_iter();
        let answers = answers.filter_map(|(shard, answer)| Some((shard, answer.ok()?)));
        self.usage.lock().remote.end_count(answers.collect());
    }

    fn max_of(&self, message: &RoutedMessage) -> Option<u64> {
        let user = message.owner.user.as_ref();
        self.per_user_max.max_of(user.map(Text::as_str))
    }

    fn take_room(
        &self,
        usage: &mut QuotaUsage,
        message: &RoutedMessage,
        is_remote: bool,
    ) -> Box<Reserved> {
        let (user, topic) = (user_of(message), message.topic.detach());
        usage.under_way.enter(&user, &topic, is_remote);
        Box::new(Reserved {
            user,
            topic,
            usage: Arc::clone(&self.usage),
        })
    }
}

fn user_of(message: &RoutedMessage) -> Text {
    (message.owner.user.clone()).unwrap_or(Text::from_static(""))
}

fn home_of<'a>(message: &RoutedMessage, shards: &'a Shards) -> &'a Shard {
    shards.get(shards.map().next_of_topic(&message.topic))
}

/// The decision, if the message on the same topic settles it. `there` has the user of that message
/// and the size of its payload. `is_short`: memory is short.
fn decide_by_topic(
    message: &RoutedMessage,
    there: Option<(&str, u64)>,
    is_short: bool,
) -> Option<Reservation> {
    if is_short && there.is_none_or(|(_, bytes)| bytes < message.payload.len() as u64) {
        return Some(Err(OverQuota));
    }
    let own = message.owner.user.as_ref().map_or("", Text::as_str);
    there.filter(|(user, _)| *user == own).map(|_| Ok(None))
}

async fn ask_for_topic(
    message: &RoutedMessage,
    shards: &Shards,
) -> Result<v1::RetainedUsageAnswer, Unanswered> {
    let query = v1::RetainedUsageQuery {
        topic: message.topic.as_str().to_owned(),
        ..Default::default()
    };
    let home = home_of(message, shards);
    shards
        .ask(home, &RetainedUsage, query, Respondent::Replica)
        .await
}

#[runtime::boxed_future]
async fn ask_each(
    shards: &Shards,
    asked: Vec<&Shard>,
    query: v1::RetainedUsageQuery,
) -> Vec<(ShardIndex, Result<v1::RetainedUsageAnswer, Unanswered>)> {
    let mut answers = Vec::with_capacity(asked.len());
    for shard in &asked {
        answers.push(shards.ask(shard, &RetainedUsage, query.clone(), Respondent::Replica));
    }
    let answers = join_all(answers).await;
    asked.iter().map(|shard| shard.index).zip(answers).collect()
}

impl Drop for Reserved {
    fn drop(&mut self) {
        let mut usage = self.usage.lock();
        if usage.under_way.leave(&self.user, &self.topic) {
            usage.remote.add(self.user.clone());
        }
    }
}
