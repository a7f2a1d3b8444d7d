//! The metrics: their names, their help texts, and the recorder that counts them.
//!
//! Counters of the message path are in [`crate::counters`] and become metrics when they are
//! requested. Labels are small closed sets, never a client or a device. The exception is
//! `consumer`, whose few series are made for each scrape with [`render_alone`].

mod recorder;

use meridian_geo_engine::AlertKind;
use metrics::{Counter, Histogram, describe_counter, describe_gauge, describe_histogram};
pub use recorder::MetricsRecorder;

use crate::limit_log::Limit;

/// See [`publish_commit`].
const PUBLISH_COMMIT: &str = "meridian_publish_commit_seconds";
/// See [`delivery`].
const DELIVERY: &str = "meridian_delivery_seconds";
/// See [`auth_http_request`].
const AUTH_HTTP_REQUEST: &str = "meridian_auth_http_request_seconds";
/// The name that `raft` uses.
const FLUSH: &str = "meridian_raft_flush_seconds";
/// See [`certificate_expiry`].
const CERTIFICATE_EXPIRY: &str = "meridian_certificate_expiry_seconds";

/// Kind of a metric.
#[derive(Debug, Clone, Copy)]
enum MetricKind {
    Counter,
    Gauge,
    Histogram,
}

/// Every metric, with its help text.
#[rustfmt::skip]
const METRICS: &[(&str, MetricKind, &str)] = &[
    ("meridian_alerts_total", MetricKind::Counter, "Alerts, by type."),
    (AUTH_HTTP_REQUEST, MetricKind::Histogram, "Time from a request to the authentication service to its answer, without waiting for a free slot."),
    ("meridian_auth_http_requests_total", MetricKind::Counter, "Requests to the authentication service, by result: allow, deny or ignore; without a valid answer: busy, timeout, unreachable, status or invalid."),
    ("meridian_backup_age_seconds", MetricKind::Gauge, "Age of the data in the last complete backup; missing if there is none."),
    ("meridian_backup_interval_seconds", MetricKind::Gauge, "Time from one scheduled backup to the next one, as backup.every says; missing without a schedule."),
    ("meridian_backup_log_bytes_total", MetricKind::Counter, "Bytes of log entries that this node has sent to the folder of the backups, after compression."),
    ("meridian_backup_log_gaps_total", MetricKind::Counter, "Gaps in the copy of the log: entries were purged before they were sent. A new backup follows each."),
    ("meridian_backup_log_lag_seconds", MetricKind::Gauge, "How long the oldest log entry has waited that this node has to send to the folder of the backups; missing without such a copy."),
    ("meridian_backups_damaged_total", MetricKind::Counter, "Scheduled backups in which the schedule has found damaged data. The next backup stores all data again."),
    ("meridian_backups_failed_total", MetricKind::Counter, "Scheduled backups that failed. The next attempt follows within ten minutes."),
    (CERTIFICATE_EXPIRY, MetricKind::Gauge, "Time until the certificate of the listener expires; negative after that."),
    ("meridian_bridge_connected", MetricKind::Gauge, "1 on the node that has subscribed at the other broker, otherwise 0, by bridge."),
    ("meridian_bridge_messages_total", MetricKind::Counter, "Messages from the other broker, by bridge and result: published, echo (the bridge has sent it there), unwanted (not in topics_in), forbidden or too_large."),
    ("meridian_coap_requests_total", MetricKind::Counter, "Requests of devices over CoAP, each with all its blocks, by the status of the answer, such as 2.04."),
    ("meridian_connections", MetricKind::Gauge, "Connected clients."),
    ("meridian_connections_refused_total", MetricKind::Counter, "Refused connections, by reason."),
    ("meridian_connections_total", MetricKind::Counter, "Accepted connections."),
    ("meridian_consumer_lag_alarm", MetricKind::Gauge, "Unread events of persistent sessions, compared with their limit, on the leader of the shard. 0: below 80 %. 1: 80 % or more. 2: a session loses events."),
    ("meridian_consumer_lag_events", MetricKind::Gauge, "Messages that a persistent session has not acknowledged, by consumer; for the same sessions as meridian_consumer_lag_seconds."),
    ("meridian_consumer_lag_seconds", MetricKind::Gauge, "Age of the oldest message that a persistent session has not acknowledged, by consumer (the client id); only for the 20 sessions of the cluster that are furthest behind the event log, from 5 s on."),
    ("meridian_consumer_max_lag_events", MetricKind::Gauge, "Most unacknowledged messages of any persistent session that waits for events of the log; 0 without such a session."),
    ("meridian_consumer_max_lag_seconds", MetricKind::Gauge, "Age of the oldest unacknowledged message of any persistent session that waits for events of the log; 0 without such a session."),
    ("meridian_corrections_total", MetricKind::Counter, "Corrections of alerts after late positions, by kind: missed, changed or withdrawn."),
    (DELIVERY, MetricKind::Histogram, "Time from the receipt of a message until it is written to the connection of a live subscriber, in whole milliseconds; one sample for each write, for its oldest message."),
    ("meridian_disk_free_bytes", MetricKind::Gauge, "Free space on the volume of the data directory, minus the data in memory that will be written there."),
    ("meridian_disk_full", MetricKind::Gauge, "0: enough free space. 1: less than the minimum; publications are refused if no other node can lead. 2: less than half of the minimum; the log of this node stops."),
    ("meridian_disk_min_free_bytes", MetricKind::Gauge, "Minimum of free space on the volume of the data directory."),
    ("meridian_disk_slow", MetricKind::Gauge, "1 if flushes take much longer than on other nodes, so that this node leads only shards that no other node can lead; otherwise 0."),
    ("meridian_event_sources_left_total", MetricKind::Counter, "Times that this node left the node from which it read the events of a shard, because that node failed or lagged."),
    ("meridian_events_dropped_unread_total", MetricKind::Counter, "Events that were deleted before a sink had read them, because the limit of unread events was reached, by shard."),
    ("meridian_events_served_total", MetricKind::Counter, "Events that this node sent to the subscribers of nodes without a replica, by shard."),
    ("meridian_events_unread_alarm", MetricKind::Gauge, "Unread events of sinks, compared with their limit, on the leader of the shard. 0: below 80 %. 1: 80 % or more. 2: the limit is reached, and events are deleted."),
    ("meridian_fences", MetricKind::Gauge, "Fences."),
    ("meridian_handshakes_failed_total", MetricKind::Counter, "Handshakes of TLS and WebSocket, and PROXY headers, that failed or timed out."),
    ("meridian_history_archived_bytes", MetricKind::Gauge, "Size of the tracks that a shard has moved to the archive, before compression, on its leader, by shard."),
    ("meridian_history_bytes", MetricKind::Gauge, "Size of the history of a shard on each node, before compression, on its leader, by shard."),
    ("meridian_history_copied_bytes_total", MetricKind::Counter, "Bytes of the history that this node has copied from other replicas after snapshots."),
    ("meridian_history_days_dropped_total", MetricKind::Counter, "Days of a shard's history that were deleted before history.keep, because of history.max_bytes."),
    ("meridian_history_days_lacking", MetricKind::Gauge, "Days of the history that the replica of this node has yet to copy, by shard."),
    ("meridian_history_days_lost_total", MetricKind::Counter, "Days of a shard's history that were given up, because no replica had them any more."),
    ("meridian_http_ingest_requests_total", MetricKind::Counter, "Requests of devices over HTTP, by protocol (gps, publish, osmand, owntracks, traccar, overland, opengts, homeassistant or unknown) and status."),
    ("meridian_limit_refusals_total", MetricKind::Counter, "Refusals of clients and of their actions by a limit, by its key in [limits]. Each has a line in the log, unless many others were logged a moment ago."),
    ("meridian_log_lines_dropped_total", MetricKind::Counter, "Log lines that were dropped, because standard error was blocked or could not be written."),
    ("meridian_malformed_packets_total", MetricKind::Counter, "Packets that violate the MQTT protocol."),
    ("meridian_memory_short", MetricKind::Gauge, "1 if the process uses more than limits.max_memory, so that no more messages are retained, and long queues of offline clients lose new ones; otherwise 0."),
    ("meridian_messages_dropped_total", MetricKind::Counter, "Dropped messages, by reason."),
    ("meridian_messages_received_total", MetricKind::Counter, "PUBLISH packets from clients, by QoS."),
    ("meridian_messages_redelivered_total", MetricKind::Counter, "Messages of shared subscriptions that were sent to another member, because the first one had disconnected."),
    ("meridian_messages_relayed_total", MetricKind::Counter, "Messages that are in no log and were sent to other nodes for their subscribers, once for each node."),
    ("meridian_messages_sent_total", MetricKind::Counter, "PUBLISH packets to clients, by QoS."),
    ("meridian_password_checks_total", MetricKind::Counter, "Passwords of clients and of users of the HTTP API, by method: hashed, which is slow by design, or recognised as one that was right before on this node or another one."),
    ("meridian_passwords_remembered", MetricKind::Gauge, "Users whose password this node recognises without hashing it."),
    ("meridian_positions_total", MetricKind::Counter, "Fixes, by result."),
    ("meridian_not_ready", MetricKind::Gauge, "1 for the reason why this node is not ready, as in /readyz: removed, newest_data, data_lost, leaving, draining, disk_full, standby, refused, one_way or no_leader."),
    ("meridian_notifications_total", MetricKind::Counter, "Messages of rules and reports, by channel (page, mail, browser, service or report) and result: sent, failed (it is tried again), or expired after a day of failures."),
    ("meridian_problems", MetricKind::Gauge, "Lasting problems of this node that do not make it unready, by code; missing for a code that has not occurred. `meridian cluster status` has the reason and the next step of each."),
    ("meridian_push_messages_total", MetricKind::Counter, "Notifications for browsers, by result: sent, gone (the browser has unsubscribed), refused by the push service, expired after an hour, or dropped because too many were waiting."),
    (PUBLISH_COMMIT, MetricKind::Histogram, "Time from the arrival of a publication at its shard until it is committed; one sample for each log entry, for its oldest publication."),
    ("meridian_publish_refused_total", MetricKind::Counter, "Publications that were refused because their client, device or user published too fast, as with status 429 over HTTP. The client was told when to send them again."),
    ("meridian_publish_throttled_total", MetricKind::Counter, "How often reading from an MQTT client was paused, because the client, its device or its user published too fast."),
    ("meridian_raft_applied_index", MetricKind::Gauge, "Index of the last log entry that this node has applied, by shard."),
    (FLUSH, MetricKind::Histogram, "Duration of a flush of the log to disk."),
    ("meridian_raft_flushes_total", MetricKind::Counter, "Flushes of the log to disk."),
    ("meridian_raft_joint", MetricKind::Gauge, "1 while the voters of the shard are being changed, otherwise 0. If it stays 1 for more than a minute, nodes that are needed for the change are down."),
    ("meridian_raft_leader", MetricKind::Gauge, "1 if this node is the leader of the shard, otherwise 0."),
    ("meridian_raft_notifications_dropped_total", MetricKind::Counter, "One-way messages to other nodes that were dropped, because the node was not connected or its queue was full."),
    ("meridian_raft_snapshots_installed_total", MetricKind::Counter, "Snapshots from other nodes that replaced the state of a shard on this node."),
    ("meridian_raft_transport_writes_total", MetricKind::Counter, "Writes to connections with other nodes; each write has all waiting messages."),
    ("meridian_reloads_total", MetricKind::Counter, "Reloads of changed files, by result."),
    ("meridian_repairs_total", MetricKind::Counter, "Repairs of a device after late positions, by result: done, repeated (the device changed meanwhile) or abandoned."),
    ("meridian_repairs_waiting", MetricKind::Gauge, "Devices whose late positions are not judged yet, on the leader of the shard, by shard."),
    ("meridian_replicas", MetricKind::Gauge, "Replicas of shards on this node, by state: in_use, gaining (wanted, and not in use yet) or dropping (to be deleted)."),
    ("meridian_replicas_verified_total", MetricKind::Counter, "Comparisons of all replicas of a group, by result: equal, differs or incomplete."),
    ("meridian_retained_purged_total", MetricKind::Counter, "Retained messages that were deleted, because their publishers are no longer authorized."),
    ("meridian_shard_entries_total", MetricKind::Counter, "Log entries proposed to shards."),
    ("meridian_shard_questions_total", MetricKind::Counter, "Questions to other nodes about shards without a replica here, by `question`."),
    ("meridian_sink_dead_letters_total", MetricKind::Counter, "Events that the destination of a sink rejected permanently, kept as dead letters with the reason."),
    ("meridian_sink_failed_total", MetricKind::Counter, "Failed attempts of a sink to write."),
    ("meridian_sink_lag_events", MetricKind::Gauge, "Events that a sink has not read yet."),
    ("meridian_sink_lag_seconds", MetricKind::Gauge, "Age of the oldest event that a sink has not read yet."),
    ("meridian_sink_missed_total", MetricKind::Counter, "Events that were deleted before a sink could read them."),
    ("meridian_sink_state", MetricKind::Gauge, "1 for the current state of a sink: running, retrying, blocked or paused."),
    ("meridian_sink_written_total", MetricKind::Counter, "Events that the destination of a sink has confirmed."),
    ("meridian_spans_dropped_total", MetricKind::Counter, "Spans for OpenTelemetry that were dropped, because their receiver did not take them."),
    ("meridian_standby_lag_seconds", MetricKind::Gauge, "Time since the last moment whose acknowledged messages are all on this node, while it stands by for another site; 0 on nodes that serve clients."),
    ("meridian_subscriptions", MetricKind::Gauge, "Subscriptions of the sessions on this node."),
    ("meridian_subscriptions_refused_total", MetricKind::Counter, "Refused subscriptions, by reason."),
    ("meridian_tenant_connections", MetricKind::Gauge, "Open connections on this node, by tenant."),
    ("meridian_tenant_devices", MetricKind::Gauge, "Devices with a position in the whole cluster, by tenant."),
    ("meridian_tenant_limit_refusals_total", MetricKind::Counter, "Clients and messages that a limit of a tenant has refused or delayed, by tenant and limit: connections, publish_rate or devices."),
    ("meridian_tenant_messages_received_total", MetricKind::Counter, "Messages from clients, by tenant."),
    ("meridian_tenant_messages_sent_total", MetricKind::Counter, "Messages to clients, by tenant."),
    ("meridian_tenant_received_bytes_total", MetricKind::Counter, "Bytes of the payloads of messages from clients, by tenant."),
    ("meridian_tenant_sent_bytes_total", MetricKind::Counter, "Bytes of the payloads of messages to clients, by tenant."),
    ("meridian_token_key_fetches_total", MetricKind::Counter, "Attempts to fetch the keys of the identity provider, by result: done or failed."),
];

