//! One client's connection: the tokio shell around one [`Session`].
//!
//! `bytes ─► codec ─► session ─► **acts**`. The loop reads, decodes, hands the packets to the
//! session, carries out the session's output, and writes. The session decides what the client may
//! do. The router decides where a message goes.

mod alarm;
mod areas;
mod closing;
mod connect;
mod crossing;
mod deliver;
mod devices;
mod encoding;
mod events;
mod feed;
mod groups;
mod mail;
mod pace;
mod packets;
mod publish;
mod queue;
mod refusals;
mod releases;
mod retained;
mod rights;
mod stream;
mod stuck;
mod subscribe;
mod traced;
mod unsent_retained;

use deliver::count_dropped;
use devices::Devices;
pub(crate) use encoding::in_protobuf;
pub(crate) use refusals::{NothingSent, explained, handshake_failed, log as log_refused};
use rights::ClientContext;
pub use stream::Stream;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use bytes::BytesMut;
use meridian_mqtt::codec::{self, Decoder};
use meridian_mqtt::packet::{PacketId, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::{Output, Session, WillFate};
use meridian_mqtt::text::Text;
use meridian_shard::{ConnectionEpoch, SessionEpoch, log};

use alarm::Alarm;
use events::Event;
use groups::SharedMessages;
use meridian_auth::peer::Peer;
use meridian_base::runtime;
use meridian_core::broker::Broker;
use meridian_core::router::ShardIndex;
use meridian_core::session::{ConnectionId, Mail, SessionHandle};
use publish::{Published, Submission};

/// High-water mark of the output buffer, in bytes. Above it, reading from the client stops.
const OUTPUT_HIGH: usize = 256 << 10;
/// Limit for the reads of data that a client had sent before its connection failed.
const REST_READS_MAX: usize = 256;

/// The session has ended the connection.
const CLOSED_BY_SESSION: &str = "closed by the session";
/// The client has closed the connection without DISCONNECT.
const CLOSED_BY_CLIENT: &str = "closed by the client";

/// State of a connection whose CONNECT was accepted.
struct Link {
    handle: Arc<SessionHandle>,
    /// Id of this connection, by which the handle recognises it.
    connection: ConnectionId,
    client_id: Text,
    home: ShardIndex,
    /// The session's and the connection's epoch, if the home shard knows the session.
    logged: Option<Logged>,
    /// The last entry of the replicated queue that went to the session.
    queue_high: u64,
    /// The last entry that an earlier connection may have sent.
    resumed_upto: u64,
    /// Entries of the queue that the session has.
    queue_taken: usize,
    /// There may be more in the queue.
    queue_more: bool,
    /// Nothing more is taken until the log has some of the client's acknowledgements.
    queue_held: bool,
    /// Scans for the retained messages of new subscriptions.
    scans: Option<Box<retained::Scans>>,
    /// Acknowledgements of the client that are still to be reported to its home shard.
    acknowledged: Option<Box<Acknowledged>>,
    /// Shards that have the client's unreleased QoS 2 publications.
    #[expect(
        clippy::box_collection,
        reason = "most have none, and hold no more than a pointer for it"
    )]
    publication_shards: Option<Box<BTreeMap<PacketId, ShardIndex>>>,
    /// PUBRELs for publications that this node does not know, and searches for.
    releases: Option<Arc<releases::Releases>>,
    /// Devices whose fixes the client has published.
    devices: Option<Box<Devices>>,
    /// Messages that shared subscriptions have chosen the client for.
    shared: Option<Box<SharedMessages>>,
    /// Shards whose logs may still lack something that the client has published.
    published: Published,
}

/// Entries of the replicated queue.
#[derive(Debug, Default)]
struct Acknowledged {
    /// Entries that are finished and leave the queue.
    settled: Vec<u64>,
    /// QoS 2 entries that the client has received. Their flows go on once the log has recorded it.
    received: Vec<(u64, PacketId)>,
}

#[derive(Debug, Clone, Copy)]
struct Logged {
    epoch: SessionEpoch,
    connection_epoch: ConnectionEpoch,
}

impl Link {
    /// Returns the name of this connection in the log, if the log knows it.
    fn connection_in_log(&self) -> Option<log::Connection> {
        self.logged.map(|logged| log::Connection {
            client_id: self.client_id.as_str().to_owned(),
            session_epoch: logged.epoch.0,
            connection_epoch: logged.connection_epoch.0,
        })
    }
}

