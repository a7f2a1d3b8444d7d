//! The state of the cluster and the counters of the asked node, at one moment.

use std::collections::BTreeMap;
use std::time::Instant;

use meridian_api::SinkCondition;
use meridian_api::answers::{ClientAnswer, NodeAnswer, ShardAnswer};
use serde_json::{Value, json};

use crate::cli::api::ApiArgs;

/// See the module.
pub(super) struct Reading {
    pub(super) at: Instant,
    pub(super) nodes: Vec<NodeAnswer>,
    pub(super) shards: Vec<ShardAnswer>,
    pub(super) sinks: Vec<SinkCondition>,
    /// Clients of the asked node that read too slowly.
    pub(super) slow: Vec<ClientAnswer>,
    /// The sum of all samples of each metric.
    pub(super) metrics: BTreeMap<String, f64>,
}

impl Reading {
    pub(super) fn read(api: &ApiArgs) -> Result<Self, String> {
        Ok(Reading {
            nodes: api.nodes()?,
            shards: api.shards()?,
            sinks: api.all("/api/v1/sinks")?,
            slow: api.all("/api/v1/clients?slow=true")?,
            metrics: sums(&api.text("/metrics")?),
            at: Instant::now(),
        })
    }

    /// The same answers as they came.
    pub(super) fn read_json(api: &ApiArgs) -> Result<Value, String> {
        Ok(json!({
            "nodes": api.all::<Value>("/api/v1/nodes")?,
            "shards": api.all::<Value>("/api/v1/shards")?,
            "sinks": api.all::<Value>("/api/v1/sinks")?,
            "slow_clients": api.all::<Value>("/api/v1/clients?slow=true")?,
            "metrics": sums(&api.text("/metrics")?),
        }))
    }
}

/// Adds up the samples of each metric in the text format of Prometheus.
fn sums(text: &str) -> BTreeMap<String, f64> {
    let mut sums = BTreeMap::new();
    for line in text.lines().filter(|line| !line.starts_with('#')) {
        let name = line.split(['{', ' ']).next().unwrap_or_default();
        let value = line.rsplit(' ').next().and_then(|value| value.parse().ok());
        // A gauge of something that no longer exists is NaN.
        if let Some(value) = value.filter(|value: &f64| value.is_finite()) {
            *sums.entry(name.to_owned()).or_insert(0.0) += value;
        }
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_samples_of_a_metric_are_added_over_its_labels() {
        let text = "# HELP a x\na{x=\"1 2\"} 1\na{x=\"3\"} 2.5\nb 7\n\nc{s=\"x\"} NaN\n";
        let expected = [("a".to_owned(), 3.5), ("b".to_owned(), 7.0)];
        assert_eq!(sums(text), BTreeMap::from(expected));
    }
}
