//! Deletes the days that are too old, or for which the node has no room.

use std::time::Duration;

use meridian_shard::history::DAY_MS;
use meridian_shard::log;

use super::{HistoryKeeper, next_round};
use crate::shards::Shard;

const CHECK_INTERVAL: Duration = Duration::from_secs(5);

pub(super) async fn run(keeper: &HistoryKeeper, shard: &Shard) {
    loop {
        let (rules, now_ms) = next_round(shard, CHECK_INTERVAL).await;
        let (mut change, bytes) = {
            let state = shard.state.lock();
            let days = state.history_days();
            (
                days.expired(&rules, now_ms),
                days.sizes().map(|(_, bytes)| bytes).sum::<u64>(),
            )
        };
        metrics::gauge!("meridian_history_bytes", "shard" => shard.name.clone()).set(bytes as f64);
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

/// The days of `shard` among the oldest ones of all shards, without which the rest is within the
/// limit. The present day always stays.
fn surplus_days(keeper: &HistoryKeeper, shard: &Shard, today: i64) -> Vec<i64> {
    let mut all = std::collections::BTreeMap::<i64, u64>::new();
    for other in keeper.shards.iter() {
        for (day, bytes) in other.state.lock().history_days().sizes() {
            *all.entry(day).or_default() += bytes;
        }
    }
    let mut kept_bytes = 0;
    let newest_surplus = all.into_iter().rev().find(|(day, bytes)| {
        kept_bytes += bytes;
        kept_bytes > keeper.bytes_max && *day < today
    });
    let state = shard.state.lock();
    let days = state.history_days().sizes().map(|(day, _)| day);
    days.filter(|day| newest_surplus.is_some_and(|(newest, _)| *day <= newest))
        .collect()
}
