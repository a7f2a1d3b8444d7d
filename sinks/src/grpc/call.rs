//! One call of gRPC over HTTP/2, with one request and one response.
//!
//! <https://github.com/grpc/grpc/blob/master/doc/PROTOCOL-HTTP2.md>. The sink needs nothing else of
//! gRPC, so the program does without `tonic`. The receivers of the tests use it.

use std::fmt;
use std::time::Duration;

use bytes::{BufMut as _, Bytes};
use h2::client::SendRequest;
use hyper::header::{CONTENT_TYPE, HeaderMap, TE, USER_AGENT};
use hyper::{Request, StatusCode};

/// Largest response, as in other clients.
const RESPONSE_BYTES_MAX: usize = 4 << 20;
/// Each message follows a flag for compression, and its length.
const PREFIX_BYTES: usize = 5;
/// Largest number in the header `grpc-timeout`.
const TIMEOUT_DIGITS_MAX: u128 = 99_999_999;

/// The names of the status codes, by their numbers.
const CODE_NAMES: [&str; 17] = [
    "Ok",
    "Cancelled",
    "Unknown",
    "InvalidArgument",
    "DeadlineExceeded",
    "NotFound",
    "AlreadyExists",
    "PermissionDenied",
    "ResourceExhausted",
    "FailedPrecondition",
    "Aborted",
    "OutOfRange",
    "Unimplemented",
    "Internal",
    "Unavailable",
    "DataLoss",
    "Unauthenticated",
];
const OK: usize = 0;
const UNKNOWN: usize = 2;
const DEADLINE_EXCEEDED: usize = 4;
pub(super) const PERMISSION_DENIED: usize = 7;
const RESOURCE_EXHAUSTED: usize = 8;
pub(super) const UNIMPLEMENTED: usize = 12;
const INTERNAL: usize = 13;
const UNAVAILABLE: usize = 14;
pub(super) const UNAUTHENTICATED: usize = 16;

/// The result of a call that has failed.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct GrpcStatus {
    pub(super) code: usize,
    message: String,
}

impl GrpcStatus {
    fn new(code: usize, message: impl fmt::Display) -> Self {
        let message = message.to_string();
        GrpcStatus { code, message }
    }

    /// The status in the trailers, or in the headers of a response without a body.
    fn find(headers: &HeaderMap) -> Option<Self> {
        let code = headers.get("grpc-status")?.to_str().ok();
        let code = code.and_then(|code| code.parse().ok()).unwrap_or(UNKNOWN);
        let message = headers.get("grpc-message").map(|text| text.as_bytes());
        let message = percent_encoding::percent_decode(message.unwrap_or_default());
        Some(GrpcStatus::new(code, message.decode_utf8_lossy()))
    }

    /// The status for a response that has none, such as that of a proxy.
    fn of_http(status: StatusCode) -> Self {
        let code = match status.as_u16() {
            400 => INTERNAL,
            401 => UNAUTHENTICATED,
            403 => PERMISSION_DENIED,
            404 => UNIMPLEMENTED,
            429 | 502..=504 => UNAVAILABLE,
            _ => UNKNOWN,
        };
        GrpcStatus::new(
            code,
            format!("the answer is {status}, without a status of gRPC"),
        )
    }
}

impl fmt::Display for GrpcStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = CODE_NAMES.get(self.code).unwrap_or(&CODE_NAMES[UNKNOWN]);
        write!(f, "{name}: {}", self.message)
    }
}

impl From<h2::Error> for GrpcStatus {
    fn from(error: h2::Error) -> Self {
        GrpcStatus::new(UNAVAILABLE, format!("HTTP/2 has failed: {error}"))
    }
}

