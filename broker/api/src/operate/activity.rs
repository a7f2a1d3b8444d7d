//! `GET cluster/activity`: the traffic of the cluster during the last hour, and the use of
//! processors and memory by each node.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use meridian_base::runtime;
use meridian_cluster::{ACTIVITY_INTERVAL, ACTIVITY_SAMPLES_MAX, ActivityCall};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use serde::Serialize;
use utoipa::ToSchema;

use super::ANSWER_TIMEOUT;
use crate::ApiState;

const PERIOD_MS: i64 = ACTIVITY_INTERVAL.as_millis() as i64;

#[derive(Serialize, ToSchema)]
pub(crate) struct ClusterActivity {
    /// One for each 5 s, oldest first. A node counts from its last start.
    traffic: Vec<ClusterTraffic>,
    /// By id.
    nodes: Vec<NodeResources>,
    /// Nodes that did not answer, or run release 0.3. The traffic is without theirs.
    #[schema(value_type = Vec<u64>)]
    missing: Vec<NodeId>,
}

/// The sums over the nodes in one period.
#[derive(Default, Serialize, ToSchema)]
struct ClusterTraffic {
    /// End of the period, epoch milliseconds.
    ts: i64,
    /// Positions of devices, over all protocols.
    fixes_per_s: f64,
    /// PUBLISH packets from clients.
    received_per_s: f64,
    /// PUBLISH packets to clients.
    sent_per_s: f64,
    /// Messages that were dropped because too many waited for their receivers.
    dropped_per_s: f64,
    connections: u64,
}

/// The use of its machine by the process of one node.
#[derive(Serialize, ToSchema)]
struct NodeResources {
    id: u64,
    /// Processor time during the last period, in percent of all `cores`; null before the first.
    #[schema(required)]
    cpu_percent: Option<f64>,
    /// Processor cores that the process may use.
    cores: u64,
    /// Memory that counts for `limits.max_memory`; null if the system does not tell it.
    #[schema(required)]
    memory_bytes: Option<u64>,
    /// `limits.max_memory`; null without a limit.
    #[schema(required)]
    memory_max_bytes: Option<u64>,
}

/// The traffic of the cluster during the last hour, and the processor time and memory of each node.
#[utoipa::path(
    get, path = "/api/v1/cluster/activity", operation_id = "getClusterActivity",
    responses((status = 200, body = ClusterActivity, description = "The activity")),
)]
pub(crate) async fn show(State(api): ApiState) -> Json<ClusterActivity> {
    let (node, now_ms) = (&api.node, runtime::wall_ms());
    let mut reports = BTreeMap::from([(node.id, node.cluster.activity.report())]);
    let mut missing = Vec::new();
    let peers = &node.broker.dispatch.peers;
    for (other, answer) in peers.call_all(ActivityCall, ANSWER_TIMEOUT).await {
        match answer {
            Ok(report) => reports.extend([(other, report)]),
            Err(_) => missing.push(other),
        }
    }
    let nodes = reports.iter().map(|(id, report)| NodeResources {
        id: id.0,
        cpu_percent: (report.busy_cores).map(|busy| 100.0 * busy / report.cores as f64),
        cores: report.cores,
        memory_bytes: report.memory_bytes,
        memory_max_bytes: report.memory_max_bytes,
    });
    Json(ClusterActivity {
        traffic: add_up(reports.values(), now_ms),
        nodes: nodes.collect(),
        missing,
    })
}

/// Adds the samples by their ages, because the clocks of the nodes may differ. Leaves out a
/// period that a node has not ended yet, or has forgotten: its sum would look like a drop.
fn add_up<'a>(
    reports: impl Iterator<Item = &'a v1::NodeActivity>,
    now_ms: i64,
) -> Vec<ClusterTraffic> {
    let mut sums: BTreeMap<i64, ClusterTraffic> = BTreeMap::new();
    let (mut first_complete, mut last_complete) = (i64::MIN, i64::MAX);
    for report in reports.filter(|report| !report.samples.is_empty()) {
        let newest = (now_ms - i64::from(report.age_ms)) / PERIOD_MS;
        first_complete = first_complete.max(newest + 1 - ACTIVITY_SAMPLES_MAX as i64);
        last_complete = last_complete.min(newest);
        for (period, sample) in (0..=newest).rev().zip(report.samples.iter().rev()) {
            let sum = sums.entry(period).or_default();
            sum.ts = period * PERIOD_MS;
            sum.fixes_per_s += sample.fixes_per_s;
            sum.received_per_s += sample.received_per_s;
            sum.sent_per_s += sample.sent_per_s;
            sum.dropped_per_s += sample.dropped_per_s;
            sum.connections += sample.connections;
        }
    }
    sums.retain(|period, _| (first_complete..=last_complete).contains(period));
    sums.into_values().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(age_ms: u32, connections: &[u64]) -> v1::NodeActivity {
        let sample = |connections: &u64| v1::ActivitySample {
            connections: *connections,
            ..Default::default()
        };
        v1::NodeActivity {
            samples: connections.iter().map(sample).collect(),
            age_ms,
            ..Default::default()
        }
    }

    #[test]
    fn a_period_is_shown_when_each_running_node_has_it() {
        let reports = [
            report(1000, &[1, 2, 3]),
            report(4000, &[10]),
            report(0, &[]),
        ];
        let sums = add_up(reports.iter(), 102_000);
        let sums: Vec<_> = sums.iter().map(|sum| (sum.ts, sum.connections)).collect();
        assert_eq!(sums, [(90_000, 1), (95_000, 12)]);

        let hours = [1000, 4000].map(|age_ms| report(age_ms, &[1; ACTIVITY_SAMPLES_MAX]));
        let sums = add_up(hours.iter(), 9_002_000);
        assert_eq!(sums.len(), ACTIVITY_SAMPLES_MAX - 1);
        assert!(sums.iter().all(|sum| sum.connections == 2));
    }
}
