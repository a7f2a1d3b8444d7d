//! Sends requests, each on a thread that may block.
//!
//! `request ─► **client** ─► answer`. Each status is an answer, and the caller decides its meaning.

use std::io::Read as _;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use ureq::http::{Request, Response};
use ureq::{Agent, AsSendBody, Body};

use super::{HttpSendError, HttpTarget, OutgoingRequest, ServerAnswer};

/// The limits of a client.
#[derive(Debug, Clone, Copy)]
pub struct HttpClientLimits {
    /// Time limit of a request with its whole answer.
    pub timeout: Duration,
    /// Connections that are kept for later requests.
    pub idle_max: usize,
    /// Longest body of an answer that is read. After a longer one, the connection is closed.
    pub answer_bytes_max: u64,
}

/// See the module. Clones share their connections.
#[derive(Debug, Clone)]
pub struct HttpClient {
    target: Arc<HttpTarget>,
    limits: HttpClientLimits,
    agent: Arc<OnceLock<Agent>>,
}

impl HttpClient {
    /// A client with the certificate authorities and the allowed addresses of `target`. It reads
    /// the certificates on the thread of its first request.
    #[must_use]
    pub fn new(target: &HttpTarget, limits: HttpClientLimits) -> Self {
        HttpClient {
            target: Arc::new(target.clone()),
            limits,
            agent: Arc::default(),
        }
    }

    /// Like [`HttpClient::new`], but reads the certificates now.
    ///
    /// # Errors
    /// A message that names the PEM file and its fault.
    pub fn prepared(target: &HttpTarget, limits: HttpClientLimits) -> Result<Self, String> {
        let client = Self::new(target, limits);
        client.agent()?;
        Ok(client)
    }

    /// Sends a request. The request goes on until its time limit if the caller stops waiting.
    ///
    /// # Errors
    /// If no status has arrived. The answer itself tells about a failure in its body.
    pub async fn send(&self, request: OutgoingRequest) -> Result<ServerAnswer, HttpSendError> {
        let client = self.clone();
        tokio::task::spawn_blocking(move || client.send_blocking(request)).await?
    }

    /// Sends a request from a thread that may block.
    ///
    /// # Errors
    /// See [`HttpClient::send`].
    pub fn send_blocking(&self, request: OutgoingRequest) -> Result<ServerAnswer, HttpSendError> {
        let _permit = request.permit;
        let agent = self.agent();
        let agent = agent.map_err(|fault| HttpSendError::Authorities { fault })?;
        let (timeout, body_timeout) = (request.timeout, request.body_timeout);
        let head = request.head.body(()).map_err(ureq::Error::from)?;
        let response = match &request.body {
            Some(body) => run(agent, head.map(|()| &body[..]), timeout, body_timeout),
            None => run(agent, head, timeout, body_timeout),
        };
        let (head, mut body) = response?.into_parts();
        let (mut received, mut body_error) = (Vec::new(), None);
        if (request.needs_body)(&head.status) {
            let body = body.with_config().limit(self.limits.answer_bytes_max);
            let read = body.reader().read_to_end(&mut received);
            body_error = read.err().map(|error| ureq::Error::from(error).into());
        }
        Ok(ServerAnswer {
            status: head.status,
            headers: head.headers,
            received,
            body_error,
        })
    }

    /// A failure is not kept, so the next request reads a repaired file.
    fn agent(&self) -> Result<&Agent, String> {
        if let Some(agent) = self.agent.get() {
            return Ok(agent);
        }
        let agent = self
            .target
            .agent(self.limits.timeout, self.limits.idle_max)?;
        Ok(self.agent.get_or_init(|| agent))
    }
}

