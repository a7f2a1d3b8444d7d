//! The figures of one report, and the file of all positions that have arrived.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use serde_json::{Value, json};

use crate::histogram::Histogram;

/// Bits of the time in a recorded position.
const TIME_BITS: u32 = 42;

/// Counts what the clients of this process see.
pub(super) struct Tally {
    report: Mutex<Report>,
    record: File,
}

#[derive(Default)]
struct Report {
    online: i64,
    delays: BTreeMap<&'static str, Histogram>,
    counts: BTreeMap<&'static str, u64>,
    positions: Vec<u8>,
}

impl Tally {
    pub(super) fn new(record: &Path) -> io::Result<Self> {
        Ok(Tally {
            report: Mutex::default(),
            record: File::create(record)?,
        })
    }

    fn report(&self) -> MutexGuard<'_, Report> {
        self.report.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn add_online(&self, clients: i64) {
        self.report().online += clients;
    }

    pub(super) fn count(&self, event: &'static str) {
        *self.report().counts.entry(event).or_default() += 1;
    }

    pub(super) fn delay(&self, of: &'static str, delay: Duration) {
        self.report().delays.entry(of).or_default().record(delay);
    }

    /// Records that a position was acknowledged or received.
    pub(super) fn position(&self, device: u32, ts_ms: u64) {
        let key = u64::from(device) << TIME_BITS | ts_ms;
        self.report().positions.extend(key.to_le_bytes());
    }

    /// Writes the positions, and returns the figures since the last call.
    pub(super) fn take_report(&self) -> io::Result<Value> {
        let mut present = self.report();
        let past = std::mem::take(&mut *present);
        present.online = past.online;
        (&self.record).write_all(&past.positions)?;
        let delays = past.delays.iter();
        let delays: BTreeMap<_, _> = delays.map(|(of, all)| (of, all.buckets_us())).collect();
        Ok(json!({ "online": past.online, "counts": past.counts, "delays_us": delays }))
    }
}
