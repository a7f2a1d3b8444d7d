//! Finds the rows of some devices in an index of alerts, which has those of all tenants.
//!
//! The index is quick for a tenant that has much of it. For any other tenant it is quicker to read
//! all own alerts of the day, which are neighbours, and to sort them. Neither number is known. So
//! each foreign row of the index pays for one own alert, and the way that ends first counts. A day
//! then costs at most about three rows for each own alert, however many the other tenants have.

use std::collections::BTreeMap;
use std::ops::Range;

use meridian_geo_engine::{KeySelection, key_prefix};
use prost::Message as _;

use super::keys::{self, EventPlace};
use crate::log;

/// Rows that are sorted in memory. The search begins again behind them.
const SORTED_ROWS_MAX: usize = 50_000;
/// Sorted rows that are returned at a time.
const RETURNED_ROWS_MAX: usize = 256;

/// Keys, each with its values in all shards.
pub(super) type KeyedRows = Vec<(Vec<u8>, Vec<Vec<u8>>)>;
/// Takes the first rows from a range of keys, or with `true` the last ones.
type ReadRows<'a> = &'a dyn Fn(&mut Range<Vec<u8>>, bool) -> KeyedRows;

/// The search in one day of one index.
pub(super) struct OwnAlerts<'a> {
    devices: &'a KeySelection,
    /// The day, the kind and the name of the index.
    index: (i64, u8, &'a str),
    is_reverse: bool,
    /// The own alerts that are not read yet.
    unread: Vec<Range<Vec<u8>>>,
    /// The rows that the index has for those that are read.
    sorted: BTreeMap<Vec<u8>, Vec<u8>>,
    /// Whether `sorted` has dropped its last rows.
    is_cut: bool,
    /// Foreign rows of the index, minus the own alerts that were read.
    credit: isize,
}

impl<'a> OwnAlerts<'a> {
    pub(super) fn new(
        devices: &'a KeySelection,
        index: (i64, u8, &'a str),
        is_reverse: bool,
    ) -> Self {
        let unread = devices
            .beginnings()
            .into_iter()
            .map(|text| alerts_of(index.0, text));
        OwnAlerts {
            devices,
            index,
            is_reverse,
            unread: unread.collect(),
            sorted: BTreeMap::new(),
            is_cut: false,
            credit: 0,
        }
    }

    /// Takes the next keys from `rest`, and returns the rows of the own devices among them.
    pub(super) fn next_rows(&mut self, rest: &mut Range<Vec<u8>>, read: ReadRows<'_>) -> KeyedRows {
        while self.credit > 0
            && let Some(mut unread) = self.unread.pop()
        {
            let rows = read(&mut unread, false);
            self.credit -= rows.len().cast_signed();
            self.sort_in(&rows, rest);
            // Keys without a prefix lie between those of the tenants.
            let last = rows.last().and_then(|(key, _)| keys::name_in(key));
            if let Some(other) = last
                .filter(|key| !self.devices.has(key))
                .and_then(key_prefix)
            {
                unread.start = unread
                    .start
                    .max(alerts_of(self.index.0, &format!("{other}/")).end);
            }
            self.unread.extend((!unread.is_empty()).then_some(unread));
        }
        if self.unread.is_empty() {
            return self.next_sorted(rest);
        }
        let mut rows = read(rest, self.is_reverse);
        let count = rows.len();
        rows.retain(|(_, of)| str::from_utf8(&of[0]).is_ok_and(|key| self.devices.has(key)));
        self.credit += (count - rows.len()).cast_signed();
        rows
    }

    fn sort_in(&mut self, alerts: &KeyedRows, rest: &Range<Vec<u8>>) {
        let (_, kind, name) = self.index;
        let has_fence = |value: &Vec<u8>| {
            let row = log::AlertRow::decode(&value[..]).expect("a row of the history is damaged");
            row.alert
                .and_then(|alert| alert.fence)
                .is_some_and(|fence| fence.id == name)
        };
        for (key, values) in alerts {
            if let Some(device) = keys::name_in(key).filter(|key| self.devices.has(key))
                && let Some(key) = EventPlace::in_key(key, device).map(|at| at.key(kind, name))
                && rest.contains(&key)
                && (kind == keys::BY_TIME || values.iter().any(has_fence))
            {
                self.sorted.insert(key, device.into());
            }
            if self.sorted.len() > SORTED_ROWS_MAX {
                self.pop(!self.is_reverse);
                self.is_cut = true;
            }
        }
    }

    fn pop(&mut self, takes_last: bool) -> Option<(Vec<u8>, Vec<u8>)> {
        match takes_last {
            true => self.sorted.pop_last(),
            false => self.sorted.pop_first(),
        }
    }

    fn next_sorted(&mut self, rest: &mut Range<Vec<u8>>) -> KeyedRows {
        let sorted = std::iter::from_fn(|| self.pop(self.is_reverse));
        // The index has given some of them meanwhile.
        let open = sorted
            .filter(|(key, _)| rest.contains(key))
            .take(RETURNED_ROWS_MAX);
        let rows = Vec::from_iter(open.map(|(key, device)| (key, vec![device])));
        match rows.last() {
            Some((last, _)) if self.is_reverse => rest.end.clone_from(last),
            Some((last, _)) => rest.start = [last, &[0][..]].concat(),
            None if self.is_cut => *self = Self::new(self.devices, self.index, self.is_reverse),
            None => rest.start.clone_from(&rest.end),
        }
        rows
    }
}

/// The keys of the alerts of the devices whose keys have this beginning.
fn alerts_of(day: i64, beginning: &str) -> Range<Vec<u8>> {
    let first = [&keys::of_kind(day, keys::ALERT), beginning.as_bytes()].concat();
    first.clone()..keys::behind(&first)
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use meridian_proto::v1;

    use super::*;
    use crate::MemoryStore;
    use crate::history::days::alert_rows;
    use crate::history::{AlertsOf, HistoryReader, ShardRows};
    use crate::store::{Rows, Writes as _};

    struct CountedRows(MemoryStore, AtomicUsize);

    impl Rows for CountedRows {
        fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
            self.1.fetch_add(1, Ordering::Relaxed);
            Rows::get(&self.0, key)
        }

        fn scan_range(
            &self,
            keys: Range<&[u8]>,
            is_reverse: bool,
            visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
        ) {
            self.0.scan_range(keys, is_reverse, &mut |key, value| {
                self.1.fetch_add(1, Ordering::Relaxed);
                visit(key, value)
            });
        }
    }

