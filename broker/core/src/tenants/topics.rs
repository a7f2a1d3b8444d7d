//! The topics of a tenant: `ROOT/REGION/…` and inputs with its regions, and `tenants/NAME/…`.
//!
//! No topic has two owners: its first two levels decide if they can, and otherwise its input.

use std::fmt;
use std::sync::Arc;

use meridian_access::{RuleClient, TenantDirectory, TenantScope};
use meridian_auth::{ClusterAccounts, Tenant};
use meridian_mqtt::topic::{TopicFilter, TopicName};

use crate::tracking::Tracking;

/// First level of the topics whose second level is a tenant.
pub const TENANTS_ROOT: &str = "tenants";
/// First level of the broker's reports. It has regions also if `sharding.roots` lacks it.
const REPORTS_ROOT: &str = "geo";

/// The level of a topic that names its owner.
#[derive(Clone, Copy)]
enum OwnerLevel<'a> {
    Tenant(&'a str),
    Region(&'a str),
}

impl<'a> OwnerLevel<'a> {
    /// Reads the second of `levels`, if the first one says that it names the owner.
    fn below_root(tracking: &Tracking, mut levels: impl Iterator<Item = &'a str>) -> Option<Self> {
        let (root, name) = (levels.next()?, levels.next().unwrap_or_default());
        if root == TENANTS_ROOT {
            return Some(OwnerLevel::Tenant(name));
        }
        let has_regions = root == REPORTS_ROOT || tracking.shards.map().is_root(root);
        has_regions.then_some(OwnerLevel::Region(name))
    }

    fn names(self, tenant: &Tenant) -> bool {
        match self {
            OwnerLevel::Tenant(name) => *tenant.name == *name,
            OwnerLevel::Region(region) => tenant.has_region(region),
        }
    }
}

/// The tenant whose topic this is.
pub(super) fn owner_of(
    accounts: &ClusterAccounts,
    tracking: &Tracking,
    topic: &TopicName,
) -> Option<Arc<Tenant>> {
    let of_input = || tracking.geo.region_of_input(topic).map(OwnerLevel::Region);
    match OwnerLevel::below_root(tracking, topic.levels()).or_else(of_input)? {
        OwnerLevel::Tenant(name) => accounts.tenant(name),
        OwnerLevel::Region(region) => accounts.tenant_of_region(region),
    }
}

/// Whether `topic` is one of `tenant`.
#[must_use]
pub fn has_topic(tracking: &Tracking, tenant: &Tenant, topic: &TopicName) -> bool {
    let below_root = OwnerLevel::below_root(tracking, topic.levels());
    // An input may have its region at another level than a root has.
    let of_input = tracking.geo.region_of_input(topic);
    let owners = [below_root, of_input.map(OwnerLevel::Region)];
    let mut owners = owners.into_iter().flatten().peekable();
    !topic.as_str().starts_with('$')
        && owners.peek().is_some()
        && owners.all(|owner| owner.names(tenant))
}

/// Tells the access rules the tenants of users.
pub struct TenantTopicsByUser {
    pub accounts: Arc<ClusterAccounts>,
    pub tracking: Arc<Tracking>,
}

impl fmt::Debug for TenantTopicsByUser {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("TenantTopicsByUser")
    }
}

impl TenantDirectory for TenantTopicsByUser {
    fn of_user(&self, user: &str) -> Option<Arc<dyn TenantScope>> {
        Some(Arc::new(TenantTopics {
            tenant: self.accounts.tenant_of_user(user)?,
            tracking: Arc::clone(&self.tracking),
        }))
    }
}

struct TenantTopics {
    tenant: Arc<Tenant>,
    /// The inputs can change while a client is connected, so they are not copied.
    tracking: Arc<Tracking>,
}

impl fmt::Debug for TenantTopics {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "the topics of {}", self.tenant.name)
    }
}

impl TenantScope for TenantTopics {
    fn name(&self) -> &str {
        &self.tenant.name
    }

    fn placeholders<'a>(&'a self, client: RuleClient<'a>) -> RuleClient<'a> {
        let tenant = &self.tenant;
        let id = tenant.short_id(client.id);
        let map = self.tracking.shards.map();
        // In the id `acme:van` of a device that has moved over, `acme` is the region.
        let of_whole_id = || {
            map.client_region(client.id)
                .filter(|one| tenant.has_region(one))
        };
        let region = map.client_region(id).or_else(of_whole_id);
        let whole = region.and_then(|region| tenant.regions.get(&tenant.own_id(region)));
        let is_own = region.is_some_and(|region| tenant.has_region(region));
        RuleClient {
            id,
            user: client.user.map(|user| tenant.short_user(user)),
            region: whole.filter(|_| !is_own).map(String::as_str).or(region),
            own: client.own,
        }
    }

    fn has_topic(&self, topic: &TopicName) -> bool {
        has_topic(&self.tracking, &self.tenant, topic)
    }

    fn has_filter(&self, filter: &TopicFilter) -> bool {
        // A wildcard there also matches the roots.
        if filter.pattern().starts_with(['$', '+', '#']) {
            return false;
        }
        let is_own = |region: &str| self.tenant.has_region(region);
        match OwnerLevel::below_root(&self.tracking, filter.levels()) {
            Some(owner) => owner.names(&self.tenant),
            None => self.tracking.geo.has_only_inputs_of(filter, is_own),
        }
    }

    fn own_root(&self) -> String {
        format!("{TENANTS_ROOT}/{}", self.tenant.name)
    }
}
