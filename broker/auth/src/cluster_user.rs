//! The record of a user of the cluster.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::roles::{Grant, Role};

/// A user of the cluster, as it is stored.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterUser {
    /// The hash of the password.
    pub hash: Arc<str>,
    /// Random. Identifies a password that came with the hash of another product, also after that
    /// hash is replaced. It also tells this password from an earlier one with the same hash.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub password_id: Option<Arc<str>>,
    /// Role and regions in the HTTP API. A user without them may not use it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<Grant>,
    /// The tenant of a user whose name does not show it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tenant: Option<Arc<str>>,
}

impl ClusterUser {
    /// Changes with the password. Connections and sessions end when it does.
    pub(crate) fn stamp(&self) -> &Arc<str> {
        self.password_id.as_ref().unwrap_or(&self.hash)
    }

    /// Whether the user has the role admin.
    #[must_use]
    pub fn is_admin(&self) -> bool {
        let grant = self.grant.as_ref();
        grant.is_some_and(|grant| grant.role == Role::Admin)
    }
}

impl fmt::Debug for ClusterUser {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut user = f.debug_struct("ClusterUser");
        user.field("grant", &self.grant).finish_non_exhaustive()
    }
}
