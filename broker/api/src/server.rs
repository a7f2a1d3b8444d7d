//! The HTTP/1.1 server, with or without TLS. It closes connections whose requests are incomplete
//! for too long, and limits the number of connections. A request may turn its connection into a
//! WebSocket.
//!
//! It runs before the node does: a node may wait long for its cluster, and a monitoring system must
//! see that the process is alive.

use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use meridian_auth::tls::{ListenerTls, RecordSocket};
use meridian_base::descriptors;
use meridian_base::log_pace::LogPace;
use meridian_base::runtime;
use meridian_base::startup::Startup;
use meridian_gateways::http::{HEAD_BYTES_MAX, SHUTDOWN_TIMEOUT, UNREAD_TIMEOUT};
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Semaphore, watch};
use tokio::task::JoinHandle;
use tokio_rustls::server::TlsStream;

use crate::access::client::ApiPeer;

/// Silence after which the kernel probes the client. An answer that lasts, such as a trace, may
/// have nothing to send for long, and a vanished client must not keep its place meanwhile.
const PROBE_DELAY: Duration = Duration::from_secs(15);
/// Interval between two probes without an answer. The connection ends after [`UNREAD_TIMEOUT`].
const PROBE_INTERVAL: Duration = Duration::from_secs(5);
/// How long a request's head may take, including the wait for it on an idle connection.
const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a TLS handshake may take.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Failed TLS handshakes that are logged each second, at most.
const HANDSHAKES_LOGGED_PER_S: u32 = 1;
/// Simultaneous connections; further ones wait in the kernel's queue.
const CONNECTIONS_MAX: u32 = 512;
/// Pause after an error of `accept`, such as no free descriptor.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The HTTP API on its socket.
pub struct HttpServer {
    /// Address of the listener; if port 0 was configured, with the port that the system chose.
    pub address: SocketAddr,
    task: JoinHandle<()>,
    router: watch::Sender<Router>,
    stop: watch::Sender<bool>,
}

impl HttpServer {
    /// Binds `address`, and reports on it that the node is starting. With `tls`, the server speaks
    /// HTTPS only.
    ///
    /// # Errors
    /// The system's, if the address cannot be bound.
    pub async fn start(
        address: SocketAddr,
        tls: Option<Arc<ListenerTls>>,
        startup: Arc<Startup>,
    ) -> io::Result<HttpServer> {
        let listener = TcpListener::bind(address).await?;
        let address = listener.local_addr()?;
        let (stop, stopped) = watch::channel(false);
        let (router, served) = watch::channel(crate::starting(startup));
        let task = tokio::spawn(accept(listener, tls, served, stopped));
        Ok(HttpServer {
            address,
            task,
            router,
            stop,
        })
    }

    /// Serves `router` from now on.
    pub fn serve(&self, router: Router) {
        self.router.send_modify(|served| *served = router);
    }

    /// Accepts no further connections, and lets pending requests finish, within 5 s.
    pub async fn stop(self) {
        self.stop.send_replace(true);
        if let Err(error) = self.task.await {
            tracing::error!(%error, "The HTTP API failed");
        }
    }
}

