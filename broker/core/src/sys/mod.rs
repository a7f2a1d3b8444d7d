//! `$SYS/broker/…`: the state of this node, in mosquitto's set of topics, every 10 seconds.
//!
//! Numbers are those of this node since its start. `heap` is the memory of the process; `store`
//! counts all messages of the cluster that are retained or queued for sessions. `clients/expired`
//! counts the sessions of the replicas here, and `shared_subscriptions` all. `clients/active`,
//! `clients/inactive` and `messages/stored` are mosquitto's earlier names of `clients/connected`,
//! `clients/disconnected` and `store/messages/count`, which it publishes too. The numbers of a
//! shard without a replica here are those of its leader's last report.

mod load;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use load::{Load, SPANS_MIN};
use meridian_base::clock::wall_ms;
use meridian_base::counters::Counters;
use meridian_base::runtime;
use meridian_mqtt::packet::{PublishProperties, QoS};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;
use meridian_proto::cluster::v1::ShardTotals;
use meridian_shard::ShardState;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::delivery::Dispatch;
use crate::router::{Owner, RoutedMessage, topic};
use crate::session::Registry;
use crate::shards::{Shard, Shards};

const INTERVAL: Duration = Duration::from_secs(10);

/// The last value of each topic, for clients that subscribe between two rounds.
#[derive(Debug, Default)]
pub struct SysTopics(Mutex<BTreeMap<String, RoutedMessage>>);

impl SysTopics {
    /// Visits the topics that `filter` matches.
    pub fn for_each_match(&self, filter: &TopicFilter, visit: &mut impl FnMut(&RoutedMessage)) {
        self.0
            .lock()
            .values()
            .filter(|message| filter.matches(&message.topic))
            .for_each(visit);
    }
}

/// The parts of a node whose state is published.
pub struct Observed {
    pub topics: Arc<SysTopics>,
    pub shards: Arc<Shards>,
    pub registry: Arc<Registry>,
    pub dispatch: Arc<Dispatch>,
    /// When the node was started.
    pub started: Instant,
}

/// Publishes the topics until `stop` is set.
pub async fn run(node: Observed, mut stop: watch::Receiver<bool>) {
    let counters = &node.dispatch.counters;
    let mut loads: BTreeMap<&'static str, Load> = BTreeMap::new();
    let mut before = runtime::now();
    loop {
        // A large fleet takes so long to count that the entries of all shards would wait.
        let (registry, shards) = (Arc::clone(&node.registry), Arc::clone(&node.shards));
        let sessions = runtime::blocking(move || count_sessions(&registry, &shards)).await;
        let now = runtime::now();
        let elapsed = now - std::mem::replace(&mut before, now);
        let loads = rates(counters).into_iter().flat_map(|(name, total)| {
            let averages = loads.entry(name).or_default().update(total, elapsed);
            let of_span = move |(span, average): (u32, f64)| {
                (format!("load/{name}/{span}min"), format!("{average:.2}"))
            };
            SPANS_MIN.into_iter().zip(averages).map(of_span)
        });
        let values = values(&node, sessions)
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value));
        for (name, value) in values.chain(loads) {
            let name = format!("$SYS/broker/{name}");
            let Some(topic) = topic(&name) else { continue };
            let message = RoutedMessage {
                topic,
                payload: Bytes::from(value),
                qos: QoS::AtMostOnce,
                retain: true,
                properties: PublishProperties::default(),
                publisher: Text::from_static(""),
                owner: Owner::default(),
                received_ms: wall_ms(),
            };
            node.dispatch.here(&message);
            node.topics.0.lock().insert(name, message);
        }
        tokio::select! {
            biased;
            () = runtime::sleep(INTERVAL) => {}
            _ = stop.changed() => return,
        }
    }
}

