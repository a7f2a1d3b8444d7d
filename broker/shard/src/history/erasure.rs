//! Finds the rows of devices that are to be forgotten.
//!
//! `API ─► **erasure** ─► log ─► rows`. The figures of fences name no device, so they go only
//! with the tenant of their region.

use std::collections::BTreeSet;

use meridian_proto::v1;

use super::days::{alert_rows, deletion};
use super::keys::{self, DAY_MS};
use super::periods::SHORTEST_PERIOD_MS;
use super::reader::{ShardRows, decoded};
use crate::log;

/// For more devices, it is quicker to read all periods of a day than to look for each.
const LOOKED_UP_MAX: usize = 100;

impl ShardRows<'_> {
    /// The deletions of the figures that fences have in these regions on one day.
    #[must_use]
    pub fn erasure_of_fences(&self, regions: &[String], day: i64) -> Vec<log::HistoryRow> {
        let mut rows = Vec::new();
        self.scan(&keys::of_kind(day, keys::FENCE_PERIOD), |key, value| {
            if regions.contains(&decoded::<v1::Figures>(value).region) {
                rows.push(deletion(key, value));
            }
        });
        rows
    }

    /// The deletions of all rows that these devices have on one day. This needs the rows of the
    /// state, without those of the archive.
    #[must_use]
    pub fn erasure(&self, devices: &BTreeSet<String>, day: i64) -> Vec<log::HistoryRow> {
        let mut rows = Vec::new();
        for device in devices {
            let known = rows.len();
            for kind in [keys::LASTING, keys::HELD, keys::CHECKPOINT] {
                let prefix = keys::of_name(day, kind, device);
                self.scan(&prefix, |key, value| rows.push(deletion(key, value)));
            }
            // Also without an index row: the rows above may be on their way to the archive.
            let [index, mark] =
                [keys::ARCHIVED, keys::ERASED].map(|of| keys::of_name(day, of, device));
            if rows.len() > known
                || self.rows.get(&mark).is_none() && self.rows.get(&index).is_some()
            {
                rows.push(log::HistoryRow {
                    key: index.into(),
                    ..Default::default()
                });
            }
            self.scan(&keys::of_name(day, keys::ALERT, device), |key, value| {
                // The index first, so that an erasure that is interrupted finds the rest again.
                if let Some(alert) = decoded::<log::AlertRow>(value).alert {
                    let index = alert_rows(device, &alert, 0).into_iter().skip(1);
                    rows.extend(index.map(|row| deletion(&row.key, device.as_bytes())));
                }
                rows.push(deletion(key, value));
            });
        }
        for starts_ms in (day * DAY_MS..(day + 1) * DAY_MS).step_by(SHORTEST_PERIOD_MS as usize) {
            if devices.len() <= LOOKED_UP_MAX {
                let keys = devices
                    .iter()
                    .map(|device| keys::of_device_period(device, starts_ms));
                rows.extend(keys.filter_map(|key| Some(deletion(&key, &self.rows.get(&key)?))));
                continue;
            }
            let prefix = keys::of_period(keys::PERIOD, starts_ms);
            self.scan(&prefix, |key, value| {
                if devices.contains(&*String::from_utf8_lossy(&key[prefix.len()..])) {
                    rows.push(deletion(key, value));
                }
            });
        }
        rows
    }
}
