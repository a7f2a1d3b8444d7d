//! Finds the persistent sessions that would get a message now.
//!
//! A node with a replica of the topic's shard knows all of them: the sessions of that shard, and
//! those of other shards that subscribe outside their own.

use std::sync::Arc;

use meridian_proto::cluster::v1;
use meridian_shard::{Offset, log};

use super::dispatch::Dispatch;
use crate::router::RoutedMessage;
use crate::session::{Audience, MessageSource};
use crate::shards::{Question, Respondent, Shard, Shards, Unanswered};

pub(super) struct SubscribersQuestion(pub(super) Arc<Dispatch>);

impl Question for SubscribersQuestion {
    const NAME: &'static str = "queued_subscribers";
    type Query = log::Message;
    type Answer = v1::QueuedSubscribers;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let message = RoutedMessage::from_message(&query).ok_or("the message is invalid")?;
        Ok(known_subscribers(&self.0, shard, &message))
    }
}

fn known_subscribers(
    dispatch: &Dispatch,
    shard: &Shard,
    message: &RoutedMessage,
) -> v1::QueuedSubscribers {
    // Leaves out a subscription that is not in place in the shard yet.
    let source = MessageSource::Event {
        shard: shard.index,
        offset: Offset(u64::MAX),
    };
    let (subscriptions, mut sessions) = (&dispatch.subscriptions, Vec::new());
    subscriptions.recipients(message, source, Audience::Queued, |to| {
        sessions.push(to.session)
    });
    let sessions = sessions.iter().map(|session| v1::QueuedSubscriber {
        client_id: session.client_id.to_string(),
        user: session.owner.get().map(ToString::to_string),
        filters: session
            .filters
            .lock()
            .iter()
            .map(ToString::to_string)
            .collect(),
    });
    v1::QueuedSubscribers {
        sessions: sessions.collect(),
        is_wanted: subscriptions.wants_queued(message),
    }
}

/// See the module.
///
/// # Errors
/// [`Unanswered`].
pub async fn queued_subscribers(
    shards: &Shards,
    dispatch: &Arc<Dispatch>,
    message: &RoutedMessage,
) -> Result<v1::QueuedSubscribers, Unanswered> {
    let shard = shards.get(shards.map().of_topic(&message.topic));
    if shard.has_replica() || !shards.may_have_sessions(shard) {
        return Ok(known_subscribers(dispatch, shard, message));
    }
    let question = SubscribersQuestion(Arc::clone(dispatch));
    shards
        .ask(shard, &question, message.to_message(), Respondent::Replica)
        .await
}
