//! Commands that are not in an entry yet: cuts them into entries, and refuses publishes that have
//! waited too long.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::{Admission, log};
use parking_lot::Mutex;

use super::POLL_INTERVAL;
use crate::shards::entry_limits::{COMMANDS_MAX, ENTRY_BYTES_MAX, ENTRY_FIXES_MAX};
use crate::shards::leader::Leader;
use crate::shards::peer_batches::LATE_BATCH_TIMEOUT;
use crate::shards::proposal::{CommandRefusal, FixesWait, PUBLISH_TIMEOUT, Proposal, Waiter};
use crate::shards::queue::{QueueReceiver, Queued};
use crate::shards::rounds::{ROUND_DELAY, Rounds};
use crate::shards::ticks::{TickPhase, Ticks};
use crate::shards::unapplied::Unapplied;

/// Commands of this size do not wait for a tick: they fill an entry well enough.
const TICK_BYTES_MAX: usize = 256 << 10;
/// So many commands wait for no late batch: a further entry costs little beside them.
const LATE_COMMANDS_MAX: usize = 256;
/// Maximum number of commands that wait for the next entry.
pub(crate) const QUEUE_MAX: usize = 4096;
/// Maximum size of the waiting commands.
pub(crate) const QUEUE_BYTES_MAX: u32 = 64 << 20;

/// Commands that are not in an entry yet, in order.
pub(super) struct IncomingCommands {
    queue: QueueReceiver<Box<Proposal>>,
    proposals: Vec<Queued<Box<Proposal>>>,
    rounds: Arc<Rounds>,
}

impl IncomingCommands {
    pub(super) fn new(queue: QueueReceiver<Box<Proposal>>, rounds: Arc<Rounds>) -> Self {
        IncomingCommands {
            queue,
            proposals: Vec::with_capacity(COMMANDS_MAX),
            rounds,
        }
    }

    /// Whether all commands that have arrived are in entries.
    pub(super) fn is_empty(&self) -> bool {
        self.proposals.is_empty()
    }

    /// Waits for commands, and for their tick or round. Returns false if there will be no more.
    pub(super) async fn wait(&mut self, unapplied: &Unapplied, leader: &Leader) -> bool {
        // The rest of a full entry waits no longer, but shares its entry with the next commands.
        if self.is_empty() && !self.wait_for_first(unapplied, leader).await {
            return false;
        }
        // In this order, no node is awaited whose batch is still in the queue.
        leader.peer_batches.begin_entry();
        self.queue.take_overtaking(&mut self.proposals);
        self.queue.fill(&mut self.proposals, COMMANDS_MAX);
        let full = self.proposals.get(..COMMANDS_MAX).unwrap_or_default();
        let last = full.iter().rfind(|one| is_publish(&one.command));
        let wait = last.map_or(Duration::ZERO, |last| runtime::since(last.arrived));
        unapplied.note_wait_for_entry(wait);
        true
    }

    async fn wait_for_first(&mut self, unapplied: &Unapplied, leader: &Leader) -> bool {
        unapplied.note_wait_for_entry(Duration::ZERO);
        loop {
            let waits = unapplied.has_waiters();
            tokio::select! {
                biased;
                count = self.queue.recv_many(&mut self.proposals, COMMANDS_MAX) => match count {
                    0 => return false,
                    _ => break,
                },
                () = runtime::sleep(POLL_INTERVAL), if waits => unapplied.give_up_on_publishers(),
            }
        }
        let is_due = self.wait_for_tick(leader).await;
        if leader.is_here() && !leader.peer_batches.are_complete() {
            self.wait_for_late_batches(leader).await;
        }
        if !is_due && self.may_wait() && self.rounds.delays(self.proposals.len(), runtime::now()) {
            runtime::sleep(ROUND_DELAY).await;
        }
        true
    }

    /// Takes commands until the regular batches of all nodes are here, or a command must not wait.
    async fn wait_for_late_batches(&mut self, leader: &Leader) {
        let (queue, proposals) = (&mut self.queue, &mut self.proposals);
        let limits = (runtime::sleep(LATE_BATCH_TIMEOUT), LATE_COMMANDS_MAX);
        tokio::select! {
            biased;
            () = leader.peer_batches.completed() => {}
            has_timed_out = queue.gather(proposals, limits, waits_for_late_batches) => {
                if has_timed_out {
                    leader.peer_batches.give_up();
                }
            }
        }
    }

