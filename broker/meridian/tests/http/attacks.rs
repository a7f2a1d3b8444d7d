//! Requests of attackers and of broken clients: none does harm, or prevents other requests.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use super::{field, raw};
use crate::support::Broker;

fn status_with_host(port: u16, path: &str, host: &str) -> u16 {
    let request = format!("GET {path} HTTP/1.1\r\n{host}Connection: close\r\n\r\n");
    let answer = raw(port, &request, Duration::from_secs(30));
    let status = answer
        .split(' ')
        .nth(1)
        .and_then(|status| status.parse().ok());
    status.unwrap_or_else(|| panic!("{path} {host:?}: {answer:?}"))
}

#[test]
fn a_request_of_another_origin_changes_nothing() {
    let broker = Broker::start("");
    let agent: ureq::Agent = ureq::Agent::config_builder()
        .http_status_as_error(false)
        .build()
        .into();
    let response = agent
        .delete(broker.api("clients/x"))
        .header("Origin", "http://evil.example")
        .call()
        .unwrap();
    assert_eq!(response.status(), 403);
}

/// All kinds of calls but the health checks.
const GUARDED: [&str; 4] = [
    "/api/v1/nodes",
    "/api/v1/fences",
    "/metrics",
    "/openapi.json",
];
/// Files of the dashboard, which have no data. One of them is the form to sign in.
const PAGES: [&str; 2] = ["/", "/dashboard.js"];

#[test]
fn on_loopback_a_request_must_name_loopback() {
    let broker = Broker::start("");
    let port = broker.http;
    for path in GUARDED.into_iter().chain(PAGES) {
        for host in [
            "localhost",
            "LocalHost:80",
            "127.0.0.1",
            "127.1.2.3:9",
            "[::1]",
            "x.localhost",
        ] {
            let header = format!("Host: {host}\r\n");
            assert_eq!(status_with_host(port, path, &header), 200, "{path} {host}");
        }
        for header in [
            "Host: evil.example\r\n",
            "Host: localhost.evil.example\r\n",
            "Host: 10.0.0.1\r\n",
            "Host: \r\n",
            "",
            "Host: localhost\r\nHost: evil.example\r\n",
            "Host: evil.example\r\nAuthorization: Bearer \r\n",
        ] {
            assert_eq!(
                status_with_host(port, path, header),
                403,
                "{path} {header:?}"
            );
        }
        let absolute = format!("http://evil.example{path}");
        assert_eq!(
            status_with_host(port, &absolute, "Host: localhost\r\n"),
            403,
            "{path}"
        );
    }
    for path in ["/healthz", "/readyz"] {
        assert_eq!(
            status_with_host(port, path, "Host: evil.example\r\n"),
            200,
            "{path}"
        );
    }
    let answer = raw(
        port,
        "DELETE /api/v1/fences/x HTTP/1.1\r\nHost: evil.example\r\nConnection: close\r\n\r\n",
        Duration::from_secs(30),
    );
    assert!(
        answer.starts_with("HTTP/1.1 403") && answer.contains("application/problem+json"),
        "{answer}"
    );
}

/// A reverse proxy on the same machine always comes from loopback.
#[test]
fn a_configured_token_is_asked_for_on_loopback_too() {
    let broker = Broker::start("[auth]\napi_token = \"secret\"\n");
    let port = broker.http;
    for path in GUARDED {
        for host in ["localhost", "fleet.example"] {
            for authorization in [
                "",
                "Authorization: Bearer wrong\r\n",
                "Authorization: Bearer \r\n",
                // S25: admin and public.
                "Authorization: Basic YWRtaW46cHVibGlj\r\n",
            ] {
                let header = format!("Host: {host}\r\n{authorization}");
                assert_eq!(
                    status_with_host(port, path, &header),
                    401,
                    "{path} {header}"
                );
            }
            // The form in which a browser sends it: user x and password secret.
            for credentials in ["Bearer secret", "Basic eDpzZWNyZXQ="] {
                let header = format!("Host: {host}\r\nAuthorization: {credentials}\r\n");
                assert_eq!(
                    status_with_host(port, path, &header),
                    200,
                    "{path} {header}"
                );
            }
        }
    }
    // The dashboard has a form, and needs no dialog of the browser.
    for (header, has_dialog) in [("", true), ("X-Requested-With: dashboard\r\n", false)] {
        let request = format!(
            "GET /metrics HTTP/1.1\r\nHost: fleet.example\r\n{header}Connection: close\r\n\r\n"
        );
        let answer = raw(port, &request, Duration::from_secs(30)).to_lowercase();
        assert!(answer.contains("www-authenticate: bearer"), "{answer}");
        let found = answer.contains("www-authenticate: basic");
        assert_eq!(found, has_dialog, "{answer}");
    }
    for path in ["/healthz", "/readyz"].into_iter().chain(PAGES) {
        assert_eq!(status_with_host(port, path, "Host: x\r\n"), 200, "{path}");
    }
}