/// Sends the encoded message in the body of `request`, and returns the decoded response.
pub(super) async fn call<T: prost::Message + Default>(
    sender: SendRequest<Bytes>,
    request: Request<Vec<u8>>,
    timeout: Duration,
) -> Result<T, GrpcStatus> {
    let answered = tokio::time::timeout(timeout, exchange(sender, request, timeout)).await;
    let late = |_| GrpcStatus::new(DEADLINE_EXCEEDED, format!("no answer within {timeout:?}"));
    let body = answered.map_err(late)??;
    T::decode(only_message(&body)?).map_err(|error| GrpcStatus::new(INTERNAL, error))
}

/// Returns the body of a successful response.
async fn exchange(
    sender: SendRequest<Bytes>,
    request: Request<Vec<u8>>,
    timeout: Duration,
) -> Result<Vec<u8>, GrpcStatus> {
    let (mut head, message) = request.into_parts();
    for (name, value) in [
        (CONTENT_TYPE, "application/grpc"),
        (TE, "trailers"),
        (USER_AGENT, concat!("meridian/", env!("CARGO_PKG_VERSION"))),
    ] {
        head.headers.insert(name, value.try_into().expect("ASCII"));
    }
    let deadline = timeout_text(timeout).try_into().expect("ASCII");
    head.headers.insert("grpc-timeout", deadline);
    let length = u32::try_from(message.len()).map_err(|error| GrpcStatus::new(INTERNAL, error))?;
    let mut prefix = vec![0];
    prefix.put_u32(length);

    let mut sender = sender.ready().await?;
    let (response, mut sending) = sender.send_request(Request::from_parts(head, ()), false)?;
    let sent = sending.send_data(prefix.into(), false);
    let sent = sent.and_then(|()| sending.send_data(message.into(), true));
    // A server may refuse a call before it has the message. Its status then says why.
    let (head, mut receiving) = response.await?.into_parts();
    match GrpcStatus::find(&head.headers) {
        Some(status) if status.code != OK => return Err(status),
        None if head.status != StatusCode::OK => return Err(GrpcStatus::of_http(head.status)),
        _ => sent?,
    }
    let mut body = Vec::new();
    while let Some(part) = receiving.data().await.transpose()? {
        body.extend_from_slice(&part);
        if body.len() > PREFIX_BYTES + RESPONSE_BYTES_MAX {
            let message = format!("the response is longer than {RESPONSE_BYTES_MAX} bytes");
            return Err(GrpcStatus::new(RESOURCE_EXHAUSTED, message));
        }
        receiving.flow_control().release_capacity(part.len())?;
    }
    match GrpcStatus::find(&receiving.trailers().await?.unwrap_or(head.headers)) {
        Some(GrpcStatus { code: OK, .. }) => Ok(body),
        status => Err(status.unwrap_or_else(|| GrpcStatus::of_http(head.status))),
    }
}

fn timeout_text(timeout: Duration) -> String {
    match timeout.as_millis() {
        ms @ ..=TIMEOUT_DIGITS_MAX => format!("{ms}m"),
        ms => format!("{}S", (ms / 1000).min(TIMEOUT_DIGITS_MAX)),
    }
}

/// The sink has offered no compression, so the server must use none.
fn only_message(body: &[u8]) -> Result<&[u8], GrpcStatus> {
    match body.split_first_chunk::<PREFIX_BYTES>() {
        Some((&[0, ref length @ ..], message))
            if u32::from_be_bytes(*length) as usize == message.len() =>
        {
            Ok(message)
        }
        _ => Err(GrpcStatus::new(
            INTERNAL,
            "the response is not one message without compression",
        )),
    }
}

#[cfg(test)]
mod tests {
    use hyper::Response;
    use meridian_proto::sink::v1::WriteResponse;

    use super::*;

    type Fields = &'static [(&'static str, &'static str)];

    const EMPTY_MESSAGE: &[u8] = &[0; PREFIX_BYTES];
    const SUCCESS: Fields = &[("grpc-status", "0")];

