//! SIGTERM: a node stops in order, and within the 10 s after which `docker stop` kills it.

use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster, free_port};

/// The time limit of `docker stop`.
const STOP_MAX: Duration = Duration::from_secs(10);

#[test]
fn all_nodes_of_a_cluster_stop_at_once_in_time_and_nothing_acknowledged_is_lost() {
    let mut cluster = Cluster::start(3, "[sharding]\nregions = [\"hel\"]\ndefault_shards = 4\n");
    let mut clients: Vec<Client> = Vec::new();
    for (at, node) in cluster.nodes.iter().enumerate() {
        for number in 0..10 {
            let mut client = Client::tcp(node.mqtt, Version::V5);
            let id = format!("client-{at}-{number}");
            client.login(Login {
                clean: false,
                expiry_s: 600,
                will: Some(("will/stopping", 0)),
                ..Login::new(&id)
            });
            client.retain(&format!("kept/{id}"), "x", QoS::AtLeastOnce);
            clients.push(client);
        }
    }
    let started = Instant::now();
    cluster.nodes.iter().for_each(Broker::terminate);
    for node in &mut cluster.nodes {
        let ended = node.wait_until_stopped();
        assert!(ended.success(), "{ended:?}: {}", node.log());
    }
    let took = started.elapsed();
    let logs: Vec<String> = cluster.nodes.iter().map(Broker::log).collect();
    assert!(took < STOP_MAX, "{took:?}: {}", logs.join("\n==\n"));
    cluster.nodes.iter_mut().for_each(Broker::restart);
    cluster.wait_for_all_replicas();
    let mut reader = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    reader.login(Login::new("reader"));
    reader.subscribe(&["kept/#"], QoS::AtLeastOnce);
    assert_eq!(reader.messages_until(clients.len()).len(), clients.len());
}

#[test]
fn a_node_that_stops_alone_transfers_its_leaderships() {
    let mut cluster = Cluster::start(3, "[sharding]\ndefault_shards = 6\n");
    let led_by_first = |cluster: &Cluster| {
        let leads = cluster.leads(1);
        leads.values().filter(|leader| **leader == 1).count()
    };
    cluster.until("node 1 to lead some shards", |cluster| {
        led_by_first(cluster) > 0
    });
    let mut client = Client::tcp(cluster.nodes[1].mqtt, Version::V5);
    client.login(Login::new("client"));
    cluster.nodes[0].terminate();
    assert!(cluster.nodes[0].wait_until_stopped().success());
    // A stopped node has handed over its leadership: an election would take longer than this
    // request.
    assert_eq!(led_by_first(&cluster), 0);
    for number in 0..12 {
        let answer = client.publish(&format!("t/{number}"), "x", QoS::AtLeastOnce);
        assert_eq!(answer, ReasonCode::Success);
    }
}

/// `systemctl reload` sends SIGHUP, also to a node that still waits for the others.
#[test]
fn a_reload_does_not_end_a_node_that_is_starting() {
    let absent = format!("127.0.0.1:{}", free_port());
    let mut node = Broker::join(2, &[absent], "");
    node.until("the node to wait", || {
        node.log().contains("Waiting to start")
    });
    node.signal("HUP");
    node.terminate();
    let ended = node.wait_until_stopped();
    assert!(ended.success(), "{ended:?}: {}", node.log());
}

#[test]
fn a_client_that_logs_in_during_a_stop_is_refused() {
    let mut broker = Broker::start("");
    let [mut early, mut late] = [(); 2].map(|()| Client::tcp(broker.mqtt, Version::V5));
    early.login(Login::new("early"));
    // The listener accepts its clients in order.
    Client::tcp(broker.mqtt, Version::V5).login(Login::new("behind the late one"));
    broker.terminate();
    assert!(early.wait_for_disconnect(STOP_MAX).is_some());
    let refused = late.login(Login::new("late")).reason;
    assert_eq!(refused, ReasonCode::ServerUnavailable);
    drop((early, late));
    assert!(broker.wait_until_stopped().success());
}
