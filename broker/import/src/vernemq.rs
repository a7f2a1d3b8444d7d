//! VerneMQ: `vmq.passwd` and `vmq.acl`.

use crate::audience::RuleAudience;
use crate::password_file::read_password_file;
use crate::plan::ImportPlan;
use crate::report::ImportReport;
use crate::rules::{BOTH, ImportedRule, PUBLISH, RuleHead, RuleList, SUBSCRIBE};
use crate::source::{SourceFile, first_word};
use crate::topics::{TranslatedTopic, literal};

/// Translates the files of VerneMQ.
///
/// # Errors
/// A file has a line that VerneMQ refuses.
pub fn import_vernemq(
    passwords: Option<&SourceFile>,
    acl: Option<&SourceFile>,
) -> Result<ImportPlan, String> {
    let mut plan = ImportPlan::default();
    if let Some(file) = passwords {
        read_password_file(file, &["$6$"], &mut plan)?;
    }
    match acl {
        Some(file) => plan.rules = Some(read_acl(file, &mut plan.report)?),
        None => plan.note_missing_rules("--acl"),
    }
    let text = "the configuration is not read: plugins for databases, webhooks and scripts, and the mountpoints that keep the clients of listeners apart";
    plan.report.left_out("vernemq.conf", text);
    Ok(plan)
}

fn read_acl(file: &SourceFile, report: &mut ImportReport) -> Result<Vec<ImportedRule>, String> {
    // Unlike in mosquitto, the topics before the first user are for all clients.
    let (all, mut user) = (RuleAudience::default(), RuleAudience::default());
    let mut rules = RuleList::default();
    for (place, line) in file.lines()? {
        let (keyword, rest) = first_word(line);
        let (actions, topic) = match first_word(rest) {
            ("read", topic) if !topic.is_empty() => (SUBSCRIBE, topic),
            ("write", topic) if !topic.is_empty() => (PUBLISH, topic),
            _ => (BOTH, rest),
        };
        let (audience, topic) = match keyword {
            "user" => {
                user = RuleAudience::user(rest);
                continue;
            }
            "topic" => (&user, TranslatedTopic::new(topic, &[])),
            // VerneMQ replaces whole levels only.
            "pattern" => {
                let level = |level: &str| match level {
                    "%u" | "%c" => Some(level.to_owned()),
                    _ => literal(level),
                };
                (&all, TranslatedTopic::by_level(topic, level))
            }
            _ => {
                return Err(format!(
                    "{place}: a line must begin with user, topic or pattern"
                ));
            }
        };
        let head = RuleHead {
            place: &place,
            denies: false,
            audience,
            actions,
        };
        rules.add(head, &topic, report);
    }
    Ok(rules.finish(report))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::report::FindingKind;

    #[test]
    fn names_and_topics_that_our_rules_would_read_as_patterns_get_no_permission() {
        let acl = "pattern write a/%u\npattern b/x%u\npattern %m/c\ntopic d/%c\nuser t*\ntopic e";
        let plan = import_vernemq(None, Some(&SourceFile::of(acl))).unwrap();
        assert_eq!(
            json!(plan.rules),
            json!([{"effect": "allow", "publish": ["a/%u"]}])
        );
        let places = plan.report.places(FindingKind::LeftOut, "a permission");
        assert_eq!(places, ["file:6", "file:2", "file:3", "file:4"]);
    }

    #[test]
    fn an_empty_file_gives_a_rule_so_that_the_cluster_allows_nothing() {
        let plan = import_vernemq(None, Some(&SourceFile::of(""))).unwrap();
        assert_eq!(
            json!(plan.rules),
            json!([{"effect": "deny", "publish": ["$SYS/#"]}])
        );
    }
}
