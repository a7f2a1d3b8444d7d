//! One tracker: it has its own connection and a persistent session with one subscription, keeps
//! each position until its PUBACK, and connects again to any node. With `--sharing`, it is the
//! gateway of several devices.

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use mqttbytes::QoS;
use mqttbytes::v4::{Packet, PubAck, PubRel, Publish, SubscribeReasonCode};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until};

use super::Fleet;
use super::plan::Plan;
use super::route::{REGIONS, Route};
use crate::client::Client;

/// Positions that a tracker sends before it waits for a PUBACK.
const INFLIGHT_MAX: usize = 20;
/// Range of the pause before the next attempt to connect, milliseconds.
pub(super) const RECONNECT_DELAY_MS: std::ops::Range<u64> = 1000..10_000;
/// No position has this packet identifier.
const GREETING_ID: u16 = u16::MAX - 1;
/// A tracker gets little but acknowledgements.
const READ_BYTES: usize = 64;

struct StoredPosition {
    device: u32,
    id: u16,
    ts_ms: u64,
    due: Instant,
    payload: String,
    was_sent: bool,
}

struct Tracker {
    fleet: Arc<Fleet>,
    number: u32,
    plan: watch::Receiver<Plan>,
    random: Rng,
    /// Its devices with their numbers. The first one sends next.
    routes: VecDeque<(u32, Route)>,
    /// When the next position is taken, and the time between two of one device.
    due: Instant,
    interval: Duration,
    /// A moment, and the time of the device's clock at it.
    clock: (Instant, u64),
    last_id: u16,
    /// The positions without a PUBACK, oldest first.
    stored: VecDeque<StoredPosition>,
    is_subscribed: bool,
}

/// Runs the tracker `number` for ever.
pub(super) async fn run(fleet: Arc<Fleet>, number: u32, plan: watch::Receiver<Plan>) {
    let mut random = Rng::with_seed(u64::from(number));
    let (options, interval) = (&fleet.options, plan.borrow().interval);
    fleet.wait_for_turn(number).await;
    let mut broker = options.brokers[(number / REGIONS) as usize % options.brokers.len()];
    let devices = number * options.sharing..(number + 1) * options.sharing;
    let mut tracker = Tracker {
        fleet: Arc::clone(&fleet),
        number,
        plan,
        routes: devices
            .map(|device| (device, Route::new(device % REGIONS, &mut random)))
            .collect(),
        due: Instant::now() + interval.mul_f64(random.f64()) / options.sharing,
        interval,
        random,
        clock: (Instant::now(), fleet.clock_ms()),
        last_id: 0,
        stored: VecDeque::new(),
        is_subscribed: false,
    };
    loop {
        let (name, begun) = (format!("dev-{number}"), Instant::now());
        match Box::pin(fleet.connect(&name, number, broker)).await {
            Ok(client) => {
                fleet.tally.delay("connect", begun.elapsed());
                fleet.tally.add_online(options.sharing.into());
                if tracker.serve(client, &name).await.is_err() {
                    fleet.tally.count("ended");
                }
                fleet.tally.add_online(-i64::from(options.sharing));
            }
            Err(_) => fleet.tally.count("refused"),
        }
        let has_network = tracker.plan.wait_for(|plan| plan.has_network(number));
        if has_network.await.is_err() {
            return;
        }
        let pause_ms = tracker.random.u64(RECONNECT_DELAY_MS);
        sleep(Duration::from_millis(pause_ms)).await;
        broker = options.brokers[tracker.random.usize(..options.brokers.len())];
    }
}

fn answer_to(packet: &Packet) -> Option<Packet> {
    match packet {
        Packet::Publish(publish) => Some(Packet::PubAck(PubAck::new(publish.pkid))),
        Packet::PubRec(received) => Some(Packet::PubRel(PubRel::new(received.pkid))),
        _ => None,
    }
}

