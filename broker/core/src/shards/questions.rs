//! Questions about a shard. The replica of this node answers them, or else one of another node.
//!
//! `caller ─► **questions** ─► the local replica, or a source ─► answer`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_base::runtime;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
pub use meridian_proto::cluster::v1::Respondent;
use parking_lot::RwLock;
use prost::Message;

use super::{Shard, Shards};
use crate::call::CallError;

/// Maximum wait of a replica for the entries that a question needs.
const APPLY_TIMEOUT: Duration = Duration::from_millis(800);
/// Pause between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(20);

/// A read of one shard. It may be repeated, and changes nothing. Each node must
/// [register](Questions::register) it at its start.
pub trait Question: Send + Sync + 'static {
    /// The name in requests. Nodes of neighbouring releases must agree on its meaning.
    const NAME: &'static str;
    /// Maximum wait for one node.
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);
    /// No further attempt begins after this time.
    const TIMEOUT: Duration = Duration::from_secs(3);
    /// Whether a replica that is aside answers, too. `answer` must then check how new it is.
    const INCLUDES_ASIDE: bool = false;

    type Query: Message + Default + Clone + 'static;
    type Answer: Message + Default + 'static;

    /// Answers from the replica of this node. An error is in words, and another node is asked.
    fn answer(
        &self,
        shards: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> impl Future<Output = Result<Self::Answer, String>> + Send;
}

/// No replica has answered a question.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("no replica of the shard {shard} has answered ({reason}): try again")]
pub struct Unanswered {
    pub shard: String,
    /// Why the last attempt has failed.
    pub reason: String,
}

/// A [`Question`] with its query and its answer as bytes.
trait EncodedQuestion: Send + Sync {
    fn includes_aside(&self) -> bool;

    fn answer_encoded<'a>(
        &'a self,
        shards: &'a Shards,
        shard: &'a Shard,
        query: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, String>>;
}

impl<Q: Question> EncodedQuestion for Q {
    fn includes_aside(&self) -> bool {
        Q::INCLUDES_ASIDE
    }

    fn answer_encoded<'a>(
        &'a self,
        shards: &'a Shards,
        shard: &'a Shard,
        query: Bytes,
    ) -> BoxFuture<'a, Result<Bytes, String>> {
        async move {
            let query = Q::Query::decode(query).map_err(|error| error.to_string())?;
            let answer = self.answer(shards, shard, query).await?;
            Ok(answer.encode_to_vec().into())
        }
        .boxed()
    }
}

/// The questions that this node answers for other nodes.
#[derive(Default)]
pub struct Questions(RwLock<BTreeMap<&'static str, Arc<dyn EncodedQuestion>>>);

impl Questions {
    /// Answers `question` from now on. It must not own the shards, which would never be dropped.
    pub fn register<Q: Question>(&self, question: Q) {
        self.0.write().insert(Q::NAME, Arc::new(question));
    }
}

impl Shards {
    /// Asks a replica of `shard`: that of this node, if it has one that may answer.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn ask<Q: Question>(
        &self,
        shard: &Shard,
        question: &Q,
        query: Q::Query,
        respondent: Respondent,
    ) -> Result<Q::Answer, Unanswered> {
        let attempt = || async {
            if respondent != Respondent::Replica && shard.is_down() {
                return Err("it has no majority".to_owned());
            }
            let is_here = match respondent {
                Respondent::Leader => shard.leader.is_here(),
                _ => shard.has_replica(),
            };
            let node = match respondent {
                _ if is_here => None,
                Respondent::Leader => shard.leader.node(),
                _ => shard.remote.source(),
            };
            match node {
                Some(node) => shard.ask_node::<Q>(node, &query, respondent).await,
                None if is_here => match shard.may_answer(respondent, 0).await {
                    Ok(()) => question.answer(self, shard, query.clone()).await,
                    Err(reason) => Err(reason),
                },
                None => Err("no leader is known".to_owned()),
            }
        };
        shard.retry_read(Q::TIMEOUT, attempt).await
    }

    /// Answers the question of another node.
    ///
    /// # Errors
    /// The reason for a refusal, in words.
    pub async fn answer(&self, ask: v1::Ask) -> Result<Bytes, String> {
        let shard = self.named(&ask.shard);
        let shard = shard.ok_or("this node does not have the shard")?;
        let question = self.questions.0.read().get(&*ask.question).cloned();
        let question = question.ok_or("this node does not answer the question")?;
        if !question.includes_aside() {
            shard.may_answer(ask.respondent(), ask.at_least).await?;
        }
        question.answer_encoded(self, shard, ask.query).await
    }
}

