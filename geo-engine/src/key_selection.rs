//! The keys that the devices of some regions can have.
//!
//! The keys of a tenant have the same prefix, so they are neighbours in a sorted collection. A
//! search that jumps over the other keys costs by the size of the asking tenant.

use std::collections::BTreeSet;
use std::ops::Bound;

/// A set of device keys. Whether a device is in one of the regions still depends on its state.
#[derive(Debug, Clone)]
pub struct KeySelection {
    /// Each one ends with its `/`. `None` selects all keys.
    prefixes: Option<BTreeSet<String>>,
    /// Whether the keys without a prefix are selected.
    has_names: bool,
}

impl KeySelection {
    /// All keys.
    pub const ALL: Self = KeySelection {
        prefixes: None,
        has_names: true,
    };

    /// The keys with these texts before their `/`, and with `has_names` those without a prefix.
    pub fn new<'a>(prefixes: impl IntoIterator<Item = &'a str>, has_names: bool) -> Self {
        let prefixes = prefixes.into_iter().map(|prefix| format!("{prefix}/"));
        KeySelection {
            prefixes: Some(prefixes.collect()),
            has_names,
        }
    }

    /// Whether `key` is selected.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.prefixes.as_ref().is_none_or(|prefixes| {
            key.find('/')
                .map_or(self.has_names, |slash| prefixes.contains(&key[..=slash]))
        })
    }

    /// Whether this is [`KeySelection::ALL`].
    pub(crate) fn has_all(&self) -> bool {
        self.prefixes.is_none()
    }

    /// Texts such that each selected key begins with exactly one of them.
    #[must_use]
    pub fn beginnings(&self) -> Vec<&str> {
        match &self.prefixes {
            Some(prefixes) if !self.has_names => prefixes.iter().map(String::as_str).collect(),
            _ => vec![""],
        }
    }

    /// The selected entries of a sorted collection behind the key `after`. `entries_from` returns
    /// all entries from a bound on.
    pub fn walk<Key: AsRef<str>, Value, Entries: Iterator<Item = (Key, Value)>>(
        &self,
        after: &str,
        entries_from: impl Fn(Bound<&str>) -> Entries,
    ) -> impl Iterator<Item = (Key, Value)> {
        let mut entries = entries_from(Bound::Excluded(after));
        std::iter::from_fn(move || {
            loop {
                let (key, value) = entries.next()?;
                if self.has(key.as_ref()) {
                    return Some((key, value));
                }
                let next = self.next_after(key.as_ref())?;
                entries = entries_from(Bound::Included(&next));
            }
        })
    }

    /// The first key that can be selected after one that is not.
    fn next_after(&self, key: &str) -> Option<String> {
        if self.has_names {
            // `0` is the character after `/`.
            return Some(format!("{}0", key.split_once('/')?.0));
        }
        let behind = (Bound::Excluded(key), Bound::Unbounded);
        self.prefixes
            .as_ref()?
            .range::<str, _>(behind)
            .next()
            .cloned()
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_walk_reads_at_most_one_key_of_each_other_tenant() {
        let of_tenant = |name| (0..1000).map(move |number| format!("{name}/{number}"));
        let mut keys = BTreeSet::from_iter(["a", "b-2", "z"].into_iter().flat_map(of_tenant));
        keys.extend(["a0", "b/1", "b/2", "c/1", "van"].map(str::to_owned));
        for (has_names, after, expected) in [
            (false, "", "b/1 b/2 c/1"),
            (false, "b/1", "b/2 c/1"),
            (true, "", "a0 b/1 b/2 c/1 van"),
        ] {
            let (selection, read) = (KeySelection::new(["c", "b"], has_names), Cell::new(0));
            let found = selection.walk(after, |from| {
                let keys = keys.range::<str, _>((from, Bound::Unbounded));
                keys.map(|key| (key.as_str(), read.replace(read.get() + 1)))
            });
            let found = Vec::from_iter(found.map(|(key, _)| key));
            assert_eq!(found.join(" "), expected);
            assert!(read.get() <= found.len() + 3, "{read:?}");
        }
    }
}
