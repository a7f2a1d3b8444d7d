//! The sinks that run on this node: started from the configuration; paused, resumed, tested and
//! replayed by operators.
//!
//! `event log ─► **sinks** ─► one pipeline a sink`. A paused sink stays paused after a restart: a
//! file in the data folder records it, with its cursors. Nothing here waits for a destination, so
//! the node starts even if one is unreachable.

mod cursors;
mod event_log;
mod move_order;
mod page_rules;

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use cursors::SinkCursors;
use event_log::ShardEvents;
use meridian_base::runtime::join_all;
use meridian_base::{runtime, small_file, telemetry};
use meridian_config::{Config, SinkConfig, SinkKind};
use meridian_core::dead_letters::{DEAD_LETTERS, SINKS_FOLDER};
use meridian_core::shards::Shards;
use meridian_fleet::notifications::NotificationSink;
use meridian_fleet::push::PushSink;
use meridian_node::node::Node;
use meridian_shard::Offset;
use meridian_sinks::file::{BucketSink, FileSink};
use meridian_sinks::grpc::GrpcSink;
use meridian_sinks::kafka::KafkaSink;
use meridian_sinks::mqtt::MqttSink;
use meridian_sinks::redis::RedisSink;
use meridian_sinks::timescale::TimescaleSink;
use meridian_sinks::webhook::WebhookSink;
use meridian_sinks::{
    AnySink, Cursors, DeadLetters, DestinationScope, Pipeline, PipelineOptions, ReplayError,
    ReplayRequest, ReplayStatus, SinkError, SinkState, SinkStatus,
};
use meridian_thread_safe::ThreadSafe;
use page_rules::PageRuleSink;

/// End of the names of folders with files that are not uploaded yet.
const SPOOL: &str = ".spool";
/// Interval between two reports to the shards of the events that sinks have not read.
const REPORT_INTERVAL: Duration = Duration::from_millis(500);

/// See the module.
#[derive(ThreadSafe)]
pub struct Sinks {
    node: Arc<Node>,
    pipelines: Vec<Pipeline>,
    configs: BTreeMap<String, SinkConfig>,
    cursors: Arc<SinkCursors>,
    folder: PathBuf,
    page_rules: Option<Arc<PageRuleSink>>,
    unread: runtime::Task,
}

impl Sinks {
    /// Starts all sinks of `config`.
    pub fn start(config: &Config, node: &Arc<Node>) -> Self {
        let shards = &node.shards;
        let folder = config.node.data_dir.join(SINKS_FOLDER);
        let cursors = SinkCursors::start(shards, &folder, config.sinks.keys());
        let start = |(name, sink): (&String, &SinkConfig)| {
            telemetry::begin_sink_at_zero(name);
            let marker = marker(&folder, name);
            let options = PipelineOptions {
                filter: sink.filter.clone(),
                paused: marker.exists(),
                cursors: read_cursors(&marker),
                batch_max: sink.batch_max,
                write_timeout: sink.timeout,
                ..PipelineOptions::default()
            };
            let sink = make_sink(name, sink, &folder, &cursors, node);
            let scope = sink.destination_scope();
            let source = ShardEvents::new(node, scope);
            let pipeline = Pipeline::start_any(name, sink, Arc::new(source), options);
            (scope, pipeline)
        };
        let sinks: Vec<(DestinationScope, Pipeline)> = config.sinks.iter().map(start).collect();
        let pipelines = sinks.iter().map(|(_, pipeline)| pipeline.clone()).collect();
        let has_own = sinks
            .iter()
            .any(|(scope, _)| *scope == DestinationScope::Own);
        shards.has_own_sinks.store(has_own, Ordering::Release);
        let page_rules = PageRuleSink::new(config, node, &cursors).map(Arc::new);
        let report = report_unread(
            Arc::clone(shards),
            sinks,
            page_rules.clone(),
            Arc::clone(&cursors),
        );
        Sinks {
            node: Arc::clone(node),
            unread: runtime::spawn(report),
            page_rules,
            pipelines,
            configs: config.sinks.clone(),
            cursors,
            folder,
        }
    }

