//! Decides which clients the user of a tenant sees. The provider sees all.

use meridian_auth::{Scope, Tenant};
use meridian_base::client_trace::PastConnectionReport;
use meridian_cluster::{NodeClients, is_session_of};
use meridian_node::node::Node;

/// The clients of one caller.
#[derive(Clone, Copy)]
pub(super) struct SeenClients<'a> {
    node: &'a Node,
    pub(super) tenant: Option<&'a Tenant>,
}

impl<'a> SeenClients<'a> {
    pub(super) fn new(node: &'a Node, scope: &'a Scope) -> Self {
        let tenant = scope.tenant().map(AsRef::as_ref);
        SeenClients { node, tenant }
    }

    /// Whether the caller sees the session with this id, which the user `owner` has.
    pub(super) fn has(self, id: &str, owner: &str) -> bool {
        let accounts = self.node.broker.auth.cluster();
        (self.tenant).is_none_or(|tenant| is_session_of(accounts, tenant, id, owner))
    }

    /// The tenant of the caller, for a request to other nodes.
    pub(super) fn tenant_name(self) -> Option<String> {
        self.tenant.map(|tenant| tenant.name.to_string())
    }

    /// The name of the user that a request names. A tenant may leave out `@NAME`.
    pub(super) fn whole_user(self, user: &str) -> String {
        match self.tenant {
            Some(tenant) if !self.has_user(user) => format!("{user}@{}", tenant.name),
            _ => user.to_owned(),
        }
    }

    pub(super) fn has_user(self, user: &str) -> bool {
        self.tenant.is_none_or(|tenant| {
            let of_user = self.node.broker.auth.cluster().tenant_of_user(user);
            of_user.is_some_and(|of_user| of_user.name == tenant.name)
        })
    }

    /// The id of the client that a request names. It is never that of a client of others.
    pub(super) fn whole_id(self, id: String) -> String {
        let Some(whole) = self.tenant.map(|tenant| tenant.own_id(&id)) else {
            return id;
        };
        match self.node.broker.session_owner(&id) {
            Some(owner) if self.has(&id, &owner) => id,
            _ => whole,
        }
    }

    /// Removes the past connections of other users: any client can ask for any id.
    pub(super) fn hide_other_users(self, known: &mut [NodeClients]) {
        let is_seen = |past: &PastConnectionReport| self.has_user(&past.user);
        for of_node in known {
            of_node.refused.retain(is_seen);
            of_node.ended.retain(is_seen);
        }
    }
}