    fn device_at(ts_ms: i64) -> String {
        let prefix = ["zeta/", ""].get(ts_ms as usize % 25).unwrap_or(&"acme/");
        format!("{prefix}van-{}", ts_ms % 7)
    }

    #[test]
    fn each_tenant_gets_its_alerts_in_order_at_the_cost_of_its_own_number() {
        let mut store = CountedRows(MemoryStore::default(), AtomicUsize::new(0));
        for ts_ms in 0..10_000 {
            let yard = v1::FenceRef {
                id: "yard".to_owned(),
                ..Default::default()
            };
            let alert = v1::Alert {
                ts_ms,
                fence: (ts_ms % 2 == 0).then_some(yard),
                ..Default::default()
            };
            for row in alert_rows(&device_at(ts_ms), &alert, 0) {
                store.0.put(&row.key, &row.value.unwrap());
            }
        }
        let history = HistoryReader(vec![ShardRows {
            name: "",
            rows: &store,
        }]);
        let [from, to] = [100, 9900].map(EventPlace::before);
        for (prefix, has_names) in [
            ("zeta", false),
            ("acme", false),
            ("hel", true),
            ("new", false),
        ] {
            let own = KeySelection::new([prefix], has_names);
            let all = Vec::from_iter((100..9900).filter(|ts_ms| own.has(&device_at(*ts_ms))));
            for (of, step, is_reverse) in [
                (AlertsOf::Fleet, 1, false),
                (AlertsOf::Fleet, 1, true),
                (AlertsOf::Fence("yard"), 2, false),
            ] {
                let mut found = Vec::new();
                history.alerts_among(of, &own, &from..&to, is_reverse, &mut |alert| {
                    found.push(alert.ts_ms);
                    true
                });
                if is_reverse {
                    found.reverse();
                }
                assert!(
                    all.iter().filter(|ts_ms| *ts_ms % step == 0).eq(&found),
                    "{prefix}"
                );
                assert!(
                    store.1.swap(0, Ordering::Relaxed) < 4 * all.len() + 1500,
                    "{prefix}"
                );
            }
        }
    }
}
