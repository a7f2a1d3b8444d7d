//! One request to an external server.

use std::sync::Arc;
use std::time::Duration;

use ureq::http::{self, HeaderName, HeaderValue, StatusCode, Uri};

/// See the module. It has no debug output, because each of its parts may hold a secret.
#[must_use]
pub struct OutgoingRequest {
    pub(super) head: http::request::Builder,
    pub(super) body: Option<Vec<u8>>,
    pub(super) timeout: Option<Duration>,
    pub(super) body_timeout: Option<Duration>,
    pub(super) needs_body: fn(&StatusCode) -> bool,
    pub(super) permit: Option<Arc<dyn Send + Sync>>,
}

impl OutgoingRequest {
    /// A GET. An invalid URL or header is an error when the request is sent.
    pub fn get(url: impl TryInto<Uri, Error: Into<http::Error>>) -> Self {
        Self::new(http::Request::get(url), None)
    }

    /// A POST.
    pub fn post(url: &Uri, content_type: &str, body: impl Into<Vec<u8>>) -> Self {
        let head = http::Request::post(url).header(http::header::CONTENT_TYPE, content_type);
        Self::new(head, Some(body.into()))
    }

    fn new(head: http::request::Builder, body: Option<Vec<u8>>) -> Self {
        OutgoingRequest {
            head,
            body,
            timeout: None,
            body_timeout: None,
            needs_body: |_| true,
            permit: None,
        }
    }

    /// Adds a header.
    pub fn header(
        mut self,
        name: impl TryInto<HeaderName, Error: Into<http::Error>>,
        value: impl TryInto<HeaderValue, Error: Into<http::Error>>,
    ) -> Self {
        self.head = self.head.header(name, value);
        self
    }

    /// Replaces the time limit of the client.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.timeout = Some(timeout);
        self
    }

    /// Gives the body of the answer a shorter time limit of its own.
    pub fn body_timeout(mut self, timeout: Duration) -> Self {
        self.body_timeout = Some(timeout);
        self
    }

    /// Waits for the body of the answer only after these statuses. An unread body closes its
    /// connection.
    pub fn read_body_if(mut self, is_needed: fn(&StatusCode) -> bool) -> Self {
        self.needs_body = is_needed;
        self
    }

    /// Keeps `permit` until the request ends, even if the caller no longer waits for it.
    pub fn holding(mut self, permit: Arc<impl Send + Sync + 'static>) -> Self {
        self.permit = Some(permit);
        self
    }
}
