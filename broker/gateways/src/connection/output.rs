//! Carries out what the session of a connection asks for, and gives it the messages that wait.
//!
//! `input ─► session ─► **output** ─► packets, shards`.

use std::future::poll_fn;
use std::sync::Arc;

use meridian_core::router::ShardMap;
use meridian_mqtt::packet::Publish;
use meridian_mqtt::session::Output;
use meridian_mqtt::topic::TopicName;

use super::publish::{Later, Publishing, submit_by};
use super::scope::count_dropped;
use super::stream::ClientStream;
use super::submission::{ShardSubmission, submit};
use super::{Connection, PendingWork, connect, feed, unsubscribe};

impl<S: ClientStream> Connection<S> {
    /// Carries out all output of the session, and gives it the messages that wait for the client.
    /// Returns whether a publish may have had to wait.
    pub(super) async fn act(&mut self) -> bool {
        let (mut has_waited, mut has_replayed) = (false, false);
        loop {
            if self.conversation.context.take_back {
                Box::pin(self.conversation.take_back()).await;
            }
            while let Some(output) = self.conversation.session.poll_output() {
                let is_publish = matches!(output, Output::Publish { .. });
                if let Some(waiting) = self.carry_out(output) {
                    waiting.await;
                    has_waited |= is_publish;
                }
            }
            self.conversation.count_sent(&self.packets.take_sent());
            let settled = self.conversation.settle();
            submit(&self.conversation.broker, settled).await;
            if self.conversation.ended.is_some() {
                return has_waited;
            }
            let may_send = !self.packets.is_full();
            let Some((mut scope, parts)) = self.conversation.parts() else {
                return has_waited;
            };
            let subscriptions = &mut parts.subscriptions;
            if subscriptions.areas.has_too_many_devices() {
                Box::pin(unsubscribe::end_areas(scope, subscriptions)).await;
                continue;
            }
            let has_pulled = may_send
                && (parts.queue.pull(&mut scope, &mut parts.shared)
                    | subscriptions.areas.send_changes(&mut scope));
            if parts.shared.has_returned() {
                for seq in Box::pin(parts.shared.give_back(&mut scope)).await {
                    parts.queue.remove(seq);
                }
            }
            if has_pulled {
                continue;
            }
            if may_send && subscriptions.replays.is_due(&scope, &parts.queue) {
                // One page at a time, so that the client is served while no event matches.
                if !std::mem::replace(&mut has_replayed, true) {
                    Box::pin(subscriptions.replays.bring(&mut scope, &mut parts.queue)).await;
                    continue;
                }
                self.wakeups.searching = true;
            }
            let scans = &mut subscriptions.scans;
            let Some(room @ 1..) = may_send.then(|| scans.room(&scope, &parts.queue)) else {
                return has_waited;
            };
            let has_found = Box::pin(scans.bring(&mut scope, &mut parts.queue, room)).await;
            self.wakeups.searching |= !has_found;
            if !has_found {
                return has_waited;
            }
        }
    }

    /// Hands one output of the session to its part. Returns the work that has to wait.
    fn carry_out(&mut self, output: Output) -> Option<PendingWork<'_>> {
        let may_send = self.conversation.ended.is_none() && !self.packets.is_full();
        match output {
            Output::Send(packet) => self.packets.send(&packet, &mut self.conversation.session),
            Output::Connect(packet) => {
                let (conversation, limits) = (&mut self.conversation, &mut self.limits);
                let answer = connect::connect(packet, conversation, &mut self.packets, limits);
                return Some(Box::pin(answer));
            }
            Output::Publish { publish } => return self.publish(publish),
            Output::Release(id) => {
                let (mut scope, parts) = self.conversation.parts()?;
                let release = parts.publications.unreleased.release(&mut scope, id)?;
                let release = release.try_submit(scope.broker)?;
                return Some(Box::pin(submit(scope.broker, Some(release))));
            }
            Output::Subscribe(packet) => {
                let (scope, parts) = self.conversation.parts()?;
                let (published, queue) = (&mut parts.publications.published, &mut parts.queue);
                let subscriptions = &mut parts.subscriptions;
                let answer = subscriptions.subscribe(scope, packet, published, queue, may_send);
                return Some(Box::pin(answer));
            }
            Output::Unsubscribe(packet) => {
                let (scope, parts) = self.conversation.parts()?;
                let (published, shared) = (&mut parts.publications.published, &mut parts.shared);
                let known = &mut parts.subscriptions;
                let answer =
                    unsubscribe::unsubscribe(scope, packet, known, published, shared, &parts.queue);
                return Some(Box::pin(answer));
            }
            Output::Dropped(dropped) => count_dropped(dropped, &self.conversation.broker.counters),
            Output::Acknowledged { handle } => {
                let (_, parts) = self.conversation.parts()?;
                parts.queue.settled(&mut parts.shared, handle);
            }
            Output::Received { handle, packet_id } => {
                let (_, parts) = self.conversation.parts()?;
                parts.queue.settlement.received(handle, packet_id);
            }
            Output::Overtaken { handle } => {
                let (scope, parts) = self.conversation.parts()?;
                let again = parts.queue.owe_again(scope.broker, scope.link, handle);
                return Some(Box::pin(submit(scope.broker, again)));
            }
            Output::Close {
                will,
                session_expiry_s,
            } => self.conversation.end(will, session_expiry_s),
        }
        None
    }

    fn publishing(&mut self) -> Option<Publishing<'_>> {
        let (scope, parts) = self.conversation.parts()?;
        Some(Publishing {
            scope,
            publications: &mut parts.publications,
            rates: &mut self.limits.rates,
        })
    }

    fn publish(&mut self, publish: Publish) -> Option<PendingWork<'_>> {
        let is_feed = |topic: &TopicName| self.conversation.broker.tracking.geo.is_feed(topic);
        let is_feed = publish.topic.as_ref().is_some_and(is_feed);
        let unread_bytes = self.packets.input.len();
        let mut publishing = self.publishing()?;
        publishing
            .publications
            .burst
            .note_input(&publish, unread_bytes);
        let may_repeat = publishing.may_repeat(&publish);
        if is_feed || may_repeat {
            let publishing = self.publishing()?;
            return Some(Box::pin(feed::publish(publishing, publish, may_repeat)));
        }
        Some(match publishing.try_publish(publish)? {
            Later::Full(map, submission) if submission.waits_only_for_room() => {
                Box::pin(self.submit_and_answer(map, submission))
            }
            later => Box::pin(self.publishing()?.publish_later(later)),
        })
    }

    /// Submits a publish that was routed by `map`, and answers the earlier ones while it waits for
    /// room. Under overload, that wait takes seconds.
    async fn submit_and_answer(&mut self, map: Arc<ShardMap>, submission: ShardSubmission) {
        let broker = Arc::clone(&self.conversation.broker);
        let mut submitted = std::pin::pin!(submit_by(&broker, map, submission));
        loop {
            let mail = tokio::select! {
                biased;
                () = &mut submitted => return,
                mail = poll_fn(|context| self.poll_mail(context)) => mail,
            };
            // The mail may lead to a command that needs the room which the publish has been given.
            let mut sent = Box::pin(self.send_meanwhile(mail));
            tokio::select! {
                biased;
                () = &mut sent => {}
                () = &mut submitted => return sent.await,
            }
        }
    }
}
