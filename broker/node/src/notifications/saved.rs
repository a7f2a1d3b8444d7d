//! Rules and report schedules as facts of the meta group.

use meridian_shard::{MetaState, facts, log};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// A kind of settings that users save under an id.
pub trait SavedKind: Serialize + DeserializeOwned {
    /// Begins the keys of the facts.
    const PREFIX: &'static str;
    /// Its name in messages.
    const NOUN: &'static str;

    /// The regions whose data it sends; empty for all.
    fn regions(&self) -> &[String];

    fn set_regions(&mut self, regions: Vec<String>);
}

/// Settings with their id.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SavedSettings<T> {
    pub id: String,
    /// Time of the first version, epoch milliseconds.
    pub created_ms: i64,
    /// Time of this version.
    pub saved_ms: i64,
    pub settings: T,
}

impl<T: SavedKind> SavedSettings<T> {
    /// All of this kind, by id.
    pub fn all(meta: &MetaState) -> Vec<Self> {
        meta.facts().json_below(T::PREFIX)
    }

    pub fn get(meta: &MetaState, id: &str) -> Option<Self> {
        meta.facts().json(&format!("{}{id}", T::PREFIX))
    }

    /// The entry that stores it.
    pub fn put(&self) -> log::MetaEntry {
        facts::put_json(&format!("{}{}", T::PREFIX, self.id), self)
    }

    /// The entry that deletes it.
    pub fn delete(&self) -> log::MetaEntry {
        facts::delete(&format!("{}{}", T::PREFIX, self.id))
    }
}
