//! The access file: a list of rules, each for some users or clients.
//!
//! ```toml
//! [[rule]]
//! clients = ["truck-*"]
//! publish = ["gps/${region}/%c/position"]
//! subscribe = ["cmd/${region}/%c/#"]
//!
//! [[rule]]
//! effect = "deny"
//! users = ["guest"]
//! subscribe = ["geo/+/+/alert/#"]
//!
//! [[rule]]
//! effect = "bind"
//! users = ["fleet"]
//! clients = ["truck-*"]
//! ```
//!
//! A value is put into a filter literally, and never if it holds `/`, `+` or `#` or begins with
//! `$`. So a client id cannot widen a rule (CVE-2017-7650), and is never part of a regular
//! expression (CVE-2026-44838).

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};

use meridian_mqtt::topic::TopicFilter;
use meridian_settings::toml_mistake;
use serde::{Deserialize, Serialize};

use super::RuleClient;
use super::client_ids::Binding;
use super::index::{id_with_user, starts};
use super::names::{NamePattern, client_patterns, user_patterns};
use super::placeholder::{PlaceholderSegment, parts};
use super::rights::{GEO, GrantedLists};
use super::tenants::NamedClient;

/// Maximum size of an access file, bytes.
const FILE_BYTES_MAX: u64 = 16 << 20;
/// So many bytes of a filter that each client copies count like one more placeholder.
const PLACEHOLDER_BYTES: usize = 128;

static NEXT_SERIAL: AtomicU64 = AtomicU64::new(0);

/// Reason why an access file cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum AclError {
    /// The file cannot be read.
    #[error("{path}: {source}")]
    Read {
        /// Path of the file.
        path: PathBuf,
        /// Cause.
        #[source]
        source: std::io::Error,
    },
    /// The file is not valid.
    #[error("{path}, {message}")]
    Parse {
        /// Path of the file.
        path: PathBuf,
        /// Mistake, with its place.
        message: String,
    },
}

/// All rules. Their order has no effect: a forbidding rule wins over all allowing ones.
#[derive(Debug, Default)]
pub struct AccessRules {
    list: Vec<AccessRule>,
    bindings: Vec<Binding>,
}

#[derive(Debug)]
pub(super) struct AccessRule {
    /// Its place in the list of the file.
    pub(super) at: usize,
    /// No other rule of this process has this number.
    pub(super) serial: u64,
    pub(super) denies: bool,
    /// `None` for a rule of the provider.
    tenant: Option<Box<str>>,
    /// `None`: all clients, also those without a proved user.
    users: Option<Vec<NamePattern>>,
    clients: Option<Vec<NamePattern>>,
    publish: Vec<FilterTemplate>,
    subscribe: Vec<FilterTemplate>,
}

/// A valid rule of either kind.
#[derive(Debug)]
pub(super) enum CheckedRule {
    Topics(AccessRule),
    ClientIds(Binding),
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RulesFile {
    #[serde(default)]
    rule: Vec<RuleText>,
}

/// A rule as it is written, before it is checked.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct RuleText {
    /// Its effect.
    #[serde(default)]
    pub effect: RuleEffect,
    /// The tenant to whose clients it applies; `None` for all clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// Patterns of proved users; `None` for all clients.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub users: Option<Vec<String>>,
    /// Patterns of client ids; `None` for all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub clients: Option<Vec<String>>,
    /// Topic filters for publishing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub publish: Vec<String>,
    /// Topic filters for subscribing.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub subscribe: Vec<String>,
}

impl RuleText {
    /// Says why a forbidden filter forbids nothing, if the rule has such a filter.
    #[must_use]
    pub fn idle_denial(&self) -> Option<String> {
        let prefixes = ["$protobuf/", "$geo/"];
        let is_idle = |filter: &&String| prefixes.iter().any(|it| filter.starts_with(it));
        let idle = self.subscribe.iter().find(is_idle);
        idle.filter(|_| self.effect == RuleEffect::Deny).map(|filter| {
            format!(
                "`{filter}` forbids nothing, because such subscriptions are checked by the topics \
                 that they select: forbid those, such as geo/+/+/position"
            )
        })
    }
}

/// The effect of a rule.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RuleEffect {
    /// It allows its topics.
    #[default]
    Allow,
    /// It forbids its topics.
    Deny,
    /// Its users and its client ids belong together.
    Bind,
}

