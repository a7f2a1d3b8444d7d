//! Rates, slow clients, and a log that cannot take a message.

use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};

use super::{Ingest, agent, fix, send};
use crate::support::client::{Client, Login, WAIT};
use crate::support::{Cluster, free_port};

#[test]
fn a_device_has_one_rate_over_mqtt_and_http() {
    let ingest = Ingest::start("[limits]\npublish_bytes_rate = \"1KB/s\"\n");
    let mut truck = Client::tcp(ingest.broker.mqtt, Version::V5);
    truck.login(Login::new("truck"));
    // A message is taken whole, and the client pays for it later: for almost a minute here.
    let large = "x".repeat(60_000);
    assert!(!truck.publish("t", &large, QoS::AtLeastOnce).is_error());
    let refused = ingest.post("/gps/hel/truck", &fix(10, 60.15));
    assert_eq!(refused.status, 429, "{}", refused.text);
    let wait = refused.headers["retry-after"].to_str().unwrap();
    assert!((1..=60).contains(&wait.parse::<u64>().unwrap()), "{wait}");
    assert_eq!(ingest.post("/gps/hel/bus", &fix(10, 60.15)).status, 200);
}

#[test]
fn without_a_configured_rate_a_device_may_send_a_hundred_messages_a_second() {
    let ingest = Ingest::start("");
    // Repeated fixes need no log, so that several connections exceed the rate on any machine.
    let body = fix(10, 60.15).to_string();
    let (is_refused, started) = (AtomicBool::new(false), Instant::now());
    std::thread::scope(|scope| {
        for _ in 0..8 {
            scope.spawn(|| {
                let agent = agent();
                while !is_refused.load(Ordering::Relaxed) && started.elapsed() < 2 * WAIT {
                    let target = ("/gps/hel/truck", &[][..]);
                    let answer = send(&agent, ingest.port, "POST", target, body.as_bytes());
                    is_refused.fetch_or(answer.status == 429, Ordering::Relaxed);
                }
            });
        }
    });
    assert!(is_refused.into_inner());
    // Only the positions of an MQTT client have a rate by default.
    let mut truck = Client::tcp(ingest.broker.mqtt, Version::V5);
    truck.login(Login::new("truck"));
    for _ in 0..300 {
        assert!(!truck.publish("t", "", QoS::AtLeastOnce).is_error());
    }
    let is_throttled = || {
        let metrics = ingest.broker.metrics();
        let count = |line: &str| {
            line.strip_prefix("meridian_publish_throttled_total ")?
                .parse::<u64>()
                .ok()
        };
        metrics.lines().find_map(count).unwrap_or(0) > 0
    };
    assert!(!is_throttled());
    for _ in 0..1000 {
        truck.send("gps/hel/truck/position", &body).unwrap();
    }
    let deadline = Instant::now() + 2 * WAIT;
    while !is_throttled() {
        assert!(Instant::now() < deadline, "{}", ingest.broker.metrics());
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_device_has_one_rate_over_all_nodes() {
    let cluster = Cluster::start(3, "[sharding]\ndefault_shards = 1\n");
    let mut truck = Client::tcp(cluster.nodes[1].mqtt, Version::V5);
    truck.login(Login::new("truck"));
    let body = fix(10, 60.15).to_string();
    // They take eight seconds.
    for _ in 0..1000 {
        truck.send("gps/hel/truck/position", &body).unwrap();
    }
    cluster.until("the rate of the device on another node", |cluster| {
        let found = cluster.nodes[0].get("devices?q=truck");
        found["data"][0]["throttled"] == true
    });
}

/// Sends the beginning of a request, and returns when the broker closes the connection.
fn wait_for_close(mut stream: &TcpStream, start: &str) {
    stream.set_read_timeout(Some(WAIT)).unwrap();
    stream.write_all(start.as_bytes()).unwrap();
    let mut rest = Vec::new();
    let read = stream.read_to_end(&mut rest);
    assert!(read.is_ok(), "{read:?}");
}

#[test]
fn idle_connections_stay_as_long_as_those_of_mqtt_and_unfinished_requests_do_not() {
    let ingest = Ingest::start("[limits]\nconnect_timeout = \"1s\"\nmax_keep_alive = \"4s\"\n");
    let connect = || TcpStream::connect(("127.0.0.1", ingest.port)).unwrap();
    let head = "POST /publish/t HTTP/1.1\r\nHost: x\r\n";
    for start in ["P", head, "PRI * HTTP/2.0\r\n"] {
        let started = Instant::now();
        wait_for_close(&connect(), start);
        let took = started.elapsed();
        assert!(took >= Duration::from_millis(900), "{start}: {took:?}");
    }
    let stream = connect();
    let mut reader = &stream;
    stream.set_read_timeout(Some(WAIT)).unwrap();
    let mut requested = Instant::now();
    for pause in [0, 2500] {
        std::thread::sleep(Duration::from_millis(pause));
        requested = Instant::now();
        let request = format!("{head}Content-Length: 1\r\n\r\nx");
        (&stream).write_all(request.as_bytes()).unwrap();
        let mut status = [0; 12];
        reader.read_exact(&mut status).unwrap();
        assert_eq!(&status, b"HTTP/1.1 200");
        // The rest of the answer ends with its body.
        let (mut last, mut byte) = (Vec::new(), [0]);
        while !last.ends_with(b"{}") {
            reader.read_exact(&mut byte).unwrap();
            last.push(byte[0]);
        }
    }
    wait_for_close(&stream, "");
    let took = requested.elapsed();
    assert!(
        took >= Duration::from_millis(5500),
        "one and a half keep alives: {took:?}"
    );
}

#[test]
fn a_request_counts_although_its_client_can_send_no_more() {
    let ingest = Ingest::start("");
    // One answer may come before the broker knows of the end.
    for _ in 0..20 {
        let mut socket = TcpStream::connect(("127.0.0.1", ingest.port)).unwrap();
        socket.set_read_timeout(Some(WAIT)).unwrap();
        let request = "POST /publish/t HTTP/1.1\r\nHost: x\r\nContent-Length: 1\r\n\r\nx";
        socket.write_all(request.as_bytes()).unwrap();
        socket.shutdown(Shutdown::Write).unwrap();
        let mut answer = String::new();
        socket.read_to_string(&mut answer).unwrap();
        assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    }
}

/// P28, as for MQTT clients: each may send a body of 1 MB, and there may be thousands.
#[test]
fn large_bodies_are_not_waited_for_where_memory_is_short() {
    let ingest = Ingest::start("[limits]\nmax_memory = \"64MB\"\n");
    let unfinished = |bytes: usize| {
        let mut socket = TcpStream::connect(("127.0.0.1", ingest.port)).unwrap();
        let head = "POST /publish/t HTTP/1.1\r\nHost: x\r\nContent-Length: 900000\r\n\r\n";
        socket.write_all(head.as_bytes()).unwrap();
        let _refused_meanwhile = socket.write_all(&b"x".repeat(bytes));
        socket
    };
    // It begins when there is enough memory.
    let mut first = unfinished(1);
    let _waiting: Vec<TcpStream> = (0..100).map(|_| unfinished(890_000)).collect();
    first.set_read_timeout(Some(2 * WAIT)).unwrap();
    let mut status = [0; 12];
    first.read_exact(&mut status).unwrap();
    assert_eq!(&status, b"HTTP/1.1 503");
    let small = ingest.send("POST", "/publish/t", &[], b"x");
    assert_eq!(small.status, 200, "{}", small.text);
}

#[test]
fn without_a_majority_the_answer_tells_the_device_to_retry() {
    let port = free_port();
    let mut cluster = Cluster::start(3, "[sharding]\ndefault_shards = 1\n");
    // Only one of the nodes can have this port.
    let config = cluster.nodes[0].folder.path().join("meridian.toml");
    let text = std::fs::read_to_string(&config).unwrap();
    let listener = format!("[listeners.http_ingest]\nbind = \"127.0.0.1:{port}\"\n");
    std::fs::write(&config, text + &listener).unwrap();
    cluster.nodes[0].kill_and_restart();
    cluster.wait_for_all_replicas();
    // Each fix is at another place: one that changes nothing needs no log.
    let post = |ago_s: u32| {
        let body = fix(ago_s.into(), 60.0 + f64::from(ago_s) / 10_000.0).to_string();
        let target = ("/gps/hel/truck", &[][..]);
        send(&agent(), port, "POST", target, body.as_bytes())
    };
    assert_eq!(post(30).status, 200);
    cluster.nodes[1].kill();
    cluster.nodes[2].kill();
    let refused = post(20);
    assert_eq!(refused.status, 503, "{}", refused.text);
    assert_eq!(refused.headers["retry-after"], "2");
    cluster.nodes[1].restart();
    let deadline = Instant::now() + 2 * WAIT;
    while post(20).status != 200 {
        assert!(Instant::now() < deadline, "the log takes messages again");
        std::thread::sleep(Duration::from_millis(200));
    }
}
