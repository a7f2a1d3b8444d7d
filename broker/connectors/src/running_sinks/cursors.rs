//! Cursors of sinks whose destinations keep none. They are in the log of the shard whose events
//! they count.
//!
//! `confirmed ─► **sink cursors** ─► the shard's log ─► its state, on every node`. The next leader
//! of the shard continues from there. A cursor is logged after the destination has confirmed the
//! events, and only at intervals: events confirmed since then are sent again after a failover, and
//! none is skipped.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_core::router::ShardIndex;
use meridian_core::shards::{Shard, Shards};
use meridian_shard::log;
use meridian_sinks::{CursorStore, Cursors, SinkError};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

/// Interval between two entries that move cursors of one shard.
const INTERVAL: Duration = Duration::from_millis(300);
/// How long the last of these entries may take when the node stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of the checks whether the log has the cursors of the old files.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// See the module.
pub(crate) struct SinkCursors {
    shards: Arc<Shards>,
    /// By sink, the cursors that its destination has confirmed to this run of this node, and those
    /// of an old file.
    noted: Mutex<BTreeMap<String, Cursors>>,
    /// By sink, why its old file cannot be read.
    unreadable: BTreeMap<String, String>,
    changed: watch::Sender<()>,
    stop: watch::Sender<bool>,
    tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl SinkCursors {
    /// Begins to log the cursors of `sinks`. `folder` may hold files `NAME.cursors` of earlier
    /// releases: their cursors are imported, and each file is removed when the log has them.
    pub(crate) fn start<'a>(
        shards: &Arc<Shards>,
        folder: &Path,
        sinks: impl Iterator<Item = &'a String>,
    ) -> Arc<Self> {
        let (mut noted, mut unreadable, mut old) = (BTreeMap::new(), BTreeMap::new(), Vec::new());
        for sink in sinks {
            let path = folder.join(format!("{sink}.cursors"));
            match read_file(&path) {
                Ok(Some(mut cursors)) => {
                    cursors.retain(|shard, _| shards.named(shard).is_some());
                    noted.insert(sink.clone(), cursors.clone());
                    old.push((path, sink.clone(), cursors));
                }
                Ok(None) => {}
                Err(error) => {
                    unreadable.insert(sink.clone(), format!("{}: {error}", path.display()));
                }
            }
        }
        let cursors = Arc::new(SinkCursors {
            shards: Arc::clone(shards),
            noted: Mutex::new(noted),
            unreadable,
            changed: watch::channel(()).0,
            stop: watch::channel(false).0,
            tasks: Mutex::default(),
        });
        let mut tasks = vec![tokio::spawn(Arc::clone(&cursors).run())];
        if !old.is_empty() {
            tasks.push(tokio::spawn(Arc::clone(&cursors).take_over(old)));
        }
        *cursors.tasks.lock() = tasks;
        cursors
    }

    /// The cursor store of one sink.
    pub(crate) fn of(self: &Arc<Self>, sink: &str) -> Arc<dyn CursorStore> {
        Arc::new(OfSink {
            all: Arc::clone(self),
            sink: sink.to_owned(),
        })
    }

    /// Logs the remaining cursors, if that succeeds soon, and ends.
    pub(crate) async fn stop(&self) {
        self.stop.send_replace(true);
        let tasks = std::mem::take(&mut *self.tasks.lock());
        for ended in join_all(tasks).await {
            if let Err(error) = ended {
                tracing::error!(%error, "The task that logs the cursors of sinks failed");
            }
        }
    }

    /// Runs for all shards, including those that are added later.
    async fn run(self: Arc<Self>) {
        let (mut map, mut stop) = (self.shards.current_map.watch(), self.stop.subscribe());
        let mut begun = JoinSet::new();
        let mut next = 0;
        while !*stop.borrow_and_update() {
            map.mark_unchanged();
            for shard in self.shards.iter() {
                if shard.index.at() >= next {
                    next = shard.index.at() + 1;
                    begun.spawn(Arc::clone(&self).run_for(shard.index));
                }
            }
            tokio::select! {
                // Both senders live as long as `self`.
                _ = map.changed() => {}
                _ = stop.changed() => {}
            }
        }
        while let Some(ended) = begun.join_next().await {
            if let Err(error) = ended {
                tracing::error!(%error, "The task that logs the cursors of a shard's sinks failed");
            }
        }
    }

