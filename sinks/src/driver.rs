//! The task that drives one sink: reads, filters, batches, retries, and moves the cursor after the
//! destination has confirmed.
//!
//! Each sink has its own task, so no sink waits for another, and no acknowledgement to a client
//! waits for a sink. The events of a device keep the order of their shard's log, because each batch
//! is written completely before the next.

use std::any::Any;
use std::future::Future;
use std::panic::AssertUnwindSafe;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use futures::FutureExt as _;
use tokio::sync::watch;

use crate::any::DrivenSink;
use crate::batch::{Collected, collect};
use crate::foreign_cursors::ForeignCursors;
use crate::pipeline_options::PipelineOptions;
use crate::replay::{ReplayState, ReplayStatus};
use crate::replay_retry::ReplayRetry;
use crate::sink::{
    Cursors, DestinationScope, EventSource, Growth as _, Record, SinkError, cursors_before,
};
use crate::status::{SinkState, SinkStatus, lock};

/// Time that a write in progress may still take after a stop was requested.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);
/// Time that this node's logs may take to reach the destination's cursors. After a start, the logs
/// are still being read.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of consecutive records without an event for this sink after which the cursor is moved
/// past them.
const PASSED_OVER_MAX: u64 = 10_000;
/// Number of attempts with the same batch, before single events are sent.
const ATTEMPTS: u32 = 5;
/// Factor by which the number of events in a batch grows with each success after a failure.
const GROWTH: usize = 8;
/// Interval of the checks whether another node has written the events that a new shard waits for.
const ORDER_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Drives one sink; see the module documentation.
pub(crate) struct Driver<E> {
    pub(crate) name: String,
    pub(crate) sink: Box<dyn DrivenSink>,
    pub(crate) source: Arc<E>,
    pub(crate) options: PipelineOptions,
    pub(crate) status: Arc<Mutex<SinkStatus>>,
    pub(crate) replay: Arc<watch::Sender<Option<ReplayStatus>>>,
    pub(crate) pause: watch::Receiver<bool>,
    pub(crate) stopped: watch::Receiver<bool>,
    /// Number of batches so far. It selects the shard that is read first, so that a busy shard does
    /// not starve the others.
    pub(crate) turn: usize,
    /// The batch that has failed, and is sent again.
    pub(crate) repeat: Option<Repeat>,
    /// Maximum number of events in the next batch. It is 1 after a batch that failed for more than
    /// a moment, and grows with each success.
    pub(crate) events_max: usize,
    /// The last attempt of the current replay, if it has failed.
    pub(crate) replay_retry: Option<ReplayRetry>,
    pub(crate) foreign: ForeignCursors,
    /// The progress at the last write, while that one has failed. The next session goes on there,
    /// so that the records which it would skip again do not count as a success.
    pub(crate) interrupted: Option<SinkProgress>,
    /// Set while a new shard waits for [`EventSource::awaited_shard`].
    pub(crate) order_notice: Option<String>,
}

/// The cursors of one session, from an open of the sink to its next failure.
#[derive(Clone)]
pub(crate) struct SinkProgress {
    shards: Vec<String>,
    /// Behind all records that the sink has written or skipped.
    cursors: Cursors,
    /// The cursors that the destination has stored.
    confirmed: Cursors,
    confirmed_at: Instant,
}

impl SinkProgress {
    /// Returns the time until the destination should get the cursors `next`, also without an event;
    /// `None` if it has them.
    fn due_in(&self, next: &Cursors, age_max: Duration) -> Option<Duration> {
        match records_between(&self.confirmed, next) {
            0 => None,
            PASSED_OVER_MAX.. => Some(Duration::ZERO),
            _ => Some(age_max.saturating_sub(self.confirmed_at.elapsed())),
        }
    }
}

