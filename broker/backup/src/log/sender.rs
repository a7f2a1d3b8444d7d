//! Sends the entries of the groups that this node leads to the folder of the backups.
//!
//! Now and then, each node notes in the meta group how far it has come. All nodes keep the entries
//! behind these notes, and a new leader begins there.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_base::runtime;
use meridian_node::node::Node;
use meridian_raft::{AnyGroup, Storage};
use meridian_shard::META_GROUP;
use prost::Message as _;

use super::moment::MomentSearch;
use super::object::{ConsistentPoint, EntryRange, Head, LogSegment};
use super::watch::Watch;
use crate::archive::Archive;
use crate::archive_error::ArchiveError;
use crate::records::{LastBackup, LogCopyProgress, Uncopied};
use crate::schedule_state::{BackupSchedule, POLL_INTERVAL};

/// Bytes of entries in one object, unless a single entry is larger.
const OBJECT_BYTES_MAX: usize = 8 << 20;
/// Maximum of moments that wait for an object. The oldest ones are forgotten.
const MOMENTS_MAX: usize = 600;
/// Rounds from one note of the progress to the next one.
const ROUNDS_PER_NOTE: u32 = 6;
/// Each note is an entry of the meta group. So the progress of that group alone is noted only after
/// this many entries.
const META_ENTRIES_PER_NOTE: u64 = 1000;
/// Rounds for which a new leader waits for the last one to send the entries that its own log lacks.
const ROUNDS_UNTIL_GAP: u32 = 3;
/// A failure is a problem of the node once entries have waited for so long.
const LAG_MAX: Duration = Duration::from_secs(30);

/// Code of the problem that this node cannot send its entries.
const FAILS: &str = "backup_log_failed";
/// Code of the problem that entries were purged before they were sent.
const GAP: &str = "backup_log_gap";

/// Why this node could not send its entries.
#[derive(Debug, thiserror::Error)]
enum LogSendError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("the last backup, {name}, was not found in {place} with this node's key")]
    NoBackup { name: String, place: String },
    #[error(transparent)]
    Packing(io::Error),
}

struct LogSender {
    schedule: Arc<BackupSchedule>,
    node: Arc<Node>,
    storage: Storage,
    /// Time from one round to the next one.
    every: Duration,
    /// The notes of all nodes, and the entries that this one has sent since.
    progress: LogCopyProgress,
    /// The groups that this node has led since its last complete round.
    led: BTreeSet<String>,
    /// The moments that no object has yet, and at least the last one.
    moments: Vec<ConsistentPoint>,
    /// Since when the log of a led group lacks entries that the copy needs.
    lacking_since: Option<Instant>,
    round_at: Instant,
    noted_at: Instant,
    /// Whether the next leader of a group waits for the progress.
    has_lost_lead: bool,
    /// Whether the last search has found no new moment.
    is_idle: bool,
}

/// An object that is ready to be sent.
#[derive(Default)]
struct Packed {
    /// `None` without entries.
    sealed: Option<Bytes>,
    /// The progress that the object makes.
    uncopied: Uncopied,
    /// The groups whose log no longer has the entries.
    lacking: Vec<String>,
}

/// Sends entries, once in each `every` if there are any.
pub(crate) async fn run(schedule: Arc<BackupSchedule>, node: Arc<Node>, every: Duration) {
    let Some(storage) = node.cluster.groups.backend.storage().cloned() else {
        return;
    };
    metrics::counter!("meridian_backup_log_bytes_total").increment(0);
    metrics::counter!("meridian_backup_log_gaps_total").increment(0);
    let mut watch = Watch::new(every);
    let mut sender = LogSender {
        schedule,
        node,
        storage,
        every,
        progress: LogCopyProgress::default(),
        led: BTreeSet::new(),
        moments: Vec::new(),
        lacking_since: None,
        round_at: runtime::now(),
        noted_at: runtime::now(),
        has_lost_lead: false,
        is_idle: true,
    };
    loop {
        runtime::sleep(POLL_INTERVAL).await;
        // Entries are of no use without a backup. Until there is one, the log keeps them.
        let Some(last) = LastBackup::read(&sender.node) else {
            continue;
        };
        let noted = last.series.progress(&sender.node);
        sender.follow(&noted);
        sender.observe(&last).await;
        watch.check(&sender.node, (&last, &noted), sender.moments.last());
        if runtime::since(sender.round_at) >= every {
            sender.round_at = runtime::now();
            let sent = sender.send(&last).await;
            sender.report(sent);
            sender.note(&noted).await;
        }
    }
}

/// The groups of a node, with their names.
fn groups(node: &Node) -> impl Iterator<Item = (&str, &AnyGroup)> {
    let shards = node.shards.iter();
    let shards = shards.map(|shard| (shard.name.as_str(), &*shard.group));
    std::iter::once((META_GROUP, &**node.cluster.meta.group())).chain(shards)
}

