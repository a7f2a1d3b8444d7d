//! Reads the name and the groups of a user from the claims of its provider. Pure code.

use meridian_auth::claim_texts;
use serde_json::{Map, Value};

use super::{CompanyError, is_name};

const EMAIL: &str = "email";
const EMAIL_VERIFIED: &str = "email_verified";

/// The claims of an ID token, and later also those of the user info.
pub(super) struct UserClaims(pub(super) Map<String, Value>);

impl UserClaims {
    /// The name in `claim`, unless it is an address that the provider calls unverified.
    pub(super) fn name(&self, claim: &str) -> Option<&str> {
        let name = claim_texts(&self.0, claim)
            .into_iter()
            .find(|name| is_name(name));
        name.filter(|_| member(claim) != EMAIL || self.is_verified() != Some(false))
    }

    /// The groups in `claim`. Many providers let a user enter any address, so an address gives
    /// rights only if it is verified.
    pub(super) fn groups(&self, claim: &str) -> Vec<&str> {
        match member(claim) == EMAIL && self.is_verified() != Some(true) {
            true => Vec::new(),
            false => claim_texts(&self.0, claim),
        }
    }

    /// Whether the provider only refers to another source for `claim` (OpenID Connect Core
    /// §5.6.2). Entra ID does so for a user with more than 200 groups.
    pub(super) fn is_left_out(&self, claim: &str) -> bool {
        let names = self.0.get("_claim_names");
        names.is_some_and(|names| names.get(member(claim)).is_some())
    }

    /// Adds the claims that the ID token lacks (OpenID Connect Core §5.3.2).
    pub(super) fn add(&mut self, mut user_info: Map<String, Value>) -> Result<(), CompanyError> {
        if user_info.get("sub") != self.0.get("sub") {
            return Err(CompanyError::refused(
                "the user info is about another user (sub)",
            ));
        }
        // The mark counts only for the address that it came with.
        match self.0.get(EMAIL) {
            None => drop(self.0.remove(EMAIL_VERIFIED)),
            address if address != user_info.get(EMAIL) => drop(user_info.remove(EMAIL_VERIFIED)),
            Some(_) => {}
        }
        for (name, value) in user_info {
            self.0.entry(name).or_insert(value);
        }
        Ok(())
    }

    /// Some providers send the mark as text.
    fn is_verified(&self) -> Option<bool> {
        let mark = self.0.get(EMAIL_VERIFIED)?;
        mark.as_bool().or_else(|| mark.as_str()?.parse().ok())
    }
}

/// A claim may be written as a JSON pointer.
fn member(claim: &str) -> &str {
    claim.strip_prefix('/').unwrap_or(claim)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn object(value: &Value) -> Map<String, Value> {
        value.as_object().unwrap().clone()
    }

    #[test]
    fn user_info_adds_claims_of_the_same_subject_only() {
        let mut claims = UserClaims(object(&json!({ "sub": "1", "name": "ann" })));
        let user_info = |sub: &str| object(&json!({ "sub": sub, "name": "bob", "groups": "a" }));
        assert!(claims.add(user_info("2")).is_err());
        claims.add(user_info("1")).unwrap();
        assert_eq!(
            (claims.name("name"), claims.groups("groups")),
            (Some("ann"), vec!["a"])
        );
    }

    #[test]
    fn an_address_counts_only_with_its_own_mark() {
        let verified = |address: &str| json!({ "email": address, "email_verified": "true" });
        for (token, user_info, count) in [
            (json!({ "email": "a" }), json!({}), 0),
            (json!({ "email": "a" }), verified("a"), 1),
            (json!({ "email": "a" }), verified("b"), 0),
            (
                json!({ "email_verified": true }),
                json!({ "email": "a" }),
                0,
            ),
            (json!({}), verified("a"), 1),
        ] {
            let mut claims = UserClaims(object(&token));
            claims.add(object(&user_info)).unwrap();
            assert_eq!(claims.groups("/email").len(), count, "{token} {user_info}");
        }
    }
}
