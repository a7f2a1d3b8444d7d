//! One connection with its requests: HTTP/1.1 or HTTP/2, as the client begins.

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::http::{HeaderValue, Request, Response, Version, header};
use hyper::body::Incoming;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::service::TowerToHyperService;
use meridian_auth::peer::ClientOrigin;
use socket2::SockRef;
use tokio::sync::watch;

use super::Ingest;
use super::deadline::{Activity, Bounded};
use super::login::IngestPeer;
use super::routes::protocol;
use crate::connection::ClientStream;
use crate::http::{HEAD_BYTES_MAX, SHUTDOWN_TIMEOUT, UNREAD_TIMEOUT};

/// Simultaneous requests on one HTTP/2 connection.
const STREAMS_MAX: u32 = 100;
/// Bytes of one request's body that may be on their way, and of all on one HTTP/2 connection.
const STREAM_WINDOW_BYTES: u32 = 64 << 10;
const CONNECTION_WINDOW_BYTES: u32 = 1 << 20;

/// The settings of both versions of HTTP.
pub(super) fn builder() -> auto::Builder<TokioExecutor> {
    let mut http = auto::Builder::new(TokioExecutor::new());
    // `Bounded` has the time limits between requests. Simple devices close their half of the
    // connection behind a request, which must not cancel the publication.
    http.http1()
        .half_close(true)
        .timer(TokioTimer::new())
        .header_read_timeout(None::<Duration>)
        .max_buf_size(HEAD_BYTES_MAX as usize);
    http.http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEAD_BYTES_MAX)
        .max_concurrent_streams(STREAMS_MAX)
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES);
    http
}

/// Serves the requests of one connection. When `stop` changes, it answers the running ones and
/// ends.
pub(crate) async fn serve(
    stream: Box<dyn ClientStream>,
    peer: ClientOrigin,
    ingest: Arc<Ingest>,
    mut stop: watch::Receiver<bool>,
) {
    let address = peer.address;
    if let Some(socket) = stream.outlet()
        && let Err(error) = SockRef::from(&socket).set_tcp_user_timeout(Some(UNREAD_TIMEOUT))
    {
        tracing::debug!(%address, %error, "Could not set TCP_USER_TIMEOUT");
    }
    let activity = Activity::new(ingest.deadlines, peer.since);
    let client = Arc::new(IngestPeer::new(peer, stream.certificates().to_vec()));
    let io = TokioIo::new(Bounded::new(stream, Arc::clone(&activity)));
    let router = TowerToHyperService::new(ingest.router.clone());
    let service = service_fn(move |mut request: Request<Incoming>| {
        let running = activity.begin(request.version());
        let protocol = protocol(request.uri().path());
        let ends = may_hide_another(&request);
        request.extensions_mut().insert(Arc::clone(&client));
        let answered = router.call(request);
        async move {
            let mut answer: Response<Body> = answered.await?;
            let status = answer.status().as_str().to_owned();
            metrics::counter!("meridian_http_ingest_requests_total", "protocol" => protocol, "status" => status)
                .increment(1);
            if ends {
                let close = HeaderValue::from_static("close");
                answer.headers_mut().insert(header::CONNECTION, close);
            }
            drop(running);
            Ok::<_, Infallible>(answer)
        }
    });
    let mut connection = pin!(ingest.http.serve_connection(io, service));
    let ended = tokio::select! {
        ended = connection.as_mut() => ended,
        _ = stop.changed() => {
            connection.as_mut().graceful_shutdown();
            let ended = tokio::time::timeout(SHUTDOWN_TIMEOUT, connection.as_mut()).await;
            // The client sends the requests without an answer again.
            ended.unwrap_or(Ok(()))
        }
    };
    if let Err(error) = ended {
        tracing::debug!(%address, %error, "An HTTP connection failed");
    }
}

/// Whether a proxy in front of the broker could take the end of this request for the next one. The
/// request may also have a Content-Length header, which the proxy uses (RFC 9112 §6.1).
fn may_hide_another(request: &Request<Incoming>) -> bool {
    request.version() < Version::HTTP_2 && request.headers().contains_key(header::TRANSFER_ENCODING)
}