impl Tracker {
    /// Sends positions until the tracker has no network. An error: the broker ended the connection.
    async fn serve(&mut self, mut client: Client, name: &str) -> io::Result<()> {
        let (region, connected) = (self.number % REGIONS, Instant::now());
        let greets = self.fleet.options.greeting;
        let qos = match self.fleet.options.qos {
            2 => QoS::ExactlyOnce,
            _ => QoS::AtLeastOnce,
        };
        if greets {
            let topic = format!("cmd/r{region}/{name}/settings");
            let mut settings = Publish::new(topic, QoS::AtLeastOnce, "{}");
            (settings.pkid, settings.retain) = (GREETING_ID, true);
            client.publish(&settings)?;
        }
        if greets || !self.is_subscribed || !client.has_session() {
            client.request_subscription(&format!("cmd/r{region}/{name}/#"), QoS::AtLeastOnce)?;
        }
        let mut inflight = 0;
        while self.plan.borrow().has_network(self.number) {
            let plan = *self.plan.borrow();
            self.take_positions(plan);
            for position in self.stored.iter_mut().take(INFLIGHT_MAX).skip(inflight) {
                let device = position.device;
                let topic = format!("gps/r{}/dev-{device}/position", device % REGIONS);
                let mut publish = Publish::new(topic, qos, position.payload.clone());
                publish.pkid = position.id;
                publish.dup = std::mem::replace(&mut position.was_sent, true);
                client.publish(&publish)?;
                inflight += 1;
            }
            client.flush().await?;
            // Positions that cannot be sent are taken later, which leaves the cores to the brokers.
            let may_send = !plan.is_parked && inflight < INFLIGHT_MAX;
            tokio::select! {
                filled = client.fill_up_to(READ_BYTES) => filled?,
                () = sleep_until(self.due), if may_send => {}
                changed = self.plan.changed() => match changed {
                    Ok(()) => self.take_positions(plan),
                    Err(_) => break,
                },
            }
            while let Some(packet) = client.next()? {
                if let Some(answer) = answer_to(&packet) {
                    client.acknowledge(&answer)?;
                }
                inflight -= usize::from(self.receive(&packet, connected)?);
            }
        }
        Ok(())
    }

    /// Stores the positions that are due, also those of the time without a connection.
    fn take_positions(&mut self, plan: Plan) {
        let now = Instant::now();
        while self.due <= now && !plan.is_parked {
            let ts_ms = self.clock.1 + (self.due - self.clock.0).as_millis() as u64;
            let elapsed_s = self.interval.as_secs_f64();
            self.last_id = self.last_id % 60_000 + 1;
            let (device, route) = &mut self.routes[0];
            self.stored.push_back(StoredPosition {
                device: *device,
                id: self.last_id,
                ts_ms,
                due: self.due,
                payload: match self.fleet.stands(*device) {
                    true => route.stand(ts_ms, &mut self.random),
                    false => route.advance(ts_ms, elapsed_s, &mut self.random),
                },
                was_sent: false,
            });
            self.routes.rotate_left(1);
            // After a change of the interval, the devices spread evenly over the new one.
            let is_changed = self.interval != plan.interval;
            let extra = if is_changed { self.random.f64() } else { 0.0 };
            self.due += plan.interval.mul_f64(1.0 + extra) / self.fleet.options.sharing;
            self.interval = plan.interval;
        }
    }

    /// Handles a packet of the broker. Returns whether it acknowledges a position.
    fn receive(&mut self, packet: &Packet, connected: Instant) -> io::Result<bool> {
        let stored = match packet {
            Packet::PubAck(PubAck { pkid: GREETING_ID })
            | Packet::Publish(_)
            | Packet::PubComp(_) => {
                return Ok(false);
            }
            Packet::PubAck(ack) => self.stored.iter().position(|one| one.id == ack.pkid),
            Packet::PubRec(ack) => self.stored.iter().position(|one| one.id == ack.pkid),
            Packet::SubAck(ack) if !ack.return_codes.contains(&SubscribeReasonCode::Failure) => {
                self.is_subscribed = true;
                return Ok(false);
            }
            _ => None,
        };
        let position = stored.and_then(|at| self.stored.remove(at));
        let position =
            position.ok_or_else(|| io::Error::other(format!("unexpected {packet:?}")))?;
        // The delay counts from when the position was due, so that a stalled broker cannot hide it.
        let tally = &self.fleet.tally;
        tally.delay("puback", position.due.max(connected).elapsed());
        if !self.fleet.stands(position.device) {
            tally.position(position.device, position.ts_ms);
        }
        Ok(true)
    }
}