/// A batch that is sent again, with the same events in the same order. The destination may have
/// processed it without an answer, and can recognise it then.
pub(crate) struct Repeat {
    /// The cursors before the batch, and after it.
    from: Cursors,
    to: Cursors,
    /// [`Driver::turn`] of the batch.
    turn: usize,
    /// Number of failed attempts.
    failures: u32,
}

impl<E: EventSource> Driver<E> {
    /// Runs until the pipeline is stopped.
    pub(crate) async fn run(mut self) {
        let mut pause = self.options.retry_min;
        loop {
            if *self.pause.borrow() {
                self.wait_while_paused().await;
                self.resumed();
            }
            if *self.stopped.borrow() {
                return;
            }
            let session = AssertUnwindSafe(Box::pin(self.session(&mut pause)));
            // A panic caused by one event must not end the sink silently.
            let ended = match session.catch_unwind().await {
                Ok(ended) => ended,
                Err(panic) => {
                    // One event may cause it. The events before that one are written singly.
                    (self.repeat, self.events_max) = (None, 1);
                    let message = format!("internal error: {}", panic_message(&*panic));
                    Err(SinkError::Blocked(message))
                }
            };
            let Err(error) = ended else {
                continue;
            };
            metrics::counter!("meridian_sink_failed_total", "sink" => self.name.clone())
                .increment(1);
            {
                let mut status = lock(&self.status);
                status.failed += 1;
                status.state = match error {
                    SinkError::Blocked(_) => SinkState::Blocked,
                    SinkError::Retry(_) => SinkState::Retrying,
                };
                status.last_error = Some(error.to_string());
                status.waits_for_standby = false;
            }
            tracing::warn!(sink = %self.name, %error, retry_ms = pause.as_millis(), "The sink could not write: trying again");
            // Whether an operator has paused the sink, or resumed it.
            let switched = tokio::select! {
                () = tokio::time::sleep(pause) => false,
                _ = self.pause.changed() => true,
                _ = self.stopped.wait_for(|stopped| *stopped) => false,
            };
            if switched && !*self.pause.borrow() {
                self.resumed();
            }
            pause = (pause * 2).min(self.options.retry_max);
        }
    }

    /// An operator has resumed the sink.
    fn resumed(&mut self) {
        self.sink.resumed();
        let skipped = self.foreign.accept();
        self.count_missed(
            skipped,
            "The sink skips events that its destination never got",
        );
    }

    /// Reads the batch that has failed, or else the next one.
    async fn next_batch(&mut self, progress: &SinkProgress) -> Result<Collected, SinkError> {
        let (shards, cursors) = (&progress.shards, &progress.cursors);
        let of_shards = |all: &Cursors| -> Cursors {
            let next = |shard: &String| (shard.clone(), all.get(shard).copied().unwrap_or(0));
            shards.iter().map(next).collect()
        };
        let repeat = self.repeat.as_ref();
        // The destination may have got the batch all the same, and another node its shards.
        // If nothing of the batch is left for these shards, new events must not wait for it.
        let repeat = repeat.filter(|repeat| {
            let from = of_shards(&repeat.from);
            from == of_shards(cursors) && from != of_shards(&repeat.to)
        });
        if let Some(repeat) = repeat {
            self.turn = repeat.turn;
            let ends = of_shards(&repeat.to);
            let collected = self.collect(shards, cursors, ends).await?;
            // New events must not wait for the second region either.
            if collected.held.is_none() {
                return Ok(collected);
            }
        }
        self.repeat = None;
        self.turn = self.turn.wrapping_add(1);
        let ends = self.hold_new_shards(progress, &of_shards(cursors));
        self.collect(shards, cursors, ends).await
    }

