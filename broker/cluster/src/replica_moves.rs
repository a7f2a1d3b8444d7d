//! Gains and drops the replicas of this node, as its role and the voters want them.
//!
//! `members, shard reports ─► **replica moves** ─► replicas, following`.
//!
//! A replica that is wanted is opened aside, one at a time, and used when it has caught up. One
//! that is not wanted is set aside when it no longer votes. The leader then removes it from the
//! group, and it is deleted after a delay, with the consent of the leader. Each step follows from
//! the present state, so a restart or a new rule may come between any two.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join;
use meridian_base::runtime::{self, join_all};
use meridian_core::router::ShardIndex;
use meridian_core::shards::Shard;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use parking_lot::Mutex;
use tokio::sync::watch;

use super::regions::{RegionShards, is_drained};
use super::room;

/// Interval between two checks while no replica has to be opened, used or set aside.
const IDLE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The same while one has to.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// After its start, a node waits this long for a report before it opens a replica without one.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(3);
/// The consent of a leader counts for this long after the question. The group refuses to be dropped
/// for longer after a message of a leader, so a node that was added again keeps its replica.
const CONSENT_LIFETIME: Duration = Duration::from_millis(1500);
/// Pause after a replica could not be opened.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// The state of one shard's replica on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplicaState {
    Missing,
    Aside { has_caught_up: bool },
    InUse,
}

/// The place of this node in a group, by the current report of its leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum GroupSeat {
    NoReport,
    Outside,
    Learner,
    Voter,
}

/// The next step for one replica.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum MoveStep {
    Rest,
    /// The leader has to change the members first, or to report.
    Wait,
    Gain,
    /// The group may have no leader because it lacks the vote of this node.
    GainWithoutLeader,
    CatchUp,
    Use,
    SetAside,
    Release,
}

fn next_step(is_wanted: bool, state: ReplicaState, seat: GroupSeat) -> MoveStep {
    use ReplicaState::{Aside, InUse, Missing};
    match (is_wanted || seat == GroupSeat::Voter, state, seat) {
        // The rule has changed again before this node opened the replica.
        (false, Missing, GroupSeat::Learner) => MoveStep::Release,
        (true, InUse, _) | (false, Missing, _) => MoveStep::Rest,
        (true, Missing, GroupSeat::NoReport) => MoveStep::GainWithoutLeader,
        (true, Missing, GroupSeat::Learner | GroupSeat::Voter) => MoveStep::Gain,
        (true, Aside { has_caught_up }, _) if has_caught_up => MoveStep::Use,
        (true, Aside { .. }, GroupSeat::Learner | GroupSeat::Voter) => MoveStep::CatchUp,
        (true, ..) | (false, InUse, GroupSeat::NoReport) => MoveStep::Wait,
        (false, InUse, _) => MoveStep::SetAside,
        (false, Aside { .. }, _) => MoveStep::Release,
    }
}

/// A replica that is aside and not wanted.
struct UnusedReplica {
    since: Instant,
    /// Whether the commands that this node had on their way have an outcome.
    is_drained: bool,
}

struct ReplicaMover {
    regions: Arc<RegionShards>,
    drop_delay: Duration,
    started: Instant,
    /// Held while a replica changes its state.
    turn: tokio::sync::Mutex<()>,
    wanted: Mutex<WantedReplicas>,
}

/// The results of the rule. Finding them at each check would be most of the cost of an idle node.
#[derive(Default)]
struct WantedReplicas {
    /// The number of changes of the meta group, and `cluster.replication`, from which they follow.
    basis: (u64, usize),
    by_shard: BTreeMap<ShardIndex, Option<bool>>,
}

impl ReplicaMover {
    fn seat(&self, report: Option<&v1::ShardReport>) -> GroupSeat {
        let own = self.regions.groups.id.0;
        match report {
            None => GroupSeat::NoReport,
            Some(report) if report.voters.contains(&own) => GroupSeat::Voter,
            Some(report) if report.learners.contains(&own) => GroupSeat::Learner,
            Some(_) => GroupSeat::Outside,
        }
    }

    fn seat_in(&self, shard: &Shard) -> GroupSeat {
        self.seat(shard.remote.current_report().as_deref())
    }

