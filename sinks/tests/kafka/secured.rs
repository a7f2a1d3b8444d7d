//! TLS and password authentication: errors are reported, and no event is lost meanwhile.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use meridian_sinks::kafka::KafkaOptions;
use meridian_sinks::{Pipeline, PipelineOptions, SinkState};

use super::server::{Kafka, PASSWORD, USER};
use super::{consume, expected, ids, sink};
use crate::certificates::Authority;
use crate::support::{Logs, quick, until};

/// Writes a PEM file with the private key and the certificate of a server at 127.0.0.1.
fn keystore(folder: &Path, authority: &Authority) -> PathBuf {
    let (certificate, key) = authority.sign(folder, "kafka", &["127.0.0.1"]);
    let pem = [key, certificate].map(|path| std::fs::read_to_string(path).unwrap());
    let keystore = folder.join("keystore.pem");
    std::fs::write(&keystore, pem.concat()).unwrap();
    keystore
}

fn with_tls(port: u16, authority: &Authority, more: &[(&str, &str)]) -> KafkaOptions {
    let mut options = KafkaOptions::new("lake", &format!("127.0.0.1:{port}"));
    options.topic_prefix = "secured.".into();
    options.property("security.protocol", "ssl").unwrap();
    let ca = authority.ca.to_str().unwrap();
    options.property("ssl.ca.location", ca).unwrap();
    for (name, value) in more {
        options.property(name, value).unwrap();
    }
    options
}

fn with_password(port: u16, authority: &Authority, how: &str, password: &str) -> KafkaOptions {
    let more = [
        ("security.protocol", "sasl_ssl"),
        ("sasl.mechanisms", how),
        ("sasl.username", USER),
        ("sasl.password", password),
    ];
    with_tls(port, authority, &more)
}

fn with_password_file(port: u16, ca: &Authority, file: &Path, password: &str) -> KafkaOptions {
    let more = [
        ("security.protocol", "sasl_ssl"),
        ("sasl.mechanisms", "SCRAM-SHA-512"),
        ("sasl.username", USER),
    ];
    let mut options = with_tls(port, ca, &more);
    std::fs::write(file, password).unwrap();
    options
        .property_file("sasl.password", file.to_owned())
        .unwrap();
    options
}

#[tokio::test(flavor = "multi_thread")]
async fn errors_of_tls_and_authentication_are_reported_and_lose_no_event() {
    let folder = tempfile::tempdir().unwrap();
    let [ours, strange] = ["ours", "strange"].map(|name| Authority::new(folder.path(), name));
    let keystore = keystore(folder.path(), &ours);
    let (kafka, ports) = tokio::task::block_in_place(|| Kafka::start_secured(&keystore));
    let password = folder.path().join("password");
    let logs = Logs::of([("s", 60)]);
    let start = |options| {
        // A refusal must be reported long before this timeout.
        let patient = PipelineOptions {
            write_timeout: Duration::from_secs(50),
            ..quick()
        };
        Pipeline::start("lake", sink(options), Arc::clone(&logs), patient)
    };
    let (scram, plain) = ("SCRAM-SHA-512", "PLAIN");
    let unknown = "Authentication failed";
    for (options, expected) in [
        (with_tls(ports.encrypted, &strange, &[]), "certificate"),
        (
            with_password(ports.for_user, &ours, scram, "hunter2"),
            unknown,
        ),
        (
            with_password(ports.for_user, &ours, plain, "hunter2"),
            unknown,
        ),
    ] {
        let pipeline = start(options);
        until(|| pipeline.status().state == SinkState::Blocked).await;
        let status = pipeline.status();
        let error = status.last_error.unwrap();
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
        assert_eq!((status.written, status.lag.events), (0, 60));
        pipeline.stop().await;
    }
    // Each sink continues from the cursor of the one before.
    for options in [
        with_tls(ports.encrypted, &ours, &[]),
        with_password(ports.for_user, &ours, scram, PASSWORD),
        with_password(ports.for_user, &ours, plain, PASSWORD),
    ] {
        let pipeline = start(options);
        until(|| pipeline.status().lag.events == 0).await;
        pipeline.stop().await;
        logs.grow("s", 30);
    }
    let pipeline = start(with_password_file(
        ports.for_user,
        &ours,
        &password,
        "hunter2",
    ));
    until(|| pipeline.status().state == SinkState::Blocked).await;
    std::fs::write(&password, format!("{PASSWORD}\n")).unwrap();
    until(|| pipeline.status().lag.events == 0).await;
    pipeline.stop().await;
    assert_eq!(ids(&consume(&kafka, "secured")), expected("s", 150));
}