    /// Returns an end at 0 for each shard that must not be begun yet, and tells the operator.
    fn hold_new_shards(&mut self, progress: &SinkProgress, cursors: &Cursors) -> Cursors {
        let (mut ends, mut notice) = (Cursors::new(), None);
        for (shard, _) in cursors.iter().filter(|(_, next)| **next == 0) {
            let Some(former) = self.source.awaited_shard(&self.name, shard, cursors) else {
                continue;
            };
            ends.insert(shard.clone(), 0);
            if self.source.bounds(shard).1 > 0 {
                notice = Some(format!(
                    "the events of {shard} wait until the sink has written the earlier ones in \
                     {former}: if that lasts, look at the sink on the leader of {former}"
                ));
            }
        }
        if notice != self.order_notice {
            self.order_notice = notice;
            self.update_cursors(progress);
        }
        ends
    }

    /// Decides what is sent after a failed write.
    fn failed(&mut self, error: &SinkError, from: Cursors, to: Cursors) {
        let failures = self.repeat.take().map_or(1, |repeat| repeat.failures + 1);
        if failures < ATTEMPTS && matches!(error, SinkError::Retry(_)) {
            self.repeat = Some(Repeat {
                from,
                to,
                turn: self.turn,
                failures,
            });
        } else {
            // The destination may accept a part of each batch. With one event, it gets the others
            // only once.
            self.events_max = 1;
        }
    }

    async fn wait_while_paused(&mut self) {
        tokio::select! {
            // The senders live as long as the pipeline. Without a sender, no resume can follow.
            _ = self.pause.wait_for(|paused| !*paused) => {}
            _ = self.stopped.wait_for(|stopped| *stopped) => {}
        }
    }

    /// Opens the sink and writes batches. Returns at the first failure, at a pause, at a stop, or
    /// when this node's shards change.
    async fn session(&mut self, pause: &mut Duration) -> Result<(), SinkError> {
        let mut growth = self.source.growth();
        let mut asked = self.replay.subscribe();
        let mut progress = self.open().await?;
        self.update_cursors(&progress);
        loop {
            growth.mark_seen();
            let has_same_shards = self.source.shards() == progress.shards;
            if *self.stopped.borrow() || *self.pause.borrow() || !has_same_shards {
                return Ok(());
            }
            asked.mark_unchanged();
            let replayed = self.replay_some(&progress, pause).await?;
            let collected = self.next_batch(&progress).await?;
            // The destination also gets a cursor behind missed events. Otherwise they would be
            // missed again after each open.
            let due_in = progress.due_in(&collected.next, self.options.cursors_age_max);
            let is_due = collected.missed > 0 || due_in.is_some_and(|due_in| due_in.is_zero());
            if collected.next != progress.cursors || is_due {
                self.advance(collected, is_due, &mut progress).await?;
                if self.interrupted.is_none() {
                    *pause = self.options.retry_min;
                }
                self.update_cursors(&progress);
                continue;
            }
            let is_held = collected.held.is_some();
            self.settle(collected.held, collected.is_partial);
            if replayed {
                *pause = self.options.retry_min;
                continue;
            }
            let retry_in = self.replay_retry.as_ref().map(ReplayRetry::wait);
            let held_max = is_held.then_some(self.options.retry_max);
            let poll_in = self.order_notice.as_ref().map(|_| ORDER_POLL_INTERVAL);
            let waits = [due_in, retry_in, held_max, poll_in];
            let wait_max = waits.into_iter().flatten().min();
            tokio::select! {
                // The sender is part of the same pipeline, so the channel stays open.
                _ = asked.changed() => {}
                () = growth.changed() => {}
                _ = self.pause.changed() => {}
                _ = self.stopped.changed() => {}
                () = tokio::time::sleep(wait_max.unwrap_or(Duration::MAX)) => {}
                error = self.sink.idle() => return Err(error),
            }
        }
    }

