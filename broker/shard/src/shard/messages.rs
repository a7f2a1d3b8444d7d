//! Applies publications: a retained message replaces that of its topic, and each becomes an event.

use super::{ShardState, moved};
use crate::effect::{Effect, Reply};
use crate::log::command::Body;
use crate::log::{self, event};
use crate::message::detach;
use crate::store::Writes;

impl ShardState {
    pub(super) fn publish(
        &mut self,
        publish: log::Publish,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        if let Some(lead) = &publish.lead
            && self.leader_terms.is_outdated(lead, writes)
        {
            return Reply::Stale;
        }
        if publish.once.as_ref().is_some_and(|once| self.holds(once)) {
            return Reply::Duplicate;
        }
        let topic = publish.message.as_ref().map(|message| &message.topic);
        if topic.is_some_and(|topic| self.regions.is_topic_sealed(topic)) {
            return moved(Body::Publish(publish));
        }
        if let Some(once) = &publish.once {
            self.exactly_once_ids.claim(once, writes);
        }
        if let Some(message) = publish.message {
            self.message(message, writes, effects);
        }
        Reply::Done
    }

    pub(super) fn message(
        &mut self,
        mut message: log::Message,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        detach(&mut message);
        if message.retain {
            self.expire_some_retained(writes);
            self.retained
                .put_message(&message, self.events.next, writes);
        }
        self.events
            .append(self.now_ms, event::Body::Message(message), writes, effects);
    }

    /// Appends the message as an event, so that its shared subscriptions choose another member.
    pub(super) fn returned(
        &mut self,
        mut queued: log::QueuedMessage,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) {
        if let Some(message) = &mut queued.message {
            detach(message);
        }
        self.events
            .append(self.now_ms, event::Body::Returned(queued), writes, effects);
    }

    /// Clears a retained message by publishing an empty one, as a client would, so that subscribers
    /// are notified.
    pub(super) fn clear_retained(
        &mut self,
        clear: log::ClearRetained,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let is_selected = |message: &log::Message| {
            message.publisher == clear.publisher
                && message.publisher_user == clear.publisher_user
                && message.received_ms == clear.received_ms
        };
        // If the topic has left, its new shard clears the message.
        let is_here = !self.regions.is_topic_sealed(&clear.topic);
        if is_here
            && self
                .retained
                .of_topic(&clear.topic)
                .is_some_and(is_selected)
        {
            let nothing = log::Message {
                topic: clear.topic,
                retain: true,
                received_ms: self.now_ms,
                ..Default::default()
            };
            self.message(nothing, writes, effects);
        }
        Reply::Done
    }
}
