//! The waiters for commands that are in the log, or on their way there, until this node has applied
//! them.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_proto::cluster::v1;
use meridian_shard::{Admission, Applied, Offset, Reply};
use parking_lot::Mutex;
use tokio::sync::watch;

use super::answers;
use super::isolation::Isolation;
use super::proposal::{CommandRefusal, ENTRY_TIMEOUT, PUBLISH_TIMEOUT, Waiter};
use super::redirect::Redirects;

/// A log that has applied nothing for this long counts as stalled.
const STALL_TIMEOUT: Duration = ENTRY_TIMEOUT;
/// For so long after an overload, a log without answers does not count as stalled. Full
/// processors may stop it for seconds, and thousands of waiting clients would be refused at once.
const OVERLOAD_WINDOW: Duration = Duration::from_secs(15);

/// The waiters for this node's commands to one shard.
pub(crate) struct Unapplied {
    waiting: Mutex<WaitingCommands>,
    /// The number of the first command that is not applied here.
    next: watch::Sender<u64>,
    /// Keeps the answers in order while both the leader and a replica of this node bring replies.
    answering: Mutex<()>,
    acknowledged: AtomicU64,
    /// The events of all commands that a leader has answered are below this offset.
    answered_end: AtomicU64,
    /// See [`Unapplied::note_wait_for_entry`]. Each publish reads it.
    wait_for_entry_us: AtomicU64,
    admission: Arc<Mutex<Admission>>,
    redirects: Redirects,
    pub(super) isolation: Isolation,
}

struct WaitingCommands {
    /// The number of the command that the first of `waiters` waits for.
    first: u64,
    /// The waiters in order, each with the arrival time of its command.
    waiters: VecDeque<(Instant, Waiter)>,
    /// When the outcome of a command or of fixes last became known, or a full entry was applied.
    answered: Instant,
    /// The end of the last [`OVERLOAD_WINDOW`].
    overloaded_until: Option<Instant>,
}

impl Unapplied {
    pub(crate) fn new(admission: Arc<Mutex<Admission>>, redirects: Redirects) -> Self {
        Unapplied {
            waiting: Mutex::new(WaitingCommands {
                first: 1,
                waiters: VecDeque::new(),
                answered: runtime::now(),
                overloaded_until: None,
            }),
            next: watch::channel(1).0,
            answering: Mutex::new(()),
            acknowledged: AtomicU64::new(0),
            answered_end: AtomicU64::new(0),
            wait_for_entry_us: AtomicU64::new(0),
            admission,
            redirects,
            isolation: Isolation::default(),
        }
    }

    /// Answers the waiters of commands that this run of the node had proposed, and that are now
    /// applied, in the entries up to `index`. Replies that came another way before are skipped.
    pub(crate) fn applied(&self, index: u64, applied: Applied) {
        if applied.replies.is_empty() {
            return;
        }
        let _turn = self.answering.lock();
        self.acknowledge(index);
        let upto = applied.first + applied.replies.len() as u64;
        self.answer_without_replies(applied.first, Ok(()));
        let mut ended = Vec::with_capacity(applied.replies.len());
        {
            let mut waiting = self.waiting.lock();
            waiting.answered = runtime::now();
            for (number, reply) in (applied.first..).zip(applied.replies) {
                if number == waiting.first
                    && let Some((_, waiter)) = waiting.waiters.pop_front()
                {
                    waiting.first += 1;
                    ended.push((waiter, reply));
                }
            }
        }
        for (waiter, reply) in ended {
            match reply {
                Reply::Moved(command) => waiter.moved(command, &self.admission, &self.redirects),
                reply => waiter.answer(Ok(reply), &self.admission),
            }
        }
        self.reach(upto);
    }

    /// Answers the waiters with the replies of the leader.
    pub(super) fn answered(&self, answers: v1::Answers) {
        let index = answers.applied_index;
        (self.answered_end).fetch_max(answers.next_offset, Ordering::AcqRel);
        self.acknowledge(index);
        self.passed(answers.first, answers.may_have_returned);
        self.applied(index, answers::replies(answers));
    }