    /// Opens the sink, and checks that its cursors belong to the event logs.
    async fn open(&mut self) -> Result<SinkProgress, SinkError> {
        let shards = self.source.shards();
        let opened = {
            let limit = self.options.write_timeout;
            let open = self.sink.open(&shards);
            bounded("opening", limit, self.stopped.clone(), open).await
        };
        let late = self.sink.take_late_dead_letters();
        self.count_dead_letters(late);
        let confirmed = opened?;
        self.check_within_logs(&shards, &confirmed).await?;
        let is_unchanged = |it: &&SinkProgress| it.shards == shards && it.confirmed == confirmed;
        let interrupted = self.interrupted.as_ref().filter(is_unchanged);
        Ok(SinkProgress {
            cursors: interrupted.map_or(&confirmed, |it| &it.cursors).clone(),
            shards,
            confirmed,
            confirmed_at: Instant::now(),
        })
    }

    /// Writes events, or only the cursors if these are due, and moves `progress` behind them.
    async fn advance(
        &mut self,
        collected: Collected,
        is_due: bool,
        progress: &mut SinkProgress,
    ) -> Result<(), SinkError> {
        let Collected {
            mut batch,
            mut next,
            missed,
            held,
            is_partial,
        } = collected;
        let rest = batch.split_off(self.events_max.min(batch.len()));
        next = cursors_before(&rest, next);
        if !batch.is_empty() || is_due {
            match self.write(&batch, &next).await {
                Ok(unsent) => next = cursors_before(unsent, next),
                Err(error) => {
                    self.failed(&error, progress.cursors.clone(), next);
                    self.interrupted = Some(progress.clone());
                    return Err(error);
                }
            }
            self.settle(held, is_partial);
            (self.repeat, self.interrupted) = (None, None);
            self.events_max = self.events_max.saturating_mul(GROWTH);
            progress.confirmed.clone_from(&next);
            progress.confirmed_at = Instant::now();
        }
        // Count the missed events only after the write. A failed write reads them again, and would
        // count them again.
        self.count_missed(
            missed,
            "Events were deleted before the sink could read them",
        );
        progress.cursors = next;
        Ok(())
    }

    /// Updates the state after new events had their turn. Events in `held` wait for the second
    /// region. `is_partial`: other shards were not read.
    fn settle(&mut self, held: Option<String>, is_partial: bool) {
        if let Some(retry) = &mut self.replay_retry {
            retry.yielded();
        }
        let mut status = lock(&self.status);
        let Some(reason) = held else {
            if !(is_partial && status.waits_for_standby) {
                status.set_running();
            }
            return;
        };
        if !status.waits_for_standby {
            tracing::warn!(sink = %self.name, %reason, "Events of the sink wait for the second region");
        }
        status.set_waiting_for_standby(reason);
    }

    /// Refuses a destination whose cursors are beyond the end of the event logs. Such cursors
    /// belong to other logs, and new events would be skipped until the logs reach them. The
    /// destination is still refused after that.
    async fn check_within_logs(
        &mut self,
        shards: &[String],
        cursors: &Cursors,
    ) -> Result<(), SinkError> {
        let source = Arc::clone(&self.source);
        let cursor_beyond_end = || {
            let mut ends = shards.iter().map(|shard| (shard, source.bounds(shard).1));
            ends.find(|(shard, end)| cursors.get(*shard) > Some(end))
        };
        // New events may pass such a cursor during the wait. Only a leader writes to a shared
        // destination, and the time of its log is not before any event that was written there.
        if self.sink.scope() == DestinationScope::Shared {
            self.foreign.note(&*source, shards, cursors);
        }
        let mut growth = self.source.growth();
        let timeout = tokio::time::sleep(CATCH_UP_TIMEOUT.min(self.options.write_timeout));
        let mut timeout = std::pin::pin!(timeout);
        loop {
            growth.mark_seen();
            let Some((shard, end)) = cursor_beyond_end() else {
                return self.foreign.check(&*source, shards, cursors);
            };
            tokio::select! {
                () = growth.changed() => {}
                _ = self.stopped.wait_for(|stopped| *stopped) => return Ok(()),
                () = &mut timeout => {
                    self.foreign.note(&*source, shards, cursors);
                    return Err(SinkError::Blocked(format!(
                        "the destination has a cursor of {shard} up to {}, but the event log ends at {end}: the cursor belongs to \
                         another log, for example of a deleted data directory; delete the sink's cursors there, or rename the sink",
                        cursors[shard]
                    )));
                }
            }
        }
    }

