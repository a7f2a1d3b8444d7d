//! Publishes with fixes that wait for the leader of their shard.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use meridian_geo_engine::QuietZone;
use meridian_mqtt::packet::PacketId;
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::cluster::v1::FixesPart;
use meridian_shard::log;
use prost::Message as _;
use tokio::sync::{mpsc, oneshot};

use super::CommandRefusal;
use super::proposal::Publisher;
use super::queue::QueueReceiver;
use crate::router::RoutedMessage;
use crate::session::{ConnectionId, Mail, SessionHandle};

/// A publish of fixes, as it is sent to the leader.
#[derive(Debug, Clone)]
pub struct FixesItem {
    /// The original publish.
    pub message: RoutedMessage,
    /// Its exactly-once id, if it needs one.
    pub once: Option<log::Once>,
    /// Whether the leader may have received it before.
    pub resend: bool,
    /// The client's connection that it comes from, if it must not be applied after commands of a
    /// newer one.
    pub connection: Option<log::Connection>,
    /// The connection that the device publishes through, if there is one.
    pub carrier: Option<log::Carrier>,
    /// The fixes to judge, if the message has so many that they are sent in parts.
    pub part: Option<FixesPart>,
    /// No replica has shown that the state of the device is in the shard and the region of the
    /// topic. If it is not, the leader returns the publish as moved.
    pub presumes_home: bool,
    /// A client of this node that sends seldom has it in a request, so it waits for the batch tick.
    /// For a client of MQTT, the session says that.
    pub may_wait: bool,
}

impl FixesItem {
    /// Approximate size in memory, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        let part = self.part.as_ref().map_or(0, |part| part.encoded_len());
        self.message.bytes() + part
    }

    /// Whether the message itself is delivered with these fixes.
    pub(crate) fn has_message(&self) -> bool {
        self.part.as_ref().is_none_or(|part| part.last)
    }
}

/// A publish of fixes, and the waiter for its outcome.
pub struct FixesPublish {
    /// The key of the device.
    pub device: String,
    pub item: FixesItem,
    /// Set if a shard has refused it before. It goes ahead of publishes that arrived later.
    pub round: Option<Arc<RedirectRound>>,
    pub waiter: FixesWaiter,
    /// The credits that it takes in the queue of its shard: its own, and those of the next
    /// publishes of its connection, which then take none.
    pub credits: u8,
}

/// Redirected publishes of one device that were sent to a shard together.
pub struct RedirectRound {
    /// Takes those back that the shard refuses as well.
    back: mpsc::UnboundedSender<Box<FixesPublish>>,
    has_refused: AtomicBool,
}

impl RedirectRound {
    /// The receiver ends when each publish of the round has an outcome, or has come back.
    pub(crate) fn begin() -> (Arc<Self>, mpsc::UnboundedReceiver<Box<FixesPublish>>) {
        let (back, receiver) = mpsc::unbounded_channel();
        let has_refused = AtomicBool::new(false);
        (Arc::new(RedirectRound { back, has_refused }), receiver)
    }

    /// Whether a publish has come back. The later ones must then come back, too.
    pub(crate) fn has_refused(&self) -> bool {
        self.has_refused.load(Ordering::Acquire)
    }

    pub(crate) fn give_back(&self, publish: Box<FixesPublish>) {
        self.has_refused.store(true, Ordering::Release);
        // The receiver is gone only when the node stops.
        let _stopped = self.back.send(publish);
    }
}

/// The receiving side of a shard's queue of fixes.
pub type FixesQueue = QueueReceiver<Box<FixesPublish>>;

pub enum FixesWaiter {
    /// The outcome is not reported.
    None,
    Publisher {
        session: Arc<SessionHandle>,
        connection: ConnectionId,
        id: PacketId,
    },
    Reply(oneshot::Sender<Result<QuietZone, CommandRefusal>>),
    /// The sender of the next part of the message. Has the publisher, if that waits for an answer
    /// to the message.
    Part {
        publisher: Option<Publisher>,
        done: oneshot::Sender<Result<QuietZone, CommandRefusal>>,
    },
}

impl FixesPublish {
    /// Whether its sender learns the outcome.
    pub(crate) fn is_answered(&self) -> bool {
        matches!(self.waiter, FixesWaiter::Reply(_)) || self.publisher().is_some()
    }

    pub fn send_result(self, result: Result<QuietZone, CommandRefusal>) {
        // The other parts of the message may take longer, and later fixes must not overtake these.
        if let (
            Err(_),
            FixesWaiter::Part {
                publisher: Some((session, connection)),
                ..
            },
        ) = (&result, &self.waiter)
        {
            session.take_no_more_of(*connection);
        }
        match self.waiter {
            FixesWaiter::None => {}
            FixesWaiter::Reply(sender) | FixesWaiter::Part { done: sender, .. } => {
                // An earlier attempt may have put the publish into a log.
                let result = result.map_err(|refused| match refused {
                    CommandRefusal::Unavailable if self.item.resend => CommandRefusal::Unknown,
                    refused => refused,
                });
                // The caller may have stopped waiting.
                let _gone = sender.send(result);
            }
            FixesWaiter::Publisher {
                session,
                connection,
                id,
            } => match result {
                Ok(quiet) => {
                    if quiet != QuietZone::default() {
                        session.notify(connection, Mail::Quiet(id, quiet));
                    }
                    session.notify(connection, Mail::Published(id));
                }
                Err(refused) => {
                    // The publish is certainly in no log, unless it was sent before. The client may
                    // then be told.
                    if refused != CommandRefusal::Unknown && !self.item.resend {
                        session.notify(connection, Mail::Unavailable(id));
                    }
                    session.refuse(connection, ReasonCode::ServerUnavailable);
                }
            },
        }
    }

    /// The connection of this node that waits for the outcome, by its session's mailbox.
    pub fn publisher(&self) -> Option<(&Arc<SessionHandle>, ConnectionId)> {
        match &self.waiter {
            FixesWaiter::Publisher {
                session,
                connection,
                ..
            }
            | FixesWaiter::Part {
                publisher: Some((session, connection)),
                ..
            } => Some((session, *connection)),
            FixesWaiter::None | FixesWaiter::Reply(_) | FixesWaiter::Part { .. } => None,
        }
    }

    /// Whether it may wait for the next tick before it goes to the leader.
    pub(crate) fn waits_for_tick(&self) -> bool {
        match &self.waiter {
            FixesWaiter::None => true,
            FixesWaiter::Publisher { session, .. } => session.publishes_seldom(),
            FixesWaiter::Reply(_) => self.item.may_wait,
            FixesWaiter::Part { .. } => false,
        }
    }

    /// Whether its connection sent it after a publish that was refused.
    pub fn is_refused(&self) -> bool {
        let publisher = self.publisher();
        publisher.is_some_and(|(session, connection)| session.is_refused(connection))
    }
}
