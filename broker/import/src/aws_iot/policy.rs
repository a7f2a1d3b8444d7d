//! The policies of one certificate, as one entry for each action and resource.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::export::AwsCertificate;
use super::resource::{matches, names_in};
use crate::report::ImportReport;

const THING: &str = "${iot:Connection.Thing.";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PolicyAction {
    Connect,
    Publish,
    RetainPublish,
    Subscribe,
    Receive,
}

/// Each action with its name in lower case, and the kind of its resources.
const ACTIONS: [(PolicyAction, &str, &str); 5] = [
    (PolicyAction::Connect, "iot:connect", "client/"),
    (PolicyAction::Publish, "iot:publish", "topic/"),
    (PolicyAction::RetainPublish, "iot:retainpublish", "topic/"),
    (PolicyAction::Subscribe, "iot:subscribe", "topicfilter/"),
    (PolicyAction::Receive, "iot:receive", "topic/"),
];

pub(super) struct PolicyEntry<'a> {
    pub(super) place: String,
    pub(super) denies: bool,
    pub(super) action: PolicyAction,
    /// The permission holds only for the client whose id is the name of this thing.
    pub(super) thing: Option<&'a str>,
    /// Topics or client ids, with the wildcards of a policy.
    pub(super) pattern: String,
}

/// A certificate, with the values of the variables in its policies.
pub(super) struct PolicyHolder<'a> {
    pub(super) certificate: &'a AwsCertificate,
    pub(super) common_name: &'a str,
    pub(super) things: &'a BTreeMap<String, Value>,
}

/// The elements of a list. A policy may write a single one without the brackets.
fn elements(value: &Value) -> &[Value] {
    match value {
        Value::Null => &[],
        Value::Array(list) => list,
        single => std::slice::from_ref(single),
    }
}

impl<'a> PolicyHolder<'a> {
    pub(super) fn entries(&self, report: &mut ImportReport) -> Vec<PolicyEntry<'a>> {
        let mut entries = Vec::new();
        for (name, policy) in &self.certificate.policies {
            let place = format!("policy {name}");
            for statement in elements(&policy["Statement"]) {
                if !self.add_statement(&place, statement, &mut entries) {
                    continue;
                }
                let reason =
                    "access rules cannot express its Condition, NotAction, NotResource or ARN";
                match statement["Effect"] == "Allow" {
                    true => report.left_out(&place, &format!("a permission, because {reason}")),
                    false => report.differs(
                        &place,
                        &format!("a prohibition now forbids more, because {reason}"),
                    ),
                }
            }
        }
        entries
    }

    /// Returns whether a permission was left out, or a prohibition widened.
    fn add_statement(
        &self,
        place: &str,
        statement: &Value,
        entries: &mut Vec<PolicyEntry<'a>>,
    ) -> bool {
        let has = |key: &str| statement.get(key).is_some();
        let denies = statement["Effect"] != "Allow";
        let attached = |value| json!({"Bool": {"iot:Connection.Thing.IsAttached": value}});
        let spellings = [json!(true), json!("true"), json!([true]), json!(["true"])];
        let needs_thing = !denies && spellings.map(attached).contains(&statement["Condition"]);
        let is_plain =
            (needs_thing || !has("Condition")) && !has("NotAction") && !has("NotResource");
        let texts = |key: &str| -> Vec<&str> {
            match has(&format!("Not{key}")) {
                true => vec!["*"],
                false => elements(&statement[key])
                    .iter()
                    .filter_map(Value::as_str)
                    .collect(),
            }
        };
        let mut is_changed = false;
        for (action, name, kind) in ACTIONS {
            if !texts("Action")
                .iter()
                .any(|text| matches(&text.to_lowercase(), name))
            {
                continue;
            }
            for resource in texts("Resource") {
                let Some((names, is_exact)) = names_in(resource, kind, &self.certificate.arn)
                else {
                    continue;
                };
                is_changed |= !(is_plain && is_exact);
                let things = match needs_thing || names.contains(THING) {
                    _ if !(denies || is_plain && is_exact) => Vec::new(),
                    true => self
                        .certificate
                        .things
                        .iter()
                        .map(|name| Some(name.as_str()))
                        .collect(),
                    false => vec![None],
                };
                entries.extend(things.into_iter().map(|thing| PolicyEntry {
                    place: place.to_owned(),
                    denies,
                    action,
                    thing: thing.filter(|_| !denies),
                    pattern: self.filled_in(&names, thing),
                }));
            }
        }
        is_changed
    }

    /// Replaces the variables whose values are known, and have no special character.
    fn filled_in(&self, names: &str, thing: Option<&str>) -> String {
        let subject = "${iot:Certificate.Subject.CommonName}".to_owned();
        let mut values = vec![
            (subject, Some(self.common_name)),
            (format!("{THING}ThingName}}"), thing),
        ];
        if let Some(thing) = thing.and_then(|name| self.things.get(name)) {
            values.push((
                format!("{THING}ThingTypeName}}"),
                thing["thingTypeName"].as_str(),
            ));
            for (name, value) in thing["attributes"].as_object().into_iter().flatten() {
                values.push((format!("{THING}Attributes[{name}]}}"), value.as_str()));
            }
        }
        let mut names = names.to_owned();
        for (variable, value) in values {
            if let Some(value) =
                value.filter(|value| !value.contains(['*', '?', '+', '#', '$', '%']))
            {
                names = names.replace(&variable, value);
            }
        }
        names
    }
}
