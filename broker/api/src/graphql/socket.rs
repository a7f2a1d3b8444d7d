//! Subscriptions over a WebSocket, in the protocol `graphql-transport-ws`.
//!
//! `GET, upgraded ─► **socket** ─► schema ─► subscriptions`. The library async-graphql speaks the
//! protocol, and tungstenite does the framing. The first message, `connection_init`, may have the
//! credentials of the caller, because browsers cannot send them with the request.

use std::future::{pending, ready};
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_graphql::http::{WebSocket, WebSocketProtocols, WsMessage};
use async_graphql::{Data, Result};
use axum::body::Body;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use bytes::Bytes;
use futures::{SinkExt as _, StreamExt as _};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use meridian_gateways::http::HttpProblem;
use serde::de::Error as _;
use serde_json::Value;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::{Semaphore, SemaphorePermit, oneshot};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::derive_accept_key;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role, WebSocketConfig};

use super::limits::SocketCaller;
use super::pings::Pings;
use super::socket_input::{CountedReader, SocketInput};
use super::{BODY_MAX, SCHEMA, refused};
use crate::Api;
use crate::access::caller::{Caller, CallerProof, RequestCredentials, must_sign_in};
use crate::access::cors;

/// The subprotocol.
const PROTOCOL: &str = "graphql-transport-ws";
/// WebSockets of this node. They do not count as connections of the HTTP listener.
const SOCKETS_MAX: usize = 256;
/// WebSockets of this node whose callers are not known yet.
const UNKNOWN_MAX: usize = 32;
/// How long the first message may take, and the check of a password in it.
const INIT_TIMEOUT: Duration = Duration::from_secs(20);
/// Subscriptions of this node. Each reads the event logs, or compares the fences.
const SUBSCRIPTIONS_MAX: usize = 1024;
/// Longest reason in a close frame, bytes (RFC 6455 §5.5).
const REASON_MAX: usize = 123;
/// Close code of the subprotocol for a refused caller, after which clients may try again with a new
/// token. async-graphql would send 1002, after which they give up.
const FORBIDDEN: u16 = 4403;

static SOCKETS: Semaphore = Semaphore::const_new(SOCKETS_MAX);
static UNKNOWN: Semaphore = Semaphore::const_new(UNKNOWN_MAX);
static SUBSCRIPTIONS: Semaphore = Semaphore::const_new(SUBSCRIPTIONS_MAX);

/// Answers the handshake, and serves the WebSocket until the client leaves, its caller loses
/// rights, or the node stops.
pub(super) fn open(api: Arc<Api>, mut request: Request) -> Result<Response, HttpProblem> {
    let accept = check(&api, request.headers())?;
    let Some(upgrade) = request.extensions_mut().remove::<OnUpgrade>() else {
        return Err(wrong(header::UPGRADE, "needs a connection of its own"));
    };
    // The browser may have added credentials that are not those of the page.
    let needs_credentials = cors::has_foreign_origin(request.headers()) && must_sign_in(&api);
    let caller = request.extensions_mut().remove::<Caller>();
    let caller = caller.filter(|_| !needs_credentials);
    let proof = request.extensions_mut().remove::<CallerProof>();
    let unknown = match caller {
        Some(_) => None,
        None => Some(UNKNOWN.try_acquire().map_err(|_| {
            HttpProblem::unavailable(format!(
                "{UNKNOWN_MAX} clients have opened a WebSocket and not signed in yet, the most that this node allows: try \
                 again in a moment"
            ))
        })?),
    };
    let (begun, is_begun) = oneshot::channel();
    let opening = Opening {
        api: Arc::clone(&api),
        caller,
        needs_credentials,
        proof: proof.ok_or_else(HttpProblem::unauthorised)?,
        begun,
        _unknown: unknown,
    };
    let place = SOCKETS.try_acquire().map_err(|_| {
        HttpProblem::unavailable(format!(
            "this node has {SOCKETS_MAX} WebSockets, the most that it serves: close some, or use another node"
        ))
    })?;
    tokio::spawn(async move {
        let _place = place;
        let node = Arc::clone(&api.node);
        let served = async {
            match upgrade.await {
                Ok(upgraded) => serve(opening, upgraded).await,
                Err(error) => tracing::debug!(%error, "A client left its WebSocket at once"),
            }
        };
        tokio::select! {
            () = served => {}
            () = node.stopped() => {}
            () = lapsed(api, is_begun) => {}
        }
    });
    let headers = [
        (header::CONNECTION, HeaderValue::from_static("upgrade")),
        (header::UPGRADE, HeaderValue::from_static("websocket")),
        (header::SEC_WEBSOCKET_ACCEPT, accept),
        (
            header::SEC_WEBSOCKET_PROTOCOL,
            HeaderValue::from_static(PROTOCOL),
        ),
    ];
    Ok((StatusCode::SWITCHING_PROTOCOLS, headers, Body::empty()).into_response())
}

