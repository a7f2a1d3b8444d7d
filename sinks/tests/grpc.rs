//! The gRPC sink against real servers: a tonic server that is killed, hangs, refuses events and
//! loses confirmed ones, and the Python example, which uses Google's implementation.

mod example;
mod messages;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_sinks::grpc::{GrpcOptions, GrpcSink};
use meridian_sinks::{
    Cursors, DeadLetters, Event, EventRecord, Pipeline, PipelineOptions, ReplayBound,
    ReplayRequest, Sink, SinkError, SinkState, TlsFiles,
};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use tonic::Code;

use crate::certificates::Authority;
use crate::receiver::{Behaviour, Receiver};
use crate::support::{CursorsInFile, Growing, Logs, quick, record, records, until};

fn options(url: &str) -> GrpcOptions {
    let mut options = GrpcOptions::new("own", url, TlsFiles::default()).unwrap();
    options.timeout = Duration::from_secs(5);
    options
}

fn sink(options: GrpcOptions, folder: &Path) -> GrpcSink {
    let cursors = Arc::new(CursorsInFile(folder.join("own.cursors")));
    GrpcSink::new(
        options,
        cursors,
        DeadLetters::new(folder.join("dead.ndjson")),
    )
}

fn cursors(next: u64) -> Cursors {
    Cursors::from([("s".to_owned(), next)])
}

/// Returns the stored offsets of a shard, in the order of storage.
fn offsets(receiver: &Receiver, shard: &str) -> Vec<u64> {
    let disk = receiver.disk();
    let of_shard = disk.durable.events.iter().filter(|(of, ..)| of == shard);
    of_shard.map(|(_, offset, _)| *offset).collect()
}

