//! Reads the state of a shard: on this node if it has a replica, or else on another one.
//!
//! `read ─► **question** ─► a replica ─► answer`. Each kind of query has one function that
//! answers it, so a light node gives the answers of a full one. The asking node has checked the
//! caller, and its query names the regions that the caller sees.

use std::marker::PhantomData;
use std::sync::{Arc, Weak};
use std::time::Duration;

use meridian_auth::VisibleRegions;
use meridian_base::runtime::{self, try_join_all};
use meridian_core::shards::{Question, Respondent, Shard, Shards};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_shard::Offset;
use prost::Message;

pub use crate::failure::{AnswerError, QueryFailure};
use crate::gaps::readable_shards;
use crate::region_moves::MoveWatch;

/// Devices in one answer. A longer list continues with another question.
pub const ANSWER_DEVICES_MAX: usize = 2000;
/// The [`ShardQuery::TIMEOUT`] of a query that reads much of a shard.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(20);
/// Maximum wait of a replica for the changes that the asking node has shown.
const APPLY_TIMEOUT: Duration = Duration::from_millis(800);
/// For so long after the timeout of the first node, further ones are asked.
const RETRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval between two looks at the outlines.
const OUTLINE_INTERVAL: Duration = Duration::from_millis(20);
/// Interval between two looks at a replica that lags. Its changes come from two Raft groups.
const APPLY_INTERVAL: Duration = Duration::from_millis(1);

/// A read of one shard. Each node must [`register`] it.
pub(crate) trait ShardQuery: Message + Default + 'static {
    /// See [`Question::NAME`].
    const NAME: &'static str;
    /// Maximum wait for one node.
    const TIMEOUT: Duration = Duration::from_secs(2);

    type Answer: Message + Default + 'static;

    /// Answers from the replica of this node.
    fn answer(
        &self,
        node: &Node,
        shard: &Shard,
    ) -> impl Future<Output = Result<Self::Answer, AnswerError>> + Send;
}

/// Lets this node answer the queries of this kind that other nodes send.
pub(crate) fn register<Q: ShardQuery>(node: &Arc<Node>) {
    let question = AskApi::<Q>(Arc::downgrade(node), PhantomData);
    node.shards.questions.register(question);
}

/// Asks one shard. The answer includes all entries that earlier answers to this node have shown.
pub(crate) async fn ask<Q: ShardQuery>(
    node: &Node,
    shard: &Shard,
    query: &Q,
) -> Result<Q::Answer, QueryFailure> {
    let attempt = || async {
        if !shard.has_replica() {
            return Box::pin(ask_source(node, shard, query)).await.map(Ok);
        }
        match ask_own_replica(node, shard, query).await {
            // Another replica has the days of the history that this one has yet to copy.
            Err(AnswerError::Replacing) if !shard.lacking_days().is_empty() => {
                Box::pin(ask_source(node, shard, query)).await.map(Ok)
            }
            // The next attempt asks another node.
            Err(error) if !shard.has_replica() => Err(error.to_string()),
            answer => Ok(answer.map_err(QueryFailure::Here)),
        }
    };
    let answer = shard.retry_read(Q::TIMEOUT + RETRY_TIMEOUT, attempt).await;
    answer.map_err(|error| unanswered(&error))?
}

/// Asks all shards. The answers are in the order of the shard map.
pub(crate) async fn ask_all<'a, Q: ShardQuery>(
    node: &'a Node,
    query: &'a Q,
) -> Result<Vec<(&'a Shard, Q::Answer)>, QueryFailure> {
    read_all(node, |shard| ask(node, shard, query)).await
}

/// [`read_each`] for all shards, as far as the rule for [gaps](crate::gaps) needs them. Reads
/// again if a region has moved meanwhile.
pub(crate) async fn read_all<'a, T: Send, F: Future<Output = Result<T, QueryFailure>> + Send>(
    node: &'a Node,
    read: impl Fn(&'a Shard) -> F + Sync,
) -> Result<Vec<(&'a Shard, T)>, QueryFailure> {
    let mut moves = MoveWatch::begin(node);
    loop {
        let found = read_each(readable_shards(node)?, &read).await?;
        if moves.accepts_read(node).await? {
            return Ok(found);
        }
    }
}

/// Calls `read` for each shard: for one replica of this node after the other, and then for all
/// other shards at once. The results are in the order of the shard map.
pub(crate) async fn read_each<'a, T: Send, F: Future<Output = Result<T, QueryFailure>> + Send>(
    shards: Vec<&'a Shard>,
    read: impl Fn(&'a Shard) -> F,
) -> Result<Vec<(&'a Shard, T)>, QueryFailure> {
    let (mut found, mut others, mut asked) = (Vec::new(), Vec::new(), Vec::new());
    for shard in shards {
        if shard.has_replica() {
            found.push((shard, read(shard).await?));
        } else {
            others.push(shard);
            asked.push(read(shard));
        }
    }
    let answers = try_join_all(asked).await?;
    found.extend(others.into_iter().zip(answers));
    found.sort_by_key(|(shard, _)| shard.index.at());
    Ok(found)
}

/// The offset of the next event of a shard. Later answers include all earlier events.
pub(crate) async fn end_of_events(node: &Node, shard: &Shard) -> Result<Offset, QueryFailure> {
    let end = node.shards.end_of_events(shard).await;
    end.map_err(|error| unanswered(&error))
}

/// The failure for the caller. Only the log of this node gets the name of the shard.
pub(crate) fn unanswered(error: &dyn std::fmt::Display) -> QueryFailure {
    tracing::info!(%error, "Could not read a shard for the API");
    QueryFailure::Unanswered
}