/// How a connection ended.
struct Ended {
    will: WillFate,
    session_expiry_s: u32,
}

struct Connection<S> {
    stream: S,
    broker: Arc<Broker>,
    context: Box<ClientContext>,
    decoder: Decoder,
    session: Session,
    version: Version,
    /// The largest packet that the client takes, bytes.
    packet_bytes_max: u32,
    input: BytesMut,
    output: BytesMut,
    mail: VecDeque<Mail>,
    link: Option<Box<Link>>,
    alarm: Alarm,
    ended: Option<Ended>,
    /// Whether the connection has mail, and lets other tasks run once before it takes it.
    gathering: bool,
    /// Counts for [`Alarm::poll_in_turn`].
    busy_polls: u8,
    /// Whether a scan for retained messages goes on that has found none yet. The client is served
    /// meanwhile.
    searching: bool,
}

/// Serves one client from its first byte to its last.
pub async fn serve<S: Stream>(stream: S, peer: Box<Peer>, broker: Arc<Broker>) {
    let now = runtime::now();
    let session = Session::new(Arc::clone(&broker.session_limits), peer.since);
    let deadline = session
        .poll_timeout()
        .unwrap_or(now + Duration::from_secs(3600));
    let mut connection = Connection {
        stream,
        context: Box::new(ClientContext::new(*peer, &broker, now)),
        decoder: Decoder::server(broker.session_limits.max_packet),
        session,
        version: Version::V5,
        packet_bytes_max: codec::PACKET_BYTES_MAX,
        input: BytesMut::new(),
        output: BytesMut::new(),
        mail: VecDeque::new(),
        link: None,
        alarm: Alarm::new(deadline),
        ended: None,
        gathering: false,
        busy_polls: 0,
        searching: false,
        broker,
    };
    let broker = Arc::clone(&connection.broker);
    broker.counters.connected();
    let reason = connection.run().await;
    connection.report_end(reason);
    tracing::debug!(peer = %connection.context.peer.address, reason, "Connection closed");
    // Boxed, because it runs only once: the connection's future needs no room for it all the time.
    Box::pin(connection.finish()).await;
    broker.counters.disconnected();
}

