//! The rights that grow because an import meets the users and the rules of the cluster.
//!
//! Rules are one list for the whole cluster. An imported rule for all clients therefore reaches the
//! clients that were there before, and their rules reach the imported users.

use std::collections::HashSet;

use serde_json::{Value, json};

use crate::plan::ImportPlan;

/// The cluster before the import, as its HTTP API describes it.
pub struct TargetCluster {
    /// The section `auth` of `GET config`.
    pub auth: Value,
    /// `GET users`.
    pub users: Vec<Value>,
    /// `GET access-rules`.
    pub rules: Vec<Value>,
    /// Whether `auth.users_file` has one of the imported names.
    pub has_namesake_in_file: bool,
}

fn users_of(rule: &Value) -> impl Iterator<Item = &str> {
    let users = rule["users"].as_array().into_iter().flatten();
    users.filter_map(Value::as_str)
}

fn allows(rule: &Value) -> bool {
    rule["effect"].is_null() || rule["effect"] == "allow"
}

fn is_general(rule: &Value) -> bool {
    rule["users"].is_null() || users_of(rule).any(|user| user.contains('*'))
}

/// The clients and the topics of a permission, equal for the same one before and after storing.
fn content(rule: &Value) -> String {
    let list = |key: &str| rule[key].as_array().cloned().unwrap_or_default();
    json!(["users", "clients", "publish", "subscribe"].map(list)).to_string()
}

impl ImportPlan {
    /// Reports the rights that grow in `cluster`, in which the import replaces `rule_set`. Leaves
    /// out the users that have a role there.
    pub fn meet(&mut self, cluster: &TargetCluster, rule_set: &str) {
        if cluster.auth["allow_anonymous"] != false {
            let text = "clients without a user, or with an unknown one, may connect and get the rules for all clients: set it to false";
            self.report.wider("auth.allow_anonymous", text);
        }
        self.note_shared_rules(cluster, rule_set);
        // A user keeps its role with a new password, so the old broker's `admin` would get ours.
        let with_role = cluster.users.iter().filter(|user| !user["role"].is_null());
        let with_role: HashSet<&str> = with_role.filter_map(|user| user["name"].as_str()).collect();
        self.users.retain(|user| {
            let has_role = with_role.contains(user.name.as_str());
            if has_role {
                let text = "the cluster has a user of this name with a role in the HTTP API: it keeps its password, and gets the rules for its name";
                self.report.left_out(&user.place, text);
            }
            !has_role
        });
    }

    /// Permissions that an earlier import of the set has stored were accepted then.
    fn note_shared_rules(&mut self, cluster: &TargetCluster, rule_set: &str) {
        let has_file = !cluster.auth["acl_file"].is_null();
        if cluster.rules.is_empty() && !has_file {
            // All clients may use all topics, so no rule gives them more.
            return;
        }
        let is_own = |rule: &&Value| {
            let set = rule["id"].as_str().and_then(|id| id.split_once('.'));
            set.is_some_and(|(set, _)| set == rule_set)
        };
        let (own, others): (Vec<&Value>, Vec<&Value>) = cluster.rules.iter().partition(is_own);
        let stored: HashSet<String> = own
            .iter()
            .filter(|rule| allows(rule))
            .map(|rule| content(rule))
            .collect();
        let imported = self.rules.iter().flatten().map(|rule| json!(rule));
        let added: Vec<Value> = imported
            .filter(|rule| allows(rule) && !stored.contains(&content(rule)))
            .collect();
        let names: HashSet<&str> = self.users.iter().map(|user| user.name.as_str()).collect();
        let present: HashSet<&str> = cluster
            .users
            .iter()
            .filter_map(|user| user["name"].as_str())
            .collect();
        let ruled: HashSet<&str> = others.iter().flat_map(|rule| users_of(rule)).collect();
        let earlier: HashSet<&str> = own.iter().flat_map(|rule| users_of(rule)).collect();
        let has_other_clients = has_file || !others.is_empty() || !present.is_subset(&names);
        for rule in &added {
            if is_general(rule) && has_other_clients {
                let text = "a permission for all clients, or for a pattern, also reaches the clients that the cluster has already";
                self.report.wider(&rule.to_string(), text);
            }
            for user in users_of(rule).filter(|user| !earlier.contains(user)) {
                if present.contains(user) || ruled.contains(user) {
                    let text = "the cluster knows a user of this name, which gets the imported permissions";
                    self.report.wider(user, text);
                }
            }
        }
        if cluster.has_namesake_in_file && !added.is_empty() {
            let text =
                "this file has users with imported names, which get the imported permissions";
            self.report.wider("auth.users_file", text);
        }
        let new: HashSet<&str> = names.difference(&present).copied().collect();
        let has_new_clients = !new.is_empty() || !added.is_empty();
        let reaches = |rule: &&Value| {
            allows(rule)
                && ((has_new_clients && is_general(rule))
                    || users_of(rule).any(|user| new.contains(user)))
        };
        let reaching = others
            .into_iter()
            .filter(reaches)
            .filter_map(|rule| rule["id"].as_str());
        for place in reaching.chain((has_file && has_new_clients).then_some("auth.acl_file")) {
            let text = "permissions that the cluster has from elsewhere also apply to the imported clients";
            self.report.wider(place, text);
        }
    }
}
