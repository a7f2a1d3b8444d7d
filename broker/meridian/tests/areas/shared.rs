//! Shared geo-subscriptions: the members of a group divide the devices in an area.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::Value;

use super::{CONFIG, Fleet, connect, text};
use crate::support::client::{Client, WAIT};
use crate::support::{Broker, Cluster};

const FILTER: &str = "$share/workers/$geo/bbox/24.9,60.1,25.0,60.2/geo/+/+/position";
const DEVICES: usize = 30;
/// Number of devices that leave the area at last.
const LEAVING: usize = 10;

/// A client that keeps its part of the devices, as the documentation tells.
struct Member {
    client: Client,
    /// Longitudes by device.
    devices: BTreeMap<String, String>,
    /// The kinds of the changes since the last look, each with its device.
    changes: Vec<(String, String)>,
}

impl Member {
    fn join(broker: &Broker, id: &str) -> Member {
        let mut client = connect(broker.mqtt, Version::V5, id);
        let granted = client.subscribe(&[FILTER], QoS::AtMostOnce);
        assert_eq!(granted, [ReasonCode::Success]);
        Member {
            client,
            devices: BTreeMap::new(),
            changes: Vec::new(),
        }
    }

    /// Takes the changes that arrive now.
    fn follow(&mut self) {
        for (_, payload) in self.client.messages(Duration::from_millis(50)) {
            let payload: Value = serde_json::from_str(&payload).unwrap();
            let (device, change) = (text(&payload["device"]), text(&payload["change"]));
            match change.as_str() {
                "left" | "reassigned" => self.devices.remove(&device),
                _ => self
                    .devices
                    .insert(device.clone(), payload["lon"].to_string()),
            };
            self.changes.push((change, device));
        }
    }
}

/// Waits until each device is known to one member, at this longitude, and each member has some.
/// Returns the changes that led there.
fn settle(members: &mut [&mut Member], expected: &[String], lon: f64) -> Vec<(String, String)> {
    let deadline = Instant::now() + 2 * WAIT;
    let mut expected: Vec<(String, String)> = (expected.iter())
        .map(|device| (device.clone(), lon.to_string()))
        .collect();
    expected.sort_unstable();
    loop {
        members.iter_mut().for_each(|member| member.follow());
        let known = members.iter().flat_map(|member| member.devices.clone());
        let mut known: Vec<(String, String)> = known.collect();
        known.sort_unstable();
        if known == expected && members.iter().all(|member| !member.devices.is_empty()) {
            break;
        }
        assert!(Instant::now() < deadline, "{known:?}");
    }
    let changes = members.iter_mut().map(|member| &mut member.changes);
    changes.flat_map(std::mem::take).collect()
}

/// The devices of the changes of one kind.
fn devices(changes: &[(String, String)], kind: &str) -> Vec<String> {
    let of_kind = changes.iter().filter(|(change, _)| change == kind);
    let mut devices: Vec<String> = of_kind.map(|(_, device)| device.clone()).collect();
    devices.sort_unstable();
    devices
}

#[test]
fn the_members_of_a_group_on_two_nodes_divide_the_devices_in_an_area() {
    let cluster = Cluster::start(2, CONFIG);
    let mut fleet = Fleet::connect(&cluster.nodes[0]);
    let mut all: Vec<String> = (0..DEVICES).map(|number| format!("d{number}")).collect();
    all.sort_unstable();
    all.iter().for_each(|device| fleet.report(device, 24.91));

    let mut first = Member::join(&cluster.nodes[0], "first");
    let changes = settle(&mut [&mut first], &all, 24.91);
    assert_eq!(devices(&changes, "present"), all);

    let mut second = Member::join(&cluster.nodes[1], "second");
    let changes = settle(&mut [&mut first, &mut second], &all, 24.91);
    let moved_over = devices(&changes, "reassigned");
    assert_eq!(devices(&changes, "present"), moved_over);

    // Each movement goes to one of them.
    all.iter().for_each(|device| fleet.report(device, 24.93));
    let changes = settle(&mut [&mut first, &mut second], &all, 24.93);
    assert_eq!(devices(&changes, "moved"), all);

    let (leaving, staying) = all.split_at(LEAVING);
    (leaving.iter()).for_each(|device| fleet.report(device, 25.5));
    let changes = settle(&mut [&mut first, &mut second], staying, 24.93);
    assert_eq!(devices(&changes, "left"), leaving);

    let of_second: Vec<String> = second.devices.keys().cloned().collect();
    drop(second);
    let changes = settle(&mut [&mut first], staying, 24.93);
    assert_eq!(devices(&changes, "present"), of_second);
}
