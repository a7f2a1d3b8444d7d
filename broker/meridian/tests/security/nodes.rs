//! The same rules on every node of a cluster: the owner of a session, and rights that are taken
//! away, for clients on any node.

use std::time::Duration;

use meridian_mqtt::packet::{Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;

use super::access::{Files, REVOKED, connected, topics};
use crate::support::client::{Client, Login, publication};
use crate::support::{Broker, Cluster};

/// How long the test waits for messages that must not arrive.
const SILENCE: Duration = Duration::from_secs(1);

fn cluster(files: &Files, rules: &str) -> Cluster {
    let users = files.users(&[("anna", "pa"), ("bert", "pb")]);
    let acl = files.write("acl.toml", rules);
    Cluster::start(
        3,
        &format!(
            "[auth]\nusers_file = {users:?}\nacl_file = {acl:?}\n[sharding]\nregions = [\"hel\"]\ndefault_shards = 2\n"
        ),
    )
}

#[test]
fn s19_a_session_belongs_to_its_user_on_every_node_and_after_a_node_dies() {
    let files = Files::new();
    let mut cluster = cluster(&files, "[[rule]]\nsubscribe = [\"#\"]\npublish = [\"#\"]\n");
    let all_are_refused = |cluster: &Cluster, nodes: &[usize]| {
        for at in nodes {
            for clean in [true, false] {
                let stranger = Login {
                    clean,
                    ..Login::with("truck-7", "bert", "pb")
                };
                let mut refused = Client::tcp(cluster.nodes[*at].mqtt, Version::V5);
                let reason = refused.login(stranger).reason;
                assert_eq!(reason, ReasonCode::NotAuthorized, "node {}", at + 1);
            }
        }
    };
    // With sessions that end with the connection, and with ones that outlive it.
    for expiry_s in [0, 600] {
        let mine = Login {
            expiry_s,
            clean: false,
            ..Login::with("truck-7", "anna", "pa")
        };
        let mut victim = connected(&cluster.nodes[0], Version::V5, mine);
        victim.subscribe(&["cmd/#"], QoS::AtLeastOnce);
        all_are_refused(&cluster, &[0, 1, 2]);
        let mut writer = connected(
            &cluster.nodes[1],
            Version::V5,
            Login::with("w", "bert", "pb"),
        );
        writer.publish("cmd/1", "", QoS::AtLeastOnce);
        assert_eq!(topics(victim.messages_at_least(1, SILENCE)), ["cmd/1"]);
    }
    cluster.nodes[0].kill();
    all_are_refused(&cluster, &[1, 2]);
    let mut victim = Client::tcp(cluster.nodes[2].mqtt, Version::V5);
    let connack = victim.login(Login {
        expiry_s: 600,
        clean: false,
        ..Login::with("truck-7", "anna", "pa")
    });
    assert_eq!(
        (connack.reason, connack.session_present),
        (ReasonCode::Success, true)
    );
}

/// A client of `anna` at each node, with a will and two subscriptions.
fn readers(cluster: &Cluster, id: &str, expiry_s: u32) -> Vec<Client> {
    let nodes = cluster.nodes.iter().enumerate();
    let reader = |(at, node): (usize, &Broker)| {
        let id = format!("{id}-{at}");
        let will = format!("wills/{id}");
        let login = Login {
            expiry_s,
            will: Some((&will, 0)),
            ..Login::with(&id, "anna", "pa")
        };
        let mut reader = connected(node, Version::V5, login);
        let granted = reader.subscribe(&["open/#", "secret/#"], QoS::AtLeastOnce);
        assert_eq!(granted, [ReasonCode::GrantedQoS1; 2]);
        reader
    };
    nodes.map(reader).collect()
}

#[test]
fn s20_s21_rights_taken_away_are_gone_wherever_the_client_and_the_publisher_are() {
    let files = Files::new();
    let writing = "[[rule]]\nusers = [\"bert\"]\npublish = [\"open/#\", \"secret/#\"]\nsubscribe = [\"wills/#\"]\n";
    let both = "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"open/#\", \"secret/#\"]\npublish = [\"wills/%c\"]\n";
    let open = "[[rule]]\nusers = [\"anna\"]\nsubscribe = [\"open/#\"]\n";
    let cluster = cluster(&files, &format!("{writing}{both}"));
    let mut writers: Vec<Client> = cluster
        .nodes
        .iter()
        .enumerate()
        .map(|(at, node)| {
            let id = format!("writer-{at}");
            connected(node, Version::V5, Login::with(&id, "bert", "pb"))
        })
        .collect();
    let mut live = readers(&cluster, "live", 0);
    live.extend(readers(&cluster, "persistent", 600));
    let mut write = |level: &str| {
        for (at, writer) in writers.iter_mut().enumerate() {
            for topic in ["open", "secret"] {
                let topic = format!("{topic}/{level}/{at}");
                // With messages that are logged, and with ones that bypass the log.
                assert_eq!(
                    writer.publish(&topic, "", QoS::AtLeastOnce),
                    ReasonCode::Success
                );
                writer.send(&topic, "").unwrap();
            }
            // The leader of the shard judges fixes; the client's node checks the right to publish
            // them.
            assert_eq!(
                writer.publish("gps/hel/car/position", "{}", QoS::AtLeastOnce),
                ReasonCode::NotAuthorized
            );
        }
    };
    write("before");
    for reader in &mut live {
        assert_eq!(reader.messages_at_least(12, SILENCE).len(), 12);
    }
    files.write("acl.toml", &format!("{writing}{open}"));
    std::thread::sleep(REVOKED);
    write("after");
    for reader in &mut live {
        let mut got = topics(reader.messages_at_least(6, SILENCE));
        got.sort();
        let expected = [0, 0, 1, 1, 2, 2].map(|at| format!("open/after/{at}"));
        assert_eq!(got, expected);
    }
    let mut next_owner = connected(
        &cluster.nodes[1],
        Version::V5,
        Login::with("heir", "bert", "pb"),
    );
    let granted = next_owner.subscribe(&["wills/#"], QoS::AtLeastOnce);
    assert_eq!(granted, [ReasonCode::GrantedQoS1]);
    drop(live);
    assert_eq!(topics(next_owner.messages(Duration::from_secs(6))), [""; 0]);
}

/// A message between nodes has 64 MiB at most: a larger entry would block its shard for ever.
#[test]
fn s9_s18_no_message_or_queue_of_a_client_is_too_large_for_a_log_entry() {
    let cluster = Cluster::start(3, "[sharding]\ndefault_shards = 1\n");
    let port = |at: usize| cluster.nodes[at].mqtt;
    let persistent = |id| Login {
        expiry_s: 600,
        clean: false,
        ..Login::new(id)
    };
    let ids: Vec<String> = (0..300).map(|number| format!("away-{number}")).collect();
    for id in &ids {
        let mut away = connected(&cluster.nodes[0], Version::V5, persistent(id));
        away.subscribe(&["all"], QoS::AtLeastOnce);
    }
    let deliver = |packets: &[Packet]| Client::deliver(port(1), Login::new("writer"), packets);
    // 70 MB for all of them.
    let large = "x".repeat(240 << 10);
    deliver(&[publication("all", &large, QoS::AtLeastOnce, 1)]);
    // The same size again in unacknowledged messages, in their properties instead of payloads.
    let value = Text::try_from(&large[..60 << 10]).unwrap();
    let flood = (1000..1300).map(|id| {
        let mut packet = publication("nobody", "", QoS::AtLeastOnce, id);
        if let Packet::Publish(publish) = &mut packet {
            publish.properties.0.get_or_insert_default().user =
                vec![(Text::from_static("n"), value.clone()); 4];
        }
        packet
    });
    deliver(&flood.collect::<Vec<_>>());
    deliver(&[publication("all", "small", QoS::AtLeastOnce, 2)]);
    for id in [&ids[0], &ids[299]] {
        let mut back = Client::tcp(port(2), Version::V5);
        assert!(back.login(persistent(id)).session_present);
        let mut sizes = Vec::new();
        // A repeated publication can arrive twice.
        while sizes.len() < 2 {
            let (_, payload) = back.messages_until(1).remove(0);
            if sizes.last() != Some(&payload.len()) {
                sizes.push(payload.len());
            }
        }
        assert_eq!(sizes, [large.len(), 5], "{id}");
    }
}
