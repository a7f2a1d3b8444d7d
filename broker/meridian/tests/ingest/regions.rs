//! Positions over HTTP while their region gets a shard of its own.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::{Ingest, agent, fix, send};
use crate::support::client::WAIT;

/// Fixes of each device after its region has moved.
const AFTER: u64 = 20;
/// Largest number of fixes of a device, so that a failing test ends.
const FIXES_MAX: u64 = 9_000;

/// Sends the fixes of one device, each after the answer to the one before. Returns their number.
fn publish(port: u16, device: &str, has_moved: &AtomicBool) -> u64 {
    let agent = agent();
    let path = format!("/gps/oulu/{device}");
    let (mut sent, mut left) = (0_u64, AFTER);
    while left > 0 && sent < FIXES_MAX {
        left -= u64::from(has_moved.load(Ordering::Relaxed));
        // 556 m in 10 s.
        let lat = if sent.is_multiple_of(2) { 60.0 } else { 60.005 };
        let body = fix(100_000 - 10 * sent, lat).to_string();
        let deadline = Instant::now() + 2 * WAIT;
        let post = || send(&agent, port, "POST", (path.as_str(), &[]), body.as_bytes());
        // The device may be told to send the same fix again.
        while post().status != 200 {
            assert!(Instant::now() < deadline, "{device}: fix {sent} is refused");
            std::thread::sleep(Duration::from_millis(50));
        }
        sent += 1;
    }
    sent
}

#[test]
fn each_position_over_http_counts_once_while_its_region_gets_a_shard_of_its_own() {
    let ingest = Ingest::start("[limits]\ndevice_rate = \"off\"\n");
    let (port, has_moved) = (ingest.port, &AtomicBool::new(false));
    let is_settled = || {
        let regions = ingest.broker.get("regions");
        let mut regions = regions["data"].as_array().unwrap().iter();
        regions.any(|region| region["region"] == "oulu" && region["settled"] == true)
    };
    let sent = std::thread::scope(|scope| {
        let devices = ["bus", "tram", "truck"];
        let devices = devices.map(|device| scope.spawn(move || publish(port, device, has_moved)));
        std::thread::sleep(Duration::from_millis(300));
        let added = ureq::put(ingest.broker.api("regions/oulu")).send_empty();
        assert_eq!(added.unwrap().status().as_u16(), 202);
        ingest
            .broker
            .until("the region to have its shard", is_settled);
        has_moved.store(true, Ordering::Relaxed);
        devices.map(|device| device.join().unwrap())
    });
    assert!(sent.iter().all(|sent| *sent < FIXES_MAX), "{sent:?}");
    let metrics = ingest.broker.metrics();
    let reported = "meridian_positions_total{result=\"reported\"} ";
    let reported = metrics.lines().find_map(|line| line.strip_prefix(reported));
    let expected = sent.iter().sum::<u64>().to_string();
    assert_eq!(reported, Some(expected.as_str()), "{metrics}");
}
