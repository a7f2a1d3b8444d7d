//! A firewall before one node that drops the connections of some other nodes, while the node can
//! still connect to them: the clients go on, and the status names the link.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_proto::raft::v1::Hello;
use prost::Message as _;

use crate::kept_out::{is_not_ready_with, status_with};
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster, free_port};

const SHARDS: &str = "[sharding]\nregions = []\ndefault_shards = 3\n";

/// The numbers of the nodes whose bytes are dropped.
type Closed = Arc<Mutex<Vec<u64>>>;

/// Three nodes, of which each leads a shard. The others reach node 3 through a relay. Returns its
/// address, too.
fn behind_firewall() -> (Cluster, Closed, String) {
    let address = |_| format!("127.0.0.1:{}", free_port());
    let addresses: Vec<String> = (0..3).map(address).collect();
    let listener = TcpListener::bind(("127.0.0.1", free_port())).unwrap();
    let relay = listener.local_addr().unwrap().to_string();
    let closed = Closed::default();
    let (to, rules) = (addresses[2].clone(), Arc::clone(&closed));
    thread::spawn(move || {
        for caller in listener.incoming().flatten() {
            let (to, rules) = (to.clone(), Arc::clone(&rules));
            // An error ends the connection, which the nodes open again.
            thread::spawn(move || forward(caller, &to, rules));
        }
    });
    let third = format!("advertise = {relay:?}\n{SHARDS}");
    let seeds = [addresses[0].clone(), addresses[1].clone(), relay.clone()];
    let nodes = vec![
        Broker::start_node(1, &seeds, SHARDS),
        Broker::start_node(2, &seeds, SHARDS),
        Broker::start_node(3, &addresses, &third),
    ];
    let cluster = Cluster { nodes };
    cluster.wait_for_all_replicas();
    are_spread(&cluster);
    (cluster, closed, relay)
}

/// All nodes are on one address, so the relay tells them apart by their first message.
fn forward(mut caller: TcpStream, to: &str, closed: Closed) -> io::Result<()> {
    let mut length = [0; 4];
    caller.read_exact(&mut length)?;
    let mut hello = vec![0; u32::from_be_bytes(length) as usize];
    caller.read_exact(&mut hello)?;
    let from = Hello::decode(&hello[..])?.node;
    let is_open = move || !closed.lock().unwrap().contains(&from);
    let mut node = TcpStream::connect(to)?;
    node.set_nodelay(true)?;
    caller.set_nodelay(true)?;
    if is_open() {
        node.write_all(&[&length[..], &hello].concat())?;
    }
    let (back_from, back_to, back_is_open) =
        (node.try_clone()?, caller.try_clone()?, is_open.clone());
    thread::spawn(move || pump(back_from, back_to, back_is_open));
    pump(caller, node, is_open)
}

fn pump(mut from: TcpStream, mut to: TcpStream, is_open: impl Fn() -> bool) -> io::Result<()> {
    let (mut bytes, mut is_whole) = (vec![0; 1 << 16], true);
    while let Ok(read @ 1..) = from.read(&mut bytes) {
        is_whole &= is_open();
        if is_whole {
            to.write_all(&bytes[..read])?;
        }
    }
    to.shutdown(Shutdown::Both)
}

fn are_spread(cluster: &Cluster) {
    cluster.until("each node to lead a shard", |cluster| {
        let leads = cluster.leads(0);
        (1..=3).all(|id| leads.values().any(|leader| *leader == id))
    });
}

/// Waits until only `leaders` lead, as each node in `places` sees it. Then clients of these nodes
/// publish to all shards, and receive all messages.
fn serve(cluster: &Cluster, places: &[usize], leaders: &[u64]) {
    cluster.until("the leaders to move", |cluster| {
        let has_moved = |at: &usize| cluster.leads(*at).values().all(|id| leaders.contains(id));
        places.iter().all(has_moved)
    });
    let mut clients = Vec::new();
    for at in places {
        cluster.nodes[*at].wait_until_ready();
        let mut client = Client::tcp(cluster.nodes[*at].mqtt, Version::V5);
        let connected = client.login(Login::new(&format!("client-{at}")));
        assert_eq!(connected.reason, ReasonCode::Success);
        client.subscribe(&["#"], QoS::AtLeastOnce);
        clients.push(client);
    }
    for at in places {
        let mut publisher = Client::tcp(cluster.nodes[*at].mqtt, Version::V5);
        publisher.login(Login::new(&format!("publisher-{at}")));
        for number in 0..10 {
            let answer = publisher.publish(&format!("{number}/{at}"), "x", QoS::AtLeastOnce);
            assert_eq!(answer, ReasonCode::Success);
        }
    }
    let count = 10 * places.len();
    for client in &mut clients {
        assert_eq!(client.messages_until(count).len(), count);
    }
}

#[test]
fn all_nodes_serve_if_one_cannot_connect_to_another_and_each_status_names_the_link() {
    let (cluster, closed, relay) = behind_firewall();
    closed.lock().unwrap().push(1);
    let link = format!("node 1 cannot connect to node 3 at {relay}");
    for node in &cluster.nodes {
        let status = status_with(node, &[&link, "open the firewall"]);
        assert!(!status.contains("evict"), "{status}");
    }
    serve(&cluster, &[0, 1, 2], &[2]);
    assert!(cluster.nodes[0].log().contains(&link));
    closed.lock().unwrap().clear();
    are_spread(&cluster);
}

#[test]
fn a_node_that_no_other_one_can_connect_to_gives_up_its_shards_and_its_clients() {
    let (cluster, closed, relay) = behind_firewall();
    let mut subscriber = Client::tcp(cluster.nodes[2].mqtt, Version::V5);
    subscriber.login(Login::new("subscriber"));
    subscriber.subscribe(&["#"], QoS::AtLeastOnce);
    closed.lock().unwrap().extend([1, 2]);
    let link = format!("cannot connect to node 3 at {relay}");
    is_not_ready_with(&cluster.nodes[2], &[&link, "open the firewall"]);
    serve(&cluster, &[0, 1], &[1, 2]);
    let ended = subscriber.wait_for_disconnect(Duration::from_secs(60));
    assert!(ended.is_some(), "{}", cluster.nodes[2].log());
    closed.lock().unwrap().clear();
    cluster.wait_for_all_replicas();
    are_spread(&cluster);
}
