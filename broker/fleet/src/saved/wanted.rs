//! Gives the settings of a request their owner and their regions, and saves them.

use std::sync::Arc;

use meridian_auth::{Scope, Tenant, VisibleRegions};
use meridian_base::clock::wall_ms;
use meridian_node::node::Node;
use meridian_queries::fences::VisibleFences;

use super::error::{RuleMistake, SavedSettingsError};
use super::{SavedKind, SavedSettings};

const ID_BYTES_MAX: usize = 64;

/// The settings of a request, before they are saved.
pub(crate) struct WantedSettings<T> {
    /// With the name of the tenant.
    id: String,
    /// The owner. The provider may save settings for a tenant, too.
    pub(crate) tenant: Option<Arc<Tenant>>,
    pub(crate) settings: T,
}

impl<T: SavedKind> WantedSettings<T> {
    /// Settings without regions get those that the caller and their owner share.
    pub(crate) fn new(
        node: &Node,
        scope: &Scope,
        id: &str,
        mut settings: T,
    ) -> Result<Self, SavedSettingsError> {
        let id = scope.whole_id(id);
        let tenant = node.broker.auth.cluster().tenant_of_id(&id);
        let shared = Scope::of_owner(tenant.clone(), scope.regions());
        if let Some(names) = shared.regions().names() {
            if settings.regions().is_empty() {
                settings.set_regions(names.iter().cloned().collect());
            }
            let regions = settings.regions();
            // An empty list would stand for all regions.
            if regions.is_empty() || !regions.iter().all(|region| names.contains(region)) {
                return Err(SavedSettingsError::ForeignRegions);
            }
        }
        let short_id = tenant.as_ref().map_or(&*id, |tenant| tenant.short_id(&id));
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
        if !(1..=ID_BYTES_MAX).contains(&short_id.len()) || !short_id.chars().all(is_plain) {
            let detail = format!("must be at most {ID_BYTES_MAX} letters, digits, - and _");
            return Err(RuleMistake::new("id", detail).into());
        }
        Ok(WantedSettings {
            id,
            tenant,
            settings,
        })
    }

    /// Saves checked settings in place of earlier ones with this id.
    pub(crate) async fn save(
        self,
        node: &Node,
        scope: &Scope,
    ) -> Result<Arc<SavedSettings<T>>, SavedSettingsError> {
        let saved_ms = wall_ms();
        let make = |earlier: Option<&SavedSettings<T>>| SavedSettings {
            id: self.id.clone(),
            created_ms: earlier.map_or(saved_ms, |earlier| earlier.created_ms),
            saved_ms,
            by: scope.author(),
            settings: self.settings.clone(),
        };
        Ok(node.table(scope).put(&self.id, make).await?)
    }
}

/// The whole id of a fence in the settings of a tenant. The fence need not exist yet.
pub(crate) fn fence_id(node: &Node, tenant: &Tenant, id: &str) -> String {
    let regions = VisibleRegions::only(tenant.regions.iter().cloned());
    match VisibleFences::read(node, &Scope::of_owner(None, &regions)).get(id) {
        Some(_) => id.to_owned(),
        None => tenant.own_id(id),
    }
}
