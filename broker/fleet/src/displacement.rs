//! The order in which old records make room for new ones, when tenants share a limit.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::Hash;

/// Reorders `records`, which begin with the oldest one. The old records of the owner that has most
/// come first, so that a busy tenant displaces its own. With one owner, the order stays.
pub fn largest_owner_first<T, O: Eq + Hash>(records: Vec<T>, owner: impl Fn(&T) -> O) -> Vec<T> {
    let mut counts: HashMap<O, usize> = HashMap::new();
    let with_rank = |record: T| {
        let count = counts.entry(owner(&record)).or_default();
        *count += 1;
        (*count, record)
    };
    let mut ranked: Vec<(usize, T)> = records.into_iter().rev().map(with_rank).collect();
    ranked.reverse();
    ranked.sort_by_key(|(rank, _)| Reverse(*rank));
    ranked.into_iter().map(|(_, record)| record).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_owner_with_most_records_loses_its_oldest_ones_first() {
        let records = vec![('a', 1), ('b', 2), ('b', 3), ('b', 4)];
        let ordered = largest_owner_first(records, |(owner, _)| *owner);
        assert_eq!(ordered, [('b', 2), ('b', 3), ('a', 1), ('b', 4)]);
    }
}