    fn is_to_store(&self, shard: &Shard) -> Option<bool> {
        let RegionShards {
            placer, replicas, ..
        } = &*self.regions;
        let changes = *replicas.meta_changed.borrow();
        let basis = (changes, placer.agreed.settings().replication);
        let mut wanted = self.wanted.lock();
        if std::mem::replace(&mut wanted.basis, basis) != basis {
            wanted.by_shard.clear();
        }
        let known = wanted.by_shard.entry(shard.index);
        *known.or_insert_with(|| placer.is_to_store(shard))
    }

    fn step_of(&self, shard: &Shard) -> MoveStep {
        // A new node does not know its role yet, and a removed one has none.
        let Some(is_wanted) = self.is_to_store(shard) else {
            return MoveStep::Rest;
        };
        let (report, leads) = (shard.remote.current_report(), shard.group.is_leader());
        let seat = self.seat(report.as_deref());
        let state = if shard.has_replica() {
            ReplicaState::InUse
        } else if shard.group.is_vacant() {
            ReplicaState::Missing
        } else {
            let status = shard.group.status();
            let follows = report.is_some_and(|report| {
                status.leader == Some(NodeId(report.leader))
                    && status.applied_index >= report.applied_index
            });
            let has_caught_up = leads || follows && seat != GroupSeat::Outside;
            ReplicaState::Aside { has_caught_up }
        };
        next_step(is_wanted || leads, state, seat)
    }

    /// Opens, uses and sets aside replicas. Returns the pause before the next call.
    async fn change_replicas(&self) -> Duration {
        let _turn = self.turn.lock().await;
        let replicas = &self.regions.replicas;
        let (mut next_gain, mut is_gaining, mut pause) = (None, false, IDLE_POLL_INTERVAL);
        for shard in self.regions.groups.shards.iter() {
            match self.step_of(shard) {
                MoveStep::Rest | MoveStep::Release => continue,
                MoveStep::Wait => {}
                MoveStep::Gain | MoveStep::GainWithoutLeader
                    if room::refuses(&self.regions, shard) =>
                {
                    continue;
                }
                MoveStep::Gain => next_gain = next_gain.or(Some(shard)),
                MoveStep::GainWithoutLeader => {
                    if runtime::since(self.started) > FIRST_REPORT_TIMEOUT {
                        next_gain = next_gain.or(Some(shard));
                    }
                }
                MoveStep::CatchUp => is_gaining = true,
                MoveStep::Use => {
                    // The node stays ready while the replica takes the place of the reports.
                    shard.leading.note_caught_up();
                    if replicas.following.use_replica(shard).await {
                        tracing::info!(shard = shard.name, "This node uses its own replica now");
                    }
                }
                MoveStep::SetAside => {
                    if replicas.following.set_aside(shard).await {
                        tracing::info!(shard = shard.name, "This node no longer uses its replica");
                    }
                }
            }
            pause = POLL_INTERVAL;
        }
        if let Some(shard) = next_gain.filter(|shard| !is_gaining && !shard.is_removed()) {
            if let Err(error) = replicas.gain(shard).await {
                tracing::error!(shard = shard.name, %error, "Could not open a new replica yet");
                return RETRY_DELAY;
            }
            tracing::info!(shard = shard.name, "Opened a new replica, which catches up");
        }
        pause
    }

    /// Tells the leaders of the replicas that are not used, and deletes those that may go.
    async fn release_replicas(&self, unused: &mut BTreeMap<String, UnusedReplica>) {
        let mut before = std::mem::take(unused);
        let shards = self.regions.groups.shards.iter();
        let is_learner = |shard: &Shard| self.seat_in(shard) == GroupSeat::Learner;
        let is_held = |shard: &Shard| !shard.group.is_vacant() || is_learner(shard);
        let shards = shards.filter(|shard| !shard.has_replica() && is_held(shard));
        let shards = shards.filter(|shard| self.step_of(shard) == MoveStep::Release);
        let released: Vec<_> = shards
            .map(|shard| {
                let replica = before.remove(&shard.name).unwrap_or(UnusedReplica {
                    since: runtime::now(),
                    is_drained: false,
                });
                self.release(shard, replica)
            })
            .collect();
        unused.extend(join_all(released).await);
    }

