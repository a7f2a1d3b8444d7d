//! The pages of the heap of a real node, as the kernel shows them.

use std::time::{Duration, Instant};

use meridian_base::memory;
use meridian_mqtt::packet::{QoS, Version};

use crate::support::Broker;
use crate::support::client::{Client, Login, publication};

fn may_have_huge_pages(broker: &Broker) -> bool {
    broker.process("status").contains("THP_enabled:\t1")
}

/// Starts a node, and gives it a fleet until it has the huge pages that the kernel offers.
fn start_with_huge_pages() -> Broker {
    let setting = |name| {
        let path = format!("/sys/kernel/mm/transparent_hugepage/{name}");
        std::fs::read_to_string(path).unwrap_or_default()
    };
    let is_offered =
        !setting("enabled").contains("[never]") && setting("hpage_pmd_size").trim() == "2097152";
    let broker = Broker::start("[limits]\nmax_memory = \"2GB\"\n");
    assert!(!may_have_huge_pages(&broker));
    drive_until(&broker, "huge pages", || {
        // On a machine that is half full, a node may rightly do without them.
        may_have_huge_pages(&broker) == is_offered || memory::machine_used_percent() >= Some(50)
    });
    broker
}

/// 100 devices send 400 messages a second, until `is_enough`. They do not wait for their PUBACKs,
/// so that a slow machine has the same rate.
fn drive_until(broker: &Broker, what: &str, is_enough: impl Fn() -> bool) {
    let connect = |device| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        client.login(Login::new(&format!("device-{device}")));
        client
    };
    let mut devices: Vec<Client> = (0..100).map(connect).collect();
    for round in 1..=240 {
        for device in &mut devices {
            let packet = publication("doors", "open", QoS::AtLeastOnce, round);
            device.send_packet(&packet).unwrap();
            std::thread::sleep(Duration::from_micros(2500));
        }
        if is_enough() {
            return;
        }
    }
    panic!("{what}: not in a minute\n{}", broker.log());
}

#[test]
fn a_node_takes_huge_pages_for_a_fleet_unless_its_memory_is_tight() {
    let begun = Instant::now();
    let roomy = start_with_huge_pages();
    let needed = begun.elapsed();
    assert!(!roomy.log().contains("<jemalloc>"), "{}", roomy.log());

    let tight = Broker::start("[limits]\nmax_memory = \"64MB\"\n");
    let mut filler = Client::tcp(tight.mqtt, Version::V5);
    filler.login(Login::new("filler"));
    for number in 0..100 {
        let payload = "x".repeat(200_000);
        filler.retain(&format!("maps/{number}"), &payload, QoS::AtLeastOnce);
    }
    let end = Instant::now() + 2 * needed;
    drive_until(&tight, "the end", || Instant::now() > end);
    assert!(!may_have_huge_pages(&tight));
}

#[test]
fn a_node_with_huge_pages_gives_the_memory_of_free_buffers_back() {
    let broker = start_with_huge_pages();
    let [mut stuck, mut publisher] = ["stuck", "publisher"].map(|id| {
        let mut client = Client::tcp(broker.mqtt, Version::V5);
        client.login(Login::new(id));
        client
    });
    stuck.subscribe(&["maps"], QoS::AtMostOnce);
    let before = broker.resident();
    for _ in 0..560 {
        publisher.send("maps", &"x".repeat(100_000)).unwrap();
    }
    broker.until("the messages to wait", || {
        broker.resident() > before + (45 << 20)
    });
    let peak = broker.resident();
    drop(stuck);
    // The devices keep the node from ending its huge pages, which would free all memory.
    drive_until(&broker, "the memory to be given back", || {
        broker.resident() < peak - (20 << 20)
    });
}
