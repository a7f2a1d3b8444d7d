//! Moves the socket of a device to the [tick poller](meridian_core::tick_poller), and its task
//! to the threads of the devices, and both back.

use std::io;
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::time::Instant;

use meridian_core::shards::Ticks;
use meridian_core::tick_poller::TickPoller;
use tokio::net::TcpStream;
use tokio::runtime::Handle;

use super::stream::ClientStream;
use crate::frequency::PublishFrequency;

/// Whether a connection is read only shortly before batch ticks.
#[derive(Default)]
pub(super) struct TickReads {
    /// Counts all reads: a device that acknowledges many messages must not wait either.
    frequency: PublishFrequency,
    pub(super) are_on: bool,
    /// The runtime that the task has left for the threads of the devices.
    former_threads: Option<Handle>,
}

impl TickReads {
    /// Records a read from a client that publishes positions, and seldom.
    pub(super) fn read(
        &mut self,
        stream: &mut impl ClientStream,
        (poller, ticks, device_threads): (&TickPoller, &Arc<Ticks>, Option<&Handle>),
        now: Instant,
    ) {
        if !self.frequency.published(now) || !ticks.are_on() {
            self.end(stream);
        } else if !self.are_on
            && let Some(socket) = stream.tcp_mut()
            && let Some(runtime) = poller.runtime(ticks, device_threads)
        {
            self.are_on = try_register(socket, runtime);
        }
    }

    /// Lets the connection notice data, and room to write, at once again.
    pub(super) fn end(&mut self, stream: &mut impl ClientStream) {
        if self.are_on
            && let Some(socket) = stream.tcp_mut()
        {
            let threads = self.former_threads.clone();
            self.are_on = !try_register(socket, &threads.unwrap_or_else(Handle::current));
        }
    }

    /// The runtime in which the connection should go on, if that is another one.
    pub(super) fn take_move(&mut self, device_threads: Option<&Handle>) -> Option<Handle> {
        if !self.are_on {
            return self.former_threads.take();
        }
        let threads = device_threads.filter(|_| self.former_threads.is_none())?;
        self.former_threads = Some(Handle::current());
        Some(threads.clone())
    }
}

/// Returns false if the socket stays where it is, for example because no descriptor is free.
fn try_register(socket: &mut TcpStream, runtime: &Handle) -> bool {
    let _entered = runtime.enter();
    let copy = socket.as_fd().try_clone_to_owned();
    let registered = copy.and_then(|copy| TcpStream::from_std(copy.into()));
    let note = |error: &io::Error| tracing::debug!(%error, "Could not move a socket");
    registered
        .inspect_err(note)
        .map(|moved| *socket = moved)
        .is_ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    /// The ticks of a node whose devices have sent for two seconds. These lie in the future, so
    /// that the ticks do not end on a slow machine.
    fn busy_ticks() -> Arc<Ticks> {
        let (ticks, begun) = (Arc::new(Ticks::of_cluster()), Instant::now());
        (0..2000).for_each(|ms| ticks.count_publish(begun + Duration::from_millis(ms)));
        ticks
    }

    async fn sockets() -> (TcpStream, TcpStream) {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let client = TcpStream::connect(listener.local_addr().unwrap()).await;
        (client.unwrap(), listener.accept().await.unwrap().0)
    }

    #[tokio::test]
    async fn a_socket_keeps_its_data_and_its_end_while_it_moves() {
        let (mut device, mut socket) = sockets().await;
        let (poller, mut reads) = (TickPoller::default(), TickReads::default());
        device.write_u8(1).await.unwrap();
        reads.read(&mut socket, (&poller, &busy_ticks(), None), Instant::now());
        assert!(reads.are_on);
        assert_eq!(socket.read_u8().await.unwrap(), 1);
        socket.write_u8(2).await.unwrap();
        assert_eq!(device.read_u8().await.unwrap(), 2);

        device.write_u8(3).await.unwrap();
        drop(device);
        reads.end(&mut socket);
        drop(poller);
        let mut rest = Vec::new();
        socket.read_to_end(&mut rest).await.unwrap();
        assert_eq!(rest, [3]);
    }

    #[tokio::test]
    async fn the_task_moves_once_in_each_direction_and_its_socket_returns_with_it() {
        let (mut device, mut socket) = sockets().await;
        let (poller, mut reads) = (TickPoller::default(), TickReads::default());
        // This runtime could not take a socket.
        let devices = tokio::runtime::Builder::new_current_thread().build();
        let devices = devices.unwrap();
        let next = |reads: &mut TickReads| Some(reads.take_move(Some(devices.handle()))?.id());
        assert_eq!(next(&mut reads), None);
        reads.read(&mut socket, (&poller, &busy_ticks(), None), Instant::now());
        assert!(reads.take_move(None).is_none());
        assert_eq!(next(&mut reads), Some(devices.handle().id()));
        let moved = devices.enter();
        assert_eq!(next(&mut reads), None);
        reads.end(&mut socket);
        drop(moved);
        assert_eq!(next(&mut reads), Some(Handle::current().id()));
        assert_eq!(next(&mut reads), None);
        devices.shutdown_background();
        device.write_u8(1).await.unwrap();
        assert_eq!(socket.read_u8().await.unwrap(), 1);
    }

    #[tokio::test]
    async fn a_device_waits_only_while_it_sends_seldom_and_the_node_ticks() {
        let (_device, mut socket) = sockets().await;
        let (poller, mut reads) = (TickPoller::default(), TickReads::default());
        let (busy, idle, now) = (busy_ticks(), Arc::new(Ticks::of_cluster()), Instant::now());
        let mut waits = |ticks: &Arc<Ticks>, after_s| {
            reads.read(
                &mut socket,
                (&poller, ticks, None),
                now + Duration::from_secs(after_s),
            );
            reads.are_on
        };
        let burst = Vec::from_iter((0..20).map(|_| waits(&busy, 0)));
        assert_eq!(burst, [&[true; 16][..], &[false; 4]].concat());
        assert!(waits(&busy, 10));
        assert!(!waits(&idle, 20));
    }
}
