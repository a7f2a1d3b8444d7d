//! The tracker in a vehicle of the demo: an MQTT client that sends fixes and answers commands.
//!
//! `itinerary ─► **tracker** ─► nodes`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use meridian_base::clock::wall_ms;
use meridian_mqtt::packet::{Publish, QoS};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::company::{REGION, SHUTTLE, is_on_esplanadi};
use super::itinerary::{DemoFix, Itinerary};
use super::nodes::{RECONNECT_DELAY, client_options};
use crate::cli::CommandResult;
use crate::cli::client::{ConnectOptions, MqttClient};

const FIX_INTERVAL: Duration = Duration::from_secs(3);
const FIX_INTERVAL_MIN: Duration = Duration::from_millis(100);
/// A job for parked vehicles needs a position of the last 30 seconds.
const PARKED_FIX_INTERVAL: Duration = Duration::from_secs(20);
/// The hired vehicles share this rate, which nodes without optimisation can take on two cores.
const HIRED_FIXES_PER_S: u32 = 200;
/// Longer than `geo.offline_grace`, so that the vehicle is shown as offline.
const OUTAGE_MS: i64 = 60_000;

/// The values that all trackers share.
pub(super) struct FleetRun {
    pub(super) started_ms: i64,
    /// The itineraries pass so many times faster than the clock.
    pub(super) speed: u32,
    pub(super) devices: u32,
    /// The MQTT ports of the nodes.
    pub(super) ports: Vec<u16>,
    pub(super) published: AtomicU64,
}

struct DemoTracker {
    run: Arc<FleetRun>,
    itinerary: Itinerary,
    interval: Duration,
    /// The fixes of the last outage, until a node has them.
    stored: Vec<DemoFix>,
}

/// Drives one vehicle, for ever.
pub(super) async fn drive(itinerary: Itinerary, run: Arc<FleetRun>) {
    let vehicle = itinerary.vehicle;
    let mut interval = (FIX_INTERVAL / run.speed).max(FIX_INTERVAL_MIN);
    if vehicle.is_hired() {
        interval = interval.max(Duration::from_secs(1) * run.devices / HIRED_FIXES_PER_S);
    }
    sleep(interval * vehicle.0 / run.devices).await;
    let mut tracker = DemoTracker {
        run: Arc::clone(&run),
        itinerary,
        interval,
        stored: Vec::new(),
    };
    // A vehicle whose node has stopped connects to the next one.
    for port in run.ports.iter().cycle().skip(vehicle.0 as usize) {
        let mut options = client_options(format!("demo-{}", vehicle.device()), *port);
        if !vehicle.is_hired() {
            // Commands wait in the session while the vehicle has no network.
            (options.clean_start, options.session_expiry_s) = (false, 3600);
        }
        match tracker.drive_connected(&options).await {
            Ok(()) => tracker.drive_without_network().await,
            Err(error) => {
                // Thousands of these lines would hide the addresses of the demo.
                if !vehicle.is_hired() {
                    let device = vehicle.device();
                    tracing::warn!(device, error, "A vehicle lost its connection; reconnecting");
                }
                sleep(RECONNECT_DELAY + interval * vehicle.0 / run.devices).await;
            }
        }
    }
}

impl DemoTracker {
    /// Returns when the vehicle loses its network.
    async fn drive_connected(&mut self, options: &ConnectOptions) -> CommandResult {
        let vehicle = self.itinerary.vehicle;
        let mut client = MqttClient::connect(options).await?;
        let commands = format!("cmd/{REGION}/{}/#", vehicle.device());
        client
            .subscribe(&[commands], QoS::AtLeastOnce, false)
            .await?;
        let mut quiet_until = None;
        loop {
            let (fix, now) = (self.fix(), Instant::now());
            if vehicle == SHUTTLE && self.stored.is_empty() && is_on_esplanadi(fix.spot()) {
                return Ok(());
            }
            if fix.ignition || quiet_until.is_none_or(|until| now >= until) {
                self.publish(&mut client, json!(fix), 1).await?;
                quiet_until = (!fix.ignition).then_some(now + PARKED_FIX_INTERVAL);
            }
            // Like many real trackers, this one sends its present place before the stored ones.
            if !self.stored.is_empty() {
                self.publish(&mut client, json!(self.stored), self.stored.len())
                    .await?;
                self.stored.clear();
            }
            while let Some(command) = client.message_before(now + self.interval).await? {
                answer(&mut client, &command).await?;
            }
        }
    }

    async fn drive_without_network(&mut self) {
        let until_ms = self.itinerary_ms() + OUTAGE_MS;
        while self.itinerary_ms() < until_ms {
            let fix = self.fix();
            self.stored.push(fix);
            sleep(self.interval).await;
        }
    }

    fn itinerary_ms(&self) -> i64 {
        self.run.started_ms + (wall_ms() - self.run.started_ms) * i64::from(self.run.speed)
    }

    fn fix(&mut self) -> DemoFix {
        let mut fix = self.itinerary.fix_at(self.itinerary_ms());
        fix.ts = wall_ms();
        fix
    }

    async fn publish(&self, client: &mut MqttClient, fixes: Value, count: usize) -> CommandResult {
        let topic = self.itinerary.vehicle.position_topic();
        client
            .publish(&topic, fixes.to_string().into(), QoS::AtLeastOnce, false)
            .await?;
        self.run
            .published
            .fetch_add(count as u64, Ordering::Relaxed);
        Ok(())
    }
}

/// Answers a command of the API. A plain message to the vehicle has no topic for an answer.
async fn answer(client: &mut MqttClient, command: &Publish) -> CommandResult {
    let properties = command.properties.0.as_deref();
    let Some(topic) = properties.and_then(|all| all.response_topic.as_ref()) else {
        return Ok(());
    };
    client
        .publish(
            topic.as_str(),
            Bytes::from_static(b"done"),
            QoS::AtLeastOnce,
            false,
        )
        .await
}
