//! The users file: `[users.NAME] password = "$argon2id$…"`, as `meridian user add` writes it.
//! `role` and `regions` give a user rights in the HTTP API.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::Path;
use std::sync::Arc;

use meridian_settings::parse_table;

use super::{Grant, Role, VisibleRegions};

/// One user of a users file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserRecord {
    /// The hash of the password.
    pub hash: String,
    /// Role and regions in the HTTP API. A user without them may not use it.
    pub grant: Option<Grant>,
}

/// Names with their argon2id hashes, in the PHC string format.
#[derive(Debug, Clone, Default)]
pub struct Users {
    hashes: HashMap<Box<str>, Arc<str>>,
    /// Only of users with a role.
    grants: HashMap<Box<str>, Grant>,
}

/// The users of a users file, by name.
///
/// # Errors
/// Says what is wrong, with the line or the user. It quotes nothing else of the file, as that would
/// put hashes into logs.
pub fn read_users(text: &str) -> Result<BTreeMap<String, UserRecord>, String> {
    let file = parse_table(text).map_err(|mistake| mistake.to_string())?;
    let mut records = BTreeMap::new();
    for (section, users) in file {
        let toml::Value::Table(users) = users else {
            return Err(format!(
                "{section}: unknown key; write users as [users.NAME]"
            ));
        };
        if section != "users" {
            return Err(format!(
                "[{section}]: unknown section; write users as [users.NAME]"
            ));
        }
        for (name, user) in users {
            let toml::Value::Table(mut user) = user else {
                return Err(format!("users.{name}: must be a section, [users.{name}]"));
            };
            let Some(toml::Value::String(hash)) = user.remove("password") else {
                return Err(format!(
                    "users.{name}: `password` is missing, or not in quotes"
                ));
            };
            let grant = read_grant(&mut user).map_err(|error| format!("users.{name}.{error}"))?;
            if let Some((key, _)) = user.iter().next() {
                return Err(format!(
                    "users.{name}.{key}: unknown key; the keys are `password`, `role` and `regions`"
                ));
            }
            if !hash.starts_with("$argon2id$") {
                return Err(format!(
                    "users.{name}.password: not an argon2id hash; create one with `meridian user add {name}`"
                ));
            }
            records.insert(name, UserRecord { hash, grant });
        }
    }
    Ok(records)
}

/// Takes `role` and `regions` out of the section of a user.
///
/// # Errors
/// The key, and what is wrong with it.
fn read_grant(user: &mut toml::Table) -> Result<Option<Grant>, String> {
    let (role, regions) = (user.remove("role"), user.remove("regions"));
    let Some(role) = role else {
        return match regions {
            None => Ok(None),
            Some(_) => Err("regions: has no effect without `role`".to_owned()),
        };
    };
    let role = role.as_str().and_then(|role| role.parse::<Role>().ok());
    let role = role.ok_or_else(|| {
        format!(
            "role: must be one of {}",
            Role::ALL.map(Role::as_str).join(", ")
        )
    })?;
    let regions = match regions {
        None => VisibleRegions::default(),
        Some(toml::Value::Array(names)) => {
            let name = |name: &toml::Value| name.as_str().map(str::to_owned);
            let names: Option<Vec<String>> = names.iter().map(name).collect();
            VisibleRegions::only(names.ok_or("regions: must be a list of names in quotes")?)
        }
        Some(_) => return Err("regions: must be a list of names in quotes".to_owned()),
    };
    Ok(Some(Grant::new(role, regions)))
}

/// The text of a users file with these users, by name.
///
/// # Errors
/// In words.
pub fn users_to_text(users: &BTreeMap<String, UserRecord>) -> Result<String, String> {
    let section = |(name, record): (&String, &UserRecord)| {
        let mut user = toml::Table::new();
        user.insert("password".to_owned(), record.hash.clone().into());
        if let Some(grant) = &record.grant {
            user.insert("role".to_owned(), grant.role.as_str().into());
            if let Some(names) = grant.regions.names() {
                let names: Vec<toml::Value> =
                    names.iter().cloned().map(toml::Value::from).collect();
                user.insert("regions".to_owned(), names.into());
            }
        }
        (name.clone(), toml::Value::Table(user))
    };
    let users: toml::Table = users.iter().map(section).collect();
    let file = toml::Table::from_iter([("users".to_owned(), toml::Value::Table(users))]);
    toml::to_string(&file).map_err(|error| error.to_string())
}

impl Users {
    /// Reads a users file.
    ///
    /// # Errors
    /// Names the file, and what is wrong with it.
    pub fn load(path: &Path) -> Result<Self, String> {
        let file = path.display();
        let text = std::fs::read_to_string(path).map_err(|error| match error.kind() {
            std::io::ErrorKind::NotFound => {
                format!(
                    "{file} does not exist: create it with `meridian user add NAME --file {file}`"
                )
            }
            _ => format!("{file}: {error}"),
        })?;
        Self::parse(&text).map_err(|error| format!("{file}, {error}"))
    }

