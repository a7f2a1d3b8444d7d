//! Decides whether a device has confirmed the conditions of a job. In doubt, it has not.
//!
//! `evidence ─► **conditions** ─► listeners, round, the reason why a device waits`.

use std::collections::BTreeMap;

use meridian_geo_engine::{Fix, is_standing};
use meridian_node::node::Node;
use meridian_proto::cluster::v1::evidence_list::Entry;
use meridian_queries::device_states::DeviceStates;
use meridian_shard::fix_from_log;
use serde::Serialize;
use utoipa::ToSchema;

use super::evidence::{self, DeviceEvidence};
use super::target::TargetSearch;
use crate::job_record::{JobCondition, JobRecord};

/// An older position confirms nothing, milliseconds.
const AGE_MAX_MS: i64 = 30_000;
/// The fixes of a standing vehicle may wander this far, metres.
const WANDERING_M: f64 = 25.0;

/// The next thing that a device needs before it is sent its command.
///
/// `region`: it is outside the regions of the job. `connection`: it is not connected, or has not
/// subscribed. `position`: a new position must confirm the conditions. `current_position`: its
/// newest position was old when it arrived, or its clock is behind. `usable_position`: its newest
/// message was refused, or repeats a place. `parked`, `moving`, `inside`: that condition does not
/// hold. `cluster`: the leader of its shard does not answer. `turn`: it needs nothing more.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub(super) enum JobWait {
    Region,
    Connection,
    Position,
    CurrentPosition,
    UsablePosition,
    Parked,
    Moving,
    Inside,
    Cluster,
    Turn,
}

/// The conditions of a job, with the evidence about some of its devices.
pub(super) struct JobConditions<'a> {
    job: &'a JobRecord,
    target: Option<TargetSearch<'a>>,
    /// `None` if no condition depends on a position.
    evidence: Option<BTreeMap<String, DeviceEvidence>>,
}

impl<'a> JobConditions<'a> {
    /// Reads the evidence about the devices with these keys, which `states` has.
    pub(super) async fn read(
        node: &'a Node,
        job: &'a JobRecord,
        keys: &[String],
        states: &DeviceStates,
    ) -> Self {
        let evidence = match job.needs_position() {
            true => Some(evidence::read(node, keys, states).await),
            false => None,
        };
        JobConditions {
            job,
            target: TargetSearch::new(node, job),
            evidence,
        }
    }

    /// Returns the arrival of the position that confirms the conditions, if they need one.
    /// `connected_ms` is the beginning of the device's connection, if the caller knows it.
    pub(super) fn check(
        &self,
        key: &str,
        connected_ms: Option<i64>,
    ) -> Result<Option<i64>, JobWait> {
        let (wanted, target) = (&self.job.only_while, self.target.as_ref());
        if wanted.contains(&JobCondition::Inside) && !target.is_some_and(|it| it.is_in_group(key)) {
            return Err(JobWait::Inside);
        }
        let Some(evidence) = &self.evidence else {
            return Ok(None);
        };
        let found = evidence.get(key).ok_or(JobWait::Position)?;
        let DeviceEvidence::Found { entry, arrived_ms } = found else {
            return Err(JobWait::Cluster);
        };
        if connected_ms.is_some_and(|connected_ms| *arrived_ms < connected_ms) {
            return Err(JobWait::Position);
        }
        let fix = (entry.fix.as_ref().and_then(fix_from_log)).ok_or(JobWait::Position)?;
        let is_inside = target.is_some_and(|it| it.is_in_area(key, &entry.region, fix.at));
        decide(wanted, entry, &fix, is_inside).map(|()| Some(*arrived_ms))
    }
}

fn decide(
    wanted: &[JobCondition],
    entry: &Entry,
    fix: &Fix,
    is_inside: bool,
) -> Result<(), JobWait> {
    let require = |holds: bool, wait| if holds { Ok(()) } else { Err(wait) };
    require(!entry.is_contested, JobWait::UsablePosition)?;
    require(entry.delay_ms <= AGE_MAX_MS, JobWait::CurrentPosition)?;
    require(
        entry.delay_ms + entry.arrived_ago_ms <= AGE_MAX_MS,
        JobWait::Position,
    )?;
    let has_speed = fix.speed_mps.map(|_| !is_standing(fix));
    let has_moved = entry.spread_m.map(|spread_m| spread_m > WANDERING_M);
    let moves = has_speed.or(has_moved).ok_or(JobWait::Position);
    // A tracker in a tunnel repeats its last place, so only a speed of 0 outweighs the ignition.
    let may_drive = has_speed.unwrap_or(fix.ignition == Some(true));
    for condition in wanted {
        match condition {
            JobCondition::Parked => {
                require(entry.stopped && !may_drive && !moves?, JobWait::Parked)?
            }
            JobCondition::Moving => require(!entry.stopped && moves?, JobWait::Moving)?,
            JobCondition::Inside => {
                require(is_inside, JobWait::Inside)?;
                let is_repeated = may_drive && entry.step_m.ok_or(JobWait::Position)? <= 0.0;
                require(!is_repeated, JobWait::UsablePosition)?;
            }
        }
    }
    require(!entry.may_continue, JobWait::Turn)
}

#[cfg(test)]
mod tests {
    use meridian_geo_engine::Coordinate;

    use super::*;

    #[test]
    fn a_condition_holds_only_if_the_newest_position_says_so() {
        use JobCondition::{Inside, Moving, Parked};
        for (stopped, speed_mps, ignition, step_m, expected) in [
            (true, Some(0.0), Some(true), None, &[Parked, Inside][..]),
            (true, None, None, Some(5.0), &[Parked, Inside]),
            (true, None, Some(false), None, &[Inside]),
            (true, None, Some(false), Some(80.0), &[Inside]),
            (true, Some(8.0), Some(true), Some(80.0), &[Inside]),
            (true, Some(22.0), None, Some(0.0), &[]),
            (true, None, Some(true), Some(0.0), &[]),
            (false, Some(0.0), None, Some(300.0), &[Inside]),
            (false, Some(9.0), None, None, &[Moving]),
            (false, None, None, Some(300.0), &[Moving, Inside]),
        ] {
            let fix = Fix {
                speed_mps,
                ignition,
                ..Fix::new(0, Coordinate::from_degrees(60.0, 25.0).unwrap())
            };
            let held = |arrived_ago_ms| {
                let entry = Entry {
                    stopped,
                    step_m,
                    spread_m: step_m,
                    arrived_ago_ms,
                    ..Entry::default()
                };
                let holds = |one: &JobCondition| decide(&[*one], &entry, &fix, true).is_ok();
                Vec::from_iter([Parked, Moving, Inside].into_iter().filter(holds))
            };
            assert_eq!(held(AGE_MAX_MS), expected, "{fix:?} after {step_m:?}");
            assert!(held(AGE_MAX_MS + 1).is_empty(), "silence confirms nothing");
        }
    }
}
