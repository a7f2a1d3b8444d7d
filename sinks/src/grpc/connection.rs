//! One connection to the receiver, and the calls over it. A broken connection is never reused. Each
//! new one begins with `Open`, because a restarted receiver may have lost its last events and must
//! report its cursors again.

use std::error::Error as _;
use std::future::{Ready, ready};
use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};

use hyper_util::rt::TokioIo;
use meridian_proto::sink::v1::{OpenRequest, OpenResponse, WriteResponse};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::client::Grpc;
use tonic::codegen::Service;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};
use ureq::http::Uri;
use ureq::http::uri::PathAndQuery;

use super::GrpcOptions;
use super::codec::WriteCodec;
use super::service::event_receiver_client::EventReceiverClient;
use crate::sink::SinkError;
use crate::stream::{RemoteStream, read_secret};

/// The protocol that TLS must negotiate (ALPN).
const HTTP_2: &[u8] = b"h2";
/// The path of the call `Write`.
const WRITE: &str = "/meridian.sink.v1.EventReceiver/Write";

pub(super) struct GrpcConnection {
    client: EventReceiverClient<Channel>,
    /// Sends the requests that are encoded already, over the same connection.
    writer: Grpc<Channel>,
    token: Option<MetadataValue<Ascii>>,
    broken: Broken,
    options: GrpcOptions,
}

impl GrpcConnection {
    pub(super) async fn open(options: &GrpcOptions) -> Result<Self, SinkError> {
        let token = options.token_file.as_deref().map(read_secret).transpose()?;
        let token = token
            .map(|token| format!("Bearer {token}").parse())
            .transpose();
        let mut token: Option<MetadataValue<Ascii>> = token.map_err(|_| {
            SinkError::Blocked(
                "token_file: the token has characters that an HTTP header must not contain".into(),
            )
        })?;
        if let Some(token) = &mut token {
            token.set_sensitive(true);
        }
        let stream = options.server.connect_for(&[HTTP_2]).await?;
        let endpoint = Endpoint::from(options.origin.clone());
        let endpoint = endpoint
            .user_agent(concat!("meridian/", env!("CARGO_PKG_VERSION")))
            .map_err(|error| SinkError::Retry(error.to_string()))?;
        let broken = Broken::default();
        let stream = Noting {
            stream,
            broken: Arc::clone(&broken),
        };
        let channel = endpoint.connect_with_connector(Once(Some(stream))).await;
        let channel =
            channel.map_err(|error| SinkError::Retry(format!("{}: {error}", options.server)))?;
        Ok(GrpcConnection {
            writer: Grpc::new(channel.clone()),
            client: EventReceiverClient::new(channel),
            token,
            broken,
            options: options.clone(),
        })
    }

    pub(super) async fn ask(&mut self, request: OpenRequest) -> Result<OpenResponse, SinkError> {
        let request = self.request(request);
        let answer = self.client.open(request).await;
        answer
            .map(tonic::Response::into_inner)
            .map_err(|status| self.failed(&status))
    }

    /// Sends an encoded `WriteRequest`.
    pub(super) async fn write(&mut self, request: Vec<u8>) -> Result<WriteResponse, SinkError> {
        let request = self.request(request);
        let is_ready = self.writer.ready().await;
        is_ready.map_err(|error| self.failed(&Status::from_error(error.into())))?;
        let path = PathAndQuery::from_static(WRITE);
        let answer = self.writer.unary(request, path, WriteCodec).await;
        answer
            .map(tonic::Response::into_inner)
            .map_err(|status| self.failed(&status))
    }

    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        request.set_timeout(self.options.timeout);
        if let Some(token) = &self.token {
            request
                .metadata_mut()
                .insert("authorization", token.clone());
        }
        request
    }

    /// Maps a failed call to an error. It is `Blocked` where a retry does not help: credentials,
    /// and a server without the event service.
    fn failed(&self, status: &Status) -> SinkError {
        let broken = self
            .broken
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .take();
        if let Some(error) = broken {
            return self.options.server.failed(&error);
        }
        let mut message = format!(
            "{}: {:?}: {}",
            self.options.server,
            status.code(),
            status.message()
        );
        let mut cause = status.source();
        while let Some(inner) = cause {
            message = format!("{message}: {inner}");
            cause = inner.source();
        }
        match status.code() {
            Code::Unauthenticated | Code::PermissionDenied => SinkError::Blocked(format!(
                "{message}; set the credentials of this broker with token_file, or with cert and key"
            )),
            Code::Unimplemented => SinkError::Blocked(format!(
                "{message}; the server must implement meridian.sink.v1.EventReceiver"
            )),
            _ => SinkError::Retry(message),
        }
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

/// A connector that returns the one open connection.
struct Once(Option<Noting>);

impl Service<Uri> for Once {
    type Response = TokioIo<Noting>;
    type Error = io::Error;
    type Future = Ready<io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let closed = || io::Error::new(io::ErrorKind::NotConnected, "the connection is closed");
        ready(self.0.take().map(TokioIo::new).ok_or_else(closed))
    }
}
