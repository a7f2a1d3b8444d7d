//! Confines the clients of a tenant to its topics, also if the rules allow more.
//!
//! `user ─► **tenant** ─► rights`. This crate does not know which topics a tenant has: it asks a
//! [`TenantScope`].

use std::fmt::Debug;
use std::sync::Arc;

use meridian_mqtt::topic::{TopicFilter, TopicName};

use super::RuleClient;

/// The names and the topics of one tenant.
pub trait TenantScope: Debug + Send + Sync {
    /// The name of the tenant.
    fn name(&self) -> &str;
    /// The values of the placeholders for one of its clients: the names without the tenant's part.
    fn placeholders<'a>(&'a self, client: RuleClient<'a>) -> RuleClient<'a>;
    /// Whether `topic` is one of its topics.
    fn has_topic(&self, topic: &TopicName) -> bool;
    /// Whether all topics that `filter` matches are its own.
    fn has_filter(&self, filter: &TopicFilter) -> bool;
    /// The topic below which it has the messages that belong to no region.
    fn own_root(&self) -> String;
}

/// Finds the tenants of users.
pub trait TenantDirectory: Debug + Send + Sync {
    /// The tenant of a proved user; `None` for the provider's users.
    fn of_user(&self, user: &str) -> Option<Arc<dyn TenantScope>>;
}

/// A client with the names by which rules can address it.
#[derive(Debug, Clone, Copy)]
pub(super) struct NamedClient<'a> {
    /// The names that the broker knows it by.
    pub(super) whole: RuleClient<'a>,
    /// The names without the part of its tenant, for placeholders.
    pub(super) short: RuleClient<'a>,
    pub(super) tenant: Option<&'a str>,
}

impl<'a> NamedClient<'a> {
    pub(super) fn new(client: RuleClient<'a>, tenant: Option<&'a Arc<dyn TenantScope>>) -> Self {
        NamedClient {
            whole: client,
            short: tenant.map_or(client, |tenant| tenant.placeholders(client)),
            tenant: tenant.map(|tenant| tenant.name()),
        }
    }

    /// Whether the rules of `owner` apply to it. Those of the provider (`None`) apply to all.
    pub(super) fn follows(self, owner: Option<&str>) -> bool {
        owner.is_none() || owner == self.tenant
    }

    /// The names of its user in a rule of `owner`. A tenant chooses the short names freely, so they
    /// count only in its own rules.
    pub(super) fn users(self, owner: Option<&str>) -> impl Iterator<Item = &'a str> + use<'a> {
        let short = self.short.user.filter(|_| owner.is_some());
        self.whole.user.into_iter().chain(short)
    }

    /// Its client id, whole and as the client has sent it.
    pub(super) fn ids(self) -> impl Iterator<Item = &'a str> + use<'a> {
        let short = self.tenant.map(|_| self.short.id);
        std::iter::once(self.whole.id).chain(short)
    }
}
