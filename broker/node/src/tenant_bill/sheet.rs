//! The usage of all tenants on one day and node, and its form as a fact.
//!
//! The fact has a row for each tenant, sorted by name: the name, filled with zeros to 32 bytes, and
//! five big-endian numbers. So the row of one tenant is found without reading the others.

use std::collections::BTreeMap;

use meridian_shard::facts;

/// The longest name of a tenant.
const NAME_BYTES: usize = 32;
const ROW_BYTES: usize = NAME_BYTES + 5 * size_of::<u64>();

/// The usage of one tenant on one day.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DailyUsage {
    pub messages_received: u64,
    pub bytes_received: u64,
    pub messages_sent: u64,
    pub bytes_sent: u64,
    /// The highest number of its devices in the whole cluster.
    pub devices: u64,
}

impl DailyUsage {
    /// Adds the usage of another node or time. All nodes count the same devices.
    pub fn add(&mut self, other: DailyUsage) {
        self.messages_received += other.messages_received;
        self.bytes_received += other.bytes_received;
        self.messages_sent += other.messages_sent;
        self.bytes_sent += other.bytes_sent;
        self.devices = self.devices.max(other.devices);
    }

    fn numbers(self) -> [u64; 5] {
        [
            self.messages_received,
            self.bytes_received,
            self.messages_sent,
            self.bytes_sent,
            self.devices,
        ]
    }

    fn of_row(row: &[u8; ROW_BYTES]) -> Self {
        let numbers = facts::to_numbers(&row[NAME_BYTES..]);
        DailyUsage {
            messages_received: numbers[0],
            bytes_received: numbers[1],
            messages_sent: numbers[2],
            bytes_sent: numbers[3],
            devices: numbers[4],
        }
    }
}

/// See the module.
#[derive(Debug, Default)]
pub(super) struct UsageSheet(BTreeMap<[u8; NAME_BYTES], DailyUsage>);

impl UsageSheet {
    pub(super) fn add(&mut self, tenant: &str, usage: DailyUsage) {
        let name = padded(tenant.as_bytes());
        self.0.entry(name).or_default().add(usage);
    }

    /// Adds all rows of an encoded sheet.
    pub(super) fn add_encoded(&mut self, encoded: &[u8]) {
        let (rows, _) = encoded.as_chunks::<ROW_BYTES>();
        for row in rows {
            let usage = DailyUsage::of_row(row);
            self.0.entry(padded(row)).or_default().add(usage);
        }
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let mut encoded = Vec::with_capacity(self.0.len() * ROW_BYTES);
        for (name, usage) in &self.0 {
            encoded.extend_from_slice(name);
            encoded.extend(usage.numbers().into_iter().flat_map(u64::to_be_bytes));
        }
        encoded
    }

    /// The row of `tenant` in an encoded sheet.
    pub(super) fn find(encoded: &[u8], tenant: &str) -> Option<DailyUsage> {
        let (rows, _) = encoded.as_chunks::<ROW_BYTES>();
        let name = padded(tenant.as_bytes());
        let found = rows.binary_search_by_key(&name, |row| padded(row));
        found.ok().map(|at| DailyUsage::of_row(&rows[at]))
    }
}

/// The first [`NAME_BYTES`] of `bytes`, filled with zeros.
fn padded(bytes: &[u8]) -> [u8; NAME_BYTES] {
    std::array::from_fn(|at| bytes.get(at).copied().unwrap_or(0))
}
