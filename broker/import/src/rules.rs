//! Collects the rules of another product in their order, and writes them as ours.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use crate::audience::RuleAudience;
use crate::order::{OrderedRule, TopicUse, without_order};
use crate::report::ImportReport;
use crate::topics::{TranslatedTopic, has_placeholder};

pub(crate) const PUBLISH: &[TopicUse] = &[TopicUse::Publish];
pub(crate) const SUBSCRIBE: &[TopicUse] = &[TopicUse::Subscribe];
pub(crate) const BOTH: &[TopicUse] = &[TopicUse::Publish, TopicUse::Subscribe];

/// Filters beyond this size begin a further rule, as the HTTP API limits the size of each.
const RULE_BYTES_MAX: usize = 6000;

/// An access rule, with the keys of a `[[rule]]`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct ImportedRule {
    effect: &'static str,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    users: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    clients: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    publish: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscribe: Vec<String>,
}

/// A rule of the source without its topic.
#[derive(Clone, Copy)]
pub(crate) struct RuleHead<'a> {
    pub(crate) place: &'a str,
    pub(crate) denies: bool,
    pub(crate) audience: &'a RuleAudience,
    pub(crate) actions: &'a [TopicUse],
}

/// Rules of which the first match decides. A topic without a match is forbidden.
#[derive(Default)]
pub(crate) struct RuleList {
    ordered: Vec<OrderedRule>,
    bindings: Vec<ImportedRule>,
}

impl RuleList {
    /// Adds a rule. If it cannot be expressed, a permission is left out and a prohibition widened.
    pub(crate) fn add(
        &mut self,
        head: RuleHead<'_>,
        topic: &TranslatedTopic,
        report: &mut ImportReport,
    ) {
        let RuleHead { place, denies, .. } = head;
        let inexact = (!topic.is_exact).then_some("such a topic or placeholder");
        if let Some(lacks) = head.audience.lacks.or(inexact) {
            let reason = format!("access rules cannot express {lacks}");
            if !denies {
                report.left_out(place, &format!("a permission, because {reason}"));
                return;
            }
            report.differs(
                place,
                &format!("a prohibition now forbids more, because {reason}"),
            );
        }
        if has_placeholder(&topic.filter) {
            let text = "a name with /, + or # is not inserted into a topic: such a permission gives the client nothing, and such a prohibition forbids it everything";
            report.differs(place, text);
        }
        let is_reserved = topic.filter.starts_with('$') || topic.filter.starts_with("geo/");
        for &action in head.actions {
            if is_reserved && !denies && action == TopicUse::Publish {
                let text =
                    "a permission to publish under $ or geo/, which are the topics of the broker";
                report.left_out(place, text);
                continue;
            }
            self.ordered.push(OrderedRule {
                place: place.to_owned(),
                denies,
                audience: RuleAudience {
                    lacks: None,
                    ..head.audience.clone()
                },
                action,
                filter: topic.filter.clone(),
            });
        }
    }

    /// Limits `user` to these patterns of client ids.
    pub(crate) fn bind(&mut self, user: &str, clients: impl IntoIterator<Item = String>) {
        self.bindings
            .extend(clients.into_iter().map(|client| ImportedRule {
                effect: "bind",
                users: vec![user.to_owned()],
                clients: vec![client],
                ..ImportedRule::default()
            }));
    }

    /// Writes the rules, with one for each effect and audience.
    pub(crate) fn finish(self, report: &mut ImportReport) -> Vec<ImportedRule> {
        let mut grouped: BTreeMap<(RuleAudience, bool), BTreeSet<(bool, String)>> = BTreeMap::new();
        for mut rule in without_order(&self.ordered, report) {
            // A prohibition that cannot be filled in would forbid anonymous clients everything.
            if rule.denies && rule.filter.contains("%u") {
                rule.audience.user.get_or_insert_with(|| "*".to_owned());
            }
            let filters = grouped.entry((rule.audience, rule.denies)).or_default();
            filters.insert((rule.action == TopicUse::Publish, rule.filter));
        }
        if grouped.is_empty() {
            // A cluster without any rule allows everything. This one forbids nothing new.
            let filters = BTreeSet::from([(true, "$SYS/#".to_owned())]);
            grouped.insert((RuleAudience::default(), true), filters);
        }
        let mut rules = self.bindings;
        for ((audience, denies), filters) in grouped {
            let empty = ImportedRule {
                effect: if denies { "deny" } else { "allow" },
                users: audience.user.into_iter().collect(),
                clients: audience.client.into_iter().collect(),
                ..ImportedRule::default()
            };
            let (mut rule, mut bytes) = (empty.clone(), 0);
            for (publishes, filter) in filters {
                if bytes > RULE_BYTES_MAX {
                    rules.push(std::mem::replace(&mut rule, empty.clone()));
                    bytes = 0;
                }
                bytes += filter.len() + "\"\",".len();
                match publishes {
                    true => rule.publish.push(filter),
                    false => rule.subscribe.push(filter),
                }
            }
            rules.push(rule);
        }
        rules
    }
}
