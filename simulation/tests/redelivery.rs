//! The way back into the log, for messages that a member of a shared subscription has left.

use std::sync::Arc;

use meridian_core::router::RoutedMessage;
use meridian_core::session::SharedDelivery;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::TopicFilter;
use meridian_shard::{Offset, log};
use meridian_simulation::layout::THREE_NODES;
use meridian_simulation::sim::{MS, SECOND, Sim, SimRuntime};

use crate::support::environment;

fn unacknowledged(payload: &str) -> SharedDelivery {
    let message = log::Message {
        topic: "t".to_owned(),
        payload: payload.to_owned().into(),
        ..Default::default()
    };
    SharedDelivery {
        message: Arc::new(RoutedMessage::from_message(&message).unwrap()),
        qos: QoS::AtLeastOnce,
        groups: vec![TopicFilter::from_static("$share/g/t")],
    }
}

/// A node that stops has only seconds for them.
#[test]
fn unacknowledged_messages_return_to_a_slow_log_within_two_seconds_and_in_order() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment(&sim).cluster;
    for node in THREE_NODES {
        cluster.disks.slow(*node, 100 * MS);
    }
    let node = cluster.node(THREE_NODES[0]).expect("it serves");
    let payloads = Vec::from_iter((0..1500).map(|number| number.to_string()));
    for payload in &payloads {
        node.broker
            .dispatch
            .redeliveries
            .try_requeue(unacknowledged(payload));
    }
    sim.run_until(sim.now() + 2 * SECOND, || false);
    let mut returned = Vec::new();
    for shard in node.shards.iter() {
        for (_, event) in shard.events(Offset(0), usize::MAX).unwrap() {
            if let Some(log::event::Body::Returned(queued)) = &event.body {
                returned.push(queued.message.as_ref().unwrap().payload.clone());
            }
        }
    }
    assert_eq!(returned, payloads);
    cluster.end();
}
