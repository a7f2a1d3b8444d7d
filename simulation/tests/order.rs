//! Messages that are in no log stay behind the logged ones of their publisher.

use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::layout::{Layout, THREE_NODES};
use meridian_simulation::sim::{CLIENTS, EPOCH_MS, MS, Nanos, SECOND, Sim, SimRuntime};

use crate::support::environment_with;
use crate::support::failovers::call;

const POSITIONS: &str = "gps/eu/van/position";
const COMMANDS: &str = "cmd/eu/van";

async fn connect(environment: &Environment, node: u64, name: &str) -> Client {
    let opened = Client::open(environment, node, connect_packet(name, true, 0, None)).await;
    opened.expect("the node serves").0
}

/// Publishes each message after the answer to the one before. Returns the payloads that a
/// subscriber gets on a node whose log is `lag` behind.
fn received(topic: &'static str, messages: Vec<(String, QoS)>, lag: Nanos) -> Vec<String> {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = environment_with(&sim, Layout::with_region("eu"));
    let (cluster, lagging) = (environment.cluster.clone(), THREE_NODES[2]);
    let payloads = call(&sim, CLIENTS, async move {
        let mut subscriber = connect(&environment, lagging, "subscriber").await;
        let filters = [topic.to_owned()];
        assert!((subscriber.subscribe(&filters, QoS::AtMostOnce, |_, _| {})).await);
        let mut publisher = connect(&environment, THREE_NODES[0], "van").await;
        let until = environment.cluster.sim.now() + 10 * SECOND;
        for (number, (payload, qos)) in messages.iter().enumerate() {
            let id = PacketId::new(1).filter(|_| *qos != QoS::AtMostOnce);
            publisher.send(&publish_packet(topic, payload, *qos, false, id, false));
            if id.is_some() {
                let answer = publisher.receive(until).await;
                assert!(matches!(answer, Received::Packet(Packet::PubAck(_))));
            }
            // The first position of a device waits for the replicas that lag.
            if number == 0 {
                environment.cluster.disks.lag(lagging, lag);
            }
        }
        let mut payloads = Vec::new();
        while let Received::Packet(Packet::Publish(message)) = subscriber.receive(until).await {
            payloads.push(String::from_utf8(message.payload.to_vec()).expect("text"));
        }
        payloads
    });
    cluster.end();
    payloads
}

fn assert_in_order(topic: &'static str, messages: &[(String, QoS)]) {
    let sent = Vec::from_iter(messages.iter().map(|(payload, _)| payload.clone()));
    for lag in [300 * MS, 1500 * MS] {
        assert_eq!(received(topic, messages.to_vec(), lag), sent, "{lag} ns");
    }
}

#[test]
fn a_position_that_changes_nothing_follows_the_logged_ones_on_a_node_that_lags() {
    let fix = |(second, lat): (i64, f64)| {
        let ts = EPOCH_MS + (second - 60) * 1000;
        let payload = format!(r#"{{"ts":{ts},"lat":{lat},"lon":25}}"#);
        (payload, QoS::AtLeastOnce)
    };
    let way = [(0, 50.0), (10, 50.001), (20, 50.002), (21, 50.002)];
    assert_in_order(POSITIONS, &way.map(fix));
}

#[test]
fn a_message_of_qos_0_follows_the_acknowledged_ones_on_a_node_that_lags() {
    let messages = [
        ("start", QoS::AtLeastOnce),
        ("turn", QoS::AtLeastOnce),
        ("stop", QoS::AtMostOnce),
    ];
    assert_in_order(COMMANDS, &messages.map(|(text, qos)| (text.into(), qos)));
}
