//! Regular work of a shard: the passing of time, the removal of old events, and the storage of
//! `last seen` times.
//!
//! `clock ─► **upkeep** ─► pipeline`.
//!
//! An idle shard gets no entries. A `Tick` is proposed only if something in the state waits for a
//! time, or if the event log has outgrown its limit.

use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::{SEEN_BUCKETS, log};
use tokio::sync::{oneshot, watch};

use super::retention::{EventLimits, Retention};
use super::seen_turns::SeenTurns;
use super::{Proposal, Shard, Shards, Waiter};
use crate::router::ShardIndex;

/// Interval between two ticks in a shard where something waits for a time.
const TICK_INTERVAL: Duration = Duration::from_millis(250);
/// Maximum interval between two notes of a device's suppressed fixes, which a restart would lose.
const SEEN_INTERVAL: Duration = Duration::from_secs(30);
/// Number of notes within the silence after which a device counts as offline. With fewer notes, a
/// device that still sends fixes could count as offline.
const SEEN_IN_SILENCE: i64 = 3;
/// Maximum number of devices in one note.
const SEEN_MAX: usize = 1000;
/// Devices in one step of a leader that leaves. The positions of the others wait for one step.
const LEAVING_STEP_DEVICES: usize = 300;
/// Time for these steps. The remaining devices are then noted at once. With the wait below, it must
/// be less than the 2 s that another node waits for a transfer of the leadership.
const LEAVING_STEPS_TIMEOUT: Duration = Duration::from_millis(700);
/// Longest wait for the last notes before a leader leaves.
const LAST_NOTES_TIMEOUT: Duration = Duration::from_secs(1);

/// Runs for shard `index` until `stop` is set.
pub(crate) async fn run(
    shards: Arc<Shards>,
    index: ShardIndex,
    limits: EventLimits,
    mut stop: watch::Receiver<bool>,
) {
    let shard = shards.get(index);
    let mut leads = shard.leading.watch();
    let mut turns = SeenTurns::new(runtime::now());
    let mut retention = Retention::new(limits);
    loop {
        // Only the leader proposes ticks.
        let is_leader = *leads.borrow_and_update();
        if !is_leader {
            retention.leave(shard);
        }
        tokio::select! {
            biased;
            () = runtime::sleep_interval(TICK_INTERVAL), if is_leader => {}
            _ = leads.changed() => continue,
            _ = stop.changed() => return,
        }
        let now_ms = shard.leader.now_ms();
        if let Some(tick) = now_ms.and_then(|now_ms| tick(shard, &mut retention, now_ms)) {
            shard.submit(log::command::Body::Tick(tick)).await;
        }
        let devices = shard.admission.lock().pending_devices();
        let buckets = turns.take(runtime::now(), seen_interval(shard), devices);
        note_all(shard, buckets).await;
    }
}

/// Returns the next tick, if one is needed. An alert that `absence_delay.rs` holds back
/// counts as due, so that it is raised as soon as the delay ends.
fn tick(shard: &Shard, retention: &mut Retention, now_ms: i64) -> Option<log::Tick> {
    let (due, first, next) = {
        let mut state = shard.replica()?;
        let due = state.next_due_ms(now_ms).is_some();
        (due, state.first_offset().0, state.next_offset().0)
    };
    let purge = retention.purge(shard, (first, next), now_ms);
    (due || purge.is_some()).then_some(log::Tick {
        purge_events_below: purge.unwrap_or(0),
    })
}

fn seen_interval(shard: &Shard) -> Duration {
    let silence_ms = shard.state.lock().settings().offline_after_silence_ms;
    let interval_ms = silence_ms.and_then(|silence| u64::try_from(silence / SEEN_IN_SILENCE).ok());
    interval_ms.map_or(SEEN_INTERVAL, |interval| {
        SEEN_INTERVAL.min(Duration::from_millis(interval))
    })
}

/// Puts the suppressed fixes of the shard `name` into its log. Call this before the node stops
/// leading it: no other node has them, and they would be missing in the history.
#[runtime::boxed_future]
pub async fn store_suppressed_fixes(shards: &Arc<Shards>, name: &str) {
    let Some(shard) = shards.named(name).filter(|shard| shard.leading.leads()) else {
        return;
    };
    let (shards, index) = (Arc::clone(shards), shard.index);
    let steps_until = runtime::now() + LEAVING_STEPS_TIMEOUT;
    let (done, is_done) = oneshot::channel::<()>();
    // A note that is taken must be submitted, even if the caller stops waiting.
    let _detached = runtime::spawn(async move {
        let shard = shards.get(index);
        // A second caller finds nothing to note, but must wait for the notes of the first one.
        let _turn = shard.last_notes.lock().await;
        let has_noted = note_in_steps(shard, steps_until).await;
        if note_all(shard, 0..SEEN_BUCKETS).await || has_noted {
            notes_applied(shard).await;
        }
        drop(done);
    });
    let timeout = LEAVING_STEPS_TIMEOUT + LAST_NOTES_TIMEOUT;
    let _stored_or_late = runtime::timeout(timeout, is_done).await;
}

/// Notes devices while they are more than one step takes, and waits for each step. Returns whether
/// it has noted any.
async fn note_in_steps(shard: &Shard, until: Instant) -> bool {
    let mut has_noted = false;
    while runtime::now() < until && shard.admission.lock().pending_devices() > LEAVING_STEP_DEVICES
    {
        has_noted |= note(shard, 0..SEEN_BUCKETS, LEAVING_STEP_DEVICES).await;
        let left = until.saturating_duration_since(runtime::now());
        if runtime::timeout(left, notes_applied(shard)).await != Ok(true) {
            break;
        }
    }
    has_noted
}

/// Waits for the notes so far. Returns whether they are applied, and logs the reason otherwise.
async fn notes_applied(shard: &Shard) -> bool {
    let applied = shard.propose_barrier().await;
    if let Err(refusal) = &applied {
        tracing::debug!(shard = shard.name, %refusal, "Could not store the last suppressed fixes");
    }
    applied.is_ok()
}

/// Returns whether there was anything to note.
async fn note_all(shard: &Shard, buckets: Range<usize>) -> bool {
    let mut has_noted = false;
    while note(shard, buckets.clone(), SEEN_MAX).await {
        has_noted = true;
    }
    has_noted
}

/// Submits one note. Returns whether there was anything to note.
async fn note(shard: &Shard, buckets: Range<usize>, devices_max: usize) -> bool {
    let Some(seen) = shard.admission.lock().take_seen(buckets, devices_max) else {
        return false;
    };
    let devices = seen.devices.iter();
    let waiter = Waiter::Seen(devices.map(|device| device.device.clone()).collect());
    let command = log::command::Body::LastSeen(seen);
    shard
        .submit_with(Box::new(Proposal {
            command,
            connection: None,
            waiter,
        }))
        .await;
    true
}
