//! Reads and changes rules and report schedules for a caller.
//!
//! Both send data out of the cluster. So a caller sees and changes only those whose regions are all
//! among its own. The id of those of a tenant begins with its name, and a tenant sees no others.

use std::sync::Arc;

use axum::body::Body;
use axum::http::StatusCode;
use meridian_auth::{Tenant, VisibleRegions};
use meridian_base::clock::wall_ms;
use meridian_fleet::notifications::RuleMistake;
use meridian_fleet::saved::{SavedKind, SavedSettings};
use meridian_gateways::http::{HttpProblem, read_body};
use meridian_shard::log;

use crate::access::caller::Caller;
use crate::http::request;
use crate::{Api, fences};

/// Number of rules, and number of schedules: of the provider, of each tenant, and of all tenants.
const SAVED_MAX: usize = 100;
const OF_TENANT_MAX: usize = 20;
const OF_ALL_TENANTS_MAX: usize = 2000;
const BODY_BYTES_MAX: usize = 16 << 10;
const ID_BYTES_MAX: usize = 64;

fn has_regions(seen: &VisibleRegions, settings: &impl SavedKind) -> bool {
    match settings.regions() {
        [] => seen.names().is_none(),
        regions => regions.iter().all(|region| seen.has(region)),
    }
}

fn is_seen<T: SavedKind>(saved: &SavedSettings<T>, caller: &Caller) -> bool {
    let tenant = caller.tenant.as_ref();
    tenant.is_none_or(|tenant| tenant.owns_id(&saved.id))
        && has_regions(caller.regions(), &saved.settings)
}

fn whole_id(caller: &Caller, id: &str) -> String {
    let tenant = caller.tenant.as_ref();
    tenant.map_or_else(|| id.to_owned(), |tenant| tenant.own_id(id))
}

pub(crate) fn all<T: SavedKind>(api: &Api, caller: &Caller) -> Vec<SavedSettings<T>> {
    let mut all = SavedSettings::<T>::all(&api.node.cluster.meta.lock());
    all.retain(|saved| is_seen(saved, caller));
    all
}

pub(crate) fn find<T: SavedKind>(
    api: &Api,
    caller: &Caller,
    id: &str,
) -> Result<SavedSettings<T>, HttpProblem> {
    let id = whole_id(caller, id);
    let found = SavedSettings::<T>::get(&api.node.cluster.meta.lock(), &id);
    let found = found.filter(|saved| is_seen(saved, caller));
    found.ok_or_else(|| HttpProblem::not_found(format!("there is no {} {id}", T::NOUN)))
}

/// The settings of a request, before they are saved.
pub(crate) struct WantedSettings<T> {
    /// With the name of the tenant.
    id: String,
    /// The owner. The provider may save settings for a tenant, too.
    pub(crate) tenant: Option<Arc<Tenant>>,
    pub(crate) settings: T,
}

/// Reads a request. Without regions, the settings get those that the caller and their owner share.
pub(crate) async fn read<T: SavedKind>(
    api: &Api,
    caller: &Caller,
    id: &str,
    body: Body,
) -> Result<WantedSettings<T>, HttpProblem> {
    let mut settings: T = request::object(&read_body(body, BODY_BYTES_MAX).await?)?;
    let id = whole_id(caller, id);
    let tenant = api.node.broker.auth.cluster().tenant_of_id(&id);
    let (short_id, seen) = match &tenant {
        Some(tenant) => (tenant.short_id(&id), tenant.confine(&caller.grant).regions),
        None => (id.as_str(), caller.regions().clone()),
    };
    if settings.regions().is_empty() {
        settings.set_regions(seen.names().into_iter().flatten().cloned().collect());
    }
    if !has_regions(&seen, &settings) {
        let problem = HttpProblem::forbidden("may have only regions that you see");
        return Err(problem.at("/regions"));
    }
    let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-' || c == '_';
    if !(1..=ID_BYTES_MAX).contains(&short_id.len()) || !short_id.chars().all(is_plain) {
        let detail = format!("must be at most {ID_BYTES_MAX} letters, digits, - and _");
        return Err(HttpProblem::invalid("id", detail));
    }
    Ok(WantedSettings {
        id,
        tenant,
        settings,
    })
}

/// The whole id of a fence in the settings of a tenant. The fence need not exist yet.
pub(crate) fn fence_id(api: &Api, tenant: &Tenant, id: &str) -> String {
    let regions = VisibleRegions::only(tenant.regions.iter().cloned());
    match fences::check_parameter(api, &regions, id) {
        Ok(()) => id.to_owned(),
        Err(_) => tenant.own_id(id),
    }
}

pub(crate) fn invalid(mistake: RuleMistake) -> HttpProblem {
    HttpProblem::invalid(mistake.field, mistake.detail)
}

/// Saves checked settings in place of earlier ones with this id.
pub(crate) async fn put<T: SavedKind>(
    api: &Api,
    caller: &Caller,
    wanted: WantedSettings<T>,
) -> Result<SavedSettings<T>, HttpProblem> {
    let known = SavedSettings::<T>::all(&api.node.cluster.meta.lock());
    let saved_ms = wall_ms();
    let created_ms = match known.iter().find(|known| known.id == wanted.id) {
        Some(earlier) if is_seen(earlier, caller) => earlier.created_ms,
        Some(_) => {
            let detail = format!("a {} of other regions has this id: choose another", T::NOUN);
            return Err(HttpProblem::conflict(detail));
        }
        None => check_room(&known, wanted.tenant.as_deref()).map(|()| saved_ms)?,
    };
    let saved = SavedSettings {
        id: wanted.id,
        created_ms,
        saved_ms,
        settings: wanted.settings,
    };
    let entry = saved.put();
    change(api, entry).await.map(|()| saved)
}

/// Refuses one more of `tenant`, or else of the provider, at a limit.
fn check_room<T: SavedKind>(
    known: &[SavedSettings<T>],
    tenant: Option<&Tenant>,
) -> Result<(), HttpProblem> {
    let count = |owner: Option<&str>| known.iter().filter(|one| one.tenant() == owner).count();
    let max = tenant.map_or(SAVED_MAX, |_| OF_TENANT_MAX);
    let detail = if count(tenant.map(|tenant| &*tenant.name)) >= max {
        format!("the limit is {max}: remove another {} first", T::NOUN)
    } else if tenant.is_some() && known.len() - count(None) >= OF_ALL_TENANTS_MAX {
        format!(
            "the cluster has no room for another {}: ask its operator",
            T::NOUN
        )
    } else {
        return Ok(());
    };
    Err(HttpProblem::conflict(detail))
}

pub(crate) async fn remove<T: SavedKind>(
    api: &Api,
    caller: &Caller,
    id: &str,
) -> Result<StatusCode, HttpProblem> {
    let entry = find::<T>(api, caller, id)?.delete();
    change(api, entry).await.map(|()| StatusCode::NO_CONTENT)
}

/// Changes a fact, and waits until this node has the change.
async fn change(api: &Api, fact: log::MetaEntry) -> Result<(), HttpProblem> {
    let changed = api.node.cluster.meta.change_fact(fact).await;
    changed.map_err(|error| {
        HttpProblem::unavailable(format!(
            "the cluster could not save it ({error}): try again"
        ))
    })
}
