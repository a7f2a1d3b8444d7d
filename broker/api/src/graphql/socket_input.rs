//! Counts the bytes from a WebSocket in the budget of large bodies, and reads its messages.
//!
//! `connection ─► **count** ─► frames ─► **message** ─► socket`.

use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use async_graphql::http::ClientMessage;
use meridian_auth::Scope;
use meridian_gateways::http::HttpProblem;
use meridian_geo_engine::json_entries;
use parking_lot::Mutex;
use tokio::io::{AsyncRead, ReadBuf};

use super::operation::RunningOperation;
use super::refused;
use crate::http::body_budget::BodyShare;
use crate::http::request;

/// Bytes that a client may send before it is known.
const UNKNOWN_BYTES_MAX: usize = 256 << 10;

/// The input of one WebSocket.
#[derive(Clone, Default)]
pub(super) struct SocketInput(Arc<Mutex<ReceivedInput>>);

#[derive(Default)]
struct ReceivedInput {
    unknown_bytes: usize,
    /// The caller, and the room for the message that arrives.
    known: Option<(Scope, BodyShare)>,
}

impl SocketInput {
    /// Counts all further bytes for this caller.
    pub(super) fn count_for(&self, scope: &Scope) {
        self.0.lock().known = Some((scope.clone(), BodyShare::new(scope)));
    }

    fn count(&self, bytes: usize) -> Result<(), String> {
        let mut input = self.0.lock();
        if let Some((_, share)) = &mut input.known {
            return share.add(bytes).map_err(|problem| refused(problem).message);
        }
        input.unknown_bytes += bytes;
        match input.unknown_bytes > UNKNOWN_BYTES_MAX {
            true => Err(format!(
                "a client may send {UNKNOWN_BYTES_MAX} bytes before it signs in"
            )),
            false => Ok(()),
        }
    }

    /// Reads the message that has arrived. An operation takes the room of its message along.
    pub(super) fn message(&self, text: &str) -> Result<ClientMessage, HttpProblem> {
        let renew = |(scope, share): &mut (Scope, BodyShare)| {
            std::mem::replace(share, BodyShare::new(scope))
        };
        let share = self.0.lock().known.as_mut().map(renew);
        let (mut kind, mut id, mut payload) = (String::new(), "null", "null");
        for (name, member) in json_entries(request::object_text(text.as_bytes())?) {
            match &*name {
                "type" => kind = request::part(member, "/type")?,
                "id" => id = member,
                "payload" => payload = member,
                _ => {}
            }
        }
        match (&*kind, share) {
            ("subscribe" | "start", Some(share)) => Ok(ClientMessage::Start {
                id: request::part(id, "/id")?,
                payload: RunningOperation::read(payload.as_bytes(), share)?,
            }),
            _ => request::part(text, ""),
        }
    }
}

/// The reading half of a connection. It fails when the budget has no room.
pub(super) struct CountedReader<R>(pub(super) R, pub(super) SocketInput);

impl<R: AsyncRead + Unpin> AsyncRead for CountedReader<R> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        ready!(Pin::new(&mut self.0).poll_read(context, buffer))?;
        Poll::Ready(
            self.1
                .count(buffer.filled().len() - before)
                .map_err(io::Error::other),
        )
    }
}
