//! Devices that stand: their positions reach the log later, and never all at once.

use meridian_core::shards::store_suppressed_fixes;

use super::*;
use crate::support::failovers::{leader, wait};

const DEVICES: usize = 1800;
const NOTED_MAX: usize = DEVICES / 2;

/// Lets a gateway send the same place twice for each device, so that the leader holds one back.
fn park(sim: &Arc<Sim>) -> Environment {
    let environment = environment_with(sim, Layout::with_region("eu"));
    let (own, node) = (environment.clone(), leader(&environment.cluster, "eu").id.0);
    call(sim, CLIENTS, async move {
        for first in (0..DEVICES).step_by(100) {
            let packet = connect_packet(&format!("gateway-{first}"), true, 0, None);
            let (mut client, _) = Client::open(&own, node, packet).await.unwrap();
            for age_ms in [1000, 0] {
                let ts = EPOCH_MS + (own.cluster.sim.now() / MS) as i64 - age_ms;
                let fix = format!(r#"{{"ts":{ts},"lat":50,"lon":25}}"#);
                for number in first..first + 100 {
                    let (topic, id) = (format!("gps/eu/{number}/position"), number as u16 + 1);
                    let id = PacketId::new(id);
                    client.send(&publish_packet(
                        &topic,
                        &fix,
                        QoS::AtLeastOnce,
                        false,
                        id,
                        false,
                    ));
                }
                for _ in 0..100 {
                    let answer = client.receive(own.cluster.sim.now() + SECOND).await;
                    assert!(matches!(answer, Received::Packet(Packet::PubAck(_))));
                }
            }
        }
    });
    environment
}

/// Runs until the leader holds nothing back. Returns the most devices that it has noted at a time.
fn largest_note(environment: &Environment, limit: Nanos) -> usize {
    let node = leader(&environment.cluster, "eu");
    let pending = || {
        node.shards
            .named("eu")
            .unwrap()
            .admission
            .lock()
            .pending_devices()
    };
    let (sim, mut left, mut largest) = (&environment.cluster.sim, pending(), 0);
    assert!(left > DEVICES - NOTED_MAX, "{left} devices are held back");
    sim.run_until(sim.now() + limit, || {
        largest = largest.max(std::mem::replace(&mut left, pending()) - pending());
        left == 0
    });
    assert_eq!(left, 0);
    largest
}

#[test]
fn a_leader_notes_the_devices_that_stand_in_turns() {
    let sim = Sim::new(1);
    let _guard = SimRuntime::enter(&sim);
    let environment = park(&sim);
    let largest = largest_note(&environment, 31 * SECOND);
    assert!(largest <= NOTED_MAX, "{largest} devices at once");
    environment.cluster.end();
}

#[test]
fn a_leader_that_leaves_notes_them_in_steps_while_it_has_time_and_then_all_at_once() {
    for (flush_delay, is_in_steps) in [(0, true), (800 * MS, false)] {
        let sim = Sim::new(1);
        let _guard = SimRuntime::enter(&sim);
        let environment = park(&sim);
        for node in THREE_NODES {
            environment.cluster.disks.slow(*node, flush_delay);
        }
        let node = leader(&environment.cluster, "eu");
        let (shards, is_stored) = (Arc::clone(&node.shards), Arc::new(Mutex::new(false)));
        let stored = Arc::clone(&is_stored);
        let leave = async move {
            store_suppressed_fixes(&shards, "eu").await;
            *stored.lock() = true;
        };
        sim.spawn(node.id.0, leave.boxed());
        let largest = largest_note(&environment, 800 * MS);
        assert_eq!(largest <= NOTED_MAX, is_in_steps, "{largest} at once");
        assert!(wait(&sim, 1200 * MS, || *is_stored.lock()));
        environment.cluster.end();
    }
}
