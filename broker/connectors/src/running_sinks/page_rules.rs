//! The sink of the rules on a node without the section `[notifications]`.
//!
//! The channel `page` needs no configuration. So this sink runs only while a rule has that channel,
//! and is not among the sinks that operators list and pause.

use std::sync::Arc;

use meridian_base::runtime::{self, wall_ms};
use meridian_config::{Config, SinkConfig, SinkKind};
use meridian_fleet::notifications::{NotificationSink, page_rules_since_ms};
use meridian_node::node::Node;
use meridian_sinks::{
    AnySink, CursorStore, Cursors, DestinationScope, EventSource as _, Pipeline, PipelineOptions,
    Sink as _,
};
use parking_lot::Mutex;

use super::cursors::SinkCursors;
use super::event_log::ShardEvents;

/// The sink begins this long before the oldest rule, because the clocks of the nodes differ.
const MARGIN_MS: i64 = 5000;

/// See the module.
pub(super) struct PageRuleSink {
    name: String,
    node: Arc<Node>,
    cursors: Arc<dyn CursorStore>,
    running: Mutex<Option<Pipeline>>,
}

impl PageRuleSink {
    /// `None` if the configuration has the sink of the rules.
    pub(super) fn new(
        config: &Config,
        node: &Arc<Node>,
        cursors: &Arc<SinkCursors>,
    ) -> Option<Self> {
        // With the same name, the configured sink later continues from the same cursors.
        let mut name = NotificationSink::KIND.to_owned();
        while let Some(sink) = config.sinks.get(&name) {
            if matches!(sink.kind, SinkKind::Notifications) {
                return None;
            }
            name.push('_');
        }
        Some(PageRuleSink {
            cursors: cursors.of(&name),
            name,
            node: Arc::clone(node),
            running: Mutex::default(),
        })
    }

    /// Starts or stops the sink as the rules demand. Returns it if it runs.
    pub(super) async fn follow_rules(&self) -> Option<Pipeline> {
        let Some(since_ms) = page_rules_since_ms(&self.node) else {
            self.stop().await;
            return None;
        };
        if self.running.lock().is_none() {
            let pipeline = self.start(since_ms).await;
            *self.running.lock() = Some(pipeline);
        }
        self.running.lock().clone()
    }

    async fn start(&self, since_ms: i64) -> Pipeline {
        let shards = Arc::clone(&self.node.shards);
        let source = Arc::new(ShardEvents::new(&self.node, DestinationScope::Shared));
        // The first alert would otherwise wait until the whole log is read.
        let logs = Arc::clone(&source);
        let search = move || {
            let names = shards.iter().map(|shard| &shard.name);
            Cursors::from_iter(names.map(|name| (name.clone(), offset_at(&logs, name, since_ms))))
        };
        let cursors = runtime::blocking(search).await;
        self.cursors.confirmed(&cursors);
        let options = PipelineOptions {
            filter: SinkConfig::for_alerts(SinkKind::Notifications).filter,
            cursors,
            ..PipelineOptions::default()
        };
        let sink = NotificationSink::new(Arc::clone(&self.node), Arc::clone(&self.cursors));
        Pipeline::start_any(&self.name, AnySink::new(sink), source, options)
    }

    pub(super) async fn stop(&self) {
        let running = self.running.lock().take();
        if let Some(pipeline) = running {
            pipeline.stop().await;
        }
    }
}

/// An offset before which all events were logged earlier than `since_ms` of the wall clock.
fn offset_at(logs: &ShardEvents, shard: &str, since_ms: i64) -> u64 {
    let log_ms = logs.now_ms(shard) - (wall_ms() - since_ms) - MARGIN_MS;
    let (mut low, mut high) = logs.bounds(shard);
    while low < high {
        let middle = low.midpoint(high);
        match logs.taken_at_ms(shard, middle) {
            Some(at_ms) if at_ms < log_ms => low = middle + 1,
            _ => high = middle,
        }
    }
    low
}
