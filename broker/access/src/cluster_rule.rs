//! One access rule of the cluster.

use std::sync::Arc;

use super::client_limits::RuleLoad;
use super::file::{AccessRule, CheckedRule, RuleEffect, RuleText};

/// Client ids with `%u` in a rule that binds them. Each needs a pattern for each user of the rule.
const IDS_WITH_USER_MAX: usize = 8;

/// A valid rule.
#[derive(Debug)]
pub struct ClusterRule {
    /// Smaller than the [`RuleText`], which only lists need.
    json: Box<str>,
    /// Equal for rules with the same tenant, effect, users and client ids.
    pub(super) audience: Arc<str>,
    pub(super) checked: CheckedRule,
}

impl ClusterRule {
    /// Checks a rule.
    ///
    /// # Errors
    /// The key, and what is wrong with it.
    pub fn new(text: &RuleText) -> Result<Self, String> {
        let ids = text.clients.iter().flatten();
        let with_user = ids.filter(|id| id.contains("%u") || id.contains("${username}"));
        if text.effect == RuleEffect::Bind && with_user.count() > IDS_WITH_USER_MAX {
            return Err(format!(
                "clients: more than {IDS_WITH_USER_MAX} client ids have %u: split the rule"
            ));
        }
        let json = serde_json::to_string(text).map_err(|error| error.to_string())?;
        let audience = (&text.tenant, text.effect, &text.users, &text.clients);
        let audience = serde_json::to_string(&audience).map_err(|error| error.to_string())?;
        Ok(ClusterRule {
            json: json.into(),
            audience: audience.into(),
            checked: CheckedRule::new(0, text)?,
        })
    }

    /// Reads the text that [`ClusterRule::json`] returned.
    ///
    /// # Errors
    /// Says what is wrong.
    pub fn parse(json: &[u8]) -> Result<Self, String> {
        Self::new(&serde_json::from_slice(json).map_err(|error| error.to_string())?)
    }

    /// Stands in for a rule that cannot be read, which may have been any prohibition.
    ///
    /// # Panics
    /// Never: the filters are valid.
    #[must_use]
    pub fn forbidding_all() -> Self {
        let all = vec!["#".to_owned(), "$SYS/#".to_owned()];
        let text = RuleText {
            effect: RuleEffect::Deny,
            publish: all.clone(),
            subscribe: all,
            ..RuleText::default()
        };
        Self::new(&text).expect("the filters are valid")
    }

    /// The [`RuleText`] as JSON. Equal rules have equal texts.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.json
    }

    /// The tenant to whose clients it applies; `None` for a rule of the provider.
    #[must_use]
    pub fn tenant(&self) -> Option<&str> {
        self.checked.tenant()
    }

    /// Its share in the limits of a client.
    #[must_use]
    pub fn load(&self) -> RuleLoad {
        RuleLoad::of(&self.checked, &self.audience)
    }

    /// `None` if it binds client ids.
    pub(super) fn about_topics(&self) -> Option<&AccessRule> {
        match &self.checked {
            CheckedRule::Topics(rule) => Some(rule),
            CheckedRule::ClientIds(_) => None,
        }
    }
}
