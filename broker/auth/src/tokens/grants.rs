//! The role and the regions that a token gives its subject in the HTTP API.

use std::collections::BTreeMap;

use serde_json::{Map, Value};

use crate::{Grant, Role, VisibleRegions};

/// The claims with the role and the regions.
#[derive(Debug, Clone, Default)]
pub struct GrantClaims {
    /// The claim with the role: a text, or a list with several. Without it, tokens give no role.
    pub role: Option<String>,
    /// Roles by the values of that claim. If there are none, the values are the roles themselves.
    pub roles: BTreeMap<String, Role>,
    /// The claim with the regions. Without it, a token is valid for all regions.
    pub regions: Option<String>,
}

impl GrantClaims {
    /// Returns the highest role that `claims` name.
    pub(super) fn read(&self, claims: &Map<String, Value>) -> Option<Grant> {
        let values = claim_texts(claims, self.role.as_ref()?);
        let role = |value: &&str| match self.roles.is_empty() {
            true => value.parse().ok(),
            false => self.roles.get(*value).copied(),
        };
        let role = values.iter().filter_map(role).max()?;
        let regions = match &self.regions {
            None => VisibleRegions::default(),
            // A token without the claim is valid for no region.
            Some(claim) => {
                let names = claim_texts(claims, claim).into_iter();
                VisibleRegions::only(names.map(str::to_owned))
            }
        };
        Some(Grant::new(role, regions))
    }
}

/// Finds a claim by its name, or, if that begins with a slash, by a JSON pointer (RFC 6901).
fn find<'a>(claims: &'a Map<String, Value>, name: &str) -> Option<&'a Value> {
    let Some(pointer) = name.strip_prefix('/') else {
        return claims.get(name);
    };
    let (first, rest) = match pointer.find('/') {
        Some(at) => pointer.split_at(at),
        None => (pointer, ""),
    };
    let first = first.replace("~1", "/").replace("~0", "~");
    claims.get(&first)?.pointer(rest)
}

/// The text of a claim, or the texts in its list. `name` may be a JSON pointer.
#[must_use]
pub fn claim_texts<'a>(claims: &'a Map<String, Value>, name: &str) -> Vec<&'a str> {
    match find(claims, name) {
        Some(Value::String(text)) => vec![text],
        Some(Value::Array(several)) => several.iter().filter_map(Value::as_str).collect(),
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(claims: &GrantClaims, token: &Value) -> Option<Grant> {
        claims.read(token.as_object().unwrap())
    }

    #[test]
    fn the_highest_role_of_a_token_counts_and_an_unknown_one_gives_nothing() {
        let claims = GrantClaims {
            role: Some("/realm_access/roles".into()),
            ..GrantClaims::default()
        };
        let token = |roles: Value| json!({ "realm_access": { "roles": roles } });
        let role = |roles: Value| read(&claims, &token(roles)).map(|grant| grant.role);
        assert_eq!(
            role(json!(["viewer", "operator", "x"])),
            Some(Role::Operator)
        );
        assert_eq!(role(json!("dispatcher")), Some(Role::Dispatcher));
        assert_eq!(role(json!(["Admin", 7])), None);
        assert_eq!(read(&claims, &json!({ "role": "admin" })), None);
        let none = GrantClaims::default();
        assert_eq!(read(&none, &json!({ "role": "admin" })), None);
    }

    #[test]
    fn groups_of_a_provider_have_roles_and_a_token_without_regions_sees_none() {
        let claims = GrantClaims {
            role: Some("https://fleet.example/groups".into()),
            roles: BTreeMap::from([("Night shift".to_owned(), Role::Viewer)]),
            regions: Some("regions".into()),
        };
        let groups = |names: Value| json!({ "https://fleet.example/groups": names });
        assert_eq!(read(&claims, &groups(json!(["admin"]))), None);
        let mut token = groups(json!(["Night shift"]));
        assert!(!read(&claims, &token).unwrap().regions.has("hel"));
        token["regions"] = json!(["hel"]);
        let regions = read(&claims, &token).unwrap().regions;
        assert!(regions.has("hel") && !regions.has("oulu"));
    }
}
