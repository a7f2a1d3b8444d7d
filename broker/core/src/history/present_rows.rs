//! Keeps readers out of the days that a replica has yet to copy.
//!
//! `store, remote rows ─► **present rows** ─► reader`. Such a day has some of its rows, which would
//! look like all of them.

use std::cell::Cell;
use std::ops::Range;

use meridian_shard::{RowKeys, Rows};

/// The rows of a replica, with those of the lacking days from elsewhere.
pub(super) struct PresentRows<'a, Own, Other> {
    pub(super) own: Own,
    /// The beginnings of the keys of the lacking days.
    pub(super) lacking: &'a [Vec<u8>],
    pub(super) other: Other,
}

impl<Own, Other> PresentRows<'_, Own, Other> {
    fn lacks_key(&self, key: &[u8]) -> bool {
        self.lacking.iter().any(|day| key.starts_with(day))
    }

    fn lacks_any(&self, keys: Range<&[u8]>) -> bool {
        self.lacks_key(keys.start) || self.lacking.iter().any(|day| keys.contains(&&day[..]))
    }
}

impl<Own: Rows, Other: Rows> Rows for PresentRows<'_, Own, Other> {
    fn get(&self, key: &[u8]) -> Option<Vec<u8>> {
        match self.lacks_key(key) {
            true => self.other.get(key),
            false => self.own.get(key),
        }
    }

    fn scan_range(
        &self,
        keys: Range<&[u8]>,
        is_reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) {
        match self.lacks_any(keys.clone()) {
            true => self.other.scan_range(keys, is_reverse, visit),
            false => self.own.scan_range(keys, is_reverse, visit),
        }
    }

    fn read_ahead(&self, keys: &dyn Fn() -> Vec<RowKeys>) {
        let is_lacking = |keys: &RowKeys| match keys {
            RowKeys::One(key) => self.lacks_key(key),
            RowKeys::Range(keys) => self.lacks_any(&keys.start[..]..&keys.end[..]),
        };
        let lacking = || keys().into_iter().filter(is_lacking).collect();
        self.other.read_ahead(&lacking);
    }

    fn take_failure(&self) -> Option<String> {
        self.own.take_failure().or(self.other.take_failure())
    }
}

/// Stands for the lacking days where no other node is asked.
#[derive(Default)]
pub(super) struct AbsentRows {
    /// Set if the result of the reader is incomplete.
    pub(super) were_read: Cell<bool>,
}

impl Rows for AbsentRows {
    fn get(&self, _: &[u8]) -> Option<Vec<u8>> {
        self.were_read.set(true);
        None
    }

    fn scan_range(&self, _: Range<&[u8]>, _: bool, _: &mut dyn FnMut(&[u8], &[u8]) -> bool) {
        self.were_read.set(true);
    }
}

#[cfg(test)]
mod tests {
    use meridian_shard::MemoryStore;

    use super::*;

    #[test]
    fn each_read_that_touches_a_lacking_day_is_noticed() {
        let rows = PresentRows {
            own: MemoryStore::default(),
            lacking: &[b"x5".to_vec()],
            other: AbsentRows::default(),
        };
        for (from, to, touches) in [
            ("x4", "x5", false),
            ("x4", "x5a", true),
            ("x4", "x7", true),
            ("x5a", "x5b", true),
            ("x6", "x7", false),
        ] {
            rows.scan_range(from.as_bytes()..to.as_bytes(), false, &mut |_, _| true);
            assert_eq!(rows.other.were_read.take(), touches, "{from} to {to}");
            assert_eq!(rows.get(from.as_bytes()), None);
            assert_eq!(rows.other.were_read.take(), from == "x5a", "{from}");
        }
    }
}
