//! Random numbers for ids, delays and sizes.

use std::hash::{BuildHasher as _, Hasher as _, RandomState};

/// A random number. Not suitable for secrets.
pub(crate) fn random() -> u64 {
    RandomState::new().build_hasher().finish()
}

/// Between three quarters of `bytes` and all of them. All replicas get the same data, and would
/// otherwise fill a buffer and write it at the same time.
pub(crate) fn spread_size(bytes: usize) -> usize {
    bytes - random() as usize % (bytes / 4 + 1)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn spread_sizes_cover_the_last_quarter() {
        let sizes = BTreeSet::from_iter((0..1000).map(|_| spread_size(12)));
        assert_eq!(sizes, BTreeSet::from([9, 10, 11, 12]));
        assert_eq!(spread_size(0), 0);
    }
}
