//! The names that the client of a tenant sends, as the cluster knows them: with `NAME:` before
//! them. Names from the time before a user moved into its tenant stay as they are.

use meridian_auth::{ClusterAccounts, Tenant};
use meridian_mqtt::text::Text;
use meridian_mqtt::topic::TopicFilter;

use crate::areas::SubscribedArea;
use crate::router::text;
use crate::tracking::Tracking;

/// The client id of the session of `user`, a user of `tenant`, whose client has sent `asked`.
/// `owner_of` returns the user of the session with a client id, if there is a session. Returns
/// `None` if the id becomes too long.
pub fn session_id(
    accounts: &ClusterAccounts,
    (tenant, user): (&Tenant, &str),
    asked: &Text,
    owner_of: impl Fn(&str) -> Option<String>,
) -> Option<Text> {
    let whole = tenant.own_id(asked);
    let is_plain = accounts.tenant_of_id(asked).is_none();
    // The other users of the tenant find the id taken, as they did before the move.
    let is_of_tenant = |owner: &str| {
        let of_owner = accounts.tenant_of_user(owner);
        of_owner.is_some_and(|other| other.name == tenant.name) && owner_of(&whole).is_none()
    };
    let has_moved = |owner: String| owner == user || is_of_tenant(&owner);
    match is_plain && owner_of(asked).is_some_and(has_moved) {
        true => Some(asked.clone()),
        false => text(&whole),
    }
}

/// Puts a shared subscription into a group of `tenant`, so that its client cannot take the messages
/// of the provider's group with the same name. Returns `None` if the filter becomes too long.
#[must_use]
pub fn group_of_tenant(tenant: &Tenant, filter: &TopicFilter) -> Option<TopicFilter> {
    let Some(group) = filter.share() else {
        return Some(filter.clone());
    };
    let (group, pattern) = (tenant.own_id(group), filter.pattern());
    format!("$share/{group}/{pattern}").parse().ok()
}

/// Gives a fence in a subscription of `tenant` its whole id. As in the API, an id without a prefix
/// means the fence that has exactly this id, if that applies to a region of the tenant.
pub fn own_fence(
    accounts: &ClusterAccounts,
    tracking: &Tracking,
    tenant: &Tenant,
    place: &mut SubscribedArea,
) {
    let SubscribedArea::Fence(id) = place else {
        return;
    };
    let whole = tenant.own_id(id);
    let is_of_provider = accounts.tenant_of_id(id).is_none();
    let all_own = tenant.own_id("*");
    let is_own = |region: &String| tenant.has_region(region) || *region == all_own;
    let applies = |regions: &[String]| regions.is_empty() || regions.iter().any(is_own);
    let meta = tracking.meta.lock();
    let plain = meta.fences().get(id).filter(|_| is_of_provider);
    let is_visible = plain.is_some_and(|(_, fence)| applies(fence.regions()));
    if !is_visible {
        *id = whole.into();
    }
}

/// The region of a device of `tenant` whose app names none. `configured` is the one that the
/// configuration gives. It counts if the tenant has it, and otherwise the tenant's only region.
#[must_use]
pub fn region_of_app<'a>(tenant: &'a Tenant, configured: &'a str) -> &'a str {
    let regions = &tenant.regions;
    let listed = regions.get(configured);
    let listed = listed.or_else(|| regions.get(&tenant.own_id(configured)));
    // With `geo.device_scope = "region"`, a tenant has the region of its own name unasked.
    let is_given = |region: &&String| regions.len() == 1 || region.as_str() != &*tenant.name;
    let mut given = regions.iter().filter(is_given);
    let only = given.next().filter(|_| given.next().is_none());
    listed.or(only).map_or(configured, String::as_str)
}
