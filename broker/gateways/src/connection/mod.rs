//! One client's connection: the tokio shell around one [`Session`].
//!
//! `bytes ─► codec ─► session ─► **acts**`. The loop reads, decodes, hands the packets to the
//! session, carries out the session's output, and writes. The session decides what the client may
//! do. The router decides where a message goes.
//!
//! Only this file, `input` and `output` have the whole connection. They lend each part what the
//! part needs:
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
//! | `retained_order` | the retained messages that are on their way through the queue |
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
mod groups;
mod input;
mod link;
mod lookups;
mod loss_notice;
mod mail;
mod opening;
mod output;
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
mod retained_order;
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

use conversation::Conversation;
pub(crate) use encoding::in_protobuf;
use events::{ConnectionEvent, Wakeups};
use futures::FutureExt as _;
use futures::future::BoxFuture;
use meridian_auth::peer::ClientOrigin;
use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::session::{Mail, TakenMail};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Session;
use meridian_prefetch::prefetch;
use packets::PacketStream;
use read_limits::ReadLimits;
pub(crate) use refusals::{NothingSent, explained, handshake_failed, log as log_refused};
use rights::ClientContext;
pub use stream::ClientStream;
use submission::submit;
use tokio::runtime::Handle;
use traced::{CLOSED_BY_CLIENT, CLOSED_BY_SESSION};
pub use trial::{TrialRefusal, try_access};

/// Work that has to wait. It is boxed, so that an idle connection needs no room for it.
type PendingWork<'a> = BoxFuture<'a, ()>;

struct Connection<S> {
    packets: PacketStream<S>,
    limits: Box<ReadLimits>,
    wakeups: Wakeups,
    conversation: Conversation,
}

/// Why [`Connection::run`] has returned.
enum RunEnd {
    /// The connection is over, for this reason.
    Closed(&'static str),
    /// It should go on in another runtime.
    Moves(Handle),
}

/// Serves one client from its first byte to its last, in a task of its own. Drops `slot` then.
pub(crate) fn spawn<S: ClientStream + 'static>(
    (stream, peer): (S, Box<ClientOrigin>),
    broker: Arc<Broker>,
    slot: impl Send + 'static,
) {
    Connection::new(stream, peer, broker).spawn_in(&Handle::current(), slot);
}

/// Serves a client in the calling task. The rarer kinds of streams share this compiled copy.
#[runtime::boxed_future]
pub async fn serve_boxed(
    stream: Box<dyn ClientStream>,
    peer: Box<ClientOrigin>,
    broker: Arc<Broker>,
) {
    let mut connection = Connection::new(stream, peer, broker);
    while connection.serve().await.is_some() {}
}

impl<S: ClientStream + 'static> Connection<S> {
    fn spawn_in(self, threads: &Handle, slot: impl Send + 'static) {
        threads.spawn(self.task(slot));
    }

    #[allow(clippy::manual_async_fn, reason = "its future would keep `self` twice")]
    fn task(mut self, slot: impl Send + 'static) -> impl Future<Output = ()> + Send {
        async move {
            match self.serve().await {
                Some(threads) => self.spawn_in(&threads, slot),
                None => drop((self, slot)),
            }
        }
    }
}

impl<S: ClientStream> Connection<S> {
    #[allow(clippy::boxed_local, reason = "the box is freed here")]
    fn new(stream: S, peer: Box<ClientOrigin>, broker: Arc<Broker>) -> Self {
        broker.counters.connected();
        let now = runtime::now();
        let session = Session::new(Arc::clone(&broker.session_limits), peer.since);
        let deadline = session
            .poll_timeout()
            .unwrap_or(now + Duration::from_secs(3600));
        Connection {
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
        }
    }

    /// Serves the client to its end, or returns the runtime in which to call this again.
    async fn serve(&mut self) -> Option<Handle> {
        let reason = match self.run().await {
            RunEnd::Closed(reason) => reason,
            RunEnd::Moves(threads) => return Some(threads),
        };
        let (conversation, packets) = (&mut self.conversation, &mut self.packets);
        let has_input = !packets.input.is_empty();
        let tracer = conversation.tracer();
        tracer.report_end(&conversation.session, reason, has_input);
        tracing::debug!(peer = %conversation.context.peer.address, reason, "Connection closed");
        // The client may be back before this connection has lingered out.
        conversation.context.counted = None;
        // Boxed, because it runs only once: the future needs no room for it all the time.
        Box::pin(closing::finish(
            conversation,
            packets,
            &mut self.limits.rates,
        ))
        .await;
        conversation.broker.counters.disconnected();
        None
    }

    async fn run(&mut self) -> RunEnd {
        loop {
            let device_threads = self.conversation.broker.shards.device_threads.get();
            if let Some(threads) = self.limits.tick_reads.take_move(device_threads) {
                return RunEnd::Moves(threads);
            }
            self.act().await;
            let settled = self.conversation.settle();
            submit(&self.conversation.broker, settled).await;
            if self.conversation.ended.is_some() {
                return RunEnd::Closed(CLOSED_BY_SESSION);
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
                    return RunEnd::Closed(CLOSED_BY_CLIENT);
                }
                ConnectionEvent::Failed(error) => {
                    let context = &mut self.conversation.context;
                    tracing::debug!(peer = %context.peer.address, %error, "Connection failed");
                    context.fault = Some(format!("the connection failed: {error}").into());
                    Box::pin(self.drain_input()).await;
                    self.conversation.lost();
                    return RunEnd::Closed("failed");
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
                let device_threads = broker.shards.device_threads.get();
                reads.read(stream, (&broker.tick_poller, ticks, device_threads), now);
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
        self.wakeups.alarm.set(first, now);
    }

    fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<ConnectionEvent> {
        if self.wakeups.is_cold {
            self.prefetch();
        }
        let (link, counters) = (self.conversation.link(), &self.conversation.broker.counters);
        let (wakeups, limits) = (&mut self.wakeups, &self.limits);
        let event = wakeups.poll_event(&mut self.packets, limits, link, counters, context);
        wakeups.is_cold = event.is_pending() && limits.tick_reads.are_on;
        event
    }

    fn prefetch(&self) {
        prefetch(self);
        self.packets.stream.prefetch();
        prefetch(&*self.limits);
        self.wakeups.alarm.prefetch();
        self.conversation.prefetch();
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
        let settlement = (!successors.is_empty()).then_some(&mut parts.queue.settlement);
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
        fn size_of_future<F>(_task: impl Fn(Connection<tokio::net::TcpStream>, ()) -> F) -> usize {
            size_of::<F>()
        }
        let sizes = [
            ("future", size_of_future(Connection::task)),
            ("session", size_of::<Session>()),
            ("link", size_of::<(AcceptedClient, SessionParts)>()),
            ("handle", size_of::<SessionHandle>()),
        ];
        let sum: usize = sizes.iter().map(|(_, size)| size).sum();
        assert!(sum < 2300, "{sizes:?}");
    }
}
