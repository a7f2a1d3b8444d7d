//! The part of a backup that another node reads, because it has the replicas of these shards.
//!
//! `store of another node ─► **remote export** ─► export`. All nodes fix the moment of their part
//! when the backup begins, so the parts fit together as the replicas of one node do. The node of
//! the backup then fetches one part after the other, frame by frame.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_base::runtime::{self, join_all, try_join_all};
use meridian_cluster::Vitals;
use meridian_core::shards::{Question, Shard, Shards};
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::read_export::Step;
use meridian_proto::cluster::v1::{self, export_part};
use meridian_proto::raft::v1::LogId;
use meridian_raft::Storage;
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};

use crate::days::{KnownDays, send_groups};
use crate::frames::FrameSender;
use crate::progress::{ReplicaLeft, ShardSourceError, ask, contents, in_use};
use crate::stream::BackupGaps;

/// Maximum of parts that one node reads for others at a time. Each has a thread.
const OPEN_MAX: usize = 8;
/// A part is given up if its backup has not asked for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(30);
/// Interval at which a backup tells the nodes that it still needs their parts.
const KEEP_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum wait of a replica for its leader, and of a request for the next frame.
const WAIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Interval between two checks whether a part is still needed.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Attempts to begin, and to get one frame.
const ATTEMPTS_MAX: usize = 3;
/// Maximum time between the snapshots of two nodes. A device that changes its shard is in both for
/// about as long, so one of the snapshots has it.
const SNAPSHOT_WINDOW: Duration = Duration::from_secs(1);

/// The parts of one backup that other nodes read.
pub(crate) struct RemoteParts {
    shards: Arc<Shards>,
    id: u64,
    sources: BTreeMap<NodeId, Vec<String>>,
    _keeping: JoinSet<()>,
}

impl RemoteParts {
    /// Returns when each node in `sources` has fixed the moment of its shards.
    pub(crate) async fn begin(
        shards: &Arc<Shards>,
        sources: BTreeMap<NodeId, Vec<String>>,
        known: Option<&KnownDays>,
        gaps: &BackupGaps,
    ) -> Result<Self, ShardSourceError> {
        let id = RandomState::new().hash_one(());
        let ids = known.map(|known| known.0.iter().copied().collect());
        let request = v1::ReadExport {
            id,
            step: None,
            known_days: ids.map(|ids| v1::KnownDayIds { ids }),
            leaderless: gaps.leaderless.iter().cloned().collect(),
        };
        fix_moments(shards, &sources, &request).await?;
        let mut keeping = JoinSet::new();
        for (node, names) in sources.clone() {
            let shards = Arc::clone(shards);
            keeping.spawn(async move {
                loop {
                    runtime::sleep(KEEP_INTERVAL).await;
                    // The request for the first frame reports a part that is gone.
                    let _kept = take_step(&shards, node, &names, id, Step::Keep(true)).await;
                }
            });
        }
        Ok(RemoteParts {
            shards: Arc::clone(shards),
            id,
            sources,
            _keeping: keeping,
        })
    }

    /// Sends the files of all parts, and returns the progress of each part. Blocks.
    pub(crate) fn send(&self, frames: &FrameSender) -> io::Result<Vec<v1::ShardsProgress>> {
        let runtime = tokio::runtime::Handle::current();
        let mut ends = Vec::new();
        for (node, names) in &self.sources {
            for number in 0.. {
                let part = runtime.block_on(self.fetch(*node, names, number));
                match part.map_err(|error| io::Error::other(format!("{error}: try again")))? {
                    export_part::Body::Frame(frame) => frames.send(frame)?,
                    export_part::Body::End(progress) => {
                        ends.push(progress);
                        break;
                    }
                }
            }
        }
        Ok(ends)
    }

    async fn fetch(
        &self,
        node: NodeId,
        names: &[String],
        number: u64,
    ) -> Result<export_part::Body, ShardSourceError> {
        let mut failures = 0;
        loop {
            match take_step(&self.shards, node, names, self.id, Step::Frame(number)).await {
                Ok(Some(body)) => return Ok(body),
                // The disk of the node is slow.
                Ok(None) => {}
                Err(error) if failures + 1 == ATTEMPTS_MAX => return Err(error),
                Err(_) => failures += 1,
            }
        }
    }
}

