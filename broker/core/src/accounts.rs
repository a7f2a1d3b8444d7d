//! Passes the records of users, tokens, tenants and access rules to the parts that check clients.
//!
//! `meta group ─► **current accounts** ─► authentication, access`. An entry of the log is in force
//! on this node when it is applied, and costs as much as its own records.

use std::sync::Arc;
use std::time::Duration;

use meridian_access::{Access, ChangedTenants, ClusterRule, ClusterRules, RuleChanges};
use meridian_auth::{AccountChanges, Authenticator, ClusterAccounts, TenantRecord};
use meridian_base::runtime;
use meridian_raft::in_place;
use meridian_shard::{Reads, accounts, log};
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use tokio::sync::{Notify, watch};

/// Shortest time between two checks of all connections, however many changes there are.
const RECHECK_INTERVAL_MIN: Duration = Duration::from_millis(200);

/// See the module.
#[derive(Debug, Clone, Default)]
pub struct CurrentAccounts {
    pub(crate) users: Arc<ClusterAccounts>,
    rules: Arc<ClusterRules>,
    /// Notified when connections may have lost or gained rights.
    changed: Arc<Notify>,
    /// The tenants of these connections.
    changed_tenants: Arc<Mutex<ChangedTenants>>,
}

/// Records that were read, before any lock is taken.
#[derive(Default)]
struct ReadRecords {
    users: AccountChanges,
    rules: RuleChanges,
}

impl ReadRecords {
    fn add(&mut self, key: &str, json: Option<&[u8]>) {
        if let Some(name) = key.strip_prefix(accounts::USER) {
            self.users.users.push((name.into(), read(key, json)));
        } else if let Some(name) = key.strip_prefix(accounts::TOKEN) {
            self.users.tokens.push((name.into(), read(key, json)));
        } else if let Some(name) = key.strip_prefix(accounts::TENANT) {
            // Without a record, its users would be the provider's.
            let record = read(key, json).unwrap_or_else(|| TenantRecord {
                suspended: true,
                ..TenantRecord::default()
            });
            self.users.tenants.push((name.into(), record));
        } else if let Some(account) = key.strip_prefix(accounts::REMOVAL) {
            self.users
                .removal_marks
                .push((account.into(), read(key, json)));
        } else if let Some(id) = key.strip_prefix(accounts::RULE) {
            let rule = json.map(|json| read_rule(id, json));
            self.rules.rules.push((id.into(), rule));
        } else if let Some(name) = key.strip_prefix(accounts::TENANT_ENFORCED) {
            self.rules.enforced_tenants.push(name.into());
        } else {
            self.rules.enforces |= key == accounts::RULES_ENFORCED;
            self.users.requires_sign_in |= key == accounts::SIGN_IN_REQUIRED;
        }
    }
}

/// A user or a token that cannot be read counts as missing. The error might quote its hash.
fn read<T: DeserializeOwned>(key: &str, json: Option<&[u8]>) -> Option<T> {
    let record = serde_json::from_slice(json?).ok();
    if record.is_none() {
        tracing::error!(key, "Could not read an account: create it again");
    }
    record
}

fn read_rule(id: &str, json: &[u8]) -> ClusterRule {
    ClusterRule::parse(json).unwrap_or_else(|error| {
        tracing::error!(
            id,
            error,
            "Could not read an access rule: it forbids everything until it is replaced or removed"
        );
        ClusterRule::forbidding_all()
    })
}

/// Whether the sessions of `user` are to end, because the user or its tenant was removed.
#[must_use]
pub fn is_removed(known: &ClusterAccounts, user: &str) -> bool {
    known.has_removal_mark(&format!("{}{user}", accounts::USER))
        || known
            .tenant_of_user(user)
            .is_some_and(|tenant| tenant.removed)
}

/// Whether a will of `user` may be published. `must_exist` is false if a certificate, a token or a
/// service may have proved the user: the cluster has no list of those.
#[must_use]
pub fn allows_will(auth: &Authenticator, user: &str, must_exist: bool) -> bool {
    let known = auth.cluster();
    !is_removed(known, user)
        && known
            .tenant_of_user(user)
            .is_none_or(|tenant| tenant.is_active())
        && (!must_exist || auth.has_hash(user).is_some())
}

