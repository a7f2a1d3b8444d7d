//! The destinations of sinks: a real Kafka and a real PostgreSQL, each behind a link that can be
//! cut. Their own client programs read the stored data, past the link.

#[path = "../../sinks/tests/support/kafka.rs"]
mod kafka;
#[path = "../../sinks/tests/support/postgres.rs"]
mod postgres;
#[path = "../../sinks/tests/support/process.rs"]
mod process;
#[path = "../../sinks/tests/support/s3.rs"]
pub(crate) mod s3;

use std::net::{Ipv4Addr, SocketAddr};

use kafka::{Consumed, Kafka};
use postgres::Postgres;
pub(crate) use process::free_port;
use serde_json::{Value, json};

use crate::events::Kind;
use crate::relay::Relay;

/// Name of the sink to PostgreSQL in the nodes' configuration.
pub(crate) const HISTORY: &str = "history";
/// Name of the sink to Kafka without transactions.
pub(crate) const LAKE: &str = "lake";
/// Name of the sink to Kafka with transactions.
pub(crate) const EXACT: &str = "exact";
/// Name of the sink to a file on each node.
pub(crate) const AUDIT: &str = "audit";
/// The file of the sink [`AUDIT`], in the node's folder.
pub(crate) const AUDIT_FILE: &str = "events.ndjson";
/// The event log must end soon after the last fix, because the destinations are read afterwards.
/// Otherwise the clock would raise alerts for the silent devices a minute later.
const GEO_SECTION: &str = "[geo]\noffline_grace = \"5s\"\nmax_silence = \"off\"\n";

/// A destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Destination {
    Postgres,
    Kafka,
}

impl Destination {
    /// The sinks that write to this destination.
    pub(crate) fn sinks(self) -> &'static [&'static str] {
        match self {
            Destination::Postgres => &[HISTORY],
            Destination::Kafka => &[LAKE, EXACT],
        }
    }

    pub(crate) fn other(self) -> Self {
        match self {
            Destination::Postgres => Destination::Kafka,
            Destination::Kafka => Destination::Postgres,
        }
    }
}

/// A fault of a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fault {
    /// `kill -9`, then a start on the same data.
    Kill,
    /// SIGSTOP: connections stay open, and the server does not answer.
    Pause,
    /// The link passes no bytes.
    Cut,
}

/// A message in a destination.
pub(crate) struct Stored {
    pub(crate) event_id: String,
    pub(crate) payload: String,
}

/// Both running destinations and their links.
pub(crate) struct Destinations {
    postgres: Postgres,
    kafka: Kafka,
    to_postgres: Relay,
    to_kafka: Relay,
}

impl Destinations {
    /// Starts both servers.
    pub(crate) async fn start() -> Result<Self, String> {
        let at = |port| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        let describe = |error: std::io::Error| error.to_string();
        let kafka_port = free_port();
        let to_kafka = Relay::start(at(kafka_port)).await.map_err(describe)?;
        let relayed = to_kafka.address.port();
        let (postgres, kafka) = tokio::task::block_in_place(|| {
            let (postgres, mut kafka) = (
                Postgres::start(),
                Kafka::prepare_behind(&format!("127.0.0.1:{relayed}"), kafka_port),
            );
            kafka.run();
            (postgres, kafka)
        });
        let to_postgres = Relay::start(at(postgres.port)).await.map_err(describe)?;
        Ok(Destinations {
            postgres,
            kafka,
            to_postgres,
            to_kafka,
        })
    }