/// Checks the handshake (RFC 6455 §4.2.1), and returns the proof that it was understood.
fn check(api: &Api, headers: &HeaderMap) -> Result<HeaderValue, HttpProblem> {
    // Browsers let any page open a WebSocket to any server, and read what comes from it.
    if cors::has_foreign_origin(headers) && cors::allowed_origin(api, headers).is_none() {
        let detail = "a page of another origin cannot open a WebSocket here";
        return Err(HttpProblem::forbidden(detail).at("Origin"));
    }
    let has = |name: &HeaderName, wanted: &str| {
        let values = headers.get_all(name).iter();
        let mut tokens = values
            .filter_map(|value| value.to_str().ok())
            .flat_map(|value| value.split(','));
        tokens.any(|token| token.trim().eq_ignore_ascii_case(wanted))
    };
    for (name, wanted) in [
        (header::CONNECTION, "upgrade"),
        (header::UPGRADE, "websocket"),
        (header::SEC_WEBSOCKET_VERSION, "13"),
        (header::SEC_WEBSOCKET_PROTOCOL, PROTOCOL),
    ] {
        if !has(&name, wanted) {
            return Err(wrong(name, &format!("must be {wanted}")));
        }
    }
    let key = headers.get(header::SEC_WEBSOCKET_KEY);
    let accept = key.map(|key| HeaderValue::from_str(&derive_accept_key(key.as_bytes())));
    match accept {
        Some(Ok(accept)) => Ok(accept),
        _ => Err(wrong(header::SEC_WEBSOCKET_KEY, "is missing")),
    }
}

fn wrong(name: HeaderName, detail: &str) -> HttpProblem {
    HttpProblem::malformed(name.as_str(), format!("{detail}, to open a WebSocket"))
}

/// A WebSocket before its first message.
struct Opening {
    api: Arc<Api>,
    /// `None` if the request has no credentials.
    caller: Option<Caller>,
    /// Whether a client certificate does not count.
    needs_credentials: bool,
    proof: CallerProof,
    /// Gets the proof of the caller, with its rights.
    begun: oneshot::Sender<(CallerProof, Caller)>,
    /// Limits the WebSockets without a known caller.
    _unknown: Option<SemaphorePermit<'static>>,
}

impl Opening {
    /// Finds the caller, and returns the data for its operations. `payload`: that of the first
    /// message. Every role may query, so the role is only checked for mutations.
    async fn begin(mut self, payload: Value, input: SocketInput) -> Result<Data> {
        let caller = match self.caller {
            Some(caller) => caller,
            None => {
                self.proof.credentials = credentials(&payload);
                if self.needs_credentials && self.proof.credentials.is_none() {
                    return Err(refused(cors::token_required()));
                }
                self.proof.caller(&self.api).await.map_err(refused)?
            }
        };
        input.count_for(caller.scope());
        let mut data = Data::default();
        data.insert(Arc::clone(&self.proof.client));
        data.insert(self.api);
        // If the WebSocket has ended meanwhile, nothing waits for it.
        let _unless_ended = self.begun.send((self.proof.clone(), caller.clone()));
        data.insert(SocketCaller(caller.clone(), self.proof));
        data.insert(caller);
        Ok(data)
    }
}

/// The member `Authorization` of a payload, which has the form of the header.
fn credentials(payload: &Value) -> Option<RequestCredentials> {
    let mut members = payload.as_object()?.iter();
    let (_, header) = members.find(|(name, _)| name.eq_ignore_ascii_case("authorization"))?;
    RequestCredentials::read(header.as_str()?)
}

/// Returns when the first message is late, or the caller has lost rights.
async fn lapsed(api: Arc<Api>, begun: oneshot::Receiver<(CallerProof, Caller)>) {
    match tokio::time::timeout(INIT_TIMEOUT, begun).await {
        Ok(Ok((proof, caller))) => proof.lapsed(api, caller).await,
        // The client was refused. The WebSocket closes when it has sent the reason.
        Ok(Err(_)) => pending().await,
        Err(_) => {}
    }
}

async fn serve(opening: Opening, upgraded: Upgraded) {
    let config = WebSocketConfig::default()
        .max_message_size(Some(BODY_MAX))
        .max_frame_size(Some(BODY_MAX));
    let input = SocketInput::default();
    let (reading, writing) = tokio::io::split(TokioIo::new(upgraded));
    let io = tokio::io::join(CountedReader(reading, input.clone()), writing);
    let socket = WebSocketStream::from_raw_socket(io, Role::Server, Some(config)).await;
    let of_caller = input.clone();
    let begin = move |payload| opening.begin(payload, of_caller);
    converse(socket, input, Pings::default(), begin).await;
}

