//! OAUTHBEARER: the sink gets access tokens from an identity provider, and Kafka verifies them.

#[path = "../support/token_endpoint.rs"]
mod endpoint;
#[path = "../support/kafka_gateway.rs"]
mod gateway;

use std::sync::Arc;
use std::time::Duration;

use endpoint::{CLIENT_ID, CLIENT_SECRET, TokenEndpoint};
use gateway::{EXTENSIONS, Gateway};
use meridian_sinks::kafka::{ClientCredentials, KafkaOptions, TokenSource};
use meridian_sinks::{ConfiguredSecret, Pipeline, PipelineOptions, SinkState};

use super::server::Kafka;
use super::{consume, expected, ids, sink};
use crate::certificates::Authority;
use crate::support::process::free_port;
use crate::support::{Growing, Logs, quick, until};

/// Life of an access token. It is renewed several times in the test.
const LIFETIME_S: u64 = 8;

fn options(port: u16, endpoint: &TokenEndpoint, ca: &Authority, secret: &str) -> KafkaOptions {
    let secret = ConfiguredSecret::Text(secret.to_owned());
    let client = ClientCredentials::new(&endpoint.url(), Some(&ca.ca), CLIENT_ID, secret);
    let mut client = client.unwrap();
    client.scope = Some("write lake".to_owned());
    client.audience = Some("urn:kafka".to_owned());
    for (name, value) in EXTENSIONS {
        client.extension(name, value).unwrap();
    }
    let mut options = KafkaOptions::new("lake", &format!("127.0.0.1:{port}"));
    options.topic_prefix = "tokens.".into();
    options.timeout = Duration::from_secs(20);
    options.authenticate(TokenSource::Endpoint(client));
    options
        .property("security.protocol", "sasl_plaintext")
        .unwrap();
    options
}

fn start_kafka(endpoint: &TokenEndpoint) -> (Kafka, Gateway) {
    let port = free_port();
    let gateway = Gateway::start(port);
    let kafka = Kafka::start_with_tokens(&endpoint.keys, port, gateway.port);
    kafka.run_tool(
        "org.apache.kafka.tools.AclCommand",
        "--add --allow-principal User:lake --operation Create --operation Write --operation Read \
         --operation DescribeConfigs --topic tokens. --resource-pattern-type prefixed",
    );
    (kafka, gateway)
}

#[tokio::test(flavor = "multi_thread")]
async fn access_tokens_are_renewed_before_they_end_and_refusals_name_their_reason() {
    let folder = tempfile::tempdir().unwrap();
    let [ours, strange] = ["ours", "strange"].map(|name| Authority::new(folder.path(), name));
    let endpoint = TokenEndpoint::start(folder.path(), &ours, LIFETIME_S);
    let (kafka, gateway) = tokio::task::block_in_place(|| start_kafka(&endpoint));
    let port = gateway.port;
    let logs = Logs::of([("s", 1), ("t", 0)]);
    let start = |options| {
        // A refusal must be reported long before this timeout.
        let patient = PipelineOptions {
            write_timeout: Duration::from_secs(50),
            ..quick()
        };
        Pipeline::start("lake", sink(options), Arc::clone(&logs), patient)
    };
    for (ca, secret, state, expected) in [
        (&strange, CLIENT_SECRET, SinkState::Retrying, "certificate"),
        (&ours, "hunter2", SinkState::Blocked, "invalid_client"),
    ] {
        let pipeline = start(options(port, &endpoint, ca, secret));
        until(|| pipeline.status().state == state).await;
        let error = pipeline.status().last_error.unwrap();
        assert!(
            error.contains(expected) && !error.contains("hunter2"),
            "{error}"
        );
        pipeline.stop().await;
    }
    assert_eq!(endpoint.requests().len(), 0);

    // The brokers refuse tokens for another audience. The sink does not keep such a token.
    endpoint.set_audience("another service");
    let pipeline = start(options(port, &endpoint, &ours, CLIENT_SECRET));
    until(|| pipeline.status().state == SinkState::Blocked).await;
    let error = pipeline.status().last_error.unwrap();
    assert!(error.contains("invalid_token"), "{error}");
    endpoint.set_audience("kafka");
    until(|| pipeline.status().state == SinkState::Running).await;

    let before = endpoint.requests().len();
    let growing = Growing::start(&logs, [("s", 2), ("t", 1)], Duration::from_millis(50));
    until(|| endpoint.requests().len() >= before + 3).await;
    let rounds = growing.stop().await;
    until(|| pipeline.status().lag.events == 0).await;
    pipeline.stop().await;
    let form = "grant_type=client_credentials&scope=write%20lake&audience=urn%3Akafka";
    assert!(endpoint.requests().iter().all(|request| request == form));
    assert_eq!(
        gateway.refused(),
        0,
        "renewed tokens have the extensions, too"
    );
    let consumed = consume(&kafka, "tokens");
    let mut there = ids(&consumed);
    there.dedup();
    assert_eq!(
        there,
        [expected("s", 2 * rounds + 1), expected("t", rounds)].concat()
    );
}
