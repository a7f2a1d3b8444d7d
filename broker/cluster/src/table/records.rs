//! Reads the records of one state of the meta group.

use std::sync::Arc;

use meridian_auth::{RecordOwner, Scope};
use meridian_shard::MetaState;
use meridian_shard::facts::{ClusterFacts, FactValue};

use super::record::{TableRecord, key_of};

/// The ids that one page of a search visits.
const PAGE_IDS: usize = 256;

/// The records of all kinds that a scope covers. A record is parsed once, at its first read. One
/// that this release cannot parse counts as missing.
#[derive(Clone, Copy)]
pub struct Records<'a> {
    facts: &'a ClusterFacts,
    scope: &'a Scope,
}

impl<'a> Records<'a> {
    #[must_use]
    pub fn new(meta: &'a MetaState, scope: &'a Scope) -> Self {
        Records {
            facts: meta.facts(),
            scope,
        }
    }

    #[must_use]
    pub fn get<R: TableRecord>(self, id: &str) -> Option<Arc<R>> {
        self.covered(self.facts.value(&key_of::<R>(id))?)
    }

    /// Whether the id has a record. For the cluster's own work it parses nothing, and so also
    /// finds a record that this release cannot read.
    #[must_use]
    pub fn contains<R: TableRecord>(self, id: &str) -> bool {
        match self.scope.covers(&RecordOwner::Cluster) {
            true => self.facts.value(&key_of::<R>(id)).is_some(),
            false => self.get::<R>(id).is_some(),
        }
    }

    /// All records of a kind, by id.
    #[must_use]
    pub fn list<R: TableRecord>(self) -> Vec<Arc<R>> {
        self.below("").map(|(_, record)| record).collect()
    }

    /// The records whose ids begin with `beginning`, with their ids and in that order.
    pub fn below<R: TableRecord>(
        self,
        beginning: &str,
    ) -> impl Iterator<Item = (&'a str, Arc<R>)> + use<'a, R> {
        self.values::<R>(beginning)
            .filter_map(move |(id, value)| Some((id, self.covered(value)?)))
    }

    /// Visits a page of ids from `first_id` on, and adds the records for whose ids `is_meant` holds
    /// to `found`. The others are not parsed. Returns the first id of the next page.
    pub(super) fn search_page<R: TableRecord>(
        self,
        first_id: &str,
        is_meant: &dyn Fn(&str) -> bool,
        found: &mut Vec<(String, Arc<R>)>,
    ) -> Option<String> {
        let facts = self.facts.values_from(&key_of::<R>(first_id));
        let values = facts.map_while(|(key, value)| Some((key.strip_prefix(R::PREFIX)?, value)));
        for (visited, (id, value)) in values.enumerate() {
            if visited == PAGE_IDS {
                return Some(id.to_owned());
            }
            if is_meant(id)
                && let Some(record) = self.covered::<R>(value)
            {
                found.push((id.to_owned(), record));
            }
        }
        None
    }

    fn values<R: TableRecord>(
        self,
        beginning: &str,
    ) -> impl Iterator<Item = (&'a str, &'a FactValue)> + use<'a, R> {
        let values = self.facts.values_below(key_of::<R>(beginning));
        values.map(|(key, value)| (&key[R::PREFIX.len()..], value))
    }

    fn covered<R: TableRecord>(self, value: &FactValue) -> Option<Arc<R>> {
        value
            .parsed::<R>()
            .filter(|record| self.scope.covers(&record.owner()))
    }
}

#[cfg(test)]
mod tests {
    use meridian_shard::{MemoryStore, facts};
    use serde::{Deserialize, Serialize};

    use super::super::record::{RoomLimit, put_entry};
    use super::*;

    #[derive(Serialize, Deserialize)]
    struct NumberRecord(usize);

    impl TableRecord for NumberRecord {
        const PREFIX: &'static str = facts::COMMAND;
        const NOUN: &'static str = "number";
        const LIMITS: &'static [RoomLimit] = &[];

        fn owner(&self) -> RecordOwner<'_> {
            RecordOwner::Cluster
        }
    }

    #[test]
    fn the_pages_of_a_search_have_each_meant_record_once_and_none_of_another_kind() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        for number in 0..=2 * PAGE_IDS {
            let entry = put_entry(&format!("{number:04}"), &NumberRecord(number));
            meta.apply(&entry, &mut store);
        }
        meta.apply(&facts::put_json(facts::SCRUB_PLAN, &7), &mut store);
        let records = Records::new(&meta, Scope::cluster());
        let (mut found, mut next, mut pages) = (Vec::new(), Some(String::new()), 0);
        while let Some(first_id) = next {
            next = records.search_page::<NumberRecord>(&first_id, &|id| id != "0000", &mut found);
            pages += 1;
        }
        assert_eq!(pages, 3);
        let numbers = found.iter().map(|(_, record)| record.0);
        assert!(numbers.eq(1..=2 * PAGE_IDS));
    }
}