/// Answers the messages of a client until it leaves, or no longer answers the pings. `begin`
/// returns the data for its operations from the payload of its first message.
async fn converse<S, B, F>(socket: WebSocketStream<S>, input: SocketInput, pings: Pings, begin: B)
where
    S: AsyncRead + AsyncWrite + Unpin,
    B: FnOnce(Value) -> F + Send + 'static,
    F: Future<Output = Result<Data>> + Send + 'static,
{
    let (mut sending, receiving) = socket.split();
    let pings = Arc::new(pings);
    let activity = Arc::clone(&pings);
    let requests = receiving
        .inspect(move |_| activity.received())
        .take_while(|message| ready(!matches!(message, Ok(Message::Close(_)))))
        .filter_map(move |message| {
            let read = match message {
                Ok(Message::Text(text)) => input.message(&text).map_err(|one| refused(one).message),
                Ok(_) => return ready(None),
                Err(error) => Err(error.to_string()),
            };
            // An error becomes the reason with which the WebSocket closes.
            ready(Some(read.map_err(serde_json::Error::custom)))
        });
    let answers =
        WebSocket::from_message_stream(SCHEMA.clone(), requests, WebSocketProtocols::GraphQLWS);
    let is_refused = Arc::new(AtomicBool::new(false));
    let refusal = Arc::clone(&is_refused);
    let begin = move |payload: Value| async move {
        let data = begin(payload).await;
        refusal.store(data.is_err(), Ordering::Relaxed);
        data
    };
    let mut answers = pin!(answers.on_connection_init(begin));
    loop {
        let message = tokio::select! {
            biased;
            () = pings.due() => Message::Ping(Bytes::new()),
            answer = answers.next() => match answer {
                Some(WsMessage::Text(text)) => Message::text(text),
                Some(WsMessage::Close(code, reason)) => {
                    let code = if is_refused.load(Ordering::Relaxed) { FORBIDDEN } else { code };
                    let reason = &reason[..reason.floor_char_boundary(REASON_MAX)];
                    Message::Close(Some(CloseFrame {
                        code: code.into(),
                        reason: reason.into(),
                    }))
                }
                None => break,
            },
            // The last branch, because `answers` reads all that has come from the client.
            () = pings.unanswered() => {
                tracing::debug!("Closed a WebSocket: its client no longer answers pings");
                return;
            }
        };
        let is_ping = message.is_ping();
        // While the client takes nothing, its subscriptions wait.
        if let Err(error) = sending.send(message).await {
            tracing::debug!(%error, "A client has left its WebSocket");
            return;
        }
        if is_ping {
            pings.sent();
        }
    }
    if let Err(error) = sending.close().await {
        tracing::debug!(%error, "A WebSocket was already closed");
    }
}

/// Takes the place of one subscription until it ends.
pub(super) fn take_place() -> Result<SemaphorePermit<'static>> {
    SUBSCRIPTIONS.try_acquire().map_err(|_| {
        refused(HttpProblem::unavailable(format!(
            "this node has {SUBSCRIPTIONS_MAX} subscriptions, the most that it serves: end some, or use another node"
        )))
    })
}

#[cfg(test)]
mod tests {
    use tokio::io::{DuplexStream, duplex};
    use tokio::time::{sleep, timeout};

    use super::*;

    const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

    /// Serves a client until it leaves or is given up.
    async fn serve_client(stream: DuplexStream) {
        let pings = Pings::new(ANSWER_TIMEOUT / 20, ANSWER_TIMEOUT);
        let socket = WebSocketStream::from_raw_socket(stream, Role::Server, None).await;
        converse(socket, SocketInput::default(), pings, |_| {
            ready(Ok(Data::default()))
        })
        .await;
    }

    #[tokio::test]
    async fn a_client_that_answers_no_ping_is_given_up() {
        // Its connection stays open, like that of a proxy whose client has vanished.
        let (stream, _open) = duplex(4096);
        let ended = timeout(20 * ANSWER_TIMEOUT, serve_client(stream)).await;
        assert!(ended.is_ok(), "the client keeps its place");
    }

    #[tokio::test]
    async fn a_client_that_only_answers_pings_is_served_on() {
        let (stream, client) = duplex(4096);
        let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
        // The library answers while the client reads.
        let reading = async { while let Some(Ok(_)) = client.next().await {} };
        tokio::select! {
            () = serve_client(stream) => panic!("the client was given up"),
            () = reading => panic!("the WebSocket was closed"),
            () = sleep(2 * ANSWER_TIMEOUT) => {}
        }
    }
}