/// Results of fixes.
const RESULTS: [&str; 7] = [
    "corrected",
    "duplicate",
    "filtered",
    "late",
    "rejected",
    "reported",
    "suppressed",
];
/// The reasons for dropped messages.
const REASONS: [&str; 19] = [
    "closed",
    "disk_full",
    "expired",
    "member_moved",
    "no_member",
    "node_stopping",
    "not_acceptable",
    "not_authorized",
    "not_logged",
    "outbox",
    "peer_away",
    "queue_full",
    "retained_quota",
    "returned_too_many",
    "slow_consumer",
    "slow_consumer_qos0",
    "tenant_devices",
    "too_far_behind",
    "too_large",
];
/// Results of comparisons of replicas.
const COMPARISONS: [&str; 3] = ["differs", "equal", "incomplete"];
/// Results of notifications.
const PUSHES: [&str; 5] = ["dropped", "expired", "gone", "refused", "sent"];
/// Results of reloads.
const RELOADS: [&str; 2] = ["done", "refused"];

/// Creates counters with the value 0 before the first count, so that `rate()` and `increase()` see
/// that count, too.
fn begin_at_zero() {
    metrics::counter!("meridian_event_sources_left_total").increment(0);
    for kind in AlertKind::ALL {
        metrics::counter!("meridian_alerts_total", "type" => kind.as_str()).increment(0);
    }
    for (_, count) in positions() {
        count.increment(0);
    }
    for reason in REASONS {
        metrics::counter!("meridian_messages_dropped_total", "reason" => reason).increment(0);
    }
    for reason in ["invalid_area", "not_authorized", "quota", "replay"] {
        metrics::counter!("meridian_subscriptions_refused_total", "reason" => reason).increment(0);
    }
    for limit in Limit::ALL {
        metrics::counter!("meridian_limit_refusals_total", "limit" => limit.label()).increment(0);
    }
    for result in COMPARISONS {
        metrics::counter!("meridian_replicas_verified_total", "result" => result).increment(0);
    }
    for method in ["hashed", "recognised"] {
        metrics::counter!("meridian_password_checks_total", "method" => method).increment(0);
    }
    for result in PUSHES {
        metrics::counter!("meridian_push_messages_total", "result" => result).increment(0);
    }
    for result in RELOADS {
        metrics::counter!("meridian_reloads_total", "result" => result).increment(0);
    }
    for result in ["done", "repeated", "abandoned"] {
        metrics::counter!("meridian_repairs_total", "result" => result).increment(0);
    }
    metrics::counter!("meridian_history_days_dropped_total").increment(0);
    metrics::counter!("meridian_history_days_lost_total").increment(0);
}

