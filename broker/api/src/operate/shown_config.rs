//! The parts of the node's configuration that a caller may see.

use meridian_auth::{Role, Scope};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::Api;

/// An unsafe setting.
#[derive(Serialize, Deserialize)]
pub(super) struct SettingWarning {
    pub(super) key: String,
    pub(super) detail: String,
}

/// Whether a caller may read the whole configuration, and the state of the sinks.
pub(super) fn sees_all(scope: &Scope, role: Role) -> bool {
    scope.tenant().is_none() && role >= Role::Operator
}

/// The configuration for a caller with this scope and role.
pub(super) fn config_for(api: &Api, scope: &Scope, role: Role) -> Value {
    let mut config = api.config.clone();
    let is_provider = scope.tenant().is_none();
    if is_provider && api.node.broker.auth.cluster().has_tenants() {
        // The page must then tell equal names of devices apart.
        config["dashboard"]["tenants"] = true.into();
    }
    if sees_all(scope, role) {
        config["warnings"] = json!(warnings(api));
        return config;
    }
    // These two keys name regions and devices that the caller may not be allowed to see.
    let mut geo = config["geo"].as_object().cloned().unwrap_or_default();
    geo.retain(|key, _| key != "region" && key != "regions");
    // The patterns of inputs may name the regions of other tenants.
    geo.retain(|key, _| is_provider || key == "device_scope");
    let mut dashboard = config["dashboard"].clone();
    if !is_provider && dashboard["map"].is_string() {
        // The page needs to know that there is a file, and not its place on the node.
        dashboard["map"] = "map.pmtiles".into();
    }
    json!({ "node": { "id": config["node"]["id"] }, "geo": geo, "dashboard": dashboard })
}

/// The warnings, without those about missing users and rules if the cluster has them.
pub(super) fn warnings(api: &Api) -> Vec<SettingWarning> {
    let broker = &api.node.broker;
    let is_closed = api.config["auth"]["allow_anonymous"] == false;
    let is_settled = |warning: &SettingWarning| match warning.key.as_str() {
        "auth.allow_anonymous" => is_closed && broker.auth.cluster().user_count() > 0,
        "auth.acl_file" => broker.access.cluster().is_enforced(),
        _ => false,
    };
    let mut warnings = Vec::deserialize(&api.config["warnings"])
        .expect("the shown configuration lists its warnings with key and detail");
    warnings.retain(|warning| !is_settled(warning));
    warnings
}
