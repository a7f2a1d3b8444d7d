//! Lets a regular scan read the records of the clients in a shard page by page, round and round.

use std::collections::BTreeMap;

use crate::router::ShardIndex;

/// The client id behind which the next page of each shard begins.
#[derive(Default)]
pub(super) struct ClientCursor(BTreeMap<ShardIndex, String>);

impl ClientCursor {
    /// The next `count_max` records, or all if there are no more. `after` returns those behind a
    /// client id, in order.
    pub(super) fn next_page<T, I: Iterator<Item = T>>(
        &mut self,
        (shard, count_max): (ShardIndex, usize),
        after: impl Fn(&str) -> I,
        client_of: impl Fn(&T) -> &str,
    ) -> Vec<T> {
        let last = self.0.remove(&shard).unwrap_or_default();
        let earlier = after("").take_while(|record| client_of(record) <= last.as_str());
        let page = Vec::from_iter(after(&last).chain(earlier).take(count_max));
        if let Some(last) = page.get(count_max - 1) {
            self.0.insert(shard, client_of(last).to_owned());
        }
        page
    }

    /// Whether the last page of `shard` may have left records out.
    pub(super) fn has_more(&self, shard: ShardIndex) -> bool {
        self.0.contains_key(&shard)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_go_round_and_have_no_record_twice() {
        let (mut cursor, shard) = (ClientCursor::default(), ShardIndex(0));
        let mut page = |ids: &[&'static str]| {
            let after = |last: &str| {
                let later = ids.iter().copied().filter(|id| *id > last);
                Vec::from_iter(later).into_iter()
            };
            let page = cursor.next_page((shard, 3), after, |id| id).concat();
            (page, cursor.has_more(shard))
        };
        assert_eq!(page(&["a", "b", "c", "d"]), ("abc".to_owned(), true));
        assert_eq!(page(&["a", "b", "c", "d"]), ("dab".to_owned(), true));
        assert_eq!(page(&["a", "c"]), ("ca".to_owned(), false));
        assert_eq!(page(&["a", "c"]), ("ac".to_owned(), false));
    }
}
