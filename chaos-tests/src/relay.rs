//! A TCP relay that can be cut. While it is cut, bytes in transit wait in both directions, new
//! connections get no answer, and neither end is notified, as with dropped packets.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// Bytes read at once, which is also the most that one direction holds while the relay is cut.
const CHUNK: usize = 64 << 10;

/// The relay. Its connections are closed when it is dropped.
pub struct Relay {
    /// Address for clients.
    pub address: SocketAddr,
    open: watch::Sender<bool>,
    passed: Arc<AtomicU64>,
    run: JoinHandle<()>,
}

impl Relay {
    /// Listens on a free loopback port, and forwards connections to `to`.
    ///
    /// # Errors
    /// Returns the operating system's error.
    pub async fn start(to: SocketAddr) -> io::Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let (open, watched) = watch::channel(true);
        let passed = Arc::new(AtomicU64::new(0));
        let run = tokio::spawn(serve(listener, to, watched, Arc::clone(&passed)));
        Ok(Relay {
            address,
            open,
            passed,
            run,
        })
    }

    /// Stops all traffic, or resumes it.
    pub fn cut(&self, cut: bool) {
        self.open.send_replace(!cut);
    }

    /// Bytes forwarded so far, in both directions.
    #[must_use]
    pub fn passed(&self) -> u64 {
        self.passed.load(Ordering::Relaxed)
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.run.abort();
    }
}

async fn serve(
    listener: TcpListener,
    to: SocketAddr,
    mut open: watch::Receiver<bool>,
    passed: Arc<AtomicU64>,
) {
    // `wait_for` fails when the relay was dropped; its connections end then.
    while open.wait_for(|open| *open).await.is_ok() {
        let Ok((client, _)) = listener.accept().await else {
            continue;
        };
        let (open, passed) = (open.clone(), Arc::clone(&passed));
        tokio::spawn(async move {
            // If the server is unreachable, the client's connection is closed.
            let _ended = link(client, to, open, &passed).await;
        });
    }
}

async fn link(
    client: TcpStream,
    to: SocketAddr,
    mut open: watch::Receiver<bool>,
    passed: &AtomicU64,
) -> io::Result<()> {
    let closed = |_| io::Error::from(io::ErrorKind::NotConnected);
    open.wait_for(|open| *open).await.map_err(closed)?;
    let server = TcpStream::connect(to).await?;
    for end in [&client, &server] {
        end.set_nodelay(true)?;
    }
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    // Neither PostgreSQL nor Kafka closes one direction alone.
    tokio::select! {
        ended = pump(from_client, to_server, open.clone(), passed) => ended,
        ended = pump(from_server, to_client, open.clone(), passed) => ended,
    }
}

async fn pump(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut open: watch::Receiver<bool>,
    passed: &AtomicU64,
) -> io::Result<()> {
    let closed = |_| io::Error::from(io::ErrorKind::NotConnected);
    let mut chunk = vec![0; CHUNK];
    loop {
        let read = from.read(&mut chunk).await?;
        if read == 0 {
            // The end of a stream, too, is forwarded only while the relay is open.
            open.wait_for(|open| *open).await.map_err(closed)?;
            return to.shutdown().await;
        }
        let mut rest = &chunk[..read];
        while !rest.is_empty() {
            to.writable().await?;
            // A cut waits for this lock, so no write is under way when the cut has returned.
            let _stays_open = open.wait_for(|open| *open).await.map_err(closed)?;
            let written = match to.try_write(rest) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
                written => written?,
            };
            passed.fetch_add(written as u64, Ordering::Relaxed);
            rest = &rest[written..];
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const QUIET: Duration = Duration::from_millis(300);

    #[tokio::test]
    async fn a_cut_relay_holds_back_all_data_and_forwards_it_when_the_cut_ends() {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let relay = Relay::start(server.local_addr().expect("an address"));
        let relay = relay.await.expect("a relay");
        let mut client = TcpStream::connect(relay.address).await.expect("a link");
        let (mut server_side, _) = server.accept().await.expect("a link");
        let mut four = [0; 4];
        client.write_all(b"ping").await.expect("a link");
        server_side.read_exact(&mut four).await.expect("a link");
        assert_eq!((&four, relay.passed()), (b"ping", 4));

        relay.cut(true);
        client.write_all(b"lost").await.expect("room");
        server_side.write_all(b"gone").await.expect("room");
        let mut new = TcpStream::connect(relay.address).await.expect("a queue");
        new.write_all(b"late").await.expect("room");
        let read = tokio::time::timeout(QUIET, server_side.read(&mut four)).await;
        assert!(read.is_err(), "{read:?}");
        let accepted = tokio::time::timeout(QUIET, server.accept()).await;
        assert!(accepted.is_err(), "{accepted:?}");

        relay.cut(false);
        server_side.read_exact(&mut four).await.expect("a link");
        assert_eq!(&four, b"lost");
        client.read_exact(&mut four).await.expect("a link");
        assert_eq!(&four, b"gone");
        let (mut second, _) = server.accept().await.expect("a link");
        second.read_exact(&mut four).await.expect("a link");
        assert_eq!(&four, b"late");
    }

    #[tokio::test]
    async fn a_cut_also_stops_a_write_that_waits_for_a_slow_reader() {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let relay = Relay::start(server.local_addr().expect("an address"));
        let relay = relay.await.expect("a relay");
        let mut client = TcpStream::connect(relay.address).await.expect("a link");
        let (mut server_side, _) = server.accept().await.expect("a link");
        let mut chunk = vec![0; CHUNK];
        while let Ok(written) = tokio::time::timeout(QUIET, client.write(&chunk)).await {
            written.expect("a link");
        }

        relay.cut(true);
        let (before, mut received) = (relay.passed(), 0);
        while let Ok(read) = tokio::time::timeout(QUIET, server_side.read(&mut chunk)).await {
            received += read.expect("a link") as u64;
        }
        assert_eq!(relay.passed(), before);
        assert!((1..=before).contains(&received), "{received} of {before}");
    }

    #[tokio::test]
    async fn an_unavailable_server_and_a_stopped_relay_close_the_connection() {
        let server = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let to = server.local_addr().expect("an address");
        let relay = Relay::start(to).await.expect("a relay");
        let mut client = TcpStream::connect(relay.address).await.expect("a link");
        let (server_side, _) = server.accept().await.expect("a link");
        drop((server_side, server));
        for mut client in [
            client,
            TcpStream::connect(relay.address).await.expect("a queue"),
        ] {
            let read = client.read(&mut [0; 4]).await;
            assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
        }
        client = TcpStream::connect(relay.address).await.expect("a queue");
        drop(relay);
        let read = client.read(&mut [0; 4]).await;
        assert!(matches!(read, Ok(0) | Err(_)), "{read:?}");
    }
}
