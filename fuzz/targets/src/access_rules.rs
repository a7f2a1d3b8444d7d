//! The rights of a client are exactly what the access file says.
//!
//! The rules are evaluated a second time here, in the simplest way, and the results are compared. A
//! client that chooses its own names must not widen a rule, and an allow rule must not undo a deny
//! rule.
//!
//! Input: the file, U+0000, then lines: client id, user, region, and the topics and filters to ask
//! for.

use std::sync::Arc;

use meridian_access::{Access, AccessRules, RuleClient};
use meridian_mqtt::topic::{TopicFilter, TopicName};
use toml::Value;

use crate::leading_text;
use crate::topic_pattern::matches;

/// Whether `name`, put into a filter, matches only itself.
fn is_plain(name: &str) -> bool {
    !name.is_empty() && !name.starts_with('$') && !name.contains(['/', '+', '#', '\0'])
}

/// Whether `pattern`, in which `*` stands for any text, matches `name`.
fn matches_name(pattern: &str, name: &str) -> bool {
    let Some((head, rest)) = pattern.split_once('*') else {
        return pattern == name;
    };
    let (middle, tail) = rest.rsplit_once('*').unwrap_or(("", rest));
    let between = name
        .strip_prefix(head)
        .and_then(|rest| rest.strip_suffix(tail));
    let found = |rest: &str, part| Some(rest.find(part)? + str::len(part));
    let parts = middle.split('*');
    between
        .and_then(|between| {
            parts.into_iter().try_fold(between, |rest, part| {
                found(rest, part).map(|end| &rest[end..])
            })
        })
        .is_some()
}

/// The filter of a rule with the client's names filled in. `None` if the client lacks such a name,
/// or the name is not plain.
fn filled(template: &str, client: RuleClient<'_>) -> Option<String> {
    let names = [
        ("%c", Some(client.id)),
        ("${clientid}", Some(client.id)),
        ("%u", client.user),
        ("${username}", client.user),
        ("${region}", client.region),
    ];
    let found = names.map(|(place, name)| Some((template.find(place)?, place, name)));
    let Some((at, place, name)) = found.into_iter().flatten().min_by_key(|found| found.0) else {
        return Some(template.to_owned());
    };
    let name = name.filter(|name| is_plain(name))?;
    let rest = filled(&template[at + place.len()..], client)?;
    Some(format!("{}{name}{rest}", &template[..at]))
}

fn is_shared(filter: &str) -> bool {
    filter == "$share" || filter.starts_with("$share/") || filter.starts_with("$queue/")
}

/// Whether a filter is about the broker's reports, though its template names another first level.
fn is_about_reports(filter: &str, template: &str) -> bool {
    let is_geo = |text: &str| text.split('/').next() == Some("geo");
    is_geo(filter) && !is_geo(template)
}

/// The filters that the rules allow and forbid to one client, for publishing or for subscribing.
#[derive(Debug, Default)]
struct Permissions {
    allowed: Vec<String>,
    forbidden: Vec<String>,
    /// A deny rule has a filter that is not valid for this client.
    forbids_all: bool,
}

impl Permissions {
    fn of(file: &toml::Table, key: &str, client: RuleClient<'_>) -> Self {
        let texts = |rule: &Value, key: &str| -> Option<Vec<String>> {
            let list = rule.get(key)?.as_array()?;
            Some(
                list.iter()
                    .map(|text| text.as_str().unwrap_or_default().to_owned())
                    .collect(),
            )
        };
        let mut permissions = Permissions::default();
        let rules = file.get("rule").and_then(Value::as_array);
        for rule in rules.into_iter().flatten() {
            let denies = rule.get("effect").and_then(Value::as_str) == Some("deny");
            let applies = |key: &str, name: Option<&str>| {
                texts(rule, key).is_none_or(|patterns| {
                    patterns.iter().any(|pattern| {
                        let is_eligible =
                            |name: &&str| denies || !pattern.contains('*') || is_plain(name);
                        name.filter(is_eligible)
                            .is_some_and(|name| matches_name(pattern, name))
                    })
                })
            };
            if !applies("users", client.user) || !applies("clients", Some(client.id)) {
                continue;
            }
            for template in texts(rule, key).unwrap_or_default() {
                let filter = filled(&template, client);
                // The client's name can turn the filter into one that no rule may have.
                let is_valid =
                    |filter: &String| !is_shared(filter) && !is_about_reports(filter, &template);
                match filter.filter(is_valid) {
                    Some(filter) if denies => permissions.forbidden.push(filter),
                    Some(filter) => permissions.allowed.push(filter),
                    None => permissions.forbids_all |= denies,
                }
            }
        }
        permissions
    }

    fn permits(&self, topic: &str, is_enough: impl Fn(&str) -> bool) -> bool {
        let matching = |filter: &&String| matches(filter, topic);
        !self.forbids_all
            && self
                .allowed
                .iter()
                .filter(matching)
                .any(|filter| is_enough(filter))
            && !self.forbidden.iter().any(|filter| matches(filter, topic))
    }
}

/// Runs one input.
pub fn run(data: &[u8]) {
    let input = leading_text(data);
    let (file, asked) = input.split_once('\0').unwrap_or((input, ""));
    let rules = match AccessRules::parse(file) {
        Ok(rules) => rules,
        Err(mistake) => {
            assert!(!mistake.is_empty());
            return;
        }
    };
    let file: toml::Table = toml::from_str(file).expect("rules are TOML");
    let mut asked = asked.split('\n');
    let mut name = || asked.next().filter(|name| !name.is_empty());
    let client = RuleClient {
        id: name().unwrap_or("x"),
        user: name(),
        region: name(),
        own: None,
    };
    let (rights, _) = Access::new(Some(Arc::new(rules)), false).rights(client);
    let (publish, subscribe) = (
        Permissions::of(&file, "publish", client),
        Permissions::of(&file, "subscribe", client),
    );

    let asked: Vec<&str> = asked.collect();
    let names: Vec<TopicName> = asked.iter().filter_map(|text| text.parse().ok()).collect();
    let filters: Vec<TopicFilter> = asked.iter().filter_map(|text| text.parse().ok()).collect();
    for name in &names {
        let topic = name.as_str();
        // The broker's own topics: no client publishes to `$…`, and to `geo/…` only by a rule
        // that names this level.
        let is_named =
            |filter: &str| !topic.starts_with("geo/") || filter.split('/').next() == Some("geo");
        let may_publish = !topic.starts_with('$') && publish.permits(topic, is_named);
        assert_eq!(rights.may_publish(name), may_publish, "publish {topic:?}");
        let may_receive = subscribe.permits(topic, |_| true);
        assert_eq!(rights.may_receive(name), may_receive, "receive {topic:?}");
        for filter in &filters {
            let delivers = rights.may_subscribe(filter) && filter.matches(name);
            assert!(!delivers || may_receive, "{filter} delivers {topic:?}");
        }
    }
}