fn all(count: u64) -> Vec<u64> {
    (0..count).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_gets_each_event_with_its_offset_and_the_cursors() {
    let (receiver, folder) = (
        Receiver::start(Behaviour::default()),
        tempfile::tempdir().unwrap(),
    );
    let mut sink = sink(options(&receiver.url()), folder.path());
    let shards = ["s".to_owned(), "t".to_owned()];
    assert_eq!(sink.open(&shards).await.unwrap(), Cursors::new());
    let mut batch = records("s", 4, 9);
    batch.extend(records("t", 0, 3));
    let to = Cursors::from([("s".to_owned(), 9), ("t".to_owned(), 5)]);
    sink.write(&batch, &to).await.unwrap();
    // An empty batch moves the cursor, too.
    let mut further = to.clone();
    further.insert("t".into(), 20_000);
    sink.write(&[], &further).await.unwrap();
    let (writes, opens, timeout) = {
        let disk = receiver.disk();
        let timeout = disk.timeout_header.clone().unwrap();
        (disk.writes.clone(), disk.opens.clone(), timeout)
    };
    let [first, second] = &writes[..] else {
        panic!("{writes:?}")
    };
    assert_eq!((&*first.sink, first.replay), ("own", false));
    assert_eq!(
        first.cursors_before,
        Cursors::from([("s".to_owned(), 0), ("t".to_owned(), 0)])
    );
    assert_eq!(first.cursors_after, to);
    assert_eq!(
        (second.cursors_before["t"], second.cursors_after["t"]),
        (5, 20_000)
    );
    assert!(!second.cursors_after.contains_key("s") && second.events.is_empty());
    for (record, sent) in batch.iter().zip(&first.events) {
        assert_eq!(
            (&record.shard, record.offset, record.at_ms),
            (&sent.shard, sent.offset, sent.taken_ms)
        );
        assert_eq!(sent.message, None);
        let body = match sent.body.clone().unwrap() {
            meridian_proto::sink::v1::event::Body::Position(position) => Event::Position(position),
            meridian_proto::sink::v1::event::Body::Alert(alert) => Event::Alert(alert),
        };
        assert_eq!(record.event, body);
    }
    assert_eq!(first.events.len(), batch.len());
    assert_eq!(opens[0].shards, shards);
    assert!(
        timeout.starts_with('5') || timeout.starts_with("49"),
        "{timeout}"
    );
    let again = self::sink(options(&receiver.url()), folder.path());
    assert_eq!({ again }.open(&shards).await.unwrap(), further);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_event_is_there_once_though_the_receiver_is_killed_and_loses_what_it_confirmed() {
    let behaviour = Behaviour {
        lazy: 1,
        ..Behaviour::default()
    };
    let (mut receiver, folder) = (Receiver::start(behaviour), tempfile::tempdir().unwrap());
    let logs = Logs::of([("s", 0), ("t", 0)]);
    let growing = Growing::start(&logs, [("s", 7), ("t", 5)], Duration::from_millis(5));
    let sink = sink(options(&receiver.url()), folder.path());
    let pipeline = Pipeline::start("own", sink, Arc::clone(&logs), quick());
    for _ in 0..6 {
        // A write becomes durable with the next one, which the kill then loses.
        let durable = receiver.disk().durable.events.len();
        until(|| receiver.disk().durable.events.len() > durable).await;
        receiver.kill();
        tokio::time::sleep(Duration::from_millis(60)).await;
        receiver.run();
    }
    let lost_and_sent_again = receiver.disk().opens.len();
    assert!(lost_and_sent_again >= 3, "{lost_and_sent_again} opens");
    let rounds = growing.stop().await;
    receiver.disk().behaviour.lazy = 0;
    logs.grow("s", 1);
    until(|| pipeline.status().lag.events == 0).await;
    // One more write makes the previous one durable, which the receiver still held in memory.
    logs.grow("s", 1);
    until(|| receiver.disk().durable.cursors.get("s") == Some(&(rounds * 7 + 2))).await;
    pipeline.stop().await;
    assert_eq!(offsets(&receiver, "s"), all(rounds * 7 + 2));
    assert_eq!(offsets(&receiver, "t"), all(rounds * 5));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_that_hangs_or_refuses_gets_everything_in_order_once_it_behaves() {
    let (receiver, folder) = (
        Receiver::start(Behaviour::default()),
        tempfile::tempdir().unwrap(),
    );
    let logs = Logs::of([("s", 100)]);
    let options = options(&receiver.url());
    let quick = PipelineOptions {
        write_timeout: Duration::from_millis(400),
        ..quick()
    };
    receiver.disk().behaviour.hangs = true;
    let sink = sink(options, folder.path());
    let pipeline = Pipeline::start("own", sink, Arc::clone(&logs), quick);
    let is = |state: SinkState, expected: &str| {
        let status = pipeline.status();
        let error = status.last_error.unwrap_or_default();
        status.state == state && error.contains(expected)
    };
    until(|| is(SinkState::Retrying, "longer than")).await;
    receiver.disk().behaviour.hangs = false;
    for (code, state, expected) in [
        (Code::Unavailable, SinkState::Retrying, "Unavailable"),
        (Code::FailedPrecondition, SinkState::Retrying, "not now"),
        (Code::PermissionDenied, SinkState::Blocked, "token_file"),
        (
            Code::Unimplemented,
            SinkState::Blocked,
            "meridian.sink.v1.EventReceiver",
        ),
    ] {
        receiver.disk().behaviour.refuses = Some(code);
        logs.grow("s", 10);
        until(|| is(state, expected)).await;
    }
    receiver.disk().behaviour.refuses = None;
    until(|| pipeline.status().lag.events == 0).await;
    pipeline.stop().await;
    assert_eq!(offsets(&receiver, "s"), all(140));
}

#[tokio::test(flavor = "multi_thread")]
async fn events_that_are_not_durable_are_resent_and_refused_events_become_dead_letters() {
    let behaviour = Behaviour {
        room: Some(30),
        poison: vec![3, 77],
        ..Behaviour::default()
    };
    let (receiver, folder) = (Receiver::start(behaviour), tempfile::tempdir().unwrap());
    let sink = sink(options(&receiver.url()), folder.path());
    let pipeline = Pipeline::start("own", sink, Logs::of([("s", 120)]), quick());
    until(|| pipeline.status().lag.events == 0).await;
    let status = pipeline.status();
    pipeline.stop().await;
    let expected: Vec<u64> = all(120)
        .into_iter()
        .filter(|offset| ![3, 77].contains(offset))
        .collect();
    assert_eq!(offsets(&receiver, "s"), expected);
    assert!(status.failed >= 2, "{status:?}");
    assert_eq!(status.dead_letters, 2);
    let dead = std::fs::read_to_string(folder.path().join("dead.ndjson")).unwrap();
    let ids: BTreeSet<&str> = ["s-3", "s-77"]
        .into_iter()
        .filter(|id| dead.contains(id))
        .collect();
    assert_eq!((dead.lines().count(), ids.len()), (2, 2), "{dead}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refused_event_is_kept_until_the_disk_takes_its_dead_letter() {
    let behaviour = Behaviour {
        poison: vec![3],
        ..Behaviour::default()
    };
    let (receiver, folder) = (Receiver::start(behaviour), tempfile::tempdir().unwrap());
    // A file in the place of the folder: no dead letter can be written.
    let blocked = folder.path().join("sinks");
    std::fs::write(&blocked, "").unwrap();
    let sink = sink(options(&receiver.url()), &blocked);
    let pipeline = Pipeline::start("own", sink, Logs::of([("s", 10)]), quick());
    until(|| pipeline.status().failed >= 3).await;
    let error = pipeline.status().last_error.unwrap();
    assert!(error.contains("could not write a dead letter"), "{error}");
    std::fs::remove_file(&blocked).unwrap();
    until(|| pipeline.status().lag.events == 0).await;
    assert_eq!(pipeline.status().dead_letters, 1);
    pipeline.stop().await;
    let dead = std::fs::read_to_string(blocked.join("dead.ndjson")).unwrap();
    assert!(dead.lines().count() == 1 && dead.contains("s-3"), "{dead}");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_event_that_is_refused_twice_has_one_dead_letter() {
    let behaviour = Behaviour {
        poison: vec![0, 0, 0],
        ..Behaviour::default()
    };
    let (receiver, folder) = (Receiver::start(behaviour), tempfile::tempdir().unwrap());
    let mut sink = sink(options(&receiver.url()), folder.path());
    sink.open(&["s".to_owned()]).await.unwrap();
    let confirmed = sink.write(&records("s", 0, 2), &cursors(2)).await.unwrap();
    assert_eq!(confirmed.dead_letters, 1);
    let dead = std::fs::read_to_string(folder.path().join("dead.ndjson")).unwrap();
    assert_eq!(dead.lines().count(), 1, "{dead}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_receiver_without_cursors_continues_from_those_of_the_broker() {
    let behaviour = Behaviour {
        forgets_cursors: true,
        ..Behaviour::default()
    };
    let (mut receiver, folder) = (Receiver::start(behaviour), tempfile::tempdir().unwrap());
    let mut sink = sink(options(&receiver.url()), folder.path());
    let shards = ["s".to_owned()];
    assert_eq!(sink.open(&shards).await.unwrap(), Cursors::new());
    sink.write(&records("s", 0, 10), &cursors(10))
        .await
        .unwrap();
    receiver.kill();
    assert!(
        sink.write(&records("s", 10, 20), &cursors(20))
            .await
            .is_err()
    );
    receiver.run();
    assert_eq!(sink.open(&shards).await.unwrap(), cursors(10));
    sink.write(&records("s", 10, 20), &cursors(20))
        .await
        .unwrap();
    assert_eq!(offsets(&receiver, "s"), all(20));
}

#[tokio::test(flavor = "multi_thread")]
async fn two_writers_never_write_the_same_event_twice() {
    let (receiver, folder) = (
        Receiver::start(Behaviour::default()),
        tempfile::tempdir().unwrap(),
    );
    let shards = ["s".to_owned()];
    let mut deposed = sink(options(&receiver.url()), folder.path());
    let mut leader = sink(options(&receiver.url()), folder.path());
    deposed.open(&shards).await.unwrap();
    deposed
        .write(&records("s", 0, 5), &cursors(5))
        .await
        .unwrap();
    assert_eq!(leader.open(&shards).await.unwrap(), cursors(5));
    leader
        .write(&records("s", 5, 9), &cursors(9))
        .await
        .unwrap();
    let late = deposed.write(&records("s", 5, 7), &cursors(7)).await;
    assert!(
        matches!(&late, Err(SinkError::Retry(error)) if error.contains("stands at 9")),
        "{late:?}"
    );
    assert_eq!(deposed.open(&shards).await.unwrap(), cursors(9));
    assert_eq!(offsets(&receiver, "s"), all(9));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replay_is_marked_and_leaves_the_cursors_alone() {
    let (receiver, folder) = (
        Receiver::start(Behaviour::default()),
        tempfile::tempdir().unwrap(),
    );
    let sink = sink(options(&receiver.url()), folder.path());
    let pipeline = Pipeline::start("own", sink, Logs::of([("s", 60)]), quick());
    until(|| pipeline.status().lag.events == 0).await;
    let request = ReplayRequest {
        from: ReplayBound::Offset(10),
        to: Some(ReplayBound::Offset(20)),
        shard: None,
        held_only: false,
    };
    pipeline.replay(&request).unwrap();
    until(|| offsets(&receiver, "s").len() == 70).await;
    pipeline.stop().await;
    let disk = receiver.disk();
    let replayed = disk.writes.iter().filter(|write| write.replay);
    let replayed: Vec<u64> = replayed
        .flat_map(|write| &write.events)
        .map(|event| event.offset)
        .collect();
    assert_eq!(replayed, (10..20).collect::<Vec<_>>());
    assert_eq!(disk.durable.cursors, cursors(60));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_that_is_larger_than_servers_take_goes_in_several_requests() {
    let (receiver, folder) = (
        Receiver::start(Behaviour::default()),
        tempfile::tempdir().unwrap(),
    );
    let mut sink = sink(options(&receiver.url()), folder.path());
    sink.open(&["s".to_owned()]).await.unwrap();
    let large = |offset: u64| {
        let mut record = record("s", offset);
        let attrs = format!("{{\"blob\":\"{}\"}}", "x".repeat(900_000));
        match &mut record.event {
            Event::Position(position) => {
                position.position.as_mut().unwrap().attrs_json = Some(attrs);
            }
            Event::Alert(alert) => alert.position.as_mut().unwrap().attrs_json = Some(attrs),
        }
        record
    };
    let batch: Vec<EventRecord> = (0..12).map(large).collect();
    sink.write(&batch, &cursors(12)).await.unwrap();
    assert!(receiver.disk().writes.len() > 3);
    assert_eq!(offsets(&receiver, "s"), all(12));
    assert_eq!(receiver.disk().durable.cursors, cursors(12));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_connection_test_stores_nothing_and_a_token_authenticates() {
    let behaviour = Behaviour {
        token: Some("hunter2".into()),
        ..Behaviour::default()
    };
    let (mut receiver, folder) = (Receiver::start(behaviour), tempfile::tempdir().unwrap());
    let mut options = options(&receiver.url());
    let refused = sink(options.clone(), folder.path()).test().await;
    assert!(
        matches!(&refused, Err(SinkError::Blocked(error)) if error.contains("token_file")),
        "{refused:?}"
    );
    let token = folder.path().join("token");
    std::fs::write(&token, "hunter2\n").unwrap();
    options.token_file = Some(token);
    let message = sink(options.clone(), folder.path()).test().await.unwrap();
    assert!(message.contains("stores the cursors"), "{message}");
    {
        let disk = receiver.disk();
        assert!(disk.opens[0].test && disk.writes.is_empty());
    }
    receiver.kill();
    let away = sink(options, folder.path()).test().await;
    assert!(matches!(away, Err(SinkError::Retry(_))), "{away:?}");
}

/// Starts a TLS proxy for port `to` that requires client certificates of `authority`. Returns its
/// port.
async fn tls_before(to: u16, folder: &Path, authority: &Authority) -> u16 {
    let (cert, key) = authority.sign(folder, "server", &["localhost"]);
    let chain = CertificateDer::pem_file_iter(cert)
        .unwrap()
        .map(Result::unwrap)
        .collect();
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_file(&authority.ca).unwrap())
        .unwrap();
    let provider = meridian_crypto::provider();
    let clients = rustls::server::WebPkiClientVerifier::builder_with_provider(
        Arc::new(roots),
        Arc::clone(&provider),
    );
    let mut config = rustls::ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(clients.build().unwrap())
        .with_single_cert(chain, PrivateKeyDer::from_pem_file(key).unwrap())
        .unwrap();
    config.alpn_protocols = vec![b"h2".to_vec()];
    let acceptor = tokio_rustls::TlsAcceptor::from(Arc::new(config));
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let port = listener.local_addr().unwrap().port();
    tokio::spawn(async move {
        loop {
            let (stream, _) = listener.accept().await.unwrap();
            let acceptor = acceptor.clone();
            tokio::spawn(async move {
                // The test also connects with certificates that the proxy refuses.
                let Ok(mut client) = acceptor.accept(stream).await else {
                    return;
                };
                assert_eq!(client.get_ref().1.alpn_protocol(), Some(&b"h2"[..]));
                let mut server = tokio::net::TcpStream::connect(("127.0.0.1", to))
                    .await
                    .unwrap();
                let _ended = tokio::io::copy_bidirectional(&mut client, &mut server).await;
            });
        }
    });
    port
}

#[tokio::test(flavor = "multi_thread")]
async fn over_tls_both_sides_are_verified() {
    let (receiver, folder) = (
        Receiver::start(Behaviour::default()),
        tempfile::tempdir().unwrap(),
    );
    let folder = folder.path();
    let (ours, foreign) = (
        Authority::new(folder, "ours"),
        Authority::new(folder, "foreign"),
    );
    let port = tls_before(receiver.port, folder, &ours).await;
    let url = format!("https://localhost:{port}");
    let with = |ca: &Authority, signer: Option<&Authority>| {
        let pair = signer.map(|signer| signer.sign(folder, "client", &["meridian"]));
        let files = TlsFiles {
            ca: Some(ca.ca.clone()),
            pair,
        };
        let mut options = GrpcOptions::new("own", &url, files).unwrap();
        options.timeout = Duration::from_secs(5);
        options
    };
    let mut trusted = sink(with(&ours, Some(&ours)), folder);
    trusted.open(&[]).await.unwrap();
    trusted
        .write(&records("s", 0, 9), &cursors(9))
        .await
        .unwrap();
    assert_eq!(offsets(&receiver, "s"), all(9));
    for (refused, expected) in [
        (with(&foreign, Some(&ours)), "certificate"),
        (with(&ours, None), "client certificate"),
        (with(&ours, Some(&foreign)), "client certificate"),
    ] {
        let error = sink(refused, folder).open(&[]).await;
        assert!(
            matches!(&error, Err(SinkError::Blocked(error)) if error.contains(expected)),
            "{error:?}"
        );
    }
}
