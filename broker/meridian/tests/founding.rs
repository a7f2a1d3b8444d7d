//! Nodes that return without their data, or with another configuration: there is still one cluster,
//! it keeps everything that it has acknowledged, and a waiting node reports the reason.

use std::io::Write as _;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::membership::{configure, lose_data, lose_volume, members, readiness, try_readiness};
use crate::support::client::{Client, Login};
use crate::support::{Broker, Cluster, free_port, now_ms};

const CONFIG: &str = "[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n";

/// Retains a message that every node must have later.
pub(crate) fn retain(node: &Broker, topic: &str) {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("writer"));
    let answer = client.retain(topic, "kept", QoS::AtLeastOnce);
    assert_eq!(answer, ReasonCode::Success);
}

pub(crate) fn knows(node: &Broker, topic: &str) -> bool {
    let mut client = Client::tcp(node.mqtt, Version::V5);
    client.login(Login::new("reader"));
    client.subscribe(&[topic], QoS::AtMostOnce);
    client.messages_until(1)[0].1 == "kept"
}

pub(crate) fn waits_for(cluster: &Cluster, at: usize, reason: &str) {
    cluster.until(reason, |cluster| {
        let readiness = try_readiness(&cluster.nodes[at]);
        readiness.is_some_and(|(status, text)| status == 503 && text.contains(reason))
    });
}

#[test]
fn a_founder_without_data_waits_while_the_others_are_silent_and_is_replaced_then() {
    let mut cluster = Cluster::start(3, CONFIG);
    retain(&cluster.nodes[1], "cmd/hel/a");
    cluster.nodes[0].kill();
    lose_volume(&cluster.nodes[0]);
    cluster.nodes[1].pause(true);
    cluster.nodes[2].pause(true);
    cluster.nodes[0].restart();
    waits_for(&cluster, 0, "must first confirm that no cluster exists");
    cluster.nodes[1].pause(false);
    cluster.nodes[2].pause(false);
    cluster.wait_for_all_replicas();
    // The lost node gets a new number, because its old one has voted in the lost log.
    cluster.until("the lost node to be replaced", |cluster| {
        cluster.nodes.iter().all(|node| members(node) == [2, 3, 4])
    });
    assert!(cluster.nodes.iter().all(|node| knows(node, "cmd/hel/a")));
    retain(&cluster.nodes[0], "cmd/hel/b");
    // The new number survives a restart.
    cluster.nodes[0].kill();
    cluster.nodes[0].restart();
    cluster.wait_for_all_replicas();
    assert_eq!(members(&cluster.nodes[0]), [2, 3, 4]);
    assert_eq!(cluster.nodes[0].get("config")["node"]["id"], 4);
}

#[test]
fn the_first_node_to_start_waits_for_the_data_of_the_others() {
    let mut cluster = Cluster::start(3, CONFIG);
    retain(&cluster.nodes[1], "cmd/hel/a");
    cluster.nodes.iter_mut().for_each(Broker::kill);
    lose_data(&cluster.nodes[0]);
    cluster.nodes[0].restart();
    waits_for(&cluster, 0, "must first confirm that no cluster exists");
    cluster.nodes[1].restart();
    cluster.nodes[2].restart();
    cluster.wait_for_all_replicas();
    assert!(cluster.nodes.iter().all(|node| knows(node, "cmd/hel/a")));
}

/// Runs `meridian` with `arguments`, and types `confirmation` if it asks. Returns its output, as an
/// error if the command has refused.
pub(crate) fn typed(arguments: &[&str], confirmation: &str) -> Result<String, String> {
    let mut child = Command::new(env!("CARGO_BIN_EXE_meridian"))
        .args(arguments)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut input = child.stdin.take().unwrap();
    // The command does not read it if it has nothing to ask.
    let _unread = writeln!(input, "{confirmation}");
    drop(input);
    let output = child.wait_with_output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    match output.status.code() {
        Some(0) => Ok(text),
        Some(1) => Err(text),
        code => panic!("{arguments:?} ended with {code:?}: {text}"),
    }
}

/// The same with the configuration of `node`.
pub(crate) fn typed_at(node: &Broker, command: &str, confirmation: &str) -> Result<String, String> {
    let file = node.folder.path().join("meridian.toml");
    let arguments = command
        .split(' ')
        .chain(["--config", file.to_str().unwrap()]);
    typed(&arguments.collect::<Vec<_>>(), confirmation)
}

fn decide(node: &Broker, command: &str, confirmation: &str) -> String {
    typed_at(node, &format!("cluster {command}"), confirmation).unwrap()
}

