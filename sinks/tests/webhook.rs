//! The webhook sink against a server with programmed answers. OpenSSL checks the signatures.

mod messages;
mod secret;

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use meridian_sinks::webhook::{WebhookOptions, WebhookSink};
use meridian_sinks::{Cursors, DeadLetters, Pipeline, PipelineOptions, Sink, SinkError, SinkState};
use serde_json::Value;

use crate::support::{CursorsInFile, Logs, quick, records, until};

/// One received request.
#[derive(Debug, Clone)]
struct Request {
    head: String,
    body: String,
}

impl Request {
    fn header(&self, name: &str) -> Option<&str> {
        let mut lines = self.head.lines();
        lines.find_map(|line| {
            let (found, value) = line.split_once(':')?;
            found.eq_ignore_ascii_case(name).then(|| value.trim())
        })
    }

    fn ids(&self) -> Vec<String> {
        let body: Value = serde_json::from_str(&self.body).unwrap();
        let events = body["events"].as_array().unwrap();
        let id = |event: &Value| event["event_id"].as_str().unwrap().to_owned();
        events.iter().map(id).collect()
    }
}

/// An HTTP server. `answer` gets the number of the request and the request itself, and returns a
/// status line, or `None` for no answer.
struct HttpServer {
    port: u16,
    requests: Arc<Mutex<Vec<Request>>>,
    connections: Arc<AtomicUsize>,
}

impl HttpServer {
    fn start(answer: impl Fn(usize, &Request) -> Option<String> + Send + Sync + 'static) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let requests: Arc<Mutex<Vec<Request>>> = Arc::default();
        let (received, answer) = (Arc::clone(&requests), Arc::new(answer));
        let connections: Arc<AtomicUsize> = Arc::default();
        let opened = Arc::clone(&connections);
        // The thread ends with the test process.
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                opened.fetch_add(1, Ordering::Relaxed);
                let (received, answer) = (Arc::clone(&received), Arc::clone(&answer));
                std::thread::spawn(move || serve(&stream.unwrap(), &received, &*answer));
            }
        });
        HttpServer {
            port,
            requests,
            connections,
        }
    }

    fn url(&self) -> String {
        format!("http://127.0.0.1:{}/hook?x=1", self.port)
    }

    fn requests(&self) -> Vec<Request> {
        self.requests.lock().unwrap().clone()
    }
}

fn serve(
    stream: &TcpStream,
    received: &Mutex<Vec<Request>>,
    answer: &dyn Fn(usize, &Request) -> Option<String>,
) {
    let mut reader = BufReader::new(stream);
    loop {
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            if reader.read_line(&mut head).unwrap_or(0) == 0 {
                return;
            }
        }
        let mut request = Request {
            head,
            body: String::new(),
        };
        let length = request.header("content-length").unwrap().parse().unwrap();
        let mut body = vec![0; length];
        reader.read_exact(&mut body).unwrap();
        request.body = String::from_utf8(body).unwrap();
        let number = {
            let mut received = received.lock().unwrap();
            received.push(request.clone());
            received.len() - 1
        };
        let Some(status) = answer(number, &request) else {
            // Keep the connection open without an answer.
            std::thread::sleep(Duration::from_secs(30));
            return;
        };
        let mut stream = stream;
        let body = if status.starts_with("200") {
            "{\"ok\": true}"
        } else {
            ""
        };
        let length = body.len();
        let sent = write!(
            stream,
            "HTTP/1.1 {status}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        if sent.is_err() {
            return;
        }
    }
}

fn ok(_: usize, _: &Request) -> Option<String> {
    Some("200 OK".into())
}

fn sink(url: &str, folder: &Path) -> WebhookSink {
    sink_with_timeout(url, folder, Duration::from_secs(30))
}

/// A sink that soon gives up a request, for tests that repeat it.
fn impatient_sink(url: &str, folder: &Path) -> WebhookSink {
    sink_with_timeout(url, folder, Duration::from_millis(500))
}

fn sink_with_timeout(url: &str, folder: &Path, timeout: Duration) -> WebhookSink {
    let secret = Some("correct horse".to_owned());
    let mut options = WebhookOptions::new(url, secret, None).unwrap();
    options.timeout = timeout;
    let cursors = Arc::new(CursorsInFile(folder.join("hook.cursors")));
    WebhookSink::new(
        options,
        cursors,
        DeadLetters::new(folder.join("dead.ndjson")),
    )
}

fn cursors(next: u64) -> Cursors {
    Cursors::from([("s".to_owned(), next)])
}

/// Returns each id once, in order of first arrival. If an answer comes too late, the whole request
/// is sent again.
fn first_arrivals(ids: impl Iterator<Item = String>) -> Vec<String> {
    let mut seen = BTreeSet::new();
    ids.filter(|id| seen.insert(id.clone())).collect()
}

