//! Finds the rows that repeat the key of an earlier row, with four bytes for each other row.

use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

/// See the module.
pub struct RepeatedKeys {
    hasher: RandomState,
    /// The hashes that several rows have, sorted.
    shared: Vec<u32>,
    /// Only of the keys with these hashes.
    first_lines: HashMap<Box<str>, usize>,
}

impl RepeatedKeys {
    /// `keys` has the key of each of `count` rows.
    pub fn among(count: usize, keys: impl Iterator<Item = String>) -> Self {
        let (hasher, mut hashes) = (RandomState::new(), Vec::with_capacity(count));
        hashes.extend(keys.map(|key| hasher.hash_one(key.as_str()) as u32));
        hashes.sort_unstable();
        let runs = hashes.chunk_by(u32::eq);
        RepeatedKeys {
            hasher,
            shared: runs.filter_map(|run| run.get(1).copied()).collect(),
            first_lines: HashMap::new(),
        }
    }

    /// The line of the first call with this key.
    pub fn first_line(&mut self, key: &str, line: usize) -> usize {
        match self
            .shared
            .binary_search(&(self.hasher.hash_one(key) as u32))
        {
            Ok(_) => *self.first_lines.entry(key.into()).or_insert(line),
            Err(_) => line,
        }
    }
}
