//! A node in this process, while the thread of its clients does nothing else.

use std::sync::mpsc;
use std::time::Duration;

use meridian::server::{Server, start_shard_threads};
use meridian_shard::log;
use tokio::runtime::{Builder, Runtime};

use crate::support::{becomes_true, start_in_process};

const TIMEOUT: Duration = Duration::from_secs(60);

/// The fields end in this order.
struct BusyNode {
    /// The thread of the clients is blocked until this sends, or is dropped.
    release: mpsc::Sender<()>,
    server: Server,
    clients: Runtime,
    shards: Runtime,
}

impl BusyNode {
    fn start(folder: &tempfile::TempDir) -> Self {
        let mut clients = Builder::new_multi_thread();
        let clients = clients.worker_threads(1).enable_all().build().unwrap();
        let shards = start_shard_threads(clients.handle()).unwrap();
        let server = clients.block_on(start_in_process(folder, shards.handle()));
        let ((release, released), (block, blocked)) = (mpsc::channel(), mpsc::channel());
        clients.spawn(async move {
            block.send(()).unwrap();
            let _released_or_failed = released.recv();
        });
        blocked.recv_timeout(TIMEOUT).unwrap();
        BusyNode {
            release,
            server,
            clients,
            shards,
        }
    }

    fn stop(self) {
        drop(self.release);
        self.clients.block_on(self.server.stop());
    }
}

#[test]
fn each_log_commits_while_the_threads_of_the_clients_are_busy() {
    let folder = tempfile::tempdir().unwrap();
    let node = BusyNode::start(&folder);
    for shard in node.server.node.shards.iter() {
        let before = shard.newest_shown_index();
        let proposed = shard.propose(log::command::Body::Tick(log::Tick::default()));
        node.shards.block_on(proposed).unwrap();
        assert!(shard.newest_shown_index() > before, "{}", shard.name);
    }
    node.stop();
}

#[test]
fn a_node_is_overloaded_while_many_devices_wait_for_their_threads() {
    let folder = tempfile::tempdir().unwrap();
    let node = BusyNode::start(&folder);
    // No thread runs the tasks of this runtime.
    let devices = Builder::new_current_thread().build().unwrap();
    node.server.serve_devices_in(devices.handle());
    for _ in 0..1000 {
        devices.spawn(async {});
    }
    let problems = &node.server.node.cluster.problems;
    let is_reported = || (problems.remedies().iter()).any(|one| one.code == "overloaded");
    assert!(becomes_true(TIMEOUT, is_reported));
    node.stop();
}

#[test]
fn a_node_is_overloaded_while_many_clients_wait_for_its_threads() {
    let folder = tempfile::tempdir().unwrap();
    let node = BusyNode::start(&folder);
    for _ in 0..1000 {
        node.clients.spawn(async {});
    }
    let is_reported = || {
        let mut problems = node.server.node.cluster.problems.remedies().into_iter();
        problems.any(|one| one.code == "overloaded" && one.reason.contains("its processors"))
    };
    assert!(becomes_true(TIMEOUT, is_reported));
    let listeners_refuse = node.server.node.shards.full_queue_wait().is_some();
    assert!(!listeners_refuse);
    let settings = log::Settings {
        offline_after_silence_ms: Some(60_000),
        ..Default::default()
    };
    assert!(node.server.node.shards.own_absence_delay_ms(&settings) > 4000);
    node.release.send(()).unwrap();
    assert!(becomes_true(TIMEOUT, || !is_reported()));
    node.stop();
}