    async fn run_for(self: Arc<Self>, index: ShardIndex) {
        let shard = self.shards.get(index);
        let (mut changed, mut stop) = (self.changed.subscribe(), self.stop.subscribe());
        loop {
            changed.mark_unchanged();
            if shard.is_removed() {
                return;
            }
            let next = self.unlogged(shard);
            if next.is_empty() {
                if *stop.borrow() {
                    return;
                }
                tokio::select! {
                    // Both senders live as long as `self`.
                    _ = changed.changed() => {}
                    _ = stop.changed() => {}
                }
            } else {
                let stopping = *stop.borrow();
                let command = log::command::Body::MoveSinkCursors(log::MoveSinkCursors { next });
                tokio::select! {
                    done = shard.propose(command) => if let Err(error) = done {
                        tracing::debug!(shard = shard.name, %error, "Could not log the cursors of sinks yet");
                    },
                    () = given_up(&mut stop) => return,
                }
                if stopping {
                    return;
                }
            }
            tokio::select! {
                () = runtime::sleep_interval(INTERVAL) => {}
                _ = stop.wait_for(|stop| *stop) => {}
            }
        }
    }

    /// By sink, the cursors that the shard's log does not have yet.
    fn unlogged(&self, shard: &Shard) -> BTreeMap<String, u64> {
        let noted = self.noted.lock();
        let of_shard = noted
            .iter()
            .filter_map(|(sink, cursors)| Some((sink, *cursors.get(&shard.name)?)));
        let state = shard.outline();
        let is_unlogged = |(sink, next): &(&String, u64)| state.sink_cursor(sink) < Some(*next);
        let unlogged = of_shard.filter(is_unlogged);
        unlogged.map(|(sink, next)| (sink.clone(), next)).collect()
    }

    /// Removes the old files once the logs have their cursors.
    async fn take_over(self: Arc<Self>, mut old: Vec<(PathBuf, String, Cursors)>) {
        let mut stop = self.stop.subscribe();
        while !*stop.borrow() {
            old.retain(|(path, sink, cursors)| {
                let is_logged = |(shard, next): (&String, &u64)| {
                    let shard = self.shards.named(shard);
                    shard.is_none_or(|shard| shard.outline().sink_cursor(sink) >= Some(*next))
                };
                if !cursors.iter().all(is_logged) {
                    return true;
                }
                match std::fs::remove_file(path) {
                    Ok(()) => tracing::info!(sink, "Moved the cursors of the sink from a file to the log"),
                    Err(error) => tracing::warn!(sink, %error, path = %path.display(), "Could not remove an old file of cursors, which are in the log"),
                }
                false
            });
            if old.is_empty() {
                return;
            }
            tokio::select! {
                () = runtime::sleep(POLL_INTERVAL) => {}
                _ = stop.changed() => {}
            }
        }
    }
}

/// Returns when the node has been stopping for [`STOP_TIMEOUT`]; then the last entries are given
/// up.
async fn given_up(stop: &mut watch::Receiver<bool>) {
    // An error means that the sender is gone, which is equivalent to a stop.
    drop(stop.wait_for(|stop| *stop).await);
    runtime::sleep(STOP_TIMEOUT).await;
}

/// Reads a file of cursors, if it exists.
fn read_file(path: &Path) -> io::Result<Option<Cursors>> {
    match std::fs::read(path) {
        Ok(bytes) => Ok(Some(serde_json::from_slice(&bytes)?)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

struct OfSink {
    all: Arc<SinkCursors>,
    sink: String,
}

impl CursorStore for OfSink {
    fn read(&self, shards: &[String]) -> Result<Cursors, SinkError> {
        if let Some(reason) = self.all.unreadable.get(&self.sink) {
            return Err(SinkError::Blocked(format!(
                "{reason}; the file has the sink's cursors of an earlier release: repair it, or delete it to send all events again"
            )));
        }
        let noted = self.all.noted.lock();
        let noted = noted.get(&self.sink);
        let cursor = |name: &String| {
            let logged = self
                .all
                .shards
                .named(name)?
                .outline()
                .sink_cursor(&self.sink);
            let noted = noted.and_then(|noted| noted.get(name)).copied();
            Some((name.clone(), logged.max(noted)?))
        };
        Ok(shards.iter().filter_map(cursor).collect())
    }

    fn confirmed(&self, cursors: &Cursors) {
        let mut all = self.all.noted.lock();
        let noted = all.entry(self.sink.clone()).or_default();
        for (shard, next) in cursors {
            let cursor = noted.entry(shard.clone()).or_default();
            *cursor = (*next).max(*cursor);
        }
        drop(all);
        self.all.changed.send_replace(());
    }
}