    /// Writes at least a part of the batch, and returns the rest.
    async fn write<'a>(
        &mut self,
        batch: &'a [Record],
        next: &Cursors,
    ) -> Result<&'a [Record], SinkError> {
        let started = Instant::now();
        let limit = self.options.write_timeout;
        let write = self.sink.write(batch, next);
        let confirmed = bounded("writing", limit, self.stopped.clone(), write).await?;
        let (sent, unsent) = batch.split_at(batch.len() - confirmed.unsent);
        self.source.written(&self.name, sent, started);
        let written = sent.len() as u64 - confirmed.dead_letters;
        metrics::counter!("meridian_sink_written_total", "sink" => self.name.clone())
            .increment(written);
        lock(&self.status).written += written;
        self.count_dead_letters(confirmed.dead_letters);
        Ok(unsent)
    }

    fn count_dead_letters(&self, count: u64) {
        metrics::counter!("meridian_sink_dead_letters_total", "sink" => self.name.clone())
            .increment(count);
        lock(&self.status).dead_letters += count;
    }

    /// Counts events that the destination will never get, and logs the reason.
    fn count_missed(&self, missed: u64, reason: &str) {
        if missed > 0 {
            lock(&self.status).missed += missed;
            metrics::counter!("meridian_sink_missed_total", "sink" => self.name.clone())
                .increment(missed);
            tracing::error!(sink = %self.name, missed, "{reason}");
        }
    }

    /// Writes one batch of a replay, if one is in progress. After a failure, new events have their
    /// turn before the next attempt.
    async fn replay_some(
        &mut self,
        progress: &SinkProgress,
        pause: &mut Duration,
    ) -> Result<bool, SinkError> {
        let replay = self.replay.borrow().clone();
        let is_under_way = replay.is_some_and(|replay| replay.is_under_way());
        let previous = self.replay_retry.take();
        if is_under_way && previous.as_ref().is_some_and(|previous| !previous.is_due()) {
            self.replay_retry = previous;
            return Ok(false);
        }
        let was_retry = previous.is_some();
        let mut replayed = false;
        if is_under_way {
            let (pause_min, pause_max) = (self.options.retry_min, self.options.retry_max);
            self.replay_retry = Some(ReplayRetry::begin(previous, pause_min, pause_max));
            replayed = match self.replay_batch(progress).await {
                Ok(replayed) => replayed,
                Err(error) => {
                    self.replay_failed(&error);
                    // The pause of the replay grows, and not that of new events.
                    *pause = pause_min;
                    return Err(error);
                }
            };
            self.replay_retry = None;
        }
        if was_retry {
            // The notice about the failure is outdated.
            self.update_cursors(progress);
        }
        Ok(replayed)
    }

    fn replay_failed(&mut self, error: &SinkError) {
        if let Some(retry) = &mut self.replay_retry {
            retry.fail(error.to_string());
        }
        self.replay.send_if_modified(|replay| {
            if let Some(replay) = replay.as_mut().filter(|replay| replay.is_under_way()) {
                replay.state = ReplayState::Waiting;
            }
            // No receiver is notified; readers of the status poll it.
            false
        });
    }

    /// Writes the next batch of the replay. It only covers events before the cursors of `progress`.
    /// The destination keeps its own ones, which are lower if the sink has skipped records since.
    async fn replay_batch(&mut self, progress: &SinkProgress) -> Result<bool, SinkError> {
        let (shards, cursors) = (&progress.shards, &progress.cursors);
        let mut ends = None;
        self.replay.send_if_modified(|replay| {
            let under_way = replay.as_mut().filter(|replay| replay.is_under_way());
            ends = under_way.map(|replay| replay.ends(shards, cursors));
            // Returns `false` so that no receiver is notified; readers of the status poll it.
            false
        });
        let Some((from, to)) = ends.filter(|(from, _)| !from.is_empty()) else {
            return Ok(false);
        };
        let read: Vec<String> = from.keys().cloned().collect();
        let Collected {
            batch,
            mut next,
            missed,
            held,
            ..
        } = self.collect(&read, &from, to).await?;
        if next == from
            && let Some(reason) = held
        {
            return Err(SinkError::Retry(reason));
        }
        if !batch.is_empty() {
            next = cursors_before(self.write(&batch, &progress.confirmed).await?, next);
        }
        self.replay.send_if_modified(|replay| {
            // This replay may have been stopped meanwhile, and another one started.
            if let Some(replay) = replay.as_mut().filter(|replay| replay.is_under_way()) {
                replay.advance(&from, &next, missed);
            }
            false
        });
        Ok(true)
    }

    /// Reads the next batch and the cursors after it. For shards in `ends`, reads only up to that
    /// offset. Runs on a blocking thread, because reads may go to the disk.
    async fn collect(
        &mut self,
        shards: &[String],
        cursors: &Cursors,
        ends: Cursors,
    ) -> Result<Collected, SinkError> {
        let mut order = shards.to_vec();
        if !order.is_empty() {
            let first = self.turn % order.len();
            order.rotate_left(first);
        }
        let (source, from, options) = (
            Arc::clone(&self.source),
            cursors.clone(),
            self.options.clone(),
        );
        let for_tables = self.sink.keeps_tables_right();
        let collect = move || collect(&*source, &order, from, &ends, &options, for_tables);
        let collected = tokio::task::spawn_blocking(collect).await;
        let collected = collected.map_err(|error| SinkError::Retry(error.to_string()))?;
        collected.map_err(|error| SinkError::Retry(error.to_string()))
    }

    /// Updates the cursors in the status. The state does not change: a destination that hangs at
    /// each write can often be opened, and would seem to work during each attempt.
    fn update_cursors(&self, progress: &SinkProgress) {
        // The notice of a sink can stay for ever, and must not hide a replay that fails.
        let of_replay = self.replay_retry.as_ref().map(ReplayRetry::notice);
        let notice = of_replay.or_else(|| self.order_notice.clone());
        let notice = notice.or_else(|| self.sink.notice());
        let mut status = lock(&self.status);
        status.notice = notice;
        status.cursors.clone_from(&progress.cursors);
        status.confirmed.clone_from(&progress.confirmed);
    }
}