    fn header_map(fields: Fields) -> HeaderMap {
        let parse = |(name, value): &(&str, &str)| (name.parse().unwrap(), value.parse().unwrap());
        fields.iter().map(parse).collect()
    }

    /// The result of a call to a server that answers with these parts. Without trailers, the
    /// response never ends.
    async fn result(status: u16, headers: Fields, body: &[u8], trailers: Option<Fields>) -> String {
        let (near, far) = tokio::io::duplex(1 << 16);
        let body = Bytes::copy_from_slice(body);
        tokio::spawn(async move {
            let mut server = h2::server::handshake(far).await.unwrap();
            let (_request, mut respond) = server.accept().await.unwrap().unwrap();
            let mut head = Response::builder().status(status).body(()).unwrap();
            *head.headers_mut() = header_map(headers);
            let mut sending = respond.send_response(head, false).unwrap();
            sending.send_data(body, false).unwrap();
            if let Some(trailers) = trailers {
                sending.send_trailers(header_map(trailers)).unwrap();
            }
            server.accept().await;
        });
        let (sender, connection) = h2::client::handshake(near).await.unwrap();
        tokio::spawn(connection);
        let never_ends = status == 200 && trailers.is_none();
        let timeout = Duration::from_millis(if never_ends { 20 } else { 60_000 });
        let request = Request::post("http://receiver/Write").body(Vec::new());
        let result = call::<WriteResponse>(sender, request.unwrap(), timeout).await;
        result.map_or_else(|status| status.to_string(), |_| "confirmed".to_owned())
    }

    #[tokio::test]
    async fn only_one_whole_message_with_the_status_ok_confirms_a_call() {
        let failure: Fields = &[("grpc-status", "15"), ("grpc-message", "100%25 l%C3%B6st+")];
        let long = vec![0; 2 * RESPONSE_BYTES_MAX];
        for (body, trailers, expected) in [
            (EMPTY_MESSAGE, Some(SUCCESS), "confirmed"),
            (EMPTY_MESSAGE, Some(failure), "DataLoss: 100% löst+"),
            (EMPTY_MESSAGE, Some(&[("grpc-status", "fine")]), "Unknown: "),
            (
                EMPTY_MESSAGE,
                Some(&[("other", "0")]),
                "Unknown: the answer is 200 OK, without",
            ),
            (
                EMPTY_MESSAGE,
                None,
                "DeadlineExceeded: no answer within 20ms",
            ),
            (&[], Some(SUCCESS), "Internal: the response is not one"),
            (&[0; 10], Some(SUCCESS), "Internal: the response is not one"),
            (
                &[1, 0, 0, 0, 0],
                Some(SUCCESS),
                "Internal: the response is not one",
            ),
            (
                &[0, 0, 0, 0, 1, 0xff],
                Some(SUCCESS),
                "Internal: failed to decode",
            ),
            (&long, Some(SUCCESS), "ResourceExhausted: "),
        ] {
            let found = result(200, &[], body, trailers).await;
            assert!(found.starts_with(expected), "{expected}: {found}");
        }
    }

    #[tokio::test]
    async fn the_refusal_of_a_proxy_gets_the_status_that_grpc_gives_it() {
        for (status, headers, expected) in [
            (401, &[] as Fields, "Unauthenticated: "),
            (404, &[], "Unimplemented: "),
            (502, &[], "Unavailable: the answer is 502"),
            (502, &[("grpc-status", "7")], "PermissionDenied: "),
        ] {
            let found = result(status, headers, b"<html>", None).await;
            assert!(found.starts_with(expected), "{expected}: {found}");
        }
    }

    #[test]
    fn a_time_limit_has_at_most_eight_digits() {
        assert_eq!(timeout_text(Duration::from_secs(30)), "30000m");
        assert_eq!(timeout_text(Duration::from_secs(100_000)), "100000S");
        assert_eq!(timeout_text(Duration::MAX), "99999999S");
    }
}
