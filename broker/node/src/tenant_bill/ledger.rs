//! Divides the counts of the meters among the days.
//!
//! `meters ─► **ledger** ─► facts`. A count belongs to the day on which the ledger first sees it.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use meridian_core::tenant_usage::TenantTraffic;

use super::sheet::{DailyUsage, UsageSheet};

/// See the module.
#[derive(Debug, Default)]
pub(super) struct Ledger {
    /// The last reading of each tenant's meter.
    readings: HashMap<Arc<str>, TenantTraffic>,
    /// The present day, and the others that are not saved yet.
    pub(super) days: BTreeMap<i64, OpenDay>,
}

/// The totals of this node on one day.
#[derive(Debug, Default)]
pub(super) struct OpenDay {
    pub(super) sheet: UsageSheet,
    /// Whether the sheet includes the totals that were saved before this day was opened, as by an
    /// earlier run of the node. Until then it must not replace them.
    pub(super) has_earlier_runs: bool,
}

impl OpenDay {
    pub(super) fn add_earlier_runs(&mut self, saved: &[u8]) {
        self.sheet.add_encoded(saved);
        self.has_earlier_runs = true;
    }
}

impl Ledger {
    /// Adds the traffic since the last reading to `day`.
    pub(super) fn note(&mut self, day: i64, tenant: &Arc<str>, now: TenantTraffic, devices: u64) {
        let last = self.readings.insert(Arc::clone(tenant), now);
        let last = last.unwrap_or_default();
        let usage = DailyUsage {
            messages_received: now.messages_received - last.messages_received,
            bytes_received: now.bytes_received - last.bytes_received,
            messages_sent: now.messages_sent - last.messages_sent,
            bytes_sent: now.bytes_sent - last.bytes_sent,
            devices,
        };
        if usage != DailyUsage::default() {
            self.days.entry(day).or_default().sheet.add(tenant, usage);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn note(ledger: &mut Ledger, day: i64, tenant: &str, messages_received: u64, devices: u64) {
        let traffic = TenantTraffic {
            messages_received,
            ..TenantTraffic::default()
        };
        ledger.note(day, &tenant.into(), traffic, devices);
    }

    fn saved(ledger: &Ledger, day: i64, tenant: &str) -> Option<(u64, u64)> {
        let usage = UsageSheet::find(&ledger.days[&day].sheet.encode(), tenant)?;
        Some((usage.messages_received, usage.devices))
    }

    #[test]
    fn a_day_has_its_own_messages_and_its_highest_number_of_devices() {
        let mut ledger = Ledger::default();
        for (day, messages, devices) in [(1, 3, 7), (1, 5, 4), (2, 6, 4)] {
            note(&mut ledger, day, "acme", messages, devices);
        }
        assert_eq!(saved(&ledger, 1, "acme"), Some((5, 7)));
        assert_eq!(saved(&ledger, 2, "acme"), Some((1, 4)));
    }

    #[test]
    fn a_new_run_continues_the_totals_of_each_tenant() {
        let (mut first, mut second) = (Ledger::default(), Ledger::default());
        note(&mut first, 1, "acme-2", 9, 1);
        note(&mut first, 1, "acme", 3, 2);
        note(&mut second, 1, "acme", 4, 1);
        let earlier = first.days[&1].sheet.encode();
        second.days.entry(1).or_default().add_earlier_runs(&earlier);
        assert_eq!(saved(&second, 1, "acme"), Some((7, 2)));
        assert_eq!(saved(&second, 1, "acme-2"), Some((9, 1)));
        assert_eq!(saved(&second, 1, "acm"), None);
    }
}
