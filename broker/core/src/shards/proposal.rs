//! A command on its way into the log, and the waiter for its outcome.

use std::sync::Arc;
use std::time::Duration;

use meridian_mqtt::packet::PacketId;
use meridian_mqtt::reason::ReasonCode;
use meridian_raft::RequestError;
use meridian_shard::{Admission, Reply, log};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::peer_batches::PeerBatch;
use super::retained_quota::Reserved;
use crate::call::CallError;
use crate::session::{ConnectionId, Mail, SessionHandle};

/// Time in which a log that works commits an entry. After it, the outcome counts as unknown.
pub(crate) const ENTRY_TIMEOUT: Duration = Duration::from_secs(2);
/// Time after which publishers get an error: that nothing was done, if their commands were not sent
/// yet, or that the outcome is unknown. They then reconnect and send the messages again.
pub(super) const PUBLISH_TIMEOUT: Duration = Duration::from_secs(4);
/// A handover of so many events does not wait for a tick.
pub(crate) const TICK_EVENTS_MAX: u64 = 512;

/// A connection of this node, with its session's mailbox.
pub type Publisher = (Arc<SessionHandle>, ConnectionId);

/// A command, and the waiter for its outcome.
pub struct Proposal {
    pub command: log::command::Body,
    /// The client's connection that it comes from, if it must not be applied after commands of a
    /// newer one.
    pub connection: Option<log::Connection>,
    pub waiter: Waiter,
}

impl Proposal {
    /// Whether the command is one of those that a fleet causes all the time. Others may be steps of
    /// a longer work, whose delays would add up. False for a publish whose client is not known.
    pub(super) fn waits_for_tick(&self) -> bool {
        use log::command::Body;
        match (&self.command, &self.waiter) {
            // The client gets no answer, so the wait does not lower its rate.
            (Body::Fixes(_), Waiter::Publisher { id: None, .. }) => !self.is_slice(),
            (Body::Publish(_) | Body::Fixes(_), waiter) => {
                let publisher = waiter.publisher();
                let is_seldom = publisher.is_some_and(|(session, _)| session.publishes_seldom());
                !self.is_slice() && (is_seldom || waiter.is_seldom_request())
            }
            (_, Waiter::Releaser { session, .. }) => session.publishes_seldom(),
            (_, Waiter::ReplyAtTick(_)) => true,
            (Body::OpenSession(_) | Body::CloseSession(_) | Body::CloseFigures(_), _)
            | (Body::WillPublished(_) | Body::LastSeen(_) | Body::MoveSinkCursors(_), _)
            | (Body::Settle(_) | Body::DevicesLeft(_) | Body::Tick(_), Waiter::None)
            | (Body::Forget(_) | Body::Release(_), Waiter::None) => true,
            (Body::Subscribe(subscribe), _) => {
                let is_one_of_many = |one: &log::Subscription| one.own_record;
                let is_later_page =
                    subscribe.subscriptions.is_empty() && !subscribe.retained.is_empty();
                !is_later_page && !subscribe.subscriptions.iter().any(is_one_of_many)
            }
            // A handover that is behind, or sends one event in parts, has its next command ready.
            (Body::Enqueue(enqueue), _) => {
                let events = enqueue.upto.saturating_sub(enqueue.from);
                events < TICK_EVENTS_MAX && enqueue.upto_client.is_empty()
            }
            _ => false,
        }
    }

    /// Whether the next slice of a tenant's message waits for this command.
    pub(super) fn is_slice(&self) -> bool {
        matches!(&self.command, log::command::Body::Fixes(fixes) if fixes.sliced)
    }
}

/// The part of the node that gets the outcome of a command.
pub enum Waiter {
    /// The outcome is not reported.
    None,
    Reply(oneshot::Sender<Result<Reply, CommandRefusal>>),
    /// The same for a caller that can wait for the batch tick.
    ReplyAtTick(oneshot::Sender<Result<Reply, CommandRefusal>>),
    /// The publisher's connection, by its mailbox. If the publish contains fixes, the admission of
    /// the device is told, too.
    Publisher {
        session: Arc<SessionHandle>,
        connection: ConnectionId,
        id: Option<PacketId>,
        device: Option<String>,
        /// Reserved room among the user's retained messages, if the publish adds one.
        reserved: Option<Box<Reserved>>,
        /// The client has sent it before, and the outcome of that is unknown.
        resend: bool,
    },
    /// The connection that sent PUBREL.
    Releaser {
        session: Arc<SessionHandle>,
        connection: ConnectionId,
        id: PacketId,
    },
    /// The connection of a client that has received the messages of these QoS 2 flows. Without
    /// any, it only waits until the log has the client's acknowledgements.
    Receiver {
        session: Arc<SessionHandle>,
        connection: ConnectionId,
        ids: Vec<PacketId>,
    },
    /// Fixes of a device that were sent to the shard's leader, mostly from another node.
    Fixes {
        device: String,
        /// The connection of this node that sent them, if it waits for the outcome.
        publisher: Option<Publisher>,
        wait: FixesWait,
        done: oneshot::Sender<Result<Reply, CommandRefusal>>,
    },
    /// Devices whose `last seen` times are in the command.
    Seen(Vec<String>),
}