impl CurrentAccounts {
    /// The accounts that `auth` and `access` use.
    #[must_use]
    pub fn of(auth: &Authenticator, access: &Access) -> Self {
        CurrentAccounts {
            users: Arc::clone(auth.cluster()),
            rules: Arc::clone(access.cluster()),
            changed: Arc::default(),
            changed_tenants: Arc::default(),
        }
    }

    /// The users, tokens and tenants.
    #[must_use]
    pub fn users(&self) -> &Arc<ClusterAccounts> {
        &self.users
    }

    pub(crate) fn apply(&self, change: log::ChangeAccounts) {
        let mut records = ReadRecords::default();
        // A large import is freed before the indexes grow.
        for record in change.changes {
            records.add(&record.key, record.json.as_deref());
        }
        // The rules come first, so that no new user connects without its prohibitions.
        let mut tenants = match records.rules.rules.is_empty() {
            true => self.rules.change(records.rules),
            // One rule may be merged with thousands of others.
            false => in_place(|| self.rules.change(records.rules)),
        };
        tenants.extend(self.change_users(records.users));
        self.note_change(tenants);
    }

    /// Returns the tenants whose connections must check their rights again.
    fn change_users(&self, changes: AccountChanges) -> ChangedTenants {
        let names = Vec::from_iter(changes.users.iter().map(|(name, _)| Arc::clone(name)));
        let tenant_of = |user: &Arc<str>| Some(Arc::clone(&self.users.tenant_of_user(user)?.name));
        let mut tenants = ChangedTenants::new();
        tenants.extend(names.iter().map(tenant_of));
        // A new tenant may take users and regions from the provider.
        tenants.extend((!changes.tenants.is_empty()).then_some(None));
        if !self.users.change(changes) {
            return ChangedTenants::new();
        }
        tenants.extend(names.iter().map(tenant_of));
        tenants
    }

    fn note_change(&self, tenants: ChangedTenants) {
        if !tenants.is_empty() {
            self.changed_tenants.lock().extend(tenants);
            self.changed.notify_one();
        }
    }

    pub(crate) fn restore(&self, store: &dyn Reads) {
        let mut records = ReadRecords::default();
        accounts::scan(store, &mut |key, json| records.add(key, Some(json)));
        self.rules.replace(records.rules);
        self.users.replace(records.users);
        self.note_change([None].into());
    }

    /// Gives tenants their plain regions while `by_region` is true: at once, and after each change
    /// for as long as the future runs.
    pub fn follow_device_scope(
        self,
        mut by_region: watch::Receiver<bool>,
    ) -> impl Future<Output = ()> {
        let set = move |by_region: bool| {
            if self.users.set_plain_regions(by_region) {
                self.note_change([None].into());
            }
        };
        set(*by_region.borrow_and_update());
        async move {
            while by_region.changed().await.is_ok() {
                set(*by_region.borrow_and_update());
            }
        }
    }

    /// Calls `recheck` with the tenants whose connections must check their rights again, for ever.
    pub async fn follow(self, recheck: impl Fn(&ChangedTenants)) {
        loop {
            self.changed.notified().await;
            let tenants = std::mem::take(&mut *self.changed_tenants.lock());
            recheck(&tenants);
            runtime::sleep(RECHECK_INTERVAL_MIN).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_concerns_only_the_connections_of_its_tenants() {
        let accounts = CurrentAccounts::default();
        let apply = |key: &str, json: Option<&'static str>| {
            let (key, json) = (key.to_owned(), json.map(Into::into));
            accounts.apply(log::ChangeAccounts {
                changes: vec![log::AccountChange { key, json }],
                ..Default::default()
            });
            let tenants = std::mem::take(&mut *accounts.changed_tenants.lock());
            Vec::from_iter(
                tenants
                    .iter()
                    .map(|name| name.as_deref().unwrap_or("all").to_owned()),
            )
        };
        let user = Some(r#"{"hash":"x"}"#);
        let tenant = r#"{"regions":[],"limits":{},"suspended":false,"removed":false}"#;
        assert_eq!(apply("tenant/acme", Some(tenant)), ["all"]);
        assert_eq!(apply("rule/a", Some(r#"{"tenant":"acme"}"#)), ["acme"]);
        assert_eq!(apply("rule/a", Some("{}")), ["all", "acme"]);
        assert_eq!(apply("user/ann@acme", user), [""; 0]);
        assert_eq!(apply("user/ann@acme", None), ["acme"]);
        assert_eq!(apply("user/bob", user), [""; 0]);
        assert_eq!(apply("user/bob", None), ["all"]);
    }
}
