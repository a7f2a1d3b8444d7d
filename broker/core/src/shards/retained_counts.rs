//! The retained messages of each user in the shards of which this node has no replica.
//!
//! `a replica of each shard ─► **counts** ─► quota`. A shard names only its largest users, and a
//! bound for all others. So the counts are upper bounds, and their size does not grow with users.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_mqtt::text::Text;
use meridian_proto::cluster::v1;

use super::{Question, Shard, Shards};
use crate::router::{ShardIndex, topic};

/// Number of users that a shard names.
pub(super) const LARGEST_USERS: u32 = 100;

/// The retained messages of users in one shard.
pub(crate) struct RetainedUsage;

impl Question for RetainedUsage {
    const NAME: &'static str = "retained_usage";
    /// Publishers to all shards wait for the answer of each one.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(900);
    const TIMEOUT: Duration = Duration::from_secs(1);
    type Query = v1::RetainedUsageQuery;
    type Answer = v1::RetainedUsageAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let state = shard.answering_replica()?;
        let there = topic(&query.topic).and_then(|topic| state.retained_message(&topic));
        let (largest, others_max) = match query.largest.min(LARGEST_USERS) {
            0 => Default::default(),
            count => largest(state.retained_counts().collect(), count as usize),
        };
        Ok(v1::RetainedUsageAnswer {
            of_user: state.retained_count_of(&query.user) as u64,
            topic_user: there.map(|there| there.publisher_user.clone()),
            topic_bytes: there.map_or(0, |there| there.payload.len() as u64),
            topic_message_bytes: there.map_or(0, meridian_shard::message_bytes),
            largest,
            others_max,
        })
    }
}

/// The `count` users with the most messages, and the most messages of any other user.
fn largest(mut users: Vec<(&str, usize)>, count: usize) -> (BTreeMap<String, u64>, u64) {
    let mut others_max = 0;
    if users.len() > count {
        let (_, next, _) =
            users.select_nth_unstable_by_key(count, |user| (Reverse(user.1), user.0));
        others_max = next.1 as u64;
        users.truncate(count);
    }
    let owned = |(user, messages): (&str, usize)| (user.to_owned(), messages as u64);
    (users.into_iter().map(owned).collect(), others_max)
}

/// The last answers of the shards, and the messages of this node that they may lack.
#[derive(Debug, Default)]
pub(super) struct RemoteCounts {
    shards: BTreeMap<ShardIndex, v1::RetainedUsageAnswer>,
    /// When the last count has ended.
    counted: Option<Instant>,
    /// By user: the messages that have ended their way since the newest count began.
    added: HashMap<Text, u64>,
    /// Those before, until this count has ended.
    added_before: HashMap<Text, u64>,
}

impl RemoteCounts {
    /// Whether a count has ended within the time `age`.
    pub(super) fn are_newer_than(&self, age: Duration) -> bool {
        (self.counted).is_some_and(|counted| runtime::since(counted) < age)
    }

    /// An upper bound of the messages of `user` in `shard`; `None` if the shard has never answered.
    pub(super) fn at_most(&self, shard: ShardIndex, user: &str) -> Option<u64> {
        let counts = self.shards.get(&shard)?;
        Some(*counts.largest.get(user).unwrap_or(&counts.others_max))
    }

    /// The messages of `user` that [`RemoteCounts::at_most`] may lack.
    pub(super) fn added_by(&self, user: &Text) -> u64 {
        let added = [&self.added, &self.added_before].into_iter();
        added.filter_map(|added| added.get(user)).sum()
    }

    /// Notes that a message of `user` may have been added.
    pub(super) fn add(&mut self, user: Text) {
        *self.added.entry(user).or_default() += 1;
    }

    pub(super) fn begin_count(&mut self) {
        for (user, added) in std::mem::take(&mut self.added) {
            *self.added_before.entry(user).or_default() += added;
        }
    }

    /// Takes the answers of the shards. One that has not answered keeps its last counts, like a
    /// replica without a leader.
    pub(super) fn end_count(&mut self, answers: Vec<(ShardIndex, v1::RetainedUsageAnswer)>) {
        self.shards.extend(answers);
        self.added_before = HashMap::new();
        self.counted = Some(runtime::now());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_user_has_more_messages_than_the_counts_say() {
        let users = vec![("a", 3), ("b", 9), ("c", 1), ("d", 4)];
        let (largest, others_max) = largest(users, 2);
        let answer = v1::RetainedUsageAnswer {
            largest,
            others_max,
            ..Default::default()
        };
        let (mut counts, shard) = (RemoteCounts::default(), ShardIndex(5));
        assert_eq!(counts.at_most(shard, "a"), None);
        counts.end_count(vec![(shard, answer)]);
        let bounds = ["a", "b", "c", "d"].map(|user| counts.at_most(shard, user));
        assert_eq!(bounds, [3, 9, 3, 4].map(Some));
    }

    #[test]
    fn a_message_counts_until_a_count_that_began_after_it_has_ended() {
        let (mut counts, user) = (RemoteCounts::default(), Text::from_static("a"));
        counts.add(user.clone());
        counts.begin_count();
        counts.add(user.clone());
        assert_eq!(counts.added_by(&user), 2);
        counts.end_count(Vec::new());
        assert_eq!(counts.added_by(&user), 1);
    }
}
