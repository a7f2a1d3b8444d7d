//! Rules and report schedules as records of the meta group.
//!
//! Both send data out of the cluster. So a caller sees and changes only those whose regions are all
//! among its own. The id of those of a tenant begins with its name, and a tenant sees no others.

mod error;
mod wanted;

use std::sync::Arc;

pub use error::{RuleMistake, SavedSettingsError};
use meridian_auth::{ClusterAccounts, RecordOwner, Scope, VisibleRegions};
use meridian_cluster::table::{LimitOf, RoomLimit, TableRecord};
use meridian_node::node::Node;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
pub(crate) use wanted::{WantedSettings, fence_id};

/// A kind of settings that users save under an id.
pub trait SavedKind: Clone + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// Begins the keys of the facts.
    const PREFIX: &'static str;
    /// Its name in messages.
    const NOUN: &'static str;

    /// The regions whose data it sends; empty for all.
    fn regions(&self) -> &[String];

    fn set_regions(&mut self, regions: Vec<String>);

    /// The regions whose data it sends.
    fn visible_regions(&self) -> VisibleRegions {
        match self.regions() {
            [] => VisibleRegions::default(),
            names => VisibleRegions::only(names.iter().cloned()),
        }
    }
}

/// Settings with their id.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct SavedSettings<T> {
    pub(crate) id: String,
    /// Time of the first version, epoch milliseconds.
    pub(crate) created_ms: i64,
    /// Time of this version.
    pub(crate) saved_ms: i64,
    /// The user that has saved this version. Release 0.3 has not stored it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<String>,
    pub(crate) settings: T,
}

impl<T: SavedKind> TableRecord for SavedSettings<T> {
    const PREFIX: &'static str = T::PREFIX;
    const NOUN: &'static str = T::NOUN;
    const LIMITS: &'static [RoomLimit] = &[
        RoomLimit::refusing(LimitOf::Provider, 100),
        RoomLimit::refusing(LimitOf::EachTenant, 20),
        RoomLimit::refusing(LimitOf::AllTenants, 2000),
    ];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Regions {
            tenant: self.tenant(),
            regions: self.settings.visible_regions(),
        }
    }
}

impl<T: SavedKind> SavedSettings<T> {
    /// The whole id.
    pub fn id(&self) -> &str {
        &self.id
    }

    pub fn settings(&self) -> &T {
        &self.settings
    }

    /// The name of its tenant, which begins the id; `None` if it is the provider's.
    pub(crate) fn tenant(&self) -> Option<&str> {
        self.id.split_once(':').map(|(tenant, _)| tenant)
    }

    /// The settings with only the regions that their tenant has now. `None` if they may send
    /// nothing: the tenant is not active, or has none of the regions.
    pub(crate) fn in_force(mut self: Arc<Self>, accounts: &ClusterAccounts) -> Option<Arc<Self>> {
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
        if regions != self.settings.regions() {
            Arc::make_mut(&mut self).settings.set_regions(regions);
        }
        Some(self)
    }
}

/// The settings of one kind that `scope` covers, by id.
pub fn list<T: SavedKind>(node: &Node, scope: &Scope) -> Vec<Arc<SavedSettings<T>>> {
    node.table(scope).list()
}

/// The settings with this id, in which a tenant may leave out its name.
pub fn find<T: SavedKind>(
    node: &Node,
    scope: &Scope,
    id: &str,
) -> Result<Arc<SavedSettings<T>>, SavedSettingsError> {
    let id = scope.whole_id(id);
    let found = node.table(scope).get(&id);
    found.ok_or(SavedSettingsError::Unknown { noun: T::NOUN, id })
}

/// Removes the settings that [`find`] returns.
pub async fn remove<T: SavedKind>(
    node: &Node,
    scope: &Scope,
    id: &str,
) -> Result<(), SavedSettingsError> {
    let id = scope.whole_id(id);
    match node.table::<SavedSettings<T>>(scope).remove(&id).await? {
        Some(_) => Ok(()),
        None => Err(SavedSettingsError::Unknown { noun: T::NOUN, id }),
    }
}
