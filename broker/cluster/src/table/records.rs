//! Reads the records of one state of the meta group.

use std::sync::Arc;

use meridian_auth::{RecordOwner, Scope};
use meridian_shard::MetaState;
use meridian_shard::facts::{ClusterFacts, FactValue};

use super::record::{TableRecord, key_of};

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

    /// The records for whose ids `is_meant` holds. The others are not parsed.
    pub(super) fn with_ids<R: TableRecord>(
        self,
        is_meant: &dyn Fn(&str) -> bool,
    ) -> Vec<(String, Arc<R>)> {
        let values = self.values::<R>("").filter(|(id, _)| is_meant(id));
        values
            .filter_map(|(id, value)| Some((id.to_owned(), self.covered(value)?)))
            .collect()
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
