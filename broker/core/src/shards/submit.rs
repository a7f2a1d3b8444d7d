//! Puts commands and fixes into the queues of a shard, and waits for their outcome.
//!
//! `connection, service ─► **submit** ─► queue ─► pipeline, fixes`.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytes::Bytes;
use meridian_base::runtime;
use meridian_raft::Attachment;
use meridian_shard::{Reply, log};
use tokio::sync::oneshot;

use super::entry_limits::{COMMANDS_MAX, ENTRY_BYTES_MAX};
use super::fixes_queue::FixesPublish;
use super::pipeline::QUEUE_MAX;
use super::proposal::{CommandRefusal, Proposal, Waiter};
use super::queue::{CommandQueue, QueueSlot};
use super::{COMMAND_TIMEOUT, QUEUE_TIMEOUT, Shard, overload, room_waits};

/// Waiting commands from which a shard has a [backlog](Shard::has_backlog).
const BACKLOG_MIN: usize = 128;
/// Larger commands do not overtake, because they could fill each entry.
const OVERTAKING_BYTES_MAX: usize = 256 << 10;
/// Ordinary publishes fill at most so many entries in the queue, and the others wait for credits. A
/// batch of fixes could not wait behind thousands of them, because its node has a time limit.
const PUBLISH_ENTRIES_MAX: usize = 3;
/// The credits of the queue: one for each place in these entries.
pub(super) const PUBLISH_CREDITS: usize = PUBLISH_ENTRIES_MAX * COMMANDS_MAX;

/// [`Waiter::Reply`] or [`Waiter::ReplyAtTick`].
type ReplyWaiter = fn(oneshot::Sender<Result<Reply, CommandRefusal>>) -> Waiter;

impl Shard {
    /// Proposes a command and waits until it is applied here.
    ///
    /// # Errors
    /// [`CommandRefusal`].
    pub async fn propose(&self, command: log::command::Body) -> Result<Reply, CommandRefusal> {
        self.propose_from(None, command).await
    }

    /// Does the same as [`Shard::propose`], but lets any command wait for the batch tick.
    pub(crate) async fn propose_at_tick(
        &self,
        command: log::command::Body,
    ) -> Result<Reply, CommandRefusal> {
        self.propose_with(None, command, Waiter::ReplyAtTick).await
    }

    /// Proposes a command that must not be applied after commands of a newer connection than
    /// `connection`.
    pub async fn propose_from(
        &self,
        connection: Option<log::Connection>,
        command: log::command::Body,
    ) -> Result<Reply, CommandRefusal> {
        self.propose_with(connection, command, Waiter::Reply).await
    }

    #[runtime::boxed_future]
    async fn propose_with(
        &self,
        connection: Option<log::Connection>,
        command: log::command::Body,
        waiter: ReplyWaiter,
    ) -> Result<Reply, CommandRefusal> {
        if !self.gate.takes_commands() {
            return Err(CommandRefusal::Unavailable);
        }
        let (changes_excerpt, had_replica) = (self.changes_excerpt(&command), self.has_replica());
        let (sender, receiver) = oneshot::channel();
        self.submit_with(Box::new(Proposal {
            command,
            connection,
            waiter: waiter(sender),
        }))
        .await;
        let reply = match runtime::timeout(COMMAND_TIMEOUT, receiver).await {
            Ok(Ok(reply)) => reply?,
            Ok(Err(_)) => return Err(CommandRefusal::Unavailable),
            Err(_) => return Err(CommandRefusal::Unknown),
        };
        let is_shown =
            !changes_excerpt || had_replica && self.has_replica() || self.show_own_commands().await;
        is_shown.then_some(reply).ok_or(CommandRefusal::Unknown)
    }

