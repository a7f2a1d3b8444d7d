//! Topics that a client may publish to and subscribe to.
//!
//! `CONNECT ─► **rights** ─► publish, subscribe, will, delivery`. The rules are in a file, in the
//! cluster, or come with a credential, and count as one list. The rights of a client follow from
//! its client id, its user and its region. They are computed once for each connection, and again
//! after each change of the rules. Without any rules, all topics are open except the broker's own.
//! The client of a tenant never has more than the topics of its tenant.
//!
//! This crate knows no sockets and no sessions: `broker` identifies the client.
#![forbid(unsafe_code)]

mod client_ids;
mod client_limits;
mod cluster;
mod cluster_rule;
mod explain;
mod file;
mod filter_set;
mod index;
mod names;
mod placeholder;
mod responses;
mod rights;
mod rule_group;
mod sharing;
mod tenants;

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

pub use client_limits::{ClientLimitError, RuleLoad};
pub use cluster::{ChangedTenants, ClusterRules, RuleChanges};
pub use cluster_rule::ClusterRule;
pub use explain::RequestedTopic;
pub use file::{AccessRules, AclError, OwnRules, RuleEffect, RuleText, read_rules};
use meridian_mqtt::topic::TopicName;
use parking_lot::RwLock;
pub use responses::ResponseTopics;
pub use rights::Rights;
use sharing::SharedFilters;
use tenants::NamedClient;
pub use tenants::{TenantDirectory, TenantScope};

/// Data of a client that the rules use.
#[derive(Debug, Clone, Copy)]
pub struct RuleClient<'a> {
    /// Its client id.
    pub id: &'a str,
    /// User that the credential proved. An unverified user name does not count.
    pub user: Option<&'a str>,
    /// The region that its client id names.
    pub region: Option<&'a str>,
    /// Rules that came with the credential, if any.
    pub own: Option<&'a OwnRules>,
}

/// The rules in force on this node.
#[derive(Debug)]
pub struct Access {
    /// `None` without a file.
    rules: RwLock<Option<Arc<AccessRules>>>,
    cluster: Arc<ClusterRules>,
    shared: SharedFilters,
    /// Increases with each change.
    generation: AtomicU64,
    /// Rights of all clients if there is no file.
    open: Arc<Rights>,
    /// Topics below which clients may have responses sent.
    response_topics: ResponseTopics,
    tenants: OnceLock<Box<dyn TenantDirectory>>,
}

impl Access {
    /// Creates the access control. `rules` are those of the file, if there is one. `publish_geo`
    /// opens `geo/` to all clients if there is none.
    #[must_use]
    pub fn new(rules: Option<Arc<AccessRules>>, publish_geo: bool) -> Self {
        Access {
            rules: RwLock::new(rules),
            cluster: Arc::default(),
            shared: SharedFilters::default(),
            generation: AtomicU64::new(0),
            open: Arc::new(Rights::open(publish_geo)),
            response_topics: ResponseTopics::default(),
            tenants: OnceLock::new(),
        }
    }

    /// Sets where the tenants of users are looked up, unless that is set. Call it before the first
    /// rights are computed.
    pub fn find_tenants_in(&self, directory: Box<dyn TenantDirectory>) {
        self.tenants.get_or_init(|| directory);
    }

    fn tenant_of(&self, client: RuleClient<'_>) -> Option<Arc<dyn TenantScope>> {
        self.tenants.get()?.of_user(client.user?)
    }

    /// Sets the topics for responses. Without any, clients are told none.
    #[must_use]
    pub fn with_response_topics(self, topics: ResponseTopics) -> Self {
        Access {
            response_topics: topics,
            ..self
        }
    }

    /// Returns the topic below which `client`, with these `rights`, may have responses sent.
    #[must_use]
    pub fn response_topic(&self, client: RuleClient<'_>, rights: &Rights) -> Option<TopicName> {
        self.response_topics.of(client, rights)
    }

    /// The rules of the cluster. After a change of them, call [`Access::changed`].
    #[must_use]
    pub fn cluster(&self) -> &Arc<ClusterRules> {
        &self.cluster
    }

    /// Replaces the rules of the file. Connections compare [`Access::generation`].
    pub fn replace(&self, rules: AccessRules) {
        *self.rules.write() = Some(Arc::new(rules));
        self.changed();
    }

    /// Makes all connections compute their rights again.
    pub fn changed(&self) {
        self.generation.fetch_add(1, Ordering::Release);
    }

    /// Reads the file again. If that fails, the rules stay unchanged.
    ///
    /// # Errors
    /// [`AclError`].
    pub fn reload(&self, path: &Path) -> Result<(), AclError> {
        self.replace(AccessRules::load(path)?);
        Ok(())
    }

    /// Number of the current rules. Rights that were computed under another number must be computed
    /// again.
    #[must_use]
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Whether the file has any rule. A file without one allows nothing, and may be a mistake.
    #[must_use]
    pub fn has_rules(&self) -> bool {
        let rules = self.rules.read();
        rules.as_ref().is_some_and(|rules| !rules.is_empty())
    }

    /// Whether `client` may connect with its client id.
    #[must_use]
    pub fn may_connect(&self, client: RuleClient<'_>) -> bool {
        let file = self.rules.read().clone();
        let bindings = file.as_deref().map(AccessRules::bindings);
        let tenant = self.tenant_of(client);
        let client = NamedClient::new(client, tenant.as_ref());
        let cluster = self.cluster.indexed.read();
        cluster.may_connect(bindings.unwrap_or_default(), client)
    }

    /// Returns the rights of `client`, and their generation.
    #[must_use]
    pub fn rights(&self, client: RuleClient<'_>) -> (Arc<Rights>, u64) {
        // The generation is read first: if the rules change in between, the rights are computed
        // once too often, and never once too seldom.
        let generation = self.generation();
        let rules = self.rules.read().clone();
        let own = client.own.map(OwnRules::rules);
        let tenant = self.tenant_of(client);
        let client = NamedClient::new(client, tenant.as_ref());
        let cluster = self.cluster.indexed.read();
        if rules.is_none() && own.is_none() && !cluster.is_enforced_for(client.tenant) {
            let rights = match tenant {
                Some(tenant) => Arc::new(self.open.open_inside(tenant)),
                None => Arc::clone(&self.open),
            };
            return (rights, generation);
        }
        let of_file = rules.iter().flat_map(|rules| rules.about_topics());
        let of_cluster = cluster.groups_of(client);
        let own = own.map(AccessRules::about_topics).unwrap_or_default();
        let granted = self.shared.grant(client, of_file, &of_cluster, own);
        (Arc::new(Rights::granted(granted, tenant)), generation)
    }

    /// Rights of the broker's own interfaces, which the rules for clients do not limit.
    #[must_use]
    pub fn open(&self) -> &Rights {
        &self.open
    }
}

#[cfg(test)]
mod tests;
