//! Brings this node's commands into a shard's log, whichever node leads it.
//!
//! `admission ─► **pipeline** ─► the leader's log ─► apply, here`.
//!
//! Commands are numbered without gaps and sent in batches, one batch at a time. Commands that
//! arrive meanwhile form the next batch. A single publish therefore waits for no others, and many
//! publishes share one disk flush. On a busy node, batches begin at `ticks` or in `rounds`.
//!
//! A batch is sent again, with the same numbers and to the present leader, until this node has
//! applied it. Nothing is lost in a failover, and commands that are already in the log are skipped
//! there. A waiter gets its answer when this node's own replica has applied the command, or,
//! without a replica, when the leader has.

mod incoming;

use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use incoming::IncomingCommands;
pub(super) use incoming::{QUEUE_BYTES_MAX, QUEUE_MAX};
use meridian_base::runtime::{self, Timer};
use meridian_base::telemetry;
use meridian_raft::long_copy;
use meridian_shard::{NodeRun, log};
use prost::Message as _;
use tokio::sync::watch;

use super::leader::{AppendError, Leader};
use super::proposal::{ENTRY_TIMEOUT, Proposal};
use super::queue::QueueReceiver;
use super::rounds::Rounds;
use super::unapplied::Unapplied;
use crate::spans;

/// Maximum number of commands that are in the log, or on their way there, but not yet applied on
/// this node.
const UNAPPLIED_MAX: usize = 4 * QUEUE_MAX;
/// Delay between two attempts: initial and maximum value.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(10);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(200);
/// Interval between two checks for publishers that have waited too long.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Runs until all senders are dropped. The commands are numbered for this run of this node.
pub(crate) async fn run(
    NodeRun { node, boot }: NodeRun,
    leader: Leader,
    unapplied: Arc<Unapplied>,
    rounds: Arc<Rounds>,
    queue: QueueReceiver<Box<Proposal>>,
) {
    let publish_commit = telemetry::publish_commit();
    let mut incoming = IncomingCommands::new(queue, rounds);
    // One timer for all entries: moving it costs less than starting one and stopping it.
    let mut timer = Timer::new(runtime::now());
    let mut first = 1;
    let mut applied = unapplied.watch();
    while incoming.wait(&unapplied, &leader).await {
        incoming.refuse_followers(unapplied.admission());
        if incoming.is_empty() {
            continue;
        }
        let (commands, waiters, first_publish) = incoming.take_entry();
        let count = commands.len();
        let arrivals = waiters.iter().map(|(arrived, _)| *arrived);
        let traced = spans::proposed(commands.iter().zip(arrivals));
        unapplied.add(waiters);
        let entry = log::Entry {
            proposed_at_ms: 0,
            lag_ms: 0,
            absence_delay_ms: 0,
            commands,
            node: node.0,
            boot,
            first,
        };
        first += count as u64;
        // Only an entry with a single command can have more than a few megabytes.
        let bytes = if count == 1 { entry.encoded_len() } else { 0 };
        let entry = long_copy(bytes, move || Bytes::from(entry.encode_to_vec()));
        let waits = (&mut applied, &mut timer);
        let put = put(
            &leader,
            &unapplied,
            waits,
            &mut incoming,
            &entry,
            (boot, first),
        );
        if !put.await {
            return;
        }
        if let Some(traced) = traced {
            traced.flushed();
        }
        if let Some(arrived) = first_publish {
            publish_commit.record(runtime::since(arrived));
        }
        // The entry is committed. The pipeline waits for this node to apply it only if too many
        // commands are not applied yet.
        let behind = first.saturating_sub(UNAPPLIED_MAX as u64);
        while *applied.borrow() < behind {
            tokio::select! {
                biased;
                changed = applied.changed() => if changed.is_err() { return },
                () = runtime::sleep(POLL_INTERVAL) => unapplied.give_up_on_publishers(),
            }
        }
    }
}

/// Answers the publishers that have waited too long, unless the log is only slow.
fn refuse_if_stalled(unapplied: &Unapplied, incoming: &mut IncomingCommands) {
    if unapplied.is_stalled() {
        unapplied.give_up_on_publishers();
        incoming.refuse_publishers(unapplied.isolation.holds(), unapplied.admission());
    }
}

/// Appends an entry to the log, however often the leader changes. `upto` is the number after its
/// last command. Returns false if this node stops.
async fn put(
    leader: &Leader,
    unapplied: &Unapplied,
    (applied, timer): (&mut watch::Receiver<u64>, &mut Timer),
    incoming: &mut IncomingCommands,
    entry: &Bytes,
    (boot, upto): (u64, u64),
) -> bool {
    let mut pause = RETRY_DELAY_MIN;
    loop {
        // The leader may have failed without an answer: a new leader is asked at once.
        let appended = {
            let mut append = pin!(leader.append(entry.clone(), boot));
            let begun = runtime::now();
            timer.reset(begun + POLL_INTERVAL);
            loop {
                tokio::select! {
                    biased;
                    appended = &mut append => break appended,
                    () = leader.changed() => break Err(AppendError::NotNow),
                    () = poll_fn(|context| timer.poll(context)) => {
                        if runtime::since(begun) >= ENTRY_TIMEOUT {
                            break Err(AppendError::NotNow);
                        }
                        timer.reset(runtime::now() + POLL_INTERVAL);
                        refuse_if_stalled(unapplied, incoming);
                    }
                }
            }
        };
        match appended {
            Ok(None) => return true,
            Ok(Some(answers)) if answers.next >= upto => {
                unapplied.answered(answers);
                return true;
            }
            Err(AppendError::Stopped) => return false,
            // The entry is sent again in any case: a command that is in the log twice is applied
            // once.
            Ok(Some(_)) | Err(AppendError::NotNow) => {}
        }
        refuse_if_stalled(unapplied, incoming);
        tokio::select! {
            biased;
            reached = applied.wait_for(|next| *next >= upto) => return reached.is_ok(),
            () = leader.changed() => pause = RETRY_DELAY_MIN,
            () = runtime::sleep(pause) => pause = (pause * 2).min(RETRY_DELAY_MAX),
        }
    }
}
