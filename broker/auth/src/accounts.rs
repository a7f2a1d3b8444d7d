//! The users, the named tokens and the tenants of the cluster, on this node.
//!
//! `meta group ─► **accounts** ─► CONNECT, sign-in`. A change touches only its own records.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Instant;

use meridian_thread_safe::ThreadSafe;
use parking_lot::RwLock;
use tokio::sync::watch;

use crate::cluster_user::ClusterUser;
use crate::named_tokens::{NamedToken, TokenRecord};
use crate::tenants::{Tenant, TenantRecord, TenantTable};

/// Users that a search reads under the lock at a time.
const LOCKED_USERS_MAX: usize = 1000;

/// The removed accounts that may still have data, such as `user/ann`, each with the revision
/// before its removal.
pub type RemovalMarks = BTreeMap<String, u64>;

/// Users, tokens and tenants that are set or deleted together.
#[derive(Debug, Default)]
pub struct AccountChanges {
    /// By name; `None` deletes the user.
    pub users: Vec<(Arc<str>, Option<ClusterUser>)>,
    /// By name; `None` deletes the token.
    pub tokens: Vec<(Arc<str>, Option<TokenRecord>)>,
    /// By name. The record of a tenant is never deleted.
    pub tenants: Vec<(Arc<str>, TenantRecord)>,
    /// See [`RemovalMarks`]; `None` deletes the mark.
    pub removal_marks: Vec<(String, Option<u64>)>,
    /// From now on, the HTTP API requires credentials.
    pub requires_sign_in: bool,
}

#[derive(Debug, Default)]
struct AccountTables {
    users: BTreeMap<Arc<str>, ClusterUser>,
    admins: BTreeSet<Arc<str>>,
    /// The numbers of users by [`Tenant::owner_name`], without zeros.
    user_counts: BTreeMap<String, usize>,
    tokens: BTreeMap<Arc<str>, Arc<NamedToken>>,
    tenants: TenantTable,
    removal_marks: RemovalMarks,
    requires_sign_in: bool,
}

impl AccountTables {
    /// Returns whether a password that was valid no longer is, or a tenant or its users changed.
    fn change(&mut self, changes: AccountChanges) -> bool {
        let mut has_withdrawn = !changes.tenants.is_empty();
        for (name, record) in changes.tenants {
            self.tenants.set(name, record);
        }
        for (account, revision) in changes.removal_marks {
            match revision {
                Some(revision) => self.removal_marks.insert(account, revision),
                None => self.removal_marks.remove(&account),
            };
        }
        self.requires_sign_in |= changes.requires_sign_in;
        for (name, user) in changes.users {
            self.admins.remove(&name);
            let former = self.users.remove(&name);
            let [before, after] = [&former, &user].map(|user| user.as_ref()?.tenant.as_ref());
            has_withdrawn |= before != after;
            if let Some(former) = former {
                self.count_user(Tenant::owner_name(&name, &former), -1);
                has_withdrawn |= user.as_ref().map(ClusterUser::stamp) != Some(former.stamp());
            }
            let Some(user) = user else { continue };
            if user.is_admin() {
                self.admins.insert(Arc::clone(&name));
            }
            self.count_user(Tenant::owner_name(&name, &user), 1);
            self.users.insert(name, user);
        }
        for (name, token) in changes.tokens {
            self.tokens.remove(&name);
            if let Some(record) = token {
                let token = NamedToken::new(Arc::clone(&name), record);
                self.tokens.insert(name, Arc::new(token));
            }
        }
        has_withdrawn
    }

    fn count_user(&mut self, owner: Option<String>, change: isize) {
        let Some(owner) = owner else { return };
        let before = self.user_counts.remove(&owner).unwrap_or(0);
        let count = before.saturating_add_signed(change);
        self.user_counts
            .extend((count > 0).then_some((owner, count)));
    }
}

/// See the module.
#[derive(Debug, ThreadSafe)]
pub struct ClusterAccounts {
    tables: RwLock<AccountTables>,
    has_tenants: AtomicBool,
    is_current: watch::Sender<bool>,
}

impl Default for ClusterAccounts {
    fn default() -> Self {
        ClusterAccounts {
            tables: RwLock::default(),
            has_tenants: AtomicBool::new(false),
            is_current: watch::Sender::new(true),
        }
    }
}

impl ClusterAccounts {
    /// Makes all changes at once. Returns whether connections must check their rights again.
    pub fn change(&self, changes: AccountChanges) -> bool {
        let mut tables = self.tables.write();
        self.note_tenants(&changes);
        tables.change(changes)
    }

