//! Parts of all HTTP listeners: limits, bodies of requests, and errors as problem documents.

mod problem;

use std::time::Duration;

use axum::body::{Body, Bytes, HttpBody as _};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use http_body_util::{BodyExt as _, LengthLimitError, Limited};
use meridian_raft::long_copy;
pub use problem::{HttpProblem, ProblemDocument};

/// Largest head of a request, bytes; a larger one is answered 431.
pub const HEAD_BYTES_MAX: u32 = 64 << 10;
/// How long a client may read nothing of an answer. Without this limit it would keep its connection
/// for ever, because its next request waits behind the answer.
pub const UNREAD_TIMEOUT: Duration = Duration::from_secs(30);
/// How long running requests may take once the node stops.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(5);

/// Time limit for the body of a request, or for the next part of one from a device.
const BODY_TIMEOUT: Duration = Duration::from_secs(30);

/// Size of a small body, bytes.
const SMALL_BYTES: u64 = 16 << 10;

/// Reads small bodies before anything can refuse the request. The server closes a connection whose
/// last request was answered before its body was there, and the client would notice that only with
/// its next request.
pub async fn read_small_body(request: Request, next: Next) -> Response {
    let (parts, body) = request.into_parts();
    let bytes = body.size_hint().upper();
    if bytes.is_none_or(|bytes| bytes > SMALL_BYTES) {
        return next.run(Request::from_parts(parts, body)).await;
    }
    match read_body(body, SMALL_BYTES as usize).await {
        Ok(bytes) => next.run(Request::from_parts(parts, bytes.into())).await,
        Err(problem) => problem.into_response(),
    }
}

/// Reads a body of at most `bytes_max` that comes within `BODY_TIMEOUT`.
pub async fn read_body(body: Body, bytes_max: usize) -> Result<Bytes, HttpProblem> {
    let whole = tokio::time::timeout(BODY_TIMEOUT, read_slow_body(body, bytes_max)).await;
    whole.unwrap_or_else(|_| {
        let waited_s = BODY_TIMEOUT.as_secs();
        let detail = format!("the body did not arrive within {waited_s} s");
        Err(HttpProblem::too_slow(detail))
    })
}

/// Reads a body of at most `bytes_max` that may take longer, as long as more of it comes within
/// each [`BODY_TIMEOUT`]. For devices, whose networks may need minutes for a large one.
pub(crate) async fn read_slow_body(body: Body, bytes_max: usize) -> Result<Bytes, HttpProblem> {
    read_parts(body, bytes_max, BODY_TIMEOUT).await
}

/// Reads a body whose parts follow each other within `pause_max`.
async fn read_parts(
    body: Body,
    bytes_max: usize,
    pause_max: Duration,
) -> Result<Bytes, HttpProblem> {
    let announced = axum::body::HttpBody::size_hint(&body)
        .lower()
        .min(bytes_max as u64) as usize;
    let mut body = Limited::new(body, bytes_max);
    // One buffer: a list of parts of one byte each would need many times their size.
    let mut whole: Vec<u8> = Vec::new();
    loop {
        match tokio::time::timeout(pause_max, body.frame()).await {
            // Trailers are ignored.
            Ok(Some(Ok(frame))) => {
                let part = frame.into_data().unwrap_or_default();
                if whole.len() + part.len() > whole.capacity() {
                    // Each outgrown buffer stays in memory for a while. But a client must send a
                    // sixteenth of the size that it announces before it gets room for all.
                    let is_credible = whole.len() + part.len() >= announced / 16;
                    let rest = if is_credible {
                        announced.saturating_sub(whole.len())
                    } else {
                        0
                    };
                    long_copy(whole.len(), || whole.reserve(rest.max(part.len())));
                }
                whole.extend_from_slice(&part);
            }
            Ok(Some(Err(error))) if error.is::<LengthLimitError>() => {
                let detail = format!("the body is larger than {bytes_max} bytes");
                return Err(HttpProblem::too_large("/", detail));
            }
            Ok(Some(Err(error))) => {
                let detail = format!("the body is incomplete: {error}");
                return Err(HttpProblem::malformed("/", detail));
            }
            Ok(None) => break,
            Err(_) => {
                let detail = format!("no more of the body came for {} s", pause_max.as_secs());
                return Err(HttpProblem::too_slow(detail));
            }
        }
    }
    // A retained message would keep the spare room.
    Ok(long_copy(whole.len(), || whole.into_boxed_slice().into()))
}

#[cfg(test)]
mod tests {
    use axum::http::StatusCode;

    use super::*;

    /// A body of `parts` bytes, with a pause before each of them and before the end.
    fn slow_body(parts: usize, pause: Duration) -> Body {
        let next = move |left: usize| async move {
            tokio::time::sleep(pause).await;
            (left > 0).then(|| (Ok::<_, std::io::Error>("x"), left - 1))
        };
        Body::from_stream(futures::stream::unfold(parts, next))
    }

    #[tokio::test]
    async fn a_body_may_take_long_but_not_pause_for_long() {
        let pause = Duration::from_millis(200);
        let whole = read_parts(slow_body(9, pause), 9, 5 * pause).await;
        assert_eq!(whole.unwrap(), "x".repeat(9));
        let silent = read_parts(slow_body(1, 5 * pause), 9, pause).await;
        assert_eq!(silent.unwrap_err().status(), StatusCode::REQUEST_TIMEOUT);
        let large = read_parts(slow_body(3, Duration::ZERO), 2, pause).await;
        assert_eq!(large.unwrap_err().status(), StatusCode::PAYLOAD_TOO_LARGE);
    }
}
