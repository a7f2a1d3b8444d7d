//! Sends the signed requests of the crate `object_store`, one on each connection.

use std::error::Error as _;
use std::io;
use std::time::Duration;

use async_trait::async_trait;
use http_body_util::{BodyExt as _, Limited};
use hyper::Uri;
use hyper::client::conn::http1;
use hyper::header::{HOST, HeaderValue, USER_AGENT};
use hyper_util::rt::TokioIo;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use tokio::task::JoinSet;

use super::early_answer::EarlyAnswer;
use crate::sink::SinkError;
use crate::stream::RemoteServer;

/// Longest body of an answer. Objects are read in smaller parts.
const ANSWER_BYTES_MAX: usize = 32 << 20;

#[derive(Debug, Clone)]
pub(super) struct ObjectClient {
    pub(super) server: RemoteServer,
    /// Time limit for one request, with its connection and the whole answer.
    pub(super) timeout: Duration,
}

impl HttpConnector for ObjectClient {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for ObjectClient {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let late = |_| {
            let (server, timeout) = (&self.server, self.timeout);
            let message = format!("{server} did not answer within {timeout:?}");
            HttpError::new(HttpErrorKind::Timeout, SinkError::Retry(message))
        };
        let answered = tokio::time::timeout(self.timeout, self.exchange(request)).await;
        answered.map_err(late)?
    }
}

impl ObjectClient {
    async fn exchange(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let host = request.uri().authority().map_or("", |of| of.as_str());
        let host = HeaderValue::from_str(host);
        let host = host.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        // HTTP/1.1 names the host in a header, and only the path in the first line.
        let target = request.uri().path_and_query().cloned().map(Uri::from);
        *request.uri_mut() = target.unwrap_or_default();
        let agent = HeaderValue::from_static(concat!("meridian/", env!("CARGO_PKG_VERSION")));
        request.headers_mut().insert(HOST, host);
        request.headers_mut().insert(USER_AGENT, agent);
        let stream = self.server.connect().await;
        let stream = stream.map_err(|error| request_error(error, HttpErrorKind::Connect))?;
        let connected = http1::handshake(TokioIo::new(EarlyAnswer(stream))).await;
        let (mut sender, connection) = connected.map_err(|error| self.broken(&error))?;
        // The connection ends with this variable, also if the future is dropped.
        let mut driving = JoinSet::new();
        driving.spawn(connection);
        let answer = sender.send_request(request).await;
        let (head, body) = answer.map_err(|error| self.broken(&error))?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| HttpError::new_boxed(HttpErrorKind::Interrupted, error))?;
        Ok(HttpResponse::from_parts(head, body.to_bytes().into()))
    }

    /// The error of a connection that broke during a request.
    fn broken(&self, error: &hyper::Error) -> HttpError {
        let cause = error
            .source()
            .and_then(|cause| cause.downcast_ref::<io::Error>());
        let error = match cause {
            Some(cause) => self.server.failed(cause),
            None => SinkError::Retry(format!("{}: {error}", self.server)),
        };
        request_error(error, HttpErrorKind::Interrupted)
    }
}

/// Keeps the error for the operator. The library repeats requests after errors of most kinds, but
/// not if an operator is needed.
fn request_error(error: SinkError, kind: HttpErrorKind) -> HttpError {
    let kind = match error {
        SinkError::Retry(_) => kind,
        SinkError::Blocked(_) => HttpErrorKind::Unknown,
    };
    HttpError::new(kind, error)
}
