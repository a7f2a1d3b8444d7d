//! Rules and report schedules as facts of the meta group.

use meridian_auth::ClusterAccounts;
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

    /// The name of its tenant, which begins the id; `None` if it is the provider's.
    pub fn tenant(&self) -> Option<&str> {
        self.id.split_once(':').map(|(tenant, _)| tenant)
    }

    /// The settings with only the regions that their tenant has now. `None` if they may send
    /// nothing: the tenant is not active, or has none of the regions.
    pub fn in_force(mut self, accounts: &ClusterAccounts) -> Option<Self> {
        let Some(name) = self.tenant() else {
            return Some(self);
        };
        let tenant = accounts.tenant(name).filter(|tenant| tenant.is_active())?;
        let mut regions = self.settings.regions().to_vec();
        regions.retain(|region| tenant.has_region(region));
        // An empty list would stand for all regions.
        if regions.is_empty() {
            return None;
        }
        self.settings.set_regions(regions);
        Some(self)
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
