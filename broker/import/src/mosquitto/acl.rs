//! The ACL file of mosquitto.
//!
//! The first match decides, in this order: the prohibitions of the user, its permissions, the
//! patterns that forbid, the patterns that allow. Topics before the first `user` are for anonymous
//! clients only.

use crate::audience::RuleAudience;
use crate::order::TopicUse;
use crate::report::ImportReport;
use crate::rules::{BOTH, ImportedRule, PUBLISH, RuleHead, RuleList, SUBSCRIBE};
use crate::source::{SourceFile, first_word};
use crate::topics::TranslatedTopic;

#[derive(Clone, Copy, Default)]
pub(super) struct AclOptions {
    pub(super) shares_anonymous_rules: bool,
    /// `use_username_as_clientid`: `%c` is then a name that the client cannot choose.
    pub(super) is_client_id_the_user: bool,
}

struct AclLine<'a> {
    place: String,
    is_pattern: bool,
    user: Option<&'a str>,
    denies: bool,
    actions: &'static [TopicUse],
    topic: &'a str,
}

impl AclLine<'_> {
    fn is_for_anonymous(&self) -> bool {
        !self.is_pattern && self.user.is_none()
    }
}

pub(super) fn read_acl(
    file: &SourceFile,
    options: AclOptions,
    report: &mut ImportReport,
) -> Result<Vec<ImportedRule>, String> {
    let mut lines = parse(file)?;
    lines.sort_by_key(|line| (line.is_pattern, !line.denies));
    // Without their prohibitions, anonymous clients must not get the patterns either.
    let are_patterns_for_users = !options.shares_anonymous_rules
        && lines
            .iter()
            .any(|line| line.is_for_anonymous() && line.denies);
    let client = if options.is_client_id_the_user {
        "%u"
    } else {
        "%c"
    };
    let mut rules = RuleList::default();
    for line in &lines {
        let mut audience = line.user.map(RuleAudience::user).unwrap_or_default();
        if line.is_for_anonymous() && !options.shares_anonymous_rules {
            let text = "topics for anonymous clients only: a rule without users is for all clients. --share-anonymous-rules imports them as such";
            report.left_out(&line.place, text);
            continue;
        } else if line.is_for_anonymous() {
            let text = "topics of anonymous clients now apply to all users too, as --share-anonymous-rules asks";
            report.differs(&line.place, text);
        } else if line.is_pattern && are_patterns_for_users {
            audience.user = Some("*".to_owned());
            let text = "the pattern does not apply to anonymous clients, as their prohibitions are left out";
            report.differs(&line.place, text);
        }
        let topic = match line.is_pattern {
            true => TranslatedTopic::new(line.topic, &[("%u", "%u"), ("%c", client)]),
            false => TranslatedTopic::new(line.topic, &[]),
        };
        let head = RuleHead {
            place: &line.place,
            denies: line.denies,
            audience: &audience,
            actions: line.actions,
        };
        rules.add(head, &topic, report);
    }
    let text = "a subscription is refused unless one rule allows all of it and none forbids a part; mosquitto grants it, and delivers the allowed messages. Check clients that subscribe to # or other wide filters";
    report.differs(&file.name, text);
    Ok(rules.finish(report))
}

fn parse(file: &SourceFile) -> Result<Vec<AclLine<'_>>, String> {
    let (mut lines, mut user) = (Vec::new(), None);
    for (place, line) in file.lines()? {
        let (keyword, rest) = first_word(line);
        if !["user", "topic", "pattern"].contains(&keyword) || rest.is_empty() {
            return Err(format!(
                "{place}: expected user, topic or pattern, and a value"
            ));
        }
        if keyword == "user" {
            user = Some(rest);
            continue;
        }
        let (denies, actions, topic) = match first_word(rest) {
            (topic, "") => (false, BOTH, topic),
            ("read", topic) => (false, SUBSCRIBE, topic),
            ("write", topic) => (false, PUBLISH, topic),
            ("readwrite", topic) => (false, BOTH, topic),
            ("deny", topic) => (true, BOTH, topic),
            _ => return Err(format!("{place}: expected read, write, readwrite or deny")),
        };
        let is_pattern = keyword == "pattern";
        lines.push(AclLine {
            place,
            is_pattern,
            user: user.filter(|_| !is_pattern),
            denies,
            actions,
            topic,
        });
    }
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn rules(text: &str, options: AclOptions) -> Value {
        json!(read_acl(&SourceFile::of(text), options, &mut ImportReport::default()).unwrap())
    }

    #[test]
    fn anonymous_clients_get_no_patterns_without_their_prohibitions() {
        assert_eq!(
            rules(
                "topic deny a/b\ntopic read c\npattern write a/#",
                AclOptions::default()
            ),
            json!([{"effect": "allow", "users": ["*"], "publish": ["a/#"]}])
        );
    }

    #[test]
    fn a_client_id_that_mosquitto_takes_from_the_user_becomes_the_user() {
        let options = AclOptions {
            is_client_id_the_user: true,
            ..AclOptions::default()
        };
        let expected = json!([{"effect": "allow", "subscribe": ["a/%u"]}]);
        assert_eq!(rules("pattern read a/%c", options), expected);
    }
}