/// Reads the entries of `wanted` groups, from the first to the last index, as far as they fit into
/// one object. Blocks.
fn pack(
    node: &Node,
    archive: &Archive,
    mut head: Head,
    wanted: &[(String, u64, u64)],
) -> io::Result<Packed> {
    let (mut packed, mut entries) = (Packed::default(), Vec::new());
    let mut room = OBJECT_BYTES_MAX;
    for (name, first, last) in wanted {
        let copy = groups(node).find(|(group, _)| group == name);
        let part = match copy.and_then(|(_, group)| group.log_copy()) {
            Some(_) if room == 0 => break,
            Some(copy) => copy.read(*first, *last, room)?,
            None => None,
        };
        let Some(part) = part else {
            packed.lacking.push(name.clone());
            continue;
        };
        let described = EntryRange::of(name, &part);
        packed.uncopied.insert(name.clone(), described.last + 1);
        head.parts.push(described);
        room = room.saturating_sub(part.entries.iter().map(|entry| entry.encoded_len()).sum());
        entries.extend(part.entries);
    }
    if !entries.is_empty() {
        packed.sealed = Some(LogSegment::seal(&head, &entries, &archive.cipher)?);
    }
    Ok(packed)
}

impl LogSender {
    /// Takes over the notes of all nodes.
    fn follow(&mut self, noted: &LogCopyProgress) {
        if self.progress.series != noted.series {
            self.progress = LogCopyProgress {
                series: noted.series.clone(),
                ..LogCopyProgress::default()
            };
            self.lacking_since = None;
            self.node.cluster.problems.resolve(GAP, "");
        }
        self.progress.advance(&noted.uncopied);
        for (name, group) in groups(&self.node) {
            // Not by the own progress, which a restart forgets.
            if let Some(copy) = group.log_copy() {
                copy.keep_from(noted.first_uncopied(name));
            }
            // Without the last entries of a lost leader, no later moment could be restored.
            let status = group.status();
            let stands_in = status.leader.is_none() && status.voters.contains_key(&self.node.id);
            if group.is_leader() || stands_in {
                self.led.insert(name.to_owned());
            }
        }
    }

    /// Records the present moment, if it differs from the last one.
    async fn observe(&mut self, backup: &LastBackup) {
        if self.led.is_empty() {
            return;
        }
        let before = self.moments.last().map(|last| last.last_entries.clone());
        let settled = self.progress.uncopied.keys().chain(&backup.missing);
        let search = MomentSearch {
            node: Arc::clone(&self.node),
            storage: self.storage.clone(),
            before: before.unwrap_or_default(),
            settled: settled.cloned().collect(),
        };
        // An idle cluster asks no leaders.
        if !self.is_idle || search.changed().await.is_some() {
            let moment = search.confirmed().await;
            self.is_idle = moment.is_none();
            self.moments.extend(moment);
            let surplus = self.moments.len().saturating_sub(MOMENTS_MAX);
            self.moments.drain(..surplus);
        }
        if !self.wanted().is_empty() {
            let mut sending = self.schedule.sending.lock();
            sending.waiting_since.get_or_insert_with(runtime::now);
        }
    }

    /// The groups with entries to send, each with the first and the last of them. The entries end
    /// at the last moment, so that a restoration can use all of them.
    fn wanted(&self) -> Vec<(String, u64, u64)> {
        let entries = self.moments.last().map(|moment| &moment.last_entries);
        let wanted = self.led.iter().filter_map(|name| {
            let (first, last) = (
                self.progress.first_uncopied(name),
                entries?.get(name)?.index,
            );
            // Without a replica in use, `last` is from another node. The log here may still end
            // with entries of this former leader that were never committed.
            let shard = self.node.shards.named(name);
            let unused = shard.filter(|shard| !shard.has_replica());
            let last = unused.map_or(last, |shard| last.min(shard.group.applied_index()));
            (first <= last).then(|| (name.clone(), first, last))
        });
        wanted.collect()
    }

    /// One round: sends all entries up to the last moment.
    async fn send(&mut self, last: &LastBackup) -> Result<(), LogSendError> {
        let mut lacking = Vec::new();
        loop {
            let mut wanted = self.wanted();
            wanted.retain(|(name, ..)| !lacking.contains(name));
            if wanted.is_empty() {
                break;
            }
            let archive = Arc::new(self.open_for(last)?);
            let head = Head {
                cluster_id: last.cluster_id.clone(),
                data_version: self.storage.version_written(),
                moments: self.moments.clone(),
                parts: Vec::new(),
            };
            let (node, opened) = (Arc::clone(&self.node), Arc::clone(&archive));
            let packed = tokio::task::spawn_blocking(move || pack(&node, &opened, head, &wanted));
            let packed = packed.await.map_err(io::Error::other).flatten();
            let packed = packed.map_err(LogSendError::Packing)?;
            lacking.extend(packed.lacking);
            if let Some(sealed) = packed.sealed {
                self.put(&archive, &last.cluster_id, sealed).await?;
                self.progress.advance(&packed.uncopied);
                self.forget_moments();
            }
        }
        self.forget_moments();
        let leading = groups(&self.node).filter(|(_, group)| group.is_leader());
        let leading: BTreeSet<String> = leading.map(|(name, _)| name.to_owned()).collect();
        self.has_lost_lead |= !self.led.is_subset(&leading);
        lacking.retain(|name| leading.contains(name));
        self.led = leading;
        self.watch_for_gap(&lacking);
        Ok(())
    }

