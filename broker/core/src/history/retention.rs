//! Deletes the days that are too old, or for which the node has no room.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use meridian_shard::history::DAY_MS;
use meridian_shard::log;

use super::{HistoryKeeper, next_round};
use crate::shards::Shard;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(keeper: &HistoryKeeper, shard: &Shard) {
    loop {
        let (rules, now_ms) = next_round(shard, CHECK_INTERVAL).await;
        let (mut change, bytes, archived_bytes) = {
            let state = shard.state.lock();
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
        let dropped_count = dropped.len() as u64;
        if dropped_count > 0 {
            change.get_or_insert_default().delete_days = dropped;
        }
        let Some(change) = change else {
            continue;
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
}

/// The days of `shard` without which the histories of all shards are within the limit.
fn surplus_days(keeper: &HistoryKeeper, shard: &Shard, today: i64) -> Vec<i64> {
    let mut all = BTreeMap::<i64, (u64, bool)>::new();
    for other in keeper.shards.iter() {
        let state = other.state.lock();
        for (day, bytes) in state.history_days().sizes() {
            all.entry(day).or_default().0 += bytes;
        }
        for (day, archive) in state.history_days().archived() {
            all.entry(day).or_default().1 |= archive.bytes > 0;
        }
    }
    let surplus = surplus_of(&all, keeper.bytes_max, today);
    let state = shard.state.lock();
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