/// Lets all `sources` take their snapshots. They take new ones if a node was late, for example
/// because it had to wait for a leader.
async fn fix_moments(
    shards: &Shards,
    sources: &BTreeMap<NodeId, Vec<String>>,
    request: &v1::ReadExport,
) -> Result<(), ShardSourceError> {
    for _ in 0..ATTEMPTS_MAX {
        let asked = runtime::now();
        let begun = sources.iter().map(|(node, names)| {
            let begin = Step::Begin(v1::ReadProgress {
                shards: names.clone(),
            });
            let request = v1::ReadExport {
                step: Some(begin),
                ..request.clone()
            };
            async move { ask::<RemoteExport>(shards, *node, names, &request).await }
        });
        try_join_all(begun).await?;
        if runtime::since(asked) <= SNAPSHOT_WINDOW {
            return Ok(());
        }
    }
    Err(ShardSourceError::Late {
        window: SNAPSHOT_WINDOW,
    })
}

async fn take_step(
    shards: &Shards,
    node: NodeId,
    names: &[String],
    id: u64,
    step: Step,
) -> Result<Option<export_part::Body>, ShardSourceError> {
    let request = v1::ReadExport {
        id,
        step: Some(step),
        ..Default::default()
    };
    let part = ask::<RemoteExport>(shards, node, names, &request).await;
    part.map(|part| part.body)
}

