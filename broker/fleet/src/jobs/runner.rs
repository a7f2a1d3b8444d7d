//! Runs the jobs while this node leads the meta group: adds devices that come later, sends the
//! commands that are due, and deletes the records of displaced jobs.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::ANSWER_DEVICES_MAX;
use meridian_shard::facts::{self, ClusterFacts};

use super::job::JobRecord;
use super::target::TargetSearch;
use super::turn::JobTurn;
use super::{due, listeners, progress, roster};
use crate::commands::message;
use crate::commands::record::{CommandRecord, job_key};

const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Commands of all jobs in one round. Each takes three changes of the meta group, and its answer
/// one more.
const SENDS_MAX: usize = 50;
/// Facts of displaced jobs that are deleted in one round.
const DELETIONS_MAX: usize = 200;
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);
/// A request writes the devices of a job before the job. They are left alone for so long,
/// milliseconds.
const CREATION_MS_MAX: i64 = 15 * 60_000;

/// Runs until the node stops.
pub(super) async fn run(node: Arc<Node>) {
    let mut kept: Option<JobTurn<'_>> = None;
    loop {
        let next = runtime::now() + ROUND_INTERVAL;
        let turn = kept.take().filter(|turn| turn.is_current());
        if node.cluster.meta.group().is_leader() && has_jobs(&node) {
            match run_round(&node, turn).await {
                Ok(turn) => kept = Some(turn),
                Err(error) => tracing::info!(error, "Some commands of jobs are sent later"),
            }
        }
        runtime::sleep_until(next).await;
    }
}

fn has_jobs(node: &Node) -> bool {
    let meta = node.cluster.meta.lock();
    let has_any = |prefix: &str| meta.facts().below(prefix).next().is_some();
    has_any(facts::JOB) || has_any(facts::JOB_DEVICES)
}

/// Returns the turn if the outcome of all its publications is recorded.
async fn run_round<'a>(node: &'a Node, kept: Option<JobTurn<'a>>) -> Result<JobTurn<'a>, String> {
    let turn = match kept {
        Some(turn) => turn,
        None => JobTurn::take(node).await?,
    };
    let mut round = JobRound {
        turn,
        unavailable: Vec::new(),
        failure: None,
        sent: 0,
    };
    if kept.is_none() {
        round.settle_earlier_turns().await;
    }
    for shard in node.shards.iter() {
        if let Err(error) = turn.release_ids(shard).await {
            round.fail(shard, error);
        }
    }
    let jobs = JobRecord::running(node);
    if !jobs.is_empty() {
        round.unavailable.extend(lagging_shards(node).await);
        for job in jobs.iter().filter(|job| job.include_later) {
            round.add_later_devices(job).await?;
        }
        let connected = listeners::connected(node).await;
        // After that, the news of the connections and of the positions are too old.
        let until = runtime::now() + ROUND_INTERVAL;
        for job in &jobs {
            round.advance(job, &connected, until).await?;
        }
    }
    delete_displaced(node).await?;
    round.failure.map_or(Ok(turn), Err)
}

/// The shards whose answers to this node may lack acknowledged positions.
pub async fn lagging_shards(node: &Node) -> Vec<&Shard> {
    let (mut shards, mut waits) = (Vec::new(), Vec::new());
    for shard in node.shards.iter() {
        shards.push(shard);
        waits.push(node.shards.catch_up_with(shard, CATCH_UP_TIMEOUT));
    }
    let caught_up = futures::future::join_all(waits).await;
    let shards = shards.into_iter().zip(caught_up);
    let lagging = shards.filter_map(|(shard, has_caught_up)| (!has_caught_up).then_some(shard));
    lagging.collect()
}

/// One round. A failure of the meta group ends it; that of a shard stops only its own devices.
struct JobRound<'a> {
    turn: JobTurn<'a>,
    unavailable: Vec<&'a Shard>,
    /// With one, the outcome of a publication may be unknown.
    failure: Option<String>,
    sent: usize,
}

impl<'a> JobRound<'a> {
    fn fail(&mut self, shard: &'a Shard, error: String) {
        self.unavailable.push(shard);
        self.failure = Some(error);
    }

    /// Whether `states` has the present state of the device with this key.
    fn knows(&self, device: &str, states: &DeviceStates) -> bool {
        let mut shards = self.unavailable.iter();
        shards.all(|shard| !states.is_in(device, shard.index))
    }

    fn due(&self, job: &JobRecord, device: &str, states: &DeviceStates) -> Option<CommandRecord> {
        let command = due::command(self.turn.node, job, (device, states));
        command.filter(|_| self.knows(device, states))
    }

    async fn settle_earlier_turns(&mut self) {
        let node = self.turn.node;
        let mut jobs = JobRecord::all(node);
        jobs.retain(|job| job.completed_ts.is_none());
        for job in jobs {
            let mut commands = progress::commands(node, &job.id).await;
            commands.retain(|_, command| command.sending);
            for (device, command) in commands {
                if let Err(error) = self.turn.settle(&job_key(&job.id, &device), &command).await {
                    self.failure = Some(error);
                }
            }
        }
    }

    async fn add_later_devices(&self, job: &JobRecord) -> Result<(), String> {
        let node = self.turn.node;
        let target = job.target.as_ref();
        let Some(search) = target.and_then(|target| TargetSearch::new(node, target, &job.regions))
        else {
            return Ok(());
        };
        let known = roster::devices(node, &job.id);
        let is_new = |key: &str| key.len() <= roster::ID_BYTES_MAX && !known.contains(key);
        let is_current = |key: &str, states: &DeviceStates| self.knows(key, states);
        let room = roster::DEVICES_MAX.saturating_sub(known.len());
        let found = search.find(room, is_new, is_current).await;
        let found = found.map_err(|failure| failure.to_string())?;
        for new in found.chunks(roster::PART_MAX) {
            let plan = |stored: &ClusterFacts| Some(roster::addition(stored, &job.id, new));
            self.turn.change(plan).await?;
        }
        Ok(())
    }

