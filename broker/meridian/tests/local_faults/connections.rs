//! Nodes without room for further connections.

use meridian_mqtt::packet::Version;
use meridian_mqtt::reason::ReasonCode;
use rustix::process::{Pid, Resource, Rlimit, getrlimit, prlimit};

use super::{advertise, status, wait_for_problems};
use crate::support::client::{Client, Login, Received, WAIT};
use crate::support::{Broker, Cluster};

fn sockets(node: &Broker, count: usize) -> Vec<Client> {
    let socket = |_| Client::tcp(node.mqtt, Version::V5);
    (0..count).map(socket).collect()
}

#[test]
fn a_full_node_names_another_one_and_is_in_the_status_until_it_has_room() {
    let limits = "[limits]\nmax_connections = 2\nconnect_timeout = \"10m\"\n";
    let mut cluster = Cluster::start(2, &format!("[sharding]\ndefault_shards = 1\n{limits}"));
    let other = advertise(&mut cluster.nodes[1], "");
    cluster.wait_for_all_replicas();
    let full = &cluster.nodes[0];
    let seated = sockets(full, 2);
    full.until("a reference to node 2", || {
        let connack = Client::tcp(full.mqtt, Version::V5).login(Login::new("device"));
        let reference = connack.properties.server_reference;
        connack.reason == ReasonCode::UseAnotherServer && reference.as_deref() == Some(&*other)
    });
    let old = Client::tcp(full.mqtt, Version::V311).login(Login::new("old"));
    assert_eq!(old.reason.connack_v311(), Some(3));
    wait_for_problems(full, "connections_full", 1);
    full.until("the problem in the status of the other node", || {
        status(&cluster.nodes[1]).contains(
            "! node 1: clients are refused, because the node has room for only 2 connections; \
             add a node, or raise limits.max_connections",
        )
    });
    drop(seated);
    wait_for_problems(full, "connections_full", 0);
}

#[test]
fn a_low_limit_of_open_files_is_named_when_it_keeps_clients_out() {
    let node = Broker::start_with_files(200, "[limits]\nconnect_timeout = \"10m\"\n");
    let _sockets = sockets(&node, 101);
    wait_for_problems(&node, "connections_full", 1);
    let shown = status(&node);
    assert!(
        shown.contains("only 100 connections") && shown.contains("LimitNOFILE="),
        "{shown}"
    );
}

#[test]
fn without_a_free_descriptor_clients_are_closed_at_once_and_the_log_says_so_once() {
    let node = Broker::start("[limits]\nconnect_timeout = \"10m\"\n");
    // After this connection, the listener has its spare descriptor.
    let mut first = Client::tcp(node.mqtt, Version::V5);
    assert_eq!(first.login(Login::new("first")).reason, ReasonCode::Success);
    let open = std::fs::read_dir(format!("/proc/{}/fd", node.process_id())).unwrap();
    let number = |file: std::io::Result<std::fs::DirEntry>| {
        file.ok()?.file_name().to_str()?.parse::<u64>().ok()
    };
    let files_max = open.filter_map(number).max().unwrap() + 1;
    let pid = Pid::from_raw(i32::try_from(node.process_id()).unwrap());
    let maximum = getrlimit(Resource::Nofile).maximum;
    let limit = |current| prlimit(pid, Resource::Nofile, Rlimit { current, maximum }).unwrap();
    limit(Some(files_max));
    let mut clients = sockets(&node, usize::try_from(files_max).unwrap());
    assert_eq!(clients.last_mut().unwrap().receive(WAIT), Received::Closed);
    node.until("the problem in the log", || {
        node.log().contains("no file descriptor is free")
    });
    limit(maximum);
    let metrics = node.metrics();
    let has = |text: &str| metrics.contains(text);
    assert!(has("code=\"no_descriptors\"") && has("reason=\"no_descriptor\""));
    let log = node.log();
    assert_eq!(log.matches("no file descriptor is free").count(), 1);
    assert!(!log.contains("Could not accept a connection"), "{log}");
    let connack = Client::tcp(node.mqtt, Version::V5).login(Login::new("later"));
    assert_eq!(connack.reason, ReasonCode::Success);
}
