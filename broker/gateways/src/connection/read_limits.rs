//! The reasons to read nothing from a client for a while: it publishes too fast, it publishes
//! without pause (`pace`), or it does not take its data (`stuck`).

use std::time::{Duration, Instant};

use meridian_base::device_rates::Uncounted;
use meridian_base::memory::Memory;
use meridian_base::runtime;
use meridian_base::throttle::Throttle;
use meridian_core::broker::Broker;
use meridian_core::session::Mail;
use meridian_core::tenants::ClientTenant;
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::session::Session;
use tokio::sync::oneshot;

use super::link::AcceptedClient;
use super::pace::{PacketCounts, ReadPace};
use super::packets::PacketStream;
use super::stream::{self, ClientStream};
use super::stuck::Stuck;
use super::tick_reads::TickReads;

/// How often a connection checks whether it may stay while its client takes no data. A request to
/// end it waits in the mailbox meanwhile.
const STUCK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The shares of a client in the publish rates of its client id, its user and its devices.
#[derive(Default)]
pub(super) struct ConnectionRates {
    pub(super) throttle: Throttle,
    /// The last publications about a device.
    uncounted: Uncounted,
}

impl ConnectionRates {
    /// Gets the rates that belong to a client id and a user.
    pub(super) fn join(&mut self, client_id: &str, user: Option<&str>, broker: &Broker) {
        let now = runtime::now();
        let of_client = broker.client_rates.share_of(client_id, now);
        let of_user = user.and_then(|user| broker.user_rates.share_of(user, now));
        self.throttle.join(of_client, of_user, now);
    }

    /// Counts a publication about `device`, over all its connections and nodes.
    pub(super) fn published_about(
        &mut self,
        device: &str,
        tenant: Option<&ClientTenant>,
        broker: &Broker,
    ) {
        // Without a limit, a publication needs no look at the clock.
        if broker.device_rates.are_limited() {
            // Equal names of two tenants are two devices.
            let whole = tenant.map(|of_client| of_client.tenant.own_id(device));
            let device = whole.as_deref().unwrap_or(device);
            let ready = self.uncounted.add(device, &broker.device_rates);
            self.throttle.wait_until(ready);
        }
    }

    /// Counts the last publications of a connection that ends.
    pub(super) fn count_published(&mut self, broker: &Broker) {
        self.uncounted.count(&broker.device_rates);
    }
}

/// Decides when the broker reads from one client.
pub(super) struct ReadLimits {
    pub(super) rates: ConnectionRates,
    pub(super) tick_reads: TickReads,
    pace: ReadPace,
    /// Set while the client does not take the data that it is sent.
    stuck: Option<Stuck>,
}

impl ReadLimits {
    pub(super) fn new(now: Instant) -> Self {
        ReadLimits {
            rates: ConnectionRates::default(),
            tick_reads: TickReads::default(),
            pace: ReadPace::new(now),
            stuck: None,
        }
    }

    /// Whether nothing is read from the client, because it publishes too fast.
    pub(super) fn is_held(&self) -> bool {
        self.rates.throttle.held_until().is_some()
    }

    /// Whether the next read has to wait, for the rates or for the pace.
    pub(super) fn is_pausing(&self) -> bool {
        self.is_held() || self.pace.until().is_some()
    }

    /// Records a read whose packets were handled.
    pub(super) fn read(
        &mut self,
        packets: &PacketStream<impl ClientStream>,
        counts: PacketCounts,
        now: Instant,
    ) {
        self.change(packets, |limits| limits.pace.read(counts, now));
    }

    /// Ends a pause whose time is over.
    pub(super) fn end_pause(&mut self, packets: &PacketStream<impl ClientStream>, now: Instant) {
        self.change(packets, |limits| limits.pace.release(now));
    }

    /// Makes a change, and keeps the low-water mark of the socket in step with it.
    fn change(&mut self, packets: &PacketStream<impl ClientStream>, make: impl FnOnce(&mut Self)) {
        let before = self.low_water_bytes();
        make(self);
        if self.low_water_bytes() != before {
            packets.set_receive_low_water(self.low_water_bytes());
        }
    }

    fn low_water_bytes(&self) -> usize {
        self.pace.low_water_bytes().unwrap_or(1)
    }

    /// The first deadline of the limits and the session. An idle client without a keep alive has
    /// none.
    pub(super) fn deadline(&self, session: &Session) -> Option<Instant> {
        // While nothing is read from the client, its silence does not count.
        let held = self.rates.throttle.held_until();
        let is_stuck = self.stuck.is_some();
        let next = held.or_else(|| session.poll_timeout().filter(|_| !is_stuck));
        let next_poll = is_stuck.then(|| runtime::now() + STUCK_POLL_INTERVAL);
        [next, self.pace.until(), next_poll]
            .into_iter()
            .flatten()
            .min()
    }

    /// Handles the deadlines that have passed. Returns whether a client that published too fast may
    /// be read from again.
    pub(super) fn timeout(
        &mut self,
        stream: &mut impl ClientStream,
        session: &mut Session,
        link: Option<&AcceptedClient>,
        memory: &Memory,
        now: Instant,
    ) -> bool {
        if self.is_held() {
            let is_time = self.rates.throttle.release(now);
            if is_time {
                session.listened(now);
            }
            return is_time;
        }
        let Some(stuck) = self.stuck else {
            if stream.take_progress() {
                session.listened(now);
            }
            session.handle_timeout(now);
            return false;
        };
        // The mail of a client that takes no data waits. Only a takeover and a request to end the
        // connection are looked for.
        let ends = link.and_then(|link| link.handle.ends(link.connection));
        let (timeout, reason) = match session.keep_alive_timeout() {
            // Other clients need the memory that holds this client's unsent data.
            None if memory.is_short() => (Some(Duration::ZERO), ReasonCode::QuotaExceeded),
            timeout => (timeout, ReasonCode::KeepAliveTimeout),
        };
        if let Some(reason) = ends.or(stuck.is_gone(timeout, now).then_some(reason)) {
            session.disconnect(reason, None);
        }
        false
    }

    /// Checks whether the client takes the data that it is sent. Nothing is read from it while it
    /// does not, so its keep-alive time begins anew when it does.
    pub(super) fn look_whether_stuck(
        &mut self,
        packets: &PacketStream<impl ClientStream>,
        session: &mut Session,
        now: Instant,
    ) {
        if !packets.is_full() {
            if self.stuck.take().is_some() {
                session.listened(now);
            }
            return;
        }
        let left = packets.output.len() + packets.stream.outlet().map_or(0, stream::untaken);
        self.stuck
            .get_or_insert_with(|| Stuck::new(left, now))
            .update(left, now);
    }

    /// Makes newer connections of the client wait until this one has read all that has come. Mail
    /// is taken only when the runtime knows of nothing to read, or when the client is held back.
    /// The operating system may have more.
    pub(super) async fn put_off(
        &mut self,
        successors: Vec<oneshot::Sender<()>>,
        packets: &mut PacketStream<impl ClientStream>,
        link: &AcceptedClient,
    ) {
        if self.is_held() {
            return;
        }
        if let Some(until) = self.pace.until() {
            runtime::sleep_until(until).await;
            self.end_pause(packets, until.max(runtime::now()));
        } else if packets.has_unread() {
            self.tick_reads.end(&mut packets.stream);
            tokio::task::yield_now().await;
        } else {
            return;
        }
        for waits in successors {
            link.handle.notify(link.connection, Mail::Successor(waits));
        }
    }
}
