//! Both versions of HTTP, with and without TLS, and the encodings of fixes.

use std::io::Write as _;
use std::sync::Arc;

use bytes::Bytes;
use flate2::Compression;
use flate2::write::GzEncoder;
use http_body_util::{BodyExt as _, Full};
use hyper::Request;
use hyper::client::conn::{http1, http2};
use hyper_util::rt::{TokioExecutor, TokioIo};
use meridian_proto::v1::{Position, PositionBatch};
use prost::Message as _;
use rustls::pki_types::ServerName;
use serde_json::{Value, json};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use super::{Ingest, ago, fix};
use crate::support::{Authority, Broker, free_port};

/// A connection whose requests follow each other.
pub(super) enum Connection {
    Http1(http1::SendRequest<Full<Bytes>>),
    Http2(http2::SendRequest<Full<Bytes>>),
}

impl Connection {
    pub(super) async fn open(
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        is_http2: bool,
    ) -> Connection {
        let io = TokioIo::new(stream);
        if is_http2 {
            let opened = http2::handshake(TokioExecutor::new(), io).await;
            let (requests, connection) = opened.unwrap();
            tokio::spawn(connection);
            Connection::Http2(requests)
        } else {
            let (requests, connection) = http1::handshake(io).await.unwrap();
            tokio::spawn(connection);
            Connection::Http1(requests)
        }
    }

    /// Returns the status and the body of the answer.
    pub(super) async fn post(
        &mut self,
        path: &str,
        headers: &[(&str, &str)],
        body: Vec<u8>,
    ) -> (u16, Value) {
        let mut request =
            Request::post(format!("http://127.0.0.1{path}")).header("Host", "127.0.0.1");
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let request = request.body(Full::new(Bytes::from(body))).unwrap();
        let answer = match self {
            Connection::Http1(requests) => {
                // The task of the connection may not have finished the last answer yet.
                requests.ready().await.unwrap();
                requests.send_request(request).await
            }
            Connection::Http2(requests) => requests.send_request(request).await,
        };
        let answer = answer.unwrap();
        let status = answer.status().as_u16();
        let body = answer.into_body().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&body).unwrap())
    }
}

fn gzip(bytes: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::best());
    encoder.write_all(bytes).unwrap();
    encoder.finish().unwrap()
}

fn position(ago_s: u64, lat_deg: f64) -> Position {
    Position {
        ts_ms: i64::try_from(1000 * ago(ago_s)).unwrap(),
        lat_deg,
        lon_deg: 24.95,
        ..Default::default()
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn all_encodings_of_fixes_are_understood_in_both_versions_of_http() {
    let ingest = Ingest::start("");
    let (json, protobuf, packed) = (
        ("Content-Type", "application/json"),
        ("Content-Type", "application/x-protobuf"),
        ("Content-Encoding", "gzip"),
    );
    let list = json!([fix(100, 60.101), fix(90, 60.102)]).to_string();
    let point = json!({
        "type": "Feature", "properties": { "ts": ago(80) },
        "geometry": { "type": "Point", "coordinates": [24.95, 60.103] },
    });
    let geojson = ("Content-Type", "application/geo+json");
    let positions = vec![position(70, 60.104), position(60, 60.105)];
    let batch = PositionBatch { positions }.encode_to_vec();
    let single = position(50, 60.106).encode_to_vec();
    for (device, is_http2) in [("one", false), ("two", true)] {
        let socket = TcpStream::connect(("127.0.0.1", ingest.port));
        let mut connection = Connection::open(socket.await.unwrap(), is_http2).await;
        let path = format!("/gps/hel/{device}");
        for (headers, body, fixes, lat) in [
            (vec![json, packed], gzip(list.as_bytes()), 2, 60.102),
            (vec![geojson], point.to_string().into_bytes(), 1, 60.103),
            (vec![protobuf, packed], gzip(&batch), 2, 60.105),
            (vec![protobuf], single.clone(), 1, 60.106),
        ] {
            let answer = connection.post(&path, &headers, body).await;
            assert_eq!(answer, (200, json!({ "fixes": fixes })), "{headers:?}");
            let position = ingest.broker.get(&format!("positions/{device}"));
            assert_eq!(position["lat"], lat, "{headers:?}");
        }
        // A few kilobytes that become more than a message may have.
        let bomb = gzip(&vec![b' '; 10 << 20]);
        let (status, problem) = connection.post(&path, &[json, packed], bomb).await;
        assert_eq!(status, 413, "{problem}");
        let (status, _) = connection.post("/publish/t", &[], Vec::new()).await;
        assert_eq!(status, 200, "the connection goes on");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_agrees_on_the_version_in_tls_and_proves_its_user_by_certificate() {
    let authority = Authority::new();
    let port = free_port();
    let acl = authority.path("acl.toml");
    let rules = "[[rule]]\nusers = [\"*\"]\npublish = [\"gps/+/%u/position\"]\n";
    std::fs::write(&acl, rules).unwrap();
    let more = format!("client_ca = {:?}", authority.path("ca.pem"));
    let listener = authority.listener("http_ingest", port, &more);
    let broker = Broker::start(&format!(
        "{listener}[auth]\nacl_file = {acl:?}\nallow_anonymous = false\n"
    ));
    let bus = authority.device("bus", 1);
    for (offered, chosen) in [
        (vec!["h2", "http/1.1"], Some("h2")),
        (vec!["http/1.1"], Some("http/1.1")),
        (vec![], None),
    ] {
        let mut config = authority.client(Some(&bus));
        config.alpn_protocols = offered.iter().map(|name| name.as_bytes().into()).collect();
        let socket = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
        let name = ServerName::try_from("127.0.0.1").unwrap();
        let stream = TlsConnector::from(Arc::new(config)).connect(name, socket);
        let stream = stream.await.unwrap();
        let agreed = stream.get_ref().1.alpn_protocol();
        assert_eq!(agreed, chosen.map(str::as_bytes), "{offered:?}");
        let mut connection = Connection::open(stream, chosen == Some("h2")).await;
        let body = fix(10, 60.15).to_string().into_bytes();
        for (path, expected) in [("/gps/hel/bus", 200), ("/gps/hel/truck", 403)] {
            let (status, answer) = connection.post(path, &[], body.clone()).await;
            assert_eq!(status, expected, "{answer}");
        }
    }
    assert_eq!(broker.get("positions/bus")["lat"], 60.15);
}