/// The kind of client behind fixes, if that client has no session on this node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FixesWait {
    /// It may need each answer for its next message.
    Unknown,
    /// The fixes have come in a regular batch of another node: see `peer_batches.rs`.
    RegularBatch,
    /// It sends requests to this node, and seldom.
    SeldomRequest,
}

impl FixesWait {
    /// `may_wait` is that of the fixes, and `batch` is set if they come from another node.
    pub(crate) fn of(may_wait: bool, batch: Option<PeerBatch>) -> Self {
        match batch {
            Some(batch) if batch.is_regular => FixesWait::RegularBatch,
            None if may_wait => FixesWait::SeldomRequest,
            Some(_) | None => FixesWait::Unknown,
        }
    }
}

/// Why a command was not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CommandRefusal {
    /// The command was certainly not applied, and can be tried again.
    #[error("the shard is not available")]
    Unavailable,
    /// The command may have been applied, or may still be.
    #[error("the outcome of the command is unknown")]
    Unknown,
    /// The command was not applied: its region has its own shard now.
    #[error("the region has moved to its own shard")]
    Moved,
}

impl From<CallError> for CommandRefusal {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Refused(_) | CallError::Transport(RequestError::Unsent { .. }) => {
                CommandRefusal::Unavailable
            }
            CallError::Transport(RequestError::Unknown { .. }) | CallError::Unexpected => {
                CommandRefusal::Unknown
            }
        }
    }
}

impl Waiter {
    pub(super) fn is_seldom_request(&self) -> bool {
        matches!(
            self,
            Waiter::Fixes {
                wait: FixesWait::SeldomRequest,
                ..
            }
        )
    }

    /// The connection of this node that published the command, by its session's mailbox.
    pub(super) fn publisher(&self) -> Option<(&SessionHandle, ConnectionId)> {
        match self {
            Waiter::Publisher {
                session,
                connection,
                ..
            }
            | Waiter::Fixes {
                publisher: Some((session, connection)),
                ..
            } => Some((session, *connection)),
            _ => None,
        }
    }

    /// Answers the waiter, once the command is applied or certainly never will be.
    pub fn answer(self, mut reply: Result<Reply, CommandRefusal>, admission: &Mutex<Admission>) {
        let devices = match &self {
            Waiter::Publisher { device, .. } => device.as_slice(),
            Waiter::Fixes { device, .. } => std::slice::from_ref(device),
            Waiter::Seen(devices) => devices,
            _ => &[],
        };
        let has_failed = matches!(reply, Err(_) | Ok(Reply::Stale | Reply::Moved(_)));
        if let [device] = devices
            && !has_failed
            && admission.lock().is_incomplete(device)
        {
            reply = Err(CommandRefusal::Unknown);
        }
        // Must come before the device counts as settled. Other publishes of the device may wait for
        // that, and must not be sent if this one was refused. A publish without a packet identifier
        // expects no answer.
        if reply.is_err()
            && !matches!(self, Waiter::Publisher { id: None, .. })
            && let Some((session, connection)) = self.publisher()
        {
            session.take_no_more_of(connection);
        }
        for device in devices {
            match has_failed {
                true => admission.lock().failed(device),
                false => admission.lock().settled(device),
            }
        }
        self.send_reply(reply);
    }