/// The rules in the text of an access file, not checked yet.
///
/// # Errors
/// Says what is wrong, and where.
pub fn read_rules(content: &str) -> Result<Vec<RuleText>, String> {
    let file: RulesFile =
        toml::from_str(content).map_err(|error| toml_mistake(content, &error).to_string())?;
    Ok(file.rule)
}

impl CheckedRule {
    /// Checks the rule at the place `at` of its list. An error begins with its key.
    pub(super) fn new(at: usize, rule: &RuleText) -> Result<Self, String> {
        let users = rule.users.as_deref().map(user_patterns).transpose()?;
        let clients = rule.clients.as_deref().map(client_patterns).transpose()?;
        let tenant = rule.tenant.as_deref().map(Box::from);
        if rule.effect == RuleEffect::Bind {
            let names_topics = !rule.publish.is_empty() || !rule.subscribe.is_empty();
            let client_ids = clients.filter(|_| !names_topics).ok_or(
                "effect: a rule with `bind` requires `clients`, and must not have `publish` or `subscribe`",
            )?;
            return Ok(CheckedRule::ClientIds(Binding::new(
                tenant, users, client_ids,
            )));
        }
        Ok(CheckedRule::Topics(AccessRule {
            at,
            serial: NEXT_SERIAL.fetch_add(1, Ordering::Relaxed),
            denies: rule.effect == RuleEffect::Deny,
            tenant,
            users,
            clients,
            publish: templates("publish", &rule.publish)?,
            subscribe: templates("subscribe", &rule.subscribe)?,
        }))
    }

    /// The tenant to whose clients it applies; `None` for all clients.
    pub(super) fn tenant(&self) -> Option<&str> {
        match self {
            CheckedRule::Topics(rule) => rule.tenant.as_deref(),
            CheckedRule::ClientIds(binding) => binding.tenant.as_deref(),
        }
    }

    /// The patterns of its users, and those of its client ids.
    pub(super) fn patterns(&self) -> [Option<&[NamePattern]>; 2] {
        match self {
            CheckedRule::Topics(rule) => [rule.users.as_deref(), rule.clients.as_deref()],
            CheckedRule::ClientIds(binding) => binding.patterns(),
        }
    }

    /// Beginnings of user names, or else of client ids with their users. The rule allows nothing
    /// to a client whose names begin otherwise.
    pub(super) fn narrowest_starts(&self) -> (Vec<String>, Vec<String>) {
        let [users, ids] = self.patterns();
        let is_exact = |id: &NamePattern| !id.is_wild() && !id.has_user();
        let are_exact = ids.is_some_and(|ids| ids.iter().all(is_exact));
        let (mut users, ids) = (starts(users), starts(ids));
        // One user may have many client ids, and many users the same one.
        if are_exact {
            if users.len() > 1 && ids.len() > 1 {
                users = starts(None);
            }
            let of_id = |id| users.iter().map(move |user| id_with_user(id, user));
            return (
                Vec::new(),
                ids.iter().map(String::as_str).flat_map(of_id).collect(),
            );
        }
        // Both must match, so one of them is enough.
        match users.iter().any(String::is_empty) {
            true => (Vec::new(), ids),
            false => (users, Vec::new()),
        }
    }

    /// The beginnings of user names and of client ids under which an index has the rule. A binding
    /// also concerns the clients that have only one of its names.
    pub(super) fn starts(&self) -> (Vec<String>, Vec<String>) {
        match self {
            CheckedRule::ClientIds(binding) => binding.starts(),
            CheckedRule::Topics(_) => self.narrowest_starts(),
        }
    }
}

impl AccessRules {
    /// Reads an access file. An empty file is valid, and allows nothing.
    ///
    /// # Errors
    /// [`AclError`] names the file and the place.
    pub fn load(path: &Path) -> Result<Self, AclError> {
        let read = || {
            let bytes = std::fs::metadata(path)?.len();
            if bytes > FILE_BYTES_MAX {
                return Err(std::io::Error::other(format!(
                    "the file has {bytes} bytes; the limit is {FILE_BYTES_MAX}"
                )));
            }
            std::fs::read_to_string(path)
        };
        let content = read().map_err(|source| AclError::Read {
            path: path.to_owned(),
            source,
        })?;
        let rules = Self::parse(&content).map_err(|message| AclError::Parse {
            path: path.to_owned(),
            message,
        })?;
        if rules.list.is_empty() {
            tracing::warn!(
                path = %path.display(),
                "The access file has no rules for topics: no client may publish or subscribe"
            );
        }
        Ok(rules)
    }

