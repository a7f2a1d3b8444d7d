//! One client's connection: the tokio shell around one [`Session`].
//!
//! `bytes ─► codec ─► session ─► **acts**`. The loop reads, decodes, hands the packets to the
//! session, carries out the session's output, and writes. The session decides what the client may
//! do. The router decides where a message goes.
//!
//! Only this file has the whole connection. It lends each part what the part needs:
//!
//! | part | state |
//! | --- | --- |
//! | `packets` | the stream and its buffers |
//! | `read_limits`, `tick_reads`, `events` | the reasons not to read, and to wake up |
//! | `rights`, `link` | the identity of the client, and its place in the broker |
//! | `publish`, `burst`, `releases`, `devices` | publications of the client |
//! | `subscribe`, `retained`, `areas` | retained messages and areas of its subscriptions |
//! | `since`, `replays` | past events for its subscriptions |
//! | `queue`, `groups` | messages for the client that wait for an acknowledgement |
//! | `queued_events`, `settlement`, `loss_notice` | the queue's events, reports and losses |
//! | `commands` | commands of the HTTP API whose PUBACK is reported |

mod alarm;
mod areas;
mod burst;
mod closing;
mod commands;
mod connect;
mod conversation;
mod crossing;
mod devices;
mod encoding;
mod events;
mod feed;
mod frequency;
mod groups;
mod link;
mod lookups;
mod loss_notice;
mod mail;
mod opening;
mod pace;
mod packets;
mod parked;
mod publish;
mod published;
mod queue;
mod queued_events;
mod read_limits;
mod refusals;
mod releases;
mod replays;
mod retained;
mod rights;
mod scope;
mod settlement;
mod since;
mod stream;
mod stuck;
mod submission;
mod subscribe;
mod tenant;
mod tick_reads;
mod traced;
mod trial;
mod unsent_retained;
mod unsubscribe;

use std::future::poll_fn;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use conversation::Conversation;
pub(crate) use encoding::in_protobuf;
use events::{ConnectionEvent, Wakeups};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_auth::peer::ClientOrigin;
use meridian_base::limit_log::Limit;
use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::ShardMap;
use meridian_core::session::{Mail, TakenMail};
use meridian_mqtt::codec::CodecError;
use meridian_mqtt::packet::{Packet, Publish};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{Output, Session};
use meridian_mqtt::topic::TopicName;
use pace::PacketCounts;
use packets::PacketStream;
use publish::{Later, Publishing, submit_by};
use read_limits::ReadLimits;
pub(crate) use refusals::{NothingSent, explained, handshake_failed, log as log_refused};
use rights::ClientContext;
use scope::count_dropped;
pub use stream::ClientStream;
use submission::{ShardSubmission, submit};
use traced::{CLOSED_BY_CLIENT, CLOSED_BY_SESSION};
pub use trial::{TrialRefusal, try_access};

/// Limit for the reads of data that a client had sent before its connection failed.
const REST_READS_MAX: usize = 256;
/// Time for which a connection that must end still takes the packets that the client has sent.
const LAST_PACKETS_TIMEOUT: Duration = Duration::from_millis(500);
/// Size of an incomplete packet, in bytes, above which its connection ends while memory is short.
const UNFINISHED_HIGH: usize = 256 << 10;
/// Maximum of acknowledgements whose output the session holds at a time.
const ACKNOWLEDGEMENTS_MAX: usize = 256;

/// Work that has to wait. It is boxed, so that an idle connection needs no room for it.
type PendingWork<'a> = BoxFuture<'a, ()>;

struct Connection<S> {
    packets: PacketStream<S>,
    limits: Box<ReadLimits>,
    wakeups: Wakeups,
    conversation: Conversation,
}

/// Serves one client from its first byte to its last.
pub async fn serve<S: ClientStream>(stream: S, peer: Box<ClientOrigin>, broker: Arc<Broker>) {
    let now = runtime::now();
    let session = Session::new(Arc::clone(&broker.session_limits), peer.since);
    let deadline = session
        .poll_timeout()
        .unwrap_or(now + Duration::from_secs(3600));
    broker.counters.connected();
    let mut connection = Connection {
        packets: PacketStream::new(stream, peer.address, broker.session_limits.max_packet),
        limits: Box::new(ReadLimits::new(now)),
        wakeups: Wakeups::new(deadline),
        conversation: Conversation {
            context: Box::new(ClientContext::new(*peer, &broker)),
            broker,
            session,
            accepted: None,
            ended: None,
        },
    };
    let reason = connection.run().await;
    let (conversation, packets) = (&mut connection.conversation, &mut connection.packets);
    let has_input = !packets.input.is_empty();
    let tracer = conversation.tracer();
    tracer.report_end(&conversation.session, reason, has_input);
    tracing::debug!(peer = %conversation.context.peer.address, reason, "Connection closed");
    // The client may be back before this connection has lingered out.
    conversation.context.counted = None;
    let rates = &mut connection.limits.rates;
    // Boxed, because it runs only once: the connection's future needs no room for it all the time.
    Box::pin(closing::finish(conversation, packets, rates)).await;
    conversation.broker.counters.disconnected();
}

