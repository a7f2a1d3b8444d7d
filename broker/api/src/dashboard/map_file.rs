//! `/map.pmtiles`: the file of `dashboard.map`, of which the page reads ranges (RFC 9110 §14).
//!
//! Each request opens the file, so an operator can replace it while the node runs.

use std::io::{self, SeekFrom};
use std::ops::Range;
use std::path::Path;

use axum::body::Body;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderName, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use meridian_gateways::http::HttpProblem;
use tokio::fs::File;
use tokio::io::{AsyncReadExt as _, AsyncSeekExt as _};

use crate::ApiState;

/// The header of PMTiles. It has the sizes of all sections, and so changes with the content.
const HEADER_BYTES: u64 = 127;
/// Bytes of an answer that are in memory at a time.
const CHUNK_BYTES: u64 = 64 << 10;

/// The bytes that a request asks for.
#[derive(Debug, PartialEq, Eq)]
enum AskedBytes {
    All,
    Part(Range<u64>),
    BeyondEnd,
}

pub(super) async fn serve(State(api): ApiState, request: HeaderMap) -> Response {
    let Some(path) = &api.page_servers.config.map else {
        let detail = "this node has no map file: set dashboard.map";
        return HttpProblem::not_found(detail).into_response();
    };
    answer(path, &request).await.unwrap_or_else(|error| {
        let detail = format!("the file of dashboard.map cannot be read: {error}");
        HttpProblem::unavailable(detail).into_response()
    })
}

async fn answer(path: &Path, request: &HeaderMap) -> io::Result<Response> {
    let mut file = File::open(path).await?;
    let file_bytes = file.metadata().await?.len();
    let tag = tag_of(&mut file, file_bytes).await?;
    let given = |name: HeaderName| request.get(name).and_then(|value| value.to_str().ok());
    let is_known = given(header::IF_NONE_MATCH) == Some(tag.as_str());
    let is_same_file = given(header::IF_RANGE).is_none_or(|known| known == tag);
    let asked = given(header::RANGE).filter(|_| is_same_file);
    let asked = asked.map_or(AskedBytes::All, |range| asked_bytes(range, file_bytes));
    let headers = [
        (header::ETAG, tag.as_str()),
        (header::ACCEPT_RANGES, "bytes"),
        (header::CONTENT_TYPE, "application/vnd.pmtiles"),
        (header::CACHE_CONTROL, "private, no-cache"),
    ];
    Ok(match asked {
        _ if is_known => (StatusCode::NOT_MODIFIED, headers).into_response(),
        AskedBytes::All => (headers, content(file, 0..file_bytes).await?).into_response(),
        AskedBytes::Part(range) => {
            let part = format!("bytes {}-{}/{file_bytes}", range.start, range.end - 1);
            let part = [(header::CONTENT_RANGE, part)];
            let content = content(file, range).await?;
            (StatusCode::PARTIAL_CONTENT, headers, part, content).into_response()
        }
        AskedBytes::BeyondEnd => {
            let size = [(header::CONTENT_RANGE, format!("bytes */{file_bytes}"))];
            (StatusCode::RANGE_NOT_SATISFIABLE, size).into_response()
        }
    })
}

/// The ETag follows from the content, so that all nodes behind a load balancer have the same one.
async fn tag_of(file: &mut File, file_bytes: u64) -> io::Result<String> {
    let mut header = Vec::new();
    file.take(HEADER_BYTES).read_to_end(&mut header).await?;
    let mut checksum = flate2::Crc::new();
    checksum.update(&header);
    Ok(format!("\"{file_bytes:x}-{:08x}\"", checksum.sum()))
}

async fn content(mut file: File, range: Range<u64>) -> io::Result<Response> {
    file.seek(SeekFrom::Start(range.start)).await?;
    let length = range.end - range.start;
    let chunks = futures::stream::try_unfold((file, length), |(mut file, left)| async move {
        if left == 0 {
            return io::Result::Ok(None);
        }
        let count = left.min(CHUNK_BYTES);
        let mut chunk = vec![0; count as usize];
        file.read_exact(&mut chunk).await?;
        Ok(Some((chunk, (file, left - count))))
    });
    let length = [(header::CONTENT_LENGTH, length.to_string())];
    Ok((length, Body::from_stream(chunks)).into_response())
}

/// Reads a Range header. A server may ignore one that is invalid or has several ranges.
fn asked_bytes(header: &str, file_bytes: u64) -> AskedBytes {
    let range = || -> Option<Range<u64>> {
        match header.strip_prefix("bytes=")?.split_once('-')? {
            ("", count) => Some(file_bytes.saturating_sub(count.parse().ok()?)..file_bytes),
            (first, "") => Some(first.parse().ok()?..file_bytes),
            (first, last) => {
                let (first, last): (u64, u64) = (first.parse().ok()?, last.parse().ok()?);
                (first <= last).then(|| first..last.saturating_add(1).min(file_bytes))
            }
        }
    };
    match range() {
        None => AskedBytes::All,
        Some(range) if range.is_empty() => AskedBytes::BeyondEnd,
        Some(range) => AskedBytes::Part(range),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_ends_with_the_file_and_an_invalid_one_is_ignored() {
        for (header, expected) in [
            ("bytes=0-0", AskedBytes::Part(0..1)),
            ("bytes=10-18446744073709551615", AskedBytes::Part(10..100)),
            ("bytes=90-", AskedBytes::Part(90..100)),
            ("bytes=-10", AskedBytes::Part(90..100)),
            ("bytes=-1000", AskedBytes::Part(0..100)),
            ("bytes=100-200", AskedBytes::BeyondEnd),
            ("bytes=-0", AskedBytes::BeyondEnd),
            ("bytes=5-4", AskedBytes::All),
            ("bytes=0-1,5-6", AskedBytes::All),
            ("bytes=-", AskedBytes::All),
            ("lines=0-1", AskedBytes::All),
        ] {
            assert_eq!(asked_bytes(header, 100), expected, "{header}");
        }
    }
}