    /// Status of each sink, by name.
    #[must_use]
    pub fn status(&self) -> Vec<SinkStatus> {
        self.pipelines.iter().map(Pipeline::status).collect()
    }

    /// Pauses a sink, or lets it continue. The state survives restarts. `false` if there is no sink
    /// of that name.
    ///
    /// # Errors
    /// The state could not be written; nothing has changed then.
    pub fn set_paused(&self, name: &str, paused: bool) -> io::Result<bool> {
        let Some(sink) = self.named(name) else {
            return Ok(false);
        };
        let marker = marker(&self.folder, name);
        if paused {
            std::fs::create_dir_all(&self.folder)?;
            write_marker(&marker, &sink.status().cursors)?;
        } else {
            match std::fs::remove_file(&marker) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        sink.set_paused(paused);
        Ok(true)
    }

    /// Makes a sink write events again that it has written, for the shards that it writes on this
    /// node. `None` if there is no sink of that name. May block on the disk.
    pub fn replay(
        &self,
        name: &str,
        request: &ReplayRequest,
    ) -> Option<Result<ReplayStatus, ReplayError>> {
        Some(self.named(name)?.replay(request))
    }

    /// Ends a sink's replay; `None` if there is no sink of that name, `Some(false)` if there is no
    /// replay.
    pub fn stop_replay(&self, name: &str) -> Option<bool> {
        Some(self.named(name)?.stop_replay())
    }

    /// Tests the connection to a sink's destination, without an event and without disturbing
    /// pending writes. `None` if there is no sink of that name.
    pub async fn test(&self, name: &str) -> Option<Result<String, SinkError>> {
        let sink = self.configs.get(name)?;
        let made = make_sink(name, sink, &self.folder, &self.cursors, &self.node);
        let late = |_| {
            let error = format!("the destination did not answer within {:?}", sink.timeout);
            Err(SinkError::Retry(error))
        };
        let tested = runtime::timeout(sink.timeout, made.test()).await;
        Some(tested.unwrap_or_else(late))
    }

    /// Stops all sinks concurrently, and then logs their cursors. The shards must still accept
    /// commands.
    pub async fn stop(&self) {
        join_all(self.pipelines.iter().map(Pipeline::stop)).await;
        // A batch may have been in progress when the sink was paused.
        let mut paused = self.status();
        paused.retain(|sink| sink.state == SinkState::Paused);
        for sink in paused {
            if let Err(error) = write_marker(&marker(&self.folder, &sink.name), &sink.cursors) {
                tracing::warn!(sink = sink.name, %error, "Could not save the cursors of a paused sink");
            }
        }
        self.unread.abort();
        if let Some(sink) = &self.page_rules {
            sink.stop().await;
        }
        self.cursors.stop().await;
    }

    fn named(&self, name: &str) -> Option<&Pipeline> {
        let mut names = self.configs.keys();
        // Both are in the order of the names.
        let at = names.position(|known| known == name)?;
        self.pipelines.get(at)
    }
}

/// Reports to each shard which events the slowest sink has not read; paused sinks and those with an
/// unreachable destination count, too.
async fn report_unread(
    shards: Arc<Shards>,
    configured: Vec<(DestinationScope, Pipeline)>,
    page_rules: Option<Arc<PageRuleSink>>,
    cursors: Arc<SinkCursors>,
) {
    loop {
        let mut sinks = configured.clone();
        if let Some(sink) = &page_rules
            && let Some(pipeline) = sink.follow_rules().await
        {
            sinks.push((DestinationScope::Shared, pipeline));
        }
        for (scope, sink) in &sinks {
            if *scope == DestinationScope::Shared {
                move_order::log_passed_seals(&shards, sink, &cursors);
            }
        }
        for shard in shards.iter() {
            let cursors = sinks.iter();
            let cursors = cursors.map(|(_, sink)| sink.confirmed_cursor(&shard.name));
            shard.unread.store(cursors.min().map(Offset));
            // Destinations that all nodes share are written by the shard's leader.
            let (leads, stores) = (shard.leading.leads(), shard.has_replica());
            let here = sinks.iter();
            let here = here.filter(|(scope, _)| leads || stores && *scope == DestinationScope::Own);
            let written = here.map(|(_, sink)| sink.cursor(&shard.name)).min();
            shard.written.here.store(written.map(Offset));
            let shared = sinks.iter();
            let shared = shared.filter(|(scope, _)| *scope == DestinationScope::Shared);
            let written = shared.map(|(_, sink)| sink.cursor(&shard.name)).min();
            shard.written.shared.store(written.map(Offset));
        }
        runtime::sleep_interval(REPORT_INTERVAL).await;
    }
}

/// Creates the sink of a configuration. Has no side effects.
fn make_sink(
    name: &str,
    config: &SinkConfig,
    folder: &Path,
    cursors: &Arc<SinkCursors>,
    node: &Arc<Node>,
) -> AnySink {
    let cursors = || cursors.of(name);
    let dead_letters = DeadLetters::new(folder.join(format!("{name}{DEAD_LETTERS}")))
        .with_max(config.dead_letters_max);
    match config.kind.clone() {
        SinkKind::File(file) => FileSink::new(file).into(),
        SinkKind::Bucket { mut files, bucket } => {
            files.path = folder.join(format!("{name}{SPOOL}"));
            BucketSink::new(files, *bucket).into()
        }
        SinkKind::Grpc(receiver) => GrpcSink::new(*receiver, cursors(), dead_letters).into(),
        SinkKind::Kafka(cluster) => KafkaSink::new(*cluster, dead_letters).into(),
        SinkKind::Mqtt(remote) => MqttSink::new(*remote, cursors(), dead_letters).into(),
        SinkKind::Notifications => AnySink::new(NotificationSink::new(Arc::clone(node), cursors())),
        SinkKind::Push(options) => {
            AnySink::new(PushSink::new(options, Arc::clone(node), cursors()))
        }
        SinkKind::Redis(server) => {
            let agreed = Arc::clone(&node.cluster.agreed);
            let sink = RedisSink::new(*server);
            sink.with_tenants(move |region| agreed.device_keys().tenant(region))
                .into()
        }
        SinkKind::Timescale(mut database) => {
            database.dead_letters_max = config.dead_letters_max;
            database.takes_messages = !config.filter.topics.is_empty();
            TimescaleSink::new(*database).into()
        }
        SinkKind::Webhook(hook) => WebhookSink::new(*hook, cursors(), dead_letters).into(),
    }
}

/// The file that exists while a sink is paused.
fn marker(folder: &Path, name: &str) -> PathBuf {
    folder.join(format!("{name}.paused"))
}

/// Replaces the file completely or not at all: also an empty one would pause the sink at the next
/// start, although the operator was told that the disk is full.
fn write_marker(marker: &Path, cursors: &Cursors) -> io::Result<()> {
    small_file::write(marker, &serde_json::to_string(cursors)?)
}

/// The cursors that a paused sink had. Without them, as in the empty files of earlier releases, all
/// events count as unwritten until the sink continues.
fn read_cursors(marker: &Path) -> Cursors {
    let file = std::fs::read(marker).unwrap_or_default();
    serde_json::from_slice(&file).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn a_pause_that_a_full_disk_does_not_take_changes_nothing_for_the_next_start() {
        let folder = tempfile::tempdir().unwrap();
        let cursors = Cursors::from([("hel".to_owned(), 7)]);
        let [paused, running] = ["audit", "history"].map(|name| marker(folder.path(), name));
        write_marker(&paused, &cursors).unwrap();
        for marker in [&paused, &running] {
            // Writes to this device fail as on a full disk.
            symlink("/dev/full", format!("{}.partial", marker.display())).unwrap();
            let full = write_marker(marker, &Cursors::new()).unwrap_err();
            assert_eq!(full.kind(), io::ErrorKind::StorageFull);
        }
        assert_eq!(read_cursors(&paused), cursors);
        assert!(!running.exists());
    }
}