fn run(
    agent: &Agent,
    request: Request<impl AsSendBody>,
    timeout: Option<Duration>,
    body_timeout: Option<Duration>,
) -> Result<Response<Body>, ureq::Error> {
    // ureq does not keep the TLS configuration of a request that has settings of its own.
    if timeout.is_none() && body_timeout.is_none() {
        return agent.run(request);
    }
    let timeout = timeout.or(agent.config().timeouts().global);
    let request = agent.configure_request(request).timeout_global(timeout);
    agent.run(request.timeout_recv_body(body_timeout).build())
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
    use tokio::net::{TcpListener, TcpStream};
    use tokio::sync::Semaphore;
    use tokio::task::JoinHandle;
    use ureq::http::StatusCode;

    use super::*;

    const LIMITS: HttpClientLimits = HttpClientLimits {
        timeout: Duration::from_secs(60),
        idle_max: 0,
        answer_bytes_max: 4,
    };

    /// Begins a request. Returns its task, and the server's socket after the request has arrived.
    async fn begin(
        change: impl FnOnce(OutgoingRequest) -> OutgoingRequest,
    ) -> (JoinHandle<Result<ServerAnswer, HttpSendError>>, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}/secret", listener.local_addr().unwrap());
        let client = HttpClient::new(&HttpTarget::new(&url, None).unwrap(), LIMITS);
        let request = change(OutgoingRequest::get(url));
        let sent = tokio::spawn(async move { client.send(request).await });
        let (mut socket, _) = listener.accept().await.unwrap();
        let mut lines = BufReader::new(&mut socket).lines();
        while !lines.next_line().await.unwrap().unwrap().is_empty() {}
        (sent, socket)
    }

    /// The answer of a server that announces `length` bytes, and sends `body`.
    async fn refusal(
        length: usize,
        body: &str,
        change: impl FnOnce(OutgoingRequest) -> OutgoingRequest,
    ) -> ServerAnswer {
        let (sent, mut socket) = begin(change).await;
        let text = format!("HTTP/1.1 503 Busy\r\nContent-Length: {length}\r\n\r\n{body}");
        socket.write_all(text.as_bytes()).await.unwrap();
        let answer = sent.await.unwrap().unwrap();
        assert_eq!(answer.status, StatusCode::SERVICE_UNAVAILABLE);
        answer
    }

    #[tokio::test]
    async fn a_body_is_read_up_to_its_limit() {
        let whole = refusal(4, "1234", |request| request).await;
        assert_eq!(whole.into_body().unwrap(), b"1234");
        let long = refusal(5, "12345", |request| request).await;
        assert_eq!(long.received_text(), "1234");
        assert!(matches!(long.into_body(), Err(HttpSendError::TooLarge(_))));
    }

    #[tokio::test]
    async fn a_status_counts_although_its_body_never_ends() {
        let short = Duration::from_millis(20);
        let cut = refusal(4, "12", |request| request.body_timeout(short)).await;
        assert!(matches!(cut.into_body(), Err(HttpSendError::Timeout(_))));
        let unread = refusal(4, "12", |request| {
            request.read_body_if(StatusCode::is_success)
        })
        .await;
        assert!(unread.into_body().unwrap().is_empty());
    }

    #[tokio::test]
    async fn an_error_does_not_have_the_path() {
        let (sent, socket) = begin(|request| request).await;
        drop(socket);
        let error = sent.await.unwrap().err().unwrap();
        assert!(matches!(error, HttpSendError::Exchange(_)));
        assert!(!format!("{error} {error:?}").contains("secret"));
    }

    #[tokio::test]
    async fn a_permit_lasts_until_the_request_ends_although_the_caller_has_left() {
        let turns = Arc::new(Semaphore::new(1));
        let turn = Arc::new(Arc::clone(&turns).try_acquire_owned().unwrap());
        let (sent, socket) = begin(|request| request.holding(turn)).await;
        sent.abort();
        assert!(sent.await.is_err());
        assert_eq!(turns.available_permits(), 0);
        drop(socket);
        assert!(
            tokio::time::timeout(LIMITS.timeout, turns.acquire())
                .await
                .is_ok()
        );
    }
}
