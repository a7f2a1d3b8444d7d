//! Turns rules of which the first match decides into rules of which a prohibition wins.
//!
//! With all prohibitions kept, no right grows. But a prohibition would then also win over the
//! permissions before it: a last rule "forbid everything" would leave nothing. Such a prohibition
//! is therefore cut down to the permissions behind it, since no imported rule allows others.

use std::collections::HashMap;
use std::ops::Range;

use meridian_mqtt::topic::TopicFilter;

use crate::audience::RuleAudience;
use crate::report::ImportReport;
use crate::topics::has_placeholder;

/// A prohibition with more permissions behind it is kept whole.
const PIECES_MAX: usize = 16;
/// Permissions that the prohibition for one name is compared with. Beyond them, it is kept whole.
const COMPARISONS_MAX: usize = 2000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum TopicUse {
    Publish,
    Subscribe,
}

/// A permission or a prohibition of one filter.
#[derive(Debug, Clone)]
pub(crate) struct OrderedRule {
    pub(crate) place: String,
    pub(crate) denies: bool,
    pub(crate) audience: RuleAudience,
    pub(crate) action: TopicUse,
    pub(crate) filter: String,
}

/// Returns rules without an order that allow nothing that `rules` forbid.
pub(crate) fn without_order(rules: &[OrderedRule], report: &mut ImportReport) -> Vec<OrderedRule> {
    let permissions = PermissionIndex::new(rules);
    let mut result = Vec::new();
    for (at, rule) in rules.iter().enumerate() {
        if !rule.denies {
            result.push(rule.clone());
            continue;
        }
        let hides_earlier = |filter: &str| {
            let earlier = permissions.overlapping(rule, &shape(filter, "+"), 0..at);
            earlier.is_none_or(|found| !found.is_empty())
        };
        // The old broker may insert a value with several levels.
        let forbidden = shape(&rule.filter, "#");
        // Kept whole, such a rule would also shut out the clients that the cluster has already.
        let is_total = rule.filter == "#" && rule.audience == RuleAudience::default();
        let filters = match permissions.overlapping(rule, &forbidden, at..rules.len()) {
            Some(later) if is_total || hides_earlier(&rule.filter) => {
                let text = "a prohibition is cut down to the imported permissions behind it: it does not hold against rules from elsewhere";
                report.differs(&rule.place, text);
                let piece = |at: usize| {
                    let is_covered = forbidden.covers(&permissions.shapes[at]);
                    match is_covered && !has_placeholder(&rule.filter) {
                        true => &rules[at].filter,
                        false => &rule.filter,
                    }
                };
                later.into_iter().map(piece).collect()
            }
            _ => vec![&rule.filter],
        };
        if filters.iter().any(|filter| hides_earlier(filter)) {
            let text =
                "this prohibition now also wins over permissions that had precedence over it";
            report.differs(&rule.place, text);
        }
        result.extend(filters.into_iter().map(|filter| OrderedRule {
            filter: filter.clone(),
            ..rule.clone()
        }));
    }
    result
}

/// `filter` with `wildcard` in place of the levels that have placeholders.
fn shape(filter: &str, wildcard: &str) -> TopicFilter {
    let mut levels = Vec::new();
    for level in filter.split('/') {
        levels.push(if has_placeholder(level) {
            wildcard
        } else {
            level
        });
        if levels.last() == Some(&"#") {
            break;
        }
    }
    let parsed = levels.join("/").parse();
    parsed.unwrap_or_else(|_| TopicFilter::from_static("#"))
}

/// The positions of the permissions, by the one name that they concern.
#[derive(Default)]
struct PermissionIndex<'a> {
    rules: &'a [OrderedRule],
    shapes: Vec<TopicFilter>,
    by_user: HashMap<&'a str, Vec<usize>>,
    by_client: HashMap<&'a str, Vec<usize>>,
    of_users: Vec<usize>,
    of_clients: Vec<usize>,
    general: Vec<usize>,
}

fn exact(pattern: &Option<String>) -> Option<&str> {
    pattern.as_deref().filter(|name| !name.contains('*'))
}

impl<'a> PermissionIndex<'a> {
    fn new(rules: &'a [OrderedRule]) -> Self {
        let mut index = PermissionIndex {
            rules,
            shapes: rules.iter().map(|rule| shape(&rule.filter, "+")).collect(),
            ..PermissionIndex::default()
        };
        for (at, rule) in rules.iter().enumerate().filter(|(_, rule)| !rule.denies) {
            if let Some(user) = exact(&rule.audience.user) {
                index.by_user.entry(user).or_default().push(at);
                index.of_users.push(at);
            } else if let Some(client) = exact(&rule.audience.client) {
                index.by_client.entry(client).or_default().push(at);
                index.of_clients.push(at);
            } else {
                index.general.push(at);
            }
        }
        index
    }