#[tokio::test]
async fn a_request_holds_the_events_and_a_signature_that_openssl_agrees_with() {
    let (server, folder) = (HttpServer::start(ok), tempfile::tempdir().unwrap());
    let mut sink = sink(&server.url(), folder.path());
    assert_eq!(sink.open(&[]).await.unwrap(), Cursors::new());
    sink.write(&records("s", 4, 9), &cursors(9)).await.unwrap();
    let [request] = &server.requests()[..] else {
        panic!("one batch is one request")
    };
    assert!(request.head.starts_with("POST /hook?x=1 HTTP/1.1\r\n"));
    assert_eq!(request.header("content-type"), Some("application/json"));
    assert_eq!(request.header("meridian-delivery"), Some("s-4"));
    let id = request.header("meridian-delivery-id").unwrap();
    assert!(id.starts_with("s-4-"), "{id}");
    assert_eq!(request.ids(), ["s-4", "s-5", "s-6", "s-7", "s-8"]);
    let signature = request.header("meridian-signature").unwrap();
    let (time, v1) = signature.split_once(",v1=").unwrap();
    let mut openssl = Command::new("openssl")
        .args(["dgst", "-sha256", "-hmac", "correct horse", "-r"])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let signed = format!("{}.{}", time.strip_prefix("t=").unwrap(), request.body);
    let mut stdin = openssl.stdin.take().unwrap();
    stdin.write_all(signed.as_bytes()).unwrap();
    drop(stdin);
    let done = openssl.wait_with_output().unwrap();
    let output = String::from_utf8(done.stdout).unwrap();
    assert_eq!(output.split_whitespace().next(), Some(v1));
    // A new sink reads the stored cursor.
    assert_eq!(
        self::sink(&server.url(), folder.path())
            .open(&[])
            .await
            .unwrap(),
        cursors(9)
    );
}

#[tokio::test]
async fn a_redirect_is_not_followed() {
    let redirect_target = HttpServer::start(ok);
    let to = redirect_target.url();
    let server = HttpServer::start(move |_, _| Some(format!("302 Found\r\nLocation: {to}")));
    let folder = tempfile::tempdir().unwrap();
    let mut sink = sink(&server.url(), folder.path());
    sink.open(&[]).await.unwrap();
    let Err(SinkError::Blocked(error)) = sink.write(&records("s", 0, 3), &cursors(3)).await else {
        panic!("a redirect is a success")
    };
    assert!(
        error.contains("302") && error.contains("redirect"),
        "{error}"
    );
    assert!(redirect_target.requests().is_empty());
}

#[tokio::test]
async fn a_name_that_resolves_to_this_machine_is_refused() {
    let (server, folder) = (HttpServer::start(ok), tempfile::tempdir().unwrap());
    // Some resolvers map every subdomain of localhost to this machine, and others none. The request
    // must fail in both cases.
    let url = server.url().replace("127.0.0.1", "rebound.localhost");
    let mut sink = sink(&url, folder.path());
    sink.open(&[]).await.unwrap();
    assert!(sink.write(&records("s", 0, 3), &cursors(3)).await.is_err());
    assert!(server.requests().is_empty());
}

#[tokio::test]
async fn events_that_a_slow_server_refuses_become_dead_letters() {
    let is_poison = |id: &String| ["s-3", "s-12"].contains(&&**id) || id.ends_with('7');
    let server = HttpServer::start(move |_, request| {
        // All requests of a batch together take longer than the time limit for a batch.
        std::thread::sleep(Duration::from_millis(50));
        let refused = request.ids().iter().any(is_poison);
        let status = ["204 No Content", "422 Unprocessable"][usize::from(refused)];
        Some(status.into())
    });
    let folder = tempfile::tempdir().unwrap();
    let sink = impatient_sink(&server.url(), folder.path());
    let options = PipelineOptions {
        write_timeout: Duration::from_millis(500),
        ..quick()
    };
    let pipeline = Pipeline::start("hook", sink, Logs::of([("s", 50)]), options);
    until(|| pipeline.status().lag.events == 0).await;
    let status = pipeline.status();
    pipeline.stop().await;
    assert_eq!((status.dead_letters, status.written), (7, 43));
    let (all, requests) = ((0..50).map(|at| format!("s-{at}")), server.requests());
    let (poison, fine): (Vec<String>, Vec<String>) = all.partition(is_poison);
    let received = requests.iter().map(Request::ids);
    let received = received.filter(|ids| !ids.iter().any(is_poison));
    assert_eq!(first_arrivals(received.flatten()), fine);
    let dead = std::fs::read_to_string(folder.path().join("dead.ndjson")).unwrap();
    let dead = dead
        .lines()
        .map(|line| -> Value { serde_json::from_str(line).unwrap() });
    let id = |dead: Value| {
        assert!(dead["reason"].as_str().unwrap().contains("422"), "{dead}");
        dead["event"]["event_id"].as_str().unwrap().to_owned()
    };
    assert_eq!(first_arrivals(dead.map(id)), poison);
}

#[tokio::test]
async fn failed_and_timed_out_requests_are_retried_in_order() {
    let server = HttpServer::start(|number, _| match number % 4 {
        1 => Some("503 Service Unavailable".into()),
        2 => None,
        3 => Some("429 Too Many Requests".into()),
        _ => Some("200 OK".into()),
    });
    let folder = tempfile::tempdir().unwrap();
    let sink = impatient_sink(&server.url(), folder.path());
    let pipeline = Pipeline::start("hook", sink, Logs::of([("s", 150)]), quick());
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(pipeline.status().state, SinkState::Running);
    pipeline.stop().await;
    let first_arrivals = first_arrivals(server.requests().iter().flat_map(Request::ids));
    let all: Vec<String> = (0..150).map(|offset| format!("s-{offset}")).collect();
    assert_eq!(first_arrivals, all);
}

