//! The disk of a node, with one writer that flushes one batch after the other.

use std::collections::BTreeMap;

use fastrand::Rng;
use parking_lot::Mutex;

use crate::sim::{MS, Nanos, Sim};

struct Disk {
    rng: Rng,
    done: Nanos,
    /// Additional time of each flush.
    slow: Nanos,
    apply_lag: Nanos,
}

/// The disks of all nodes.
pub struct Disks(Mutex<BTreeMap<u64, Disk>>);

impl Disks {
    /// Creates one disk per node.
    #[must_use]
    pub fn new(sim: &Sim, nodes: &[u64]) -> Self {
        let disk = |node: &u64| {
            let disk = Disk {
                rng: sim.rng(&format!("disk {node}")),
                done: 0,
                slow: 0,
                apply_lag: 0,
            };
            (*node, disk)
        };
        Disks(Mutex::new(nodes.iter().map(disk).collect()))
    }

    /// Time at which data written now will be on disk. Earlier writes are on disk earlier.
    pub fn flush(&self, node: u64, now: Nanos) -> Nanos {
        let mut disks = self.0.lock();
        let Some(disk) = disks.get_mut(&node) else {
            return now;
        };
        let takes = disk.slow + disk.rng.u64(MS / 10..2 * MS);
        disk.done = disk.done.max(now + takes);
        disk.done
    }

    /// Duration of writing the state of a group. The flushes of the log do not wait for it.
    pub fn table_write_takes(&self, node: u64) -> Nanos {
        let mut disks = self.0.lock();
        let disk = disks.get_mut(&node);
        disk.map_or(0, |disk| disk.slow + disk.rng.u64(MS / 10..20 * MS))
    }

    /// The age that an entry must have before the node applies it.
    pub fn apply_lag(&self, node: u64) -> Nanos {
        self.0.lock().get(&node).map_or(0, |disk| disk.apply_lag)
    }

    /// Lets the replicas of a node stay so far behind their logs.
    pub fn lag(&self, node: u64, lag: Nanos) {
        if let Some(disk) = self.0.lock().get_mut(&node) {
            disk.apply_lag = lag;
        }
    }

    /// Makes each flush take `slow` longer.
    pub fn slow(&self, node: u64, slow: Nanos) {
        if let Some(disk) = self.0.lock().get_mut(&node) {
            disk.slow = slow;
        }
    }
}
