//! Which replicas lack which days, and the leader's part in the copying of days.
//!
//! `members ─► **lacking days** ─► moves of replicas, the shard's log`.

use std::sync::atomic::Ordering;
use std::time::Duration;

use meridian_base::runtime::try_join_all;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::history::day_of_section;
use meridian_shard::log;

use super::{POLL_INTERVAL, next_round};
use crate::shards::{Question, Respondent, Shard, Shards};

/// Maximum wait of a replica for the entries that the asking node has.
const APPLY_TIMEOUT: Duration = Duration::from_millis(800);

impl Shard {
    /// The days of the history that the replica of this node has yet to copy, oldest first.
    #[must_use]
    pub fn lacking_days(&self) -> Vec<i64> {
        let sections = self.reader.lacking_sections();
        Vec::from_iter(sections.iter().filter_map(|prefix| day_of_section(prefix)))
    }

    /// The other node to ask next. If this node has a replica, the answer is at least as new.
    pub fn source(&self) -> Option<NodeId> {
        if !self.has_replica() {
            return self.remote.source();
        }
        self.acknowledge(self.newest_shown_index());
        self.remote.source_among(&self.other_members())
    }

    /// The other voters and learners. The leader comes last, since it has the most work.
    pub(super) fn other_members(&self) -> Vec<NodeId> {
        let (status, forks) = (self.group.status(), self.group.forks());
        let mut members =
            Vec::from_iter(status.voters.into_keys().chain(status.learners.into_keys()));
        members.retain(|node| *node != self.machine.node() && !forks.contains_key(node));
        members.sort_by_key(|node| Some(*node) == status.leader);
        members
    }
}

pub(super) struct AskLackingDays;

impl Question for AskLackingDays {
    const NAME: &'static str = "lacking_days";
    const INCLUDES_ASIDE: bool = true;
    type Query = v1::LackingDaysQuery;
    type Answer = v1::LackingDays;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        // A replica that waits for its snapshot does not know yet which days it lacks.
        if !shard.group.has_applied(query.at_least, APPLY_TIMEOUT).await {
            return Err("its replica lags".to_owned());
        }
        let days = shard.lacking_days();
        Ok(v1::LackingDays { days })
    }
}

async fn lacking_on(shard: &Shard, node: NodeId) -> Result<(NodeId, Vec<i64>), String> {
    if node == shard.machine.node() {
        return Ok((node, shard.lacking_days()));
    }
    let query = v1::LackingDaysQuery {
        at_least: shard.group.applied_index(),
    };
    let asked = shard.ask_node::<AskLackingDays>(node, &query, Respondent::Replica);
    Ok((node, asked.await?.days))
}

/// Checks that the replicas on `nodes` have the whole history, so that another replica may go.
///
/// # Errors
/// A node lacks days, or has not answered.
pub async fn have_all_days(
    shard: &Shard,
    nodes: impl IntoIterator<Item = NodeId>,
) -> Result<(), String> {
    // Snapshots are whole then, and nodes of release 0.3 do not know the question.
    if !shard.reader.has_sections() {
        return Ok(());
    }
    let mut asked = Vec::new();
    for node in nodes {
        asked.push(lacking_on(shard, node));
    }
    let answers = try_join_all(asked).await?;
    match answers.iter().find(|(_, days)| !days.is_empty()) {
        Some((node, days)) => Err(format!(
            "node {node} has yet to copy {} of the days of the history",
            days.len()
        )),
        None => Ok(()),
    }
}

/// Gives the days versions once all members read log format 7.
pub(super) async fn begin_versions(shards: &Shards, shard: &Shard) {
    loop {
        next_round(shard, 2 * POLL_INTERVAL).await;
        let is_due = shards.have_format_7.load(Ordering::Acquire)
            && (shard.replica()).is_some_and(|state| state.history_days().lack_versions());
        if is_due {
            let change = log::ChangeHistory {
                begins_versions: true,
                ..Default::default()
            };
            propose(shard, change).await;
        }
    }
}

/// The days that all members lack. A member that does not answer may have any day.
pub(super) async fn lacking_on_all(shard: &Shard) -> Vec<i64> {
    let mut days = shard.lacking_days();
    for node in shard.other_members() {
        let lacking = lacking_on(shard, node).await;
        days.retain(|day| lacking.as_ref().is_ok_and(|(_, days)| days.contains(day)));
    }
    days
}

/// Returns whether the command was applied. Otherwise the leader finds its work again.
pub(super) async fn propose(shard: &Shard, change: log::ChangeHistory) -> bool {
    let proposed = shard
        .propose(log::command::Body::ChangeHistory(change))
        .await;
    if let Err(error) = &proposed {
        tracing::debug!(shard = shard.name, %error, "Could not change the days of the history yet");
    }
    proposed.is_ok()
}
