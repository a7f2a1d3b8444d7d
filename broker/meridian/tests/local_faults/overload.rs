//! A node that gets more publishes than its disk takes.

use meridian_chaos_tests::shim::Slot;
use meridian_mqtt::packet::{QoS, Version};

use super::{status, wait_for_problems};
use crate::security::access::connected;
use crate::support::Broker;
use crate::support::client::Login;

#[test]
fn an_overloaded_node_says_so_with_the_remedy_and_keeps_its_publisher() {
    let mut node = Broker::start("");
    let faults = node.restart_with_faults();
    let mut client = connected(&node, Version::V5, Login::new("flood"));
    faults.set(Slot::SlowSyncUs, 600_000).unwrap();
    std::thread::scope(|scope| {
        // The log needs 15 s for these, in entries of 1,024.
        scope.spawn(|| (0..26_000).for_each(|_| client.send_retained("t", "x", QoS::AtMostOnce)));
        wait_for_problems(&node, "overloaded", 1);
        let status = status(&node);
        assert!(status.contains("this node is overloaded"), "{status}");
        assert!(status.contains("send less often"), "{status}");
        faults.set(Slot::SlowSyncUs, 0).unwrap();
    });
    assert!(!client.publish("t", "y", QoS::AtLeastOnce).is_error());
    wait_for_problems(&node, "overloaded", 0);
}
