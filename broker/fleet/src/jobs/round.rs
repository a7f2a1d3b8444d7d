//! One round of the runner: settles earlier turns, adds devices that come later, and sends the
//! commands that are due.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_base::runtime::{self, join_all};
use meridian_cluster::table::{Records, put_entry};
use meridian_core::delivery::queued_subscribers;
use meridian_core::router::{ShardIndex, topic};
use meridian_core::shards::{CommandRefusal, Shard};
use meridian_node::node::Node;
use meridian_queries::device_states::DeviceStates;
use meridian_queries::gaps;

use super::conditions::JobConditions;
use super::shares::{JobOwner, JobWindows, WINDOW_DEVICES, in_turns};
use super::target::TargetSearch;
use super::turn::{JobTurn, JobTurnError};
use super::{due, listeners, progress, room, roster};
use crate::commands::message;
use crate::commands::record::{CommandRecord, id_in_job};
use crate::job_record::JobRecord;

pub(super) const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// Commands of all jobs in one round. Each takes three changes of the meta group, and its answer
/// one more.
const SENDS_MAX: usize = 50;
/// How long a round waits for a slow shard.
pub(super) const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);

/// Those of the needed shards whose answers to this node may lack acknowledged positions.
pub(super) async fn lagging_shards(
    node: &Node,
    is_needed: impl Fn(&Shard) -> bool,
    timeout: Duration,
) -> Vec<&Shard> {
    let shards = Vec::from_iter(node.shards.iter().filter(|shard| is_needed(shard)));
    let mut waits = Vec::new();
    for shard in &shards {
        waits.push(node.shards.catch_up_patiently(shard, timeout));
    }
    let caught_up = join_all(waits).await;
    let shards = shards.into_iter().zip(caught_up);
    let lagging = shards.filter_map(|(shard, has_caught_up)| (!has_caught_up).then_some(shard));
    lagging.collect()
}

/// All that one round leaves to the next one.
#[derive(Default)]
pub(super) struct RoundMemory {
    count: usize,
    windows: JobWindows,
    last_served: JobOwner,
    /// The jobs with commands of earlier turns whose outcome only a shard that is down knows.
    pub(super) unsettled: BTreeSet<(String, ShardIndex)>,
}

impl RoundMemory {
    /// Whether such a shard has returned.
    pub(super) fn can_settle_more(&self, node: &Node) -> bool {
        (self.unsettled.iter()).any(|(_, shard)| !node.shards.get(*shard).is_down())
    }
}

/// One round. A failure of the meta group ends it; that of a shard stops only its own devices.
pub(super) struct JobRound<'a> {
    turn: JobTurn<'a>,
    memory: &'a mut RoundMemory,
    unavailable: Vec<&'a Shard>,
    /// With one, the outcome of a publication may be unknown.
    failure: Option<JobTurnError>,
    sent: usize,
}

impl<'a> JobRound<'a> {
    pub(super) fn new(turn: JobTurn<'a>, memory: &'a mut RoundMemory) -> Self {
        JobRound {
            turn,
            memory,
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
            if !shard.is_down()
                && let Err(error) = self.turn.release_ids(shard).await
            {
                self.fail(shard, error);
            }
        }
        self.memory.count += 1;
        self.memory.windows.keep(jobs);
        if !jobs.is_empty() {
            let is_needed = |shard: &Shard| jobs.iter().any(|job| job.concerns(node, shard));
            self.unavailable
                .extend(lagging_shards(node, is_needed, CATCH_UP_TIMEOUT).await);
            for job in jobs {
                self.add_later_devices(job).await?;
                self.complete_if_sent(job).await?;
            }
            self.send_in_turns(jobs).await?;
        }
        self.failure.map_or(Ok(()), Err)
    }

    /// Sends due commands: one of each owner in turn, and those of its older jobs first.
    async fn send_in_turns(&mut self, jobs: &[Arc<JobRecord>]) -> Result<(), JobTurnError> {
        let connected = listeners::connected(self.turn.node, self.turn.lead).await;
        // After that, the news of the connections and of the positions are too old.
        let until = runtime::now() + ROUND_INTERVAL;
        let mut due: BTreeMap<JobOwner, Vec<(&JobRecord, String)>> = BTreeMap::new();
        for job in jobs {
            let of_owner = due.entry(job.tenant.clone()).or_default();
            if of_owner.len() < SENDS_MAX {
                let devices = self.due_devices(job, &connected).await?;
                of_owner.extend(devices.into_iter().map(|device| (&**job, device)));
            }
        }
        for (job, device) in in_turns(due, &self.memory.last_served) {
            if self.sent == SENDS_MAX || self.sent > 0 && runtime::now() > until {
                break;
            }
            self.memory.last_served.clone_from(&job.tenant);
            self.send_if_due(job, &device).await?;
        }
        Ok(())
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
        self.memory.unsettled.clear();
        for job in jobs {
            for device in roster::devices(node, &job.id) {
                // One by one, because parsing all of them takes too long to keep the state locked.
                let id = id_in_job(&job.id, &device);
                let command = node.table::<CommandRecord>(Scope::cluster()).get(&id);
                if let Some(command) = command.filter(|command| command.sending)
                    && let Err(error) = self.turn.settle(&id, &command).await
                {
                    let shard = topic(&command.topic()).map(|it| node.shards.map().of_topic(&it));
                    match shard.filter(|shard| node.shards.get(*shard).is_down()) {
                        Some(shard) => _ = self.memory.unsettled.insert((job.id.clone(), shard)),
                        None => self.failure = Some(error),
                    }
                }
                tokio::task::coop::consume_budget().await;
            }
        }
    }