    /// Takes commands until their tick. Returns false as soon as one of them must not wait.
    async fn wait_for_tick(&mut self, leader: &Leader) -> bool {
        let phase = match leader.is_here() {
            true => TickPhase::Propose,
            false => TickPhase::Send,
        };
        let ticks = &leader.ticks;
        let Some(tick) = ticks.tick_of(phase, self.proposals[0].arrived) else {
            return false;
        };
        let mut bytes = 0;
        let may_wait = |proposal: &Queued<Box<Proposal>>| {
            bytes += proposal.bytes();
            bytes < TICK_BYTES_MAX && waits_for_tick(proposal, ticks)
        };
        let limits = (ticks.begun(phase, tick), ENTRY_FIXES_MAX);
        self.queue
            .gather(&mut self.proposals, limits, may_wait)
            .await
    }

    /// Whether all commands are publishes, or acknowledgements without a waiter. Other commands are
    /// steps of a longer way, such as that into a queue, and their delays would add up.
    fn may_wait(&self) -> bool {
        self.proposals.iter().all(|one| match &one.command {
            log::command::Body::Settle(_) => matches!(one.waiter, Waiter::None),
            command => is_publish(command),
        })
    }

    /// Takes the commands of the next entry. Returns them, their waiters with the times of arrival,
    /// and the arrival of the first publish.
    pub(super) fn take_entry(
        &mut self,
    ) -> (Vec<log::Command>, Vec<(Instant, Waiter)>, Option<Instant>) {
        let count = entry_length(&self.proposals);
        let mut commands = Vec::with_capacity(count);
        let (mut first_publish, mut publishes) = (None, 0);
        let waiters = self.proposals.drain(..count).map(|queued| {
            let proposal = queued.element;
            if is_publish(&proposal.command) {
                let publisher = proposal.waiter.publisher();
                let connection = publisher.map(|(_, connection)| connection);
                first_publish.get_or_insert((queued.arrived, connection));
                publishes += 1;
            }
            commands.push(log::Command {
                body: Some(proposal.command),
                connection: proposal.connection,
            });
            (queued.arrived, proposal.waiter)
        });
        let waiters = waiters.collect();
        if let Some((_, connection)) = first_publish {
            self.rounds
                .begin_entry(publishes, connection, runtime::now());
        }
        (commands, waiters, first_publish.map(|(arrived, _)| arrived))
    }

    /// Tells publishers that have waited too long that nothing was done. On an isolated node any
    /// wait is too long, except with QoS 0: that message would not be sent again. The open QoS 2
    /// flows of such a node end, too.
    pub(super) fn refuse_publishers(&mut self, is_isolated: bool, admission: &Mutex<Admission>) {
        self.queue.fill(&mut self.proposals, QUEUE_MAX);
        let is_late = |proposal: &mut Queued<Box<Proposal>>| {
            let publishes = matches!(
                proposal.waiter,
                Waiter::Publisher { .. } | Waiter::Fixes { .. }
            );
            let is_answered = !matches!(proposal.waiter, Waiter::Publisher { id: None, .. });
            let is_overdue = runtime::since(proposal.arrived) > PUBLISH_TIMEOUT;
            publishes && (is_overdue || is_isolated && is_answered)
        };
        let mut devices = BTreeSet::new();
        for proposal in self.proposals.extract_if(.., is_late) {
            if let Waiter::Fixes { device, .. } = &proposal.waiter {
                devices.insert(device.clone());
            }
            proposal
                .element
                .waiter
                .answer(Err(CommandRefusal::Unavailable), admission);
        }
        let follows = |proposal: &mut Queued<Box<Proposal>>| matches!(&proposal.waiter, Waiter::Fixes { device, .. } if devices.contains(device));
        for proposal in self.proposals.extract_if(.., follows) {
            proposal
                .element
                .waiter
                .answer(Err(CommandRefusal::Unavailable), admission);
        }
        self.refuse_followers(admission);
        if is_isolated {
            self.give_up_on_flows();
        }
    }