    /// Replaces all users, tokens and tenants.
    pub fn replace(&self, all: AccountChanges) {
        self.note_tenants(&all);
        let mut tables = AccountTables::default();
        tables.change(all);
        let mut current = self.tables.write();
        (tables.tenants).set_plain_regions(current.tenants.has_plain_regions);
        std::mem::swap(&mut *current, &mut tables);
        // The former tables are freed after the lock is released.
        drop(current);
    }

    fn note_tenants(&self, changes: &AccountChanges) {
        let mut users = changes.users.iter().filter_map(|(_, user)| user.as_ref());
        if !changes.tenants.is_empty() || users.any(|user| user.tenant.is_some()) {
            self.has_tenants.store(true, Ordering::Release);
        }
    }

    /// Sets whether regions without a colon can be a tenant's, as with `geo.device_scope =
    /// "region"`. Returns whether connections must check their rights again.
    pub fn set_plain_regions(&self, has_plain_regions: bool) -> bool {
        if self.tables.read().tenants.has_plain_regions == has_plain_regions {
            return false;
        }
        (self.tables.write().tenants).set_plain_regions(has_plain_regions);
        self.has_tenants()
    }

    /// Whether the cluster has ever had a tenant. It takes no lock.
    #[must_use]
    pub fn has_tenants(&self) -> bool {
        self.has_tenants.load(Ordering::Acquire)
    }

    /// The tenant of this name, also if it is removed.
    #[must_use]
    pub fn tenant(&self, name: &str) -> Option<Arc<Tenant>> {
        self.tables.read().tenants.by_name.get(name).cloned()
    }

    /// The tenants that are not removed, by name.
    #[must_use]
    pub fn tenants(&self) -> Vec<Arc<Tenant>> {
        let tables = self.tables.read();
        let all = tables.tenants.by_name.values();
        all.filter(|tenant| !tenant.removed).cloned().collect()
    }

    /// The other tenants.
    #[must_use]
    pub fn removed_tenants(&self) -> Vec<Arc<Tenant>> {
        let tables = self.tables.read();
        let all = tables.tenants.by_name.values();
        all.filter(|tenant| tenant.removed).cloned().collect()
    }

    /// See [`RemovalMarks`].
    #[must_use]
    pub fn removal_marks(&self) -> RemovalMarks {
        self.tables.read().removal_marks.clone()
    }

    /// Whether `account` is among the [`RemovalMarks`].
    #[must_use]
    pub fn has_removal_mark(&self, account: &str) -> bool {
        self.tables.read().removal_marks.contains_key(account)
    }

    /// The records of all tenants, also of the removed ones.
    #[must_use]
    pub fn tenant_records(&self) -> BTreeMap<Arc<str>, TenantRecord> {
        self.tables.read().tenants.records.clone()
    }

    /// The tenant of a proved user, also if it is removed. `None` for a user of the provider.
    #[must_use]
    pub fn tenant_of_user(&self, user: &str) -> Option<Arc<Tenant>> {
        if !self.has_tenants() {
            return None;
        }
        let tables = self.tables.read();
        let tenants = &tables.tenants.by_name;
        let Some(given) = tables.users.get(user).and_then(|user| user.tenant.as_ref()) else {
            return tenants.get(Tenant::name_in_user(user)?.as_str()).cloned();
        };
        let found = tenants.get(given).cloned();
        Some(found.unwrap_or_else(|| Arc::new(Tenant::missing(given))))
    }

    /// The owner of a region, also if it is removed. Each region `NAME:…` has the owner `NAME`,
    /// also if it is not among [`Tenant::regions`].
    #[must_use]
    pub fn tenant_of_region(&self, region: &str) -> Option<Arc<Tenant>> {
        if !self.has_tenants() {
            return None;
        }
        self.tables.read().tenants.of_region(region).cloned()
    }

    /// The tenant of a user, or of a caller of the API with a named token.
    #[must_use]
    pub fn tenant_of_publisher(&self, name: &str) -> Option<Arc<Tenant>> {
        let of_token = || self.tenant_of_id(name.strip_prefix(NamedToken::CALLER_PREFIX)?);
        self.tenant_of_user(name).or_else(of_token)
    }

    /// The tenant whose `NAME:` begins `id`, also if it is removed.
    #[must_use]
    pub fn tenant_of_id(&self, id: &str) -> Option<Arc<Tenant>> {
        if !self.has_tenants() {
            return None;
        }
        self.tables.read().tenants.of_id(id).cloned()
    }

    /// Whether this node has caught up with the meta group since its start. Until then, users,
    /// tokens and rules may be missing here, or may have been removed elsewhere.
    #[must_use]
    pub fn is_current(&self) -> bool {
        *self.is_current.borrow()
    }