/// The same for the counters of a sink.
pub fn begin_sink_at_zero(sink: &str) {
    for name in [
        "meridian_sink_written_total",
        "meridian_sink_failed_total",
        "meridian_sink_missed_total",
        "meridian_sink_dead_letters_total",
    ] {
        metrics::counter!(name, "sink" => sink.to_owned()).increment(0);
    }
}

/// Installs the recorder of this process, and describes every metric. A second server in one
/// process counts into the recorder of the first one, and exports nothing itself.
pub fn install() -> MetricsRecorder {
    let recorder = MetricsRecorder::default();
    let _already_set = metrics::set_global_recorder(recorder.clone());
    describe_all();
    begin_at_zero();
    recorder
}

/// The text of only those metrics that `measure` sets. They do not reach the installed recorder.
pub fn render_alone(measure: impl FnOnce()) -> String {
    let recorder = MetricsRecorder::default();
    metrics::with_local_recorder(&recorder, || {
        describe_all();
        measure();
    });
    recorder.render()
}

fn describe_all() {
    for (name, kind, help) in METRICS {
        match kind {
            MetricKind::Counter => describe_counter!(*name, *help),
            MetricKind::Gauge => describe_gauge!(*name, *help),
            MetricKind::Histogram => describe_histogram!(*name, *help),
        }
    }
}