    /// Ends the connections that wait for the next step of a QoS 2 flow. Their commands stay.
    fn give_up_on_flows(&mut self) {
        for proposal in &mut self.proposals {
            let waiter = &mut proposal.element.waiter;
            let is_flow = match waiter {
                Waiter::Releaser { .. } => true,
                Waiter::Receiver { ids, .. } => !ids.is_empty(),
                _ => false,
            };
            if is_flow {
                std::mem::replace(waiter, Waiter::None).send_reply(Err(CommandRefusal::Unknown));
            }
        }
    }

    /// Refuses publishes that their connection sent after a refused one. They must not be in the
    /// log before the client has sent the refused one again.
    pub(super) fn refuse_followers(&mut self, admission: &Mutex<Admission>) {
        let is_refused = |proposal: &mut Queued<Box<Proposal>>| {
            let publisher = proposal.waiter.publisher();
            publisher.is_some_and(|(session, connection)| session.is_refused(connection))
        };
        for proposal in self.proposals.extract_if(.., is_refused) {
            proposal
                .element
                .waiter
                .answer(Err(CommandRefusal::Unavailable), admission);
        }
    }
}

/// A publish of another node waits only if it has come with a tick.
fn waits_for_tick(proposal: &Queued<Box<Proposal>>, ticks: &Ticks) -> bool {
    match has_unknown_publisher(proposal) {
        true => !proposal.is_slice() && ticks.tick_from_peer(proposal.arrived).is_some(),
        false => proposal.waits_for_tick(),
    }
}

/// A publish of another node waits only in a regular batch, because its client may send often.
fn waits_for_late_batches(proposal: &Queued<Box<Proposal>>) -> bool {
    match has_unknown_publisher(proposal) {
        true => matches!(
            proposal.waiter,
            Waiter::Fixes {
                wait: FixesWait::RegularBatch,
                ..
            }
        ),
        false => proposal.waits_for_tick(),
    }
}

fn has_unknown_publisher(proposal: &Proposal) -> bool {
    let waiter = &proposal.waiter;
    is_publish(&proposal.command) && waiter.publisher().is_none() && !waiter.is_seldom_request()
}

/// Returns how many of the waiting commands fit into one entry: at least one.
fn entry_length(proposals: &[Queued<Box<Proposal>>]) -> usize {
    let (mut bytes, mut fixes) = (0, 0);
    let fits = |proposal: &&Queued<Box<Proposal>>| {
        bytes += proposal.bytes();
        fixes += fix_count(&proposal.command);
        bytes <= ENTRY_BYTES_MAX && fixes <= ENTRY_FIXES_MAX
    };
    proposals.iter().take_while(fits).count().max(1)
}

/// The fixes that `apply` works on, with those that the movement filter has held back.
fn fix_count(command: &log::command::Body) -> usize {
    let held = |pending: &Option<log::Suppressed>| pending.as_ref().map_or(0, |of| of.held.len());
    match command {
        log::command::Body::Fixes(publish) => {
            let earlier = publish.earlier.iter();
            let earlier = earlier.map(|earlier| earlier.fixes.len() + held(&earlier.pending));
            publish.fixes.len() + held(&publish.pending) + earlier.sum::<usize>()
        }
        log::command::Body::LastSeen(seen) => seen.devices.iter().map(|of| held(&of.pending)).sum(),
        log::command::Body::ReleaseDevice(release) => held(&release.pending),
        _ => 0,
    }
}

