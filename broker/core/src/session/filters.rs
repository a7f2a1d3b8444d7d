//! The topic filters that a session has subscribed to.

use meridian_mqtt::topic::{PROTOBUF, TopicFilter};

/// The filters of a session, sorted. Most sessions have one, some have a thousand.
#[derive(Debug, Default)]
pub struct Filters(Vec<TopicFilter>);

impl Filters {
    /// Whether `filter` is among them.
    #[must_use]
    pub fn contains(&self, filter: &TopicFilter) -> bool {
        self.0.binary_search(filter).is_ok()
    }

    /// Adds one, if it is new.
    pub fn insert(&mut self, filter: TopicFilter) {
        if let Err(at) = self.0.binary_search(&filter) {
            self.0.insert(at, filter);
        }
    }

    /// Removes a filter. Returns false if it is not among them.
    pub fn remove(&mut self, filter: &TopicFilter) -> bool {
        let place = self.0.binary_search(filter);
        place.map(|at| self.0.remove(at)).is_ok()
    }

    /// Keeps the filters for which `stays` returns true.
    pub fn retain(&mut self, stays: impl FnMut(&TopicFilter) -> bool) {
        self.0.retain(stays);
    }

    /// All filters.
    pub fn iter(&self) -> impl Iterator<Item = &TopicFilter> {
        self.0.iter()
    }

    /// Number of filters.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether there are no filters.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Whether a filter may match the topics of positions and alerts, in any encoding.
pub(super) fn may_match_geo(filter: &TopicFilter) -> bool {
    filter.pattern().starts_with(PROTOBUF) || filter.overlaps(&TopicFilter::from_static("geo/#"))
}

impl IntoIterator for Filters {
    type Item = TopicFilter;
    type IntoIter = std::vec::IntoIter<TopicFilter>;

    fn into_iter(self) -> Self::IntoIter {
        self.0.into_iter()
    }
}
