//! The way back into the log, for messages that a member of a shared subscription has left.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::runtime;
use meridian_core::router::RoutedMessage;
use meridian_core::session::SharedDelivery;
use meridian_mqtt::packet::QoS;
use meridian_mqtt::topic::TopicFilter;
use meridian_node::node::Node;
use meridian_shard::{Offset, log};
use meridian_simulation::layout::THREE_NODES;
use meridian_simulation::sim::{MS, SECOND, Sim, SimRuntime};

use crate::support::environment;
use crate::support::failovers::call;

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

/// Lets the members on `node` leave `count` messages. Returns their payloads.
fn leave_messages(node: &Node, count: usize) -> Vec<String> {
    let payloads = Vec::from_iter((0..count).map(|number| number.to_string()));
    let redeliveries = &node.broker.dispatch.redeliveries;
    for payload in &payloads {
        redeliveries.try_requeue(unacknowledged(payload));
    }
    payloads
}

/// The payloads of the messages that are back in the logs of `node`.
fn returned(node: &Node) -> Vec<String> {
    let mut returned = Vec::new();
    for shard in node.shards.iter() {
        for (_, event) in shard.events(Offset(0), usize::MAX).unwrap() {
            if let Some(log::event::Body::Returned(queued)) = &event.body {
                let payload = &queued.message.as_ref().unwrap().payload;
                returned.push(String::from_utf8(payload.to_vec()).unwrap());
            }
        }
    }
    returned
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
    let payloads = leave_messages(&node, 1500);
    sim.run_until(sim.now() + 2 * SECOND, || false);
    assert_eq!(returned(&node), payloads);
    cluster.end();
}

#[test]
fn a_node_that_stops_gives_most_of_its_time_to_unacknowledged_messages() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let cluster = environment(&sim).cluster;
    for node in THREE_NODES {
        cluster.disks.slow(*node, 600 * MS);
    }
    let node = cluster.node(THREE_NODES[2]).expect("it serves");
    let (payloads, begun) = (leave_messages(&node, 4000), sim.now());
    call(&sim, node.id.0, async move {
        let stop = node.stop(runtime::now() + Duration::from_secs(7));
        // The simulation cannot close a transport, which is one of the later steps.
        futures::future::select(Box::pin(node.stopped()), Box::pin(stop)).await;
    });
    let took = sim.now() - begun;
    let other = cluster.node(THREE_NODES[0]).expect("it serves");
    assert_eq!(returned(&other).len(), payloads.len(), "{took} ns");
    assert!((5 * SECOND..7 * SECOND).contains(&took), "{took} ns");
    cluster.end();
}
