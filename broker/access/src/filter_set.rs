//! Topic filters in the order of their texts. A search follows the levels of a topic, and so looks
//! at few of the filters.

use std::str::Split;

use meridian_mqtt::topic::{TopicFilter, TopicName};

/// So few filters are compared one by one.
const SCANNED_MAX: usize = 8;

/// See the module.
#[derive(Debug, Default)]
pub(super) struct FilterSet(Box<[TopicFilter]>);

impl FilterSet {
    pub(super) fn new(mut filters: Vec<TopicFilter>) -> Self {
        filters.sort_unstable_by(|a, b| a.as_str().cmp(b.as_str()));
        filters.dedup();
        FilterSet(filters.into())
    }

    /// Whether a filter that `counts` matches `topic`.
    pub(super) fn matches(&self, topic: &TopicName, counts: impl Fn(&TopicFilter) -> bool) -> bool {
        let fits = |filter: &TopicFilter| filter.matches(topic) && counts(filter);
        search(&self.0, 0, topic.as_str().split('/'), false, &fits)
    }

    /// Whether one filter matches all that `asked` matches.
    pub(super) fn covers(&self, asked: &TopicFilter) -> bool {
        let fits = |filter: &TopicFilter| filter.covers(asked);
        search(&self.0, 0, asked.pattern().split('/'), false, &fits)
    }

    /// Whether a filter matches a topic that `asked` matches.
    pub(super) fn overlaps(&self, asked: &TopicFilter) -> bool {
        let fits = |filter: &TopicFilter| filter.overlaps(asked);
        search(&self.0, 0, asked.pattern().split('/'), true, &fits)
    }
}

/// Whether one of `filters` `fits`. They share their first `at` bytes, which are the levels before
/// `levels`. With `is_wild`, a wildcard in `levels` stands for any level of a filter.
fn search(
    filters: &[TopicFilter],
    at: usize,
    mut levels: Split<'_, char>,
    is_wild: bool,
    fits: &impl Fn(&TopicFilter) -> bool,
) -> bool {
    if filters.len() <= SCANNED_MAX {
        return filters.iter().any(fits);
    }
    let ends_with = |level: &str| {
        let found = filters.binary_search_by(|filter| filter.as_str()[at..].cmp(level));
        found.is_ok_and(|found| fits(&filters[found]))
    };
    let level = levels.next();
    let goes_on_with = |level: &str| {
        let order = |filter: &TopicFilter| {
            let start = filter.as_str()[at..].bytes().take(level.len() + 1);
            start.cmp(level.bytes().chain(*b"/"))
        };
        let below = &filters[filters.partition_point(|filter| order(filter).is_lt())..];
        let below = &below[..below.partition_point(|filter| order(filter).is_eq())];
        search(below, at + level.len() + 1, levels.clone(), is_wild, fits)
    };
    let has = |level: &str| ends_with(level) || goes_on_with(level);
    match level {
        _ if ends_with("#") => true,
        None => false,
        Some("+" | "#") if is_wild => filters.iter().any(fits),
        Some("+" | "#") => has("+"),
        Some(level) => has(level) || has("+"),
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[test]
    fn a_search_finds_each_filter_that_a_scan_finds() {
        let levels = ["a", "a-", "ab", "", "$s", "+", "#"];
        let mut texts = levels.map(str::to_owned).to_vec();
        for at in 0..levels.len() * (1 + levels.len()) {
            texts.extend(levels.map(|level| format!("{}/{level}", texts[at])));
        }
        let all = FilterSet::new(texts.iter().flat_map(|text| text.parse()).collect()).0;
        for (asked, wanted) in all.iter().flat_map(|a| all.iter().map(move |b| (a, b))) {
            let levels = || asked.as_str().split('/');
            let finds = |is_wild| search(&all, 0, levels(), is_wild, &|one| one == wanted);
            assert!(!wanted.covers(asked) || finds(false), "{wanted} {asked}");
            assert!(!wanted.overlaps(asked) || finds(true), "{wanted} {asked}");
        }
    }

    #[test]
    fn a_topic_is_compared_with_few_of_many_filters() {
        let filter = |at| format!("gps/+/d{at}/position").parse().unwrap();
        let (set, compared) = (
            FilterSet::new((0..10_000).map(filter).collect()),
            Cell::new(0),
        );
        search(&set.0, 0, "gps/hel/d7/position".split('/'), false, &|_| {
            compared.set(compared.get() + 1);
            false
        });
        assert_eq!(compared.get(), 1);
    }
}
