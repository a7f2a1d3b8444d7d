//! Connected clients that send nothing.

use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;

use crate::support::Broker;
use crate::support::client::{Client, Login};

/// How long the broker's processor time is measured.
const MEASURED: Duration = Duration::from_secs(3);

/// Processor time of the process, as the system counts it, in hundredths of a second.
fn processor_time(broker: &Broker) -> u64 {
    let stat = broker.process("stat");
    // The name of the program is in brackets and may have blanks. User and system time are the
    // fields 14 and 15.
    let (_, fields) = stat.rsplit_once(')').unwrap();
    let times = fields.split_whitespace().skip(11).take(2);
    times.map(|time| time.parse::<u64>().unwrap()).sum()
}

/// A deadline that has passed must not wake a connection again and again: that would take a whole
/// core for each client.
#[test]
fn clients_whose_deadlines_have_passed_use_no_processor_time() {
    let broker = Broker::start("[limits]\nconnect_timeout = \"1s\"\npublish_rate = \"5/s\"\n");
    let clients: Vec<Client> = [Version::V311, Version::V5]
        .into_iter()
        .flat_map(|version| [0, 600].map(|keep_alive_s| (version, keep_alive_s)))
        .map(|(version, keep_alive_s)| {
            let mut client = Client::tcp(broker.mqtt, version);
            let id = format!("{version:?}-{keep_alive_s}");
            let connack = client.login(Login {
                keep_alive_s,
                ..Login::new(&id)
            });
            assert_eq!(connack.reason, ReasonCode::Success);
            // Enough messages to exceed the client's rate for a moment.
            for _ in 0..12 {
                client.publish("t", "m", QoS::AtLeastOnce);
            }
            client
        })
        .collect();
    std::thread::sleep(Duration::from_secs(2));
    let before = processor_time(&broker);
    std::thread::sleep(MEASURED);
    let used = Duration::from_millis(10 * (processor_time(&broker) - before));
    assert!(used < MEASURED / 4, "{used:?} of {MEASURED:?}");
    drop(clients);
}
