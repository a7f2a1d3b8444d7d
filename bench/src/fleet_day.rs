//! The load of `bench/fleet-day`: trackers that behave like real ones, or their consumer.
//!
//! The process runs until its standard input ends. It reads [orders](plan::Plan::follow) from
//! there, and prints the [figures](tally::Tally) since its last report as one line of JSON.

mod consumer;
mod http_tracker;
mod plan;
mod route;
mod tally;
mod tracker;

use std::io::{self, BufRead as _, Write as _};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use clap::Args;
use mqttbytes::QoS;
use mqttbytes::v4::{Connect, LastWill};
use plan::Plan;
use tally::Tally;
use tokio::net::{TcpSocket, TcpStream};
use tokio::sync::watch;

use crate::client::Client;
use crate::tls::Tls;

/// Time limit for a connection, from its first packet to CONNACK.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Time between two reports of the devices.
const DEVICES_REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The consumer reports more often, because it may read its whole backlog within a second.
const CONSUMER_REPORT_INTERVAL: Duration = Duration::from_millis(50);

/// Options of one process of the fleet.
#[derive(Debug, Clone, Args)]
pub(crate) struct FleetOptions {
    /// Addresses of the nodes on loopback, separated by commas.
    #[arg(long, value_delimiter = ',', required = true)]
    brokers: Vec<SocketAddr>,
    /// The CA (PEM) of the brokers' certificate, which carries the name `localhost`.
    #[arg(long)]
    tls_ca: PathBuf,
    /// A certificate and its key (PEM) that each client shows.
    #[arg(long)]
    certificate: Option<PathBuf>,
    /// Each client signs in with its client id and this password.
    #[arg(long)]
    password: Option<String>,
    /// Runs the consumer of these topic filters, separated by commas, instead of devices.
    #[arg(long, value_delimiter = ',')]
    consume: Vec<String>,
    /// Sessions of the consumer. Each subscribes to all of its topic filters.
    #[arg(long, default_value_t = 1)]
    members: u32,
    /// Number of the first connection.
    #[arg(long, default_value_t = 0)]
    first: u32,
    /// Number of connections.
    #[arg(long, default_value_t = 1000)]
    devices: u32,
    /// Devices that share each connection, as behind a gateway. They send in turns.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    sharing: u32,
    /// Milliseconds between two positions of a device.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u64).range(1..))]
    interval_ms: u64,
    /// Percent of the devices that stand, and send their place all the same. `--record` lacks them.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..100))]
    standing: u32,
    /// Each connection of devices has a retained will, on `status/REGION/CLIENT`.
    #[arg(long)]
    wills: bool,
    /// QoS of the positions. At QoS 2, the PUBREC counts as the acknowledgement, and no PUBREL is
    /// sent again.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=2))]
    qos: u8,
    /// After each CONNECT, a device retains its settings, subscribes, and so receives them.
    #[arg(long)]
    greeting: bool,
    /// Percent of the connections that send requests to `--http-brokers` instead.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u32).range(..=100))]
    http: u32,
    /// Addresses of the listeners for devices with HTTPS, separated by commas.
    #[arg(long, value_delimiter = ',')]
    http_brokers: Vec<SocketAddr>,
    /// Seconds over which the devices first connect.
    #[arg(long, default_value_t = 10)]
    ramp_seconds: u64,
    /// Milliseconds that a client takes to answer the broker in its TLS handshake.
    #[arg(long, default_value_t = 0)]
    handshake_ms: u64,
    /// Milliseconds by which the times in the positions are behind the wall clock.
    #[arg(long, default_value_t = 0)]
    clock_lag_ms: u64,
    /// File for the acknowledged or received positions. Each is a little-endian number of 64 bits:
    /// the number of the device, followed by 42 bits of its time.
    #[arg(long)]
    record: PathBuf,
}

/// All that the clients of one process share.
struct Fleet {
    options: FleetOptions,
    tls: Tls,
    tally: Tally,
}

