//! The load and the advice in `meridian cluster status`.

use meridian_proto::NodeId;
use serde::Deserialize;

use super::api::display;

/// The answer of `GET cluster/load`.
#[derive(Deserialize)]
pub(super) struct ShownLoad {
    nodes: Vec<ShownNodeLoad>,
    shards: Vec<ShownShardLoad>,
    advice: Vec<ShownAdvice>,
}

#[derive(Deserialize)]
struct ShownNodeLoad {
    id: NodeId,
    work_percent: Option<u64>,
}

#[derive(Deserialize)]
struct ShownShardLoad {
    shard: String,
    fixes_per_s: Option<f64>,
    balanced: bool,
}

#[derive(Deserialize)]
struct ShownAdvice {
    text: String,
}

impl ShownLoad {
    /// Whether the balance has chosen the place of a shard.
    pub(super) fn is_balanced(&self, shard: &str) -> bool {
        self.of_shard(shard).is_some_and(|load| load.balanced)
    }

    /// The work of a node in per cent, if it is measured.
    pub(super) fn work(&self, node: NodeId) -> Option<String> {
        let load = self.nodes.iter().find(|load| load.id == node)?;
        Some(format!("{}%", load.work_percent?))
    }

    /// The fixes of a shard in a second, if they are measured.
    pub(super) fn fix_rate(&self, shard: &str) -> Option<String> {
        Some(format!("{:.0}", self.of_shard(shard)?.fixes_per_s?))
    }

    /// The advice, with one line for each step.
    pub(super) fn advice(&self) -> String {
        let line = |step: &ShownAdvice| format!("advice: {}", display(&step.text));
        Vec::from_iter(self.advice.iter().map(line)).join("\n")
    }

    fn of_shard(&self, shard: &str) -> Option<&ShownShardLoad> {
        self.shards.iter().find(|load| load.shard == shard)
    }
}
