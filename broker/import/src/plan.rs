//! The result of a translation.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::report::ImportReport;
use crate::rules::ImportedRule;
use crate::vehicles::VehicleTable;

/// The limit of the HTTP API.
const NAME_BYTES_MAX: usize = 256;

/// The objects to store, and the report about them.
#[derive(Default)]
pub struct ImportPlan {
    /// Users with passwords.
    pub users: Vec<ImportedUser>,
    /// `None` if the old system had no rules, or none were given.
    pub rules: Option<Vec<ImportedRule>>,
    /// Descriptions of vehicles.
    pub vehicles: VehicleTable,
    /// GeoJSON Features.
    pub fences: Vec<Value>,
    /// Sections for the configuration file, which an import does not change.
    pub settings: Option<String>,
    /// The differences.
    pub report: ImportReport,
}

/// A user with its password.
pub struct ImportedUser {
    /// Its place in the source.
    pub place: String,
    /// Its name.
    pub name: String,
    /// Its password.
    pub secret: ImportedSecret,
}

/// A password. It has no `Debug`, so that it cannot get into a message.
#[derive(PartialEq, Eq)]
pub enum ImportedSecret {
    /// In a format of `meridian_auth::password`, which has not checked it yet.
    Hash(String),
    /// In the clear. It must be hashed before it is stored.
    Plain(Vec<u8>),
}

impl ImportPlan {
    /// Takes the users that have a usable name and one password.
    pub(crate) fn set_users(&mut self, mut users: Vec<ImportedUser>) {
        let mut secrets = HashMap::new();
        let mut ambiguous = HashSet::new();
        for user in &users {
            if *secrets.entry(&user.name).or_insert(&user.secret) != &user.secret {
                ambiguous.insert(user.name.clone());
            }
        }
        let mut taken = HashSet::new();
        users.retain(|user| {
            let name = &user.name;
            let fault = if ambiguous.contains(name) {
                "the user is there twice, with different passwords: remove one"
            } else if name.is_empty()
                || name.len() > NAME_BYTES_MAX
                || name.contains(char::is_control)
            {
                "the name of the user is empty, too long, or has a control character"
            } else if user.secret == ImportedSecret::Plain(Vec::new()) {
                "the password is empty, and an empty password is always wrong"
            } else {
                return taken.insert(name.clone());
            };
            self.report.left_out(&user.place, fault);
            false
        });
        self.users = users;
    }

    /// Leaves out the users whose hashes `check` refuses.
    pub fn check_hashes(&mut self, check: impl Fn(&str) -> Result<(), String>) {
        let rest = self
            .rules
            .as_ref()
            .map_or("", |_| "; the rules for the name of the user are imported");
        self.users.retain(|user| match &user.secret {
            ImportedSecret::Hash(hash) => check(hash)
                .map_err(|fault| self.report.left_out(&user.place, &(fault + rest)))
                .is_ok(),
            ImportedSecret::Plain(_) => true,
        });
    }

    /// Leaves out the fences that `check` refuses, as the API would refuse all fences for one.
    pub fn check_fences(&mut self, check: impl Fn(&Value) -> Result<(), String>) {
        self.fences.retain(|fence| {
            let place = fence["properties"]["name"].as_str().unwrap_or_default();
            let checked = check(fence).map_err(|fault| self.report.left_out(place, &fault));
            checked.is_ok()
        });
    }

    /// Says that users without rules are not limited.
    pub(crate) fn note_missing_rules(&mut self, place: &str) {
        let text = "no access rules were given: the users may use all topics, unless the cluster has rules";
        self.report.differs(place, text);
    }
}