    /// Sets [`ClusterAccounts::is_current`].
    pub fn set_current(&self, is_current: bool) {
        self.is_current.send_replace(is_current);
    }

    /// Waits until this node has caught up with the meta group.
    pub async fn until_current(&self) {
        let mut changes = self.is_current.subscribe();
        // The sender lives as long as `self`.
        let _closed = changes.wait_for(|is_current| *is_current).await.is_err();
    }

    /// The same with a time limit. Returns whether it has.
    pub(crate) async fn is_current_by(&self, until: Instant) -> bool {
        let waited = tokio::time::timeout_at(until.into(), self.until_current());
        waited.await.is_ok()
    }

    /// Whether a user or a token of the cluster has ever had a role.
    #[must_use]
    pub fn requires_sign_in(&self) -> bool {
        self.tables.read().requires_sign_in
    }

    /// The user of this name.
    #[must_use]
    pub fn user(&self, name: &str) -> Option<ClusterUser> {
        self.tables.read().users.get(name).cloned()
    }

    /// Number of users.
    #[must_use]
    pub fn user_count(&self) -> usize {
        self.tables.read().users.len()
    }

    /// Number of the users of a tenant.
    #[must_use]
    pub fn user_count_of(&self, tenant: &Tenant) -> usize {
        let tables = self.tables.read();
        tables.user_counts.get(&*tenant.name).copied().unwrap_or(0)
    }

    /// The first `limit` users behind the name `after` that are `wanted`, by name.
    pub fn find_users(
        &self,
        after: &str,
        limit: usize,
        wanted: impl Fn(&str, &ClusterUser) -> bool,
    ) -> Vec<(Arc<str>, ClusterUser)> {
        let (mut found, mut after) = (Vec::new(), Arc::<str>::from(after));
        while found.len() < limit {
            let part = self.users_after(&after);
            let Some((last, _)) = part.last() else { break };
            after = Arc::clone(last);
            found.extend(part.into_iter().filter(|(name, user)| wanted(name, user)));
        }
        found.truncate(limit);
        found
    }

    /// A search holds the lock for one part only: behind a waiting change, clients would wait too.
    fn users_after(&self, after: &str) -> Vec<(Arc<str>, ClusterUser)> {
        let tables = self.tables.read();
        let behind = (Bound::Excluded(after), Bound::Unbounded);
        let part = tables.users.range::<str, _>(behind).take(LOCKED_USERS_MAX);
        let part = part.map(|(name, user)| (Arc::clone(name), user.clone()));
        part.collect()
    }

    /// The names of the users with the role admin.
    #[must_use]
    pub fn admins(&self) -> BTreeSet<Arc<str>> {
        self.tables.read().admins.clone()
    }

    /// The token of this name.
    #[must_use]
    pub fn token(&self, name: &str) -> Option<Arc<NamedToken>> {
        self.tables.read().tokens.get(name).cloned()
    }

    /// All tokens, by name.
    #[must_use]
    pub fn tokens(&self) -> Vec<Arc<NamedToken>> {
        self.tables.read().tokens.values().cloned().collect()
    }

    /// The token that `secret` proves, also if it has expired.
    #[must_use]
    pub fn token_of(&self, secret: &[u8]) -> Option<Arc<NamedToken>> {
        let token = self.token(NamedToken::name_in(secret)?)?;
        token.has_secret(secret).then_some(token)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;
    use proptest::test_runner::RngSeed;

    use super::*;

    const TENANTS: [&str; 2] = ["acme", "zeta"];
    const NAMES: [&str; 5] = [
        "ann",
        "ann@acme",
        "bob@ACME ",
        "a@acme@zeta",
        "ann@acme.example",
    ];

    fn user_of(tenant: Option<&str>) -> ClusterUser {
        ClusterUser {
            hash: "hash".into(),
            password_id: None,
            grant: None,
            tenant: tenant.map(Arc::from),
        }
    }

    fn change() -> impl Strategy<Value = (Arc<str>, Option<ClusterUser>)> {
        let user = prop::option::of(select(&TENANTS[..])).prop_map(user_of);
        (
            select(&NAMES[..]).prop_map(Arc::from),
            prop::option::of(user),
        )
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn the_count_of_a_tenant_is_that_of_its_users_after_any_changes(
            users in prop::collection::vec(change(), 0..20),
        ) {
            let accounts = ClusterAccounts::default();
            accounts.change(AccountChanges { users, ..Default::default() });
            for tenant in TENANTS.map(Tenant::missing) {
                let own = accounts.find_users("", 9, |name, user| tenant.has_user(name, user));
                prop_assert_eq!(accounts.user_count_of(&tenant), own.len());
            }
        }
    }
}