impl Shard {
    /// Repeats an attempt to read this shard until it succeeds, `timeout` has passed, or the shard
    /// is removed or down. An attempt returns a failure that must not be repeated inside its `Ok`.
    ///
    /// # Errors
    /// [`Unanswered`], with the error of the last attempt.
    pub async fn retry_read<T, F: Future<Output = Result<T, String>>>(
        &self,
        timeout: Duration,
        mut attempt: impl FnMut() -> F,
    ) -> Result<T, Unanswered> {
        let unless_hopeless = || {
            attempt().map(|result| match result {
                Err(reason) if !self.is_removed() && !self.is_down() => Err(reason),
                last => Ok(last),
            })
        };
        let read =
            runtime::retry_until(runtime::now() + timeout, RETRY_DELAY, unless_hopeless).await;
        let read = read.flatten();
        if read.is_err() && self.is_down() {
            // A caller that asks again at once must not keep its thread busy.
            runtime::sleep(RETRY_DELAY).await;
        }
        read.map_err(|reason| Unanswered {
            shard: self.name.clone(),
            reason,
        })
    }

    /// Asks one other node, once. After a failure, the other sources are preferred.
    ///
    /// # Errors
    /// The reason, in words.
    pub async fn ask_node<Q: Question>(
        &self,
        node: NodeId,
        query: &Q::Query,
        respondent: Respondent,
    ) -> Result<Q::Answer, String> {
        let demands = (respondent, self.acknowledged_index());
        (self.ask_within::<Q>(node, query, demands, Q::ATTEMPT_TIMEOUT)).await
    }

    /// The same with another timeout, for a replica that has applied the entry `at_least`.
    pub async fn ask_within<Q: Question>(
        &self,
        node: NodeId,
        query: &Q::Query,
        demands: (Respondent, u64),
        timeout: Duration,
    ) -> Result<Q::Answer, String> {
        let answer = self.call_with::<Q>(node, query, demands, timeout).await;
        answer.map_err(|error| format!("node {node}: {error}"))
    }

    /// The same for a caller that must tell a refusal from silence.
    pub(super) async fn call_with<Q: Question>(
        &self,
        node: NodeId,
        query: &Q::Query,
        (respondent, at_least): (Respondent, u64),
        timeout: Duration,
    ) -> Result<Q::Answer, CallError> {
        let ask = v1::Ask {
            shard: self.name.clone(),
            question: Q::NAME.to_owned(),
            query: query.encode_to_vec().into(),
            respondent: respondent.into(),
            at_least,
        };
        let decode = |answer| Q::Answer::decode(answer).map_err(|_| CallError::Unexpected);
        let answer = self
            .send_question(node, ask, timeout)
            .await
            .and_then(decode);
        answer.inspect_err(|_| self.remote.avoid(node))
    }

    #[runtime::boxed_future]
    async fn send_question(
        &self,
        node: NodeId,
        ask: v1::Ask,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let question = ask.question.clone();
        metrics::counter!("meridian_shard_questions_total", "question" => question).increment(1);
        self.leader.call(node, ask, timeout).await
    }

    /// Waits until the replica of this node is as new as a question needs it.
    #[runtime::boxed_future]
    async fn may_answer(&self, respondent: Respondent, at_least: u64) -> Result<(), String> {
        if !self.has_replica() {
            return Err("it has no replica of the shard".to_owned());
        }
        let is_new_enough = match respondent {
            Respondent::Leader if !self.leading.leads() => {
                return Err("it is not the leader of the shard".to_owned());
            }
            Respondent::Replica => self.has_applied(at_least, APPLY_TIMEOUT).await,
            Respondent::CurrentReplica | Respondent::Leader => {
                self.leader.catch_up(&self.leading).await
            }
        };
        let lags = || "its replica lags, or has no leader".to_owned();
        is_new_enough.then_some(()).ok_or_else(lags)
    }
}
