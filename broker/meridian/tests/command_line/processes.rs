//! `meridian serve` and `meridian demo` as processes: their files, ports and limits.

use std::fs::File;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use super::{MERIDIAN, text};
use crate::support::Broker;

/// Attack S42.
#[test]
fn a_node_may_leave_no_core_dump() {
    let broker = Broker::start("");
    let limits = broker.process("limits");
    let core = |line: &&str| line.starts_with("Max core file size");
    let core = limits.lines().find(core).unwrap();
    let values: Vec<&str> = core.split_whitespace().skip(4).take(2).collect();
    assert_eq!(values, ["0", "0"], "{core}");
}

/// Another program, often another broker, uses the port of the first node, while the other nodes
/// are still looking for the first one.
#[test]
fn a_demo_that_cannot_start_leaves_nothing_running() {
    let taken = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let port = taken.local_addr().unwrap().port().to_string();
    let mut free = Vec::new();
    // Each of the three nodes needs the next port.
    for _ in 0..3 {
        let found = (20_000..30_000_u16).step_by(3).find(|first| {
            let is_free = |port| std::net::TcpListener::bind(("127.0.0.1", port)).is_ok();
            !free.contains(first) && (*first..first + 3).all(is_free)
        });
        free.push(found.unwrap());
    }
    let folder = tempfile::tempdir().unwrap();
    let demo = Command::new(MERIDIAN)
        .args(["demo", "--port", &port, "--data-dir"])
        .arg(folder.path())
        .args(["--ws-port", &free[0].to_string()])
        .args(["--http-port", &free[1].to_string()])
        .args(["--cluster-port", &free[2].to_string()])
        .output()
        .unwrap();
    assert!(!demo.status.success());
    let stderr = text(&demo.stderr);
    assert!(
        stderr.contains("is another broker running there?"),
        "{stderr}"
    );
    let started = Instant::now();
    for node in 1..=3 {
        let pid = folder.path().join(format!("node-{node}/pid"));
        let pid = std::fs::read_to_string(pid).unwrap();
        // This file is empty for a process that has ended, but was not waited for.
        let runs = || std::fs::read(format!("/proc/{}/cmdline", pid.trim()));
        while runs().is_ok_and(|output| !output.is_empty()) {
            assert!(started.elapsed() < Duration::from_secs(20), "node {node}");
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

#[test]
fn two_nodes_do_not_share_a_data_directory() {
    let broker = Broker::start("");
    let data = broker.folder.path().join("data");
    let output = Command::new(MERIDIAN)
        .arg("serve")
        .env("MERIDIAN__NODE__DATA_DIR", data)
        .env("MERIDIAN__LISTENERS__TCP__BIND", "127.0.0.1:0")
        .output()
        .unwrap();
    assert_eq!(output.status.code(), Some(1));
    let error = text(&output.stderr);
    let process = format!("in use by process {}", broker.process_id());
    assert!(error.contains(&process), "{error}");
}

#[test]
fn a_node_waits_for_the_previous_process_on_its_data_to_stop() {
    let mut broker = Broker::start("");
    let config = broker.folder.path().join("meridian.toml");
    let log = File::create(broker.folder.path().join("log of the next")).unwrap();
    let mut next = Command::new(MERIDIAN)
        .args(["serve", "-c"])
        .arg(&config)
        .stdout(Stdio::null())
        .stderr(log)
        .spawn()
        .unwrap();
    let log = || std::fs::read_to_string(broker.folder.path().join("log of the next")).unwrap();
    let deadline = Instant::now() + Duration::from_secs(60);
    while !log().contains("waiting for that process to stop") {
        assert!(Instant::now() < deadline, "{}", log());
        std::thread::sleep(Duration::from_millis(20));
    }
    broker.terminate();
    broker.wait_until_stopped();
    broker.wait_until_ready();
    next.kill().unwrap();
    next.wait().unwrap();
}