    /// Answers the waiters of commands below `upto`. They were applied, but their replies are gone,
    /// for example with a snapshot. If the log `may_have_returned` commands of a region or a device
    /// that moved away, the outcome of publishes is unknown.
    pub(crate) fn passed(&self, upto: u64, may_have_returned: bool) {
        let publishes = match may_have_returned {
            true => Err(CommandRefusal::Unknown),
            false => Ok(()),
        };
        let _turn = self.answering.lock();
        self.answer_without_replies(upto, publishes);
    }

    /// Records that clients may know the outcome of the entries up to `index`.
    pub(super) fn acknowledge(&self, index: u64) {
        if self.acknowledged.fetch_max(index, Ordering::AcqRel) < index {
            self.waiting.lock().answered = runtime::now();
        }
    }

    /// Records that this node has applied a full entry. The log then makes progress, even if the
    /// fixes of this node still wait behind the commands of the leader's own clients.
    pub(super) fn note_full_entry(&self) {
        self.waiting.lock().answered = runtime::now();
    }

    /// Time since this node has last learned the outcome of a command or of fixes, or has applied a
    /// full entry. An [`OVERLOAD_WINDOW`] does not count.
    pub(super) fn time_without_progress(&self) -> Duration {
        let waiting = self.waiting.lock();
        let since = waiting.overloaded_until.unwrap_or(waiting.answered);
        runtime::since(since.max(waiting.answered))
    }

    /// Records that a command has waited long for room. That is no overload without answers.
    pub(super) fn note_long_wait(&self) {
        let mut waiting = self.waiting.lock();
        if runtime::since(waiting.answered) < STALL_TIMEOUT {
            waiting.overloaded_until = Some(waiting.answered + OVERLOAD_WINDOW);
        }
    }

    /// Records how long the last publish in the newest entry has waited; zero unless it is full.
    pub(super) fn note_wait_for_entry(&self, wait: Duration) {
        let wait_us = u64::try_from(wait.as_micros()).unwrap_or(u64::MAX);
        self.wait_for_entry_us.store(wait_us, Ordering::Relaxed);
        if wait >= super::overload::QUEUE_LATENCY_MAX {
            self.note_long_wait();
        }
    }

    pub(super) fn wait_for_entry(&self) -> Duration {
        Duration::from_micros(self.wait_for_entry_us.load(Ordering::Relaxed))
    }

    /// Whether the log stands still. One that is slow but makes progress does not.
    pub(super) fn is_stalled(&self) -> bool {
        self.time_without_progress() >= STALL_TIMEOUT
    }

    pub(super) fn acknowledged(&self) -> u64 {
        self.acknowledged.load(Ordering::Acquire)
    }

    pub(super) fn answered_end(&self) -> Offset {
        Offset(self.answered_end.load(Ordering::Acquire))
    }

    fn answer_without_replies(&self, upto: u64, publishes: Result<(), CommandRefusal>) {
        loop {
            let waiter = {
                let mut waiting = self.waiting.lock();
                if waiting.first >= upto {
                    break;
                }
                let Some((_, waiter)) = waiting.waiters.pop_front() else {
                    break;
                };
                waiting.first += 1;
                waiter
            };
            match waiter {
                Waiter::Publisher { .. } | Waiter::Fixes { .. } => {
                    waiter.answer(publishes.map(|()| Reply::Done), &self.admission);
                }
                // The command is in the log, which is sufficient for these waiters.
                Waiter::Releaser { .. } | Waiter::Receiver { .. } => {
                    waiter.answer(Ok(Reply::Done), &self.admission);
                }
                _ => waiter.answer(Err(CommandRefusal::Unknown), &self.admission),
            }
        }
        self.reach(upto);
    }

    fn reach(&self, upto: u64) {
        self.next.send_if_modified(|next| {
            let newer = upto > *next;
            *next = upto.max(*next);
            newer
        });
    }

