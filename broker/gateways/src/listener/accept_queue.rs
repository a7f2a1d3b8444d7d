//! The new connections that wait in the kernel, and which of them an overloaded node serves.
//!
//! `socket ─► **accept queue** ─► slot`. An overloaded node accepts slowly. If more clients come,
//! each would wait until it has given up, and the node would do all handshakes in vain. So a queue
//! that stays in use for seconds is emptied: its clients are refused, and try again later.

use std::future::poll_fn;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::net::{TcpListener, TcpStream};
use tokio::task::coop;

use super::LimitReached;

/// Connections that the kernel queues until they are accepted.
pub(super) const BACKLOG: u32 = 4096;
/// New connections that an overloaded node accepts in the time for which its publishes wait. A
/// fixed rate would take more than a slow machine has left, so its connected clients would fall
/// further and further behind.
const ACCEPTS_PER_WAIT: u32 = 25;
/// Longest pause after a new connection: a consumer or an operator must get in, too.
const ACCEPT_DELAY_MAX: Duration = Duration::from_millis(100);
/// Longest wait in the queue of an overloaded node. Clients give up after 10 s or more, and the
/// backlog of a failover is gone sooner.
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The queue of one listener in the kernel, as far as its accepts show it.
#[derive(Debug, Default)]
pub(super) struct AcceptQueue {
    /// No waiting connection is older. `None` if the queue was empty at the last look.
    in_use_since: Option<Instant>,
    /// The next connections that are refused, unless the queue is empty before.
    to_refuse: u32,
}

impl AcceptQueue {
    /// Waits for the next connection.
    pub(super) async fn accept(
        &mut self,
        listener: &TcpListener,
    ) -> io::Result<(TcpStream, SocketAddr)> {
        poll_fn(|context| {
            let accepted = listener.poll_accept(context);
            // A task that has used its budget is told to wait even if the queue has connections.
            if accepted.is_pending() && coop::has_budget_remaining() {
                *self = AcceptQueue::default();
            }
            accepted
        })
        .await
    }

    /// Decides about the connection that was accepted at `now`.
    pub(super) fn admit(&mut self, is_overloaded: bool, now: Instant) -> Result<(), LimitReached> {
        let since = *self.in_use_since.get_or_insert(now);
        if is_overloaded && now - since >= WAIT_TIMEOUT {
            (self.in_use_since, self.to_refuse) = (Some(now), BACKLOG);
        }
        if self.to_refuse == 0 {
            return Ok(());
        }
        self.to_refuse -= 1;
        Err(LimitReached::Overload)
    }
}

/// Lets the clients that are connected go first. Further sockets wait in the kernel, where they
/// cost nothing. `publish_wait` is the wait of the publishes on an overloaded node.
pub(super) async fn give_way(publish_wait: Option<Duration>) {
    match publish_wait {
        Some(wait) => tokio::time::sleep(accept_delay(wait)).await,
        None => tokio::task::yield_now().await,
    }
}

fn accept_delay(publish_wait: Duration) -> Duration {
    ACCEPT_DELAY_MAX.min(publish_wait / ACCEPTS_PER_WAIT)
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn only_an_overloaded_node_refuses_and_at_most_a_whole_queue() {
        let (mut queue, start) = (AcceptQueue::default(), Instant::now());
        assert_eq!(queue.admit(true, start), Ok(()));
        assert_eq!(queue.admit(true, start + WAIT_TIMEOUT / 2), Ok(()));
        let late = start + WAIT_TIMEOUT;
        assert_eq!(queue.admit(false, late), Ok(()));
        let refused = (0..2 * BACKLOG).take_while(|_| queue.admit(true, late).is_err());
        assert_eq!(refused.count(), BACKLOG as usize);
    }

    #[test]
    fn the_longer_publishes_wait_the_fewer_connections_are_accepted() {
        let delay_ms = |wait_ms| accept_delay(Duration::from_millis(wait_ms)).as_millis();
        assert_eq!([250, 1000, 60_000].map(delay_ms), [10, 40, 100]);
    }

    #[tokio::test]
    async fn all_clients_that_have_piled_up_are_refused_and_the_next_one_is_served() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let connect = || std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (mut queue, start) = (AcceptQueue::default(), Instant::now());
        let _clients = [connect(), connect(), connect()];
        queue.accept(&listener).await.unwrap();
        assert_eq!(queue.admit(true, start), Ok(()));
        let late = start + WAIT_TIMEOUT;
        for _ in 0..2 {
            while coop::has_budget_remaining() {
                coop::consume_budget().await;
            }
            queue.accept(&listener).await.unwrap();
            assert_eq!(queue.admit(true, late), Err(LimitReached::Overload));
        }
        assert!(queue.accept(&listener).now_or_never().is_none());
        let _next = connect();
        queue.accept(&listener).await.unwrap();
        assert_eq!(queue.admit(true, late + WAIT_TIMEOUT), Ok(()));
    }
}
