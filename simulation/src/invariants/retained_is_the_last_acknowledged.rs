//! The retained message that a new subscriber gets, at any node, is the last acknowledged one, or
//! one that was sent after it.

use std::collections::BTreeSet;

use super::View;

pub(super) fn check(view: &View<'_>, faults: &mut Vec<String>) {
    let history = view.history;
    let retained = || history.published.values().filter(|one| one.retain);
    let topics: BTreeSet<&str> = retained().map(|one| one.topic.as_str()).collect();
    for topic in topics {
        let acked = retained().filter(|one| one.topic == topic && one.acked.is_some());
        let Some(last) = acked.map(|one| one.number).max() else {
            continue;
        };
        for &node in view.cluster.ids {
            let found = history
                .retained
                .iter()
                .find(|(at, on, _)| *at == node && on == topic);
            let number = found
                .and_then(|(_, _, payload)| history.published.get(payload))
                .map(|published| published.number);
            if number.is_none_or(|number| number < last) {
                faults.push(format!(
                    "node {node} has {found:?} on {topic}, and {last} was acknowledged"
                ));
            }
        }
    }
}
