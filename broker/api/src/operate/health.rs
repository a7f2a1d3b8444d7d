//! `/healthz`, `/readyz`, `/metrics`.

use std::sync::Arc;

use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::IntoResponse;
use meridian_auth::Scope;
use meridian_base::log_queue::{self, LogQueue};
use meridian_base::runtime::wall_ms;
use meridian_base::startup::{REACH_TIMEOUT, Startup};
use meridian_base::telemetry;
use meridian_cluster::{NotReady, disk_full};
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_raft::SpaceLevel;
use meridian_shard::META_GROUP;

use crate::access::caller::Caller;
use crate::http::request::Lenient;
use crate::operate::{backup, consumer_lag};
use crate::tenants::usage;
use crate::{Api, ApiState};

/// Liveness of the process.
#[utoipa::path(
    get, path = "/healthz", operation_id = "healthz",
    responses((status = 200, body = String, description = "The process runs")),
)]
pub(crate) async fn alive() -> &'static str {
    "ok\n"
}

/// The node replays its log, or waits until the cluster accepts it.
pub(crate) async fn starting(State(startup): State<Arc<Startup>>) -> impl IntoResponse {
    (StatusCode::SERVICE_UNAVAILABLE, startup.to_text())
}

/// Same as [`starting`], for the readiness probe of an ordered start.
pub(crate) async fn starting_in_order(State(startup): State<Arc<Startup>>) -> impl IntoResponse {
    in_order(
        (StatusCode::SERVICE_UNAVAILABLE, startup.to_text()),
        startup.lacks_nodes(),
    )
}

/// Readiness of the node for clients.
///
/// A node stays ready while the shard of a region has no majority, and names that shard.
#[utoipa::path(
    get, path = "/readyz", operation_id = "readyz",
    params(("strict" = Option<bool>, Query,
        description = "With `true`, each shard must serve. Ask this before you stop another node.")),
    responses(
        (status = 200, body = String, description = "The node is ready"),
        (status = 503, body = String,
            description = "The node is not ready; the text has the reason and the next step"),
    ),
)]
pub(crate) async fn ready(
    State(api): ApiState,
    Lenient(parameters): Lenient,
) -> Result<impl IntoResponse, HttpProblem> {
    let not_ready = match parameters.boolean("strict")? {
        Some(true) => api.node.cluster.readiness.not_strictly_ready(),
        _ => api.node.cluster.readiness.probe().await,
    };
    Ok(readiness(&api.node, not_ready))
}

/// Readiness for an ordered start, in which each node starts only when the one before is ready.
#[utoipa::path(
    get, path = "/readyz/ordered", operation_id = "readyzOrdered",
    responses(
        (status = 200, body = String,
            description = "The node is ready, or it has waited for 5 s for nodes that do not \
            answer, so the next one can start"),
        (status = 503, body = String,
            description = "The node is not ready, although enough other nodes answer; the text has \
            the reason and the next step"),
    ),
)]
pub(crate) async fn ready_in_order(State(api): ApiState) -> impl IntoResponse {
    let node = &api.node;
    let lacks_nodes =
        node.cluster.uptime() >= REACH_TIMEOUT && node.cluster.readiness.lacks_nodes();
    // A node that stands by may do so for years.
    in_order(
        readiness(node, node.cluster.readiness.probe().await),
        lacks_nodes || node.cluster.meta.is_standby(),
    )
}

/// Lets an ordered start go on with the next node if this one waits for it.
fn in_order((status, text): (StatusCode, String), lacks_nodes: bool) -> (StatusCode, String) {
    if status.is_success() || !lacks_nodes {
        return (status, text);
    }
    (StatusCode::OK, format!("the next node can start\n{text}"))
}

fn readiness(node: &Node, not_ready: Option<NotReady>) -> (StatusCode, String) {
    if let Some(not_ready) = not_ready {
        let body = format!("{}\n{}\n", not_ready.reason(), not_ready.next_step());
        return (StatusCode::SERVICE_UNAVAILABLE, body);
    }
    let mut lines = vec!["ready".to_owned()];
    let space = node.cluster.vitals.space();
    if space.level() > SpaceLevel::Ample {
        lines.push(disk_full(space.free(), space.min_free()));
    }
    let lacking = node.cluster.readiness.waiting_for();
    if !lacking.is_empty() {
        lines.push(format!("without the shards: {}", lacking.join(" ")));
    }
    (StatusCode::OK, lines.join("\n") + "\n")
}

/// The metrics, in the Prometheus text format.
///
/// A user of a tenant gets only the metrics `meridian_tenant_*` of that tenant.
#[utoipa::path(
    get, path = "/metrics", operation_id = "metrics",
    responses((status = 200, body = String, description = "The metrics")),
)]
pub(crate) async fn metrics(State(api): ApiState, caller: Caller) -> impl IntoResponse {
    let text = metrics_for(&api, caller.scope()).await;
    ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}

async fn metrics_for(api: &Api, scope: &Scope) -> String {
    match scope.tenant() {
        Some(tenant) => telemetry::render_alone(|| usage::measure(&api.node, &tenant.name)),
        None => all_metrics(api) + &consumer_lag::render(&api.node).await,
    }
}