impl<S: ClientStream> Connection<S> {
    /// Runs until the connection is over. Returns the reason.
    async fn run(&mut self) -> &'static str {
        loop {
            self.act().await;
            let settled = self.conversation.settle();
            submit(&self.conversation.broker, settled).await;
            if self.conversation.ended.is_some() {
                return CLOSED_BY_SESSION;
            }
            self.note_backlog();
            // The rights may have changed at a time when this connection could not be notified.
            if self.renew_rights() {
                continue;
            }
            self.set_alarm();
            let event = poll_fn(|context| self.poll_event(context)).await;
            // Before the mail is handled: messages that the client may no longer have go to other
            // members of their group, and the client must not be one of them.
            if self.renew_rights() {
                self.act().await;
            }
            match event {
                ConnectionEvent::Read => {
                    let counts = self.decode().await;
                    let now = runtime::now();
                    self.limits.read(&self.packets, counts, now);
                    self.choose_poller(now);
                    // A client that always has more to read never comes to its alarm.
                    self.conversation.end_if_expired(now);
                }
                ConnectionEvent::Wrote if !self.packets.output.is_empty() => {
                    self.limits.tick_reads.end(&mut self.packets.stream);
                }
                ConnectionEvent::Wrote | ConnectionEvent::Idle => {}
                ConnectionEvent::Eof => {
                    self.conversation.lost();
                    return CLOSED_BY_CLIENT;
                }
                ConnectionEvent::Failed(error) => {
                    let context = &mut self.conversation.context;
                    tracing::debug!(peer = %context.peer.address, %error, "Connection failed");
                    context.fault = Some(format!("the connection failed: {error}").into());
                    Box::pin(self.drain_input()).await;
                    self.conversation.lost();
                    return "failed";
                }
                ConnectionEvent::Mail {
                    queue_grew,
                    oldest_ms,
                } => {
                    if let Some(waiting) = self.take_mail(queue_grew, oldest_ms) {
                        waiting.await;
                    }
                }
                ConnectionEvent::Overtaken => {
                    let session = &mut self.conversation.session;
                    session.disconnect(ReasonCode::SessionTakenOver, None);
                }
                ConnectionEvent::Timeout => {
                    if self.timeout(runtime::now()) {
                        self.decode().await;
                    }
                }
            }
        }
    }

    /// Lets the next data of a device wait for a batch tick, and those of other clients not.
    fn choose_poller(&mut self, now: Instant) {
        let (reads, stream) = (&mut self.limits.tick_reads, &mut self.packets.stream);
        match self.conversation.accepted.as_deref() {
            Some((link, parts))
                if parts.publications.devices.is_some() && link.handle.publishes_seldom() =>
            {
                let broker = &self.conversation.broker;
                let ticks = &broker.shards.get(link.home).ticks;
                reads.read(stream, (&broker.tick_poller, ticks), now);
            }
            _ => reads.end(stream),
        }
    }

    /// Reports how much waits to be sent to the client.
    fn note_backlog(&self) {
        if let Some(link) = self.conversation.link() {
            let backlog = &link.handle.backlog;
            let (messages, bytes) = self.conversation.session.waiting();
            backlog.note(messages, bytes + self.packets.output.len());
            backlog.note_stuck(self.packets.is_full());
            backlog.note_throttled(self.limits.is_held());
        }
    }

    fn renew_rights(&mut self) -> bool {
        let certificates = self.packets.stream.certificates();
        self.conversation.renew_rights(certificates)
    }

    /// Wakes up no later than the first deadline.
    fn set_alarm(&mut self) {
        let session = &mut self.conversation.session;
        let now = runtime::now();
        self.limits.look_whether_stuck(&self.packets, session, now);
        let context = &self.conversation.context;
        let expires = context.identity.expires();
        let accepted = self.conversation.accepted.as_deref();
        let certificate = accepted.and(context.peer.certificate_check.as_ref());
        let replay = accepted.and_then(|(_, parts)| parts.subscriptions.replays.paused_until());
        let first = expires
            .into_iter()
            .chain(certificate.map(|check| now + check.time_left()))
            .chain(replay)
            .chain(self.limits.deadline(session))
            .min();
        self.wakeups.alarm.set(first);
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<ConnectionEvent> {
        let (link, counters) = (self.conversation.link(), &self.conversation.broker.counters);
        self.wakeups
            .poll_event(&mut self.packets, &self.limits, link, counters, context)
    }

    /// Handles the deadlines that have passed. Returns whether a client that published too fast may
    /// be read from again.
    fn timeout(&mut self, now: Instant) -> bool {
        let conversation = &mut self.conversation;
        self.limits.end_pause(&self.packets, now);
        if conversation.end_if_expired(now) {
            return false;
        }
        if let Some((_, parts)) = conversation.accepted.as_deref_mut() {
            parts.subscriptions.replays.end_pause(now);
        }
        let link = conversation.accepted.as_deref().map(|(link, _)| link);
        let stream = &mut self.packets.stream;
        let (session, memory) = (&mut conversation.session, &conversation.broker.memory);
        self.limits.timeout(stream, session, link, memory, now)
    }

    fn take_mail(&mut self, queue_grew: bool, oldest_ms: Option<i64>) -> Option<PendingWork<'_>> {
        let (mut scope, parts) = self.conversation.parts()?;
        if let Some(received_ms) = oldest_ms {
            scope.broker.counters.delivered(received_ms);
        }
        let mail = std::mem::take(&mut self.wakeups.mail);
        // The queue goes on only when it shows the reports that the log has confirmed.
        let home = scope.broker.shards.get(scope.link.home);
        let may_lag = !home.has_replica()
            && mail
                .iter()
                .any(|it| matches!(it, Mail::ReceiptsCommitted(_)));
        let successors = mail::take_mail(mail, &mut scope, parts, &mut self.packets);
        if queue_grew {
            parts.queue.wake();
        }
        if successors.is_empty() && !may_lag {
            return None;
        }
        // A successor would send the messages again whose acknowledgements are held back.
        let settlement = Some(&mut parts.queue.settlement).filter(|_| !successors.is_empty());
        let settled = settlement.and_then(|it| it.take(scope.link, || false));
        let (limits, packets) = (&mut self.limits, &mut self.packets);
        Some(Box::pin(async move {
            submit(scope.broker, settled).await;
            if may_lag && !home.show_own_commands().await {
                scope.disconnect_unavailable();
            }
            if !successors.is_empty() {
                limits.put_off(successors, packets, scope.link).await;
            }
        }))
    }

    /// Reads the rest after the connection has failed. It may contain a DISCONNECT [MQTT-3.14.4-3].
    async fn drain_input(&mut self) {
        for _ in 0..REST_READS_MAX {
            self.packets.output.clear();
            let (packets, counters) = (&mut self.packets, &self.conversation.broker.counters);
            if !packets.read_received(counters).await {
                break;
            }
            self.decode().await;
            if self.conversation.ended.is_some() {
                break;
            }
        }
        self.packets.output.clear();
    }

    /// Hands the whole packets of the input to the session, and carries out its output for each.
    /// Acknowledgements in a row are handled together: they become one command for the log, and
    /// the messages that take their places are looked up at once.
    async fn decode(&mut self) -> PacketCounts {
        let mut counts = PacketCounts::default();
        loop {
            let is_acknowledgement = self.packets.begins_with_acknowledgement();
            if !self.receive_next(&mut counts) {
                break;
            }
            if is_acknowledgement {
                self.receive_acknowledgements(&mut counts);
            }
            if !self.act().await {
                continue;
            }
            if let Poll::Ready(mail) = poll_fn(|it| Poll::Ready(self.poll_mail(it))).await {
                Box::pin(self.send_meanwhile(mail)).await;
            } else if self.must_end_unread() {
                self.wakeups.reads_no_more = true;
                break;
            }
        }
        if self.packets.input.is_empty() {
            self.packets.input = BytesMut::new();
        }
        let counters = &self.conversation.broker.counters;
        counters.packets_received(counts.packets());
        counts
    }

    /// Whether the connection has had an order to end for too long. It reads the packets of the
    /// client first, which may end with a DISCONNECT. Under overload, more of them always follow.
    fn must_end_unread(&mut self) -> bool {
        let link = self.conversation.link();
        if link.is_none_or(|link| link.handle.ends(link.connection).is_none()) {
            return false;
        }
        let since = self.wakeups.ordered_to_end.get_or_insert_with(runtime::now);
        runtime::since(*since) >= LAST_PACKETS_TIMEOUT
    }

    /// Takes the mail that may be handled between two packets of the client.
    fn poll_mail(&mut self, context: &mut Context<'_>) -> Poll<TakenMail> {
        match self.conversation.link() {
            Some(link) if !self.packets.is_full() => {
                let mail = &mut self.wakeups.mail;
                (link.handle).poll_take_between_packets(link.connection, mail, context)
            }
            _ => Poll::Pending,
        }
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

    /// Sends the answers and messages that come while publishes wait for their shards. Under
    /// overload the next publish is always there, so the loop would never come to the mail.
    async fn send_meanwhile(&mut self, mail: TakenMail) {
        let TakenMail::Mail {
            queue_grew,
            oldest_ms,
        } = mail
        else {
            return;
        };
        if self.renew_rights() {
            self.act().await;
        }
        if let Some(waiting) = self.take_mail(queue_grew, oldest_ms) {
            waiting.await;
        }
        self.act().await;
        let counters = &self.conversation.broker.counters;
        // The next write of the loop sends the rest, or meets the same error.
        let _later = poll_fn(|context| self.packets.poll_write(counters, context)).now_or_never();
    }

    /// Hands the acknowledgements at the beginning of the input to the session.
    fn receive_acknowledgements(&mut self, counts: &mut PacketCounts) {
        for _ in 1..ACKNOWLEDGEMENTS_MAX {
            if !(self.packets.begins_with_acknowledgement() && self.receive_next(counts)) {
                return;
            }
        }
    }

    /// Hands the next packet to the session. Returns false if there is none, or it has to wait.
    fn receive_next(&mut self, counts: &mut PacketCounts) -> bool {
        let conversation = &mut self.conversation;
        if conversation.ended.is_some() || self.limits.is_held() {
            return false;
        }
        let (before, mut refused) = (self.packets.input.len(), None);
        let next = self.packets.next_packet(&mut refused);
        if let Some(refused) = &refused {
            conversation.context.is_refused = true;
            let peer = &conversation.context.peer;
            refusals::log_refused_version(&conversation.broker, peer, refused);
        }
        let input = &mut self.packets.input;
        match next {
            Ok(Some(packet)) => {
                counts.add(&packet);
                if let Some(key) = self.packets.commands.acknowledged_by(&packet)
                    && let Some((scope, _)) = conversation.parts()
                {
                    commands::report(&scope, &key);
                }
                let now = runtime::now();
                if matches!(packet, Packet::Publish(_)) {
                    let bytes = before - input.len();
                    self.limits.rates.throttle.published(bytes as u64, now);
                }
                conversation.session.receive(packet, now);
                return true;
            }
            // Thousands of clients may send a large packet at the same time.
            Ok(None) if input.len() > UNFINISHED_HIGH && conversation.broker.memory.is_short() => {
                conversation.tracer().refused_by(Limit::Memory);
                conversation
                    .session
                    .disconnect(ReasonCode::QuotaExceeded, None);
                input.clear();
            }
            // On a slow network, a large packet takes longer than the keep alive, and the client
            // can send no ping in the middle of it.
            Ok(None) if !input.is_empty() => conversation.session.listened(runtime::now()),
            Ok(None) => {}
            Err(error) => self.malformed(&error),
        }
        false
    }

    fn malformed(&mut self, error: &CodecError) {
        let conversation = &mut self.conversation;
        metrics::counter!("meridian_malformed_packets_total").increment(1);
        if error.reason == ReasonCode::PacketTooLarge {
            conversation.tracer().refused_by(Limit::Packet);
        }
        tracing::debug!(peer = %conversation.context.peer.address, rule = error.rule, "Invalid packet received");
        conversation.context.fault = Some(match refusals::is_proxy_header(&self.packets.input) {
            true if conversation.accepted.is_none() => refusals::UNEXPECTED_PROXY_HEADER.into(),
            _ => format!("invalid packet: {}", error.rule).into(),
        });
        if let (None, Some(version)) = (&conversation.accepted, error.version) {
            self.packets.version = version;
        }
        conversation.session.malformed(error);
        self.packets.input.clear();
    }

    /// Carries out all output of the session, and gives it the messages that wait for the client.
    /// Returns whether a publish may have had to wait.
    async fn act(&mut self) -> bool {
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
}

#[cfg(test)]
mod tests {
    use meridian_core::session::SessionHandle;

    use super::conversation::SessionParts;
    use super::link::AcceptedClient;
    use super::*;

    /// The future that serves a connection lives as long as the connection does.
    #[test]
    fn an_idle_connection_is_small() {
        fn size_of_future<F>(
            _serve: impl Fn(tokio::net::TcpStream, Box<ClientOrigin>, Arc<Broker>) -> F,
        ) -> usize {
            size_of::<F>()
        }
        let sizes = [
            ("future", size_of_future(serve)),
            ("session", size_of::<Session>()),
            ("link", size_of::<(AcceptedClient, SessionParts)>()),
            ("handle", size_of::<SessionHandle>()),
        ];
        let sum: usize = sizes.iter().map(|(_, size)| size).sum();
        assert!(sum < 2600, "{sizes:?}");
    }
}