#[test]
fn a_survivor_goes_on_alone_by_one_command_and_its_old_cluster_stays_apart() {
    let mut cluster = Cluster::start(3, CONFIG);
    retain(&cluster.nodes[1], "cmd/hel/a");
    cluster.until("every node to have it", |cluster| {
        cluster.nodes.iter().all(|node| knows(node, "cmd/hel/a"))
    });
    cluster.nodes.iter_mut().for_each(Broker::kill);
    lose_data(&cluster.nodes[0]);
    // Two of three nodes are lost: the remaining one has no majority, and other nodes may not take
    // their place.
    cluster.nodes[2].restart();
    cluster.nodes[0].restart();
    waits_for(&cluster, 0, "majority");
    cluster.nodes[2].kill();
    let output = decide(&cluster.nodes[2], "recover", "recover test");
    assert!(
        output.contains("hel") && output.contains("Removed permanently: node 1, 2"),
        "{output}"
    );
    cluster.nodes[2].restart();
    cluster.nodes[2].wait_until_ready();
    assert!(knows(&cluster.nodes[2], "cmd/hel/a"));
    retain(&cluster.nodes[2], "cmd/hel/b");
    // The second old node still has its data.
    cluster.nodes[1].restart();
    waits_for(&cluster, 1, "was replaced by the cluster");
    assert!(!members(&cluster.nodes[2]).contains(&2));
    // Without its data the cluster accepts it, like the first one, which has waited.
    cluster.nodes[1].kill();
    lose_volume(&cluster.nodes[1]);
    cluster.nodes[1].restart();
    cluster.wait_for_all_replicas();
    for topic in ["cmd/hel/a", "cmd/hel/b"] {
        assert!(cluster.nodes.iter().all(|node| knows(node, topic)));
    }
}

#[test]
fn a_second_cluster_of_the_same_name_stays_apart_from_members_that_were_connected_before() {
    let mut cluster = Cluster::start(3, CONFIG);
    retain(&cluster.nodes[1], "cmd/hel/a");
    cluster.nodes[0].kill();
    lose_data(&cluster.nodes[0]);
    let leads_given = |cluster: &Cluster| {
        let logs = cluster.nodes[1..].iter().map(Broker::log);
        let given = logs.map(|log| log.matches("\" to=1").count());
        given.sum::<usize>()
    };
    // The node does not find the others, which still find it.
    configure(&cluster.nodes[0], |line| {
        match line.starts_with("seeds = ") {
            true => format!("seeds = [\"127.0.0.1:{}\"]", free_port()),
            false => line.to_owned(),
        }
    });
    cluster.nodes[0].restart();
    waits_for(&cluster, 0, "must first confirm that no cluster exists");
    waits_for(&cluster, 0, "expects node 1 at this address");
    cluster.until("the others to report what it waits for", |cluster| {
        cluster.nodes[1..].iter().all(|node| {
            let nodes = node.get("nodes");
            let mut nodes = nodes["data"].as_array().unwrap().iter();
            nodes.any(|node| {
                let reason = node["unreachable"]["reason"].as_str();
                node["id"] == 1 && reason.is_some_and(|reason| reason.contains("expects node 1"))
            })
        })
    });
    // A node without data cannot lead. Its last reports from before are forgotten first.
    std::thread::sleep(Duration::from_secs(4));
    let before = leads_given(&cluster);
    std::thread::sleep(Duration::from_secs(7));
    assert_eq!(leads_given(&cluster), before);
    decide(&cluster.nodes[0], "found", "test");
    cluster.nodes[0].wait_until_ready();
    cluster.until("the second cluster to be refused", |cluster| {
        let mut others = cluster.nodes[1..].iter();
        others.all(|node| node.log().contains("different clusters with the name"))
    });
    assert_eq!(members(&cluster.nodes[0]), [1]);
    retain(&cluster.nodes[0], "cmd/hel/b");
    retain(&cluster.nodes[1], "cmd/hel/c");
    assert!(knows(&cluster.nodes[2], "cmd/hel/a"));
    assert_eq!(members(&cluster.nodes[0]), [1]);
}

