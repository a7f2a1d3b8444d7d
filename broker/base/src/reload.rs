//! Files that may change while the node runs: access rules, users, certificates, keys.
//!
//! Each file is checked every second. A changed file is read when it has not changed between two
//! checks, so that a file is not read while it is written. SIGHUP and the API read all files at
//! once. If a file cannot be used, the previous content stays in force, and the node has a
//! [problem](crate::problems) until it can be.

mod incomplete;

use std::path::PathBuf;
use std::time::{Duration, SystemTime};

pub use incomplete::LastText;
use tokio::signal::unix::Signal;
use tokio::sync::{mpsc, oneshot, watch};

use crate::problems::Problems;
use crate::runtime;

/// Interval of the checks. A change is in force after at most three of them.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Checks after which a refused source is tried again. Its repair may change none of its files:
/// their owner was wrong, or a file that they name.
const RETRY_AFTER: u32 = 5;
/// The code of the problem.
const REFUSED: &str = "file_refused";

/// A value that is read from files.
pub struct Reloadable {
    /// Name of the value, for the log.
    pub name: String,
    /// Files that the value is read from.
    pub files: Vec<PathBuf>,
    /// State of the files before they were read for the first time.
    pub read: FileStates,
    /// Reads the files and applies them completely or not at all; returns the reason if not.
    pub reload: Box<dyn FnMut() -> Result<(), String> + Send>,
}

/// Result of reading one source again.
#[derive(Debug, Clone)]
pub struct ReloadOutcome {
    /// [`Reloadable::name`].
    pub name: String,
    /// The reason of a failure: then the previous value stays in force.
    pub result: Result<(), String>,
}

/// Has all sources read again, and returns the results to the caller.
#[derive(Clone)]
pub struct Reloads(mpsc::Sender<oneshot::Sender<Vec<ReloadOutcome>>>);

impl Reloads {
    /// Returns the result of each source; `None` if no files are watched any more.
    pub async fn all(&self) -> Option<Vec<ReloadOutcome>> {
        let (sender, receiver) = oneshot::channel();
        self.0.send(sender).await.ok()?;
        receiver.await.ok()
    }
}

/// Metadata of a file. It differs for another file, even if that was renamed into place.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FileState {
    modified: Option<SystemTime>,
    bytes: u64,
    inode: u64,
}

/// State of each file; `None` while there is no such file.
pub type FileStates = Vec<Option<FileState>>;

/// Reads the state of `files`. To be called before they are read, so that no change is missed.
#[must_use]
pub fn file_states(files: &[PathBuf]) -> FileStates {
    use std::os::unix::fs::MetadataExt as _;
    let one = |file: &PathBuf| {
        let metadata = std::fs::metadata(file).ok()?;
        Some(FileState {
            modified: metadata.modified().ok(),
            bytes: metadata.len(),
            inode: metadata.ino(),
        })
    };
    files.iter().map(one).collect()
}

struct WatchedSource {
    source: Reloadable,
    /// State at the last check.
    last: FileStates,
    /// Checks since the source was refused; `None` while its files are in force.
    refused_for: Option<u32>,
    problems: Problems,
}

impl WatchedSource {
    fn new(source: Reloadable, problems: Problems) -> Self {
        WatchedSource {
            last: file_states(&source.files),
            source,
            refused_for: None,
            problems,
        }
    }

    /// Reads the source if its files have changed and are stable, or if a caller has `asked` for
    /// it. Returns the result, if it was read.
    fn check(&mut self, asked: bool) -> Option<ReloadOutcome> {
        let now = file_states(&self.source.files);
        let still = now == self.last;
        self.last.clone_from(&now);
        self.refused_for = self.refused_for.map(|checks| checks.saturating_add(1));
        let is_retry = !asked && now == self.source.read;
        if !asked && !still || is_retry && self.refused_for < Some(RETRY_AFTER) {
            return None;
        }
        self.source.read = now;
        let name = &self.source.name;
        let result = (self.source.reload)();
        self.refused_for = result.is_err().then_some(0);
        match &result {
            Ok(()) => {
                metrics::counter!("meridian_reloads_total", "result" => "done").increment(1);
                tracing::info!(content = name, "Reloaded");
                self.problems.resolve(REFUSED, name);
            }
            Err(_) if is_retry => {}
            Err(error) => {
                metrics::counter!("meridian_reloads_total", "result" => "refused").increment(1);
                tracing::error!(
                    content = name,
                    error,
                    "Could not reload: keeping the previous version"
                );
            }
        }
        if let Err(error) = &result {
            let reason =
                format!("could not reload the {name}, so the previous version stays: {error}");
            let next_step = "correct the file before the next start, which has no previous version";
            self.problems
                .report(REFUSED, name, reason, next_step.to_owned());
        }
        Some(ReloadOutcome {
            name: name.clone(),
            result,
        })
    }
}