    /// Sends the due commands of a job, or records that all are sent. `connected` has the keys of
    /// the commands whose devices are connected.
    async fn advance(
        &mut self,
        job: &JobRecord,
        connected: &HashSet<String>,
        until: Instant,
    ) -> Result<(), String> {
        let mut waiting = due::waiting(self.turn.node, job);
        if waiting.is_empty() && !job.include_later && self.failure.is_none() {
            let plan = |known: &ClusterFacts| {
                let mut job = JobRecord::get(known, &job.id).filter(JobRecord::is_running)?;
                job.completed_ts = Some(wall_ms());
                Some(facts::put_json(&JobRecord::key(&job.id), &job))
            };
            self.turn.change(plan).await?;
        }
        waiting
            .retain(|one| !job.wait_for_connection || connected.contains(&job_key(&job.id, one)));
        'round: for devices in waiting.chunks(ANSWER_DEVICES_MAX) {
            let states = DeviceStates::read(self.turn.node, devices).await;
            let states = states.map_err(|failure| failure.to_string())?;
            for device in devices {
                if self.sent == SENDS_MAX || self.sent > 0 && runtime::now() > until {
                    break 'round;
                }
                if self.due(job, device, &states).is_some() {
                    self.send_if_due(job, device).await?;
                }
            }
        }
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn send_if_due(&mut self, job: &JobRecord, device: &str) -> Result<(), String> {
        let (node, key) = (self.turn.node, job_key(&job.id, device));
        // The device may have changed while the commands before were sent.
        let states = DeviceStates::of_one(node, device).await;
        let states = states.map_err(|failure| failure.to_string())?;
        let Some(mut command) = self.due(job, device, &states) else {
            return Ok(());
        };
        let Some(message) = message(&command, &key) else {
            return Ok(());
        };
        let shard = node.shards.get(node.shards.map().of_topic(&message.topic));
        if self.unavailable.iter().any(|one| one.index == shard.index) {
            return Ok(());
        }
        command.has_session = node.broker.dispatch.subscriptions.wants_queued(&message);
        let plan = |known: &ClusterFacts| {
            let is_running = JobRecord::get(known, &job.id).is_some_and(|job| job.is_running());
            (is_running && known.get(&key).is_none()).then(|| facts::put_json(&key, &command))
        };
        if !self.turn.change(plan).await? {
            return Ok(());
        }
        self.sent += 1;
        match self.turn.publish(shard, &key, &message).await {
            Ok(()) => self.turn.confirm(&key).await?,
            Err(error) => self.fail(shard, error),
        }
        Ok(())
    }
}

/// Deletes some facts of jobs that do not exist.
async fn delete_displaced(node: &Node) -> Result<(), String> {
    let meta = &node.cluster.meta;
    let keys = leftovers(meta.lock().facts(), wall_ms());
    let mut deletions = Vec::new();
    for key in &keys {
        deletions.push(meta.change_here(facts::delete(key)));
    }
    let deleted = futures::future::try_join_all(deletions).await;
    deleted.map(drop).map_err(|error| error.to_string())
}

/// The keys of facts of one job that does not exist. Its roster comes last, because the others are
/// found by it.
fn leftovers(known: &ClusterFacts, now_ms: i64) -> Vec<String> {
    let parts = known.entries_below(facts::JOB_DEVICES);
    let ids: BTreeSet<&str> = parts.filter_map(|(key, _)| roster::job_of(key)).collect();
    // An id begins with the time of its request.
    let newest = format!("{:013}", now_ms - CREATION_MS_MAX);
    let is_gone = |id: &&str| *id < newest.as_str() && known.get(&JobRecord::key(id)).is_none();
    let Some(id) = ids.into_iter().find(is_gone) else {
        return Vec::new();
    };
    let keys_below = |prefix: String| -> Vec<String> {
        let entries = known.entries_below(&prefix).take(DELETIONS_MAX);
        entries.map(|(key, _)| key.to_owned()).collect()
    };
    match keys_below(job_key(id, "")) {
        commands if commands.is_empty() => keys_below(roster::prefix(id)),
        commands => commands,
    }
}

#[cfg(test)]
mod tests {
    use meridian_shard::{MemoryStore, MetaState};

    use super::*;

    #[test]
    fn the_commands_of_a_displaced_job_are_deleted_before_its_roster() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        let (kept, gone) = ("0000000000001-a", "0000000000002-b");
        for id in [kept, gone] {
            meta.apply(&roster::put(id, 0, &["van".to_owned()]), &mut store);
            meta.apply(&facts::put(&job_key(id, "van"), Vec::new()), &mut store);
        }
        meta.apply(&facts::put(&JobRecord::key(kept), Vec::new()), &mut store);
        assert!(leftovers(meta.facts(), CREATION_MS_MAX).is_empty());
        let now_ms = 2 * CREATION_MS_MAX;
        for key in [job_key(gone, "van"), roster::prefix(gone) + "0000"] {
            assert_eq!(leftovers(meta.facts(), now_ms), [key.as_str()]);
            meta.apply(&facts::delete(&key), &mut store);
        }
        assert!(leftovers(meta.facts(), now_ms).is_empty());
    }
}
