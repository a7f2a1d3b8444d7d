//! Chooses the shard of a new session by the region that its CONNECT brings.
//!
//! `CONNECT ─► **session region** ─► homes`. The choice grants no rights, and does not limit the
//! topics of the client.

use std::collections::BTreeSet;

use meridian_auth::Tenant;

use super::Broker;
use crate::agreed::LogVersion;
use crate::delivery::has_light_nodes;
use crate::shards::{CommandRefusal, SessionPlace};

impl Broker {
    /// The place of the session of a client that connects as `user`, or of the one that it begins.
    ///
    /// # Errors
    /// [`CommandRefusal`] of its default shard, or of the home of its last session.
    pub async fn place_session(
        &self,
        client_id: &str,
        user: Option<&str>,
    ) -> Result<SessionPlace, CommandRefusal> {
        let is_wanted = self.shards.map().sessions_by_region;
        let by_region = is_wanted && self.tracking.log_format.may_write(LogVersion::V7).await;
        let brought = by_region
            .then(|| self.region_of_client(client_id, user))
            .flatten();
        // The pattern comes first, because nodes without the key follow it, too.
        let region = self
            .shards
            .map()
            .client_region(client_id)
            .or(brought.as_deref());
        // Light nodes of release 0.3 look for sessions only in the default shards.
        let region = region
            .filter(|_| by_region || !is_wanted || !has_light_nodes(&self.tracking.meta.lock()));
        let wanted = self.shards.map().of_client_in(region, client_id);
        self.shards.prepare_home(client_id, wanted, by_region).await
    }

    /// The only region of the user or of its tenant, or else the one in `geo.regions`.
    fn region_of_client(&self, client_id: &str, user: Option<&str>) -> Option<String> {
        let grant = user.and_then(|user| self.auth.api_user(user)?.1);
        let listed = |id| self.tracking.geo.regions.listed(id);
        let Some(tenant) = user.and_then(|user| self.auth.cluster().tenant_of_user(user)) else {
            let of_user = grant.and_then(|grant| only_one(grant.regions.names()?));
            return of_user.or_else(|| listed(client_id).map(str::to_owned));
        };
        let of_user = grant.and_then(|grant| only_one(tenant.confine(&grant).regions.names()?));
        of_user.or_else(|| only_region_of(&tenant)).or_else(|| {
            let region = listed(tenant.short_id(client_id))?;
            let names = [region.to_owned(), tenant.own_id(region)];
            names.into_iter().find(|name| tenant.has_region(name))
        })
    }
}

/// With `geo.device_scope = "region"`, the name of a tenant is a further region that it was not
/// given.
fn only_region_of(tenant: &Tenant) -> Option<String> {
    let mut given = (tenant.regions.iter()).filter(|region| region.as_str() != &*tenant.name);
    match (given.next(), given.next()) {
        (Some(only), None) => Some(only.clone()),
        _ => only_one(&tenant.regions),
    }
}

fn only_one(regions: &BTreeSet<String>) -> Option<String> {
    regions.first().filter(|_| regions.len() == 1).cloned()
}
