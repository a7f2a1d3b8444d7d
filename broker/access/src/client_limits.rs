//! Limits the filters that the rules of the cluster give one client.
//!
//! Only a change of the rules is refused, never a client: rules that are stored keep working. The
//! clients are not known at that time. So a rule counts for all names that begin like one of its
//! patterns.

use std::collections::BTreeMap;

use super::file::{CheckedRule, FilterTemplate};

/// The counted kinds, each with its limit. Clients share the filters without placeholders.
const LIMITS: [(&str, usize); 2] = [
    ("topic filters", 100_000),
    ("placeholders in its topic filters", 500),
];

/// A number for each of [`LIMITS`].
type FilterCounts = [usize; 2];

fn sum(a: FilterCounts, b: FilterCounts) -> FilterCounts {
    [a[0] + b[0], a[1] + b[1]]
}

/// The filters that one rule gives, and the clients that may get them.
#[derive(Debug)]
pub struct RuleLoad {
    counts: FilterCounts,
    /// Whether `starts` are those of client ids instead of users.
    is_by_id: bool,
    /// The beginnings of the names, each followed by NUL. An import has many rules in memory.
    starts: Box<str>,
}

impl RuleLoad {
    pub(super) fn of(checked: &CheckedRule) -> Option<Self> {
        let CheckedRule::Topics(rule) = checked else {
            return None;
        };
        let (mut starts, ids) = match checked.exact_ids() {
            Some(ids) => (Vec::new(), ids),
            None => checked.starts(),
        };
        let is_by_id = starts.is_empty();
        starts.extend(ids);
        starts.sort_unstable();
        starts.dedup_by(|longer, shorter| longer.starts_with(&**shorter));
        let placeholders = rule.templates().map(FilterTemplate::copy_cost).sum();
        Some(RuleLoad {
            counts: [rule.templates().count(), placeholders],
            is_by_id,
            starts: starts
                .iter()
                .flat_map(|start| [start.as_str(), "\0"])
                .collect(),
        })
    }
}

/// A change of the rules would give one client too much.
#[derive(Debug, thiserror::Error)]
#[error(
    "the access rules could give one client {count} {kind}, and the limit is {limit}: use \
     wildcards, or name the users or clients of each rule"
)]
pub struct ClientLimitError {
    kind: &'static str,
    count: usize,
    limit: usize,
}

/// Checks a change of the rules of the provider, or of one tenant.
///
/// # Errors
/// One client could get more than a limit allows, and more than before.
pub fn check_client_limits<'a>(
    before: impl Iterator<Item = &'a RuleLoad>,
    after: impl Iterator<Item = &'a RuleLoad>,
) -> Result<(), ClientLimitError> {
    let counts = most(before).into_iter().zip(most(after));
    for ((kind, limit), (before, count)) in LIMITS.into_iter().zip(counts) {
        if count > limit.max(before) {
            return Err(ClientLimitError { kind, count, limit });
        }
    }
    Ok(())
}

/// The most that one client could get by its user and by its client id together.
fn most<'a>(rules: impl Iterator<Item = &'a RuleLoad>) -> FilterCounts {
    let mut by_start: [BTreeMap<&str, FilterCounts>; 2] = Default::default();
    for rule in rules {
        for start in rule.starts.split_terminator('\0') {
            let counts = by_start[usize::from(rule.is_by_id)]
                .entry(start)
                .or_default();
            *counts = sum(*counts, rule.counts);
        }
    }
    let [by_user, by_id] = by_start.map(|starts| {
        // The beginnings of the present one, each with all that its names get.
        let (mut path, mut most) = (Vec::<(&str, FilterCounts)>::new(), [0, 0]);
        for (start, counts) in starts {
            while path
                .pop_if(|(shorter, _)| !start.starts_with(*shorter))
                .is_some()
            {}
            let all = path.last().map_or(counts, |(_, above)| sum(*above, counts));
            most = [all[0].max(most[0]), all[1].max(most[1])];
            path.push((start, all));
        }
        most
    });
    sum(by_user, by_id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterRule, RuleText};

    fn load(user: &str, placeholders: usize) -> RuleLoad {
        let text = RuleText {
            users: Some(vec![user.to_owned()]),
            publish: vec!["a/%c".to_owned(); placeholders],
            ..RuleText::default()
        };
        ClusterRule::new(&text).unwrap().load().unwrap()
    }

    #[test]
    fn the_rules_of_different_clients_of_one_user_do_not_add_up() {
        let rules = ["a", "b"].map(|client| {
            let text = RuleText {
                users: Some(vec!["fleet".to_owned()]),
                clients: Some(vec![client.to_owned()]),
                publish: vec!["a/%c".to_owned(); 400],
                ..RuleText::default()
            };
            ClusterRule::new(&text).unwrap().load().unwrap()
        });
        assert!(check_client_limits([].iter(), rules.iter()).is_ok());
    }

    #[test]
    fn only_rules_that_may_meet_add_up_and_stored_ones_may_exceed_the_limit() {
        let rules = [
            load("*", 100),
            load("van-*", 400),
            load("bus-1", 400),
            load("van-1", 1),
        ];
        let check = |before: usize, after: usize| {
            check_client_limits(rules[..before].iter(), rules[..after].iter())
        };
        assert!(check(0, 3).is_ok());
        assert_eq!(check(3, 4).unwrap_err().count, 501);
        assert!(check(4, 4).is_ok());
    }
}
