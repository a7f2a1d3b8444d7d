//! Waits for the next event of a connection: data, room to write, mail, or a deadline.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use meridian_mqtt::reason::ReasonCode;

use super::stuck::Stuck;
use super::{Connection, OUTPUT_HIGH, Stream, stream};
use meridian_base::runtime;
use meridian_core::session::Taken;

/// How often a connection checks whether it may stay while its client takes no data. A request to
/// end it waits in the mailbox meanwhile.
const STUCK_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// Why the loop woke up.
pub(super) enum Event {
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

impl<S: Stream> Connection<S> {
    pub(super) fn poll_event(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        if let Poll::Ready(event) = self.poll_output(context) {
            return Poll::Ready(event);
        }
        if self.output.len() < OUTPUT_HIGH {
            // Nothing is read from a client that publishes too fast: TCP tells it to wait.
            if self.held_until().is_none() && self.context.pace.until().is_none() {
                match self.poll_read(context) {
                    Poll::Ready(Ok(0)) => return Poll::Ready(Event::Eof),
                    Poll::Ready(Ok(_)) => return Poll::Ready(Event::Read),
                    Poll::Ready(Err(error)) => return Poll::Ready(Event::Failed(error)),
                    Poll::Pending => {}
                }
            }
            // Only after the client's data, which may show that it is alive.
            let in_turn = self.alarm.poll_in_turn(&mut self.busy_polls, context);
            if in_turn.is_ready() {
                return Poll::Ready(Event::Timeout);
            }
            if let Some(link) = &self.link {
                // The task that publishes now may have more messages for this client. One write
                // then serves all of them.
                if !self.gathering && link.handle.has_mail() {
                    self.gathering = true;
                    context.waker().wake_by_ref();
                    return Poll::Pending;
                }
                self.gathering = false;
                match link
                    .handle
                    .poll_take(link.connection, &mut self.mail, context)
                {
                    Poll::Ready(Taken::Mail {
                        queue_grew,
                        oldest_ms,
                    }) => {
                        return Poll::Ready(Event::Mail {
                            queue_grew,
                            oldest_ms,
                        });
                    }
                    Poll::Ready(Taken::Overtaken) => return Poll::Ready(Event::Overtaken),
                    Poll::Pending => {}
                }
            }
        }
        if std::mem::take(&mut self.searching) {
            return Poll::Ready(Event::Idle);
        }
        self.alarm.poll(context).map(|()| Event::Timeout)
    }

    /// Writes the waiting bytes to the client. Returns [`Event::Wrote`] or [`Event::Failed`].
    fn poll_output(&mut self, context: &mut Context<'_>) -> Poll<Event> {
        if self.output.is_empty() {
            return match Pin::new(&mut self.stream).poll_flush(context) {
                Poll::Ready(Err(error)) => Poll::Ready(Event::Failed(error)),
                Poll::Ready(Ok(())) | Poll::Pending => Poll::Pending,
            };
        }
        Pin::new(&mut self.stream)
            .poll_write(context, &self.output)
            .map(|written| match written {
                Ok(0) => Event::Failed(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    self.broker.counters.bytes_sent(written);
                    if written == self.output.len() {
                        // An idle connection holds no buffer.
                        self.output = BytesMut::new();
                    } else {
                        let _written = self.output.split_to(written);
                    }
                    Event::Wrote
                }
                Err(error) => Event::Failed(error),
            })
    }

    /// Handles the deadlines that have passed. Returns whether a client that published too fast may
    /// be read from again.
    pub(super) fn timeout(&mut self, now: Instant) -> bool {
        if self.context.pace.release(now) {
            self.set_receive_low_water(false);
        }
        if self.end_if_expired(now) {
            return false;
        }
        if self.held_until().is_none() {
            match self.context.stuck {
                None => {
                    if self.stream.take_progress() {
                        self.session.listened(now);
                    }
                    self.session.handle_timeout(now);
                }
                // The mail of a client that takes no data waits. Only a takeover and a request to
                // end the connection are looked for.
                Some(stuck) => {
                    let link = self.link.as_ref();
                    let ends = link.and_then(|link| link.handle.ends(link.connection));
                    let (patience, reason) = match self.session.patience() {
                        // Other clients need the memory that holds this client's unsent data.
                        None if self.broker.memory.is_short() => {
                            (Some(Duration::ZERO), ReasonCode::QuotaExceeded)
                        }
                        patience => (patience, ReasonCode::KeepAliveTimeout),
                    };
                    let is_gone = stuck.is_gone(patience, now);
                    if let Some(reason) = ends.or(is_gone.then_some(reason)) {
                        self.session.disconnect(reason, None);
                    }
                }
            }
        } else {
            let is_time = self.context.throttle.release(now);
            if is_time {
                self.session.listened(now);
            }
            return is_time;
        }
        false
    }

    /// Disconnects the client if its credential has expired. Returns whether it has.
    pub(super) fn end_if_expired(&mut self, now: Instant) -> bool {
        let has_expired = self.expires().is_some_and(|expires| expires <= now);
        if has_expired {
            tracing::info!(peer = %self.context.peer.address, "The client's credential has expired: disconnecting");
            self.session.disconnect(ReasonCode::NotAuthorized, None);
        }
        has_expired
    }

    /// Checks whether the client takes the data that it is sent. Nothing is read from it while it
    /// does not, so its keep-alive time begins anew when it does.
    pub(super) fn look_whether_stuck(&mut self, now: Instant) {
        if self.output.len() < OUTPUT_HIGH {
            if self.context.stuck.take().is_some() {
                self.session.listened(now);
            }
            return;
        }
        let left = self.output.len() + self.stream.outlet().map_or(0, stream::untaken);
        let stuck = &mut self.context.stuck;
        stuck
            .get_or_insert_with(|| Stuck::new(left, now))
            .update(left, now);
    }

    /// When the client's credential expires.
    fn expires(&self) -> Option<Instant> {
        self.context.identity.expires()
    }

    /// Until when nothing is read from the client, because it publishes too fast.
    pub(super) fn held_until(&self) -> Option<Instant> {
        self.context.throttle.held_until()
    }

    /// Wakes up no later than the first deadline. An idle client without a keep alive has none.
    pub(super) fn set_alarm(&mut self) {
        // While nothing is read from the client, its silence does not count.
        let held = self.held_until();
        let is_stuck = self.context.stuck.is_some();
        let next = held.or_else(|| self.session.poll_timeout().filter(|_| !is_stuck));
        let next_poll = is_stuck.then(|| runtime::now() + STUCK_POLL_INTERVAL);
        let deadlines = [next, self.expires(), self.context.pace.until(), next_poll];
        self.alarm.set(deadlines.into_iter().flatten().min());
    }
}