    /// Watches the number of the first command that is not applied here.
    pub(super) fn watch(&self) -> watch::Receiver<u64> {
        self.next.subscribe()
    }

    pub(super) fn admission(&self) -> &Mutex<Admission> {
        &self.admission
    }

    pub(super) fn add(&self, waiters: Vec<(Instant, Waiter)>) {
        self.waiting.lock().waiters.extend(waiters);
    }

    pub(super) fn has_waiters(&self) -> bool {
        !self.waiting.lock().waiters.is_empty()
    }

    /// Tells publishers that have waited too long that the outcome is unknown. Their commands stay
    /// in flight.
    pub(super) fn give_up_on_publishers(&self) {
        if !self.is_stalled() {
            return;
        }
        let given_up: Vec<Waiter> = {
            let mut waiting = self.waiting.lock();
            let (now, is_isolated) = (runtime::now(), self.isolation.holds());
            let is_late = |since: &Instant| {
                is_isolated || now.saturating_duration_since(*since) >= PUBLISH_TIMEOUT
            };
            let give_up = |(_, waiter): &mut (Instant, Waiter)| {
                let stays = match waiter {
                    Waiter::Publisher { device, .. } => device
                        .clone()
                        .map_or(Waiter::None, |device| Waiter::Seen(vec![device])),
                    Waiter::Releaser { .. } | Waiter::Receiver { .. } => Waiter::None,
                    Waiter::Fixes { device, .. } => Waiter::Seen(vec![device.clone()]),
                    Waiter::None | Waiter::Reply(_) | Waiter::ReplyAtTick(_) | Waiter::Seen(_) => {
                        return None;
                    }
                };
                Some(std::mem::replace(waiter, stays))
            };
            // The waiters are nearly in order of arrival.
            let late = waiting.waiters.iter_mut();
            let late = late.take_while(|(since, _)| is_late(since));
            late.filter_map(give_up).collect()
        };
        for waiter in given_up {
            waiter.send_reply(Err(CommandRefusal::Unknown));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::shards::fake_publisher::{publication, refusals, session};

    /// Publishers are told within 5 s, however long earlier commands took.
    #[test]
    fn a_publication_that_waited_too_long_is_given_up_only_if_the_log_stands_still() {
        let unapplied = Unapplied::new(Arc::default(), Redirects::channel().0);
        let (late, other) = (session(1), session(2));
        let now = runtime::now();
        let before = |time: Duration| now.checked_sub(time).expect("a machine that runs");
        let waiter = |session, id| publication(session, id, id as u16, false).waiter;
        unapplied.add(vec![
            (before(PUBLISH_TIMEOUT), waiter(&late, 1)),
            (now, waiter(&other, 2)),
        ]);
        unapplied.give_up_on_publishers();
        assert_eq!(refusals(&late, 1), (vec![], false), "it goes on");
        unapplied.waiting.lock().answered = before(ENTRY_TIMEOUT / 2);
        unapplied.give_up_on_publishers();
        assert_eq!(refusals(&late, 1), (vec![], false), "an entry is slow");
        unapplied.waiting.lock().answered = before(STALL_TIMEOUT);
        unapplied.give_up_on_publishers();
        assert_eq!(refusals(&late, 1), (vec![], true), "it may be in the log");
        assert_eq!(refusals(&other, 2), (vec![], false));
    }

    #[test]
    fn only_a_long_wait_beside_answers_lets_a_log_pause() {
        let unapplied = Unapplied::new(Arc::default(), Redirects::channel().0);
        let long_ago = runtime::now().checked_sub(STALL_TIMEOUT);
        let stall = || unapplied.waiting.lock().answered = long_ago.expect("a machine that runs");
        stall();
        unapplied.note_long_wait();
        assert!(unapplied.is_stalled());
        unapplied.acknowledge(1);
        unapplied.note_long_wait();
        stall();
        assert!(!unapplied.is_stalled());
    }
}
