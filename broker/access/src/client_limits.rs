//! Limits the filters that the rules of the cluster give one client, and the work of finding them.
//!
//! Only a change of the rules is refused, never a client: rules that are stored keep working. The
//! clients are not known at that time. So a rule counts for all names that begin like one of its
//! patterns.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::LazyLock;

use super::file::{CheckedRule, FilterTemplate};

/// The counted kinds, each with its limit. Clients share the filters without placeholders.
const LIMITS: [(&str, usize); 3] = [
    ("topic filters", 100_000),
    ("placeholders in its topic filters", 500),
    ("rules that differ in effect, users or clients", 250),
];
/// So many patterns take as long to compare as one more rule.
const PATTERNS_PER_RULE: usize = 100;

/// With a secret key, so that no caller can make different lists count as one.
static AUDIENCES: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// A number for each of [`LIMITS`].
type FilterCounts = [usize; 3];

fn sum(a: FilterCounts, b: FilterCounts) -> FilterCounts {
    std::array::from_fn(|at| a[at] + b[at])
}

/// The filters that one rule gives, and the clients that may get them.
#[derive(Debug)]
pub struct RuleLoad {
    counts: FilterCounts,
    /// Equal for the rules of one group.
    audience: u64,
    /// Whether it allows or forbids topics, instead of binding client ids.
    pub is_about_topics: bool,
    /// Whether `starts` are those of client ids instead of users.
    is_by_id: bool,
    /// The beginnings of the names, each followed by NUL. An import has many rules in memory.
    starts: Box<str>,
}

impl RuleLoad {
    pub(super) fn of(checked: &CheckedRule, audience: &str) -> Self {
        let (mut starts, ids) = checked.narrowest_starts();
        let is_by_id = starts.is_empty();
        starts.extend(ids);
        starts.sort_unstable();
        starts.dedup_by(|longer, shorter| longer.starts_with(&**shorter));
        let templates = match checked {
            CheckedRule::Topics(rule) => Vec::from_iter(rule.templates()),
            CheckedRule::ClientIds(_) => Vec::new(),
        };
        let placeholders = templates.iter().copied().map(FilterTemplate::copy_cost);
        let patterns = checked.patterns().into_iter().flatten().flatten().count();
        RuleLoad {
            counts: [
                templates.len(),
                placeholders.sum(),
                1 + patterns / PATTERNS_PER_RULE,
            ],
            audience: AUDIENCES.hash_one(audience),
            is_about_topics: matches!(checked, CheckedRule::Topics(_)),
            is_by_id,
            starts: starts
                .iter()
                .flat_map(|start| [start.as_str(), "\0"])
                .collect(),
        }
    }
}

/// A change of the rules would give one client too much.
#[derive(Debug, thiserror::Error)]
#[error(
    "the access rules could give one client {count} {kind}, and the limit is {limit}: use \
     wildcards in topics, and begin the patterns of users and clients with different texts"
)]
pub struct ClientLimitError {
    kind: &'static str,
    count: usize,
    limit: usize,
}

/// An upper bound of what one client gets, so that a small change need not read all stored rules.
#[derive(Debug, Default)]
pub(super) struct LoadBounds {
    /// The sum of all rules that were ever set. A rule adds at most its own counts to any client.
    added: FilterCounts,
    /// For the provider and each tenant: the most that one client got when the rules were last
    /// read, and `added` before that.
    measured: BTreeMap<Option<Box<str>>, (FilterCounts, FilterCounts)>,
}

impl LoadBounds {
    pub(super) fn added(&self) -> FilterCounts {
        self.added
    }

    /// Counts a rule. It must be stored already: a reader that finds it in `added` must also find
    /// it among the rules.
    pub(super) fn add(&mut self, rule: &RuleLoad) {
        self.added = sum(self.added, rule.counts);
    }

    /// Makes all bounds exceed the limits, after a change that is too large to count.
    pub(super) fn exhaust(&mut self) {
        self.added = sum(self.added, LIMITS.map(|(_, limit)| limit + 1));
    }