    /// Configuration sections of the sinks that write to these destinations.
    pub(crate) fn sections(&self) -> String {
        let (postgres, kafka) = (self.to_postgres.address, self.to_kafka.address);
        let all = "events = [\"position\", \"alert\"]\ntopics = [\"cmd/+/+/telemetry\"]";
        format!(
            "[sinks.{HISTORY}]\ntype = \"timescale\"\nurl = \"postgres://meridian@{postgres}/meridian\"\ntimeout = \"3s\"\n{all}\n\
             [sinks.{LAKE}]\ntype = \"kafka\"\nbootstrap_servers = \"{kafka}\"\ntopic_prefix = \"{LAKE}.\"\ntimeout = \"5s\"\n{all}\n\
             [sinks.{EXACT}]\ntype = \"kafka\"\nbootstrap_servers = \"{kafka}\"\ntopic_prefix = \"{EXACT}.\"\ntimeout = \"5s\"\n{all}\n\
             transactional = true\n[sinks.{AUDIT}]\ntype = \"file\"\npath = \"{AUDIT_FILE}\"\n{all}\n\
             {GEO_SECTION}"
        )
    }

    /// Injects the fault, and returns when it is in effect. Blocks.
    pub(crate) fn inject(&mut self, destination: Destination, fault: Fault) {
        match (destination, fault) {
            (Destination::Postgres, Fault::Kill) => self.postgres.kill(),
            (Destination::Postgres, Fault::Pause) => self.postgres.freeze(),
            (Destination::Postgres, Fault::Cut) => self.to_postgres.cut(true),
            (Destination::Kafka, Fault::Kill) => self.kafka.kill(),
            (Destination::Kafka, Fault::Pause) => self.kafka.freeze(),
            (Destination::Kafka, Fault::Cut) => self.to_kafka.cut(true),
        }
    }

    /// Ends the fault, and returns when the server answers. Blocks.
    pub(crate) fn repair(&mut self, destination: Destination, fault: Fault) {
        match (destination, fault) {
            (Destination::Postgres, Fault::Kill) => self.postgres.run(),
            (Destination::Postgres, Fault::Pause) => self.postgres.thaw(),
            (Destination::Postgres, Fault::Cut) => self.to_postgres.cut(false),
            (Destination::Kafka, Fault::Kill) => self.kafka.run(),
            (Destination::Kafka, Fault::Pause) => self.kafka.thaw(),
            (Destination::Kafka, Fault::Cut) => self.to_kafka.cut(false),
        }
    }

    /// Bytes that passed the link so far, in both directions.
    pub(crate) fn passed(&self, destination: Destination) -> u64 {
        match destination {
            Destination::Postgres => self.to_postgres.passed(),
            Destination::Kafka => self.to_kafka.passed(),
        }
    }

    /// All rows of a table in the order of the log, one a line: positions as the event's JSON,
    /// alerts as in [`shown_of_alert`].
    pub(crate) fn rows(&self, kind: Kind) -> String {
        self.postgres.query(match kind {
            Kind::Position => POSITIONS,
            Kind::Alert => ALERTS,
        })
    }

    /// All messages in PostgreSQL, in the order of the log.
    pub(crate) fn messages(&self) -> Vec<Stored> {
        let rows = self.postgres.query(MESSAGES);
        let stored = |row: &str| {
            let (event_id, payload) = row.split_once('|').unwrap_or_default();
            Stored {
                event_id: event_id.to_owned(),
                payload: payload.to_owned(),
            }
        };
        rows.lines().map(stored).collect()
    }

    /// Same as [`Destinations::records`], for the messages of a sink to Kafka.
    pub(crate) fn message_records(&self, sink: &str, at_least: usize) -> Vec<Stored> {
        let topic = format!("{sink}.messages");
        let consumed = self.kafka.consume(&topic, "read_committed", at_least);
        let stored = |record: Consumed| Stored {
            event_id: record.header("event-id").to_owned(),
            payload: record.value,
        };
        consumed.into_iter().map(stored).collect()
    }

    /// Rows in the table of dead letters.
    pub(crate) fn dead_letters(&self) -> u64 {
        self.postgres.count("meridian_dead_letters")
    }

    /// All records of a topic, partition by partition, each in its order. Repeats the read while
    /// there are fewer than `at_least`.
    pub(crate) fn records(&self, topic: &str, at_least: usize) -> Vec<String> {
        let consumed = self.kafka.consume(topic, "read_committed", at_least);
        consumed.into_iter().map(|record| record.value).collect()
    }
}

