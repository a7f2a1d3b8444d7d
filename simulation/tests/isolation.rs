//! A node that is cut off from all others sends its waiting clients away, so that they try another.

use std::sync::Arc;

use futures::FutureExt as _;
use meridian_mqtt::packet::{Ack, Packet, PacketId, QoS, Subscribe, Subscription, Unsubscribe};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::topic::TopicFilter;
use meridian_simulation::clients::{Client, Environment, Received, connect_packet, publish_packet};
use meridian_simulation::layout::Layout;
use meridian_simulation::search::on_all_cores;
use meridian_simulation::sim::{CLIENTS, EPOCH_MS, MS, Nanos, SECOND, Sim, SimRuntime};
use parking_lot::Mutex;

use crate::support::failovers::{call, wait};
use crate::support::{WAIT_MAX, environment_with, seeds};

const REGIONS: [&str; 2] = ["hel", "osl"];
/// The node needs up to 3 s to notice, and the pipeline looks twice a second.
const SENT_AWAY_WITHIN: Nanos = 3600 * MS;

/// A client id, the topic of a message before the cut, and the topic of one after it.
const PUBLISHERS: [(&str, &str, &str); 4] = [
    ("plain", "depot/door", "depot/door"),
    ("known", "gps/hel/known/position", "gps/hel/known/position"),
    ("new", "depot/door", "gps/hel/new/position"),
    ("rover", "gps/hel/rover/position", "gps/osl/rover/position"),
];

