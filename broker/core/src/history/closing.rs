//! Closes the periods of devices by the clock of the log, and then sums them up by fence.

use std::time::Duration;

use meridian_shard::{Reply, log};
use prost::Message as _;

use super::closing_pace::ClosingPace;
use super::{HistoryKeeper, next_round};
use crate::shards::Shard;

/// Interval between two searches for devices with open periods.
const SEARCH_INTERVAL: Duration = Duration::from_secs(2);
/// Searches of one round. A device with more than a day to close needs several, and one that keeps
/// sending old positions must not delay the next period of the others.
const SEARCHES_MAX: usize = 8;
/// Shortest time between two revisions of the figures of fences.
const SUM_INTERVAL: Duration = Duration::from_secs(10);
/// Devices that are looked at while the shard is locked.
const VISITED_MAX: usize = 250;
/// A command is complete with so many devices or figures of fences, or with so many bytes.
const CLOSED_MAX: usize = 250;
const COMMAND_BYTES_MAX: usize = 256 << 10;

pub(super) async fn run(keeper: &HistoryKeeper, shard: &Shard) {
    let mut summed_at = None;
    loop {
        let (rules, now_ms) = next_round(shard, SEARCH_INTERVAL).await;
        if !shard.gate.takes_publications() {
            continue;
        }
        for _ in 0..SEARCHES_MAX {
            if close_devices(keeper, shard, rules, now_ms).await == 0 {
                break;
            }
        }
        let is_time = summed_at.is_none_or(|at| meridian_base::runtime::since(at) >= SUM_INTERVAL);
        let outdated: Vec<i64> = (shard.replica())
            .map(|state| state.history_days().outdated_periods().collect())
            .unwrap_or_default();
        if is_time && !outdated.is_empty() {
            sum_fences(keeper, shard, outdated).await;
            summed_at = Some(meridian_base::runtime::now());
        }
    }
}

/// Searches the devices once. Returns the number of those that were closed.
async fn close_devices(
    keeper: &HistoryKeeper,
    shard: &Shard,
    rules: log::HistoryRules,
    now_ms: i64,
) -> usize {
    let (mut after, mut count) = (Some(String::new()), 0);
    let mut pace = ClosingPace::new(rules.period_ms);
    while let Some(behind) = after {
        let mut due;
        (due, after) = match shard.replica() {
            Some(mut state) => state.due_closings((&behind, VISITED_MAX), now_ms),
            None => break,
        };
        while !due.is_empty() {
            let needs_others = due.iter().any(|(_, has_moved)| *has_moved);
            let devices_max = pace.next_step(shard, due.len().min(CLOSED_MAX)).await;
            let mut close = next_command(shard);
            let calculated = keeper.calculate((shard, needs_others), move |history, own| {
                let step = due.iter().rev().take(devices_max);
                let step = Vec::from_iter(step.map(|(device, _)| device.as_str()));
                let (mut bytes, mut left) = (0, due.len());
                history.close((own, &step), &rules, now_ms, &mut |closed| {
                    bytes += closed.as_ref().map_or(0, |closed| closed.encoded_len());
                    close.devices.extend(closed);
                    left -= 1;
                    bytes < COMMAND_BYTES_MAX
                });
                due.truncate(left);
                (close, due)
            });
            let close;
            (close, due) = calculated.await.unwrap_or_default();
            let devices = close.devices.len();
            if devices > 0 && propose(shard, close).await {
                count += devices;
            }
        }
        tokio::task::yield_now().await;
    }
    count
}

async fn sum_fences(keeper: &HistoryKeeper, shard: &Shard, mut outdated: Vec<i64>) {
    outdated.reverse();
    while !outdated.is_empty() {
        let mut close = next_command(shard);
        let calculated = keeper.calculate((shard, false), move |_, own| {
            while close.summed_periods.len() < 24
                && let Some(starts_ms) = outdated.last().copied()
            {
                close.fences.extend(own.sum_fences(starts_ms));
                if close.fences.len() > CLOSED_MAX {
                    close.fences.truncate(CLOSED_MAX);
                    break;
                }
                close.summed_periods.extend(outdated.pop());
            }
            (close, outdated)
        });
        let Some((close, rest)) = calculated.await else {
            return;
        };
        if !propose(shard, close).await {
            return;
        }
        outdated = rest;
    }
}

/// An empty command that has no effect if another one is applied before it.
fn next_command(shard: &Shard) -> log::CloseFigures {
    log::CloseFigures {
        closings: shard
            .state
            .lock()
            .history()
            .map_or(0, |history| history.closings),
        ..Default::default()
    }
}

/// Returns whether the command was applied. Otherwise the next search finds its work again.
async fn propose(shard: &Shard, close: log::CloseFigures) -> bool {
    let reply = shard.propose(log::command::Body::CloseFigures(close)).await;
    matches!(reply, Ok(Reply::Done))
}