async fn accept(
    listener: TcpListener,
    tls: Option<Arc<ListenerTls>>,
    router: watch::Receiver<Router>,
    mut stop: watch::Receiver<bool>,
) {
    // A process that may open few files has few connections to spare.
    let spared = u32::try_from(descriptors::files_max() / 8).unwrap_or(u32::MAX);
    let slots_max = CONNECTIONS_MAX.min(spared);
    let slots = Arc::new(Semaphore::new(slots_max as usize));
    let failed_handshakes = Arc::new(LogPace::new(HANDSHAKES_LOGGED_PER_S));
    let mut is_failing = false;
    loop {
        let next = async {
            let slot = Arc::clone(&slots).acquire_owned().await;
            (slot, listener.accept().await)
        };
        let (slot, accepted) = tokio::select! {
            next = next => next,
            _ = stop.wait_for(|stop| *stop) => break,
        };
        let (stream, address) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                if !std::mem::replace(&mut is_failing, true) {
                    tracing::warn!(%error, "Could not accept an HTTP connection");
                }
                runtime::sleep(ACCEPT_RETRY_DELAY).await;
                continue;
            }
        };
        is_failing = false;
        if let Err(error) = limit_silence(&stream) {
            tracing::debug!(%error, "Could not set the time limits of an HTTP connection");
        }
        let (router, tls, mut stop) = (router.borrow().clone(), tls.clone(), stop.clone());
        let failed_handshakes = Arc::clone(&failed_handshakes);
        tokio::spawn(async move {
            let _slot = slot;
            let Some(tls) = tls else {
                return serve(stream, ApiPeer::plain(address), router, stop).await;
            };
            let secured = tokio::select! {
                secured = runtime::timeout(HANDSHAKE_TIMEOUT, secure(stream, address, &tls)) => secured,
                _ = stop.changed() => return,
            };
            match secured {
                Ok(Ok((stream, client))) => serve(stream, client, router, stop).await,
                Ok(Err(error)) => log_failed_handshake(&failed_handshakes, address, &error),
                Err(_) => {
                    let error = io::ErrorKind::TimedOut.into();
                    log_failed_handshake(&failed_handshakes, address, &error);
                }
            }
        });
    }
    drop(listener);
    // Each connection returns its slot when it ends.
    let ended = runtime::timeout(SHUTDOWN_TIMEOUT, slots.acquire_many(slots_max));
    if ended.await.is_err() {
        tracing::warn!("Aborted running HTTP requests: the node stops");
    }
}

/// Logs a failed TLS handshake, unless others were logged a moment ago.
fn log_failed_handshake(pace: &LogPace, address: SocketAddr, error: &io::Error) {
    // Browsers open connections that they may not need, and close them.
    if error.kind() == io::ErrorKind::UnexpectedEof {
        tracing::debug!(%address, "A client of the HTTP API has closed its connection before TLS");
    } else if let Some(left_out) = pace.take() {
        tracing::warn!(%address, %error, left_out, "A TLS handshake of the HTTP API failed");
    }
}

/// Lets the kernel end the connection if the client vanishes, or takes nothing of an answer.
fn limit_silence(stream: &TcpStream) -> io::Result<()> {
    let socket = SockRef::from(stream);
    socket.set_tcp_user_timeout(Some(UNREAD_TIMEOUT))?;
    let probes = TcpKeepalive::new()
        .with_time(PROBE_DELAY)
        .with_interval(PROBE_INTERVAL);
    socket.set_tcp_keepalive(&probes)
}

/// Does the TLS handshake.
async fn secure(
    stream: TcpStream,
    address: SocketAddr,
    tls: &Arc<ListenerTls>,
) -> io::Result<(TlsStream<RecordSocket>, ApiPeer)> {
    let (stream, generation) = tls.accept(stream).await?;
    let client = ApiPeer::secured(address, &stream, tls, generation);
    Ok((stream, client))
}

/// Serves the requests of one connection.
async fn serve<S>(stream: S, client: ApiPeer, router: Router, mut stop: watch::Receiver<bool>)
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let client = Arc::new(client);
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(Arc::clone(&client));
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_TIMEOUT)
        .max_buf_size(HEAD_BYTES_MAX as usize)
        .serve_connection(TokioIo::new(stream), service)
        .with_upgrades();
    let mut connection = pin!(connection);
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        _ = stop.changed() => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "An HTTP connection failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_client_that_vanishes_is_noticed_though_nothing_is_sent() {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let address = listener.local_addr().expect("an address");
        let _client = TcpStream::connect(address).await.expect("connects");
        let (stream, _) = listener.accept().await.expect("accepts");
        limit_silence(&stream).expect("the options are set");
        let socket = SockRef::from(&stream);
        assert!(socket.keepalive().expect("an option"));
        let first = socket.tcp_keepalive_time().expect("an option");
        let interval = socket.tcp_keepalive_interval().expect("an option");
        let limit = socket.tcp_user_timeout().expect("an option");
        assert_eq!(limit, Some(Duration::from_secs(30)));
        // One lost probe does not end the connection.
        assert!(
            first + 2 * interval < UNREAD_TIMEOUT,
            "{first:?}, {interval:?}"
        );
    }
}