/// Counters of fixes, each with its result.
pub fn positions() -> Vec<(&'static str, Counter)> {
    let counter = |result: &'static str| {
        let counter = metrics::counter!("meridian_positions_total", "result" => result);
        (result, counter)
    };
    RESULTS.into_iter().map(counter).collect()
}

/// Time until publications are committed, seconds: one sample a log entry.
pub fn publish_commit() -> Histogram {
    metrics::histogram!(PUBLISH_COMMIT)
}

/// Time of messages through the broker, seconds: one sample for each batch that a connection takes.
pub fn delivery() -> Histogram {
    metrics::histogram!(DELIVERY)
}

/// Response time of the authentication service, seconds: one sample a request.
pub fn auth_http_request() -> Histogram {
    metrics::histogram!(AUTH_HTTP_REQUEST)
}

/// Sets how long a listener's certificate is still valid, seconds.
pub fn certificate_expiry(listener: &'static str, left_s: i64) {
    metrics::gauge!(CERTIFICATE_EXPIRY, "listener" => listener).set(left_s as f64);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn sources(folder: &Path, found: &mut Vec<String>) {
        for entry in std::fs::read_dir(folder).unwrap() {
            let path = entry.unwrap().path();
            if path.is_dir() {
                sources(&path, found);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                found.push(std::fs::read_to_string(path).unwrap());
            }
        }
    }

    #[test]
    fn every_metric_that_is_counted_anywhere_has_a_help_text() {
        // Tests run in the folder of their package.
        let here = Path::new(".");
        let mut texts = Vec::new();
        for folder in ["..", "../../raft/src", "../../sinks/src"] {
            sources(&here.join(folder), &mut texts);
        }
        let known: BTreeSet<&str> = METRICS.iter().map(|(name, ..)| *name).collect();
        let counted = regex::Regex::new(r#"(?:counter|gauge|histogram)!\(\s*"(\w+)""#).unwrap();
        let mut seen = 0;
        for text in &texts {
            for name in counted.captures_iter(text) {
                seen += 1;
                assert!(known.contains(&name[1]), "{} has no help text", &name[1]);
            }
        }
        assert!(seen > 15, "only {seen} places were found");
    }

    #[test]
    fn names_are_of_one_grammar() {
        for (name, kind, help) in METRICS {
            assert!(name.starts_with("meridian_"), "{name}");
            assert_eq!(
                matches!(kind, MetricKind::Counter),
                name.ends_with("_total"),
                "{name}"
            );
            let gauges = [
                "age_seconds",
                "expiry_seconds",
                "interval_seconds",
                "lag_seconds",
            ];
            let gauge = gauges.iter().any(|end| name.ends_with(end));
            assert_eq!(
                matches!(kind, MetricKind::Histogram),
                !gauge && name.ends_with("_seconds"),
                "{name}"
            );
            assert!(help.ends_with('.'), "{name}");
        }
    }
}
