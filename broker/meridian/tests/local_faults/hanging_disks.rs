//! A cluster in which most disks end no flush.

use meridian_chaos_tests::shim::Slot;

use crate::support::{Broker, Cluster};

#[test]
fn a_leader_is_not_strictly_ready_while_the_disks_of_its_followers_hang() {
    let mut cluster = Cluster::start(3, "");
    let faults = Vec::from_iter(
        cluster.nodes[1..]
            .iter_mut()
            .map(Broker::restart_with_faults),
    );
    cluster.lead(&[("meta", 0)]);
    let node = &cluster.nodes[0];
    let strict = format!("http://127.0.0.1:{}/readyz?strict=true", node.http);
    node.until("readiness", || ureq::get(&strict).call().is_ok());
    for faults in &faults {
        faults.set(Slot::SlowSyncUs, 3_600_000_000).unwrap();
    }
    let address = node.api("fences/yard");
    // The request gives the followers an entry to flush, and gets no success.
    std::thread::spawn(move || {
        let fence = r#"{"type":"Feature","properties":{"radius_m":100},
            "geometry":{"type":"Point","coordinates":[25,60]}}"#;
        let request = ureq::put(address).header("Content-Type", "application/json");
        request.send(fence).is_err()
    });
    node.until("the end of the readiness", || {
        matches!(ureq::get(&strict).call(), Err(ureq::Error::StatusCode(503)))
    });
}