    async fn release(&self, shard: &Shard, mut replica: UnusedReplica) -> (String, UnusedReplica) {
        let seat = self.seat_in(shard);
        let is_due = seat == GroupSeat::Outside && runtime::since(replica.since) >= self.drop_delay;
        if is_due && !replica.is_drained {
            replica.is_drained = is_drained(shard).await;
        }
        let asks_to_drop = is_due && replica.is_drained;
        if asks_to_drop || seat == GroupSeat::Learner {
            let asked = runtime::now();
            let dropped = match self.ask_leader(shard, asks_to_drop).await {
                Ok(removed_at) => self.drop_replica(shard, removed_at, asked).await,
                Err(reason) => Err(reason),
            };
            match dropped {
                Ok(()) => tracing::info!(shard = shard.name, "Deleted the replica of this node"),
                Err(reason) => tracing::debug!(shard = shard.name, reason, "The replica stays"),
            }
        }
        (shard.name.clone(), replica)
    }

    /// Returns the entry at which this node is no member, if it may delete its replica.
    async fn ask_leader(&self, shard: &Shard, asks_to_drop: bool) -> Result<u64, String> {
        let leader = shard.leader.node().ok_or("no leader is known")?;
        let release = v1::ReleaseReplica {
            shard: shard.name.clone(),
            asks_to_drop,
        };
        let peers = &self.regions.groups.peers;
        let release = peers.call(leader, release, CONSENT_LIFETIME).await;
        let release = release.map_err(|error| error.to_string())?;
        release.removed_at.ok_or(release.reason)
    }

    async fn drop_replica(
        &self,
        shard: &Shard,
        removed_at: u64,
        asked: Instant,
    ) -> Result<(), String> {
        let _turn = self.turn.lock().await;
        let is_unused = !shard.is_removed() && self.step_of(shard) == MoveStep::Release;
        if !is_unused || runtime::since(asked) > CONSENT_LIFETIME {
            return Err("the consent of the leader is outdated".to_owned());
        }
        let dropped = self.regions.replicas.drop_replica(shard, removed_at).await;
        dropped.map_err(|error| error.to_string())
    }
}

/// Moves the replicas of this node until `stop` is set. All shards must be running.
pub(super) async fn run(
    regions: Arc<RegionShards>,
    drop_delay: Duration,
    stop: watch::Receiver<bool>,
) {
    let mover = ReplicaMover {
        regions,
        drop_delay,
        started: runtime::now(),
        turn: tokio::sync::Mutex::default(),
        wanted: Mutex::default(),
    };
    // A replica that leads must not wait until the leader of another shard has answered.
    let changes = async {
        while !*stop.borrow() {
            runtime::sleep_interval(mover.change_replicas().await).await;
        }
    };
    let releases = async {
        let mut unused = BTreeMap::new();
        while !*stop.borrow() {
            mover.release_replicas(&mut unused).await;
            runtime::sleep_interval(IDLE_POLL_INTERVAL).await;
        }
    };
    join(changes, releases).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replica_follows_the_rule_but_a_voter_keeps_its_own() {
        use MoveStep::{CatchUp, Gain, GainWithoutLeader, Release, Rest, SetAside, Use, Wait};
        use ReplicaState::{Aside, InUse, Missing};
        let aside = |has_caught_up| Aside { has_caught_up };
        let seats = [
            GroupSeat::NoReport,
            GroupSeat::Outside,
            GroupSeat::Learner,
            GroupSeat::Voter,
        ];
        for (is_wanted, state, steps) in [
            (true, Missing, [GainWithoutLeader, Wait, Gain, Gain]),
            (true, aside(false), [Wait, Wait, CatchUp, CatchUp]),
            (true, aside(true), [Use; 4]),
            (true, InUse, [Rest; 4]),
            (false, InUse, [Wait, SetAside, SetAside, Rest]),
            (false, aside(true), [Release, Release, Release, Use]),
            (false, Missing, [Rest, Rest, Release, Gain]),
        ] {
            let found = seats.map(|seat| next_step(is_wanted, state, seat));
            assert_eq!(found, steps, "{is_wanted} {state:?}");
        }
    }
}