/// A PostgreSQL that suffers no fault.
pub(crate) struct Database(Postgres);

impl Database {
    /// Starts the server. Blocks.
    pub(crate) fn start() -> Self {
        Database(Postgres::start())
    }

    /// The configuration section of the sink `name`, which writes to this server.
    pub(crate) fn section(&self, name: &str) -> String {
        let port = self.0.port;
        format!(
            "[sinks.{name}]\ntype = \"timescale\"\nurl = \"postgres://meridian@127.0.0.1:{port}/meridian\"\ntimeout = \"3s\"\n"
        )
    }

    /// Device and timestamp of all positions, one for each row.
    pub(crate) fn positions(&self) -> Vec<(String, u64)> {
        let rows = self
            .0
            .query("select device, (extract(epoch from time) * 1000)::bigint from positions");
        let position = |row: &str| {
            let (device, ts_ms) = row.split_once('|')?;
            Some((device.to_owned(), ts_ms.parse().ok()?))
        };
        rows.lines().filter_map(position).collect()
    }

    /// Number of alerts, and how many of them repeat another one of the same device and time.
    pub(crate) fn alerts(&self) -> (u64, u64) {
        let all = self.0.count("alerts");
        let distinct = "select count(*) from (select distinct device, type, fence_id, time from alerts) as one";
        let distinct: u64 = self.0.query(distinct).trim().parse().unwrap_or_default();
        (all, all.saturating_sub(distinct))
    }
}

const POSITIONS: &str = "select jsonb_strip_nulls(jsonb_build_object('schema', 'meridian.position.v1', \
    'event_id', event_id, 'device', device, 'region', region, 'shard', shard, 'offset', \"offset\", \
    'ts', (extract(epoch from time) * 1000)::bigint, 'lat', lat, 'lon', lon, 'speed_mps', speed_mps, \
    'course_deg', course_deg, 'accuracy_m', accuracy_m, 'alt_m', alt_m, 'battery_pct', battery_pct, \
    'ignition', ignition, 'odometer_m', odometer_m, 'alarm', alarm, 'attrs', attrs, \
    'received_ts', (extract(epoch from received) * 1000)::bigint, 'distance_m', distance_m, \
    'speed_calc_mps', speed_calc_mps, 'odometer_calc_m', odometer_calc_m, 'fences', to_jsonb(fences), \
    'suppressed', suppressed, 'late', late)) from positions order by shard, \"offset\"";

const MESSAGES: &str =
    "select event_id, payload_text from meridian_messages order by shard, \"offset\"";

const ALERTS: &str = "select jsonb_strip_nulls(jsonb_build_object('event_id', event_id, 'type', type, \
    'ts', (extract(epoch from time) * 1000)::bigint, 'device', device, 'region', region, 'shard', shard, \
    'offset', \"offset\", 'fence', fence_id, 'rev', fence_rev, 'lat', lat, 'lon', lon, 'from_lon', previous_lon, \
    'received_ts', (extract(epoch from received) * 1000)::bigint)) from alerts order by shard, \"offset\"";

/// The columns of an alert that PostgreSQL shows.
pub(crate) fn shown_of_alert(alert: &Value) -> Value {
    let mut shown = json!({
        "event_id": alert["event_id"], "type": alert["type"], "ts": alert["ts"], "device": alert["device"],
        "region": alert["region"], "shard": alert["shard"], "offset": alert["offset"], "fence": alert["fence"]["id"],
        "rev": alert["fence"]["rev"], "lat": alert["position"]["lat"], "lon": alert["position"]["lon"],
        "from_lon": alert["previous"]["lon"], "received_ts": alert["received_ts"],
    });
    if let Some(fields) = shown.as_object_mut() {
        fields.retain(|_, value| !value.is_null());
    }
    shown
}