/// By convention, a receiver drops a request whose id it knows. Receivers for release 0.1
/// compare `Meridian-Delivery` with the `event_id` of the first event.
#[tokio::test]
async fn a_receiver_that_drops_known_deliveries_gets_every_event() {
    let logs = Logs::of([("a", 3), ("b", 2)]);
    let more = Arc::clone(&logs);
    let server = HttpServer::start(move |number, _| {
        // More events arrive while the first answer is missing.
        more.grow("a", 20);
        more.grow("b", 20);
        (number % 3 > 0).then(|| "200 OK".into())
    });
    let folder = tempfile::tempdir().unwrap();
    let sink = impatient_sink(&server.url(), folder.path());
    let pipeline = Pipeline::start("hook", sink, logs, quick());
    until(|| server.requests().len() >= 9).await;
    pipeline.stop().await;
    let requests = server.requests();
    // A request without an answer is sent again with the same events.
    assert_eq!(requests[0].ids(), requests[1].ids());
    for name in ["meridian-delivery", "meridian-delivery-id"] {
        let id = |request: &Request| request.header(name).unwrap().to_owned();
        assert_eq!(id(&requests[0]), id(&requests[1]));
        let mut contents = BTreeMap::new();
        for request in &requests {
            let first = contents.entry(id(request));
            assert_eq!(*first.or_insert_with(|| request.ids()), request.ids());
        }
    }
    for request in &requests {
        let first = request.ids().into_iter().next();
        assert_eq!(request.header("meridian-delivery"), first.as_deref());
    }
}

/// After a refusal, a smaller request begins with the same event.
#[tokio::test]
async fn requests_with_the_same_first_event_have_different_ids() {
    let server = HttpServer::start(|number, _| match number {
        0 => Some("413 Payload Too Large".into()),
        _ => Some("200 OK".into()),
    });
    let folder = tempfile::tempdir().unwrap();
    let mut sink = sink(&server.url(), folder.path());
    sink.open(&[]).await.unwrap();
    sink.write(&records("s", 0, 4), &cursors(4)).await.unwrap();
    let [all, half] = &server.requests()[..] else {
        panic!("one half after the refusal")
    };
    assert_eq!((all.ids().len(), half.ids().len()), (4, 2));
    let header = |name| (all.header(name), half.header(name));
    assert_eq!(header("meridian-delivery"), (Some("s-0"), Some("s-0")));
    let (all, half) = header("meridian-delivery-id");
    assert_ne!(all, half);
}

#[tokio::test]
async fn a_server_that_asks_for_a_pause_gets_one() {
    let times: Arc<Mutex<Vec<Instant>>> = Arc::default();
    let seen = Arc::clone(&times);
    let server = HttpServer::start(move |number, _| {
        seen.lock().unwrap().push(Instant::now());
        Some(match number {
            0 => "429 Too Many Requests\r\nRetry-After: 1".into(),
            _ => "200 OK".into(),
        })
    });
    let folder = tempfile::tempdir().unwrap();
    let sink = impatient_sink(&server.url(), folder.path());
    let pipeline = Pipeline::start("hook", sink, Logs::of([("s", 5)]), quick());
    until(|| pipeline.status().lag.events == 0).await;
    pipeline.stop().await;
    let times = times.lock().unwrap();
    assert!(times[1] - times[0] >= Duration::from_secs(1), "{times:?}");
}

#[tokio::test]
async fn a_connection_serves_all_requests_although_the_answers_have_a_body() {
    let (server, folder) = (HttpServer::start(ok), tempfile::tempdir().unwrap());
    let mut sink = sink(&server.url(), folder.path());
    sink.open(&[]).await.unwrap();
    for from in 0..5 {
        let batch = records("s", from, from + 1);
        sink.write(&batch, &cursors(from + 1)).await.unwrap();
    }
    assert_eq!(server.connections.load(Ordering::Relaxed), 1);
}

#[tokio::test]
async fn a_test_is_a_signed_request_without_events() {
    let (server, folder) = (HttpServer::start(ok), tempfile::tempdir().unwrap());
    sink(&server.url(), folder.path()).test().await.unwrap();
    let [request] = &server.requests()[..] else {
        panic!("a test is one request")
    };
    assert_eq!(request.ids(), Vec::<String>::new());
    for name in ["meridian-delivery", "meridian-delivery-id"] {
        assert_eq!(request.header(name), Some("test"));
    }
    assert!(request.header("meridian-signature").is_some());
    let server = HttpServer::start(|_, _| Some("401 Unauthorized".into()));
    let refused = sink(&server.url(), folder.path()).test().await;
    assert!(
        matches!(&refused, Err(SinkError::Blocked(error)) if error.contains("401")),
        "{refused:?}"
    );
}