/// Why this node does not send its part. The asking node puts the text behind the name of this one.
#[derive(Debug, Clone, thiserror::Error)]
enum ExportPartError {
    #[error("it stops")]
    Stopping,
    #[error("it lacks entries of some shards")]
    Behind,
    #[error("it reads for {OPEN_MAX} backups already")]
    Busy,
    #[error("it has given up its part of the backup")]
    GivenUp,
    #[error("the frame {number} is not the next one")]
    OutOfOrder { number: u64 },
    #[error("its part has ended before")]
    Ended,
    #[error(transparent)]
    ReplicaLeft(#[from] ReplicaLeft),
    #[error(transparent)]
    Store(#[from] Arc<io::Error>),
}

/// Reads parts for the backups of other nodes.
pub(crate) struct RemoteExport {
    pub(crate) storage: Storage,
    pub(crate) vitals: Weak<Vitals>,
    pub(crate) open: Mutex<BTreeMap<u64, Weak<OpenPart>>>,
}

/// A part that this node reads. Its thread ends when it is dropped.
pub(crate) struct OpenPart {
    needed_until: Mutex<Instant>,
    reader: tokio::sync::Mutex<PartReader>,
}

struct PartReader {
    /// The shards whose replicas are in use.
    names: Vec<String>,
    frames: mpsc::Receiver<Bytes>,
    thread: Option<JoinHandle<io::Result<BTreeMap<String, LogId>>>>,
    /// The last answer with the number of its frame, for a request that is repeated.
    last: Option<(u64, Result<export_part::Body, ExportPartError>)>,
}

impl Question for RemoteExport {
    const NAME: &'static str = "backup-export";
    const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
    const INCLUDES_ASIDE: bool = true;
    type Query = v1::ReadExport;
    type Answer = v1::ExportPart;

    async fn answer(
        &self,
        shards: &Shards,
        _shard: &Shard,
        query: v1::ReadExport,
    ) -> Result<v1::ExportPart, String> {
        let part = self.serve(shards, query).await;
        part.map_err(|error| error.to_string())
    }
}

impl RemoteExport {
    async fn serve(
        &self,
        shards: &Shards,
        query: v1::ReadExport,
    ) -> Result<v1::ExportPart, ExportPartError> {
        if let Some(Step::Begin(begin)) = &query.step {
            self.begin(shards, &query, begin.shards.clone()).await?;
            return Ok(v1::ExportPart::default());
        }
        let part = self.open.lock().get(&query.id).and_then(Weak::upgrade);
        let part = part.ok_or(ExportPartError::GivenUp)?;
        *part.needed_until.lock() = runtime::now() + IDLE_TIMEOUT;
        let Some(Step::Frame(number)) = query.step else {
            return Ok(v1::ExportPart::default());
        };
        let body = part.reader.lock().await.read(shards, number).await?;
        if matches!(body, Some(export_part::Body::End(_))) {
            *part.needed_until.lock() = runtime::now();
        }
        Ok(v1::ExportPart { body })
    }

    async fn begin(
        &self,
        shards: &Shards,
        query: &v1::ReadExport,
        names: Vec<String>,
    ) -> Result<(), ExportPartError> {
        let vitals = self.vitals.upgrade().ok_or(ExportPartError::Stopping)?;
        let caught_up = names.iter().map(|name| async move {
            match shards.named(name) {
                Some(_) if query.leaderless.contains(name) => true,
                Some(shard) => shard.catch_up(WAIT_TIMEOUT).await,
                None => false,
            }
        });
        if join_all(caught_up).await.contains(&false) {
            return Err(ExportPartError::Behind);
        }
        let known = query.known_days.as_ref();
        let known = known.map(|known| KnownDays(known.ids.iter().copied().collect()));
        let used = in_use(shards, &names, &query.leaderless);
        let (begun, has_begun) = oneshot::channel();
        let part = {
            let mut open = self.open.lock();
            open.retain(|_, part| part.strong_count() > 0);
            if open.len() >= OPEN_MAX {
                return Err(ExportPartError::Busy);
            }
            let part = self.start((names, used), known, &vitals, begun);
            open.insert(query.id, Arc::downgrade(&part));
            part
        };
        runtime::spawn(async move {
            while runtime::now() < *part.needed_until.lock() && !vitals.is_stopping() {
                runtime::sleep(POLL_INTERVAL).await;
            }
        });
        // If the thread has failed instead, the request for the first frame gets its error.
        let _failed = has_begun.await;
        Ok(())
    }

    /// Starts the thread of a part. It tells `begun` when the moment is fixed.
    fn start(
        &self,
        (groups, names): (Vec<String>, Vec<String>),
        known: Option<KnownDays>,
        vitals: &Arc<Vitals>,
        begun: oneshot::Sender<()>,
    ) -> Arc<OpenPart> {
        let (sender, frames) = FrameSender::channel(vitals);
        let (storage, mut begun) = (self.storage.clone(), Some(begun));
        let thread = tokio::task::spawn_blocking(move || {
            send_groups(&storage, &groups, known.as_ref(), &sender, || {
                let _gone = begun.take().map(|begun| begun.send(()));
            })
        });
        Arc::new(OpenPart {
            needed_until: Mutex::new(runtime::now() + IDLE_TIMEOUT),
            reader: tokio::sync::Mutex::new(PartReader {
                names,
                frames,
                thread: Some(thread),
                last: None,
            }),
        })
    }
}

impl PartReader {
    /// Returns the frame with this number, or the end; `None` if it is not ready yet.
    async fn read(
        &mut self,
        shards: &Shards,
        number: u64,
    ) -> Result<Option<export_part::Body>, ExportPartError> {
        match &self.last {
            Some((last, body)) if *last == number => return body.clone().map(Some),
            last if number != last.as_ref().map_or(0, |(last, _)| last + 1) => {
                return Err(ExportPartError::OutOfOrder { number });
            }
            _ => {}
        }
        let body = match runtime::timeout(WAIT_TIMEOUT, self.frames.recv()).await {
            Ok(Some(frame)) => Ok(export_part::Body::Frame(frame)),
            Ok(None) => self.end(shards).await.map(export_part::Body::End),
            Err(_) => return Ok(None),
        };
        self.last = Some((number, body.clone()));
        body.map(Some)
    }

    async fn end(&mut self, shards: &Shards) -> Result<v1::ShardsProgress, ExportPartError> {
        let thread = self.thread.take().ok_or(ExportPartError::Ended)?;
        let last_entries = thread.await.map_err(io::Error::other).flatten();
        Ok(v1::ShardsProgress {
            last_entries: last_entries.map_err(Arc::new)?,
            ..contents(shards, &self.names)?
        })
    }
}