fn all_metrics(api: &Api) -> String {
    let node = &api.node;
    metrics::gauge!("meridian_connections").set(node.broker.counters.connections() as f64);
    metrics::counter!("meridian_connections_total")
        .absolute(node.broker.counters.connections_total());
    for (qos, count) in node
        .broker
        .counters
        .received_by_qos()
        .into_iter()
        .enumerate()
    {
        metrics::counter!("meridian_messages_received_total", "qos" => qos.to_string())
            .absolute(count);
    }
    for (qos, count) in node.broker.counters.sent_by_qos().into_iter().enumerate() {
        metrics::counter!("meridian_messages_sent_total", "qos" => qos.to_string()).absolute(count);
    }
    if let Some(certificates) = node.cluster.certificates.get() {
        certificates.measure(wall_ms().div_euclid(1000));
    }
    if let Some(age) = backup::age(node) {
        metrics::gauge!("meridian_backup_age_seconds").set(age.as_secs_f64());
    }
    if let Some(schedule) = &api.schedule {
        let every = schedule.options.every;
        metrics::gauge!("meridian_backup_interval_seconds").set(every.as_secs_f64());
        if schedule.options.log_every.is_some() {
            let lag = schedule.sending().lag();
            metrics::gauge!("meridian_backup_log_lag_seconds").set(lag.as_secs_f64());
        }
    }
    measure_standby(node);
    let lines_dropped = log_queue::stderr().map_or(0, LogQueue::dropped);
    metrics::counter!("meridian_log_lines_dropped_total").absolute(lines_dropped);
    #[expect(clippy::disallowed_methods, reason = "no tenant gets this metric")]
    let fences = node.cluster.meta.lock().fences().len();
    metrics::gauge!("meridian_fences").set(fences as f64);
    let passwords = node.broker.auth.verified().count();
    metrics::gauge!("meridian_passwords_remembered").set(passwords as f64);
    measure_disk(node);
    let not_ready = node.cluster.readiness.not_ready();
    for code in NotReady::CODES {
        let is_reason = not_ready
            .as_ref()
            .is_some_and(|reason| reason.code() == code);
        metrics::gauge!("meridian_not_ready", "reason" => code).set(f64::from(u8::from(is_reason)));
    }
    metrics::gauge!("meridian_subscriptions").set(node.broker.dispatch.subscriptions.len() as f64);
    measure_groups(node);
    measure_replicas(node);
    // Also the removed ones: the recorder cannot drop a gauge, whose last value would stay.
    for tenant in node.broker.auth.cluster().tenant_records().keys() {
        usage::measure(node, tenant);
    }
    api.metrics.render()
}

/// A node that has not caught up since its start is at least so far behind.
fn measure_standby(node: &Node) {
    let lag = node.cluster.standby.lag();
    let lag = lag.unwrap_or_else(|| node.cluster.uptime());
    let lag_s = if node.cluster.meta.is_standby() {
        lag.as_secs_f64()
    } else {
        0.0
    };
    metrics::gauge!("meridian_standby_lag_seconds").set(lag_s);
}

fn measure_disk(node: &Node) {
    let space = node.cluster.vitals.space();
    metrics::gauge!("meridian_disk_free_bytes").set(space.free() as f64);
    metrics::gauge!("meridian_disk_min_free_bytes").set(space.min_free() as f64);
    metrics::gauge!("meridian_disk_full").set(match space.level() {
        SpaceLevel::Ample => 0.0,
        SpaceLevel::Low => 1.0,
        SpaceLevel::Exhausted => 2.0,
    });
    metrics::gauge!("meridian_disk_slow").set(f64::from(u8::from(node.cluster.vitals.is_slow())));
}

fn measure_replicas(node: &Node) {
    let report = meridian_cluster::replica_report(&node.cluster);
    for (state, count) in [
        ("in_use", report.replicas),
        ("gaining", report.replicas_gaining.len()),
        ("dropping", report.replicas_dropping.len()),
    ] {
        metrics::gauge!("meridian_replicas", "state" => state).set(count as f64);
    }
}

fn measure_groups(node: &Node) {
    let joint = |group: &str, status: &meridian_raft::GroupStatus| {
        let joint = f64::from(u8::from(status.joint));
        metrics::gauge!("meridian_raft_joint", "shard" => group.to_owned()).set(joint);
    };
    joint(META_GROUP, &node.cluster.meta.group().status());
    for shard in node.shards.iter() {
        let status = node.cluster.groups.shard_status(shard);
        joint(&shard.name, &status);
        // A leader that has lost its majority keeps its role, and must not silence the alert.
        let leads = f64::from(u8::from(shard.group.is_leader() && !shard.is_down()));
        metrics::gauge!("meridian_raft_leader", "shard" => shard.name.clone()).set(leads);
        metrics::gauge!("meridian_raft_applied_index", "shard" => shard.name.clone())
            .set(status.applied_index as f64);
    }
    for shard in node.shards.removed() {
        let name = || shard.name.clone();
        // The recorder cannot drop a gauge. Without this, the last values would stay.
        for gauge in [
            metrics::gauge!("meridian_raft_joint", "shard" => name()),
            metrics::gauge!("meridian_raft_leader", "shard" => name()),
            metrics::gauge!("meridian_raft_applied_index", "shard" => name()),
            metrics::gauge!("meridian_events_unread_alarm", "shard" => name()),
            metrics::gauge!("meridian_consumer_lag_alarm", "shard" => name()),
        ] {
            gauge.set(f64::NAN);
        }
    }
}
