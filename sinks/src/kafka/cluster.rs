//! The brokers and topics of the cluster, and checks of the brokers' addresses.
//!
//! librdkafka resolves names by itself. The sink checks the addresses before, but a later
//! resolution by librdkafka can give another result.

use std::collections::BTreeSet;

use tokio::sync::oneshot;

use super::KafkaOptions;
use super::client::{admin, sink_error};
use crate::sink::SinkError;
use crate::stream::resolve;

/// Refuses `bootstrap_servers` with a forbidden address.
pub(super) async fn check_servers(options: &KafkaOptions) -> Result<(), SinkError> {
    for server in options.bootstrap_servers.split(',') {
        check_host(host(server)).await?;
    }
    Ok(())
}

/// Returns the topics with this sink's prefix that its user may see. Fails if a broker of the
/// cluster advertises a forbidden address.
pub(super) async fn topics(options: &KafkaOptions) -> Result<BTreeSet<String>, SinkError> {
    let client = admin(options)?;
    let timeout = options.timeout;
    let (sender, metadata) = oneshot::channel();
    // Use a separate thread: a blocking thread of the runtime would delay the broker's shutdown
    // while the cluster does not answer.
    std::thread::spawn(move || {
        let metadata = client
            .inner()
            .fetch_metadata(None, timeout)
            .map(|metadata| {
                let brokers = metadata.brokers().iter().map(|b| b.host().to_owned());
                let topics = metadata.topics().iter().map(|t| t.name().to_owned());
                (brokers.collect::<Vec<_>>(), topics.collect::<BTreeSet<_>>())
            });
        // The process may end after the answer, and librdkafka must not run then.
        drop(client);
        let _receiver_dropped = sender.send(metadata);
    });
    let metadata = metadata.await;
    let metadata = metadata.map_err(|_| SinkError::Retry("could not query the cluster".into()))?;
    let (brokers, mut topics) =
        metadata.map_err(|error| sink_error("the cluster does not answer", &error))?;
    check_advertised(&brokers).await?;
    topics.retain(|name| name.starts_with(&options.topic_prefix));
    Ok(topics)
}

/// Refuses forbidden addresses among those at which the brokers of a cluster can be reached.
async fn check_advertised(brokers: &[String]) -> Result<(), SinkError> {
    for broker in brokers {
        check_host(broker).await?;
    }
    Ok(())
}

async fn check_host(host: &str) -> Result<(), SinkError> {
    match resolve(host, 0).await {
        // One of several names may be unknown. librdkafka reports whether any broker answers.
        Err(SinkError::Retry(_)) | Ok(_) => Ok(()),
        Err(refused) => Err(refused),
    }
}

/// Returns the host of `[protocol://]host[:port]`, by the rules of librdkafka: the port follows the
/// only colon, or the closing bracket.
fn host(server: &str) -> &str {
    let server = server.trim();
    let server = match server.split_once("://") {
        Some((_, rest)) => rest.split_once('/').map_or(rest, |(server, _)| server),
        None => server,
    };
    let host = match server.rsplit_once(':') {
        Some((host, _)) if !host.contains(':') || host.ends_with(']') => host,
        _ => server,
    };
    host.trim_matches(['[', ']'])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn brokers_where_clouds_keep_credentials_are_refused_however_they_are_written() {
        for servers in [
            "169.254.169.254:9092",
            "127.0.0.1:9, 169.254.169.254",
            "PLAINTEXT://169.254.169.254:9092",
            "plaintext://169.254.169.254/kafka:9092",
            "fe80::1",
            "[fe80::1]:9092",
            "[::ffff:169.254.169.254]",
        ] {
            let result = check_servers(&KafkaOptions::new("lake", servers)).await;
            let Err(SinkError::Blocked(reason)) = result else {
                panic!("{servers} may be asked: {result:?}")
            };
            assert!(reason.contains("link-local"), "{reason}");
        }
        let usual = KafkaOptions::new("lake", "127.0.0.1:9092,localhost,kafka.invalid:9092");
        check_servers(&usual).await.unwrap();
        assert_eq!(host("kafka-1.example:9092"), "kafka-1.example");
    }

    #[tokio::test]
    async fn a_cluster_whose_brokers_advertise_a_link_local_address_is_refused() {
        let brokers = |last: &str| ["127.0.0.1", last].map(str::to_owned);
        check_advertised(&brokers("127.0.0.2")).await.unwrap();
        let result = check_advertised(&brokers("fe80::1")).await;
        assert!(
            matches!(&result, Err(SinkError::Blocked(reason)) if reason.contains("link-local")),
            "{result:?}"
        );
    }
}
