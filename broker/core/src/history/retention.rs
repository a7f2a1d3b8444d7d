//! Deletes the days that are too old, or for which no replica has room.
//!
//! A deletion applies to all replicas, so each node on which the cluster depends must ask for it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_proto::NodeId;
use meridian_proto::cluster::v1;
use meridian_shard::history::DAY_MS;
use meridian_shard::{facts, log, standby};

use super::{HistoryKeeper, next_round};
use crate::shards::{Question, Respondent, Shard, Shards};

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Asks a replica for the days of its shard for which its node has no room.
pub(super) struct AskSurplus {
    pub(super) bytes_max: u64,
}

impl Question for AskSurplus {
    const NAME: &'static str = "surplus_days";
    type Query = v1::SurplusQuery;
    type Answer = v1::SurplusDays;

    async fn answer(
        &self,
        shards: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let days = surplus_days((shards, self.bytes_max), shard, query.today);
        Ok(v1::SurplusDays { days })
    }
}

pub(super) async fn run(keeper: &HistoryKeeper, shard: &Shard) {
    loop {
        let (rules, now_ms) = next_round(shard, CHECK_INTERVAL).await;
        let (change, bytes, archived_bytes) = {
            let Some(state) = shard.replica() else {
                continue;
            };
            let days = state.history_days();
            (
                days.expired(&rules, now_ms),
                days.sizes().map(|(_, bytes)| bytes).sum::<u64>(),
                days.archived().map(|(_, day)| day.bytes).sum::<u64>(),
            )
        };
        metrics::gauge!("meridian_history_bytes", "shard" => shard.name.clone()).set(bytes as f64);
        metrics::gauge!("meridian_history_archived_bytes", "shard" => shard.name.clone())
            .set(archived_bytes as f64);
        let dropped = match change {
            None if bytes > 0 => surplus_of_all(keeper, shard, now_ms / DAY_MS).await,
            _ => Vec::new(),
        };
        delete(shard, change, dropped).await;
    }
}

/// The members of `shard` that are accepted and serve, with this node, which leads it, first.
fn deciding_nodes(keeper: &HistoryKeeper, shard: &Shard) -> Vec<NodeId> {
    let (status, meta) = (shard.group.status(), keeper.meta.lock());
    let (accepted, standbys) = (
        meta.facts().numbers(facts::ACCEPTED),
        standby::standbys(&meta),
    );
    let is_accepted = |id: &NodeId| accepted.is_empty() || accepted.contains(&id.0);
    let members = status.voters.keys().chain(status.learners.keys()).copied();
    let mut nodes = Vec::from_iter(members.filter(|id| is_accepted(id) && !standbys.contains(id)));
    nodes.sort_by_key(|id| Some(*id) != status.leader);
    nodes
}

/// The days for which none of the [`deciding_nodes`] has room. While this node has room, it asks no
/// other one.
async fn surplus_of_all(keeper: &HistoryKeeper, shard: &Shard, today: i64) -> Vec<i64> {
    let (query, mut common) = (v1::SurplusQuery { today }, None::<Vec<i64>>);
    for node in deciding_nodes(keeper, shard) {
        let mut days = if shard.leader.node() == Some(node) && shard.leader.is_here() {
            surplus_days((&keeper.shards, keeper.bytes_max), shard, today)
        } else {
            let asked = shard.ask_node::<AskSurplus>(node, &query, Respondent::CurrentReplica);
            // A node that does not answer may have room. The full nodes report their problem.
            asked.await.map_or(Vec::new(), |answer| answer.days)
        };
        days.retain(|day| common.as_ref().is_none_or(|common| common.contains(day)));
        if common.insert(days).is_empty() {
            break;
        }
    }
    common.unwrap_or_default()
}

/// Proposes `change`, and the deletion of the days for which there is no room.
async fn delete(shard: &Shard, mut change: Option<log::ChangeHistory>, dropped: Vec<i64>) {
    let dropped_count = dropped.len() as u64;
    if dropped_count > 0 {
        change.get_or_insert_default().delete_days = dropped;
    }
    let Some(change) = change else {
        return;
    };
    match shard
        .propose(log::command::Body::ChangeHistory(change))
        .await
    {
        Ok(_) if dropped_count > 0 => {
            metrics::counter!("meridian_history_days_dropped_total").increment(dropped_count);
            tracing::warn!(
                shard = shard.name,
                days = dropped_count,
                "Deleted the oldest days of the history before history.keep: raise history.max_bytes to keep them"
            );
        }
        Ok(_) => {}
        Err(error) => {
            tracing::debug!(shard = shard.name, %error, "Could not delete old history yet");
        }
    }
}

/// The days of `shard` without which the histories on this node are within the limit.
fn surplus_days((shards, bytes_max): (&Shards, u64), shard: &Shard, today: i64) -> Vec<i64> {
    let mut all = BTreeMap::<i64, (u64, bool)>::new();
    for state in shards.iter().filter_map(Shard::replica) {
        for (day, bytes) in state.history_days().sizes() {
            all.entry(day).or_default().0 += bytes;
        }
        for (day, archive) in state.history_days().archived() {
            all.entry(day).or_default().1 |= archive.bytes > 0;
        }
    }
    let surplus = surplus_of(&all, bytes_max, today);
    let Some(state) = shard.replica() else {
        return Vec::new();
    };
    let days = state.history_days().sizes().map(|(day, _)| day);
    days.filter(|day| surplus.contains(day)).collect()
}

/// `days`: the size of each day on the node, and whether it is archived. The oldest days go first,
/// and the present one stays. Archived days may keep half of the limit: otherwise the days that
/// wait for a failed bucket would push out the whole archive, which frees little.
fn surplus_of(days: &BTreeMap<i64, (u64, bool)>, bytes_max: u64, today: i64) -> BTreeSet<i64> {
    let of_kind = |kind: bool| {
        let days = days.iter().rev().filter(move |(_, day)| day.1 == kind);
        days.map(|(day, (bytes, _))| (*day, *bytes))
    };
    let [local, archived] = [false, true].map(|kind| of_kind(kind).map(|day| day.1).sum::<u64>());
    let archived_max = archived.min(bytes_max.saturating_sub(local).max(bytes_max / 2));
    let mut surplus = BTreeSet::new();
    for (kind, kind_max) in [(true, archived_max), (false, bytes_max - archived_max)] {
        let mut kept_bytes = 0;
        for (day, bytes) in of_kind(kind) {
            kept_bytes += bytes;
            if kept_bytes > kind_max && day < today {
                surplus.insert(day);
            }
        }
    }
    surplus
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_oldest_days_go_but_days_that_wait_for_the_archive_do_not_push_it_out() {
        let surplus = |archived: &[u64], local: &[u64]| {
            let archived = archived.iter().map(|bytes| (*bytes, true));
            let sizes = archived.chain(local.iter().map(|bytes| (*bytes, false)));
            let days: BTreeMap<i64, _> = (0..).zip(sizes).collect();
            Vec::from_iter(surplus_of(&days, 100, *days.keys().last().unwrap()))
        };
        assert_eq!(surplus(&[], &[40, 40, 40]), [0]);
        assert_eq!(surplus(&[], &[1, 200]), [0]);
        assert_eq!(surplus(&[30, 30], &[20, 20]), [0; 0]);
        assert_eq!(surplus(&[30, 30, 30], &[20, 20]), [0]);
        assert_eq!(surplus(&[10, 10], &[40, 40, 40]), [2]);
    }
}
