//! A node is killed: sessions, retained messages and wills go on without loss or repetition.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use rumqttc::mqttbytes::v4::Packet as WirePacket;
use rumqttc::{AsyncClient, Event, MqttOptions, QoS};

use super::CONFIG;
use crate::support::Cluster;
use crate::wire::{Receiver, Wire};

#[test]
fn a_persistent_session_keeps_its_queue_when_its_node_dies() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut subscriber = Wire::connect(cluster.nodes[0].mqtt, "subscriber", false);
    subscriber.subscribe("q/#");
    drop(subscriber);
    let mut publisher = Wire::connect(cluster.nodes[1].mqtt, "publisher", true);
    let payloads = |from: usize, to: usize| (from..to).map(|number| number.to_string());
    publisher.publish_all("q/a", QoS::ExactlyOnce, payloads(0, 200));
    cluster.nodes[0].kill();
    publisher.publish_all("q/a", QoS::ExactlyOnce, payloads(200, 400));
    let mut subscriber = Wire::connect(cluster.nodes[2].mqtt, "subscriber", false);
    assert!(subscriber.session_present);
    let mut receiver = Receiver::default();
    publisher.publish_all("q/a", QoS::ExactlyOnce, payloads(400, 450));
    receiver.take_until(&mut subscriber, |got| got.len() >= 450);
    let wanted: Vec<String> = payloads(0, 450).collect();
    assert_eq!(receiver.got, wanted, "each once, in order");
    // The restarted node catches up.
    cluster.nodes[0].restart();
    cluster.wait_for_all_replicas();
    let back = Wire::connect(cluster.nodes[0].mqtt, "subscriber", false);
    assert!(back.session_present);
    assert!(subscriber.is_closed());
}

#[test]
fn the_last_retained_message_is_read_on_every_node_and_after_a_kill() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut publisher = Wire::connect(cluster.nodes[1].mqtt, "publisher", true);
    for topic in 0..10 {
        for value in ["old", "new"] {
            let mut publish =
                rumqttc::mqttbytes::v4::Publish::new(format!("r/{topic}"), QoS::AtLeastOnce, value);
            publish.retain = true;
            publish.pkid = 1;
            publisher.send(&WirePacket::Publish(publish));
            assert!(matches!(publisher.receive(), WirePacket::PubAck(_)));
        }
    }
    cluster.nodes[0].kill();
    cluster.nodes[0].restart();
    cluster.wait_for_all_replicas();
    for node in &cluster.nodes {
        let mut reader = Wire::connect(node.mqtt, "reader", true);
        reader.subscribe("r/#");
        let mut receiver = Receiver::default();
        receiver.take_until(&mut reader, |got| got.len() >= 10);
        assert_eq!(receiver.got, vec!["new"; 10]);
    }
}

/// Proves [MQTT-3.1.2-8 v3.1.1].
#[test]
fn the_will_of_a_client_whose_node_was_killed_comes_once_mqtt_3_1_2_8() {
    let mut cluster = Cluster::start(3, CONFIG);
    let mut observer = Wire::connect(cluster.nodes[2].mqtt, "observer", false);
    observer.subscribe("will/#");
    let will_clients: Vec<Wire> = (0..5)
        .map(|number| {
            let (id, topic) = (format!("mortal-{number}"), format!("will/{number}"));
            Wire::with_will(
                cluster.nodes[0].mqtt,
                &id,
                &topic,
                &format!("will {number}"),
            )
        })
        .collect();
    cluster.nodes[0].kill();
    drop(will_clients);
    let mut receiver = Receiver::default();
    receiver.take_until(&mut observer, |got| got.len() >= 5);
    cluster.nodes[0].restart();
    cluster.wait_for_all_replicas();
    let mut publisher = Wire::connect(cluster.nodes[0].mqtt, "publisher", true);
    for number in 0..5 {
        publisher.publish(&format!("will/{number}"), QoS::ExactlyOnce, "end");
    }
    receiver.take_until(&mut observer, |got| got.len() >= 10);
    let mut got = receiver.got;
    got.retain(|payload| payload != "end");
    got.sort();
    assert_eq!(got, ["will 0", "will 1", "will 2", "will 3", "will 4"]);
}

/// Publishes numbers in order until told to stop; only acknowledged ones count.
async fn publish_numbers(port: u16, count: usize, acknowledged: Arc<AtomicUsize>) {
    let mut options = MqttOptions::new("numbers", "127.0.0.1", port);
    options
        .set_clean_session(false)
        .set_inflight(20)
        .set_keep_alive(Duration::from_secs(20));
    let (client, mut events) = AsyncClient::new(options, 20);
    let sender = tokio::spawn(async move {
        for number in 0..count {
            let published = client.publish("n/a", QoS::AtLeastOnce, false, number.to_string());
            published.await.unwrap();
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        client
    });
    let mut done = 0;
    while done < count {
        match events.poll().await {
            Ok(Event::Incoming(WirePacket::PubAck(_))) => {
                done += 1;
                acknowledged.store(done, Ordering::Relaxed);
            }
            Ok(_) => {}
            Err(_) => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
    sender.await.unwrap();
}

#[test]
fn kills_of_the_leader_lose_and_repeat_no_message_of_a_subscriber_on_another_node() {
    let mut cluster = Cluster::start(3, CONFIG);
    let shards = cluster.nodes[0].get("shards");
    assert!(shards["data"].as_array().unwrap().len() == 3);
    let mut subscriber = Wire::connect(cluster.nodes[0].mqtt, "subscriber", true);
    subscriber.subscribe("n/#");
    let count = 3000;
    let acknowledged = Arc::new(AtomicUsize::new(0));
    let port = cluster.nodes[0].mqtt;
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let publisher = runtime.spawn(publish_numbers(port, count, Arc::clone(&acknowledged)));
    let killer = std::thread::spawn({
        let acknowledged = Arc::clone(&acknowledged);
        move || {
            for kill in 1..=4 {
                while acknowledged.load(Ordering::Relaxed) < count * kill / 5 {
                    std::thread::sleep(Duration::from_millis(2));
                }
                // Node 1 stays, because the clients are connected to it; of the others, the one
                // that leads most is killed.
                let victim = 1 + kill % 2;
                cluster.nodes[victim].kill();
                std::thread::sleep(Duration::from_millis(300));
                cluster.nodes[victim].restart();
                cluster.wait_for_all_replicas();
            }
            cluster
        }
    });
    let mut receiver = Receiver::default();
    receiver.take_until(&mut subscriber, |got| {
        got.last()
            .is_some_and(|last| *last == (count - 1).to_string())
    });
    let cluster = killer.join().unwrap();
    runtime.block_on(publisher).unwrap();
    let got: Vec<usize> = receiver
        .got
        .iter()
        .map(|payload| payload.parse().unwrap())
        .collect();
    let known: BTreeSet<usize> = got.iter().copied().collect();
    assert_eq!(known.len(), count, "nothing acknowledged is lost");
    assert_eq!(
        got.len(),
        count,
        "no client that stayed connected gets a message twice"
    );
    assert!(got.is_sorted(), "in order");
    drop(cluster);
}