/// A new position for the time `now`.
fn fix_at(now: Nanos) -> String {
    let (ts, lat) = (EPOCH_MS + (now / MS) as i64, 50.0 + (now / MS) as f64 / 1e6);
    format!(r#"{{"ts":{ts},"lat":{lat:.6},"lon":25}}"#)
}

/// Publishes a fix, and returns whether it is acknowledged. If not, the connection has ended.
async fn publish(environment: &Environment, client: &mut Client, topic: &str) -> bool {
    let now = environment.cluster.sim.now();
    let (qos, id) = (QoS::AtLeastOnce, PacketId::new(1));
    client.send(&publish_packet(topic, &fix_at(now), qos, false, id, false));
    match client.receive(now + 40 * SECOND).await {
        Received::Packet(Packet::PubAck(ack)) if !ack.reason.is_error() => true,
        Received::Packet(Packet::Disconnect(_)) | Received::Lost => false,
        other => panic!("{topic}: {other:?}"),
    }
}

async fn open(environment: Environment, node: u64, name: &str) -> Option<Client> {
    let opened = Client::open(&environment, node, connect_packet(name, true, 0, None)).await;
    opened.map(|(client, _)| client)
}

/// Cuts `node` off from all others for `length`. Returns the present time.
fn cut(environment: &Environment, node: u64, length: Nanos) -> Nanos {
    let (cluster, sim) = (&environment.cluster, &environment.cluster.sim);
    for other in cluster.others(node) {
        cluster.network.cut(node, other);
        cluster.network.cut(other, node);
    }
    let (network, begun) = (Arc::clone(&cluster.network), sim.now());
    sim.at(begun + length, move |_| network.restore_links());
    begun
}

/// Cuts `node` off for `length`, while each publisher sends a message and one more client connects.
/// Returns for each of them whether it was served, and how long it has waited.
fn publish_during_cut(
    environment: &Environment,
    node: u64,
    length: Nanos,
) -> Vec<(&'static str, bool, Nanos)> {
    let sim = &environment.cluster.sim;
    let connected = PUBLISHERS.map(|(name, before, after)| {
        let environment = environment.clone();
        call(sim, CLIENTS, async move {
            let mut client = open(environment.clone(), node, name).await.unwrap();
            assert!(publish(&environment, &mut client, before).await, "{name}");
            (name, client, after)
        })
    });
    sim.run_until(sim.now() + SECOND + sim.seed * 67 * MS % SECOND, || false);
    let begun = cut(environment, node, length);
    let waits = connected.into_iter().map(|(name, mut client, topic)| {
        let environment = environment.clone();
        async move { (name, publish(&environment, &mut client, topic).await) }.boxed()
    });
    let late = open(environment.clone(), node, "late").map(|client| ("late", client.is_some()));
    let results = Arc::new(Mutex::new(Vec::new()));
    for wait in waits.chain([late.boxed()]) {
        let (results, clock) = (Arc::clone(&results), Arc::clone(sim));
        let note = move |(name, served)| results.lock().push((name, served, clock.now() - begun));
        sim.spawn(CLIENTS, wait.map(note).boxed());
    }
    assert!(wait(sim, WAIT_MAX, || results.lock().len() > PUBLISHERS.len()));
    results.lock().clone()
}

/// A client that was sent away often tries the same node first.
fn assert_refused_at_once(environment: &Environment, node: u64, name: &'static str) {
    let sim = &environment.cluster.sim;
    let begun = sim.now();
    assert!(call(sim, CLIENTS, open(environment.clone(), node, name)).is_none());
    let waited_ms = (sim.now() - begun) / MS;
    assert!(waited_ms < 100, "seed {}: {name}: {waited_ms} ms", sim.seed);
}

/// Runs `test` with one node of a full or a light cluster. The seeds take the nodes in turn.
fn with_each_kind_of_node(test: fn(&Environment, u64)) {
    on_all_cores(seeds("MERIDIAN_ISOLATION_SEEDS", 0..8, 0..400), |seed| {
        let sim = Sim::new(seed);
        let _guard = SimRuntime::enter(&sim);
        let (layout, node) = match seed % 8 {
            at @ 0..3 => (Layout::with_regions(&REGIONS), at + 1),
            at => (Layout::with_shares(&REGIONS), at - 2),
        };
        test(&environment_with(&sim, layout), node);
    });
}

#[test]
fn a_node_that_is_cut_off_sends_away_publishers_and_new_clients() {
    with_each_kind_of_node(|environment, node| {
        let (cluster, sim) = (&environment.cluster, &environment.cluster.sim);
        let results = publish_during_cut(environment, node, 20 * SECOND);
        let is_right = |(_, served, waited): &(_, bool, _)| !served && *waited < SENT_AWAY_WITHIN;
        assert!(
            results.iter().all(is_right),
            "seed {}: {results:?}",
            sim.seed
        );
        for (name, ..) in results {
            assert_refused_at_once(environment, node, name);
        }
        let readiness = Arc::clone(&cluster.node(node).unwrap().cluster.readiness);
        assert!(readiness.not_ready().is_some());
        assert!(wait(sim, WAIT_MAX, || readiness.not_ready().is_none()));
        assert!(call(sim, CLIENTS, open(environment.clone(), node, "later")).is_some());
    });
}

/// Connects a subscriber. With an expiry of 0, the session is a clean one.
fn subscribe(environment: &Environment, node: u64, name: &str, expiry_s: u32, to: &str) -> Client {
    let (packet, filters) = (connect_packet(name, true, expiry_s, None), [to.to_owned()]);
    let (sim, environment) = (&environment.cluster.sim, environment.clone());
    call(sim, CLIENTS, async move {
        let (mut client, _) = Client::open(&environment, node, packet).await.unwrap();
        assert!(
            client
                .subscribe(&filters, QoS::AtLeastOnce, |_, _| {})
                .await
        );
        client
    })
}

#[test]
fn of_the_subscribers_only_a_consumer_with_a_persistent_session_is_sent_away() {
    with_each_kind_of_node(|environment, node| {
        let sim = &environment.cluster.sim;
        let consumer = subscribe(environment, node, "consumer", 3600, "geo/+/+/alert/#");
        let live = subscribe(environment, node, "live", 0, "geo/+/+/alert/#");
        let device = subscribe(environment, node, "device", 3600, "cmd/hel/device/#");
        sim.run_until(sim.now() + SECOND, || false);
        let begun = cut(environment, node, 20 * SECOND);
        let is_lost = |mut client: Client, within: Nanos| {
            let received = async move { client.receive(begun + within).await };
            matches!(call(sim, CLIENTS, received), Received::Lost)
        };
        assert!(is_lost(consumer, SENT_AWAY_WITHIN), "seed {}", sim.seed);
        assert_refused_at_once(environment, node, "consumer");
        assert!(!is_lost(live, 15 * SECOND), "seed {}", sim.seed);
        assert!(!is_lost(device, 15 * SECOND), "seed {}", sim.seed);
    });
}

const SESSION_CHANGES: usize = 5;

/// Connects a persistent session, and leaves two QoS 2 flows open: it has the PUBREC of a message
/// to itself, and that message. Returns it with the packets that would change the session.
async fn with_open_flows(
    environment: Environment,
    node: u64,
    name: String,
) -> (Client, [Packet; SESSION_CHANGES]) {
    let packet = connect_packet(&name, true, 3600, None);
    let (mut client, _) = Client::open(&environment, node, packet).await.unwrap();
    let (qos, sent, packet_id) = (
        QoS::ExactlyOnce,
        PacketId::new(1),
        PacketId::new(2).unwrap(),
    );
    let filters = [name.clone(), "old".to_owned()];
    assert!(client.subscribe(&filters, qos, |_, _| {}).await);
    client.send(&publish_packet(&name, "shut", qos, false, sent, false));
    let (until, mut received) = (environment.cluster.sim.now() + WAIT_MAX, None);
    for _ in 0..2 {
        match client.receive(until).await {
            Received::Packet(Packet::Publish(message)) => received = message.packet_id,
            Received::Packet(Packet::PubRec(_)) => {}
            other => panic!("{name}: {other:?}"),
        }
    }
    let changes = [
        Packet::Subscribe(Subscribe {
            packet_id,
            subscription_id: None,
            user: Vec::new(),
            filters: vec![Subscription::new(TopicFilter::from_static("new"), qos)],
        }),
        Packet::Unsubscribe(Unsubscribe {
            packet_id,
            user: Vec::new(),
            filters: vec![Ok(TopicFilter::from_static("old"))],
        }),
        publish_packet("depot/door", "open", qos, false, Some(packet_id), false),
        Packet::PubRel(Ack::new(sent.unwrap(), ReasonCode::Success)),
        Packet::PubRec(Ack::new(received.unwrap(), ReasonCode::Success)),
    ];
    (client, changes)
}

#[test]
fn a_node_that_is_cut_off_sends_away_the_clients_that_change_their_session() {
    with_each_kind_of_node(|environment, node| {
        let sim = &environment.cluster.sim;
        let connect = |at: usize| {
            let opened = with_open_flows(environment.clone(), node, format!("client-{at}"));
            let (client, changes) = call(sim, CLIENTS, opened);
            (client, changes[at].clone())
        };
        let mut clients = Vec::from_iter((0..SESSION_CHANGES).map(connect));
        sim.run_until(sim.now() + SECOND, || false);
        let begun = cut(environment, node, 20 * SECOND);
        for (client, change) in &mut clients {
            client.send(change);
        }
        for (mut client, change) in clients {
            let answer = async move { client.receive(begun + SENT_AWAY_WITHIN).await };
            let answer = call(sim, CLIENTS, answer);
            let is_sent_away = matches!(
                answer,
                Received::Packet(Packet::Disconnect(_)) | Received::Lost
            );
            assert!(is_sent_away, "seed {}: {change:?}: {answer:?}", sim.seed);
        }
    });
}

#[test]
fn a_short_cut_sends_no_client_away() {
    with_each_kind_of_node(|environment, node| {
        let results = publish_during_cut(environment, node, SECOND);
        let seed = environment.cluster.sim.seed;
        assert!(results.iter().all(|it| it.1), "seed {seed}: {results:?}");
    });
}

/// Its publisher would not learn of a refusal, so the position waits for the network.
#[test]
fn a_position_with_qos_0_outlasts_a_short_isolation() {
    with_each_kind_of_node(|environment, node| {
        let (cluster, sim) = (&environment.cluster, &environment.cluster.sim);
        let (topic, known) = ("gps/hel/known/position", environment.clone());
        let mut device = call(sim, CLIENTS, async move {
            let mut client = open(known.clone(), node, "known").await.unwrap();
            assert!(publish(&known, &mut client, topic).await);
            client
        });
        let other = cluster.others(node).next().unwrap();
        let mut reader = subscribe(environment, other, "reader", 0, "geo/hel/known/position");
        let begun = cut(environment, node, 4 * SECOND);
        sim.run_until(begun + 3200 * MS, || false);
        let (fix, ts) = (fix_at(sim.now()), EPOCH_MS + (sim.now() / MS) as i64);
        device.send(&publish_packet(
            topic,
            &fix,
            QoS::AtMostOnce,
            false,
            None,
            false,
        ));
        let has_arrived = call(sim, CLIENTS, async move {
            while let Received::Packet(packet) = reader.receive(begun + 15 * SECOND).await {
                if let Packet::Publish(position) = packet
                    && String::from_utf8_lossy(&position.payload).contains(&ts.to_string())
                {
                    return true;
                }
            }
            false
        });
        assert!(has_arrived, "seed {}", sim.seed);
    });
}
