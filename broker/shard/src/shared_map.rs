//! A sorted map whose copies share the entries that neither has changed.
//!
//! Readers keep a copy of the vehicles or the fences while the log changes them. The keys of a
//! tenant are neighbours, so its change copies its own pages, and one pointer for each other page.

use std::ops::Bound;
use std::sync::Arc;

const PAGE_ENTRIES_MAX: usize = 256;

type MapPage<V> = Arc<Vec<(Arc<str>, V)>>;

/// See the module.
#[derive(Debug, Clone)]
pub(crate) struct SharedMap<V> {
    /// No page is empty.
    pages: Arc<Vec<MapPage<V>>>,
    len: usize,
}

impl<V> Default for SharedMap<V> {
    fn default() -> Self {
        SharedMap {
            pages: Arc::default(),
            len: 0,
        }
    }
}

impl<V: Clone + PartialEq> PartialEq for SharedMap<V> {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl<V: Clone + Eq> Eq for SharedMap<V> {}

impl<V: Clone> SharedMap<V> {
    /// The page for a key, and the place in it that the key has or would get.
    fn find(&self, key: &str) -> (usize, Result<usize, usize>) {
        let page = self
            .pages
            .partition_point(|page| *page[0].0 <= *key)
            .saturating_sub(1);
        let search = |page: &MapPage<V>| page.binary_search_by(|(known, _)| (**known).cmp(key));
        (page, self.pages.get(page).map_or(Err(0), search))
    }

    pub(crate) fn get(&self, key: &str) -> Option<&V> {
        let (page, at) = self.find(key);
        at.ok().map(|at| &self.pages[page][at].1)
    }

    pub(crate) fn insert(&mut self, key: &str, value: V) {
        let (page, at) = self.find(key);
        let pages = Arc::make_mut(&mut self.pages);
        if pages.is_empty() {
            pages.push(MapPage::default());
        }
        let entries = Arc::make_mut(&mut pages[page]);
        match at {
            Ok(at) => entries[at].1 = value,
            Err(at) => entries.insert(at, (key.into(), value)),
        }
        self.len += usize::from(at.is_err());
        if entries.len() == PAGE_ENTRIES_MAX {
            let upper = entries.split_off(PAGE_ENTRIES_MAX / 2);
            entries.shrink_to_fit();
            pages.insert(page + 1, Arc::new(upper));
        }
    }

    pub(crate) fn remove(&mut self, key: &str) -> Option<V> {
        let (page, at) = self.find(key);
        let (at, pages) = (at.ok()?, Arc::make_mut(&mut self.pages));
        let (_, value) = Arc::make_mut(&mut pages[page]).remove(at);
        self.len -= 1;
        if pages[page].is_empty() {
            pages.remove(page);
        } else if page > 0 && pages[page - 1].len() + pages[page].len() <= PAGE_ENTRIES_MAX / 2 {
            let small = Arc::unwrap_or_clone(pages.remove(page));
            Arc::make_mut(&mut pages[page - 1]).extend(small);
        }
        Some(value)
    }

    /// The entries from a bound on, by key.
    pub(crate) fn since(
        &self,
        from: Bound<&str>,
    ) -> impl Iterator<Item = (&Arc<str>, &V)> + use<'_, V> {
        let (page, at) = match from.map(|key| self.find(key)) {
            Bound::Unbounded => (0, 0),
            Bound::Excluded((page, Ok(at))) => (page, at + 1),
            Bound::Excluded((page, Err(at))) | Bound::Included((page, Ok(at) | Err(at))) => {
                (page, at)
            }
        };
        let entries = self.pages[page..].iter().flat_map(|page| page.iter());
        entries.skip(at).map(|(key, value)| (key, value))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &V)> {
        self.since(Bound::Unbounded)
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len == 0
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn it_has_the_entries_of_a_tree_while_it_grows_and_shrinks() {
        let (mut map, mut tree) = (SharedMap::default(), BTreeMap::<Arc<str>, _>::new());
        let mut random = fastrand::Rng::with_seed(1);
        for step in 0..20_000 {
            let key = &*random.u32(..1500).to_string();
            if random.u32(..10_000) > step {
                map.insert(key, step);
                tree.insert(key.into(), step);
            } else {
                assert_eq!(map.remove(key), tree.remove(key));
            }
            assert_eq!((map.len(), map.get(key)), (tree.len(), tree.get(key)));
            for from in [Bound::Included(key), Bound::Excluded(key)] {
                let expected = tree.range::<str, _>((from, Bound::Unbounded));
                assert!(map.since(from).take(2).eq(expected.take(2)));
            }
        }
    }

    #[test]
    fn a_change_copies_one_page_and_leaves_an_earlier_copy_as_it_was() {
        let mut map = SharedMap::default();
        (0..5000).for_each(|at| map.insert(&format!("acme/{at}"), 0));
        let before = map.clone();
        map.insert("acme/7", 1);
        let pairs = map.pages.iter().zip(before.pages.iter());
        assert_eq!(pairs.filter(|(a, b)| !Arc::ptr_eq(a, b)).count(), 1);
        assert_eq!(before.get("acme/7"), Some(&0));
    }
}
