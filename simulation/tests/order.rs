//! Messages that are in no log stay behind the logged ones of their publisher, and a retained
//! message does not follow its replacement.

use meridian_mqtt::packet::{Packet, PacketId, QoS};
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::layout::{Layout, THREE_NODES};
use meridian_simulation::sim::{CLIENTS, EPOCH_MS, MS, Nanos, SECOND, Sim, SimRuntime};

use crate::support::environment_with;
use crate::support::failovers::{call, leader};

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

async fn retain(client: &mut Client, topic: &str, payload: &str) {
    let id = PacketId::new(1);
    client.send(&publish_packet(
        topic,
        payload,
        QoS::AtLeastOnce,
        true,
        id,
        false,
    ));
    let answer = client.receive(crate::support::WAIT_MAX).await;
    assert!(matches!(answer, Received::Packet(Packet::PubAck(_))));
}

#[test]
fn a_retained_message_does_not_follow_its_replacement_on_a_node_that_lags() {
    const ON_SECOND_PAGE: &str = "t/eu/199";
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = environment_with(&sim, Layout::with_region("eu"));
    let cluster = environment.cluster.clone();
    let leading = leader(&cluster, "eu").id.0;
    let lagging = cluster.others(leading).next().unwrap();
    let (last, count) = call(&sim, CLIENTS, async move {
        let sim = &environment.cluster.sim;
        let mut publisher = connect(&environment, leading, "publisher").await;
        for number in 0..200 {
            retain(&mut publisher, &format!("t/eu/{number:03}"), "old").await;
        }
        let login = connect_packet("reader", false, 3600, None);
        let mut reader = Client::open(&environment, lagging, login).await.unwrap().0;
        environment.cluster.disks.lag(lagging, 1500 * MS);
        assert!(
            reader
                .subscribe(&["t/eu/#".to_owned()], QoS::AtLeastOnce, |_, _| {})
                .await
        );
        retain(&mut publisher, ON_SECOND_PAGE, "new").await;
        sim.sleep_until(sim.now() + 200 * MS).await;
        let (mut last, mut count) = (Vec::new(), 0);
        while let Received::Packet(Packet::Publish(message)) =
            reader.receive(sim.now() + 5 * SECOND).await
        {
            reader.acknowledge(Packet::PubAck, message.packet_id.unwrap());
            count += 1;
            if message.topic.as_ref().unwrap().as_str() == ON_SECOND_PAGE {
                last.push(message.payload);
            }
        }
        (last, count)
    });
    cluster.end();
    assert_eq!(last, ["new"]);
    assert_eq!(count, 200, "one message of each topic");
}
