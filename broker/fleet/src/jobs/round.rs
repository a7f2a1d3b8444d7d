//! One round of the runner: settles earlier turns, adds devices that come later, and sends the
//! commands that are due.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime;
use meridian_cluster::table::{Records, put_entry};
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::questions::ANSWER_DEVICES_MAX;

use super::conditions::JobConditions;
use super::target::TargetSearch;
use super::turn::{JobTurn, JobTurnError};
use super::{due, listeners, progress, roster};
use crate::commands::message;
use crate::commands::record::{CommandRecord, id_in_job};
use crate::job_record::JobRecord;

pub(super) const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Commands of all jobs in one round. Each takes three changes of the meta group, and its answer
/// one more.
const SENDS_MAX: usize = 50;
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(500);

/// The shards whose answers to this node may lack acknowledged positions.
pub(super) async fn lagging_shards(node: &Node) -> Vec<&Shard> {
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
pub(super) struct JobRound<'a> {
    turn: JobTurn<'a>,
    unavailable: Vec<&'a Shard>,
    /// With one, the outcome of a publication may be unknown.
    failure: Option<JobTurnError>,
    sent: usize,
}

impl<'a> JobRound<'a> {
    pub(super) fn new(turn: JobTurn<'a>) -> Self {
        JobRound {
            turn,
            unavailable: Vec::new(),
            failure: None,
            sent: 0,
        }
    }

    /// Releases the ids of earlier rounds, and advances the running `jobs`. Without an error, the
    /// outcome of all publications is recorded.
    pub(super) async fn run(mut self, jobs: &[Arc<JobRecord>]) -> Result<(), JobTurnError> {
        let node = self.turn.node;
        for shard in node.shards.iter() {
            if let Err(error) = self.turn.release_ids(shard).await {
                self.fail(shard, error);
            }
        }
        if !jobs.is_empty() {
            self.unavailable.extend(lagging_shards(node).await);
            for job in jobs {
                self.add_later_devices(job).await?;
            }
            let connected = listeners::connected(node, self.turn.lead).await;
            // After that, the news of the connections and of the positions are too old.
            let until = runtime::now() + ROUND_INTERVAL;
            for job in jobs {
                self.advance(job, &connected, until).await?;
            }
        }
        self.failure.map_or(Ok(()), Err)
    }

    fn fail(&mut self, shard: &'a Shard, error: JobTurnError) {
        self.unavailable.push(shard);
        self.failure = Some(error);
    }

    /// Whether `states` has the present state of the device with this key.
    fn knows(&self, device: &str, states: &DeviceStates) -> bool {
        let mut shards = self.unavailable.iter();
        shards.all(|shard| !states.is_in(device, shard.index))
    }

    /// The command for a device, before the check of the conditions.
    fn command(
        &self,
        job: &JobRecord,
        device: &str,
        states: &DeviceStates,
    ) -> Option<CommandRecord> {
        let region = due::region(self.turn.node, job, device, states)?;
        let command = due::command(self.turn.node, job, device, &region);
        command.filter(|_| self.knows(device, states))
    }

    /// Finds out which of the unconfirmed commands were published. A new turn begins with it.
    pub(super) async fn settle_earlier_turns(&mut self) {
        let node = self.turn.node;
        let mut jobs = node.table::<JobRecord>(Scope::cluster()).list();
        jobs.retain(|job| job.completed_ts.is_none());
        for job in jobs {
            for device in roster::devices(node, &job.id) {
                // One by one, because parsing all of them takes too long to keep the state locked.
                let id = id_in_job(&job.id, &device);
                let command = node.table::<CommandRecord>(Scope::cluster()).get(&id);
                if let Some(command) = command.filter(|command| command.sending)
                    && let Err(error) = self.turn.settle(&id, &command).await
                {
                    self.failure = Some(error);
                }
                tokio::task::coop::consume_budget().await;
            }
        }
    }