    /// `added` is from before the rules were read.
    pub(super) fn note(&mut self, owner: Option<&str>, most: FilterCounts, added: FilterCounts) {
        self.measured.insert(owner.map(Into::into), (most, added));
    }

    /// Whether no client of `owner` can exceed a limit with the `new` rules.
    pub(super) fn has_room(&self, owner: Option<&str>, new: &[&RuleLoad]) -> bool {
        let Some((most, added_before)) = self.measured.get(&owner.map(Into::into)) else {
            return false;
        };
        let added = new.iter().map(|rule| rule.counts).fold(self.added, sum);
        (0..LIMITS.len()).all(|at| most[at] + added[at] - added_before[at] <= LIMITS[at].1)
    }
}

/// Checks a change of the rules of the provider, or of one tenant. Returns the most that one client
/// gets before it.
///
/// # Errors
/// One client could get more than a limit allows, and more than before.
pub(super) fn check_client_limits<'a>(
    before: impl Iterator<Item = &'a RuleLoad>,
    after: impl Iterator<Item = &'a RuleLoad>,
) -> Result<FilterCounts, ClientLimitError> {
    let most_before = most(before);
    let counts = most_before.into_iter().zip(most(after));
    for ((kind, limit), (before, count)) in LIMITS.into_iter().zip(counts) {
        if count > limit.max(before) {
            return Err(ClientLimitError { kind, count, limit });
        }
    }
    Ok(most_before)
}

/// The most that one client could get by its user and by its client id together.
fn most<'a>(rules: impl Iterator<Item = &'a RuleLoad>) -> FilterCounts {
    let mut by_start: [Vec<(&str, &RuleLoad)>; 2] = Default::default();
    for rule in rules {
        let starts = rule.starts.split_terminator('\0');
        by_start[usize::from(rule.is_by_id)].extend(starts.map(|start| (start, rule)));
    }
    let [by_user, by_id] = by_start.map(|mut starts| {
        starts.sort_unstable_by_key(|(start, rule)| (*start, rule.audience));
        // The beginnings of the present one, each with all that its names get.
        let (mut path, mut most) = (Vec::<(&str, FilterCounts)>::new(), [0; 3]);
        for rules in starts.chunk_by(|(one, _), (other, _)| one == other) {
            let (start, counts) = (rules[0].0, counts_of(rules));
            while path
                .pop_if(|(shorter, _)| !start.starts_with(*shorter))
                .is_some()
            {}
            let all = path.last().map_or(counts, |(_, above)| sum(*above, counts));
            most = std::array::from_fn(|at| all[at].max(most[at]));
            path.push((start, all));
        }
        most
    });
    sum(by_user, by_id)
}