/// The counters that averages are computed of.
fn rates(counters: &Counters) -> [(&'static str, u64); 9] {
    let traffic = counters.traffic();
    let sum = |counts: [u64; 3]| counts.iter().sum::<u64>();
    [
        ("bytes/received", traffic.bytes_received),
        ("bytes/sent", traffic.bytes_sent),
        ("connections", counters.connects_total()),
        ("messages/received", traffic.packets_received),
        ("messages/sent", traffic.packets_sent),
        ("publish/dropped", counters.dropped_total()),
        ("publish/received", sum(counters.received_by_qos())),
        ("publish/sent", sum(counters.sent_by_qos())),
        ("sockets", counters.connections_total()),
    ]
}

/// The messages that a replica keeps.
#[must_use]
pub fn totals(state: &ShardState) -> ShardTotals {
    let kept = state.kept();
    ShardTotals {
        retained: state.retained_count() as u64,
        kept_messages: kept.messages,
        kept_bytes: kept.bytes,
    }
}

/// The messages that all shards keep.
fn all_totals(shards: &Shards) -> ShardTotals {
    let known = |shard: &Shard| {
        let own = shard.replica().map(|state| totals(&state));
        own.or_else(|| shard.remote.report()?.totals)
    };
    let add = |sum: ShardTotals, one: ShardTotals| ShardTotals {
        retained: sum.retained + one.retained,
        kept_messages: sum.kept_messages + one.kept_messages,
        kept_bytes: sum.kept_bytes + one.kept_bytes,
    };
    let all = shards.iter().filter_map(known);
    all.fold(ShardTotals::default(), add)
}

/// All sessions, and those that wait for a client that is connected to no node.
fn count_sessions(registry: &Registry, shards: &Shards) -> (usize, usize) {
    let known = registry.all();
    let mut all = known.len();
    let mut offline = known.iter().filter(|it| !it.is_connected()).count();
    // A node without a replica has only the headings of the sessions.
    for shard in shards.iter() {
        let state = shard.state.lock();
        let (persistent, _) = state.absent_sessions().persistent("");
        all += persistent;
        offline += state.absent_sessions().offline();
    }
    (all, offline)
}

fn values(
    node: &Observed,
    (sessions, disconnected): (usize, usize),
) -> Vec<(&'static str, String)> {
    let counters = &node.dispatch.counters;
    let traffic = counters.traffic();
    let stored = all_totals(&node.shards);
    let sum = |counts: [u64; 3]| counts.iter().sum::<u64>().to_string();
    let mut values = vec![
        (
            "version",
            format!("meridian version {}", env!("CARGO_PKG_VERSION")),
        ),
        (
            "uptime",
            format!("{} seconds", runtime::since(node.started).as_secs()),
        ),
        ("clients/connected", counters.connections().to_string()),
        ("clients/active", counters.connections().to_string()),
        ("clients/disconnected", disconnected.to_string()),
        ("clients/inactive", disconnected.to_string()),
        (
            "clients/expired",
            counters.sessions_expired_total().to_string(),
        ),
        ("clients/maximum", counters.connections_max().to_string()),
        ("clients/total", sessions.to_string()),
        (
            "subscriptions/count",
            node.dispatch.subscriptions.len().to_string(),
        ),
        (
            "shared_subscriptions/count",
            node.dispatch.subscriptions.shared_count().to_string(),
        ),
        ("retained messages/count", stored.retained.to_string()),
        ("store/messages/count", stored.kept_messages.to_string()),
        ("messages/stored", stored.kept_messages.to_string()),
        ("store/messages/bytes", stored.kept_bytes.to_string()),
        ("bytes/received", traffic.bytes_received.to_string()),
        ("bytes/sent", traffic.bytes_sent.to_string()),
        ("messages/received", traffic.packets_received.to_string()),
        ("messages/sent", traffic.packets_sent.to_string()),
        (
            "publish/messages/dropped",
            counters.dropped_total().to_string(),
        ),
        ("publish/messages/received", sum(counters.received_by_qos())),
        ("publish/messages/sent", sum(counters.sent_by_qos())),
        (
            "publish/bytes/received",
            traffic.payload_received.to_string(),
        ),
        ("publish/bytes/sent", traffic.payload_sent.to_string()),
    ];
    // Not every system has this file.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    for (name, field) in [("heap/current", "VmRSS:"), ("heap/maximum", "VmHWM:")] {
        values.extend(kilobytes(&status, field).map(|kb| (name, (kb << 10).to_string())));
    }
    values
}

/// `VmRSS:     1234 kB`
fn kilobytes(status: &str, field: &str) -> Option<u64> {
    let line = status.lines().find_map(|line| line.strip_prefix(field))?;
    line.split_whitespace().next()?.parse().ok()
}