impl Fleet {
    /// The time of the devices, epoch milliseconds.
    fn clock_ms(&self) -> u64 {
        let now = SystemTime::now().duration_since(UNIX_EPOCH);
        now.unwrap_or_default().as_millis() as u64 - self.options.clock_lag_ms
    }

    fn stands(&self, device: u32) -> bool {
        device % 100 < self.options.standing
    }

    /// Waits until the connection `number` has its turn in the morning.
    async fn wait_for_turn(&self, number: u32) {
        let share = f64::from(number - self.options.first) / f64::from(self.options.devices);
        tokio::time::sleep(Duration::from_secs(self.options.ramp_seconds).mul_f64(share)).await;
    }

    /// Opens the persistent session of a client.
    async fn connect(&self, name: &str, number: u32, broker: SocketAddr) -> io::Result<Client> {
        let mut connect = Connect::new(name);
        connect.clean_session = false;
        if self.options.wills && self.options.consume.is_empty() {
            let topic = format!("status/r{}/{name}", number % route::REGIONS);
            connect.last_will = Some(LastWill::new(topic, "offline", QoS::AtLeastOnce, true));
        }
        if let Some(password) = &self.options.password {
            connect.set_login(name, password);
        }
        let connected = async {
            let stream = dial(number, broker).await?;
            Client::connect_over(stream, Some(&self.tls), connect).await
        };
        tokio::time::timeout(CONNECT_TIMEOUT, connected).await?
    }
}

/// `number` selects the client's own address on loopback, because one address has too few ports
/// for a fleet.
async fn dial(number: u32, broker: SocketAddr) -> io::Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind(([127, 0, 1, 1 + (number % 200) as u8], 0).into())?;
    socket.connect(broker).await
}

/// Runs the clients until the standard input ends.
pub(crate) fn run(options: &FleetOptions) -> io::Result<()> {
    if options.http > 0 && (options.http_brokers.is_empty() || options.sharing > 1) {
        return Err(io::Error::other(
            "--http needs --http-brokers, and no --sharing",
        ));
    }
    let fleet = Arc::new(Fleet {
        tls: Tls::of_fleet(&options.tls_ca, options.certificate.as_deref())?
            .with_delay(Duration::from_millis(options.handshake_ms)),
        tally: Tally::new(&options.record)?,
        options: options.clone(),
    });
    let (orders, plan) = watch::channel(Plan::new(Duration::from_millis(options.interval_ms)));
    // An order wakes its trackers, which takes long. So an outage leaves the others alone.
    let (other_orders, other_plan) = watch::channel(*plan.borrow());
    let reader = std::thread::spawn(move || -> io::Result<()> {
        for line in io::stdin().lock().lines() {
            let next = orders.borrow().follow(&line?)?;
            orders.send_replace(next);
            let next = next.without_outage();
            other_orders.send_if_modified(|known| std::mem::replace(known, next) != next);
        }
        Ok(())
    });
    let mut builder = tokio::runtime::Builder::new_current_thread();
    builder.enable_all().build()?.block_on(async {
        let interval = if options.consume.is_empty() {
            for number in options.first..options.first + options.devices {
                let plan = match Plan::is_in_outage_area(number) {
                    true => &plan,
                    false => &other_plan,
                };
                let (fleet, plan) = (Arc::clone(&fleet), plan.clone());
                match number % 100 + options.http >= 100 {
                    true => tokio::spawn(http_tracker::run(fleet, number, plan)),
                    false => tokio::spawn(tracker::run(fleet, number, plan)),
                };
            }
            DEVICES_REPORT_INTERVAL
        } else {
            for member in 0..options.members {
                tokio::spawn(consumer::run(Arc::clone(&fleet), member, plan.clone()));
            }
            CONSUMER_REPORT_INTERVAL
        };
        let mut reports = tokio::time::interval(interval);
        while !reader.is_finished() {
            reports.tick().await;
            writeln!(io::stdout(), "{}", fleet.tally.take_report()?)?;
        }
        io::Result::Ok(())
    })?;
    let ended = reader.join();
    ended.unwrap_or_else(|_| Err(io::Error::other("the reader of the orders has failed")))
}