#[test]
fn a_founder_that_knows_no_other_node_founds_nothing_where_it_is_expected() {
    let mut cluster = Cluster::start(3, CONFIG);
    retain(&cluster.nodes[1], "cmd/hel/a");
    cluster.nodes[0].kill();
    lose_data(&cluster.nodes[0]);
    let file = cluster.nodes[0].folder.path().join("meridian.toml");
    let right = std::fs::read_to_string(&file).unwrap();
    let mut lines = right.lines();
    let own = lines.find_map(|line| line.strip_prefix("bootstrap = "));
    let own = format!("seeds = {}", own.unwrap());
    configure(&cluster.nodes[0], |line| {
        match line.starts_with("seeds = ") {
            true => own.clone(),
            false => line.to_owned(),
        }
    });
    cluster.nodes[0].restart();
    waits_for(&cluster, 0, "expects node 1 at this address");
    cluster.until("the other nodes to lead all shards", |cluster| {
        cluster.leads(1).values().all(|leader| *leader > 1)
    });
    retain(&cluster.nodes[1], "cmd/hel/b");
    // The node remembers that while the others are down.
    cluster.nodes.iter_mut().for_each(Broker::kill);
    cluster.nodes[0].restart();
    waits_for(&cluster, 0, "expects node 1 at this address");
    cluster.nodes[0].kill();
    std::fs::write(file, right).unwrap();
    cluster.nodes.iter_mut().for_each(Broker::restart);
    cluster.wait_for_all_replicas();
    cluster.until("the lost node to be replaced", |cluster| {
        cluster.nodes.iter().all(|node| members(node) == [2, 3, 4])
    });
    for topic in ["cmd/hel/a", "cmd/hel/b"] {
        assert!(cluster.nodes.iter().all(|node| knows(node, topic)));
    }
}

/// Kubernetes starts the pods of a StatefulSet in this way, unless it is told otherwise.
#[test]
fn an_ordered_start_goes_on_while_the_first_nodes_wait_for_the_others() {
    let mut cluster = Cluster::start(3, CONFIG);
    for has_data in [true, false] {
        cluster.nodes.iter_mut().for_each(Broker::kill);
        if !has_data {
            cluster.nodes.iter().for_each(lose_data);
        }
        for at in 0..3 {
            cluster.nodes[at].restart();
            cluster.until("the next node to be started", |cluster| {
                let http = cluster.nodes[at].http;
                let probe = format!("http://127.0.0.1:{http}/readyz/ordered");
                ureq::get(probe).call().is_ok()
            });
            if at == 0 {
                assert_eq!(readiness(&cluster.nodes[0]).0, 503);
            }
        }
        cluster.wait_for_all_replicas();
    }
}

#[test]
fn a_node_that_waits_for_its_cluster_ends_in_order_at_sigterm() {
    let silent = format!("127.0.0.1:{}", free_port());
    let mut node = Broker::join(1, &[silent], CONFIG);
    let deadline = Instant::now() + Duration::from_secs(60);
    while !node.log().contains("Waiting to start") {
        assert!(Instant::now() < deadline, "{}", node.log());
        std::thread::sleep(Duration::from_millis(50));
    }
    node.terminate();
    assert!(node.wait_until_stopped().success());
}

#[test]
fn nodes_with_different_bootstrap_lists_found_no_cluster_and_report_the_difference() {
    let mut cluster = Cluster::start(2, CONFIG);
    for node in &mut cluster.nodes {
        node.kill();
        lose_data(node);
    }
    let file = cluster.nodes[1].folder.path().join("meridian.toml");
    let config = std::fs::read_to_string(file).unwrap();
    let bind = config.split("[cluster]").nth(1).unwrap();
    let bind = bind
        .lines()
        .find_map(|line| line.strip_prefix("bind = "))
        .unwrap();
    configure(&cluster.nodes[1], |line| {
        match line.starts_with("bootstrap") {
            true => format!("bootstrap = [{bind}]"),
            false => line.to_owned(),
        }
    });
    cluster.nodes.iter_mut().for_each(Broker::restart);
    for at in 0..2 {
        waits_for(
            &cluster,
            at,
            "cluster.bootstrap must be the same on all nodes",
        );
    }
    // An operator decides that the node founds a cluster.
    decide(&cluster.nodes[0], "found", "test");
    cluster.wait_for_all_replicas();
    assert!(cluster.nodes.iter().all(|node| members(node) == [1, 2]));
}