    /// Reads the text of a users file.
    ///
    /// # Errors
    /// Says what is wrong.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut users = Users::default();
        for (name, record) in read_users(text)? {
            if let Some(grant) = record.grant {
                users.grants.insert(name.as_str().into(), grant);
            }
            users.hashes.insert(name.into(), record.hash.into());
        }
        Ok(users)
    }

    /// Number of users.
    #[must_use]
    pub fn len(&self) -> usize {
        self.hashes.len()
    }

    /// Whether there are no users.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.hashes.is_empty()
    }

    /// Whether a user has a role in the HTTP API.
    pub fn has_grants(&self) -> bool {
        !self.grants.is_empty()
    }

    /// The first user by name whose role is limited to regions.
    #[must_use]
    pub fn first_with_regions(&self) -> Option<&str> {
        let limited = self
            .grants
            .iter()
            .filter(|(_, grant)| grant.regions.names().is_some());
        limited.map(|(name, _)| &**name).min()
    }

    /// Role and regions of `name` in the HTTP API.
    pub(super) fn grant(&self, name: &str) -> Option<Grant> {
        self.grants.get(name).cloned()
    }

    /// The changes of users that have a role in the HTTP API, or had one in `before`.
    pub(super) fn changes_since(&self, before: &Users) -> Vec<(&'static str, String)> {
        let names: BTreeSet<&str> = [before, self]
            .into_iter()
            .flat_map(|users| users.grants.keys().map(|name| &**name))
            .collect();
        let mut changes = Vec::new();
        for name in names {
            let role = self.grants.get(name);
            if role != before.grants.get(name) {
                let role = role.map_or("none", |grant| grant.role.as_str());
                changes.push(("user.role", format!("{name} {role}")));
            }
            if self.hashes.get(name) != before.hashes.get(name) {
                changes.push(("user.password", name.to_owned()));
            }
        }
        changes
    }

    /// The password hash of `name`.
    pub(super) fn hash(&self, name: &str) -> Option<Arc<str>> {
        self.hashes.get(name).cloned()
    }

    /// The names of all users.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.hashes.keys().map(|name| &**name)
    }

    /// The hash of some user.
    pub(super) fn any_hash(&self) -> Option<Arc<str>> {
        self.hashes.values().next().cloned()
    }

    /// Whether a user whose name `counts` has the role admin.
    pub(super) fn has_admin(&self, counts: impl Fn(&str) -> bool) -> bool {
        let mut grants = self.grants.iter();
        grants.any(|(name, grant)| grant.role == Role::Admin && counts(name))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The message of a mistake goes into the log and into the answer of `POST /reload`.
    #[test]
    fn a_mistake_in_a_users_file_is_told_without_the_hashes() {
        const HASH: &str = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdA$aGFzaA";
        for (text, place) in [
            (format!("\n[users.ann]\npassword = \"{HASH}\n"), "line 3"),
            (format!("[users.ann]\npassword = {HASH}"), "line 2"),
            (
                format!("[users]\nann = \"{HASH}\""),
                "users.ann: must be a section",
            ),
            (
                format!("[users.ann]\npassword = [\"{HASH}\"]"),
                "users.ann: `password` is missing",
            ),
            (
                format!("[users.ann]\npasword = \"{HASH}\""),
                "users.ann: `password` is missing",
            ),
            (
                format!("[users.ann]\npassword = \"{HASH}\"\nx = \"{HASH}\""),
                "users.ann.x: ",
            ),
            (
                format!("[users.ann]\npassword = \"x{HASH}\""),
                "users.ann.password: ",
            ),
            (
                format!("[users.ann]\npassword = \"{HASH}\"\nrole = \"{HASH}\""),
                "users.ann.role: ",
            ),
            (
                format!("[users.ann]\npassword = \"{HASH}\"\nregions = [\"hel\"]"),
                "users.ann.regions: ",
            ),
            (format!("users = \"{HASH}\""), "users: "),
            (format!("[user.ann]\npassword = \"{HASH}\""), "[user]: "),
        ] {
            let error = Users::parse(&text).unwrap_err();
            assert!(error.starts_with(place), "{text}: {error}");
            assert!(!error.contains("argon2id$"), "{error}");
        }
    }

    #[test]
    fn roles_and_regions_are_written_as_they_are_read() {
        let text = "[users.ann]\npassword = \"$argon2id$a\"\nrole = \"viewer\"\nregions = [\"hel\"]\n\
                    [users.bob]\npassword = \"$argon2id$b\"\nrole = \"admin\"\n\
                    [users.truck-7]\npassword = \"$argon2id$c\"\n";
        let records = read_users(text).unwrap();
        assert_eq!(read_users(&users_to_text(&records).unwrap()), Ok(records));
        let users = Users::parse(text).unwrap();
        let ann = users.grant("ann").unwrap();
        assert!(ann.role == Role::Viewer && !ann.regions.has("oulu"));
        assert_eq!(users.grant("truck-7"), None);
    }

    #[test]
    fn changes_of_users_with_a_role_are_told_for_the_audit_log() {
        let users = |more: &str| {
            let text = format!("[users.truck-7]\npassword = \"$argon2id$a\"\n{more}");
            Users::parse(&text).unwrap()
        };
        let ann = |hash: &str, role: &str| {
            users(&format!(
                "[users.ann]\npassword = \"$argon2id${hash}\"\nrole = \"{role}\""
            ))
        };
        let role = |role: &str| ("user.role", format!("ann {role}"));
        let password = ("user.password", "ann".to_owned());
        let (viewer, none) = (ann("b", "viewer"), users(""));
        assert!(none.changes_since(&Users::default()).is_empty());
        assert_eq!(
            viewer.changes_since(&none),
            [role("viewer"), password.clone()]
        );
        assert_eq!(ann("b", "admin").changes_since(&viewer), [role("admin")]);
        let new_password = ann("c", "viewer").changes_since(&viewer);
        assert_eq!(new_password, std::slice::from_ref(&password));
        assert_eq!(none.changes_since(&viewer), [role("none"), password]);
    }
}
