//! The state of the cluster and the counters of the asked node, at one moment.

use std::collections::BTreeMap;
use std::time::Instant;

use serde_json::{Value, json};

use crate::cli::api::{ApiArgs, list};

/// See the module.
pub(super) struct Reading {
    pub(super) at: Instant,
    pub(super) nodes: Vec<Value>,
    pub(super) shards: Vec<Value>,
    pub(super) sinks: Vec<Value>,
    /// Clients of the asked node that read too slowly.
    pub(super) slow: Vec<Value>,
    /// The sum of all samples of each metric.
    pub(super) metrics: BTreeMap<String, f64>,
}

impl Reading {
    pub(super) fn read(api: &ApiArgs) -> Result<Self, String> {
        Ok(Reading {
            nodes: list(&api.list("/api/v1/nodes")?),
            shards: list(&api.list("/api/v1/shards")?),
            sinks: list(&api.list("/api/v1/sinks")?),
            slow: list(&api.list("/api/v1/clients?slow=true")?),
            metrics: sums(&api.text("/metrics")?),
            at: Instant::now(),
        })
    }

    pub(super) fn to_json(&self) -> Value {
        json!({
            "nodes": self.nodes, "shards": self.shards, "sinks": self.sinks,
            "slow_clients": self.slow, "metrics": self.metrics,
        })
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
