//! One connection to the receiver, and the calls over it. A broken connection is never reused. Each
//! new one begins with `Open`, because a restarted receiver may have lost its last events and must
//! report its cursors again.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use bytes::Bytes;
use h2::client::SendRequest;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::uri::PathAndQuery;
use hyper::{Request, Uri};
use meridian_proto::sink::v1::{OpenRequest, OpenResponse, WriteResponse};
use prost::Message;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::task::JoinHandle;

use super::GrpcOptions;
use super::call::{GrpcStatus, PERMISSION_DENIED, UNAUTHENTICATED, UNIMPLEMENTED, call};
use crate::sink::SinkError;
use crate::stream::{RemoteStream, read_secret};

/// The protocol that TLS must negotiate (ALPN).
const HTTP_2: &[u8] = b"h2";
/// The paths of the calls.
const OPEN: &str = "/meridian.sink.v1.EventReceiver/Open";
const WRITE: &str = "/meridian.sink.v1.EventReceiver/Write";
/// Longest list of headers in a response.
const HEADER_BYTES_MAX: u32 = 16 << 10;

pub(super) struct GrpcConnection {
    sender: SendRequest<Bytes>,
    task: JoinHandle<()>,
    token: Option<HeaderValue>,
    broken: Broken,
    options: GrpcOptions,
}

impl Drop for GrpcConnection {
    fn drop(&mut self) {
        // Without this, a server that hangs would keep the socket open until it responds.
        self.task.abort();
    }
}

impl GrpcConnection {
    pub(super) async fn open(options: &GrpcOptions) -> Result<Self, SinkError> {
        let token = options.token_file.as_deref().map(read_secret).transpose()?;
        let token = token
            .map(|token| format!("Bearer {token}").parse())
            .transpose();
        let mut token: Option<HeaderValue> = token.map_err(|_| {
            SinkError::Blocked(
                "token_file: the token has characters that an HTTP header must not contain".into(),
            )
        })?;
        if let Some(token) = &mut token {
            token.set_sensitive(true);
        }
        let broken = Broken::default();
        let stream = Noting {
            stream: options.server.connect_for(&[HTTP_2]).await?,
            broken: Arc::clone(&broken),
        };
        let mut settings = h2::client::Builder::new();
        settings
            .enable_push(false)
            .max_header_list_size(HEADER_BYTES_MAX);
        let opened = settings.handshake(stream).await;
        let (sender, connection) =
            opened.map_err(|error| failed(options, &broken, &error.into()))?;
        let task = tokio::spawn(async {
            if let Err(error) = connection.await {
                // A call that waits gets the error, too.
                tracing::debug!(%error, "Lost the connection to the receiver");
            }
        });
        Ok(GrpcConnection {
            sender,
            task,
            token,
            broken,
            options: options.clone(),
        })
    }

    pub(super) async fn ask(&self, request: OpenRequest) -> Result<OpenResponse, SinkError> {
        self.call(OPEN, request.encode_to_vec()).await
    }

    /// Sends an encoded `WriteRequest`, so that the sink need not copy each event into a generated
    /// type.
    pub(super) async fn write(&self, request: Vec<u8>) -> Result<WriteResponse, SinkError> {
        self.call(WRITE, request).await
    }

    async fn call<T: Message + Default>(
        &self,
        path: &'static str,
        message: Vec<u8>,
    ) -> Result<T, SinkError> {
        let mut uri = self.options.origin.clone().into_parts();
        uri.path_and_query = Some(PathAndQuery::from_static(path));
        let mut request = Request::post(Uri::from_parts(uri).expect("the origin has a host"));
        if let Some(token) = &self.token {
            request = request.header(AUTHORIZATION, token);
        }
        let request = request.body(message).expect("all parts are checked");
        let answer = call(self.sender.clone(), request, self.options.timeout).await;
        answer.map_err(|status| failed(&self.options, &self.broken, &status))
    }
}

/// Maps a failed call to an error. It is `Blocked` where a retry does not help: credentials, and a
/// server without the event service.
fn failed(options: &GrpcOptions, broken: &Broken, status: &GrpcStatus) -> SinkError {
    let broken = broken.lock().unwrap_or_else(PoisonError::into_inner).take();
    if let Some(error) = broken {
        return options.server.failed(&error);
    }
    let message = format!("{}: {status}", options.server);
    match status.code {
        UNAUTHENTICATED | PERMISSION_DENIED => SinkError::Blocked(format!(
            "{message}; set the credentials of this broker with token_file, or with cert and key"
        )),
        UNIMPLEMENTED => SinkError::Blocked(format!(
            "{message}; the server must implement meridian.sink.v1.EventReceiver"
        )),
        _ => SinkError::Retry(message),
    }
}

/// The I/O error that broke the connection. HTTP/2 itself reports only that the connection is
/// broken.
type Broken = Arc<Mutex<Option<io::Error>>>;

/// A stream that records the first error.
struct Noting {
    stream: Box<dyn RemoteStream>,
    broken: Broken,
}

impl Noting {
    /// Records the error, and returns one of the same kind to the HTTP/2 library.
    fn note(&self, error: io::Error) -> io::Error {
        let kind = error.kind();
        let mut broken = self.broken.lock().unwrap_or_else(PoisonError::into_inner);
        broken.get_or_insert(error);
        kind.into()
    }
}

impl AsyncRead for Noting {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let read = Pin::new(&mut self.stream).poll_read(context, buffer);
        read.map_err(|error| self.note(error))
    }
}

impl AsyncWrite for Noting {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(context, bytes);
        written.map_err(|error| self.note(error))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        flushed.map_err(|error| self.note(error))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