    pub(super) fn send_reply(self, reply: Result<Reply, CommandRefusal>) {
        match self {
            Waiter::None | Waiter::Seen(_) => {}
            Waiter::Reply(sender)
            | Waiter::ReplyAtTick(sender)
            | Waiter::Fixes { done: sender, .. } => {
                // The caller may have stopped waiting.
                let _gone = sender.send(reply);
            }
            Waiter::Publisher {
                session,
                connection,
                id,
                reserved,
                resend,
                ..
            } => {
                // The retained message is counted in the state now. The reserved room is freed
                // before the publisher gets its answer and sends the next message.
                drop(reserved);
                let Some(id) = id else { return };
                match reply {
                    // The client has connected elsewhere, and sends its unacknowledged messages
                    // again there.
                    Ok(Reply::Stale) => {
                        session.notify(connection, Mail::End(ReasonCode::SessionTakenOver));
                    }
                    Ok(_) => session.notify(connection, Mail::Published(id)),
                    Err(refused) => {
                        // A publish that may still be committed gets no negative acknowledgement:
                        // the client sends it again after the connection has closed.
                        if refused != CommandRefusal::Unknown && !resend {
                            session.notify(connection, Mail::Unavailable(id));
                        }
                        session.refuse(connection, ReasonCode::ServerUnavailable);
                    }
                }
            }
            Waiter::Releaser {
                session,
                connection,
                id,
            } => match reply {
                Ok(_) => session.notify(connection, Mail::Released(id)),
                Err(_) => session.notify(connection, Mail::End(ReasonCode::ServerUnavailable)),
            },
            Waiter::Receiver {
                session,
                connection,
                ids,
            } => match reply {
                Ok(Reply::Done) => session.notify(connection, Mail::ReceiptsCommitted(ids)),
                // No PUBREL depends on it. The connection looks into the queue, and waits again.
                _ if ids.is_empty() => session.notify(connection, Mail::ReceiptsCommitted(ids)),
                // The queue may belong to another session now, or may not know the receipts, so no
                // PUBREL is sent.
                Ok(_) | Err(_) => {
                    session.notify(connection, Mail::End(ReasonCode::ServerUnavailable))
                }
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use meridian_geo_engine::{Coordinate, Fix};
    use meridian_shard::{FenceCatalog, MemoryStore, NewFixes, ShardState};

    use super::*;

    #[test]
    fn a_subscription_waits_for_the_tick_but_the_later_pages_of_its_retained_messages_do_not() {
        let waits = |subscriptions: usize, retained: usize| {
            let command = log::command::Body::Subscribe(log::Subscribe {
                subscriptions: vec![log::Subscription::default(); subscriptions],
                retained: vec![log::QueuedMessage::default(); retained],
                ..Default::default()
            });
            let proposal = Proposal {
                command,
                connection: None,
                waiter: Waiter::None,
            };
            proposal.waits_for_tick()
        };
        assert!(waits(1, 0) && waits(1, 1) && !waits(0, 1));
    }

    /// The answer to the repetition of a position, whose first publish and 39 later ones were still
    /// under way. The first publish ends with `first`, and the others are applied.
    fn answer_to_repetition(first: Result<Reply, CommandRefusal>) -> Result<Reply, CommandRefusal> {
        let mut store = MemoryStore::default();
        let mut state = ShardState::restore("s", FenceCatalog::default(), &store);
        let settings = log::Settings {
            stops: Some(log::StopRules::default()),
            ..*state.settings()
        };
        let entry = log::Entry {
            commands: vec![log::Command {
                connection: None,
                body: Some(log::command::Body::Settings(settings)),
            }],
            ..Default::default()
        };
        state.apply(entry, &mut store, &mut Vec::new());
        let (admission, now_ms) = (Mutex::new(Admission::default()), 1_800_000_000_000);
        let at = Coordinate::from_degrees(60.0, 25.0).expect("a place");
        for step in (0..40).chain([0]) {
            let arrival = NewFixes {
                device: "truck",
                region: "hel",
                fixes: vec![Fix::new(now_ms + step, at)],
                statuses: Vec::new(),
                known: Vec::new(),
                resend: true,
                is_exactly_once: false,
                must_log: false,
                has_new_carrier: false,
                now_ms,
                max_future_ms: 1000,
            };
            admission.lock().admit(&mut state, arrival);
        }
        let end = |reply| {
            let (done, mut answer) = oneshot::channel();
            let waiter = Waiter::Fixes {
                device: "truck".to_owned(),
                publisher: None,
                wait: FixesWait::Unknown,
                done,
            };
            waiter.answer(reply, &admission);
            answer.try_recv().expect("answered")
        };
        let replies = [first].into_iter().chain(vec![Ok(Reply::Done); 40]);
        let last = Vec::from_iter(replies.map(end)).pop();
        assert!(!admission.lock().is_under_way("truck"));
        last.expect("the repetition")
    }

    #[test]
    fn a_repetition_that_was_left_out_succeeds_only_if_the_first_publish_was_applied() {
        assert_eq!(answer_to_repetition(Ok(Reply::Done)), Ok(Reply::Done));
        for first in [Err(CommandRefusal::Unavailable), Ok(Reply::Stale)] {
            assert_eq!(answer_to_repetition(first), Err(CommandRefusal::Unknown));
        }
    }
}
