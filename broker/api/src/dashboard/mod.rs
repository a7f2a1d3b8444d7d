//! `/`: the page for dispatchers, operators and developers.
//!
//! `browser ─► **page** ─► the API`. The page gets all data from the public API and from the
//! WebSocket listener. If a token is required, the browser asks for it as a password, and sends it
//! with each call.
//!
//! The sources are in `dashboard/`. `scripts/dashboard build` writes the files in `built/`, so that
//! `cargo build` needs no Node.js.

mod files;
mod map_file;
mod policy;

use std::io::Read as _;
use std::sync::Arc;

use axum::Router;
use axum::extract::State;
use axum::http::{HeaderMap, HeaderValue, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::get;
use flate2::read::GzDecoder;
use meridian_gateways::http::HttpProblem;
pub use policy::PageServers;

use crate::{Api, ApiState};

/// A file of the page.
struct PageFile {
    /// Its path on the server.
    path: &'static str,
    /// Its content type.
    kind: &'static str,
    /// Its content, compressed with gzip.
    gzipped: &'static [u8],
}

impl PageFile {
    /// Changes with the content: the checksum and the length at the end of the gzip format
    /// (RFC 1952 §2.3.1).
    fn tag(&self) -> u64 {
        let end = self.gzipped.last_chunk();
        end.map_or(0, |end| u64::from_be_bytes(*end))
    }
}

/// The files of the page, and its map.
pub(super) fn routes() -> Router<Arc<Api>> {
    let mut router = Router::new().route("/map.pmtiles", get(map_file::serve));
    for file in files::FILES {
        let serve = move |State(api): ApiState, request: HeaderMap| async move {
            answer(file, &api.page_servers, &request)
        };
        router = router.route(file.path, get(serve));
    }
    router
}

/// Sends a file; to a browser that has it already, only the confirmation.
fn answer(file: &PageFile, servers: &PageServers, request: &HeaderMap) -> Response {
    let tag = format!("W/\"{:016x}\"", file.tag());
    let is_known = request
        .get(header::IF_NONE_MATCH)
        .is_some_and(|known| known.as_bytes() == tag.as_bytes());
    let (status, body, coding) = if is_known {
        (StatusCode::NOT_MODIFIED, Vec::new(), None)
    } else if accepts_gzip(request) {
        (StatusCode::OK, file.gzipped.to_vec(), Some("gzip"))
    } else {
        let mut plain = Vec::new();
        if let Err(error) = GzDecoder::new(file.gzipped).read_to_end(&mut plain) {
            let detail = format!("the file {} is damaged: {error}", file.path);
            return HttpProblem::unavailable(detail).into_response();
        }
        (StatusCode::OK, plain, None)
    };
    let mut response = (status, body).into_response();
    let headers = response.headers_mut();
    headers.insert(header::CONTENT_TYPE, HeaderValue::from_static(file.kind));
    headers.insert(header::CONTENT_SECURITY_POLICY, servers.policy(request));
    // Kept, and compared with the node's file each time: a new release replaces it at once.
    headers.insert(
        header::CACHE_CONTROL,
        HeaderValue::from_static("private, no-cache"),
    );
    headers.insert(header::VARY, HeaderValue::from_static("accept-encoding"));
    if let Ok(tag) = HeaderValue::from_str(&tag) {
        headers.insert(header::ETAG, tag);
    }
    if let Some(coding) = coding {
        headers.insert(header::CONTENT_ENCODING, HeaderValue::from_static(coding));
    }
    response
}

/// Whether the client takes compressed answers. A weight of 0 means that it does not (RFC 9110
/// §12.5.3).
fn accepts_gzip(request: &HeaderMap) -> bool {
    let accepted = request.get_all(header::ACCEPT_ENCODING).iter();
    let mut codings = accepted
        .filter_map(|value| value.to_str().ok())
        .flat_map(|value| value.split(','))
        .map(|coding| coding.replace(' ', "").to_ascii_lowercase());
    codings.any(|coding| match coding.split_once(";q=") {
        Some((name, weight)) => {
            name == "gzip" && weight.contains(|c: char| ('1'..='9').contains(&c))
        }
        None => coding == "gzip",
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::path::Path;

    use super::*;

    fn asked(header: header::HeaderName, value: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(header, HeaderValue::from_static(value))])
    }

    #[test]
    fn every_built_file_has_a_route() {
        let built = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/dashboard/built");
        let names: BTreeSet<String> = std::fs::read_dir(built)
            .unwrap()
            .map(|entry| {
                let name = entry.unwrap().file_name().into_string().unwrap();
                match name.strip_suffix(".gz").unwrap() {
                    "index.html" => "/".to_owned(),
                    name => format!("/{name}"),
                }
            })
            .collect();
        let routed = files::FILES.iter().map(|file| file.path.to_owned());
        let routed: BTreeSet<String> = routed.collect();
        assert_eq!(names, routed);
    }

    #[test]
    fn files_are_compressed_only_for_clients_that_accept_it() {
        for (accepted, expected) in [
            ("gzip, deflate, br", true),
            ("br;q=1.0, GZIP;q=0.8", true),
            ("gzip;q=0", false),
            ("gzip; q=0.000", false),
            ("identity", false),
            ("", false),
        ] {
            let request = asked(header::ACCEPT_ENCODING, accepted);
            assert_eq!(accepts_gzip(&request), expected, "{accepted}");
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }

    #[test]
    fn a_browser_that_has_the_file_gets_no_content() {
        let file = &files::FILES[0];
        let servers = PageServers::default();
        let first = answer(file, &servers, &HeaderMap::new());
        assert_eq!(first.status(), StatusCode::OK);
        let tag = first.headers()[header::ETAG].clone();
        let again = HeaderMap::from_iter([(header::IF_NONE_MATCH, tag)]);
        let again = answer(file, &servers, &again);
        assert_eq!(again.status(), StatusCode::NOT_MODIFIED);
        let old = asked(header::IF_NONE_MATCH, "W/\"0\"");
        assert_eq!(answer(file, &servers, &old).status(), StatusCode::OK);
    }
}