/// Waits until this node has a replica or the outline of each shard that is not down.
pub(crate) async fn wait_for_outlines(node: &Node) -> Result<(), QueryFailure> {
    let are_known = || {
        node.shards
            .iter()
            .all(|shard| shard.is_known() || shard.is_down())
    };
    let known = runtime::poll_until(runtime::now() + RETRY_TIMEOUT, OUTLINE_INTERVAL, are_known);
    known.await.then_some(()).ok_or(QueryFailure::Unanswered)
}

async fn ask_own_replica<Q: ShardQuery>(
    node: &Node,
    shard: &Shard,
    query: &Q,
) -> Result<Q::Answer, AnswerError> {
    // A replica that is new here may be older than the answers of its former source.
    let (may_be_new, shown) = (shard.remote.report().is_some(), shard.acknowledged_index());
    if may_be_new && !shard.has_applied(shown, APPLY_TIMEOUT).await {
        return Err(AnswerError::Lagging);
    }
    answer_here(node, shard, query).await
}

async fn answer_here<Q: ShardQuery>(
    node: &Node,
    shard: &Shard,
    query: &Q,
) -> Result<Q::Answer, AnswerError> {
    let replica = shard.watch_replica();
    let answer = query.answer(node, shard).await?;
    // The files of a replica that has gone meanwhile look empty.
    match shard.has_replica() && matches!(replica.has_changed(), Ok(false)) {
        true => Ok(answer),
        false => Err(AnswerError::Moving),
    }
}

/// An error is in words, as [`Shard::ask_node`] gives it and [`Shard::retry_read`] takes it.
async fn ask_source<Q: ShardQuery>(
    node: &Node,
    shard: &Shard,
    query: &Q,
) -> Result<Q::Answer, String> {
    let source = shard.source().ok_or("no leader is known")?;
    let fences_revision = shard.outline().fences_revision();
    let query = v1::ApiQuery {
        query: query.encode_to_vec().into(),
        next_offset: shard.tail.head().0,
        fences_revision,
        meta_index: meta_index(node),
    };
    let asked = shard.ask_node::<AskApi<Q>>(source, &query, Respondent::Replica);
    let answered = asked.await?;
    shard.acknowledge(answered.applied_index);
    Q::Answer::decode(answered.answer).map_err(|error| error.to_string())
}

fn meta_index(node: &Node) -> u64 {
    node.cluster.meta.group().status().applied_index
}

/// A [`ShardQuery`] between two nodes.
struct AskApi<Q>(Weak<Node>, PhantomData<fn() -> Q>);

impl<Q: ShardQuery> Question for AskApi<Q> {
    const NAME: &'static str = Q::NAME;
    const ATTEMPT_TIMEOUT: Duration = Q::TIMEOUT;
    type Query = v1::ApiQuery;
    type Answer = v1::ApiAnswer;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        asked: v1::ApiQuery,
    ) -> Result<v1::ApiAnswer, String> {
        let answer = self.answer_other(shard, asked).await;
        answer.map_err(|error| error.to_string())
    }
}

impl<Q: ShardQuery> AskApi<Q> {
    async fn answer_other(
        &self,
        shard: &Shard,
        asked: v1::ApiQuery,
    ) -> Result<v1::ApiAnswer, AnswerError> {
        let node = self.0.upgrade().ok_or(AnswerError::Stopping)?;
        let is_decided = || !matches!(has_changes(&node, shard, &asked), Ok(false));
        runtime::poll_until(runtime::now() + APPLY_TIMEOUT, APPLY_INTERVAL, is_decided).await;
        if !has_changes(&node, shard, &asked)? {
            return Err(AnswerError::Lagging);
        }
        let query = Q::decode(asked.query)?;
        let answer = answer_here(&node, shard, &query).await?;
        Ok(v1::ApiAnswer {
            answer: answer.encode_to_vec().into(),
            applied_index: shard.newest_shown_index(),
        })
    }
}

/// Whether this node has the changes that the clients of the asking node may have seen.
fn has_changes(node: &Node, shard: &Shard, asked: &v1::ApiQuery) -> Result<bool, AnswerError> {
    let has_meta = meta_index(node) >= asked.meta_index;
    let state = shard.replica().ok_or(AnswerError::NoReplica)?;
    Ok(has_meta
        && state.next_offset().0 >= asked.next_offset
        && state.fences().revision >= asked.fences_revision)
}

/// The regions of a caller, for a query.
pub(crate) fn caller_regions(regions: &VisibleRegions) -> Option<v1::CallerRegions> {
    Some(v1::CallerRegions {
        has_all: regions.names().is_none(),
        names: regions.names().into_iter().flatten().cloned().collect(),
    })
}

/// Whether the caller of a query sees `region`. A query without regions finds nothing.
pub(crate) fn sees(regions: Option<&v1::CallerRegions>, region: &str) -> bool {
    regions.is_some_and(|regions| {
        let place = (regions.names).binary_search_by(|name| name.as_str().cmp(region));
        regions.has_all || place.is_ok()
    })
}

/// A number of results from a query or an answer.
pub(crate) fn count_of(count: u64) -> usize {
    usize::try_from(count).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_sees_the_regions_of_its_caller_and_no_others() {
        let only = |names: &[&str]| VisibleRegions::only(names.iter().map(ToString::to_string));
        let all = VisibleRegions::default();
        for regions in [all, only(&[]), only(&["tku", "acme:hel", "hel"])] {
            let asked = caller_regions(&regions);
            for region in ["hel", "tku", "acme:hel", "acme", "*", ""] {
                assert_eq!(sees(asked.as_ref(), region), regions.has(region));
            }
        }
        assert!(!sees(None, "hel"));
        assert!(!sees(Some(&v1::CallerRegions::default()), "hel"));
    }
}