    async fn add_later_devices(&self, job: &JobRecord) -> Result<(), JobTurnError> {
        let node = self.turn.node;
        let takes_more = job.include_later && job.is_running();
        let Some(search) = TargetSearch::new(node, job).filter(|_| takes_more) else {
            return Ok(());
        };
        let known = roster::devices(node, &job.id);
        let is_new = |key: &str| key.len() <= roster::ID_BYTES_MAX && !known.contains(key);
        let is_current = |key: &str, states: &DeviceStates| self.knows(key, states);
        let room = roster::DEVICES_MAX.saturating_sub(known.len());
        let found = search.find(room, is_new, is_current).await?;
        for new in found.chunks(roster::PART_MAX) {
            let plan = |stored: Records<'_>| Some(roster::addition(stored, &job.id, new));
            self.turn.change(plan).await?;
        }
        Ok(())
    }

    /// Sends the due commands of a job, or records that all are sent. `connected` has the record
    /// ids of the commands whose devices are connected.
    async fn advance(
        &mut self,
        job: &JobRecord,
        connected: &BTreeSet<String>,
        until: Instant,
    ) -> Result<(), JobTurnError> {
        let mut waiting = due::waiting(self.turn.node, job);
        if waiting.is_empty()
            && !job.include_later
            && self.failure.is_none()
            && !progress::may_send_again(self.turn.node, job).await
        {
            let plan = |known: Records<'_>| {
                let mut job = Arc::unwrap_or_clone(still_running(known, job)?);
                job.completed_ts = Some(wall_ms());
                Some(put_entry(&job.id, &job))
            };
            self.turn.change(plan).await?;
        }
        waiting
            .retain(|one| !job.wait_for_connection || connected.contains(&id_in_job(&job.id, one)));
        'round: for devices in waiting.chunks(ANSWER_DEVICES_MAX) {
            let states = DeviceStates::read(self.turn.node, &job.scope(), devices).await?;
            let conditions = JobConditions::read(self.turn.node, job, devices, &states).await;
            for device in devices {
                if self.sent == SENDS_MAX || self.sent > 0 && runtime::now() > until {
                    break 'round;
                }
                if conditions.check(device, None).is_ok()
                    && self.command(job, device, &states).is_some()
                {
                    self.send_if_due(job, device).await?;
                }
            }
        }
        tokio::task::yield_now().await;
        Ok(())
    }

    async fn send_if_due(&mut self, job: &JobRecord, device: &str) -> Result<(), JobTurnError> {
        let (node, id) = (self.turn.node, id_in_job(&job.id, device));
        // The device may have changed while the commands before were sent.
        let states = DeviceStates::of_one(node, &job.scope(), device).await?;
        let Some(mut command) = self.command(job, device, &states) else {
            return Ok(());
        };
        let conditions = JobConditions::read(node, job, &[device.to_owned()], &states).await;
        // A connection that is newer than the position withholds the command.
        let Ok(confirmed_ts) = conditions.check(device, None) else {
            return Ok(());
        };
        command.confirmed_ts = confirmed_ts;
        let Some(message) = message(&command, &id) else {
            return Ok(());
        };
        let shard = node.shards.get(node.shards.map().of_topic(&message.topic));
        if self.unavailable.iter().any(|one| one.index == shard.index) {
            return Ok(());
        }
        command.has_session = node.broker.dispatch.subscriptions.wants_queued(&message);
        let plan = |known: Records<'_>| {
            still_running(known, job)?;
            let is_new = !known.contains::<CommandRecord>(&id);
            is_new.then(|| put_entry(&id, &command))
        };
        if !self.turn.change(plan).await? {
            return Ok(());
        }
        self.sent += 1;
        match self.turn.publish(shard, &id, &message).await {
            Ok(()) => self.turn.confirm(&id).await?,
            Err(error) => self.fail(shard, error),
        }
        Ok(())
    }
}

/// The present record of a job, unless the job has ended since it was read.
fn still_running(records: Records<'_>, job: &JobRecord) -> Option<Arc<JobRecord>> {
    let stored = records.get::<JobRecord>(&job.id);
    stored.filter(|job| job.is_running())
}
