//! The groups of Traccar, and the links of devices and groups to geofences and drivers.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use serde_json::Value;

use crate::report::ImportReport;
use crate::vehicles::plain_text;

/// Leaves room for the number behind a name that two groups have.
const GROUP_CHARS_MAX: usize = 80;
/// Ends the search in groups that contain each other.
const GROUP_DEPTH_MAX: usize = 32;

/// The number of an object; 0 for none, as in Traccar.
pub(super) fn number(object: &Value, key: &str) -> i64 {
    object[key].as_i64().unwrap_or(0)
}

pub(super) fn text<'a>(object: &'a Value, key: &str) -> &'a str {
    object[key].as_str().unwrap_or_default()
}

/// The name and the parent of each group, by its number.
pub(super) struct TraccarGroups(BTreeMap<i64, (String, i64)>);

impl TraccarGroups {
    pub(super) fn new(groups: &[Value], report: &mut ImportReport) -> Self {
        let name_of = |group: &Value| plain_text(text(group, "name"), GROUP_CHARS_MAX);
        let mut counts: HashMap<String, usize> = HashMap::new();
        for group in groups {
            *counts.entry(name_of(group)).or_default() += 1;
        }
        let mut by_number = BTreeMap::new();
        for group in groups {
            let (id, parent, mut name) = (
                number(group, "id"),
                number(group, "groupId"),
                name_of(group),
            );
            if counts[&name] > 1 || name.is_empty() {
                name = format!("{name} ({id})").trim_start().to_owned();
                report.differs(
                    &name,
                    "a group whose name is not unique has its number behind it",
                );
            }
            if parent != 0 {
                let text = "groups are not nested: a vehicle is in its innermost group, and a fence of an outer group names the inner ones";
                report.differs(&name, text);
            }
            by_number.insert(id, (name, parent));
        }
        TraccarGroups(by_number)
    }

    pub(super) fn name(&self, group: i64) -> Option<&str> {
        self.0.get(&group).map(|(name, _)| name.as_str())
    }

    /// `group`, and the groups that contain it.
    pub(super) fn with_parents(&self, group: i64) -> impl Iterator<Item = i64> {
        let parent = |group: &i64| self.0.get(group).map(|(_, parent)| *parent);
        let groups = std::iter::successors(Some(group), parent);
        groups.take_while(|group| *group != 0).take(GROUP_DEPTH_MAX)
    }

    /// The groups that are among `outer`, or in one of them.
    pub(super) fn within(&self, outer: &BTreeSet<i64>) -> BTreeSet<i64> {
        let is_within = |group: &i64| {
            self.with_parents(*group)
                .any(|group| outer.contains(&group))
        };
        self.0.keys().copied().filter(is_within).collect()
    }
}

/// The links between two kinds of objects: for each number of `from`, the numbers of `to`. The
/// names of the keys are compared without their case, as Traccar takes them from its database.
pub(super) fn links(all: &[Value], from: &str, to: &str) -> HashMap<i64, BTreeSet<i64>> {
    let mut links: HashMap<i64, BTreeSet<i64>> = HashMap::new();
    for link in all.iter().filter_map(Value::as_object) {
        let member = |name: &str| {
            link.iter()
                .find(|(key, _)| key.eq_ignore_ascii_case(name))?
                .1
                .as_i64()
        };
        if let Some((from, to)) = member(from).zip(member(to)) {
            links.entry(from).or_default().insert(to);
        }
    }
    links
}