    async fn add_later_devices(&self, job: &JobRecord) -> Result<(), JobTurnError> {
        let node = self.turn.node;
        // The search also finds the devices that the job has, so a large job searches less often.
        let size = node.records(Scope::cluster(), |all| roster::count(all, &job.id));
        let is_due = self.memory.count.is_multiple_of(1 + size / WINDOW_DEVICES);
        let takes_more = job.include_later && job.is_running() && is_due;
        let Some(search) = TargetSearch::new(node, job).filter(|_| takes_more) else {
            return Ok(());
        };
        let known = roster::devices(node, &job.id);
        let is_new = |key: &str| key.len() <= roster::ID_BYTES_MAX && !known.contains(key);
        let is_current = |key: &str, states: &DeviceStates| self.knows(key, states);
        let of_owner = room::for_later_devices(&room::sizes(node), job.tenant.as_deref());
        let room = of_owner.min(roster::DEVICES_MAX.saturating_sub(known.len()));
        // The devices of a missing shard join after its return.
        let (found, _) = gaps::accept(&job.regions, search.find(room, is_new, is_current)).await;
        let found = found?;
        for new in found.chunks(roster::PART_MAX) {
            let plan = |stored: Records<'_>| Some(roster::addition(stored, &job.id, new));
            self.turn.change(plan).await?;
        }
        Ok(())
    }

    /// Records that all commands of a job are sent, if they are.
    async fn complete_if_sent(&self, job: &JobRecord) -> Result<(), JobTurnError> {
        if !job.include_later
            && !due::has_waiting(self.turn.node, job)
            && self.memory.unsettled.iter().all(|(id, _)| *id != job.id)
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
        Ok(())
    }

    /// The keys of some devices whose commands are due. `connected` has the record ids of the
    /// commands whose devices are connected.
    async fn due_devices(
        &mut self,
        job: &JobRecord,
        connected: &BTreeSet<String>,
    ) -> Result<Vec<String>, JobTurnError> {
        let (node, prefix) = (self.turn.node, id_in_job(&job.id, ""));
        let connected =
            BTreeSet::from_iter(connected.iter().filter_map(|id| id.strip_prefix(&prefix)));
        let is_wanted = |key: &str| !job.wait_for_connection || connected.contains(key);
        let (mut devices, next) =
            due::waiting(node, job, self.memory.windows.start(job), is_wanted);
        let states = DeviceStates::read_available(node, &job.scope(), &devices).await?;
        let conditions = JobConditions::read(node, job, &devices, &states).await;
        devices.retain(|key| {
            conditions.check(key, None).is_ok() && self.command(job, key, &states).is_some()
        });
        if devices.len() <= SENDS_MAX {
            self.memory.windows.move_to(job, next);
        }
        tokio::task::yield_now().await;
        Ok(devices)
    }

    async fn send_if_due(&mut self, job: &JobRecord, device: &str) -> Result<(), JobTurnError> {
        let (node, id) = (self.turn.node, id_in_job(&job.id, device));
        // The device may have changed while the commands before were sent.
        let keys = [device.to_owned()];
        let states = DeviceStates::read_available(node, &job.scope(), &keys).await?;
        let Some(mut command) = self.command(job, device, &states) else {
            return Ok(());
        };
        let conditions = JobConditions::read(node, job, &keys, &states).await;
        // A connection that is newer than the position withholds the command.
        let Ok(confirmed_ts) = conditions.check(device, None) else {
            return Ok(());
        };
        command.confirmed_ts = confirmed_ts;
        let Some(message) = message(&command, &id) else {
            return Ok(());
        };
        let shard = node.shards.get(node.shards.map().of_topic(&message.topic));
        if shard.is_down() || self.unavailable.iter().any(|one| one.index == shard.index) {
            return Ok(());
        }
        let Ok(queued) = queued_subscribers(&node.shards, &node.broker.dispatch, &message).await
        else {
            let (name, source) = (shard.name.clone(), CommandRefusal::Unavailable);
            self.fail(
                shard,
                JobTurnError::Refused {
                    shard: name,
                    source,
                },
            );
            return Ok(());
        };
        command.has_session = queued.is_wanted;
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
