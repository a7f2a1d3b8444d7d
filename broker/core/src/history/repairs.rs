//! Repairs the devices that have sent late positions, a few at a time.

use std::collections::BTreeMap;
use std::pin::pin;
use std::time::Duration;

use meridian_base::runtime::{self, join_all};
use meridian_shard::history::RepairOutcome;
use meridian_shard::{FencesByTime, Reply, log};

use super::{HistoryKeeper, POLL_INTERVAL, next_round};
use crate::shards::Shard;

/// Devices that are calculated before their commands are proposed. With more, more of them would
/// have a newer position by then.
const DEVICES_MAX: usize = 16;
/// Maximum time for which the fixes of a device wait for its repair. Another node gives up on its
/// fixes after twice this time.
const HOLD_TIMEOUT: Duration = Duration::from_secs(1);
/// After a hold, the next repair of the device waits so many times as long as the hold took.
const REST_FACTOR: u32 = 20;

/// The key of a device, and whether other shards have rows of it.
type DueDevice = (String, bool);

pub(super) async fn run(keeper: &HistoryKeeper, shard: &Shard) {
    // Keeps the indexes of former fences from one device to the next.
    let mut fences = None;
    let mut resting = BTreeMap::new();
    loop {
        next_round(shard, POLL_INTERVAL).await;
        resting.retain(|_, (begun, rest)| runtime::since(*begun) < *rest);
        let mut after = String::new();
        while let Some(now_ms) = shard
            .leader
            .now_ms()
            .filter(|_| shard.gate.takes_publications())
        {
            let (mut due, waiting) = {
                let Some(mut state) = shard.replica() else {
                    break;
                };
                (
                    state.due_repairs((&after, DEVICES_MAX), now_ms),
                    state.awaited_repairs(),
                )
            };
            metrics::gauge!("meridian_repairs_waiting", "shard" => shard.name.clone())
                .set(waiting as f64);
            let Some((last, _)) = due.last() else {
                fences = None;
                break;
            };
            after.clone_from(last);
            due.retain(|(device, _)| !resting.contains_key(device));
            // Alone, a device has less time to send its next position.
            for device in repair(keeper, shard, due, &mut fences, now_ms).await {
                for due in repair(keeper, shard, vec![device], &mut fences, now_ms).await {
                    let (device, begun) = (due.0.clone(), runtime::now());
                    repair_held(keeper, shard, due, &mut fences, now_ms).await;
                    resting.insert(device, (begun, runtime::since(begun) * REST_FACTOR));
                }
            }
        }
    }
}

/// Repairs a device that sends faster than it is repaired. Its next fixes wait meanwhile.
async fn repair_held(
    keeper: &HistoryKeeper,
    shard: &Shard,
    due: DueDevice,
    fences: &mut Option<FencesByTime>,
    now_ms: i64,
) {
    // No repair fits until all devices are compared with the new fences.
    if shard.state.lock().is_reviewing() {
        return;
    }
    let (hold, begun) = (shard.hold.begin(&due.0), runtime::now());
    let is_settled = || !shard.admission.lock().is_under_way(&due.0);
    if !runtime::poll_until(begun + HOLD_TIMEOUT, Duration::from_millis(1), is_settled).await {
        return;
    }
    // If the device changes all the same, it still waits, and a later round finds it.
    let mut attempt = pin!(repair(keeper, shard, vec![due], fences, now_ms));
    let left = HOLD_TIMEOUT.saturating_sub(runtime::since(begun));
    if runtime::timeout(left, &mut attempt).await.is_err() {
        drop(hold);
        attempt.await;
    }
}

/// The fences of all times; `None` while this replica of the meta group does not know how those of
/// the shard came about.
fn fences_by_time(
    keeper: &HistoryKeeper,
    shard: &Shard,
    known: Option<FencesByTime>,
) -> Option<FencesByTime> {
    let present = shard.replica()?.fences().clone();
    let known = known.filter(|known| known.revision() == present.revision);
    known.or_else(|| {
        let meta = keeper.meta.lock();
        let is_known = meta.fences().revision >= present.revision;
        is_known.then(|| FencesByTime::new(&present, meta.fence_versions().clone()))
    })
}

/// Repairs some devices. Returns those that have changed meanwhile.
async fn repair(
    keeper: &HistoryKeeper,
    shard: &Shard,
    due: Vec<DueDevice>,
    known: &mut Option<FencesByTime>,
    now_ms: i64,
) -> Vec<DueDevice> {
    let settings = *shard.state.lock().settings();
    let Some(mut fences) = fences_by_time(keeper, shard, known.take()) else {
        return Vec::new();
    };
    let needs_others = due.iter().any(|(_, has_moved)| *has_moved);
    let calculated = keeper.calculate((shard, needs_others), move |history, own| {
        let repair = |due: DueDevice| {
            let outcome = history.repair((own, &due.0), (&settings, &mut fences), now_ms);
            // Only this device waits for the archive.
            let is_complete = history.take_failure().is_none();
            Some((due, outcome.filter(|_| is_complete)?))
        };
        (Vec::from_iter(due.into_iter().filter_map(repair)), fences)
    });
    let Some((outcomes, fences)) = calculated.await else {
        return Vec::new();
    };
    *known = Some(fences);
    let proposals = outcomes
        .into_iter()
        .map(|(due, outcome)| async move { (!propose(shard, outcome).await).then_some(due) });
    let changed = join_all(proposals).await;
    changed.into_iter().flatten().collect()
}

/// Returns false if the device has changed since the calculation.
async fn propose(shard: &Shard, outcome: RepairOutcome) -> bool {
    let (repair, reason) = match outcome {
        RepairOutcome::Judged(repair) => (repair, None),
        RepairOutcome::Abandoned(repair, reason) => (repair, Some(reason)),
    };
    let device = repair.device.clone();
    let fits = shard.replica().is_some_and(|state| state.fits(&repair));
    let reply = match fits {
        true => {
            shard
                .propose(log::command::Body::Repair(Box::new(repair)))
                .await
        }
        false => Ok(Reply::Stale),
    };
    let result = match (&reply, reason) {
        (Ok(Reply::Done), None) => "done",
        (Ok(Reply::Done), Some(reason)) => {
            tracing::info!(
                device,
                reason,
                "Late positions of a device are stored, and correct nothing"
            );
            "abandoned"
        }
        // The device still waits, so the next round finds it.
        _ => "repeated",
    };
    metrics::counter!("meridian_repairs_total", "result" => result).increment(1);
    !matches!(reply, Ok(Reply::Stale))
}
