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

use meridian_mqtt::topic::TopicFilter;
use meridian_settings::toml_mistake;
use serde::Deserialize;

use super::RuleClient;
use super::client_ids::{self, Binding};
use super::names::{NamePattern, client_patterns, user_patterns};
use super::placeholder::{PlaceholderSegment, parts};
use super::rights::{GEO, GrantedFilter};

/// Maximum size of an access file, bytes.
const FILE_BYTES_MAX: u64 = 16 << 20;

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
struct AccessRule {
    /// Its place in the list of the file.
    at: usize,
    denies: bool,
    /// `None`: all clients, also those without a proved user.
    users: Option<Vec<NamePattern>>,
    clients: Option<Vec<NamePattern>>,
    publish: Vec<FilterTemplate>,
    subscribe: Vec<FilterTemplate>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RulesFile {
    #[serde(default)]
    rule: Vec<FileRule>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct FileRule {
    #[serde(default)]
    effect: RuleEffect,
    users: Option<Vec<String>>,
    clients: Option<Vec<String>>,
    #[serde(default)]
    publish: Vec<String>,
    #[serde(default)]
    subscribe: Vec<String>,
}

#[derive(Deserialize, Default, Clone, Copy, PartialEq, Eq)]
#[serde(rename_all = "lowercase")]
enum RuleEffect {
    #[default]
    Allow,
    Deny,
    Bind,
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
        let file: RulesFile =
            toml::from_str(content).map_err(|error| toml_mistake(content, &error).to_string())?;
        Self::from_list("rule", file.rule)
    }

    /// Checks the rules of an access file. Error messages begin with `key`.
    fn from_list(key: &str, list: Vec<FileRule>) -> Result<Self, String> {
        let mut rules = AccessRules::default();
        for (at, rule) in list.into_iter().enumerate() {
            let place = |error| format!("{key}[{at}].{error}");
            let users = rule.users.as_deref().map(user_patterns).transpose();
            let users = users.map_err(place)?;
            let clients = rule.clients.as_deref().map(client_patterns).transpose();
            let clients = clients.map_err(place)?;
            if rule.effect == RuleEffect::Bind {
                let names_topics = !rule.publish.is_empty() || !rule.subscribe.is_empty();
                let Some(client_ids) = clients.filter(|_| !names_topics) else {
                    return Err(place(
                        "effect: a rule with `bind` requires `clients`, and must not have `publish` or `subscribe`"
                            .to_owned(),
                    ));
                };
                rules.bindings.push(Binding::new(users, client_ids));
                continue;
            }
            rules.list.push(AccessRule {
                at,
                denies: rule.effect == RuleEffect::Deny,
                users,
                clients,
                publish: templates("publish", &rule.publish).map_err(place)?,
                subscribe: templates("subscribe", &rule.subscribe).map_err(place)?,
            });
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

    /// Whether `client` may connect with its client id.
    pub(super) fn may_connect(&self, client: RuleClient<'_>) -> bool {
        client_ids::may_connect(&self.bindings, client)
    }

    /// Calls `visit` with each filter that the rules give `client`, for publishing or else for
    /// subscribing: the place of the rule, whether it forbids, and the filter. The filter is `None`
    /// if a placeholder has no value for this client.
    pub(super) fn visit(
        &self,
        client: RuleClient<'_>,
        publishes: bool,
        visit: &mut dyn FnMut(usize, bool, Option<TopicFilter>),
    ) {
        for rule in self.list.iter().filter(|rule| rule.concerns(client)) {
            let templates = if publishes {
                &rule.publish
            } else {
                &rule.subscribe
            };
            for template in templates {
                visit(rule.at, rule.denies, template.fill(client));
            }
        }
    }

    /// Adds the filters that the rules give `client`.
    pub(super) fn grant(&self, client: RuleClient<'_>, granted: &mut GrantedFilter) {
        for rule in self.list.iter().filter(|rule| rule.concerns(client)) {
            let GrantedFilter { publish, subscribe } = &mut *granted;
            for (templates, grants) in [(&rule.publish, publish), (&rule.subscribe, subscribe)] {
                for template in templates {
                    match (template.fill(client), rule.denies) {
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
        let list = Vec::deserialize(value).map_err(|error| format!("rules: {error}"))?;
        let rules = AccessRules::from_list("rules", list)?;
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
    fn concerns(&self, client: RuleClient<'_>) -> bool {
        let fits = |pattern: &NamePattern, name: &str| {
            // In an allowing rule, a pattern with `*` does not match a name that could stand for
            // several names in a topic filter.
            (self.denies || !pattern.is_wild() || is_plain(name)) && pattern.matches(name, client)
        };
        let any = |patterns: &Option<Vec<NamePattern>>, name: Option<&str>| match (patterns, name) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(patterns), Some(name)) => patterns.iter().any(|pattern| fits(pattern, name)),
        };
        any(&self.users, client.user) && any(&self.clients, Some(client.id))
    }
}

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
