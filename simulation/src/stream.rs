//! A client's connection. Bytes arrive in order and late, or are lost with the connection.

use std::collections::VecDeque;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};

use bytes::{Buf as _, Bytes};
use fastrand::Rng;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::sim::{CLIENTS, MS, Nanos, SECOND, Sim};

/// Received bytes of one side.
#[derive(Default)]
struct Pipe {
    arrived: VecDeque<Bytes>,
    is_closed: bool,
    waker: Option<Waker>,
    last_arrival: Nanos,
}

/// Both directions of one connection.
pub struct Wire {
    sim: Arc<Sim>,
    rng: Mutex<Rng>,
    /// By reading side: 0 is the client, 1 is the node.
    pipes: [Mutex<Pipe>; 2],
    /// The owner of each side.
    nodes: [u64; 2],
    is_cut: AtomicBool,
}

/// One side of a connection.
pub struct Stream {
    wire: Arc<Wire>,
    side: usize,
}

impl Wire {
    /// Creates a connection of a client to `node`. Returns the client's side, the node's side, and
    /// the connection.
    #[must_use]
    pub fn new(sim: &Arc<Sim>, node: u64, rng: Rng) -> (Stream, Stream, Arc<Wire>) {
        let wire = Arc::new(Wire {
            sim: Arc::clone(sim),
            rng: Mutex::new(rng),
            pipes: Default::default(),
            nodes: [CLIENTS, node],
            is_cut: AtomicBool::new(false),
        });
        let side = |side| Stream {
            wire: Arc::clone(&wire),
            side,
        };
        (side(0), side(1), Arc::clone(&wire))
    }

    /// Cuts the connection. Bytes on their way are lost, and each side notices the end after a
    /// while.
    pub fn cut(self: &Arc<Self>) {
        if self.is_cut.swap(true, Ordering::Relaxed) {
            return;
        }
        for side in [0, 1] {
            let after = self.rng.lock().u64(MS..2 * SECOND);
            let wire = Arc::clone(self);
            self.sim.after(after, move |sim| {
                sim.on_node(wire.nodes[side], move |_| wire.close(side));
            });
        }
    }

    /// Ends the connection after the crash of the node: the client gets a reset.
    pub fn reset(self: &Arc<Self>) {
        self.is_cut.store(true, Ordering::Relaxed);
        let after = self.rng.lock().u64(MS / 5..300 * MS);
        let wire = Arc::clone(self);
        self.sim.after(after, move |_| wire.close(0));
    }

    fn close(&self, side: usize) {
        let waker = {
            let mut pipe = self.pipes[side].lock();
            pipe.is_closed = true;
            pipe.waker.take()
        };
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    /// Sends bytes, or `None` to close the connection.
    fn send(self: &Arc<Self>, to: usize, bytes: Option<Bytes>) {
        if self.is_cut.load(Ordering::Relaxed) {
            return;
        }
        let delay = self.rng.lock().u64(MS / 20..2 * MS);
        let at = {
            let mut pipe = self.pipes[to].lock();
            pipe.last_arrival = (pipe.last_arrival + 1).max(self.sim.now() + delay);
            pipe.last_arrival
        };
        let wire = Arc::clone(self);
        self.sim.at(at, move |sim| {
            if wire.is_cut.load(Ordering::Relaxed) {
                return;
            }
            sim.on_node(wire.nodes[to], move |_| match bytes {
                None => wire.close(to),
                Some(bytes) => {
                    let waker = {
                        let mut pipe = wire.pipes[to].lock();
                        pipe.arrived.push_back(bytes);
                        pipe.waker.take()
                    };
                    if let Some(waker) = waker {
                        waker.wake();
                    }
                }
            });
        });
    }
}

impl Stream {
    /// Cuts the connection.
    pub fn cut(&self) {
        self.wire.cut();
    }
}

impl Stream {
    /// Whether the connection was cut, or the node has crashed.
    #[must_use]
    pub fn is_cut(&self) -> bool {
        self.wire.is_cut.load(Ordering::Relaxed)
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        self.wire.send(1 - self.side, None);
    }
}

impl meridian_gateways::connection::ClientStream for Stream {}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let mut pipe = self.wire.pipes[self.side].lock();
        if let Some(bytes) = pipe.arrived.front_mut() {
            let count = bytes.len().min(buffer.remaining());
            buffer.put_slice(&bytes[..count]);
            bytes.advance(count);
            if bytes.is_empty() {
                pipe.arrived.pop_front();
            }
            return Poll::Ready(Ok(()));
        }
        if pipe.is_closed {
            return Poll::Ready(Ok(()));
        }
        pipe.waker = Some(context.waker().clone());
        Poll::Pending
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.wire
            .send(1 - self.side, Some(Bytes::copy_from_slice(bytes)));
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.wire.send(1 - self.side, None);
        Poll::Ready(Ok(()))
    }
}
