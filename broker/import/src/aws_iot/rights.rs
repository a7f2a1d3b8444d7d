//! The entries of the policies of one certificate as access rules. A prohibition wins in both.

use std::collections::BTreeSet;

use super::policy::{PolicyAction, PolicyEntry};
use super::resource::{CLIENT_ID, matches, narrower_filter, wider_filter};
use crate::audience::RuleAudience;
use crate::order::TopicUse;
use crate::report::ImportReport;
use crate::rules::{BOTH, PUBLISH, RuleHead, RuleList, SUBSCRIBE};
use crate::topics::{TranslatedTopic, intersection, literal, unused_topic_in};

/// Writes the rules of one user.
pub(super) struct RightsWriter<'a> {
    pub(super) user: &'a str,
    pub(super) entries: &'a [PolicyEntry<'a>],
    pub(super) rules: &'a mut RuleList,
    pub(super) report: &'a mut ImportReport,
}

impl<'a> RightsWriter<'a> {
    /// Returns `false`, and writes no rule, if the certificate may not connect.
    pub(super) fn write(&mut self) -> bool {
        let client_ids = self.client_ids();
        if client_ids.is_empty() {
            return false;
        }
        // A rule that binds `*` would reserve all client ids.
        if !client_ids.contains("*") {
            self.rules.bind(self.user, client_ids);
        }
        for entry in self.entries.iter().filter(|entry| entry.denies) {
            self.forbid(entry);
        }
        self.allow_publishing();
        self.allow_subscribing();
        true
    }

    fn permissions(&self, action: PolicyAction) -> Vec<&'a PolicyEntry<'a>> {
        let entries = self.entries.iter();
        entries
            .filter(|entry| !entry.denies && entry.action == action)
            .collect()
    }

    /// The patterns of the client ids with which the certificate may connect.
    fn client_ids(&mut self) -> BTreeSet<String> {
        let mut client_ids = BTreeSet::new();
        for entry in self.permissions(PolicyAction::Connect) {
            let pattern = if entry.pattern == CLIENT_ID {
                "*"
            } else {
                entry.pattern.as_str()
            };
            let pattern = match entry.thing {
                Some(thing) => literal(thing).filter(|_| matches(pattern, thing)),
                None => literal(pattern).filter(|text| !text.is_empty() && !text.contains('?')),
            };
            if pattern.is_none() {
                let text =
                    "a permission to connect, because access rules cannot express its client ids";
                self.report.left_out(&entry.place, text);
            }
            client_ids.extend(pattern);
        }
        client_ids
    }

    fn add(
        &mut self,
        entry: &PolicyEntry<'_>,
        client: Option<&str>,
        actions: &[TopicUse],
        topic: &TranslatedTopic,
    ) {
        let head = RuleHead {
            place: &entry.place,
            denies: entry.denies,
            audience: &RuleAudience {
                client: client.map(str::to_owned),
                ..RuleAudience::user(self.user)
            },
            actions,
        };
        self.rules.add(head, topic, self.report);
    }

    fn forbid(&mut self, entry: &PolicyEntry<'_>) {
        let pattern = entry.pattern.as_str();
        if [PolicyAction::Subscribe, PolicyAction::Receive].contains(&entry.action) {
            let text = "a prohibition to subscribe or to receive refuses each subscription that has a topic in common with it";
            self.report.differs(&entry.place, text);
        }
        match entry.action {
            PolicyAction::Connect => {
                let text = "a client id that may not connect is now accepted, and may use no topic";
                self.report.wider(&entry.place, text);
                let client = literal(&pattern.replace('?', "*")).filter(|text| !text.is_empty());
                self.add(entry, client.as_deref(), BOTH, &TranslatedTopic::exact("#"));
            }
            PolicyAction::Subscribe => {
                self.add(
                    entry,
                    None,
                    SUBSCRIBE,
                    &wider_filter(&unused_topic_in(pattern)),
                );
            }
            // No topic name has these characters.
            _ if pattern.contains(['+', '#']) => {}
            PolicyAction::Receive => self.add(entry, None, SUBSCRIBE, &wider_filter(pattern)),
            PolicyAction::Publish => self.add(entry, None, PUBLISH, &wider_filter(pattern)),
            PolicyAction::RetainPublish => self.note_retaining(entry),
        }
    }

    fn note_retaining(&mut self, entry: &PolicyEntry<'_>) {
        let text = "a client that may publish to a topic may now retain messages there, without iot:RetainPublish";
        self.report.wider(&entry.place, text);
    }

    /// The filter of a permission, unless it is left out.
    fn filter_of(&mut self, entry: &PolicyEntry<'_>) -> Option<String> {
        let (topic, is_whole) =
            narrower_filter(&entry.pattern, entry.action != PolicyAction::Publish);
        let fault = if entry.pattern.starts_with("$aws/") {
            "the topics under $aws/: shadows, jobs and rules of AWS do not move"
        } else if entry.action != PolicyAction::Subscribe && entry.pattern.contains(['+', '#']) {
            "a topic with + or #, which matches nothing in AWS either"
        } else if !topic.is_exact || topic.filter.starts_with('$') {
            "a permission, because access rules cannot express such a topic or variable"
        } else {
            if !is_whole {
                let text = "a permission is narrower: * within a topic now stands for one level, and * behind a part of a level for no further characters of it";
                self.report.differs(&entry.place, text);
            }
            return Some(topic.filter);
        };
        self.report.left_out(&entry.place, fault);
        None
    }

    fn filters(&mut self, action: PolicyAction) -> Vec<(&'a PolicyEntry<'a>, String)> {
        let entries = self.permissions(action).into_iter();
        entries
            .filter_map(|entry| Some((entry, self.filter_of(entry)?)))
            .collect()
    }

    fn allow_publishing(&mut self) {
        let retaining = self.permissions(PolicyAction::RetainPublish);
        for (entry, filter) in self.filters(PolicyAction::Publish) {
            let covers = |other: &&PolicyEntry<'_>| {
                (other.pattern == "*" || other.pattern == entry.pattern)
                    && (other.thing.is_none() || other.thing == entry.thing)
            };
            if !retaining.iter().any(covers) {
                self.note_retaining(entry);
            }
            self.add(
                entry,
                entry.thing,
                PUBLISH,
                &TranslatedTopic::exact(&filter),
            );
        }
    }

    /// A message arrives in AWS only if the client may both subscribe and receive.
    fn allow_subscribing(&mut self) {
        let receiving = self.filters(PolicyAction::Receive);
        for (entry, filter) in self.filters(PolicyAction::Subscribe) {
            let mut is_whole = false;
            for (other, received) in &receiving {
                let thing = entry.thing.or(other.thing);
                if other.thing.is_some_and(|name| Some(name) != thing) {
                    continue;
                }
                let own = |filter: &str| filter.replace("%c", thing.unwrap_or("%c"));
                let Some(both) = intersection(&own(&filter), &own(received)) else {
                    continue;
                };
                is_whole |= both == own(&filter);
                if entry.pattern.ends_with("/*") || other.pattern.ends_with("/*") {
                    let text = "the right to read a/* now includes the topic a, so that a subscription to a/# is granted";
                    self.report.wider(&entry.place, text);
                }
                self.add(entry, thing, SUBSCRIBE, &TranslatedTopic::exact(&both));
            }
            if !is_whole {
                let text =
                    "a subscription is granted only as far as iot:Receive allows all of its topics";
                self.report.differs(&entry.place, text);
            }
        }
    }
}