/// Counts the records between two cursors.
fn records_between(from: &Cursors, to: &Cursors) -> u64 {
    let of = |(shard, to): (&String, &u64)| to - from.get(shard).copied().unwrap_or(0).min(*to);
    to.iter().map(of).sum()
}

/// Limits the time of an operation on the destination, both in normal operation and after a stop.
async fn bounded<T>(
    operation: &str,
    limit: Duration,
    mut stopped: watch::Receiver<bool>,
    work: impl Future<Output = Result<T, SinkError>>,
) -> Result<T, SinkError> {
    let stop_timeout = async {
        // A dropped sender means the same as a stop.
        drop(stopped.wait_for(|stopped| *stopped).await);
        tokio::time::sleep(STOP_TIMEOUT).await;
    };
    tokio::select! {
        done = tokio::time::timeout(limit, work) => {
            done.unwrap_or_else(|_| Err(SinkError::Retry(format!("{operation} took longer than {limit:?}"))))
        }
        () = stop_timeout => Err(SinkError::Retry(format!("stopped while {operation}"))),
    }
}

/// Returns the message of a panic.
fn panic_message(panic: &(dyn Any + Send)) -> &str {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    let text = text.or_else(|| panic.downcast_ref::<&str>().copied());
    text.unwrap_or("no message")
}
