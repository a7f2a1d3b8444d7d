//! MQTT in WebSocket frames [MQTT-6.0.0-1], as a byte stream, since packets and frames need not end
//! together [MQTT-6.0.0-2].
//!
//! `socket, TLS ─► **websocket** ─► connection`. The library tungstenite does the framing. This
//! crate adds the rules of MQTT.
#![forbid(unsafe_code)]

mod watched;

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf as _, Bytes};
use futures::{Sink as _, Stream as _};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::client::IntoClientRequest as _;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::http::header::{HOST, ORIGIN, SEC_WEBSOCKET_PROTOCOL};
use tokio_tungstenite::tungstenite::http::{HeaderName, HeaderValue, StatusCode};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;
use tokio_tungstenite::tungstenite::{self, Message};
use watched::WatchedStream;

/// Largest frame that is sent, bytes. Received frames may be larger only if packets may be.
const FRAME_MAX: usize = 1 << 20;

/// The subprotocols, best first. A client that offers `mqtt`, as it must, gets it [MQTT-6.0.0-4].
/// Clients of MQTT 3.1 offer only the other one.
const SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];

/// Byte stream in the binary frames of a WebSocket.
#[derive(Debug)]
pub struct WebSocketBytes<S> {
    inner: WebSocketStream<WatchedStream<S>>,
    rest: Bytes,
}

/// Web page that opened a WebSocket. Every browser names it; other clients need not.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WebOrigin {
    /// Origin of the page, `https://host:port`, or `null`.
    pub origin: String,
    /// Name under which the page called this server, `host:port`.
    pub host: String,
}

/// Does the server's side of the handshake, on any path. Also returns the web page that opened the
/// connection, if there is one. Most clients send each packet in a frame of its own, so a frame
/// with a packet of `packet_bytes_max` must fit.
///
/// # Errors
/// Errors of the stream, and any request that is not this handshake.
pub async fn accept<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    packet_bytes_max: u32,
) -> io::Result<(WebSocketBytes<S>, Option<WebOrigin>)> {
    let taken_max = FRAME_MAX.max(packet_bytes_max as usize);
    let config = WebSocketConfig::default()
        .read_buffer_size(4096)
        .write_buffer_size(0)
        .max_write_buffer_size(4 * FRAME_MAX)
        .max_message_size(Some(taken_max))
        .max_frame_size(Some(taken_max));
    let mut page = None;
    #[allow(clippy::result_large_err, reason = "the library's signature")]
    let check_request = |request: &Request, response: Response| {
        page = page_of(request);
        check(request, response)
    };
    let stream = WatchedStream::new(stream);
    let inner =
        tokio_tungstenite::accept_hdr_async_with_config(stream, check_request, Some(config)).await;
    let inner = inner.map_err(io::Error::other)?;
    let rest = Bytes::new();
    Ok((WebSocketBytes { inner, rest }, page))
}

fn page_of(request: &Request) -> Option<WebOrigin> {
    let header = |name: HeaderName| {
        let value = request.headers().get(name)?;
        Some(String::from_utf8_lossy(value.as_bytes()).into_owned())
    };
    Some(WebOrigin {
        origin: header(ORIGIN)?,
        host: header(HOST).unwrap_or_default(),
    })
}

/// Does the client's side of the handshake with the broker at `place`, `host:port`.
///
/// # Errors
/// Errors of the stream, and a refusal by the broker.
pub async fn connect<S: AsyncRead + AsyncWrite + Unpin>(
    stream: S,
    place: &str,
) -> io::Result<WebSocketBytes<S>> {
    let mut request = format!("ws://{place}/mqtt")
        .into_client_request()
        .map_err(io::Error::other)?;
    request
        .headers_mut()
        .insert(SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static("mqtt"));
    let (inner, _response) = tokio_tungstenite::client_async(request, WatchedStream::new(stream))
        .await
        .map_err(io::Error::other)?;
    Ok(WebSocketBytes {
        inner,
        rest: Bytes::new(),
    })
}

/// Selects the subprotocol. The path does not matter: clients use `/`, `/ws`, `/mqtt` and others,
/// and other brokers serve them all.
#[allow(clippy::result_large_err, reason = "the library's signature")]
fn check(request: &Request, mut response: Response) -> Result<Response, ErrorResponse> {
    let offered = request.headers().get_all(SEC_WEBSOCKET_PROTOCOL);
    let offered = offered.iter().filter_map(|value| value.to_str().ok());
    let offered: Vec<&str> = offered.flat_map(|value| value.split(',')).collect();
    let is_offered = |protocol: &&str| offered.iter().any(|offered| offered.trim() == *protocol);
    let Some(chosen) = SUBPROTOCOLS.into_iter().find(is_offered) else {
        let mut refusal = ErrorResponse::new(Some(
            "the client must request the subprotocol mqtt".to_owned(),
        ));
        *refusal.status_mut() = StatusCode::BAD_REQUEST;
        return Err(refusal);
    };
    let chosen = HeaderValue::from_static(chosen);
    response
        .headers_mut()
        .insert(SEC_WEBSOCKET_PROTOCOL, chosen);
    Ok(response)
}

impl<S: AsyncRead + AsyncWrite + Unpin> WebSocketBytes<S> {
    /// Underlying stream.
    #[must_use]
    pub fn get_ref(&self) -> &S {
        &self.inner.get_ref().stream
    }

    /// Whether a part of a frame has come since the last call, and the frame is not whole yet.
    pub fn take_progress(&mut self) -> bool {
        std::mem::take(&mut self.inner.get_mut().has_received)
    }
}

fn broken(error: tungstenite::Error) -> io::Error {
    match error {
        tungstenite::Error::Io(error) => error,
        other => io::Error::other(other),
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncRead for WebSocketBytes<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        loop {
            if !self.rest.is_empty() {
                let count = self.rest.len().min(buffer.remaining());
                buffer.put_slice(&self.rest[..count]);
                self.rest.advance(count);
                return Poll::Ready(Ok(()));
            }
            let message = std::task::ready!(Pin::new(&mut self.inner).poll_next(context));
            self.inner.get_mut().has_received = false;
            match message {
                None | Some(Ok(Message::Close(_)) | Err(tungstenite::Error::ConnectionClosed)) => {
                    return Poll::Ready(Ok(()));
                }
                Some(Ok(Message::Binary(bytes))) => self.rest = bytes,
                // The library answers pings.
                Some(Ok(Message::Ping(_) | Message::Pong(_))) => {}
                Some(Ok(Message::Text(_) | Message::Frame(_))) => {
                    return Poll::Ready(Err(io::Error::new(
                        io::ErrorKind::InvalidData,
                        "MQTT requires binary frames [MQTT-6.0.0-1]",
                    )));
                }
                Some(Err(error)) => return Poll::Ready(Err(broken(error))),
            }
        }
    }
}

impl<S: AsyncRead + AsyncWrite + Unpin> AsyncWrite for WebSocketBytes<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        std::task::ready!(Pin::new(&mut self.inner).poll_ready(context)).map_err(broken)?;
        let bytes = &bytes[..bytes.len().min(FRAME_MAX)];
        Pin::new(&mut self.inner)
            .start_send(Message::Binary(Bytes::copy_from_slice(bytes)))
            .map_err(broken)?;
        Poll::Ready(Ok(bytes.len()))
    }
    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner)
            .poll_flush(context)
            .map_err(broken)
    }
    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner)
            .poll_close(context)
            .map_err(broken)
    }
}

#[cfg(test)]
mod tests;
