//! Devices that do more than send positions at QoS 1 share the entries of the fleet, too.

use meridian_core::router::RoutedMessage;
use meridian_shard::log;

use super::*;

const VANS: u64 = 100;
/// The entries of one log in a second, if each batch tick has one.
const ENTRIES_MAX: u64 = 40;

/// Lets each van act twice, at its own moment. Returns the entries of the region's log in the
/// second turn, which takes a second: the first position of a device has steps of its own.
fn entries_while<F: Future<Output = ()> + Send + 'static>(
    act: impl Fn(Environment, u64) -> (u64, F),
) -> u64 {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = ticks::fleet_in_one_shard(&sim, 250 * MS);
    let node = leader(&fleet.environment.cluster, "eu");
    let last_index = || node.shards.named("eu").unwrap().group.status().last_index;
    let (done, mut entries) = (Arc::new(Mutex::new(0)), 0);
    for _ in 0..2 {
        let before = last_index();
        for number in 0..VANS {
            let ((host, acted), done) = (act(fleet.environment.clone(), number), Arc::clone(&done));
            sim.spawn(host, acted.map(move |()| *done.lock() += 1).boxed());
            fleet.run(SECOND / VANS);
        }
        entries = last_index() - before;
        fleet.run(200 * MS);
    }
    assert_eq!(*done.lock(), 2 * VANS);
    fleet.end(SECOND);
    entries
}

/// A position that is 90 m from that of a second before.
fn position(environment: &Environment, number: u64) -> (String, String) {
    let now_ms = environment.cluster.sim.now() / MS;
    let (ts, lat) = (EPOCH_MS + now_ms as i64, 50.0 + now_ms as f64 * 8e-7);
    let fix = format!(r#"{{"ts":{ts},"lat":{lat:.6},"lon":25}}"#);
    (format!("gps/eu/van-{number}/position"), fix)
}

/// Opens a persistent session at the leader of the region, because other nodes write own entries.
async fn connect(environment: &Environment, number: u64) -> Client {
    let node = environment.cluster.node(THREE_NODES[0]).unwrap();
    let leader = node.shards.named("eu").unwrap().leader.node().unwrap();
    let opened = Client::open(
        environment,
        leader.0,
        connect_packet(&format!("van-{number}"), false, 3600, None),
    );
    opened.await.expect("the node serves").0
}

async fn answer(environment: &Environment, client: &mut Client) -> Packet {
    match client.receive(environment.cluster.sim.now() + SECOND).await {
        Received::Packet(packet) => packet,
        Received::Nothing | Received::Lost => panic!("no answer"),
    }
}

#[test]
fn the_requests_of_devices_that_send_seldom_wait_for_the_tick() {
    let entries = |may_wait| {
        entries_while(|environment, number| {
            let id = THREE_NODES[number as usize % 3];
            let (topic, fix) = position(&environment, number);
            let message = log::Message {
                topic,
                payload: fix.into(),
                qos: 1,
                received_ms: EPOCH_MS + (environment.cluster.sim.now() / MS) as i64,
                ..Default::default()
            };
            let node = environment.cluster.node(id).unwrap();
            let request = async move {
                let message = RoutedMessage::from_message(&message).unwrap();
                node.broker.publish_again(message, may_wait).await.unwrap();
            };
            (id, request)
        })
    };
    let (seldom, often) = (entries(true), entries(false));
    assert!(
        seldom <= ENTRIES_MAX && often > 80,
        "{seldom} and {often} entries"
    );
}

#[test]
fn the_release_of_a_position_with_qos_2_waits_for_the_tick() {
    let entries = entries_while(|environment, number| {
        let flow = async move {
            let mut van = connect(&environment, number).await;
            let ((topic, fix), id) = (position(&environment, number), PacketId::new(1));
            van.send(&publish_packet(
                &topic,
                &fix,
                QoS::ExactlyOnce,
                false,
                id,
                false,
            ));
            assert!(matches!(
                answer(&environment, &mut van).await,
                Packet::PubRec(_)
            ));
            van.acknowledge(Packet::PubRel, id.unwrap());
            assert!(matches!(
                answer(&environment, &mut van).await,
                Packet::PubComp(_)
            ));
        };
        (CLIENTS, flow)
    });
    assert!(entries <= ENTRIES_MAX, "{entries} entries");
}

#[test]
fn a_subscription_after_a_publish_waits_for_the_tick() {
    let entries = entries_while(|environment, number| {
        let greeting = async move {
            let mut van = connect(&environment, number).await;
            let (topic, id) = (format!("gps/eu/van-{number}/settings"), PacketId::new(1));
            van.send(&publish_packet(
                &topic,
                "{}",
                QoS::AtLeastOnce,
                true,
                id,
                false,
            ));
            assert!(van.subscribe(&[topic], QoS::AtLeastOnce, |_, _| {}).await);
        };
        (CLIENTS, greeting)
    });
    assert!(entries <= ENTRIES_MAX, "{entries} entries");
}

#[test]
fn the_positions_of_a_gateway_with_qos_0_wait_for_the_tick() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let fleet = ticks::fleet_in_one_shard(&sim, 250 * MS);
    let node = leader(&fleet.environment.cluster, "eu");
    let region = node.shards.named("eu").unwrap();
    let environment = fleet.environment.clone();
    let mut gateway = call(&sim, CLIENTS, async move { connect(&environment, 0).await });
    let mut entries = 0;
    // The first position of a device has steps of its own, so only the last turn counts.
    for _ in 0..3 {
        let before = region.group.status().last_index;
        for number in 0..VANS / 2 {
            let (topic, fix) = position(&fleet.environment, number);
            gateway.send(&publish_packet(
                &topic,
                &fix,
                QoS::AtMostOnce,
                false,
                None,
                false,
            ));
            fleet.run(SECOND / VANS);
        }
        entries = region.group.status().last_index - before;
        fleet.run(SECOND);
    }
    assert!(entries <= ENTRIES_MAX / 2 + 2, "{entries} entries");
    let now_ms = EPOCH_MS + (sim.now() / MS) as i64;
    let last_ms = region.replica().unwrap().last_fix("van-0").unwrap().ts_ms;
    assert!(now_ms - last_ms < 2000, "the last turn is in the log");
    fleet.end(SECOND);
}
