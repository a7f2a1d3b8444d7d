//! Traces, and clients that publish them through faults.

use std::collections::HashMap;
use std::fs::File;
use std::io::Read as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use rumqttc::{AsyncClient, Event, MqttOptions, Packet, QoS, Request};

use super::testdata;

/// One row of a trace as a payload, and its device.
pub fn read_trace(name: &str) -> Vec<(String, String)> {
    let path = testdata().join("traces").join(format!("{name}.csv.gz"));
    let mut text = String::new();
    flate2::read::GzDecoder::new(File::open(path).unwrap())
        .read_to_string(&mut text)
        .unwrap();
    let row = |line: &str| {
        let cells: Vec<&str> = line.split(',').collect();
        let names = ["ts", "lat", "lon", "speed_mps", "course_deg", "accuracy_m"];
        let fields: Vec<String> = names
            .iter()
            .zip(&cells[1..])
            .filter(|(_, cell)| !cell.is_empty())
            .map(|(name, cell)| format!("{name:?}:{cell}"))
            .collect();
        (cells[0].to_owned(), format!("{{{}}}", fields.join(",")))
    };
    text.lines().skip(1).map(row).collect()
}

/// Publications of a client that are not acknowledged.
const INFLIGHT: u16 = 100;

pub fn mqtt_options(id: &str, port: u16) -> MqttOptions {
    let mut options = MqttOptions::new(id, "127.0.0.1", port);
    options
        .set_clean_session(false)
        .set_keep_alive(Duration::from_secs(20))
        .set_inflight(INFLIGHT);
    options.set_max_packet_size(1 << 20, 1 << 20);
    options
}

/// Publishes a trace through `faults` faults; returns when everything is acknowledged. The faults
/// are spread over the acknowledged messages and not over time: fast machines get as many as slow
/// ones.
pub async fn publish_through(
    (trace, region, port): (&str, &str, u16),
    faults: usize,
    mut fault: impl FnMut(usize, &AtomicUsize),
) {
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let total = read_trace(trace).len();
    let publisher = tokio::spawn({
        let (trace, region) = (trace.to_owned(), region.to_owned());
        let acknowledged = Arc::clone(&acknowledged);
        let all = Arc::new(AtomicUsize::new(usize::MAX));
        async move { publish_trace(&trace, &region, port, acknowledged, all).await }
    });
    for number in 1..=faults {
        while acknowledged.load(Ordering::Relaxed) < total * number / (faults + 1) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        tokio::task::block_in_place(|| fault(number, &acknowledged));
    }
    publisher.await.unwrap();
}

/// Publishes a trace in its order, to one region; see [`publish_all`].
pub async fn publish_trace(
    trace: &str,
    region: &str,
    port: u16,
    sent: Arc<AtomicUsize>,
    allowed: Arc<AtomicUsize>,
) {
    let rows = read_trace(trace).into_iter();
    let rows = rows.map(|(device, payload)| (input_topic(region, &device), payload));
    publish_all(trace, rows.collect(), &[port], sent, allowed).await;
}

pub fn input_topic(region: &str, device: &str) -> String {
    format!("gps/{region}/{device}/position")
}

/// Publishes messages, each a topic and a payload, in their order, and never more than `allowed`
/// says at that time. Returns when everything is acknowledged. After each failure, the client
/// connects to the next of `ports`, for ever.
pub async fn publish_all(
    name: &str,
    messages: Vec<(String, String)>,
    ports: &[u16],
    sent: Arc<AtomicUsize>,
    allowed: Arc<AtomicUsize>,
) {
    let total = messages.len();
    let id = format!("publisher-{name}");
    let (client, mut events) = AsyncClient::new(mqtt_options(&id, ports[0]), 100);
    let mut next_ports = ports.iter().cycle().skip(1);
    let numbered = messages.iter().enumerate().rev();
    let order: HashMap<(String, Vec<u8>), usize> = numbered
        .map(|(number, (topic, payload))| ((topic.clone(), payload.clone().into()), number))
        .collect();
    let sender = tokio::spawn(feed(client, messages, Arc::clone(&sent), allowed));
    let mut acknowledged = 0;
    let (mut is_known, mut last) = (false, Instant::now());
    while acknowledged < total {
        // Pings come about every 20 s.
        assert!(
            last.elapsed() < Duration::from_secs(60),
            "{acknowledged} of {total} publications were acknowledged, and no more came"
        );
        match events.poll().await {
            // Otherwise the client drops messages that are not acknowledged.
            Ok(Event::Incoming(Packet::ConnAck(connack))) => {
                assert!(connack.session_present || !is_known, "the session was lost");
                is_known = true;
            }
            Ok(Event::Incoming(Packet::PubAck(_))) => {
                acknowledged += 1;
                last = Instant::now();
                sent.store(acknowledged, Ordering::Relaxed);
            }
            Ok(_) => {}
            Err(_) => {
                // When a connection is lost before everything was sent again, rumqttc puts those
                // messages behind later ones; a client must send them in their order
                // [MQTT-4.6.0-1].
                events.pending.make_contiguous().sort_by_key(|request| {
                    let Request::Publish(publish) = request else {
                        return 0;
                    };
                    order[&(publish.topic.clone(), publish.payload.to_vec())]
                });
                events.mqtt_options = mqtt_options(&id, *next_ports.next().unwrap());
                tokio::time::sleep(Duration::from_millis(50)).await;
            }
        }
    }
    sender.await.unwrap();
}

/// Gives `client` the messages in their order, never more than `allowed` says at that time. Returns
/// the client, which must live until everything is acknowledged.
async fn feed(
    client: AsyncClient,
    messages: Vec<(String, String)>,
    acknowledged: Arc<AtomicUsize>,
    allowed: Arc<AtomicUsize>,
) -> AsyncClient {
    for (number, (topic, payload)) in messages.into_iter().enumerate() {
        // After a reconnection rumqttc sends all its messages, beyond its window, and forgets
        // publications whose packet identifiers are in use: so it never gets more messages than it
        // has identifiers.
        let is_early = || {
            let window_end = acknowledged.load(Ordering::Relaxed) + usize::from(INFLIGHT) - 1;
            number >= allowed.load(Ordering::Relaxed).min(window_end)
        };
        while is_early() {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
        client
            .publish(topic, QoS::AtLeastOnce, false, payload)
            .await
            .unwrap();
    }
    client
}