    /// Appends an entry that other shards get, too, if this node leads. The entry has no origin, so
    /// its commands must do no harm if they are applied twice.
    pub(crate) async fn propose_attached(
        &self,
        entry: Arc<Attachment>,
    ) -> Result<(), CommandRefusal> {
        if !self.gate.takes_commands() {
            return Err(CommandRefusal::Unavailable);
        }
        let appended = self.leader.append_with(Bytes::new(), Some(entry)).await;
        appended.map_err(|_| CommandRefusal::Unknown)
    }

    /// Proposes a command without waiting for its outcome.
    pub async fn submit(&self, command: log::command::Body) {
        self.submit_with(Box::new(Proposal {
            command,
            connection: None,
            waiter: Waiter::None,
        }))
        .await;
    }

    /// Submits a command. Waits while the shard's queue is full, which creates back-pressure down
    /// to the client's socket. If the log stands still for long, for example without a leader,
    /// the command is refused and this returns false.
    pub async fn submit_with(&self, proposal: Box<Proposal>) -> bool {
        // Only the wait for room is boxed.
        match self.try_submit(proposal) {
            Ok(()) => true,
            Err(proposal) => self.submit_when_there_is_room(proposal).await,
        }
    }

    /// Submits a command if there is room for it; returns it otherwise.
    pub fn try_submit(&self, proposal: Box<Proposal>) -> Result<(), Box<Proposal>> {
        let bytes = proposal.command.encoded_len();
        // Behind all publishers, a handover would take fewer messages than they add meanwhile.
        let is_handover = matches!(proposal.command, log::command::Body::Enqueue(_));
        if is_handover && bytes <= OVERTAKING_BYTES_MAX && self.proposals.len() >= COMMANDS_MAX {
            return self.proposals.try_overtake(proposal, bytes);
        }
        let credits = credits_of(&proposal.command, bytes, self.has_slow_entries());
        let Some(slot) = self.proposals.try_reserve(bytes, credits) else {
            return Err(proposal);
        };
        slot.send(proposal);
        Ok(())
    }

    /// Does the same as [`Shard::submit_with`] for a batch, which waits for room only once, and at
    /// most until `deadline`. Returns false if it has refused commands.
    #[runtime::boxed_future]
    pub(crate) async fn submit_batch(
        &self,
        mut batch: VecDeque<Box<Proposal>>,
        deadline: Option<Instant>,
    ) -> bool {
        while !batch.is_empty() {
            let sizes = batch.iter().map(|proposal| proposal.command.encoded_len());
            let sizes = Vec::from_iter(sizes.take(QUEUE_MAX));
            let room = self.wait_in_line(self.proposals.reserve_all(&sizes));
            let left = deadline.map(|at| at.saturating_duration_since(runtime::now()));
            let room = match left {
                Some(left) => runtime::timeout(left, room).await.flatten(),
                None => room.await,
            };
            let Ok(Some(slots)) = room else {
                for proposal in batch {
                    let refused = Err(CommandRefusal::Unavailable);
                    proposal.waiter.answer(refused, &self.admission);
                }
                return false;
            };
            let placed = slots.into_iter().zip(batch.drain(..sizes.len()));
            placed.for_each(|(slot, proposal)| slot.send(proposal));
        }
        true
    }

    #[runtime::boxed_future]
    async fn submit_when_there_is_room(&self, proposal: Box<Proposal>) -> bool {
        let bytes = proposal.command.encoded_len();
        let credits = credits_of(&proposal.command, bytes, self.has_slow_entries());
        match self.wait_for_room(&self.proposals, bytes, credits).await {
            Ok(Some(place)) => {
                place.send(proposal);
                true
            }
            // The waiter's channel closes with the proposal.
            Ok(None) => false,
            Err(_) => {
                let refused = Err(CommandRefusal::Unavailable);
                proposal.waiter.answer(refused, &self.admission);
                false
            }
        }
    }