/// The sum of rules that are sorted by audience. A client is compared with each audience once.
fn counts_of(rules: &[(&str, &RuleLoad)]) -> FilterCounts {
    let groups = rules.chunk_by(|(_, one), (_, other)| one.audience == other.audience);
    let groups = groups.map(|group| {
        let [filters, placeholders, _] =
            group.iter().map(|(_, rule)| rule.counts).fold([0; 3], sum);
        [filters, placeholders, group[0].1.counts[2]]
    });
    groups.fold([0; 3], sum)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{ClusterRule, ClusterRules, RuleChanges, RuleEffect, RuleText};

    fn rule(user: &str, placeholders: usize) -> ClusterRule {
        let text = RuleText {
            users: Some(vec![user.to_owned()]),
            publish: vec!["a/%c".to_owned(); placeholders],
            ..RuleText::default()
        };
        ClusterRule::new(&text).unwrap()
    }

    fn load(user: &str, placeholders: usize) -> RuleLoad {
        rule(user, placeholders).load()
    }

    /// One rule for each of `users`, with the user as its id.
    fn rules_of(users: impl IntoIterator<Item = String>) -> RuleChanges {
        let named = |user: String| (user.as_str().into(), Some(rule(&user, 0)));
        RuleChanges {
            rules: users.into_iter().map(named).collect(),
            ..RuleChanges::default()
        }
    }

    fn check(stored: &ClusterRules, user: &str) -> Result<(), usize> {
        let checked = stored.check_client_limits(None, |_| false, &[&load(user, 0)]);
        checked.map_err(|error| error.count)
    }

    #[test]
    fn rules_that_come_one_by_one_seldom_read_the_stored_ones() {
        let (stored, mut readings) = (ClusterRules::default(), 0);
        for user in (1000..2000).map(|at| format!("van-{at}")) {
            readings += usize::from(!stored.bounds.lock().has_room(None, &[&load(&user, 0)]));
            assert_eq!(check(&stored, &user), Ok(()));
            stored.change(rules_of([user]));
        }
        assert_eq!(readings, 5);
    }

    #[test]
    fn a_limit_holds_for_rules_that_were_stored_after_the_last_check() {
        let meeting = |count: usize| rules_of((0..count).map(|at| format!("*-depot-{at}")));
        for (count, replaces) in [(249, false), (250, false), (250, true), (1001, false)] {
            let stored = ClusterRules::default();
            assert_eq!(check(&stored, "*-new"), Ok(()));
            match replaces {
                true => stored.replace(meeting(count)),
                false => _ = stored.change(meeting(count)),
            }
            let expected = if count < 250 { Ok(()) } else { Err(count + 1) };
            assert_eq!(check(&stored, "*-new"), expected, "{count} {replaces}");
        }
    }

    #[test]
    fn the_room_of_one_owner_says_nothing_about_another_one() {
        let of_acme = |placeholders: usize| {
            let text = RuleText {
                tenant: Some("acme".to_owned()),
                publish: vec!["a/%c".to_owned(); placeholders],
                ..RuleText::default()
            };
            ClusterRule::new(&text).unwrap()
        };
        let stored = ClusterRules::default();
        stored.change(RuleChanges {
            rules: vec![("acme:all".into(), Some(of_acme(500)))],
            ..RuleChanges::default()
        });
        let count = |owner: Option<&str>| {
            let checked = stored.check_client_limits(owner, |_| false, &[&of_acme(1).load()]);
            checked.err().map(|error| error.count)
        };
        let counts = [None, Some("zeta"), Some("acme"), Some("acme"), None].map(count);
        assert_eq!(counts, [None, None, Some(501), Some(501), None]);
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
            ClusterRule::new(&text).unwrap().load()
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

    #[test]
    fn a_client_is_compared_with_a_limited_number_of_different_lists() {
        let count = |rules: Vec<RuleLoad>| {
            let checked = check_client_limits([].iter(), rules.iter());
            checked.err().map(|error| error.count)
        };
        let of = |pattern: fn(usize) -> String| (0..300).map(|at| load(&pattern(at), 0)).collect();
        assert_eq!(count(of(|_| "*-north".to_owned())), None);
        assert_eq!(count(of(|at| format!("depot-{at}-*"))), None);
        assert_eq!(count(of(|at| format!("*-depot-{at}"))), Some(300));
        // The last two are those of an import from AWS IoT, with a rule for each certificate.
        for (user, id, refused) in [
            ("fleet", "van-N", None),
            ("fleet", "*-N", Some(300)),
            ("van-N", "truck-*", None),
            ("van-N", "shared", None),
        ] {
            let binding = |at: usize| {
                let named = |name: &str| Some(vec![name.replace('N', &at.to_string())]);
                let text = RuleText {
                    effect: RuleEffect::Bind,
                    users: named(user),
                    clients: named(id),
                    ..RuleText::default()
                };
                ClusterRule::new(&text).unwrap().load()
            };
            assert_eq!(
                count((0..300).map(binding).collect()),
                refused,
                "{user} {id}"
            );
        }
    }
}