    /// The permissions in `range` that may concern a client of `prohibition` and a topic of
    /// `filter`. `None` if there are too many to list or to compare.
    fn overlapping(
        &self,
        prohibition: &OrderedRule,
        filter: &TopicFilter,
        range: Range<usize>,
    ) -> Option<Vec<usize>> {
        let audience = &prohibition.audience;
        let (own, others, comparisons_max) = match (exact(&audience.user), exact(&audience.client))
        {
            (Some(user), _) => (self.by_user.get(user), &self.of_clients, COMPARISONS_MAX),
            (_, Some(client)) => (self.by_client.get(client), &self.of_users, COMPARISONS_MAX),
            (None, None) => (Some(&self.of_users), &self.of_clients, usize::MAX),
        };
        let lists = own.into_iter().chain([others, &self.general]);
        let candidates = lists.flat_map(|list| {
            let before = |end: usize| list.partition_point(|at| *at < end);
            &list[before(range.start)..before(range.end)]
        });
        let mut found = Vec::new();
        for (compared, &at) in candidates.enumerate() {
            let permission = &self.rules[at];
            if permission.action == prohibition.action
                && permission.audience.may_overlap(audience)
                && self.shapes[at].overlaps(filter)
            {
                found.push(at);
            }
            if compared >= comparisons_max || found.len() > PIECES_MAX {
                return None;
            }
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use meridian_mqtt::topic::TopicName;

    use super::*;
    use crate::report::FindingKind;

    fn rule(denies: bool, user: Option<&str>, filter: &str) -> OrderedRule {
        OrderedRule {
            place: String::new(),
            denies,
            audience: user.map(RuleAudience::user).unwrap_or_default(),
            action: TopicUse::Publish,
            filter: filter.to_owned(),
        }
    }

    /// For each rule that concerns the user and the topic, whether it forbids.
    fn verdicts(rules: &[OrderedRule], user: &str, topic: &TopicName) -> Vec<bool> {
        let concerns = |rule: &&OrderedRule| {
            let filter: TopicFilter = rule.filter.replace("%u", user).parse().unwrap();
            rule.audience
                .user
                .as_deref()
                .is_none_or(|name| name == user)
                && filter.matches(topic)
        };
        rules
            .iter()
            .filter(concerns)
            .map(|rule| rule.denies)
            .collect()
    }

    #[test]
    fn no_list_of_three_rules_gets_wider_and_none_gets_narrower_without_a_finding() {
        let mut all = Vec::new();
        for user in [None, Some("a"), Some("b")] {
            for filter in ["#", "a/#", "+/b", "%u/b"] {
                all.extend([rule(false, user, filter), rule(true, user, filter)]);
            }
        }
        let topics = ["a", "a/a", "a/b", "b/b", "c/b", "c"].map(TopicName::from_static);
        let count = all.len();
        for number in 0..count.pow(3) {
            let rules = [1, count, count * count].map(|unit| all[number / unit % count].clone());
            let mut report = ImportReport::default();
            let unordered = without_order(&rules, &mut report);
            let is_reported = !report.places(FindingKind::Differs, "wins over").is_empty();
            for user in ["a", "b", "c"] {
                for topic in &topics {
                    let before = verdicts(&rules, user, topic).first() == Some(&false);
                    let now = verdicts(&unordered, user, topic);
                    let now = !now.is_empty() && !now.contains(&true);
                    assert!(
                        now == before || (before && is_reported),
                        "{rules:?} {user} {topic}"
                    );
                }
            }
        }
    }

    #[test]
    fn a_last_prohibition_of_a_user_is_cut_down_to_the_permissions_of_all() {
        let rules = [
            rule(false, Some("a"), "own/#"),
            rule(true, Some("a"), "#"),
            rule(false, None, "public/#"),
            rule(true, None, "#"),
        ];
        let mut report = ImportReport::default();
        let unordered = without_order(&rules, &mut report);
        let filters = unordered.iter().map(|rule| (rule.denies, &*rule.filter));
        let expected = [(false, "own/#"), (true, "public/#"), (false, "public/#")];
        assert_eq!(filters.collect::<Vec<_>>(), expected);
        assert!(report.places(FindingKind::Differs, "wins over").is_empty());
    }
}
