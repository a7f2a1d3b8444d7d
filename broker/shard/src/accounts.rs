//! Users, access rules and tokens as records of the meta group.
//!
//! `HTTP ─► meta log ─► **accounts** ─► store`. Each is a record of its own. The state has only
//! their revision: the parts that check clients keep the records, in the form that they need.

use crate::store::{Reads, Writes};
use crate::{keys, log};

/// Prefix, by name: a user with the hash of its password, as JSON.
pub const USER: &str = "user/";
/// Prefix, by name: a token for programs with the hash of its secret, as JSON.
pub const TOKEN: &str = "token/";
/// Prefix, by id: an access rule, as JSON.
pub const RULE: &str = "rule/";
/// Prefix, by name: a tenant, as JSON. It stays when the tenant is removed.
pub const TENANT: &str = "tenant/";
/// Prefix, by the key of a removed user or tenant: the revision before its removal. It exists until
/// all data of the account are gone.
pub const REMOVAL: &str = "removal/";
/// Exists from the first rule about topics on: topics that no rule allows are forbidden.
pub const RULES_ENFORCED: &str = "rules-enforced";
/// Prefix, by the name of a tenant: the same for its rules and its clients.
pub const TENANT_ENFORCED: &str = "rules-enforced/";
/// Exists from the first role on: the HTTP API requires credentials.
pub const SIGN_IN_REQUIRED: &str = "sign-in-required";

/// Calls `visit` with the key and the JSON of each record.
pub fn scan(store: &dyn Reads, visit: &mut dyn FnMut(&str, &[u8])) {
    store.scan(keys::ACCOUNT, &mut |key, json| {
        if let Some(key) = keys::name(keys::ACCOUNT, key) {
            visit(key, json);
        }
    });
}

/// Number of the changes of the accounts so far.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct AccountsRevision(pub u64);

impl AccountsRevision {
    pub(crate) fn restore(store: &dyn Reads) -> Self {
        let mut revision = 0;
        store.scan(keys::ACCOUNTS_REVISION, &mut |_, value| {
            revision = value.try_into().map_or(0, u64::from_be_bytes);
        });
        AccountsRevision(revision)
    }

    /// Writes the records of a change. Returns false, and writes nothing, if another change came
    /// first: the checks of its node, such as that for the last admin, no longer hold.
    pub fn apply(&mut self, change: &log::ChangeAccounts, writes: &mut dyn Writes) -> bool {
        if change.based_on != self.0 {
            return false;
        }
        for record in &change.changes {
            let key = keys::named(keys::ACCOUNT, &record.key);
            match &record.json {
                Some(json) => writes.put(&key, json),
                None => writes.delete(&key),
            }
        }
        if !change.keeps_revision {
            self.0 += 1;
            writes.put(keys::ACCOUNTS_REVISION, &self.0.to_be_bytes());
        }
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{FenceCatalog, MemoryStore, MetaReply, MetaState};

    #[test]
    fn a_change_counts_only_at_its_revision_and_a_restart_finds_the_same() {
        let (mut meta, mut store) = (MetaState::default(), MemoryStore::default());
        for (based_on, keeps_revision, json, expected) in [
            (0, false, "first", MetaReply::Done),
            (0, false, "late", MetaReply::Overtaken),
            (1, true, "stronger", MetaReply::Done),
            (1, false, "second", MetaReply::Done),
            (1, true, "late", MetaReply::Overtaken),
        ] {
            let change = log::ChangeAccounts {
                changes: vec![log::AccountChange {
                    key: format!("{USER}ann"),
                    json: Some(json.into()),
                }],
                based_on,
                keeps_revision,
            };
            let entry = log::MetaEntry {
                change_accounts: Some(Box::new(change)),
                ..Default::default()
            };
            assert_eq!(meta.apply(&entry, &mut store), expected, "{json}");
        }
        let restarted = MetaState::restore(&store, FenceCatalog::default());
        assert_eq!(restarted.accounts, AccountsRevision(2));
        let mut records = Vec::new();
        scan(&store, &mut |key, json| {
            records.push((key.to_owned(), json.to_vec()));
        });
        assert_eq!(records, [("user/ann".to_owned(), b"second".to_vec())]);
    }
}
