//! The duty that runs the jobs: decides when a round is needed, and in which turn it runs.

use std::sync::Arc;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_base::clock::wall_ms;
use meridian_cluster::duty::{Duty, Lead};
use meridian_node::node::Node;
use meridian_queries::located::moving_region;

use super::round::{CATCH_UP_TIMEOUT, JobRound, ROUND_INTERVAL, RoundMemory, lagging_shards};
use super::turn::{JobTurn, JobTurnError};
use super::{leftovers, roster};
use crate::job_record::JobRecord;

pub(super) struct JobRunner {
    node: Arc<Node>,
    kept: Option<KeptTurn>,
    memory: RoundMemory,
}

/// The turn of the last round, if that round has recorded the outcome of all its publications.
#[derive(Clone, Copy)]
struct KeptTurn {
    number: u64,
    /// The term of the meta group in which it was taken.
    term: u64,
    /// No shard has an exactly-once id of a job any more.
    has_released_all: bool,
}

impl JobRunner {
    pub(super) fn new(node: Arc<Node>) -> Self {
        JobRunner {
            node,
            kept: None,
            memory: RoundMemory::default(),
        }
    }
}

impl Duty for JobRunner {
    const NAME: &'static str = "jobs";
    const INTERVAL: Duration = ROUND_INTERVAL;
    type Error = JobTurnError;

    fn has_work(&mut self) -> bool {
        let term = self.node.cluster.meta.group().status().term;
        let kept = self.kept.filter(|kept| kept.term == term);
        let has_released_all = kept.is_some_and(|kept| kept.has_released_all);
        self.node.records(Scope::cluster(), |all| {
            let may_have_ids = !has_released_all && !roster::jobs(all).is_empty();
            may_have_ids
                || all.below::<JobRecord>("").any(|(_, job)| job.is_running())
                || !leftovers::deletions(all, wall_ms()).is_empty()
        })
    }

    async fn round(&mut self, lead: &Lead) -> Result<(), JobTurnError> {
        let node = &*self.node;
        // Taken out first, so that a round that fails or is dropped leaves no turn behind.
        let kept = self.kept.take().filter(|kept| kept.term == lead.term());
        let kept = kept.filter(|_| !self.memory.can_settle_more(node));
        let turn = match kept {
            Some(KeptTurn { number, .. }) => JobTurn { node, lead, number },
            None => JobTurn::take(node, lead).await?,
        };
        let deletions = node.records(Scope::cluster(), |all| leftovers::deletions(all, wall_ms()));
        lead.change_all(deletions).await?;
        let mut round = JobRound::new(turn, &mut self.memory);
        if kept.is_none() {
            round.settle_earlier_turns().await;
        }
        let jobs = JobRecord::running(node);
        // This node would miss the ids of a moving region, and the newest ones of a lagging shard.
        let releases_all = jobs.is_empty()
            && moving_region(node).is_none()
            && lagging_shards(node, |_| true, CATCH_UP_TIMEOUT)
                .await
                .is_empty();
        round.run(&jobs).await?;
        self.kept = Some(KeptTurn {
            number: turn.number,
            term: lead.term(),
            has_released_all: releases_all && self.memory.unsettled.is_empty(),
        });
        Ok(())
    }

    fn stand_by(&mut self) {
        self.kept = None;
    }
}
