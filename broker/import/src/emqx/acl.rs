//! The rules of EMQX, from `acl.conf` or from a table of its export. The first match decides.

use super::conditions::{actions, audiences};
use super::table::{is_table, read_table};
use super::term::ErlangTerm;
use super::term_text::read_terms;
use crate::audience::RuleAudience;
use crate::order::TopicUse;
use crate::report::ImportReport;
use crate::rules::{RuleHead, RuleList, SUBSCRIBE};
use crate::source::SourceFile;
use crate::topics::{TranslatedTopic, unused_topic_in};

const PLACEHOLDERS: [(&str, &str); 2] = [("${username}", "%u"), ("${clientid}", "%c")];

/// Adds the rules of one source of EMQX.
pub(super) fn read_acl(
    file: &SourceFile,
    rules: &mut RuleList,
    report: &mut ImportReport,
) -> Result<(), String> {
    let mut add = |place: &str, owner: &RuleAudience, rule: &ErlangTerm| {
        // A rule that is not understood may be a prohibition, so it cannot be left out.
        add_rule(place, owner, rule, rules, report)
            .ok_or_else(|| format!("{place}: the rule has an unknown form; correct or remove it"))
    };
    if !is_table(file) {
        let all = RuleAudience::default();
        return read_terms(file)?
            .iter()
            .try_for_each(|(place, rule)| add(place, &all, rule));
    }
    // EMQX asks the rules of the client id (2), then those of the user (1), then those of all (0).
    for (key, fields) in read_table(file, "emqx_acl")?.iter().rev() {
        let unknown = || format!("{}: a record has an unknown form", file.name);
        let (name, owner) = match (key, key.tuple()) {
            (ErlangTerm::Integer(0), _) => ("all clients".to_owned(), RuleAudience::default()),
            (_, Some([ErlangTerm::Integer(kind @ (1 | 2)), name])) => {
                let name = name.text().unwrap_or_default();
                match kind {
                    1 => (format!("user {name}"), RuleAudience::user(&name)),
                    _ => (format!("client {name}"), RuleAudience::client(&name)),
                }
            }
            _ => return Err(unknown()),
        };
        let list = fields
            .first()
            .and_then(ErlangTerm::list)
            .ok_or_else(unknown)?;
        for (rule, number) in list.iter().zip(1..) {
            add(&format!("rule {number} of {name}"), &owner, rule)?;
        }
    }
    Ok(())
}

/// Returns `None` if the rule has an unknown form.
fn add_rule(
    place: &str,
    owner: &RuleAudience,
    rule: &ErlangTerm,
    rules: &mut RuleList,
    report: &mut ImportReport,
) -> Option<()> {
    let all = ErlangTerm::Atom("all".to_owned());
    let (permission, parts) = rule.tagged()?;
    let denies = match permission {
        "allow" => false,
        "deny" => true,
        _ => return None,
    };
    let (condition, action, topics) = match parts {
        [condition] => (condition, &all, &all),
        [action, topics] => (&all, action, topics),
        [condition, action, topics] => (condition, action, topics),
        _ => return None,
    };
    let (actions, is_general) = actions(action)?;
    let owner = match is_general {
        true => owner.clone(),
        false => owner.and(&RuleAudience::lacking("a QoS or the retain flag")),
    };
    for audience in audiences(condition) {
        let head = RuleHead {
            place,
            denies,
            audience: &owner.and(&audience),
            actions,
        };
        if *topics == all {
            rules.add(head, &TranslatedTopic::exact("#"), report);
            if denies {
                rules.add(head, &TranslatedTopic::exact("$SYS/#"), report);
            }
            continue;
        }
        for topic in topics.list().unwrap_or(std::slice::from_ref(topics)) {
            add_topic(head, topic, rules, report)?;
        }
    }
    Some(())
}

fn add_topic(
    head: RuleHead<'_>,
    topic: &ErlangTerm,
    rules: &mut RuleList,
    report: &mut ImportReport,
) -> Option<()> {
    let text = match topic.tagged() {
        Some(("eq", [topic])) => format!("eq {}", topic.text()?),
        _ => topic.text()?,
    };
    // With `eq`, wildcards and placeholders are plain characters.
    let Some(filter) = text.strip_prefix("eq ") else {
        rules.add(head, &TranslatedTopic::new(&text, &PLACEHOLDERS), report);
        return Some(());
    };
    if !filter.contains(['+', '#']) {
        rules.add(head, &TranslatedTopic::new(filter, &[]), report);
    } else if head.actions.contains(&TopicUse::Subscribe) {
        let (filter, text) = match head.denies {
            true => (
                unused_topic_in(filter),
                "a prohibition with eq becomes one of an unused topic, and refuses each filter that matches it",
            ),
            false => (
                filter.to_owned(),
                "a permission with eq also grants narrower filters, which bring no other messages",
            ),
        };
        report.differs(head.place, text);
        let head = RuleHead {
            actions: SUBSCRIBE,
            ..head
        };
        rules.add(head, &TranslatedTopic::new(&filter, &[]), report);
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules(text: &str) -> Result<Value, String> {
        let (mut rules, mut report) = (RuleList::default(), ImportReport::default());
        read_acl(&SourceFile::of(text), &mut rules, &mut report)?;
        Ok(json!(rules.finish(&mut report)))
    }

    #[test]
    fn an_unknown_condition_removes_a_permission_and_widens_a_prohibition() {
        let text = r#"
            {allow, {ipaddr, "127.0.0.1"}, all, ["a"]}. % for this machine
            {allow, all, {publish, [{qos, 1}]}, ["b"]}.
            {deny, {'and', [{user, <<"ann">>}, {zone, "z"}]}, publish, ["c/${zone}/d"]}.
        "#;
        let expected = json!([{"effect": "deny", "users": ["ann"], "publish": ["c/#"]}]);
        assert_eq!(rules(text), Ok(expected));
    }

    #[test]
    fn a_rule_that_is_not_understood_stops_the_import() {
        for text in [
            "\n{deny, all, read, [\"a\"]}.",
            "\n{deny, all}",
            "\n{deny, \"a",
        ] {
            assert!(rules(text).unwrap_err().starts_with("file:2: "), "{text}");
        }
        assert!(rules(&"[".repeat(100_000)).is_err());
    }
}