    /// Reads the text of an access file.
    ///
    /// # Errors
    /// Says what is wrong, and where.
    pub fn parse(content: &str) -> Result<Self, String> {
        let list = read_rules(content)?;
        // A refusal would stop a node whose file has such a rule.
        for idle in list.iter().filter_map(RuleText::idle_denial) {
            tracing::warn!("In the access file, {idle}");
        }
        Self::from_list("rule", &list)
    }

    /// Checks the rules of an access file. Error messages begin with `key`.
    fn from_list(key: &str, list: &[RuleText]) -> Result<Self, String> {
        let mut rules = AccessRules::default();
        for (at, rule) in list.iter().enumerate() {
            match CheckedRule::new(at, rule).map_err(|error| format!("{key}[{at}].{error}"))? {
                CheckedRule::Topics(rule) => rules.list.push(rule),
                CheckedRule::ClientIds(binding) => rules.bindings.push(binding),
            }
        }
        Ok(rules)
    }

    /// Whether there are no rules about topics.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.list.is_empty()
    }

    /// Whether any rule binds client ids to users.
    #[must_use]
    pub fn bind_client_ids(&self) -> bool {
        !self.bindings.is_empty()
    }

    pub(super) fn bindings(&self) -> &[Binding] {
        &self.bindings
    }

    pub(super) fn about_topics(&self) -> &[AccessRule] {
        &self.list
    }
}

/// Rules that came with a client's credential, as a JSON array of objects with the keys of a rule
/// in an access file. They apply to this client only, in addition to the file.
#[derive(Debug)]
pub struct OwnRules {
    rules: AccessRules,
    /// The array as JSON, without whitespace.
    json: String,
}

impl OwnRules {
    /// Reads an array of rules.
    ///
    /// # Errors
    /// Says what is wrong, and where.
    pub fn read(value: &serde_json::Value) -> Result<Self, String> {
        let list = Vec::<RuleText>::deserialize(value);
        let list = list.map_err(|error| format!("rules: {error}"))?;
        let rules = AccessRules::from_list("rules", &list)?;
        if rules.bind_client_ids() {
            return Err("rules: `bind` is allowed only in the access file".to_owned());
        }
        Ok(OwnRules {
            rules,
            json: value.to_string(),
        })
    }

    /// Reads the text that [`OwnRules::json`] returned.
    ///
    /// # Errors
    /// Says what is wrong, and where.
    pub fn parse(json: &str) -> Result<Self, String> {
        let value: serde_json::Value =
            serde_json::from_str(json).map_err(|error| format!("rules: {error}"))?;
        Self::read(&value)
    }

    /// The rules as text, for storage beyond the end of the connection.
    #[must_use]
    pub fn json(&self) -> &str {
        &self.json
    }

    pub(super) fn rules(&self) -> &AccessRules {
        &self.rules
    }
}

impl AccessRule {
    /// The filters that the rule gives `client`, for publishing or else for subscribing. A filter
    /// is `None` if a placeholder has no value for this client.
    pub(super) fn filters(
        &self,
        client: NamedClient<'_>,
        publishes: bool,
    ) -> Vec<Option<TopicFilter>> {
        let templates = match publishes {
            _ if self.patterns_for(client).is_none() => return Vec::new(),
            true => &self.publish,
            false => &self.subscribe,
        };
        templates.iter().map(|one| one.fill(client.short)).collect()
    }

    pub(super) fn templates(&self) -> impl Iterator<Item = &FilterTemplate> {
        self.publish.iter().chain(&self.subscribe)
    }

    /// Adds the `wanted` filters for a client that the rule concerns.
    pub(super) fn grant(
        &self,
        client: NamedClient<'_>,
        wanted: fn(&FilterTemplate) -> bool,
        granted: &mut GrantedLists,
    ) {
        let GrantedLists { publish, subscribe } = granted;
        for (templates, grants) in [(&self.publish, publish), (&self.subscribe, subscribe)] {
            for template in templates.iter().filter(|template| wanted(template)) {
                match (template.fill(client.short), self.denies) {
                    (Some(filter), true) => grants.deny.push(filter),
                    (Some(filter), false) => grants.allow.push(filter),
                    // An allowing rule that cannot be filled in has no effect. For a forbidding
                    // one, the forbidden topics are unknown, so everything is forbidden.
                    (None, true) => grants.nothing = true,
                    (None, false) => {}
                }
            }
        }
    }