#[test]
fn a_typing_mistake_in_one_file_changes_nothing_and_a_change_of_all_files_does() {
    let input = |topic: &str| format!("[geo]\ninput = [\"gps/{{region}}/{{device}}/{topic}\"]\n");
    let config = format!("{CONFIG}{}", input("position"));
    let mut cluster = Cluster::start(3, &config);
    let knows = |cluster: &Cluster, device: &str, topic: &str, through: usize| {
        let mut client = Client::tcp(cluster.nodes[through].mqtt, Version::V5);
        client.login(Login::new("device"));
        let now = std::time::SystemTime::UNIX_EPOCH
            .elapsed()
            .unwrap()
            .as_secs();
        let fix = format!("{{\"ts\":{now},\"lat\":60.0,\"lon\":24.0}}");
        let sent = client.publish(&format!("gps/hel/{device}/{topic}"), &fix, QoS::AtLeastOnce);
        assert!(!sent.is_error(), "{sent:?}");
        // The copy of this node may lag behind the acknowledgement of another one.
        let url = cluster.nodes[0].api(&format!("positions/{device}?consistency=linearizable"));
        loop {
            // 503: the leader is changing.
            match ureq::get(&url).call() {
                Err(ureq::Error::StatusCode(503)) if now + 60 > now_ms() / 1000 => {}
                answer => return answer.is_ok(),
            }
        }
    };
    let change = |node: &mut Broker, topic: &str| {
        node.kill();
        configure(node, |line| match line.starts_with("input = ") {
            true => input(topic).lines().nth(1).unwrap().to_owned(),
            false => line.to_owned(),
        });
        node.restart();
    };
    change(&mut cluster.nodes[1], "positon");
    cluster.wait_for_all_replicas();
    cluster.lead(&[("hel", 1)]);
    for through in 0..3 {
        assert!(knows(&cluster, &format!("a{through}"), "position", through));
    }
    let status = cluster.nodes[0].get("nodes");
    let own = status["data"]
        .as_array()
        .unwrap()
        .iter()
        .find(|node| node["id"] == 2);
    assert_eq!(own.unwrap()["settings_differ"][0], "geo.input");
    for at in 0..3 {
        change(&mut cluster.nodes[at], "where");
        cluster.wait_for_all_replicas();
    }
    cluster.until("the cluster to go by the new files", |cluster| {
        (0..3).all(|through| knows(cluster, &format!("b{through}"), "where", through))
    });
}

#[test]
fn nodes_that_join_by_themselves_get_no_votes_that_the_cluster_depends_on() {
    let mut cluster = Cluster::start(3, CONFIG);
    let seeds = std::fs::read_to_string(cluster.nodes[0].folder.path().join("meridian.toml"));
    let seeds = seeds.unwrap();
    let seeds = seeds.lines().find_map(|line| line.strip_prefix("seeds = "));
    let seeds: Vec<String> = serde_json::from_str(seeds.unwrap()).unwrap();
    let mut strangers: Vec<Broker> = (4..=6).map(|id| Broker::join(id, &seeds, CONFIG)).collect();
    strangers.iter().for_each(Broker::wait_until_ready);
    cluster.until("the new nodes to have their copies", |cluster| {
        members(&cluster.nodes[0]) == [1, 2, 3, 4, 5, 6]
    });
    let is_accepted = |cluster: &Cluster, id: u64| {
        let nodes = cluster.nodes[0].get("nodes");
        let mut nodes = nodes["data"].as_array().unwrap().iter();
        nodes.any(|node| node["id"] == id && node["accepted"] == true)
    };
    assert!((1..=3).all(|id| is_accepted(&cluster, id)));
    assert!((4..=6).all(|id| !is_accepted(&cluster, id)));
    assert_eq!(cluster.nodes[0].post("nodes/4/accept"), 202);
    cluster.until("node 4 to be accepted", |cluster| is_accepted(cluster, 4));
    std::thread::sleep(Duration::from_secs(3));
    // The votes of the others are not needed.
    strangers[1..].iter_mut().for_each(Broker::kill);
    let mut client = Client::tcp(cluster.nodes[0].mqtt, Version::V5);
    client.login(Login::new("client"));
    for device in 0..10 {
        let topic = format!("cmd/hel/{device}");
        let answer = client.publish(&topic, "x", QoS::AtLeastOnce);
        assert!(!answer.is_error(), "{answer:?}");
    }
    // With a token in the configuration, a node without it cannot join at all.
    for node in &mut cluster.nodes {
        configure(node, |line| match line {
            "[cluster]" => "[cluster]\njoin_token = \"s3cret\"".to_owned(),
            other => other.to_owned(),
        });
        node.kill_and_restart();
    }
    let mut stranger = Broker::join(7, &seeds, CONFIG);
    assert!(stranger.wait_for_end(Duration::from_secs(60)).is_some());
    assert!(stranger.log().contains("join_token"), "{}", stranger.log());
}
