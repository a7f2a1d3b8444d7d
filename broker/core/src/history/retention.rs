//! Deletes the days that are too old, or for which the node has no room.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_base::runtime;
use meridian_shard::history::DAY_MS;
use meridian_shard::log;

use super::{CATCH_UP_TIMEOUT, HistoryKeeper, next_round};
use crate::shards::Shard;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// The same on a follower, which acts only where the leader has room and this node has none.
const FOLLOWER_CHECK_INTERVAL: Duration = Duration::from_secs(30);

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
            None if bytes > 0 => surplus_days(keeper, shard, now_ms / DAY_MS),
            _ => Vec::new(),
        };
        delete(shard, change, dropped).await;
    }
}

/// Keeps the limit of this node while another one leads `shard`. In a cluster with light nodes, the
/// leader may store fewer shards, and does not see that this node is full. Never returns.
pub(super) async fn run_as_follower(keeper: &HistoryKeeper, shard: &Shard) {
    let is_light = |node: &log::ClusterNode| node.copies() != log::Copies::All;
    loop {
        runtime::sleep(FOLLOWER_CHECK_INTERVAL).await;
        if !keeper.meta.lock().nodes().values().any(is_light) {
            continue;
        }
        let surplus = || surplus_days(keeper, shard, shard.leader.log_ms() / DAY_MS);
        if !shard.has_replica() || surplus().is_empty() {
            continue;
        }
        // A replica that lags may have days that are archived or deleted by now.
        let stored = keeper.shards.iter().filter(|other| other.has_replica());
        let caught_up: Vec<_> = stored
            .map(|other| other.catch_up(CATCH_UP_TIMEOUT))
            .collect();
        if !futures::future::join_all(caught_up).await.contains(&false) {
            delete(shard, None, surplus()).await;
        }
    }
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
fn surplus_days(keeper: &HistoryKeeper, shard: &Shard, today: i64) -> Vec<i64> {
    let mut all = BTreeMap::<i64, (u64, bool)>::new();
    for state in keeper.shards.iter().filter_map(Shard::replica) {
        for (day, bytes) in state.history_days().sizes() {
            all.entry(day).or_default().0 += bytes;
        }
        for (day, archive) in state.history_days().archived() {
            all.entry(day).or_default().1 |= archive.bytes > 0;
        }
    }
    let surplus = surplus_of(&all, keeper.bytes_max, today);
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