/// Watches `sources` until `stop` is set, and reads all of them on request and at `hangup`.
pub fn watch(
    sources: Vec<Reloadable>,
    problems: Problems,
    mut hangup: Signal,
    mut stop: watch::Receiver<bool>,
) -> (Reloads, tokio::task::JoinHandle<()>) {
    let (reloads, mut requests) = mpsc::channel::<oneshot::Sender<Vec<ReloadOutcome>>>(1);
    let new = |source| WatchedSource::new(source, problems.clone());
    let mut watched: Vec<WatchedSource> = sources.into_iter().map(new).collect();
    let watcher = tokio::spawn(async move {
        loop {
            let mut asker = None;
            let asked = tokio::select! {
                () = runtime::sleep_interval(POLL_INTERVAL) => false,
                Some(()) = hangup.recv() => true,
                Some(request) = requests.recv() => {
                    asker = Some(request);
                    true
                }
                _ = stop.changed() => return,
            };
            // Files and certificates are read on a thread that may block.
            let checked = tokio::task::spawn_blocking(move || {
                let checked = watched.iter_mut().filter_map(|source| source.check(asked));
                let outcomes: Vec<ReloadOutcome> = checked.collect();
                (watched, outcomes)
            });
            match checked.await {
                Ok((back, outcomes)) => {
                    watched = back;
                    if let Some(asker) = asker {
                        // The caller may have stopped waiting.
                        let _gone = asker.send(outcomes);
                    }
                }
                Err(error) => {
                    tracing::error!(%error, "The file watcher has stopped");
                    return;
                }
            }
        }
    });
    (Reloads(reloads), watcher)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    #[test]
    fn a_changed_file_is_read_once_and_only_when_it_stands_still() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("acl.toml");
        std::fs::write(&file, "a").unwrap();
        let reads = Arc::new(AtomicUsize::new(0));
        let counted = Arc::clone(&reads);
        let source = Reloadable {
            name: "a file".into(),
            files: vec![file.clone()],
            read: file_states(std::slice::from_ref(&file)),
            reload: Box::new(move || {
                counted.fetch_add(1, Ordering::Relaxed);
                Err("refused".into())
            }),
        };
        let mut watched = WatchedSource::new(source, Problems::default());
        let mut reads_after_check = |asked: bool| {
            watched.check(asked);
            reads.load(Ordering::Relaxed)
        };
        assert_eq!(reads_after_check(false), 0, "nothing has changed");
        std::fs::write(&file, "ab").unwrap();
        assert_eq!(reads_after_check(false), 0, "it may still be written");
        std::fs::write(&file, "abc").unwrap();
        assert_eq!(reads_after_check(false), 0, "it was");
        assert_eq!(reads_after_check(false), 1);
        assert_eq!(
            reads_after_check(false),
            1,
            "a refused file is not read again at once"
        );
        assert_eq!(reads_after_check(true), 2, "unless a reload is requested");
        let other = folder.path().join("other");
        std::fs::write(&other, "xyz").unwrap();
        std::fs::rename(&other, &file).unwrap();
        assert_eq!(reads_after_check(false), 2);
        assert_eq!(
            reads_after_check(false),
            3,
            "a file renamed into place is another one"
        );
        std::fs::remove_file(&file).unwrap();
        reads_after_check(false);
        assert_eq!(
            reads_after_check(false),
            4,
            "that it is gone is a change to be told"
        );
    }

    #[test]
    fn a_change_between_the_first_reading_and_the_first_check_is_seen() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("acl.toml");
        std::fs::write(&file, "a").unwrap();
        let read = file_states(std::slice::from_ref(&file));
        std::fs::write(&file, "ab").unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        let source = Reloadable {
            name: "a file".into(),
            files: vec![file],
            read,
            reload: Box::new(move || sender.send(()).map_err(|error| error.to_string())),
        };
        let mut watched = WatchedSource::new(source, Problems::default());
        watched.check(false);
        assert!(receiver.try_recv().is_ok());
        watched.check(false);
        assert!(receiver.try_recv().is_err());
    }
}
