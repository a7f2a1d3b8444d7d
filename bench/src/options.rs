//! The command line.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Parser, Subcommand};

use crate::fleet_day::FleetOptions;
use crate::tls::Tls;

/// Load generator for MQTT brokers. Exit code 1 when a message was lost.
#[derive(Debug, Parser)]
// Benchmarks add options to a common scenario, and the last value counts.
#[command(version, args_override_self = true)]
pub(crate) struct Options {
    /// The load.
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// The load.
#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    #[command(flatten)]
    Scenario(Scenario),
    /// One process of bench/fleet-day, which gives it orders on its standard input.
    FleetDay(FleetOptions),
}

/// A load that ends by itself, with a report.
#[derive(Debug, Subcommand)]
pub(crate) enum Scenario {
    /// Many publishers, one subscriber.
    FanIn(Load),
    /// One publisher, many subscribers.
    FanOut(Load),
    /// Pairs of one publisher and one subscriber.
    P2p(Load),
    /// Devices on moving tracks publish fixes (JSON) to gps/{region}/{device}/position; a
    /// subscriber reads geo/#.
    Fleet(Load),
    /// Idle connections with one subscription each: resident bytes per connection.
    Idle(Load),
    /// Connects and disconnects repeatedly: handshakes per second.
    Connect(Load),
    /// No broker: appends messages to a file in the current folder and flushes them, as a log does
    /// (--rate, --payload, --seconds).
    Disk(Load),
}

/// Options of all scenarios.
#[derive(Debug, Clone, Args)]
pub(crate) struct Load {
    /// Address of the broker.
    #[arg(long, default_value = "127.0.0.1:1883")]
    pub(crate) broker: SocketAddr,
    /// Address that subscribers connect to instead: another node of the cluster.
    #[arg(long)]
    pub(crate) subscribe_at: Option<SocketAddr>,
    /// Addresses that publishers connect to instead, separated by commas. The devices of each
    /// region are spread over all of them.
    #[arg(long, value_delimiter = ',')]
    pub(crate) publish_at: Vec<SocketAddr>,
    /// The number in the names of clients, topics and devices, so that two runs can have the same
    /// ones. By default the process id.
    #[arg(long)]
    pub(crate) tag: Option<u32>,
    /// Use TLS 1.3 with full handshakes. The broker's certificate must be issued by this CA (PEM)
    /// and carry the name `localhost`.
    #[arg(long)]
    pub(crate) tls_ca: Option<PathBuf>,
    /// Process ids of the broker, separated by commas, for its CPU seconds and memory.
    #[arg(long, value_delimiter = ',')]
    pub(crate) broker_pid: Vec<u32>,
    /// Number of publishers (fan-in), subscribers (fan-out), pairs, devices, connections, or
    /// concurrent handshakes.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) clients: u32,
    /// Quality of service for publishing and subscribing.
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(..=2))]
    pub(crate) qos: u8,
    /// Quality of service for subscribing, if it is another one.
    #[arg(long, value_parser = clap::value_parser!(u8).range(..=2))]
    pub(crate) subscriber_qos: Option<u8>,
    /// Subscribers write each acknowledgement by itself, as most client libraries do. Otherwise
    /// one write has those of one read.
    #[arg(long)]
    pub(crate) single_acks: bool,
    /// Subscribers have persistent sessions, which stay on the broker after the run.
    #[arg(long)]
    pub(crate) persistent: bool,
    /// Fan-in: so many members of a shared subscription take the place of the subscriber.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) members: Option<u32>,
    /// Fleet: the subscriber gets only the alerts of fences.
    #[arg(long)]
    pub(crate) alerts_only: bool,
    /// Fleet: the devices are spread over so many regions, `bench-0` and so on, instead of `bench`.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) regions: Option<u32>,
    /// Payload bytes, at least 20. Fixes ignore it.
    #[arg(long, default_value_t = 64, value_parser = clap::value_parser!(u32).range(20..=65536))]
    pub(crate) payload: u32,
    /// Open loop: messages per second over all publishers, latency from the intended time of
    /// sending. 0: closed loop.
    #[arg(long, default_value_t = 0.0, value_parser = rate)]
    pub(crate) rate: f64,
    /// Maximum of messages in flight per publisher: not yet acknowledged, or at QoS 0 in the closed
    /// loop not yet delivered.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..=60000))]
    pub(crate) inflight: u16,
    /// In the closed loop, a message of QoS 1 or 2 is in flight until it is also delivered, so that
    /// no queue of the broker grows.
    #[arg(long)]
    pub(crate) await_delivery: bool,
    /// Maximum of messages in one write, if that many are due.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) burst: u32,
    /// Seconds of publishing, or of connecting.
    #[arg(long, default_value_t = 10)]
    pub(crate) seconds: u64,
    /// Seconds without any message after which the missing messages count as lost.
    #[arg(long, default_value_t = 3)]
    pub(crate) drain: u64,
    /// Threads of the generator.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) threads: u16,
    /// Print one JSON object instead of a table.
    #[arg(long)]
    pub(crate) json: bool,
}

impl Load {
    /// The TLS configuration, if TLS is on.
    pub(crate) fn tls(&self) -> std::io::Result<Option<Tls>> {
        self.tls_ca.as_deref().map(Tls::new).transpose()
    }
}

fn rate(text: &str) -> Result<f64, String> {
    let rate: f64 = text
        .parse()
        .map_err(|_| format!("{text} is not a number"))?;
    if rate.is_finite() && rate >= 0.0 {
        Ok(rate)
    } else {
        Err("must be 0 or more".into())
    }
}
