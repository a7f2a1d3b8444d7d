//! Waits for the next event of a connection: data, room to write, mail, or a deadline.

use std::collections::VecDeque;
use std::io;
use std::task::{Context, Poll};
use std::time::Instant;

use meridian_base::counters::Counters;
use meridian_core::session::{Mail, TakenMail};

use super::alarm::DeadlineTimer;
use super::link::AcceptedClient;
use super::packets::PacketStream;
use super::read_limits::ReadLimits;
use super::stream::ClientStream;

/// Why the loop woke up.
pub(super) enum ConnectionEvent {
    Read,
    Wrote,
    /// Nothing has happened, but there is work to go on with.
    Idle,
    Eof,
    Failed(io::Error),
    Mail {
        queue_grew: bool,
        oldest_ms: Option<i64>,
    },
    Overtaken,
    Timeout,
}

/// The state of a connection between two events.
pub(super) struct Wakeups {
    pub(super) alarm: DeadlineTimer,
    /// The mail of the last [`ConnectionEvent::Mail`].
    pub(super) mail: VecDeque<Mail>,
    /// Whether the connection has mail, and lets other tasks run once before it takes it.
    gathering: bool,
    /// Counts for [`DeadlineTimer::poll_in_turn`].
    busy_polls: u8,
    /// Whether a replay goes on, or a scan for retained messages that has found none yet. The
    /// client is served meanwhile.
    pub(super) searching: bool,
    /// When the connection has found an order to end, while its publishes had to wait.
    pub(super) ordered_to_end: Option<Instant>,
    /// Whether that order now comes before the data of the client.
    pub(super) reads_no_more: bool,
    /// Whether a device that sends seldom waits for its next event. The state of its connection
    /// leaves the processor's cache meanwhile.
    pub(super) is_cold: bool,
}

impl Wakeups {
    pub(super) fn new(deadline: Instant) -> Self {
        Wakeups {
            alarm: DeadlineTimer::new(deadline),
            mail: VecDeque::new(),
            gathering: false,
            busy_polls: 0,
            searching: false,
            ordered_to_end: None,
            reads_no_more: false,
            is_cold: false,
        }
    }

    pub(super) fn poll_event(
        &mut self,
        packets: &mut PacketStream<impl ClientStream>,
        limits: &ReadLimits,
        link: Option<&AcceptedClient>,
        counters: &Counters,
        context: &mut Context<'_>,
    ) -> Poll<ConnectionEvent> {
        if let Poll::Ready(written) = packets.poll_write(counters, context) {
            return Poll::Ready(
                written.map_or_else(ConnectionEvent::Failed, |()| ConnectionEvent::Wrote),
            );
        }
        if !packets.is_full() {
            // Nothing is read from a client that publishes too fast: TCP tells it to wait.
            if !limits.is_pausing() && !self.reads_no_more {
                match packets.poll_read(counters, context) {
                    Poll::Ready(Ok(0)) => return Poll::Ready(ConnectionEvent::Eof),
                    Poll::Ready(Ok(_)) => return Poll::Ready(ConnectionEvent::Read),
                    Poll::Ready(Err(error)) => return Poll::Ready(ConnectionEvent::Failed(error)),
                    Poll::Pending => {}
                }
            }
            // Only after the client's data, which may show that it is alive.
            let in_turn = self.alarm.poll_in_turn(&mut self.busy_polls, context);
            if in_turn.is_ready() {
                return Poll::Ready(ConnectionEvent::Timeout);
            }
            if let Some(link) = link {
                // The task that publishes now may have more messages for this client. One write
                // then serves all of them.
                if !self.gathering && !limits.tick_reads.are_on && link.handle.has_mail() {
                    self.gathering = true;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                self.gathering = false;
                match link
                    .handle
                    .poll_take(link.connection, &mut self.mail, context)
                {
                    Poll::Ready(TakenMail::Mail {
                        queue_grew,
                        oldest_ms,
                    }) => {
                        return Poll::Ready(ConnectionEvent::Mail {
                            queue_grew,
                            oldest_ms,
                        });
                    }
                    Poll::Ready(TakenMail::Overtaken) => {
                        return Poll::Ready(ConnectionEvent::Overtaken);
                    }
                    Poll::Pending => {}
                }
            }
        }
        if std::mem::take(&mut self.searching) {
            return Poll::Ready(ConnectionEvent::Idle);
        }
        self.alarm.poll(context).map(|()| ConnectionEvent::Timeout)
    }
}
