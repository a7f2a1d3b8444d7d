//! Bodies of requests: read within limits, and decompressed.

use std::io::{self, Read as _};

use axum::body::{Body, Bytes, HttpBody as _};
use axum::http::{HeaderMap, header};
use flate2::bufread::MultiGzDecoder;

use super::RETRY_AFTER;
use super::backend::IngestBackend;
use crate::http::{HttpProblem, read_slow_body};

/// Size of a body, bytes, above which it is not waited for while memory is short.
const LARGE_BYTES: u64 = 256 << 10;

/// Reads a body. Neither its size nor its decompressed size may exceed the size of an MQTT packet.
pub(super) async fn read(
    backend: &IngestBackend,
    headers: &HeaderMap,
    body: Body,
) -> Result<Bytes, HttpProblem> {
    let is_compressed = is_gzip(headers)?;
    let bytes_max = backend.payload_bytes_max();
    let size = body.size_hint();
    if size.lower() > bytes_max as u64 {
        return Err(too_large(bytes_max));
    }
    let may_be_large = size.upper().is_none_or(|bytes| bytes > LARGE_BYTES);
    let bytes = tokio::select! {
        biased;
        () = backend.memory_is_short(), if may_be_large => {
            let detail = "the broker is short of memory, and takes no large messages";
            return Err(HttpProblem::unavailable(detail).retry_after(RETRY_AFTER));
        }
        bytes = read_slow_body(body, bytes_max) => bytes?,
    };
    if !is_compressed {
        return Ok(bytes);
    }
    match inflate(&bytes, bytes_max) {
        Ok(Some(inflated)) => Ok(inflated),
        Ok(None) => Err(too_large(bytes_max)),
        Err(error) => Err(HttpProblem::invalid(
            "/",
            format!("the body is not valid gzip: {error}"),
        )),
    }
}

fn too_large(bytes_max: usize) -> HttpProblem {
    let detail = format!("the body is larger than {bytes_max} bytes (limits.max_packet)");
    HttpProblem::too_large("/", detail)
}

fn is_gzip(headers: &HeaderMap) -> Result<bool, HttpProblem> {
    let Some(coding) = headers.get(header::CONTENT_ENCODING) else {
        return Ok(false);
    };
    let coding = coding.as_bytes().trim_ascii().to_ascii_lowercase();
    match &coding[..] {
        b"gzip" | b"x-gzip" => Ok(true),
        b"identity" | b"" => Ok(false),
        _ => Err(HttpProblem::unsupported(
            "Content-Encoding",
            "the body must be uncompressed, or compressed with gzip",
        )),
    }
}

/// Decompresses `bytes`; `None` if the result would have more than `bytes_max` bytes.
fn inflate(bytes: &[u8], bytes_max: usize) -> io::Result<Option<Bytes>> {
    let mut inflated = Vec::new();
    MultiGzDecoder::new(bytes)
        .take(bytes_max as u64 + 1)
        .read_to_end(&mut inflated)?;
    Ok((inflated.len() <= bytes_max).then(|| inflated.into()))
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use flate2::Compression;
    use flate2::write::GzEncoder;

    use super::*;

    fn gzip(bytes: &[u8]) -> Vec<u8> {
        let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
        encoder.write_all(bytes).expect("written");
        encoder.finish().expect("finished")
    }

    #[test]
    fn a_body_is_decompressed_up_to_the_limit() {
        let packed = gzip(&[b'x'; 1000]);
        let inflated = inflate(&packed, 1000).expect("valid");
        assert_eq!(inflated.expect("it fits").len(), 1000);
        assert_eq!(inflate(&packed, 999).expect("valid"), None);
        let bomb = gzip(&vec![0; 10 << 20]);
        assert_eq!(inflate(&bomb, 1 << 20).expect("valid"), None);
        assert!(inflate(&packed[..packed.len() / 2], 1000).is_err());
        assert!(inflate(b"plain", 1000).is_err());
    }

    #[test]
    fn other_codings_are_refused() {
        for (coding, expected) in [
            ("gzip", Some(true)),
            ("X-GZIP", Some(true)),
            ("identity", Some(false)),
            ("br", None),
            ("gzip, gzip", None),
        ] {
            let mut headers = HeaderMap::new();
            headers.insert(header::CONTENT_ENCODING, coding.parse().expect("a header"));
            assert_eq!(is_gzip(&headers).ok(), expected, "{coding}");
        }
        assert_eq!(is_gzip(&HeaderMap::new()).ok(), Some(false));
    }
}