    /// Opens the folder for objects of the log, which are of use only beside the backup `last`.
    fn open_for(&self, last: &LastBackup) -> Result<Archive, LogSendError> {
        let archive = self.schedule.options.open()?.without_retries();
        let has_key = archive.cipher.key_id() == last.key.as_deref();
        if has_key && self.schedule.has_found_series_of(last) {
            return Ok(archive);
        }
        Err(LogSendError::NoBackup {
            name: last.name.clone(),
            place: self.schedule.options.place.to_string(),
        })
    }

    async fn put(
        &self,
        archive: &Archive,
        cluster_id: &str,
        sealed: Bytes,
    ) -> Result<(), ArchiveError> {
        let bytes = sealed.len() as u64;
        // An object of the same name would be replaced.
        let earliest_ms = self.schedule.sending().sent_ms.map_or(0, |last| last + 1);
        let sent_ms = (self.node.cluster.tracking.dispatch.clocks.now_ms()).max(earliest_ms);
        archive
            .put_log(cluster_id, self.node.id, sent_ms, sealed)
            .await?;
        self.schedule.sending.lock().sent_ms = Some(sent_ms);
        metrics::counter!("meridian_backup_log_bytes_total").increment(bytes);
        Ok(())
    }

    fn forget_moments(&mut self) {
        self.moments.drain(..self.moments.len().saturating_sub(1));
    }

    /// Declares a gap once the logs of `lacking` have lacked entries for some rounds.
    fn watch_for_gap(&mut self, lacking: &[String]) {
        if lacking.is_empty() {
            self.lacking_since = None;
            return;
        }
        let since = *self.lacking_since.get_or_insert_with(runtime::now);
        if self.progress.has_gap || runtime::since(since) < self.every * ROUNDS_UNTIL_GAP {
            return;
        }
        self.progress.has_gap = true;
        metrics::counter!("meridian_backup_log_gaps_total").increment(1);
        let reason = format!(
            "the copy of the log has a gap, where a restoration would end: entries of {} were \
             purged before they were sent",
            lacking.join(", ")
        );
        let next_step = "the cluster makes a new backup; `meridian backup schedule` shows its error \
                         if this line stays";
        let problems = &self.node.cluster.problems;
        problems.report(GAP, "", reason, next_step.to_owned());
    }

    /// Shows the result of a round to operators.
    fn report(&self, sent: Result<(), LogSendError>) {
        let problems = &self.node.cluster.problems;
        let mut sending = self.schedule.sending.lock();
        match &sent {
            Ok(()) => {
                sending.waiting_since = None;
                problems.resolve(FAILS, "");
            }
            Err(error) if sending.lag() > LAG_MAX => {
                let reason = format!("this node cannot send its log to the backups: {error}");
                let next_step = "repair the storage, or correct [backup] in the configuration; \
                                 until then, a restoration lacks all newer data";
                problems.report(FAILS, "", reason, next_step.to_owned());
            }
            Err(error) => tracing::debug!(%error, "Could not send the log yet"),
        }
        sending.failure = sent.err().map(|error| error.to_string());
    }

    /// Tells the other nodes the progress, if they need it.
    async fn note(&mut self, noted: &LogCopyProgress) {
        let ahead = |name: &str| self.progress.first_uncopied(name) - noted.first_uncopied(name);
        let mut shards = self.node.shards.iter();
        let has_news = shards.any(|shard| ahead(&shard.name) > 0)
            || ahead(META_GROUP)
                > if self.has_lost_lead {
                    0
                } else {
                    META_ENTRIES_PER_NOTE
                };
        let is_time =
            self.has_lost_lead || runtime::since(self.noted_at) >= self.every * ROUNDS_PER_NOTE;
        let has_new_gap = self.progress.has_gap && !noted.has_gap;
        if has_new_gap || has_news && is_time {
            if let Err(error) = self.progress.note(&self.node).await {
                tracing::debug!(%error, "Could not note the progress of the log's copy yet");
                return;
            }
            self.noted_at = runtime::now();
        }
        self.has_lost_lead = false;
    }
}