fn is_publish(command: &log::command::Body) -> bool {
    matches!(
        command,
        log::command::Body::Publish(_) | log::command::Body::Fixes(_)
    )
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;
    use crate::session::ConnectionId;
    use crate::shards::fake_publisher::{publication, refusals, session};
    use crate::shards::queue::queue;

    #[test]
    fn a_publish_of_another_node_waits_for_late_batches_only_in_a_regular_batch() {
        for (wait, is_regular) in [(FixesWait::Unknown, false), (FixesWait::RegularBatch, true)] {
            let proposal = Proposal {
                command: log::command::Body::Fixes(Box::default()),
                connection: None,
                waiter: Waiter::Fixes {
                    device: "bus".to_owned(),
                    publisher: None,
                    wait,
                    done: oneshot::channel().0,
                },
            };
            let queued = Queued::since(runtime::now(), Box::new(proposal), 0);
            assert_eq!(waits_for_late_batches(&queued), is_regular);
        }
    }

    fn incoming(proposals: Vec<(Instant, Proposal)>) -> IncomingCommands {
        let boxed = |(arrived, proposal)| Queued::since(arrived, Box::new(proposal), 0);
        IncomingCommands {
            queue: queue(1, 1, |_| false).1,
            proposals: proposals.into_iter().map(boxed).collect(),
            rounds: Arc::default(),
        }
    }

    /// Otherwise the client, which may not know of the refusal, sends the refused message again
    /// after the later ones.
    #[test]
    fn behind_a_refused_publication_of_a_connection_none_is_taken() {
        let (slow, other) = (session(1), session(2));
        let now = runtime::now();
        let late = now.checked_sub(2 * PUBLISH_TIMEOUT).unwrap_or(now);
        let mut incoming = incoming(vec![
            (late, publication(&slow, 1, 1, false)),
            (now, publication(&slow, 1, 2, false)),
            (now, publication(&other, 2, 3, false)),
        ]);
        let admission = Mutex::default();
        incoming.refuse_publishers(false, &admission);
        assert_eq!(incoming.proposals.len(), 1, "the other connection's");
        assert_eq!(refusals(&slow, 1), (vec![1, 2], true));
        // A publish that the client sends before the connection ends.
        let last = publication(&slow, 1, 4, false);
        incoming
            .proposals
            .push(Queued::since(now, Box::new(last), 0));
        incoming.refuse_followers(&admission);
        // Fixes that were on their way to another leader.
        let mut fixes = publication(&slow, 1, 5, false);
        fixes.waiter = Waiter::Fixes {
            wait: FixesWait::Unknown,
            device: "d".to_owned(),
            publisher: Some((Arc::clone(&slow), ConnectionId::numbered(1))),
            done: oneshot::channel().0,
        };
        incoming
            .proposals
            .push(Queued::since(now, Box::new(fixes), 0));
        incoming.refuse_followers(&admission);
        assert_eq!(incoming.proposals.len(), 1);
        assert_eq!(refusals(&other, 2), (vec![], false));
    }

    /// Otherwise a client could create an entry that all other nodes reject.
    #[test]
    fn an_entry_is_bounded_whatever_its_publications_consist_of() {
        let session = session(1);
        let now = runtime::now();
        let proposals: Vec<Queued<Box<Proposal>>> = (1..=100)
            .map(|id| {
                let property = log::UserProperty {
                    name: "n".into(),
                    value: "x".repeat(ENTRY_BYTES_MAX / 10),
                };
                let message = log::Message {
                    user: vec![property],
                    ..Default::default()
                };
                let mut proposal = publication(&session, 1, id, false);
                proposal.command = log::command::Body::Publish(log::Publish {
                    message: Some(message),
                    ..Default::default()
                });
                let bytes = proposal.command.encoded_len();
                Queued::since(now, Box::new(proposal), bytes)
            })
            .collect();
        assert_eq!(entry_length(&proposals), 9);
        assert_eq!(entry_length(&proposals[..1]), 1);
    }

    #[test]
    fn the_stored_fixes_of_many_devices_go_into_several_entries() {
        let session = session(1);
        let with_fixes = |count: usize| {
            let mut proposal = publication(&session, 1, 1, false);
            proposal.command = log::command::Body::Fixes(Box::new(log::Fixes {
                fixes: vec![log::Fix::default(); count],
                ..Default::default()
            }));
            Queued::since(runtime::now(), Box::new(proposal), 0)
        };
        let proposals: Vec<_> = (0..5).map(|_| with_fixes(ENTRY_FIXES_MAX / 3)).collect();
        assert_eq!(entry_length(&proposals), 3);
        assert_eq!(entry_length(&[with_fixes(3 * ENTRY_FIXES_MAX)]), 1);
    }

    #[test]
    fn a_resent_publication_ends_the_connection_instead_of_being_refused() {
        let session = session(1);
        let now = runtime::now();
        let late = now.checked_sub(2 * PUBLISH_TIMEOUT).unwrap_or(now);
        let mut incoming = incoming(vec![(late, publication(&session, 1, 1, true))]);
        incoming.refuse_publishers(false, &Mutex::default());
        assert_eq!(refusals(&session, 1), (vec![], true));
    }
}