    async fn wait_for_room<'a, T>(
        &self,
        queue: &'a CommandQueue<T>,
        bytes: usize,
        credits: u32,
    ) -> Result<Option<QueueSlot<'a, T>>, runtime::TimedOut> {
        if let Some(slot) = queue.try_reserve(bytes, credits) {
            return Ok(Some(slot));
        }
        self.wait_in_line(queue.reserve(bytes, credits)).await
    }

    /// Waits for room in a queue as long as the log makes progress. A refusal would end the
    /// connection of the client, whose return would add to the load.
    async fn wait_in_line<T>(&self, room: impl Future<Output = T>) -> Result<T, runtime::TimedOut> {
        let begun = runtime::now();
        let slot = self.timeout_without_progress(QUEUE_TIMEOUT, room).await?;
        if runtime::since(begun) >= overload::QUEUE_LATENCY_MAX {
            self.machine.unapplied.note_long_wait();
        }
        Ok(slot)
    }

    /// Runs `work`, which waits for this shard. A slow log only delays it.
    ///
    /// # Errors
    /// [`runtime::TimedOut`] if [`Shard::time_without_progress`] reaches `timeout`.
    pub async fn timeout_without_progress<T>(
        &self,
        timeout: Duration,
        work: impl Future<Output = T>,
    ) -> Result<T, runtime::TimedOut> {
        let mut work = std::pin::pin!(work);
        let mut left = timeout;
        while !left.is_zero() {
            if let Ok(done) = runtime::timeout(left, &mut work).await {
                return Ok(done);
            }
            left = timeout.saturating_sub(self.time_without_progress());
        }
        Err(runtime::TimedOut)
    }

    /// Time since this node has last learned the outcome of one of its commands or fixes, or has
    /// applied a full entry.
    #[must_use]
    pub fn time_without_progress(&self) -> Duration {
        self.machine.unapplied.time_without_progress()
    }

    /// The longest wait for room in a queue, or in an entry, since the last call.
    pub(super) fn take_longest_wait(&self) -> Duration {
        let is_stalled = self.machine.unapplied.is_stalled();
        let longest = |waits: &room_waits::RoomWaits| match is_stalled {
            // A log that stands still has another problem than its load.
            true => waits.take_longest_ended(),
            false => (waits.take_longest_ended()).max(waits.longest_present(runtime::now())),
        };
        let for_entry = (!is_stalled).then(|| self.machine.unapplied.wait_for_entry());
        let for_queue = longest(self.proposals.waits()).max(longest(self.fixes.waits()));
        for_queue.max(for_entry.unwrap_or_default())
    }

    /// Whether the publishes in the newest entry have waited as long as under overload.
    fn has_slow_entries(&self) -> bool {
        self.machine.unapplied.wait_for_entry() >= overload::QUEUE_LATENCY_MAX
    }

    /// Whether many commands wait for the log. The fixes of the leader's own clients then go in
    /// batches like those of the other nodes, which would otherwise wait behind all of them.
    #[must_use]
    pub fn has_backlog(&self) -> bool {
        self.proposals.len() >= BACKLOG_MIN
    }

    /// Whether this node may judge fixes of `device` at once: it leads the shard, the device is not
    /// held, and no earlier fixes of it are in the queue. If the fixes of all devices had to follow
    /// those in the queue, it would never become empty under load.
    pub fn judges_here(&self, device: &str) -> bool {
        self.leading.leads() && !self.hold.holds(device) && !self.fixes_under_way.lock().has(device)
    }

    /// Whether publishes of `device` wait for the leader, or its fixes for the log.
    pub fn has_fixes_under_way(&self, device: &str) -> bool {
        // In the order of their way, so that they cannot pass between the two looks.
        let is_queued = self.fixes_under_way.lock().has(device);
        is_queued || self.admission.lock().is_under_way(device)
    }

    /// Sends fixes to the leader of the shard, in the order of the calls.
    pub(crate) async fn submit_fixes(&self, mut fixes: Box<FixesPublish>) {
        // Copied, so that the waiting message does not keep the whole receive buffer alive.
        fixes.item.message = fixes.item.message.detach();
        let bytes = fixes.item.bytes();
        // A publish that is redirected comes here again, and alone.
        let credits = std::mem::replace(&mut fixes.credits, 1);
        match self.wait_for_room(&self.fixes, bytes, credits.into()).await {
            Ok(Some(place)) => {
                self.fixes_under_way.lock().add(&fixes.device);
                self.fixes_submitted.fetch_add(1, Ordering::AcqRel);
                place.send(fixes);
            }
            Ok(None) => {}
            Err(_) => fixes.send_result(Err(CommandRefusal::Unavailable)),
        }
    }

    /// Records that the outcomes of publishes from `fixes` are known. `devices` has the device of
    /// each publish.
    pub(crate) fn fixes_ended(&self, devices: &[String]) {
        (self.fixes_done).send_modify(|done| *done += devices.len() as u64);
        let mut under_way = self.fixes_under_way.lock();
        devices.iter().for_each(|device| under_way.remove(device));
    }

    /// Waits until all commands that this node had in flight to the log are applied here, or
    /// certainly never will be.
    ///
    /// # Errors
    /// [`CommandRefusal`] if some may still be in flight.
    pub async fn drained(&self) -> Result<(), CommandRefusal> {
        self.drained_by(Waiter::Reply).await
    }

    /// Does the same as [`Shard::drained`], but lets these commands wait for their batch tick.
    ///
    /// # Errors
    /// [`CommandRefusal`] if some may still be in flight.
    pub async fn drained_at_tick(&self) -> Result<(), CommandRefusal> {
        self.drained_by(Waiter::ReplyAtTick).await
    }

    async fn drained_by(&self, waiter: ReplyWaiter) -> Result<(), CommandRefusal> {
        // Fixes come first: if this node leads the shard, they become commands.
        self.fixes_drained().await;
        match self.propose_with(None, barrier(), waiter).await.map(drop) {
            // Its last commands were waited for before it was removed.
            Err(_) if self.is_removed() => Ok(()),
            answer => answer,
        }
    }

    /// Waits until the fixes that this node has sent to the leader so far have an outcome. They
    /// have a queue of their own, so a command would overtake them.
    pub async fn fixes_drained(&self) {
        let upto = self.fixes_submitted.load(Ordering::Acquire);
        let mut done = self.fixes_done.subscribe();
        let has_ended = |done: &u64| *done >= upto || self.is_removed();
        let is_open = done.wait_for(has_ended).await.is_ok();
        assert!(is_open, "the shard has the sender");
    }

    /// Proposes a command without effect. Afterwards, this node sees all earlier entries.
    pub(super) async fn propose_barrier(&self) -> Result<(), CommandRefusal> {
        self.propose(barrier()).await.map(drop)
    }
}

/// The part of [`PUBLISH_CREDITS`] that a command of `bytes` bytes takes. While entries are slow,
/// the publishes of one entry take all credits.
fn credits_of(command: &log::command::Body, bytes: usize, has_slow_entries: bool) -> u32 {
    let log::command::Body::Publish(_) = command else {
        return 0;
    };
    let places = bytes.div_ceil(ENTRY_BYTES_MAX / COMMANDS_MAX).max(1);
    let credits = match has_slow_entries {
        true => places * PUBLISH_ENTRIES_MAX,
        false => places,
    };
    credits.min(PUBLISH_CREDITS) as u32
}

fn barrier() -> log::command::Body {
    log::command::Body::Tick(log::Tick::default())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_publish_takes_credits_for_its_share_of_an_entry_but_never_more_than_there_are() {
        let publish = log::command::Body::Publish(log::Publish::default());
        let credits =
            [0, 4096, 4097, 256 << 10, 200 << 20].map(|bytes| credits_of(&publish, bytes, false));
        assert_eq!(credits, [1, 1, 2, 64, 3072]);
        assert_eq!(credits_of(&publish, 4097, true), 6);
        assert_eq!(credits_of(&barrier(), 4096, true), 0);
    }
}
