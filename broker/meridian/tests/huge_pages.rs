//! The pages of the heap of a real node, as the kernel shows them.

use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};

use crate::support::Broker;
use crate::support::client::{Client, Login, publication};

fn may_have_huge_pages(broker: &Broker) -> bool {
    broker.process("status").contains("THP_enabled:\t1")
}

/// Then a node may rightly do without huge pages.
fn is_machine_half_full() -> bool {
    let rows = std::fs::read_to_string("/proc/meminfo").unwrap();
    let value = |name| -> u64 {
        let mut after = rows.split_once(name).unwrap().1.split_whitespace();
        after.next().unwrap().parse().unwrap()
    };
    2 * value("MemAvailable:") < value("MemTotal:")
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
    let setting = |name| {
        let path = format!("/sys/kernel/mm/transparent_hugepage/{name}");
        std::fs::read_to_string(path).unwrap_or_default()
    };
    let is_offered =
        !setting("enabled").contains("[never]") && setting("hpage_pmd_size").trim() == "2097152";

    let roomy = Broker::start("[limits]\nmax_memory = \"2GB\"\n");
    assert!(!may_have_huge_pages(&roomy));
    let begun = Instant::now();
    drive_until(&roomy, "huge pages", || {
        may_have_huge_pages(&roomy) == is_offered || is_machine_half_full()
    });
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
