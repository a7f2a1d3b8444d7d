//! The conditions of a rule of EMQX: its clients and its actions.

use super::term::ErlangTerm;
use crate::audience::RuleAudience;
use crate::order::TopicUse;
use crate::rules::{BOTH, PUBLISH, SUBSCRIBE};

/// Limit of the audiences that `and` makes of lists with `or`.
const AUDIENCES_MAX: usize = 1000;

/// The audiences that together are the clients of `condition`.
pub(super) fn audiences(condition: &ErlangTerm) -> Vec<RuleAudience> {
    if condition.atom() == Some("all") {
        return vec![RuleAudience::default()];
    }
    match condition.tagged() {
        Some(("user" | "username", [name])) => vec![named(name, RuleAudience::user)],
        Some(("client" | "clientid", [name])) => vec![named(name, RuleAudience::client)],
        Some(("or", [ErlangTerm::List(parts)])) => parts.iter().flat_map(audiences).collect(),
        Some(("and", [ErlangTerm::List(parts)])) => {
            let mut all = vec![RuleAudience::default()];
            for part in parts.iter().map(audiences) {
                if all.len() * part.len() > AUDIENCES_MAX {
                    return vec![RuleAudience::lacking("so many combinations of conditions")];
                }
                let pairs = all
                    .iter()
                    .flat_map(|one| part.iter().map(|other| one.and(other)));
                all = pairs.collect();
            }
            all
        }
        Some(("ipaddr" | "ipaddrs", _)) => vec![RuleAudience::lacking("the address of a client")],
        _ => vec![RuleAudience::lacking(
            "an attribute, a zone, a listener or a profile",
        )],
    }
}

/// The audience of a name, or of `{re, EXPRESSION}`.
fn named(name: &ErlangTerm, audience: fn(&str) -> RuleAudience) -> RuleAudience {
    let Some(("re", [expression])) = name.tagged() else {
        return audience(&name.text().unwrap_or_default());
    };
    let pattern = expression.text().and_then(|text| pattern_of(&text));
    let Some(pattern) = pattern else {
        return RuleAudience::lacking("this regular expression");
    };
    // The pattern has no other special character than its intended `*`.
    RuleAudience {
        lacks: None,
        ..audience(&pattern)
    }
}

/// The pattern of a regular expression that has only plain characters, `.*`, `^` and `$`.
fn pattern_of(expression: &str) -> Option<String> {
    let (head, rest) = expression
        .strip_prefix('^')
        .map_or(("*", expression), |rest| ("", rest));
    let (tail, rest) = rest
        .strip_suffix('$')
        .map_or(("*", rest), |rest| ("", rest));
    let mut pattern = head.to_owned();
    let mut letters = rest.chars();
    while let Some(letter) = letters.next() {
        pattern.push(match letter {
            '.' => letters.next().filter(|next| *next == '*')?,
            '\\' => letters.next().filter(|next| ".-_:@/".contains(*next))?,
            _ if letter.is_alphanumeric() || "-_:@/ ".contains(letter) => letter,
            _ => return None,
        });
    }
    pattern.push_str(tail);
    (1..=256).contains(&pattern.len()).then_some(pattern)
}

/// The actions of a rule, and whether it holds for each QoS and retain flag.
pub(super) fn actions(term: &ErlangTerm) -> Option<(&'static [TopicUse], bool)> {
    let (name, options) = match term.tagged() {
        Some((name, [options])) => (name, options.list()?),
        _ => (term.atom()?, &[][..]),
    };
    let actions = match name {
        "publish" => PUBLISH,
        "subscribe" => SUBSCRIBE,
        "all" | "pubsub" => BOTH,
        _ => return None,
    };
    let (mut levels, mut is_general) = (None::<Vec<ErlangTerm>>, true);
    for option in options {
        match option.tagged()? {
            ("qos", [ErlangTerm::List(list)]) => {
                levels.get_or_insert_default().extend_from_slice(list)
            }
            ("qos", [level]) => levels.get_or_insert_default().push(level.clone()),
            ("retain", [flag]) => is_general &= name == "subscribe" || flag.atom() == Some("all"),
            _ => is_general = false,
        }
    }
    let has_all =
        |levels: Vec<ErlangTerm>| (0..=2).all(|qos| levels.contains(&ErlangTerm::Integer(qos)));
    Some((actions, is_general && levels.is_none_or(has_all)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_simple_regular_expression_becomes_a_pattern() {
        for (expression, pattern) in [
            ("^dashboard$", Some("dashboard")),
            ("^truck-", Some("truck-*")),
            (r"^a.*\.b$", Some("a*.b")),
            ("bus", Some("*bus*")),
            ("^truck-[0-9]+$", None),
            ("^a.b$", None),
            ("^ab*$", None),
            ("^a|b$", None),
            (r"^a\$", None),
            ("^$", None),
        ] {
            assert_eq!(pattern_of(expression).as_deref(), pattern, "{expression}");
        }
    }
}
