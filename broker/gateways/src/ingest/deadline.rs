//! Ends connections that are idle for too long, or whose next request is too slow to begin.
//!
//! `socket ─► **deadline** ─► HTTP`. The limits are those of an MQTT client: the time for a
//! CONNECT, and its keep alive. A request that has begun has time limits of its own.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::{Duration, Instant};

use axum::http::Version;
use meridian_base::runtime::{self, Timer};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Time limits between requests.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadlines {
    /// From the first byte of a request to the end of its head.
    pub(super) head: Duration,
    /// From the answer to one request to the next request.
    pub(super) idle: Duration,
}

/// The activity of the client of one connection.
#[derive(Debug)]
pub(super) struct Activity {
    deadlines: Deadlines,
    state: Mutex<DeadlineState>,
}

#[derive(Debug)]
struct DeadlineState {
    /// Requests that are not answered yet.
    running: usize,
    /// When the connection began, or the last request was answered.
    idle_since: Instant,
    /// When the first byte of the next request came.
    head_since: Option<Instant>,
    /// An HTTP/2 client may send frames that begin no request.
    is_http2: bool,
}

impl Activity {
    pub(super) fn new(deadlines: Deadlines, now: Instant) -> Arc<Self> {
        Arc::new(Activity {
            deadlines,
            state: Mutex::new(DeadlineState {
                running: 0,
                idle_since: now,
                head_since: None,
                is_http2: false,
            }),
        })
    }

    /// A request has begun. It runs until the result is dropped.
    pub(super) fn begin(self: &Arc<Self>, version: Version) -> Running {
        let mut state = self.state.lock();
        state.running += 1;
        state.head_since = None;
        state.is_http2 = version == Version::HTTP_2;
        Running(Arc::clone(self))
    }

    fn received(&self, now: Instant) {
        let mut state = self.state.lock();
        if state.running == 0 && !state.is_http2 {
            state.head_since.get_or_insert(now);
        }
    }

    /// When the connection ends if nothing comes until then. While requests run, this is the time
    /// of the next look.
    fn deadline(&self, now: Instant) -> Instant {
        let state = self.state.lock();
        match state.head_since {
            _ if state.running > 0 => now + self.deadlines.idle,
            Some(since) => since + self.deadlines.head,
            None => state.idle_since + self.deadlines.idle,
        }
    }
}

/// A request that is not answered yet.
#[derive(Debug)]
pub(super) struct Running(Arc<Activity>);

impl Drop for Running {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.running -= 1;
        state.idle_since = runtime::now();
    }
}

/// A stream that ends at the deadline.
pub(super) struct Bounded<S> {
    stream: S,
    activity: Arc<Activity>,
    timer: Timer,
}

impl<S> Bounded<S> {
    pub(super) fn new(stream: S, activity: Arc<Activity>) -> Self {
        let timer = Timer::new(activity.deadline(runtime::now()));
        Bounded {
            stream,
            activity,
            timer,
        }
    }

    /// Ready at the deadline.
    fn poll_deadline(&mut self, context: &mut Context<'_>) -> Poll<()> {
        loop {
            let now = runtime::now();
            let deadline = self.activity.deadline(now);
            if deadline <= now {
                return Poll::Ready(());
            }
            // An extra check costs less than moving the timer with each request.
            if self.timer.is_elapsed() || self.timer.deadline() > deadline {
                self.timer.reset(deadline);
            }
            ready!(self.timer.poll(context));
        }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for Bounded<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        let before = buffer.filled().len();
        let read = Pin::new(&mut this.stream).poll_read(context, buffer);
        if read.is_pending() {
            // The end of the stream, as if the client had closed it.
            return this.poll_deadline(context).map(Ok);
        }
        if buffer.filled().len() > before {
            this.activity.received(runtime::now());
        }
        read
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Bounded<S> {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;

    const LONG: Duration = Duration::from_secs(3600);
    const SHORT: Duration = Duration::from_millis(50);
    /// Far longer than a busy machine delays a timer.
    const WAIT: Duration = Duration::from_secs(30);

    fn connection(head: Duration, idle: Duration) -> (DuplexStream, Bounded<DuplexStream>) {
        let (client, server) = duplex(64);
        let activity = Activity::new(Deadlines { head, idle }, runtime::now());
        (client, Bounded::new(server, activity))
    }

    #[tokio::test]
    async fn an_idle_connection_ends_and_one_with_a_running_request_does_not() {
        let (_client, mut server) = connection(LONG, SHORT);
        let running = server.activity.begin(Version::HTTP_11);
        let read = timeout(4 * SHORT, server.read_u8()).await;
        assert!(read.is_err(), "the request takes longer");
        drop(running);
        let read = timeout(WAIT, server.read_u8()).await.expect("it ends");
        assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof);
    }

    #[tokio::test]
    async fn a_head_that_does_not_end_is_given_up_though_bytes_come() {
        let (mut client, mut server) = connection(SHORT, LONG);
        let trickle = async {
            while client.write_all(b"x").await.is_ok() {
                tokio::time::sleep(SHORT / 10).await;
            }
        };
        let read = async { while server.read_u8().await.is_ok() {} };
        tokio::select! {
            () = trickle => panic!("the reader is alive"),
            read = timeout(WAIT, read) => read.expect("it ends"),
        }
    }

    #[tokio::test]
    async fn frames_between_the_requests_of_http_2_begin_no_head() {
        let (mut client, mut server) = connection(SHORT, LONG);
        drop(server.activity.begin(Version::HTTP_2));
        client.write_all(b"p").await.unwrap();
        assert_eq!(server.read_u8().await.unwrap(), b'p');
        assert!(timeout(4 * SHORT, server.read_u8()).await.is_err());
    }
}