    /// The patterns that name `client`; `None` if the rule does not concern it.
    pub(super) fn patterns_for(&self, client: NamedClient<'_>) -> Option<MatchedPatterns<'_>> {
        let fits = |pattern: &NamePattern, name: &str| {
            // In an allowing rule, a pattern with `*` does not match a name that could stand for
            // several names in a topic filter.
            (self.denies || !pattern.is_wild() || is_plain(name))
                && pattern.matches(name, client.short)
        };
        let owner = self.tenant.as_deref();
        if !client.follows(owner) {
            return None;
        }
        let has_user = |one: &&NamePattern| client.users(owner).any(|user| fits(one, user));
        let has_id = |one: &&NamePattern| client.ids().any(|id| fits(one, id));
        // The least pattern has the shortest beginning, so most clients have it in common.
        let user = match &self.users {
            Some(users) => Some(users.iter().filter(has_user).min()?),
            None => None,
        };
        let id = match &self.clients {
            Some(ids) => Some(ids.iter().filter(has_id).min()?),
            None => None,
        };
        Some((owner, user, id))
    }
}

/// The tenant of a rule, and its patterns for the user and the id of one client.
type MatchedPatterns<'a> = (
    Option<&'a str>,
    Option<&'a NamePattern>,
    Option<&'a NamePattern>,
);

/// Whether `value`, as a level of a topic filter or a part of one, matches only itself.
fn is_plain(value: &str) -> bool {
    !value.is_empty() && !value.starts_with('$') && !value.contains(['/', '+', '#', '\0'])
}

/// Topic filter with placeholders for data of a client.
#[derive(Debug, Clone)]
pub(super) struct FilterTemplate(Vec<PlaceholderSegment>);

fn templates(key: &str, texts: &[String]) -> Result<Vec<FilterTemplate>, String> {
    let template = |(at, text): (usize, &String)| {
        FilterTemplate::parse(text).map_err(|error| format!("{key}[{at}]: `{text}`: {error}"))
    };
    texts.iter().enumerate().map(template).collect()
}

impl FilterTemplate {
    pub(super) fn parse(source: &str) -> Result<Self, String> {
        let template = FilterTemplate(parts(source)?);
        let sample = RuleClient {
            id: "x",
            user: Some("x"),
            region: Some("x"),
            own: None,
        };
        match template.filter(sample) {
            None => Err("is not a topic filter".to_owned()),
            Some(filter) if filter.share().is_some() => {
                Err("write the filter without $share/GROUP/: the rule also applies to shared subscriptions".into())
            }
            Some(_) => Ok(template),
        }
    }

    /// Returns the filter for `client`, or `None` if a value is missing or could match more than
    /// itself.
    pub(super) fn fill(&self, client: RuleClient<'_>) -> Option<TopicFilter> {
        // `$%c/g/#` with the client id `share` would match all topics, and `%c/#` with the client
        // id `geo` the positions of all devices.
        let is_harmless = |filter: &TopicFilter| {
            let is_geo = filter.levels().next() == Some(GEO);
            filter.share().is_none() && (!is_geo || self.names_geo())
        };
        self.filter(client).filter(is_harmless)
    }

    /// Whether all clients get the same filter.
    pub(super) fn is_fixed(&self) -> bool {
        matches!(self.0[..], [PlaceholderSegment::Text(_)])
    }

    /// The size of the copy that each client has, in placeholders.
    pub(super) fn copy_cost(&self) -> usize {
        let cost = |part: &PlaceholderSegment| match part {
            PlaceholderSegment::Text(_) if self.is_fixed() => 0,
            PlaceholderSegment::Text(text) => text.len() / PLACEHOLDER_BYTES,
            PlaceholderSegment::Of(_) => 1,
        };
        self.0.iter().map(cost).sum()
    }

    /// Whether the first level is `geo` without any placeholder.
    fn names_geo(&self) -> bool {
        matches!(self.0.first(), Some(PlaceholderSegment::Text(text)) if text.split('/').next() == Some(GEO))
    }

    fn filter(&self, client: RuleClient<'_>) -> Option<TopicFilter> {
        let mut filter = String::new();
        for part in &self.0 {
            filter.push_str(match part {
                PlaceholderSegment::Text(text) => text,
                PlaceholderSegment::Of(place) => {
                    place.value(client).filter(|value| is_plain(value))?
                }
            });
        }
        filter.parse().ok()
    }
}