impl<S: Stream> Connection<S> {
    /// Runs until the connection is over. Returns the reason.
    async fn run(&mut self) -> &'static str {
        loop {
            self.act().await;
            // Once for all packets of one read: many acknowledgements become one command.
            let settled = self.settle();
            let settled = settled.map(|(shard, proposal)| Submission::Command(shard, proposal));
            submit(&self.broker, settled).await;
            if self.ended.is_some() {
                return CLOSED_BY_SESSION;
            }
            self.note_backlog();
            // The rights may have changed at a time when this connection could not be notified.
            if self.renew_rights() {
                continue;
            }
            self.look_whether_stuck(runtime::now());
            self.set_alarm();
            let event = std::future::poll_fn(|context| self.poll_event(context)).await;
            // Before the mail is handled: messages that the client may no longer have go to other
            // members of their group, and the client must not be one of them.
            if self.renew_rights() {
                self.act().await;
            }
            match event {
                Event::Read => {
                    let counts = self.decode().await;
                    let now = runtime::now();
                    if self.context.pace.read(counts, now) {
                        self.set_receive_low_water(true);
                    }
                    // A client that always has more to read never comes to its alarm.
                    self.end_if_expired(now);
                }
                Event::Wrote | Event::Idle => {}
                Event::Eof => {
                    self.lost();
                    return CLOSED_BY_CLIENT;
                }
                Event::Failed(error) => {
                    tracing::debug!(peer = %self.context.peer.address, %error, "Connection failed");
                    self.context.fault = Some(format!("the connection failed: {error}").into());
                    Box::pin(self.drain_input()).await;
                    self.lost();
                    return "failed";
                }
                Event::Mail {
                    queue_grew,
                    oldest_ms,
                } => {
                    let successors = self.take_mail(queue_grew, oldest_ms);
                    if !successors.is_empty() {
                        Box::pin(self.put_off(successors)).await;
                    }
                }

                Event::Overtaken => {
                    self.session.disconnect(ReasonCode::SessionTakenOver, None);
                }
                Event::Timeout => {
                    if self.timeout(runtime::now()) {
                        self.decode().await;
                    }
                }
            }
        }
    }

    /// Reads the rest after the connection has failed. It may contain a DISCONNECT [MQTT-3.14.4-3].
    async fn drain_input(&mut self) {
        for _ in 0..REST_READS_MAX {
            self.output.clear();
            let read = std::future::poll_fn(|context| Poll::Ready(self.poll_read(context))).await;
            match read {
                Poll::Ready(Ok(1..)) => {
                    self.decode().await;
                    if self.ended.is_some() {
                        break;
                    }
                }
                Poll::Pending if self.has_unread() => tokio::task::yield_now().await,
                Poll::Ready(_) | Poll::Pending => break,
            }
        }
        self.output.clear();
    }

    /// The network connection has ended without a DISCONNECT, so the will is published
    /// [MQTT-3.1.2-8].
    fn lost(&mut self) {
        let session_expiry_s = self.session.session_expiry_s();
        self.ended.get_or_insert(Ended {
            will: WillFate::Publish,
            session_expiry_s,
        });
    }

    /// Carries out all output of the session.
    async fn act(&mut self) {
        loop {
            if self.context.take_back {
                Box::pin(self.take_back()).await;
            }
            while let Some(output) = self.session.poll_output() {
                match output {
                    Output::Send(packet) => self.send(&packet),
                    Output::Connect(connect) => Box::pin(self.connect(connect)).await,
                    Output::Publish { publish } => {
                        if let Some(later) = self.try_publish(publish) {
                            Box::pin(self.publish_later(later)).await;
                        }
                    }
                    Output::Release(id) => {
                        let submission = self.release(id);
                        submit(&self.broker, submission).await;
                    }
                    Output::Subscribe(subscribe) => Box::pin(self.subscribe(subscribe)).await,
                    Output::Unsubscribe(unsubscribe) => {
                        Box::pin(self.unsubscribe(unsubscribe)).await
                    }
                    Output::Dropped(dropped) => count_dropped(dropped, &self.broker.counters),
                    Output::Acknowledged { handle } => self.settled(handle),
                    Output::Received { handle, packet_id } => self.received(handle, packet_id),
                    Output::Overtaken { handle } => {
                        let again = self.owe_again(handle);
                        submit(&self.broker, again).await;
                    }
                    Output::Close {
                        will,
                        session_expiry_s,
                    } => {
                        self.ended.get_or_insert(Ended {
                            will,
                            session_expiry_s,
                        });
                    }
                }
            }
            self.count_sent();
            let settled = self
                .settle()
                .map(|(shard, proposal)| Submission::Command(shard, proposal));
            submit(&self.broker, settled).await;
            if self.ended.is_some() {
                return;
            }
            if self.has_too_many_devices() {
                Box::pin(self.end_areas()).await;
                continue;
            }
            let has_pulled = self.pull_queue() | self.send_area_changes();
            if self.has_returned() {
                Box::pin(self.give_back()).await;
            }
            if !has_pulled {
                if self.room_for_retained() == 0 {
                    return;
                }
                self.searching = !Box::pin(self.bring_retained()).await;
                if self.searching {
                    return;
                }
            }
        }
    }
}

/// Waits only if the shard has no room. Only then is memory allocated for the waiting.
async fn submit(broker: &Broker, submission: Option<Submission>) {
    match submission {
        Some(Submission::Command(shard, proposal)) => {
            let shard = broker.shards.get(shard);
            if let Err(proposal) = shard.try_submit(proposal) {
                Box::pin(shard.submit_with(proposal)).await;
            }
        }
        Some(Submission::Fixes(shard, fixes)) => {
            Box::pin(broker.tracking.send_fixes(shard, fixes)).await;
        }
        Some(Submission::Crossing(shard, crossing)) => {
            Box::pin(crossing.submit(broker, shard)).await;
        }
        None => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The future that serves a connection lives as long as the connection does.
    #[test]
    fn an_idle_connection_is_small() {
        fn size_of_future<F>(
            _serve: impl Fn(tokio::net::TcpStream, Box<Peer>, Arc<Broker>) -> F,
        ) -> usize {
            size_of::<F>()
        }
        let sizes = [
            ("future", size_of_future(serve)),
            ("session", size_of::<Session>()),
            ("link", size_of::<Link>()),
            ("handle", size_of::<SessionHandle>()),
        ];
        let sum: usize = sizes.iter().map(|(_, size)| size).sum();
        assert!(sum < 2600, "{sizes:?}");
    }
}
