//! Reads the retained messages of every node after the cluster has settled.

use meridian_mqtt::packet::{Packet, QoS};

use super::Environment;
use super::connection::{Client, Received, connect_packet};
use super::subscriber::arrival;
use crate::sim::SECOND;

/// Subscribes to `filter` at each node.
pub async fn read_retained(environment: Environment, filter: String) {
    for &node in environment.cluster.ids {
        loop {
            let connect = connect_packet(&format!("reader-{node}"), true, 0, None);
            let Some((mut client, _)) = Client::open(&environment, node, connect).await else {
                environment.sim().sleep(SECOND).await;
                continue;
            };
            let mut found = Vec::new();
            let take = |found: &mut Vec<_>, packet| {
                if let Packet::Publish(publish) = packet {
                    found.extend(arrival(&publish, &environment));
                }
            };
            let filters = [filter.clone()];
            let granted = client
                .subscribe(&filters, QoS::AtMostOnce, |_, packet| {
                    take(&mut found, packet);
                })
                .await;
            if !granted {
                continue;
            }
            let until = environment.now() + SECOND;
            while let Received::Packet(packet) = client.receive(until).await {
                take(&mut found, packet);
            }
            let mut history = environment.history.lock();
            let found = found.into_iter().filter(|arrival| arrival.retain);
            history
                .retained
                .extend(found.map(|arrival| (node, arrival.topic, arrival.payload)));
            history.read_retained.insert(node);
            break;
        }
    }
}