#[test]
fn incomplete_http_requests_time_out_and_do_not_block_other_requests() {
    let broker = Broker::start("");
    let started = Instant::now();
    let halves: Vec<TcpStream> = [
        "",
        "G",
        "GET /healthz HTTP/1.1\r\nHost: localhost\r\nX-Slow: ",
    ]
    .iter()
    .cycle()
    .take(300)
    .map(|half| {
        let mut stream = TcpStream::connect(("127.0.0.1", broker.http)).unwrap();
        stream.write_all(half.as_bytes()).unwrap();
        stream
    })
    .collect();
    assert_eq!(
        status_with_host(broker.http, "/healthz", "Host: localhost\r\n"),
        200
    );
    for mut stream in halves {
        stream
            .set_read_timeout(Some(Duration::from_secs(60)))
            .unwrap();
        let mut rest = Vec::new();
        let closed = stream.read_to_end(&mut rest);
        let reset = closed
            .as_ref()
            .is_err_and(|error| error.kind() == std::io::ErrorKind::ConnectionReset);
        assert!(
            closed.is_ok() || reset,
            "{closed:?} after {:?}",
            started.elapsed()
        );
    }
}

#[test]
fn a_head_too_large_and_a_body_too_large_are_refused() {
    let broker = Broker::start("");
    let large = "x".repeat(500_000);
    let head = format!("GET /healthz HTTP/1.1\r\nHost: localhost\r\nX: {large}\r\n\r\n");
    let mut stream = TcpStream::connect(("127.0.0.1", broker.http)).unwrap();
    // The server may close the connection during the write.
    let _cut_off = stream.write_all(head.as_bytes());
    let mut start = [0; 12];
    if stream.read_exact(&mut start).is_ok() {
        assert_eq!(&start, b"HTTP/1.1 431");
    }
    let body = format!(
        "{{\"topic\":\"a\",\"payload\":\"{}\"}}",
        "x".repeat(4 << 20)
    );
    let request = format!(
        "POST /api/v1/publish HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let answer = raw(broker.http, &request, Duration::from_secs(30));
    assert!(answer.starts_with("HTTP/1.1 413 "), "{answer}");
    let (_, document) = answer.split_once("\r\n\r\n").unwrap();
    let document = serde_json::from_str(document).unwrap();
    assert_eq!(field(413, &document, "publish"), "/");
    let negative = "PUT /api/v1/fences HTTP/1.1\r\nHost: localhost\r\nContent-Length: -1\r\n\r\n";
    let answer = raw(broker.http, negative, Duration::from_secs(30));
    assert!(answer.starts_with("HTTP/1.1 400"), "{answer}");
}

/// A proxy that uses the Content-Length takes the second request for a part of the first, or the
/// other way round (RFC 9112 §6.1).
#[test]
fn s40_after_a_request_with_two_lengths_no_other_request_is_answered() {
    let broker = Broker::start("");
    let lengths = ["Content-Length: 5", "Transfer-Encoding: chunked"];
    for [first, second] in [lengths, [lengths[1], lengths[0]]] {
        let request = format!(
            "POST /api/v1/reload HTTP/1.1\r\nHost: localhost\r\n{first}\r\n{second}\r\n\r\n0\r\n\r\n\
             GET /healthz HTTP/1.1\r\nHost: localhost\r\n\r\n"
        );
        let answer = raw(broker.http, &request, Duration::from_secs(30));
        assert_eq!(answer.matches("HTTP/1.1 ").count(), 1, "{answer}");
        assert!(answer.contains("connection: close"), "{answer}");
    }
}

#[test]
fn s40_dots_in_a_path_reach_no_other_folder() {
    let broker = Broker::start("");
    for path in [
        "/%2e%2e/%2e%2e/etc/passwd",
        "/../../etc/passwd",
        "/..%2f..%2fetc%2fpasswd",
        "/dashboard.js/%2e%2e/metrics",
        "/healthz/../metrics",
        "/api/v1/fences/%2e%2e",
    ] {
        let status = status_with_host(broker.http, path, "Host: localhost\r\n");
        assert_eq!(status, 404, "{path}");
    }
}
